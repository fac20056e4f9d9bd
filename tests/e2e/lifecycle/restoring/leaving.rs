//! When `ctl peers rm` waits for content that a restore has lost or weakened.

use std::path::Path;
use std::process::Stdio;

use pinfold_common::security::tls::ServiceKind;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::stored;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStderr};

use super::{add_file, restore_and_rejoin, save_pinset};
use crate::lifecycle::{ctl_prints, start, wait_for_text};

#[tokio::test(flavor = "multi_thread")]
async fn the_removal_of_a_peer_waits_for_the_approval_of_a_copy_that_a_restore_has_weakened() {
    let cluster = start(2).await;
    let first = &cluster.peer(0).folder;
    let on_second = ["--replication=1", "--allocations=peer1"];
    let (cid, _) = add_file(&cluster, &[&on_second[..], &["--expire-in=1h"]].concat()).await;
    let backup = save_pinset(&cluster).await;
    ctl_prints(first, &["pin", "add", "--wait", "--expire-in=never", &cid]).await;
    restore_and_rejoin(&cluster, &backup).await;
    crate::pinning::settled(&cluster, 0, &cid, 1).await;

    let mut removal = Removal::of_second_peer(first);

    removal.wait_for("approve the rest").await;
    assert_eq!(stored::intact(cluster.peer(1), &[1, 2]), [1, 2]);
    ctl_prints(first, &["approve", &cid]).await;
    removal.wait_for("| removed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_removal_of_a_peer_waits_while_only_it_knows_that_a_restore_has_weakened_a_pin_of_all_peers() {
    for weaker in ["--mode=direct", "--expire-in=1h"] {
        let cluster = start(2).await;
        let first = &cluster.peer(0).folder;
        let (cid, _) = add_file(&cluster, &["--replication=1", "--allocations=peer1"]).await;
        ctl_prints(first, &["pin", "rm", "--wait", &cid]).await;
        ctl_prints(first, &["pin", "add", "--wait", weaker, "--replication=-1", &cid]).await;
        let backup = save_pinset(&cluster).await;
        ctl_prints(first, &["pin", "rm", "--wait", &cid]).await;
        ctl_prints(first, &["pin", "add", "--wait", "--replication=1", "--allocations=peer1", &cid]).await;
        restore_and_rejoin(&cluster, &backup).await;
        crate::pinning::settled(&cluster, 0, &cid, 2).await;

        let mut removal = Removal::of_second_peer(first);

        removal.wait_for("only a direct or expiring pin").await;
        ctl_prints(first, &["pin", "add", "--no-status", "--mode=recursive", "--expire-in=never", &cid]).await;
        removal.wait_for("| removed").await;
        assert_eq!(stored::intact(cluster.peer(0), &[1, 2]), [1, 2]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_removal_of_a_peer_that_has_lost_its_tracker_does_not_wait_for_an_expiring_pin() {
    let cluster = start(2).await;
    let (cid, _) = add_file(&cluster, &["--replication=-1", "--expire-in=1h"]).await;
    cluster.settle().await;
    let connector = cluster.peer(1).service(ServiceKind::Connector).unwrap();
    connector.stop().await;
    std::fs::remove_dir_all(cluster.peer(1).folder.join("tracker")).unwrap();
    connector.resume().await;
    crate::pinning::settled(&cluster, 0, &cid, 2).await;

    let mut removal = Removal::of_second_peer(&cluster.peer(0).folder);

    tokio::time::timeout(TIMEOUT, removal.wait_for("| removed")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_removal_of_a_peer_waits_for_its_restarting_connector_to_report_held_unpins() {
    let cluster = with_held_unpin_on_second_peer().await;
    let first = &cluster.peer(0).folder;
    let connector = cluster.peer(1).service(ServiceKind::Connector).unwrap();
    connector.stop().await;

    let mut removal = Removal::of_second_peer(first);

    removal.wait_for("count the held unpins").await;
    connector.resume().await;
    removal.wait_for("approve the rest").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_removal_of_a_peer_goes_on_waiting_when_a_connector_with_held_unpins_stops() {
    let cluster = with_held_unpin_on_second_peer().await;
    let first = &cluster.peer(0).folder;
    let mut removal = Removal::of_second_peer(first);
    removal.wait_for("approve the rest").await;

    cluster.peer(1).service(ServiceKind::Connector).unwrap().stop().await;

    removal.wait_for("start it again, or go on with --force").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_removal_of_a_peer_warns_if_its_connector_cannot_report_held_unpins() {
    let cluster = start(2).await;
    cluster.peer(1).service(ServiceKind::Connector).unwrap().stop().await;

    let mut removal = Removal::of_second_peer(&cluster.peer(0).folder);

    removal.wait_for("warning: the peer does not say whether it has content that waits for approval").await;
    removal.wait_for("| removed").await;
}

async fn with_held_unpin_on_second_peer() -> TestCluster {
    let cluster = start(2).await;
    let first = &cluster.peer(0).folder;
    let backup = save_pinset(&cluster).await;
    let (lost, _) = add_file(&cluster, &["--replication=1", "--allocations=peer1"]).await;
    restore_and_rejoin(&cluster, &backup).await;
    wait_for_text(first, &["approve"], &lost).await;
    cluster
}

/// A running `ctl peers rm`.
struct Removal {
    lines: Lines<BufReader<ChildStderr>>,
    _command: Child,
}

impl Removal {
    fn of_second_peer(folder: &Path) -> Removal {
        let mut command = crate::daemon::ctl(folder, &["peers", "rm", "peer1"], &[]);
        let mut command = command.stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        Removal { lines: BufReader::new(command.stderr.take().unwrap()).lines(), _command: command }
    }

    async fn wait_for(&mut self, text: &str) {
        while let Some(line) = tokio::time::timeout(2 * TIMEOUT, self.lines.next_line()).await.unwrap().unwrap() {
            if line.contains(text) {
                return;
            }
        }
        panic!("the removal has ended without printing {text:?}");
    }
}
