//! A new machine takes the place of a dead one.

use std::path::PathBuf;

use pinfold_test_http::Request;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::{content, stored};

use super::{
    Machine, copy_folder, ctl, ctl_prints, invite, start, upload_to, wait_for_text, wait_until_pinned, wait_until_ready,
};
use crate::content::cat;
use crate::daemon::stop;
use crate::privacy::add;

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_waits_for_silence_and_for_consent_to_lose_an_only_copy_and_works_once() {
    let cluster = start(3).await;
    let first = &cluster.peer(0).folder;
    let shared = upload_to(&cluster, &[1, 2], 1).await;
    let only = upload_to(&cluster, &[2], 2).await;
    let invitation = invite(&cluster, &["--replace", "peer2"]).await;
    let new = Machine::init(&["--join", &invitation]).await;
    let running = new.start();
    wait_for_text(&new.folder, &["health", "ready"], "that peer is running").await;
    cluster.peer(2).kill().await;
    wait_for_text(&new.folder, &["health", "ready"], &format!("the only copy of 1 pin, such as {only}")).await;
    stop(running).await;

    cluster.leader(&[0, 1]).await;
    let forced = invite(&cluster, &["--replace", "peer2", "--force"]).await;
    ctl_prints(&new.folder, &["init", "--if-missing", "--join", &forced]).await;
    let _running = new.start();
    wait_until_pinned(&cluster, &shared, &new.id()).await;
    let export = ctl_prints(first, &["state", "export", "--consistent"]).await;
    let pin = export.lines().find(|line| line.contains(&shared)).unwrap();
    let pin: serde_json::Value = serde_json::from_str(pin).unwrap();
    let chosen = &pin["owner_options"][0]["chosen_peers"];
    assert_eq!(*chosen, serde_json::json!([cluster.peer(1).peer_id.to_string(), new.id()]), "{pin}");
    let members = ctl_prints(first, &["peers", "ls"]).await;
    assert!(members.contains(&format!("{} | peer2", new.id())), "{members}");
    assert!(!members.contains(&format!("{} |", cluster.peer(2).peer_id)), "{members}");
    wait_for_text(first, &["health"], &format!("lost: see `ctl pin explain {only}`")).await;

    let late = Machine::init(&["--join", &forced]).await;
    let _waiting = late.start();
    wait_for_text(&late.folder, &["health", "ready"], "this invitation is used up").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invitation_ends_when_it_is_withdrawn_or_its_peer_returns() {
    let cluster = start(3).await;
    let first = &cluster.peer(0).folder;
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;
    let withdrawn = invite(&cluster, &["--replace", "peer2"]).await;
    assert!(ctl_prints(first, &["peers", "invitations"]).await.contains("peer2"));
    ctl_prints(first, &["peers", "invitations", "--withdraw", "peer2"]).await;
    let outdated = invite(&cluster, &["--replace", "peer2"]).await;
    let refuses = async |invitation: &str| {
        let new = Machine::init(&["--join", invitation]).await;
        let _running = new.start();
        wait_for_text(&new.folder, &["health", "ready"], "this invitation has ended").await;
    };
    refuses(&withdrawn).await;

    cluster.peer(2).resume().await;
    wait_for_text(first, &["peers", "invitations"], "No invitation").await;
    cluster.peer(2).kill().await;

    refuses(&outdated).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_the_secret_does_not_wait_for_a_peer_that_is_to_be_replaced() {
    let cluster = start(3).await;
    let only = upload_to(&cluster, &[2], 1).await;
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;
    cluster.api(0).rotate_secret(pinfold_proto::types::RotateSecretCall { start: true }).await.unwrap();

    let invitation = invite(&cluster, &["--replace", "peer2"]).await;

    let change = cluster.api(0).rotate_secret(pinfold_proto::types::RotateSecretCall { start: false }).await;
    assert_eq!(change.unwrap().into_inner().left_out, ["peer2"]);
    let new = Machine::init(&["--join", &invitation]).await;
    let _running = new.start();
    wait_for_text(&new.folder, &["health", "ready"], &format!("the only copy of 1 pin, such as {only}")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adopted_disk_keeps_the_only_copy_and_its_unknown_pins_wait_for_approval() {
    let cluster = start(3).await;
    let first = &cluster.peer(0).folder;
    let only = upload_to(&cluster, &[2], 1).await;
    let removed = upload_to(&cluster, &[2], 2).await;
    let damaged = upload_to(&cluster, &[1, 2], 3).await;
    let never_fetched = content::absent_cid(1).to_string();
    ctl_prints(first, &["pin", "add", "--no-status", "-r", "1", "--allocations", "peer2", &never_fetched]).await;
    cluster.peer(2).stop().await;
    assert!(stored::damage(cluster.peer(2), 3, stored::Damage::FlipBit));
    cluster.leader(&[0, 1]).await;
    ctl_prints(first, &["pin", "rm", "--no-status", &removed]).await;

    let disk = Machine::new();
    let invitation = invite(&cluster, &["--replace", "peer2"]).await;
    let new = Machine::init(&["--join", &invitation, "--data", disk.folder.to_str().unwrap()]).await;
    // The disk is not mounted yet, and the store that the first start creates is not taken for it.
    for _ in 0..2 {
        ctl_prints(&new.folder, &["init", "--if-missing", "--join", &invitation]).await;
        let running = new.start();
        wait_for_text(&new.folder, &["health", "ready"], "it has the only copy of").await;
        stop(running).await;
    }
    std::fs::remove_dir_all(&disk.folder).unwrap();
    copy_folder(&cluster.peer(2).folder.join("ipfs"), &disk.folder);
    let _running = new.start();
    wait_until_ready(&new.folder).await;
    wait_until_pinned(&cluster, &only, &new.id()).await;
    wait_until_pinned(&cluster, &damaged, &new.id()).await;
    assert_eq!(cat(&cluster, 0, &only).await, Some(stored::file(&[1])));
    let held = ctl_prints(first, &["approve"]).await;
    assert!(held.contains(&removed) && !held.contains(&only), "{held}");

    ctl_prints(first, &["approve", "--all"]).await;
    ctl_prints(first, &["pin", "rm", "--purge", "--wait", &only]).await;
    eventually("the end of the purged content", || async {
        progress(cat(&cluster, 0, &only).await.is_none()).then_some(())
    })
    .await;
    cluster.peer(1).kill().await;
    assert_eq!(cat(&cluster, 0, &damaged).await, Some(stored::file(&[3])), "hashing has found the damage");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_of_the_disk_does_not_pass_for_the_disk_with_the_only_copies() {
    let cluster = start(3).await;
    upload_to(&cluster, &[2], 1).await;
    upload_to(&cluster, &[2], 2).await;
    let invitation = invite(&cluster, &["--replace", "peer2"]).await;
    cluster.peer(2).stop().await;
    // The copy has only the first of the two pins.
    assert!(stored::damage(cluster.peer(2), 2, stored::Damage::Delete));
    let disk = Machine::new();
    copy_folder(&cluster.peer(2).folder.join("ipfs"), &disk.folder);

    let new = Machine::init(&["--join", &invitation, "--data", disk.folder.to_str().unwrap()]).await;
    let _running = new.start();
    wait_for_text(&new.folder, &["health", "ready"], "the only copy of 2 pins").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_passes_whose_only_copy_was_not_yet_recorded_as_complete() {
    let cluster = start(3).await;
    let first = &cluster.peer(0).folder;
    let cid = upload_to(&cluster, &[2], 1).await;
    cluster.peer(2).stop().await;
    let disk = Machine::new();
    copy_folder(&cluster.peer(2).folder.join("ipfs"), &disk.folder);
    cluster.peer(2).resume().await;
    wait_until_ready(&cluster.peer(2).folder).await;
    // The new pin of this CID never gets its content.
    ctl_prints(first, &["pin", "rm", "--purge", "--wait", &cid]).await;
    ctl_prints(&cluster.peer(2).folder, &["ipfs", "gc", "--local"]).await;
    ctl_prints(first, &["pin", "add", "--no-status", "-r", "1", "--allocations", "peer2", &cid]).await;
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;

    let invitation = invite(&cluster, &["--replace", "peer2"]).await;
    let new = Machine::init(&["--join", &invitation, "--data", disk.folder.to_str().unwrap()]).await;
    let _running = new.start();

    wait_until_pinned(&cluster, &cid, &new.id()).await;
}

/// Leaves a direct pin of a piece on the third peer.
async fn pin_directly_on_third_peer(cluster: &TestCluster, piece: u64) {
    let first = &cluster.peer(0).folder;
    let cid = upload_to(cluster, &[2], piece).await;
    ctl_prints(first, &["pin", "rm", "--wait", &cid]).await;
    ctl_prints(first, &["pin", "add", "--wait", "--mode", "direct", "-r", "1", "--allocations", "peer2", &cid]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_with_a_direct_pin_does_not_pass_for_the_disk_with_the_recursive_pin() {
    let cluster = start(3).await;
    pin_directly_on_third_peer(&cluster, 1).await;
    cluster.peer(2).stop().await;
    let disk = Machine::new();
    copy_folder(&cluster.peer(2).folder.join("ipfs"), &disk.folder);
    cluster.peer(2).resume().await;
    wait_until_ready(&cluster.peer(2).folder).await;
    upload_to(&cluster, &[2], 1).await;
    let invitation = invite(&cluster, &["--replace", "peer2"]).await;
    cluster.peer(2).stop().await;

    let new = Machine::init(&["--join", &invitation, "--data", disk.folder.to_str().unwrap()]).await;
    let _running = new.start();
    wait_for_text(&new.folder, &["health", "ready"], "the only copy of 1 pin").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_that_was_moving_to_the_dead_peer_is_not_one_of_its_only_copies() {
    let cluster = start(3).await;
    let first = &cluster.peer(0).folder;
    upload_to(&cluster, &[2], 1).await;
    pin_directly_on_third_peer(&cluster, 2).await;
    let moving = upload_to(&cluster, &[0], 3).await;
    let invitation = invite(&cluster, &["--replace", "peer2"]).await;
    // The move cannot finish, because the two peers never run at the same time.
    cluster.peer(0).kill().await;
    cluster.leader(&[1, 2]).await;
    cluster.ctl_prints(1, &["pin", "move", "--no-status", "--to", "peer2", &moving]).await;
    cluster.peer(2).kill().await;
    cluster.peer(0).resume().await;
    wait_until_ready(first).await;
    let old_id = cluster.peer(2).peer_id.to_string();
    assert!(ctl_prints(first, &["pin", "ls", &moving]).await.contains(&old_id));

    let disk = Machine::new();
    let new = Machine::init(&["--join", &invitation, "--data", disk.folder.to_str().unwrap()]).await;
    let running = new.start();
    wait_for_text(&new.folder, &["health", "ready"], "the only copy of 2 pins").await;
    stop(running).await;

    std::fs::remove_dir_all(&disk.folder).unwrap();
    copy_folder(&cluster.peer(2).folder.join("ipfs"), &disk.folder);
    let _running = new.start();
    wait_until_ready(&new.folder).await;
    wait_until_pinned(&cluster, &moving, &new.id()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_the_grace_period_only_a_disk_with_all_only_copies_passes() {
    let cluster = crate::repin::start(3, crate::repin::settings("3s")).await;
    let first = &cluster.peer(0).folder;
    let old_id = cluster.peer(2).peer_id.to_string();
    // These are more pins than a refusal names.
    let mut cids = Vec::new();
    for piece in 1..=20 {
        cids.push(upload_to(&cluster, &[2], piece).await);
    }
    eventually("the record of the copies", || async {
        let export = progress(ctl_prints(first, &["state", "export"]).await);
        (export.matches("\"stored\":true").count() == cids.len()).then_some(())
    })
    .await;
    let invitation = invite(&cluster, &["--replace", "peer2"]).await;
    cluster.peer(2).stop().await;
    let true_disk = Machine::new();
    copy_folder(&cluster.peer(2).folder.join("ipfs"), &true_disk.folder);
    assert!(stored::damage(cluster.peer(2), 20, stored::Damage::Delete));
    let disk = Machine::new();
    copy_folder(&cluster.peer(2).folder.join("ipfs"), &disk.folder);
    eventually("the repair", || async {
        (!progress(ctl(first, &["pin", "ls"]).await.1).contains(&old_id)).then_some(())
    })
    .await;

    let new = Machine::init(&["--join", &invitation, "--data", disk.folder.to_str().unwrap()]).await;
    let running = new.start();
    wait_for_text(&new.folder, &["health", "ready"], "the only copy of 20 pins").await;
    stop(running).await;

    std::fs::remove_dir_all(&disk.folder).unwrap();
    copy_folder(&true_disk.folder, &disk.folder);
    let _running = new.start();
    wait_until_ready(&new.folder).await;
    eventually("the content", || cat(&cluster, 0, &cids[19])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_pins_that_come_back_with_a_snapshot_of_the_data_disk_wait_for_approval() {
    let cluster = start(1).await;
    let peer = cluster.peer(0);
    let kept = upload_to(&cluster, &[0], 1).await;
    let removed = upload_to(&cluster, &[0], 2).await;
    let snapshot = Machine::new();
    peer.stop().await;
    copy_folder(&peer.folder.join("ipfs"), &snapshot.folder);
    peer.resume().await;
    wait_until_ready(&peer.folder).await;
    ctl_prints(&peer.folder, &["pin", "rm", "--wait", &removed]).await;

    peer.stop().await;
    std::fs::remove_dir_all(peer.folder.join("ipfs")).unwrap();
    copy_folder(&snapshot.folder, &peer.folder.join("ipfs"));
    peer.resume().await;
    wait_until_ready(&peer.folder).await;
    wait_for_text(&peer.folder, &["approve"], &removed).await;
    assert!(!ctl_prints(&peer.folder, &["approve"]).await.contains(&kept));
    wait_for_text(&peer.folder, &["approve", "--all"], "1 unpin approved").await;
    assert_eq!(cat(&cluster, 0, &kept).await, Some(stored::file(&[1])));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_says_why_it_waits_and_names_the_way_out() {
    let cluster = start(3).await;
    upload_to(&cluster, &[0, 1, 2], 1).await;
    let mut removal = crate::daemon::ctl(&cluster.peer(0).folder, &["peers", "rm", "peer2"], &[]);
    let mut removal = removal.stderr(std::process::Stdio::piped()).spawn().unwrap();
    let mut lines = tokio::io::AsyncBufReadExt::lines(tokio::io::BufReader::new(removal.stderr.take().unwrap()));
    let reading = async {
        while let Some(line) = lines.next_line().await.unwrap() {
            if line.contains("no other peer can take 1 pin") {
                return line;
            }
        }
        panic!("the removal has ended");
    };
    let line = tokio::time::timeout(pinfold_tests::cluster::TIMEOUT, reading).await.unwrap();
    assert!(line.contains("`ctl peers invite --replace peer2`"), "{line}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_the_secret_ends_the_invitations_that_have_the_old_one() {
    let cluster = start(2).await;
    let first = &cluster.peer(0).folder;
    invite(&cluster, &["--replace", "peer1"]).await;

    ctl_prints(first, &["secret", "rotate"]).await;

    assert!(ctl_prints(first, &["peers", "invitations"]).await.contains("No invitation"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_reaches_the_disk_of_a_dead_peer_under_its_replacement() {
    let cluster = start(3).await;
    let first = &cluster.peer(0).folder;
    let purged = upload_to(&cluster, &[2], 1).await;
    let removed = upload_to(&cluster, &[2], 2).await;
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;
    ctl_prints(first, &["pin", "rm", "--no-status", &removed]).await;
    ctl_prints(first, &["pin", "rm", "--no-status", "--purge", &purged]).await;
    let disk = cluster.peer(2).folder.with_file_name("old-disk");
    copy_folder(&cluster.peer(2).folder.join("ipfs"), &disk);
    assert!(stored::is_on_disk(&disk, 1));

    let invitation = invite(&cluster, &["--replace", "peer2"]).await;
    let new = Machine::init(&["--join", &invitation, "--data", disk.to_str().unwrap()]).await;
    let _running = new.start();

    eventually("the purge", || async { !stored::is_on_disk(&disk, 1) }).await;
    assert!(stored::is_on_disk(&disk, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_purge_of_one_user_spares_a_held_pin_of_another_cluster() {
    let lost = start(1).await;
    let only = upload_to(&lost, &[0], 1).await;
    let unwanted = upload_to(&lost, &[0], 2).await;
    lost.peer(0).stop().await;
    let disk = lost.peer(0).folder.with_file_name("old-disk");
    copy_folder(&lost.peer(0).folder.join("ipfs"), &disk);
    let cluster = crate::users::start(1).await;
    let first = &cluster.peer(0).folder;
    let new = Machine::init(&["--join", &invite(&cluster, &[]).await, "--data", disk.to_str().unwrap()]).await;
    let _running = new.start();
    wait_for_text(first, &["approve"], "2 unpins").await;

    let holder = cluster.peer(0).peer_id.to_string();
    let pin = ["pin", "add", "--no-status", "--mode=direct", "--replication=1", "--allocations", &holder];
    for (login, cid) in [("bob:bob-password", &only), ("ann:ann-password", &unwanted)] {
        ctl_prints(first, &[&["--basic-auth", login][..], &pin, &[cid.as_str()]].concat()).await;
        ctl_prints(first, &["--basic-auth", login, "pin", "rm", "--no-status", "--purge", cid]).await;
    }

    eventually("the purge of the administrator", || async { !stored::is_on_disk(&disk, 2) }).await;
    assert!(stored::is_on_disk(&disk, 1));
    assert!(ctl_prints(first, &["approve"]).await.contains(&only));
}

/// Gives a new peer a copy of the disk of the dead third peer. Returns that copy too.
async fn replace_with_disk(cluster: &TestCluster) -> (Machine, PathBuf) {
    let disk = cluster.peer(2).folder.with_file_name("old-disk");
    copy_folder(&cluster.peer(2).folder.join("ipfs"), &disk);
    let invitation = invite(cluster, &["--replace", "peer2"]).await;
    (Machine::init(&["--join", &invitation, "--data", disk.to_str().unwrap()]).await, disk)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_that_is_purged_after_the_removal_of_a_peer_does_not_return_with_its_disk() {
    let cluster = start(3).await;
    let first = &cluster.peer(0).folder;
    let purged = add(&cluster, &[1], &["--no-pin", "--replication=3"]).await;
    add(&cluster, &[2], &["--no-pin", "--replication=3"]).await;
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;
    ctl_prints(first, &["peers", "rm", "--force", "peer2"]).await;
    let gone = cluster.peer(2).peer_id.to_string();
    let uploads = async || ctl_prints(first, &["--enc=json", "uploads", "ls"]).await;
    eventually("records without that peer", || async { !uploads().await.contains(&gone) }).await;
    ctl_prints(first, &["pin", "rm", "--no-status", "--purge", &purged]).await;

    let disk = cluster.peer(2).folder.with_file_name("old-disk");
    copy_folder(&cluster.peer(2).folder.join("ipfs"), &disk);
    let new = Machine::init(&["--join", &invite(&cluster, &[]).await, "--data", disk.to_str().unwrap()]).await;
    let _running = new.start();

    eventually("the purge", || async { !stored::is_on_disk(&disk, 1) }).await;
    assert!(stored::is_on_disk(&disk, 2) && !uploads().await.contains(&purged));
}

#[tokio::test(flavor = "multi_thread")]
async fn purges_before_and_after_a_replacement_end_the_uploads_without_a_pin_on_its_disk() {
    let cluster = start(3).await;
    let first = &cluster.peer(0).folder;
    let before = add(&cluster, &[1], &["--no-pin", "--replication=3"]).await;
    let after = add(&cluster, &[2], &["--no-pin", "--replication=3"]).await;
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;
    ctl_prints(first, &["pin", "rm", "--no-status", "--purge", &before]).await;

    let (new, disk) = replace_with_disk(&cluster).await;
    assert!(stored::is_on_disk(&disk, 1));
    let _running = new.start();

    eventually("the first purge", || async { !stored::is_on_disk(&disk, 1) }).await;
    assert!(stored::is_on_disk(&disk, 2));
    assert!(!ctl_prints(first, &["uploads", "ls"]).await.contains(&before));
    eventually("the second purge", || async {
        // The new peer may report its copy only after the first attempt.
        ctl(first, &["pin", "rm", "--no-status", "--purge", &after]).await;
        !stored::is_on_disk(&disk, 2)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_hides_a_pin_that_became_private_before_its_removal() {
    let cluster = start(3).await;
    let first = &cluster.peer(0).folder;
    let cid = upload_to(&cluster, &[0, 2], 1).await;
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;
    ctl_prints(first, &["pin", "add", "--no-status", "--private", &cid]).await;
    ctl_prints(first, &["pin", "rm", "--no-status", &cid]).await;

    let (new, disk) = replace_with_disk(&cluster).await;
    let _running = new.start();
    wait_for_text(first, &["approve"], &cid).await;

    let gateway = cluster.port(0, "ipfs.gateway");
    let status = async || Request::line(&format!("GET /ipfs/{cid}?format=raw")).send(&gateway).await.unwrap().status;
    eventually("an answer", || async { progress(status().await) != 503 }).await;
    assert_eq!(status().await, 404);
    assert!(stored::is_on_disk(&disk, 1));

    ctl_prints(first, &["pin", "add", "--no-status", "--public", "--replication=1", "--allocations", &new.id(), &cid])
        .await;
    eventually("the public pin", || async { progress(status().await) == 200 }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_purge_of_a_name_reaches_the_disk_of_a_peer_that_died_within_a_burst() {
    let cluster = start(3).await;
    let first = &cluster.peer(0).folder;
    let local = tempfile::tempdir().unwrap();
    std::fs::write(local.path().join("kept"), "kept").unwrap();
    let publish = ["publish", "--replication-min=2", "--replication-max=3", "drafts", local.path().to_str().unwrap()];
    ctl_prints(first, &publish).await;
    let file = add(&cluster, &[1], &["--replication=3"]).await;
    ctl_prints(first, &["files", "cp", &file, "drafts/secret"]).await;
    ctl_prints(first, &["pin", "rm", "--wait", &file]).await;
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;
    ctl_prints(first, &["files", "rm", "drafts/secret"]).await;
    ctl_prints(first, &["name", "prune", "--purge", "drafts"]).await;

    let (new, disk) = replace_with_disk(&cluster).await;
    assert!(stored::is_on_disk(&disk, 1));
    let _running = new.start();

    eventually("the purge", || async { !stored::is_on_disk(&disk, 1) }).await;
}
