//! Tests that a peer tells a disk that is not mounted from a new one.

use std::fs;
use std::path::{Path, PathBuf};

use pinfold_common::model::metric::FREESPACE;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster, programs};
use pinfold_tests::stored;
use tempfile::TempDir;

use super::{EMBEDDED, cat, only_on, summary_when, upload, with_stopped_connector};
use crate::doctor::reports;
use crate::pinning::settled;

/// Starts two peers with one pin. The second one keeps its blocks on a separate disk, whose mount point is returned.
async fn with_separate_disk(outside: &TempDir) -> (TestCluster, PathBuf) {
    let disk = outside.path().join("disk");
    let mount = |folder: &Path| {
        fs::create_dir(&disk).unwrap();
        fs::create_dir(folder.join("peer1")).unwrap();
        std::os::unix::fs::symlink(&disk, folder.join("peer1/ipfs")).unwrap();
    };
    let cluster = TestCluster::start_prepared(2, EMBEDDED, Vec::new(), programs(), mount).await;
    let cid = upload(&cluster, 0, "replication=-1", &[1, 2]).await;
    settled(&cluster, 0, &cid, 2).await;
    (cluster, disk)
}

async fn unmount(cluster: &TestCluster, disk: &Path) {
    with_stopped_connector(cluster, 1, || {
        fs::rename(disk, disk.with_extension("away")).unwrap();
        fs::create_dir(disk).unwrap();
    })
    .await;
    reports(&cluster.peer(0).folder, "absent-disk", "peer1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_waits_for_its_disk_and_still_votes() {
    let outside = tempfile::tempdir().unwrap();
    let (cluster, disk) = with_separate_disk(&outside).await;
    unmount(&cluster, &disk).await;

    // Of two peers, both must vote.
    let cid = upload(&cluster, 0, "local=true&replication=-1", &[3]).await;
    eventually("a remark on the web pages of both peers", || async {
        let is_calm = cluster.rest(0).get("/ui/").await.text().contains("No action is needed");
        (!is_calm && cluster.rest(1).get("/ui/").await.text().contains("ctl new-disk")).then_some(())
    })
    .await;
    let (code, _, errors) = cluster.run_ctl(0, &["ipfs", "scrub", "--wait"]).await;
    assert!(code == 2 && errors.contains("the pass of peer1 has failed"), "{errors}");
    assert_eq!(fs::read_dir(&disk).unwrap().count(), 0);

    fs::rename(disk.with_extension("away"), &disk).unwrap();
    settled(&cluster, 0, &cid, 2).await;
    assert!(stored::has_all(cluster.peer(1), &[1, 2, 3]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_disk_is_filled_after_the_command_that_doctor_names() {
    let outside = tempfile::tempdir().unwrap();
    let (cluster, disk) = with_separate_disk(&outside).await;
    unmount(&cluster, &disk).await;
    let place = cluster.peer(1).folder.join("ipfs").to_str().unwrap().to_owned();
    let advice = cluster.run_ctl(1, &["doctor"]).await.1;
    assert!(advice.contains(&format!("ctl new-disk {place}")), "{advice}");
    let (code, _, errors) = cluster.run_ctl(0, &["new-disk", &place]).await;
    assert!(code != 0 && errors.contains("neither a data folder"), "{errors}");

    assert_eq!(cluster.ctl_json(1, &["new-disk", &place]).await["data_folder"], true);
    eventually("the content", || async { stored::has_all(cluster.peer(1), &[1, 2]).then_some(()) }).await;
    summary_when(&cluster, "two copies", |summary| summary.under_replicated == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_in_the_folder_of_the_peer_is_refilled_and_doctor_says_so() {
    let outside = tempfile::tempdir().unwrap();
    let (cluster, _) = with_separate_disk(&outside).await;
    let peer = cluster.peer(0);
    with_stopped_connector(&cluster, 0, || fs::remove_dir_all(peer.folder.join("ipfs")).unwrap()).await;
    peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();
    eventually("the content", || async { stored::has_all(peer, &[1, 2]).then_some(()) }).await;
    reports(&peer.folder, "emptied-store", "peer0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_does_not_take_a_copy_on_an_absent_disk_for_complete() {
    let outside = tempfile::tempdir().unwrap();
    let (cluster, disk) = with_separate_disk(&outside).await;
    cluster.wait_for_metric(FREESPACE).await;
    let cid = upload(&cluster, 1, &only_on(&cluster, 1), &[3, 4]).await;
    settled(&cluster, 0, &cid, 1).await;
    let target = outside.path().join("backups").to_str().unwrap().to_owned();
    cluster.ctl_prints(0, &["backup", "push", &target]).await;
    unmount(&cluster, &disk).await;

    let (code, out, errors) = cluster.run_ctl(0, &["backup", "restore", &target]).await;
    assert!(code != 0 || cat(&cluster, 0, &cid).await.is_some(), "{out}{errors}");
}
