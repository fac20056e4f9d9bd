//! Operators add and remove disks, move the index, and replace the machine.

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use pinfold_common::security::tls::ServiceKind;
use pinfold_tests::content;
use pinfold_tests::needs::are_met;

use super::super::{Machine, invite, wait_until_pinned, wait_until_ready};
use super::*;
use crate::content::cat;
use crate::daemon::stop;

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_survives_a_kill_and_is_accepted_only_through_the_socket() {
    let (cluster, root) = (start(1, "1h").await, tempfile::tempdir().unwrap());
    let (peer, new) = (&cluster.peer(0).folder, root.path().join("new"));
    let old = peer.join("ipfs");
    let cid = upload_to(&cluster, &[0], 1).await;
    assert!(ctl(peer, &["disks", "rm", text(&old)]).await.1.contains("only disk"));
    assert!(cluster.run_ctl(0, &["disks", "add", text(&new)]).await.2.contains("socket") && !new.exists());
    ctl_prints(peer, &["disks", "add", text(&new)]).await;
    assert!(ctl(peer, &["disks", "add", text(&new.join("inner"))]).await.1.contains("already uses"));

    ctl_prints(peer, &["workers", "pause", "evacuation"]).await;
    ctl_prints(peer, &["disks", "rm", "--no-wait", text(&old)]).await;
    assert!(stored::is_on_disk(&old, 1));
    cluster.peer(0).service(ServiceKind::Connector).unwrap().kill().await;
    cluster.peer(0).service(ServiceKind::Connector).unwrap().resume().await;

    eventually("the end of the removal", || async {
        listed(peer).await["disks"].as_array().is_some_and(|disks| disks.len() == 1)
    })
    .await;
    assert!(stored::is_on_disk(&new, 1) && !old.join("packs").exists());
    assert_eq!(cluster.config(0).strings("ipfs.embedded.disks").unwrap(), [text(&new)]);
    assert_eq!(cat(&cluster, 0, &cid).await, Some(stored::file(&[1])));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_may_be_larger_than_any_disk_and_a_removal_without_room_is_refused() {
    if !are_met(&LOOP) {
        return;
    }
    let (cluster, disks) = (start(1, "1h").await, [Disk::new(64), Disk::new(64), Disk::new(80)]);
    let peer = &cluster.peer(0).folder;
    give_disks(peer, &disks.each_ref().map(Disk::mount_point)).await;
    let (file, data) = (peer.with_file_name("large"), content::bytes(1, 105 << 20));
    std::fs::write(&file, &data).unwrap();

    let cid = ctl_prints(peer, &["add", "-Q", "--wait", text(&file)]).await;

    assert!(cat(&cluster, 0, cid.trim()).await == Some(data));
    assert!(ctl(peer, &["disks", "rm", disks[2].mount_point()]).await.1.contains("lack the room"));
    ctl_prints(peer, &["ipfs", "scrub"]).await;
    eventually("the scrub of each disk", || async {
        listed(peer).await["disks"].as_array().unwrap().iter().all(|disk| disk["scrubbed"].is_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_index_leaves_a_data_disk_moves_on_request_and_is_rebuilt_without_another_copy() {
    let root = tempfile::tempdir().unwrap();
    let [first, second, ssd, file] = ["first", "second", "ssd", "file"].map(|name| root.path().join(name));
    let machine = Machine::init(&["--data", text(&first)]).await;
    let (peer, running) = (&machine.folder, machine.start());
    wait_until_ready(peer).await;
    std::fs::write(&file, "the only copy").unwrap();
    let cid = ctl_prints(peer, &["add", "-Q", "--wait", text(&file)]).await;
    let is_there = async || {
        eventually("the content", || async {
            ctl(peer, &["cat", cid.trim()]).await == (0, "the only copy".to_owned())
        })
        .await;
        eventually("the pin", || async { ctl(peer, &["status", cid.trim()]).await.1.contains("PINNED") }).await;
    };

    ctl_prints(peer, &["disks", "add", text(&second)]).await;
    assert!(peer.join("index/store.db").exists() && !first.join("store.db").exists());
    is_there().await;
    ctl_prints(peer, &["disks", "move-index", text(&ssd)]).await;
    assert!(ssd.join("store.db").exists() && !peer.join("index/store.db").exists());
    is_there().await;

    stop(running).await;
    std::fs::remove_dir_all(&ssd).unwrap();
    let _running = machine.start();
    until_state(peer, &first, "unknown").await;
    assert!(ctl(peer, &["disks", "move-index", text(&peer.join("index"))]).await.1.contains("--force"));
    ctl_prints(peer, &["disks", "move-index", "--force", text(&peer.join("index"))]).await;
    is_there().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_adopts_all_disks_of_a_machine_with_its_only_copies() {
    let (cluster, root) = (start(3, "1h").await, tempfile::tempdir().unwrap());
    let [first, second, aside] = ["first", "second", "aside"].map(|name| root.path().join(name));
    let peer = &cluster.peer(2).folder;
    give_disks(peer, &[text(&first), text(&second)]).await;
    // Folders on one file system are equally full, so only the absence of one decides which gets an upload.
    let mut only = Vec::new();
    for (absent, piece) in [(&first, 1), (&second, 2)] {
        std::fs::rename(absent, &aside).unwrap();
        until_state(peer, absent, "absent").await;
        only.push((upload_to(&cluster, &[2], piece).await, piece));
        std::fs::rename(&aside, absent).unwrap();
        until_state(peer, absent, "working").await;
    }
    assert!(stored::is_on_disk(&second, 1) && stored::is_on_disk(&first, 2));
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;
    let disks = ["--data", text(&second), "--data", text(&first)];
    let founder = Machine::init(&disks).await;
    assert!(founder.folder.join(pinfold_common::machine::member::JOINING_FILE).exists(), "used disks found no cluster");

    let invitation = invite(&cluster, &["--replace", "peer2"]).await;
    let new = Machine::init(&[&["--join", &invitation], &disks[..]].concat()).await;
    let _running = new.start();

    for (cid, piece) in only {
        wait_until_pinned(&cluster, &cid, &new.id()).await;
        assert_eq!(cat(&cluster, 0, &cid).await, Some(stored::file(&[piece])));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_is_absent_during_a_rebuild_is_not_given_up_lightly() {
    let (cluster, root) = (start(1, "1h").await, tempfile::tempdir().unwrap());
    let [first, second, aside] = ["first", "second", "aside"].map(|name| root.path().join(name));
    let (peer, connector) = (&cluster.peer(0).folder, cluster.peer(0).service(ServiceKind::Connector).unwrap());
    give_disks(peer, &[text(&first), text(&second)]).await;
    let only = upload_to(&cluster, &[0], 1).await;
    let used = if stored::is_on_disk(&first, 1) { &first } else { &second };

    connector.stop().await;
    std::fs::rename(used, &aside).unwrap();
    std::fs::remove_dir_all(peer.join("ipfs")).unwrap();
    connector.resume().await;

    until_copy(&cluster, 0, &only, "pin_error", "").await;
    for command in [["health", "--without", text(used)], ["disks", "rm", text(used)]] {
        let (code, answer) = ctl(peer, &command).await;
        assert!(code != 0 && answer.contains(&only), "{answer}");
    }
    std::fs::rename(&aside, used).unwrap();
    until_copy(&cluster, 0, &only, "pinned", "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn folders_on_one_file_system_are_lost_together_so_it_is_not_to_be_pulled() {
    let (cluster, root) = (start(1, "1h").await, tempfile::tempdir().unwrap());
    let (peer, new) = (&cluster.peer(0).folder, root.path().join("new"));
    let only = upload_to(&cluster, &[0], 1).await;
    ctl_prints(peer, &["disks", "add", text(&new)]).await;

    assert!(ctl(peer, &["health", "--without", text(&new)]).await.1.contains(&only));
    let removal = ctl_prints(peer, &["disks", "rm", text(&new)]).await;
    assert!(removal.contains("do not pull") && !removal.contains("you can pull"), "{removal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn root_gives_the_folders_of_a_new_peer_to_its_user() {
    if !are_met(&[Need::Root]) {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let [peer, data, index] = ["peer", "data", "index"].map(|name| root.path().join(name));
    std::fs::create_dir(&peer).unwrap();
    std::os::unix::fs::chown(&peer, Some(1234), Some(1234)).unwrap();

    ctl_prints(&peer, &["init", "--ipfs=embedded", "--offline", "--data", text(&data), "--index", text(&index)]).await;

    assert_eq!([data, index].map(|folder| folder.metadata().map(|found| found.uid()).ok()), [Some(1234); 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_hangs_in_a_disk_does_not_keep_the_others_from_stopping() {
    if !are_met(&LOOP) {
        return;
    }
    let (cluster, disk) = (start(1, "1h").await, Disk::new(64));
    give_disks(&cluster.peer(0).folder, &[disk.mount_point()]).await;
    let _frozen = disk.device.freeze();
    until_state(&cluster.peer(0).folder, &disk.folder, "hanging").await;

    let stopping = cluster.peer(0).service(ServiceKind::Connector).unwrap().stop_within(Duration::from_secs(1));

    tokio::time::timeout(Duration::from_secs(60), stopping).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_ends_with_a_warning_if_a_remaining_disk_cannot_be_read() {
    let (cluster, root) = (start(1, "1h").await, tempfile::tempdir().unwrap());
    let [first, second, third, aside] = ["first", "second", "third", "aside"].map(|name| root.path().join(name));
    let peer = &cluster.peer(0).folder;
    give_disks(peer, &[text(&first), text(&second), text(&third)]).await;
    std::fs::rename(&third, aside).unwrap();
    until_state(peer, &third, "absent").await;

    let removal = ctl_prints(peer, &["disks", "rm", text(&first)]).await;

    assert!(removal.contains(&format!("Warning: {} is absent", third.display())), "{removal}");
}
