//! Peers that come back with an old state, with none, or twice.

use pinfold_common::machine::member::Member;
use pinfold_common::program::service::EXIT_REFUSED;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::Request;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::stored;

use super::{
    Machine, copy_folder, ctl, ctl_prints, daemon, invite, start, upload_to, wait_for_text, wait_until_pinned,
    wait_until_ready,
};
use crate::daemon::{free_addresses, stop};

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_peer_rejoins_after_a_change_of_the_secret_and_unpins_nothing() {
    let cluster = start(3).await;
    let (first, third) = (&cluster.peer(0).folder, &cluster.peer(2).folder);
    let forgotten = upload_to(&cluster, &[2], 1).await;
    let old = invite(&cluster, &[]).await;
    assert!(ctl_prints(third, &["rejoin", "--force", &old]).await.contains("a working member"));
    cluster.peer(2).stop().await;
    cluster.leader(&[0, 1]).await;
    ctl_prints(first, &["peers", "rm", "--force", "peer2"]).await;
    ctl_prints(first, &["pin", "rm", "--no-status", &forgotten]).await;
    ctl_prints(first, &["secret", "rotate"]).await;

    let (code, output) = ctl(third, &["rejoin", "--force", &old]).await;
    assert!(code == 1 && output.contains("different cluster secret") && third.join("member.json").exists(), "{output}");
    ctl_prints(third, &["rejoin", "--force", &invite(&cluster, &[]).await]).await;
    let _running = daemon(third, &[]);
    wait_until_ready(third).await;
    wait_for_text(first, &["approve"], &forgotten).await;
    assert!(stored::has_all(cluster.peer(2), &[1]) && third.join("raft.old.0").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_reaches_a_peer_that_rejoins_and_spares_its_other_pins() {
    let cluster = start(3).await;
    let (first, third) = (&cluster.peer(0).folder, &cluster.peer(2).folder);
    let purged = upload_to(&cluster, &[2], 1).await;
    let removed = upload_to(&cluster, &[2], 2).await;
    let pinned_again = upload_to(&cluster, &[2], 3).await;
    cluster.peer(2).stop().await;
    cluster.leader(&[0, 1]).await;
    for cid in [&pinned_again, &purged] {
        ctl_prints(first, &["pin", "rm", "--no-status", "--purge", cid]).await;
    }
    ctl_prints(first, &["peers", "rm", "--force", "peer2"]).await;
    ctl_prints(first, &["pin", "add", "--no-status", &pinned_again]).await;
    for cid in [&pinned_again, &removed] {
        ctl_prints(first, &["pin", "rm", "--no-status", cid]).await;
    }

    ctl_prints(third, &["rejoin", "--force", &invite(&cluster, &[]).await]).await;
    let _running = daemon(third, &[]);

    eventually("the purge", || async { progress(stored::intact(cluster.peer(2), &[1, 2, 3])) == [2, 3] }).await;
    let held = ctl_prints(first, &["approve"]).await;
    assert!(held.contains(&removed) && held.contains(&pinned_again) && !held.contains(&purged), "{held}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_without_a_source_is_tried_again_when_its_only_copy_rejoins() {
    let retries = vec![
        ("ipfs_connector.ipfshttp.pin_timeout", serde_json::json!("2s")),
        ("pin_tracker.stateless.first_retry_delay", serde_json::json!("1h")),
    ];
    let cluster = crate::repin::start(3, [crate::repin::settings("10m"), retries].concat()).await;
    let (first, third) = (&cluster.peer(0).folder, &cluster.peer(2).folder);
    let only = upload_to(&cluster, &[2], 1).await;
    cluster.peer(2).stop().await;
    cluster.leader(&[0, 1]).await;
    ctl_prints(first, &["repin", "pause"]).await;
    ctl_prints(first, &["peers", "rm", "--force", "peer2"]).await;
    ctl_prints(first, &["pin", "move", "--no-status", "--to", "peer1", &only]).await;
    wait_for_text(first, &["status", &only], "PIN_ERROR").await;

    ctl_prints(third, &["rejoin", "--force", &invite(&cluster, &[]).await]).await;
    let _running = daemon(third, &[]);

    wait_until_pinned(&cluster, &only, &cluster.peer(1).peer_id.to_string()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approval_spares_the_last_copy_of_a_listed_pin() {
    let cluster = start(3).await;
    let (first, third) = (&cluster.peer(0).folder, &cluster.peer(2).folder);
    let only = upload_to(&cluster, &[2], 1).await;
    cluster.peer(2).stop().await;
    cluster.leader(&[0, 1]).await;
    ctl_prints(first, &["repin", "pause"]).await;
    ctl_prints(first, &["peers", "rm", "--force", "peer2"]).await;
    ctl_prints(first, &["pin", "move", "--no-status", "--to", "peer1", &only]).await;
    // The new holder cannot fetch the content while its connector is down.
    let connector = cluster.peer(1).service(ServiceKind::Connector).unwrap();
    connector.kill().await;

    ctl_prints(third, &["rejoin", "--force", &invite(&cluster, &[]).await]).await;
    let _running = daemon(third, &[]);
    wait_for_text(first, &["approve"], &only).await;
    let (code, output) = ctl(first, &["approve", "--all", "--peer", "peer2"]).await;
    assert!(code == 2 && output.contains("0 unpins approved") && output.contains(&only), "{output}");

    connector.resume().await;
    wait_for_text(first, &["recover", &only], "PINNED").await;
    assert!(ctl_prints(first, &["approve", "--all"]).await.contains("1 unpin approved"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_snapshot_returns_as_a_new_node_without_a_command() {
    let cluster = start(3).await;
    let restored = cluster.peer(2);
    let kept = upload_to(&cluster, &[2], 1).await;
    let snapshot = restored.folder.with_file_name("snapshot");
    restored.stop().await;
    copy_folder(&restored.folder, &snapshot);
    cluster.leader(&[0, 1]).await;
    restored.resume().await;
    crate::protection::wait_until_protected(&cluster, 2).await;
    let later = upload_to(&cluster, &[1, 2], 2).await;

    restored.stop().await;
    std::fs::remove_dir_all(&restored.folder).unwrap();
    std::fs::rename(&snapshot, &restored.folder).unwrap();
    let node = || Member::load(&restored.folder).unwrap().map(|member| member.node_id);
    let old_node = node();
    restored.resume().await;
    eventually("a new node", || async { progress(node()).filter(|new| Some(*new) != old_node) }).await;
    for cid in [&kept, &later] {
        wait_until_pinned(&cluster, cid, &restored.peer_id.to_string()).await;
    }
    crate::protection::wait_until_protected(&cluster, 0).await;
    assert!(restored.folder.join("raft.old.0").exists() && !restored.folder.join("joining.json").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_stops_and_the_original_keeps_its_place() {
    let cluster = start(2).await;
    let clone = Machine::new();
    cluster.peer(1).stop().await;
    copy_folder(&cluster.peer(1).folder, &clone.folder);
    cluster.peer(1).resume().await;
    wait_until_ready(&cluster.peer(1).folder).await;

    let variables: Vec<_> = free_addresses().collect();
    let ended =
        tokio::time::timeout(TIMEOUT, crate::daemon::ctl(&clone.folder, &["daemon"], &variables).output()).await;
    let ended = ended.unwrap().unwrap();
    assert_eq!(ended.status.code(), Some(EXIT_REFUSED.into()));
    assert!(String::from_utf8_lossy(&ended.stderr).contains("this is a clone"), "{ended:?}");
    upload_to(&cluster, &[0, 1], 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_without_state_founds_no_cluster_beside_the_one_that_it_knows_of() {
    let cluster = start(1).await;
    let config = cluster.config(0);
    let secret = config.secret().unwrap().to_hex();
    let has_joined = async |machine: &Machine| {
        wait_until_ready(&machine.folder).await;
        assert!(ctl_prints(&cluster.peer(0).folder, &["peers", "ls"]).await.contains(&machine.id()));
    };
    let invited = Machine::init(&["--secret", &secret]).await;
    ctl_prints(&invited.folder, &["init", "--if-missing", "--join", &invite(&cluster, &[]).await]).await;
    let _invited = invited.start();
    has_joined(&invited).await;

    let others = format!("cluster.other_peers={}", config.listen(ServiceKind::Consensus).unwrap());
    let first = Machine::init(&["--secret", &secret, "--set", &others]).await;
    let running = first.start();
    has_joined(&first).await;
    stop(running).await;

    cluster.peer(0).kill().await;
    let alone = Machine::init(&["--secret", &secret, "--set", &others]).await;
    let _alone = alone.start();
    wait_for_text(&alone.folder, &["health", "ready"], "ctl init --found").await;
    ctl_prints(&alone.folder, &["init", "--found"]).await;
    wait_until_ready(&alone.folder).await;
}

/// Returns the ID of a new state backup of the first peer.
async fn save_pinset(cluster: &TestCluster) -> String {
    let created = cluster.ctl_prints(0, &["backup", "create"]).await;
    created.split(" | ").next().unwrap().to_owned()
}

async fn restore_pinset(cluster: &TestCluster, backup: &str) {
    let peer = cluster.peer(0);
    peer.stop().await;
    ctl_prints(&peer.folder, &["backup", "restore", "--force", backup]).await;
    peer.resume().await;
    peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_becomes_private_hides_the_version_that_a_restore_has_lost() {
    let cluster = start(1).await;
    let first = &cluster.peer(0).folder;
    ctl_prints(first, &["files", "mkdir", "--public", "album/first"]).await;
    let backup = save_pinset(&cluster).await;
    let edited = ctl_prints(first, &["files", "mkdir", "album/second"]).await;
    let lost = edited.split_whitespace().find(|word| word.starts_with("bafy")).unwrap();
    crate::pinning::settled(&cluster, 0, lost, 1).await;
    restore_pinset(&cluster, &backup).await;
    wait_for_text(first, &["approve"], lost).await;

    ctl_prints(first, &["name", "set", "--private", "album"]).await;

    let gateway = cluster.port(0, "ipfs.gateway");
    let status = async || Request::line(&format!("GET /ipfs/{lost}?format=raw")).send(&gateway).await.unwrap().status;
    eventually("the refusal", || async { progress(status().await) == 404 }).await;
}

/// Adds a file of two blocks, and restores an earlier pinset. Returns the CID and the content.
async fn lose_by_restore(cluster: &TestCluster, privacy: &str) -> (String, Vec<u8>) {
    let first = &cluster.peer(0).folder;
    let backup = save_pinset(cluster).await;
    let local = tempfile::tempdir().unwrap();
    let path = local.path().join("file");
    let content = stored::file(&[1, 2]);
    std::fs::write(&path, &content).unwrap();
    let add = ["add", "-Q", "--wait", privacy, path.to_str().unwrap()];
    let added = ctl_prints(first, &[&add[..], &stored::PIECE_ARGUMENTS[..]].concat()).await;
    let lost = added.split_whitespace().find(|word| word.starts_with("bafy") || word.starts_with("Qm")).unwrap();
    restore_pinset(cluster, &backup).await;
    wait_for_text(first, &["approve"], lost).await;
    (lost.to_owned(), content)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_pin_that_a_restore_has_lost_is_private_when_it_is_pinned_again() {
    let cluster = start(1).await;
    let (lost, _) = lose_by_restore(&cluster, "--private").await;

    cluster.ctl_prints(0, &["pin", "add", "--wait", &lost]).await;

    let listed = cluster.ctl_prints(0, &["pin", "ls", &lost]).await;
    assert!(listed.to_lowercase().contains("private"), "{listed}");
    let request = Request::line(&format!("GET /ipfs/{lost}?format=raw"));
    assert_eq!(request.send(&cluster.port(0, "ipfs.gateway")).await.unwrap().status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_direct_pin_neither_ends_nor_publishes_the_rest_of_a_pin_that_a_restore_has_lost() {
    let cluster = start(1).await;
    let (lost, content) = lose_by_restore(&cluster, "--public").await;
    let gateway = cluster.port(0, "ipfs.gateway");
    let request = || Request::line(&format!("GET /ipfs/{lost}"));
    let is_whole = async || request().send(&gateway).await.is_ok_and(|reply| reply.body == content);

    cluster.ctl_prints(0, &["pin", "add", "--wait", "--mode=direct", &lost]).await;
    eventually("the refusal", || async { !is_whole().await }).await;
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;

    cluster.ctl_prints(0, &["pin", "add", "--wait", "--public", "--mode=recursive", &lost]).await;
    eventually("the whole file", || async { is_whole().await }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_direct_pin_shows_only_the_root_of_a_private_pin_that_a_restore_has_lost() {
    let cluster = start(1).await;
    let (lost, content) = lose_by_restore(&cluster, "--private").await;
    let cluster = crate::users::with_users(cluster).await;
    let first = &cluster.peer(0).folder;
    let gateway = cluster.port(0, "ipfs.gateway");
    let get = async |query: &str| Request::line(&format!("GET /ipfs/{lost}{query}")).send(&gateway).await;
    let is_whole = async || get("").await.is_ok_and(|reply| reply.body == content);
    let pin = ["--basic-auth", "bob:bob-password", "pin", "add", "--wait", "--public", &lost];

    ctl_prints(first, &[&pin[..], &["--mode=direct"]].concat()).await;
    eventually("the root", || async { progress(get("?format=raw").await.unwrap().status) == 200 }).await;
    assert!(!is_whole().await);

    ctl_prints(first, &[&pin[..], &["--mode=recursive"]].concat()).await;
    eventually("the whole file", || async { is_whole().await }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_purge_of_one_user_spares_what_a_restore_has_lost_on_a_peer_that_rejoins() {
    let cluster = start(2).await;
    let (first, second) = (&cluster.peer(0).folder, &cluster.peer(1).folder);
    let backup = save_pinset(&cluster).await;
    let only = upload_to(&cluster, &[1], 1).await;
    let unwanted = upload_to(&cluster, &[1], 2).await;
    cluster.peer(1).stop().await;
    restore_pinset(&cluster, &backup).await;
    ctl_prints(second, &["rejoin", "--force", &invite(&cluster, &[]).await]).await;
    cluster.peer(1).resume().await;
    wait_for_text(first, &["approve"], "2 unpins").await;
    wait_until_ready(second).await;
    let cluster = crate::users::with_users(cluster).await;
    let first = &cluster.peer(0).folder;

    let holder = cluster.peer(0).peer_id.to_string();
    let pin = ["pin", "add", "--no-status", "--mode=direct", "--replication=1", "--allocations", &holder];
    for (login, cid) in [("bob:bob-password", &only), ("ann:ann-password", &unwanted)] {
        ctl_prints(first, &[&["--basic-auth", login][..], &pin, &[cid.as_str()]].concat()).await;
        ctl_prints(first, &["--basic-auth", login, "pin", "rm", "--no-status", "--purge", cid]).await;
    }

    let left = || stored::intact(cluster.peer(1), &[1, 2]);
    eventually("the purge of the administrator", || async { !progress(left()).contains(&2) }).await;
    assert_eq!(left(), [1]);
    assert!(ctl_prints(first, &["approve"]).await.contains(&only));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_disk_of_a_restored_peer_belongs_to_the_restored_cluster() {
    let cluster = start(1).await;
    let peer = cluster.peer(0);
    let cid = upload_to(&cluster, &[0], 1).await;
    restore_pinset(&cluster, &save_pinset(&cluster).await).await;
    let later = upload_to(&cluster, &[0], 2).await;
    let disk = peer.folder.with_file_name("old-disk");
    let connector = peer.service(ServiceKind::Connector).unwrap();
    connector.stop().await;
    copy_folder(&peer.folder.join("ipfs"), &disk);
    connector.resume().await;
    for removed in [&cid, &later] {
        ctl_prints(&peer.folder, &["pin", "rm", "--no-status", removed]).await;
    }

    let new = Machine::init(&["--join", &invite(&cluster, &[]).await, "--data", disk.to_str().unwrap()]).await;
    let _running = new.start();

    wait_for_text(&peer.folder, &["approve"], "2 unpins").await;
    let held = ctl_prints(&peer.folder, &["approve"]).await;
    assert!(!held.contains("belong to another cluster"), "{held}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_can_become_private_while_it_lacks_peers() {
    let cluster = start(2).await;
    let first = &cluster.peer(0).folder;
    let local = tempfile::tempdir().unwrap();
    std::fs::write(local.path().join("photo"), "photo").unwrap();
    ctl_prints(first, &["publish", "--replication=2", "album", local.path().to_str().unwrap()]).await;
    let backup = save_pinset(&cluster).await;
    cluster.peer(1).stop().await;
    restore_pinset(&cluster, &backup).await;

    let output = ctl_prints(first, &["name", "set", "--private", "album"]).await;

    assert!(output.contains("It is private"), "{output}");
}
