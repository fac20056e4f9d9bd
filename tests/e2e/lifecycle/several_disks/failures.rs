//! One of several disks fails.

use pinfold_common::security::tls::ServiceKind;
use pinfold_tests::content;
use pinfold_tests::needs::are_met;
use tokio::io::AsyncWriteExt as _;

use super::*;
use crate::content::cat;
use crate::doctor::reports;

/// The second peer has two disks, and the first of them has all that the peer gets in a test.
async fn with_two_disks(peers: u16, grace: &str) -> (TestCluster, Disk, Disk) {
    let (first, second) = (Disk::new(512), Disk::new(512));
    std::fs::write(second.device.folder.join("other"), vec![1; 80 << 20]).unwrap();
    let cluster = start(peers, grace).await;
    give_disks(&cluster.peer(1).folder, &[first.mount_point(), second.mount_point()]).await;
    (cluster, first, second)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_disk_is_refilled_without_a_command_and_names_its_only_copies_when_it_is_removed() {
    if !are_met(&LOOP) {
        return;
    }
    let (cluster, dead, other) = with_two_disks(2, "1h").await;
    let peer = &cluster.peer(1).folder;
    let (shared, piece) = upload_onto(&cluster, &[0, 1], &dead.folder, 10).await;
    let (only, _) = upload_onto(&cluster, &[1], &dead.folder, 20).await;
    let without = |disk: &Disk| format!("peer1:{}", disk.mount_point());
    let (code, forecast, _) = cluster.run_ctl(0, &["health", "--without", &without(&dead)]).await;
    assert!(code == 1 && forecast.contains(&only) && !forecast.contains(&shared), "{forecast}");
    assert_eq!(cluster.run_ctl(0, &["health", "--without", &without(&other)]).await.0, 0);

    dead.device.cut_power();

    reports(&cluster.peer(0).folder, "failed-disk", &format!("{} has failed", dead.folder.display())).await;
    eventually("the refill", || async { stored::is_on_disk(&other.folder, piece) }).await;
    until_copy(&cluster, 1, &shared, "pinned", "").await;
    upload_onto(&cluster, &[1], &other.folder, 30).await;
    assert!(cluster.rest(0).get(&format!("/ui/peers/{}", cluster.peer(1).peer_id)).await.text().contains(">failed<"));

    let (code, refusal) = ctl(peer, &["disks", "rm", dead.mount_point()]).await;
    assert!(code != 0 && refusal.contains(&only) && !refusal.contains(&shared), "{refusal}");
    assert!(ctl_prints(peer, &["disks", "rm", "--force", dead.mount_point()]).await.contains("you can pull"));
    // The peer has no file on it open.
    dead.device.power_on();
    ctl_prints(peer, &["disks", "add", dead.mount_point()]).await;
    until_copy(&cluster, 1, &only, "pinned", "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_absent_disk_is_waited_for_even_across_a_restart_and_counts_again_when_it_is_back() {
    if !are_met(&LOOP) {
        return;
    }
    let (cluster, absent, other) = with_two_disks(3, "1h").await;
    let (cid, piece) = upload_onto(&cluster, &[0, 1], &absent.folder, 10).await;
    let connector = cluster.peer(1).service(ServiceKind::Connector).unwrap();

    connector.stop().await;
    absent.device.pull();
    connector.resume().await;

    reports(&cluster.peer(0).folder, "absent-disk", "is absent").await;
    until_copy(&cluster, 1, &cid, "pin_error", "waits for the disk").await;
    assert!(cluster.run_ctl(0, &["health", "--without", "peer0"]).await.1.contains(&cid), "the copy does not count");
    upload_onto(&cluster, &[1], &other.folder, 20).await;
    assert!(ctl(&cluster.peer(1).folder, &["disks", "add", absent.mount_point()]).await.1.contains("new-disk"));
    assert!(ctl(&cluster.peer(1).folder, &["new-disk", absent.mount_point()]).await.1.contains("is not mounted"));

    absent.device.plug();

    until_copy(&cluster, 1, &cid, "pinned", "").await;
    assert!(!stored::is_on_disk(&other.folder, piece) && !stored::has_all(cluster.peer(2), &[piece]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_copy_on_a_read_only_disk_is_saved_and_a_hanging_disk_holds_up_no_upload() {
    if !are_met(&LOOP) {
        return;
    }
    let (cluster, first, second) = with_two_disks(2, "1h").await;
    let peer = &cluster.peer(1).folder;
    let (only, piece) = upload_onto(&cluster, &[1], &first.folder, 10).await;

    let frozen = first.device.freeze();
    upload_onto(&cluster, &[1], &second.folder, 20).await;
    reports(&cluster.peer(0).folder, "failed-disk", "hangs").await;
    drop(frozen);
    until_state(peer, &first.folder, "working").await;
    until_copy(&cluster, 1, &only, "pinned", "").await;

    first.device.make_read_only();

    reports(&cluster.peer(0).folder, "failed-disk", "takes no writes").await;
    eventually("the copy on the other disk", || async { stored::is_on_disk(&second.folder, piece) }).await;
    ctl_prints(peer, &["disks", "rm", first.mount_point()]).await;
    first.device.pull();
    assert_eq!(cat(&cluster, 0, &only).await, Some(stored::file(&[piece])));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_only_disk_serves_its_blocks_again_when_their_new_disk_dies() {
    if !are_met(&LOOP) {
        return;
    }
    let (cluster, first, second) = with_two_disks(2, "1h").await;
    let (only, piece) = upload_onto(&cluster, &[1], &first.folder, 10).await;
    first.device.make_read_only();
    eventually("the copy on the other disk", || async {
        let disks = listed(&cluster.peer(1).folder).await;
        disks["disks"].as_array().unwrap().iter().any(|disk| disk["state"] == "read-only" && disk["used_bytes"] == 0)
    })
    .await;

    second.device.cut_power();

    until_state(&cluster.peer(1).folder, &second.folder, "failed").await;
    eventually("the old copy", || async { cat(&cluster, 0, &only).await == Some(stored::file(&[piece])) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_whose_disk_is_pulled_is_never_acknowledged_with_a_gap() {
    if !are_met(&LOOP) {
        return;
    }
    let (cluster, pulled, _other) = with_two_disks(2, "1h").await;
    let peer = &cluster.peer(1).folder;
    let data = content::bytes(7, 48 << 20);
    let add = || {
        let mut command = tokio::process::Command::new(TestCluster::ctl());
        command.arg("--config").arg(peer).args(["add", "-Q", "--replication=1", "--allocations=peer1", "-"]);
        command.stdin(std::process::Stdio::piped()).stdout(std::process::Stdio::piped()).spawn().unwrap()
    };
    let mut adding = add();
    let mut input = adding.stdin.take().unwrap();
    input.write_all(&data[..40 << 20]).await.unwrap();
    let has_blocks = || {
        stored::files_below(&pulled.folder.join("packs")).iter().any(|pack| pack.metadata().unwrap().len() > 2 << 20)
    };
    eventually("the first blocks", || async { has_blocks() }).await;

    pulled.device.pull();

    let _ = input.write_all(&data[40 << 20..]).await;
    drop(input);
    let mut output = adding.wait_with_output().await.unwrap();
    if !output.status.success() {
        let mut again = add();
        again.stdin.take().unwrap().write_all(&data).await.unwrap();
        output = again.wait_with_output().await.unwrap();
    }
    assert!(output.status.success());
    assert!(cat(&cluster, 0, String::from_utf8(output.stdout).unwrap().trim()).await == Some(data));
}

#[tokio::test(flavor = "multi_thread")]
async fn two_disks_in_two_machines_die_together_and_pins_move_if_the_rest_lacks_the_room() {
    if !are_met(&LOOP) {
        return;
    }
    let (cluster, dead, small) = with_two_disks(3, "1h").await;
    let (also_dead, spare) = (Disk::new(512), Disk::new(512));
    give_disks(&cluster.peer(2).folder, &[also_dead.mount_point(), spare.mount_point()]).await;
    let (moving, piece) = upload_onto(&cluster, &[0, 1], &dead.folder, 10).await;
    let (refilled, _) = upload_onto(&cluster, &[0, 2], &also_dead.folder, 20).await;
    small.device.fill(0);

    dead.device.cut_power();
    also_dead.device.cut_power();

    until_state(&cluster.peer(2).folder, &also_dead.folder, "failed").await;
    until_copy(&cluster, 2, &moving, "pinned", "").await;
    until_copy(&cluster, 2, &refilled, "pinned", "").await;
    assert!(stored::is_on_disk(&spare.folder, piece));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_is_replaced_with_one_command_but_not_by_that_of_another_peer() {
    let (cluster, root) = (start(2, "1h").await, tempfile::tempdir().unwrap());
    let [first, second, theirs] = ["first", "second", "theirs"].map(|name| root.path().join(name));
    let peer = &cluster.peer(1).folder;
    give_disks(peer, &[text(&first), text(&second)]).await;
    give_disks(&cluster.peer(0).folder, &[text(&theirs)]).await;
    let cid = upload_to(&cluster, &[0, 1], 1).await;
    let used = if stored::is_on_disk(&first, 1) { &first } else { &second };

    std::fs::remove_dir_all(used).unwrap();
    super::super::copy_folder(&theirs, used);

    until_state(peer, used, "foreign").await;
    assert!(ctl(peer, &["new-disk", text(used)]).await.1.contains("belongs to the peer"));
    std::fs::remove_dir_all(used).unwrap();
    until_copy(&cluster, 1, &cid, "pin_error", "waits for the disk").await;
    assert!(cluster.run_ctl(1, &["new-disk", text(used)]).await.2.contains("on the machine of its peer"));
    ctl_prints(peer, &["new-disk", text(used)]).await;
    until_copy(&cluster, 1, &cid, "pinned", "").await;
    eventually("the end of the old disk", || async { listed(peer).await["disks"].as_array().unwrap().len() == 2 })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_part_of_a_private_pin_does_not_become_public_while_its_disk_and_its_index_are_missing() {
    let (cluster, root) = (start(1, "1h").await, tempfile::tempdir().unwrap());
    let [first, second, index, aside] = ["first", "second", "index", "aside"].map(|name| root.path().join(name));
    let (peer, connector) = (&cluster.peer(0).folder, cluster.peer(0).service(ServiceKind::Connector).unwrap());
    give_disks(peer, &[text(&first), text(&second)]).await;
    ctl_prints(peer, &["disks", "move-index", text(&index)]).await;
    until_state(peer, &first, "working").await;
    let cid = crate::privacy::add(&cluster, &[1, 2], &["--private"]).await;
    cluster.settle().await;
    let (absent, other) = if stored::is_on_disk(&first, 1) { (&first, &second) } else { (&second, &first) };
    let part = crate::privacy::piece_cid(1);
    let assert_refused = async || {
        let (code, output) = ctl(peer, &["pin", "add", "--no-status", &part]).await;
        assert!(code != 0 && output.contains("may be part of a private pin"), "{output}");
    };

    connector.stop().await;
    std::fs::rename(absent, &aside).unwrap();
    std::fs::remove_dir_all(&index).unwrap();
    connector.resume().await;
    until_state(peer, other, "unknown").await;
    assert_refused().await;

    ctl_prints(peer, &["new-disk", text(&index)]).await;
    until_state(peer, other, "working").await;
    assert_refused().await;

    std::fs::rename(&aside, absent).unwrap();
    until_copy(&cluster, 0, &cid, "pinned", "").await;
    crate::privacy::assert_hidden(&cluster, &[part]).await;
}
