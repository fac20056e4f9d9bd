//! A folder has the wrong disk, or none.

use pinfold_common::disk_label::Label;
use pinfold_common::security::invitation::Invitation;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::types::DiskChange;
use pinfold_proto::types::disk_change::Change;
use pinfold_tests::needs::are_met;

use super::super::{Machine, invite, wait_until_ready};
use super::*;
use crate::daemon::stop;

#[tokio::test(flavor = "multi_thread")]
async fn a_data_disk_in_the_place_of_the_index_is_left_alone_and_a_new_disk_is_named_by_its_mount_point() {
    let (cluster, root) = (start(2, "1h").await, tempfile::tempdir().unwrap());
    let [own, theirs, ssd, aside] = ["own", "theirs", "ssd", "aside"].map(|name| root.path().join(name));
    let (peer, connector) = (&cluster.peer(1).folder, cluster.peer(1).service(ServiceKind::Connector).unwrap());
    let index = ssd.join("pinfold");
    std::fs::create_dir(&ssd).unwrap();
    give_disks(peer, &[text(&own)]).await;
    give_disks(&cluster.peer(0).folder, &[text(&theirs)]).await;
    let cid = upload_to(&cluster, &[0, 1], 1).await;
    ctl_prints(peer, &["disks", "move-index", text(&index)]).await;

    for wrong in [&theirs, &own] {
        connector.stop().await;
        std::fs::remove_dir_all(&index).unwrap();
        super::super::copy_folder(wrong, &aside);
        std::fs::rename(&aside, &index).unwrap();
        connector.resume().await;

        until_state(peer, &own, "unknown").await;
        assert!(ctl(peer, &["new-disk", text(&ssd)]).await.1.contains("has a data disk"));
        assert!(!index.join("store.db").exists());
    }

    connector.stop().await;
    std::fs::remove_dir_all(&index).unwrap();
    connector.resume().await;
    until_state(peer, &own, "unknown").await;
    ctl_prints(peer, &["new-disk", text(&ssd)]).await;
    until_state(peer, &own, "working").await;
    until_copy(&cluster, 1, &cid, "pinned", "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_of_a_member_is_taken_neither_by_a_new_peer_nor_by_an_empty_one() {
    let (cluster, root) = (start(3, "1s").await, tempfile::tempdir().unwrap());
    let [theirs, new] = ["theirs", "new"].map(|name| root.path().join(name));
    give_disks(&cluster.peer(1).folder, &[text(&theirs)]).await;
    upload_to(&cluster, &[1], 1).await;
    let invitation = invite(&cluster, &[]).await;
    let init = ["init", "--ipfs=embedded", "--offline", "--join", &invitation, "--data", text(&theirs)];
    let [empty, owner] = [2, 1].map(|peer| cluster.peer(peer).service(ServiceKind::Connector).unwrap());

    assert!(ctl(&new, &init).await.1.contains("a running peer uses"));
    owner.stop().await;
    assert!(ctl(&new, &init).await.1.contains("--replace"));

    // An invitation has no address of a member that is down.
    cluster.peer(1).kill().await;
    let is_listed = |text: &str| text.parse::<Invitation>().unwrap().members.len() == 3;
    eventually("the silence of the owner", || async { !is_listed(&invite(&cluster, &[]).await) }).await;
    let invitation = invite(&cluster, &[]).await;
    let init = ["init", "--ipfs=embedded", "--offline", "--join", &invitation, "--data", text(&theirs)];
    assert!(ctl(&new, &init).await.1.contains("--replace"));

    let folder = cluster.peer(2).folder.join("ipfs");
    empty.stop().await;
    std::fs::remove_dir_all(&folder).unwrap();
    std::fs::rename(&theirs, &folder).unwrap();
    empty.resume().await;
    eventually("the refusal", || async {
        listed(&cluster.peer(2).folder).await.to_string().contains("has a data disk")
    })
    .await;
    assert!(!folder.join("store.db").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_peer_leaves_a_disk_of_a_member_alone_that_it_gets_after_its_invitation() {
    let (cluster, root) = (start(2, "1h").await, tempfile::tempdir().unwrap());
    let [theirs, own] = ["theirs", "own"].map(|name| root.path().join(name));
    give_disks(&cluster.peer(1).folder, &[text(&theirs)]).await;
    upload_to(&cluster, &[1], 1).await;
    cluster.peer(1).service(ServiceKind::Connector).unwrap().stop().await;
    // As if it were older than the owner of the disk.
    let mut invitation: Invitation = invite(&cluster, &[]).await.parse().unwrap();
    invitation.members.truncate(1);
    let invitation = invitation.to_string();

    let invited = Machine::init(&["--join", &invitation, "--data", text(&own)]).await;
    let disks = format!("{},{}", own.display(), theirs.display());
    ctl_prints(&invited.folder, &["config", "set", "ipfs.embedded.folder", text(&root.path().join("index"))]).await;
    ctl_prints(&invited.folder, &["config", "set", "ipfs.embedded.disks", &disks]).await;
    let _running = invited.start();
    until_state(&invited.folder, &theirs, "foreign").await;

    assert_eq!(Label::read(&theirs).unwrap().unwrap().peer, cluster.peer(1).peer_id.to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_may_name_its_own_disks_again() {
    let (cluster, root) = (start(1, "1h").await, tempfile::tempdir().unwrap());
    let (peer, own) = (&cluster.peer(0).folder, root.path().join("own"));
    give_disks(peer, &[text(&own)]).await;
    upload_to(&cluster, &[0], 1).await;
    let invitation = invite(&cluster, &[]).await;
    cluster.peer(0).kill().await;

    ctl_prints(peer, &["init", "-f", "--ipfs=embedded", "--offline", "--join", &invitation, "--data", text(&own)])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_whose_indexes_have_been_swapped_wait_for_their_own() {
    let (cluster, root) = (start(2, "1h").await, tempfile::tempdir().unwrap());
    let folder = |name: &str, peer: usize| root.path().join(format!("{name}{peer}"));
    let connectors = [0, 1].map(|peer| cluster.peer(peer).service(ServiceKind::Connector).unwrap());
    for peer in [0, 1] {
        give_disks(&cluster.peer(peer).folder, &[text(&folder("disk", peer))]).await;
        ctl_prints(&cluster.peer(peer).folder, &["disks", "move-index", text(&folder("index", peer))]).await;
        until_state(&cluster.peer(peer).folder, &folder("disk", peer), "working").await;
    }
    let cid = upload_to(&cluster, &[1], 1).await;
    let swap = async || {
        futures::future::join_all(connectors.map(|connector| connector.stop())).await;
        for (from, to) in [(0, 2), (1, 0), (2, 1)] {
            std::fs::rename(folder("index", from), folder("index", to)).unwrap();
        }
        futures::future::join_all(connectors.map(|connector| connector.resume())).await;
    };

    swap().await;

    let expected = format!("has the index of {}", cluster.peer(0).peer_id);
    eventually("the refusal", || async { listed(&cluster.peer(1).folder).await.to_string().contains(&expected) }).await;
    swap().await;
    until_copy(&cluster, 1, &cid, "pinned", "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_mount_point_gets_no_new_index_and_the_only_data_disk_is_warned_of() {
    if !are_met(&LOOP) {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let [data, file] = ["data", "file"].map(|name| root.path().join(name));
    std::fs::write(&file, "content").unwrap();
    for is_for_index in [true, false] {
        let disk = Disk::new(128);
        let with_index = ["--data", text(&data), "--index", disk.mount_point()];
        let alone = ["--data", disk.mount_point()];
        let machine = Machine::init(if is_for_index { &with_index } else { &alone }).await;
        let (peer, running) = (&machine.folder, machine.start());
        wait_until_ready(peer).await;
        ctl_prints(peer, &["add", "--wait", text(&file)]).await;
        stop(running).await;
        disk.device.pull();
        let _running = machine.start();
        eventually("the wait", || async { listed(peer).await.to_string().contains("is now empty") }).await;

        let (code, answer) = ctl(peer, &["new-disk", disk.mount_point()]).await;

        assert!(answer.contains("is not mounted") && (code != 0) == is_for_index, "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_takes_a_disk_that_is_mounted_after_its_join() {
    let (cluster, root) = (start(3, "1h").await, tempfile::tempdir().unwrap());
    let [old, first, second, aside] = ["old", "first", "second", "aside"].map(|name| root.path().join(name));
    give_disks(&cluster.peer(2).folder, &[text(&old)]).await;
    upload_to(&cluster, &[0, 2], 1).await;
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;
    let invitation = invite(&cluster, &["--replace", "peer2"]).await;
    let new = Machine::init(&["--join", &invitation, "--data", text(&first), "--data", text(&second)]).await;
    let _running = new.start();
    eventually("the refill", || async { stored::is_on_disk(&first, 1) || stored::is_on_disk(&second, 1) }).await;

    let unused = if stored::is_on_disk(&first, 1) { &second } else { &first };
    std::fs::rename(unused, aside).unwrap();
    std::fs::rename(&old, unused).unwrap();

    eventually("two working disks", || async {
        let disks = listed(&new.folder).await["disks"].as_array().cloned().unwrap_or_default();
        let is_taken = Label::read(unused).unwrap().unwrap().peer == new.id();
        is_taken && disks.len() == 2 && disks.iter().all(|disk| disk["state"] == "working")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disks_without_their_index_keep_the_blocks_of_unknown_pins_until_an_operator_drops_them() {
    let (cluster, root) = (start(3, "1h").await, tempfile::tempdir().unwrap());
    let [first, second] = ["first", "second"].map(|name| root.path().join(name));
    give_disks(&cluster.peer(2).folder, &[text(&first), text(&second)]).await;
    let cid = upload_to(&cluster, &[2], 1).await;
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--no-status", &cid]).await;
    cluster.ctl_prints(0, &["peers", "rm", "--force", "peer2"]).await;
    let invitation = invite(&cluster, &[]).await;
    let new = Machine::init(&["--join", &invitation, "--data", text(&first), "--data", text(&second)]).await;
    let _running = new.start();
    let is_stored = || stored::is_on_disk(&first, 1) || stored::is_on_disk(&second, 1);

    eventually("the advice", || async { cluster.run_ctl(0, &["health"]).await.1.contains("earlier peer") }).await;
    assert!(ctl(&new.folder, &["ipfs", "gc", "--local"]).await.1.contains("drop-inherited"));
    assert!(is_stored());

    ctl_prints(&new.folder, &["disks", "drop-inherited"]).await;
    ctl_prints(&new.folder, &["ipfs", "gc", "--local"]).await;
    assert!(!is_stored());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_waits_to_join_lists_and_adds_disks() {
    let (cluster, root) = (start(1, "1h").await, tempfile::tempdir().unwrap());
    let [first, second, third] = ["first", "second", "third"].map(|name| root.path().join(name));
    let invitation = invite(&cluster, &[]).await;
    let new = Machine::init(&["--join", &invitation, "--data", text(&first), "--data", text(&second)]).await;
    cluster.peer(0).kill().await;
    let _running = new.start();

    eventually("the list", || async { ctl(&new.folder, &["disks", "ls"]).await.1.contains("working") }).await;
    ctl_prints(&new.folder, &["disks", "add", text(&third)]).await;
    let (code, notes) = ctl(&new.folder, &["disks", "move-index", text(&root.path().join("index"))]).await;
    assert!(code == 2 && notes.contains("has not joined"), "{notes}");
    let (code, notes) = ctl(&new.folder, &["disks", "rm", text(&third)]).await;
    assert!(code == 2 && notes.contains("has not joined"), "{notes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_does_not_ask_to_drop_inherited_blocks_is_invalid() {
    let cluster = start(1, "1h").await;
    let request = DiskChange { change: Some(Change::DropInherited(false)), force: false };

    let refusal = cluster.api(0).change_disks(request).await.unwrap_err();

    assert!(refusal.message().contains("must be true"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_index_of_a_member_is_refused_and_its_only_disk_is_taken_alone_and_with_a_warning() {
    let (cluster, root) = (start(3, "1h").await, tempfile::tempdir().unwrap());
    let [data, index, other] = ["data", "index", "other"].map(|name| root.path().join(name));
    give_disks(&cluster.peer(1).folder, &[text(&data)]).await;
    ctl_prints(&cluster.peer(1).folder, &["disks", "move-index", text(&index)]).await;
    upload_to(&cluster, &[2], 1).await;
    let invitation = invite(&cluster, &[]).await;
    for peer in [1, 2] {
        cluster.peer(peer).service(ServiceKind::Connector).unwrap().stop().await;
    }
    let only = cluster.peer(2).folder.join("ipfs");

    for (disks, code) in [(vec![&index], 1), (vec![&only, &other], 1), (vec![&only], 0)] {
        let mut init = vec!["init", "--ipfs=embedded", "--offline", "--join", &invitation];
        init.extend(disks.iter().flat_map(|disk| ["--data", text(disk)]));
        let (exit, notes) = ctl(&root.path().join("new"), &init).await;
        assert!(exit == code && notes.contains("has content of the member"), "{disks:?}: {notes}");
    }
}
