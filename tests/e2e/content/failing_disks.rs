//! Tests disks that fail under a running peer.

use std::fs;
use std::path::Path;

use ctl::local::cluster::Ipfs;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TestCluster, programs};
use pinfold_tests::loop_disk::LoopDisk;
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::stored;
use serde_json::json;

use super::{EMBEDDED, cat, only_on, upload, with_stopped_connector};
use crate::doctor::reports;
use crate::pinning::settled;

const DISK: [Need; 4] = [Need::Root, Need::LoopDevice, Need::Mkfs, Need::XfsIo];
const DISK_MIB: u64 = 512;

async fn start(peers: u16, ipfs: Ipfs, disk: &Path) -> TestCluster {
    start_with(peers, ipfs, disk, "2s").await
}

/// The second peer has the folder of its IPFS node on `disk`.
async fn start_with(peers: u16, ipfs: Ipfs, disk: &Path, repair_after: &str) -> TestCluster {
    let node = if matches!(ipfs, Ipfs::StartKubo) { "peer1/kubo" } else { "peer1/ipfs" };
    let mount = |folder: &Path| {
        fs::create_dir(disk.join("node")).unwrap();
        fs::create_dir(folder.join("peer1")).unwrap();
        std::os::unix::fs::symlink(disk.join("node"), folder.join(node)).unwrap();
    };
    let settings = vec![("repin.ipfs_down_after", json!(repair_after)), ("cluster.monitor_ping_interval", json!("1s"))];
    TestCluster::start_prepared(peers, ipfs, settings, programs(), mount).await
}

async fn until_copy_on(cluster: &TestCluster, peer: usize, cid: &str) {
    eventually("the new copy", || async {
        cluster.rest(0).status(cid).await.peer_map[&cluster.peer(peer).peer_id.to_string()].status == "pinned"
    })
    .await;
}

async fn until_working(cluster: &TestCluster) {
    eventually("the end of the finding", || async {
        let health = cluster.run_ctl(0, &["--enc=json", "health"]).await.1;
        !health.contains("-disk") && cluster.run_ctl(1, &["health", "ready"]).await.0 == 0
    })
    .await;
    let cid = upload(cluster, 0, &only_on(cluster, 1), &[9]).await;
    until_copy_on(cluster, 1, &cid).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_only_disk_is_a_finding_and_the_source_of_the_repair_even_after_a_restart() {
    if !are_met(&DISK) {
        return;
    }
    let outside = tempfile::tempdir().unwrap();
    let disk = LoopDisk::new(outside.path(), DISK_MIB);
    let cluster = start(2, EMBEDDED, &disk.folder).await;
    let cid = upload(&cluster, 0, &only_on(&cluster, 1), &[1, 2]).await;
    settled(&cluster, 0, &cid, 1).await;
    let failing = cluster.peer(1).peer_id.to_string();
    cluster.ctl_prints(0, &["peers", "maintenance", &failing, "--for=1h"]).await;

    disk.make_read_only();

    reports(&cluster.peer(0).folder, "failed-disk", "peer1/ipfs takes no writes").await;
    upload(&cluster, 0, "replication=1", &[3]).await;
    with_stopped_connector(&cluster, 1, || ()).await;
    reports(&cluster.peer(1).folder, "failed-disk", "takes no writes").await;
    assert!(!stored::has_all(cluster.peer(0), &[1, 2]), "the maintenance forbids a repair");
    cluster.ctl_prints(0, &["peers", "maintenance", &failing, "--end"]).await;
    until_copy_on(&cluster, 0, &cid).await;
    assert_eq!(cat(&cluster, 0, &cid).await, Some(stored::file(&[1, 2])));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_about_a_failed_disk_saves_its_only_copy() {
    if !are_met(&DISK) {
        return;
    }
    let outside = tempfile::tempdir().unwrap();
    let disk = LoopDisk::new(outside.path(), DISK_MIB);
    let cluster = start_with(2, EMBEDDED, &disk.folder, "1h").await;
    let cid = upload(&cluster, 0, &only_on(&cluster, 1), &[1, 2]).await;
    settled(&cluster, 0, &cid, 1).await;
    disk.make_read_only();
    reports(&cluster.peer(0).folder, "failed-disk", "takes no writes").await;
    let would_lose = async || cluster.run_ctl(0, &["health", "--without", "peer1"]).await.1.contains("1 pin (");
    assert!(cluster.run_ctl(0, &["health"]).await.1.contains("ctl peers drain") && would_lose().await);

    cluster.ctl_prints(0, &["peers", "drain", "peer1"]).await;

    eventually("the end of the dependence", || async { !would_lose().await }).await;
    assert!(stored::has_all(cluster.peer(0), &[1, 2]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_copies_of_a_dead_disk_are_replaced_and_its_peer_goes_on_when_it_is_back() {
    if !are_met(&DISK) {
        return;
    }
    let outside = tempfile::tempdir().unwrap();
    let disk = LoopDisk::new(outside.path(), DISK_MIB);
    let cluster = start(3, EMBEDDED, &disk.folder).await;
    let holders = format!("replication=2&user-allocations={},{}", cluster.peer(0).peer_id, cluster.peer(1).peer_id);
    let cid = upload(&cluster, 0, &holders, &[1, 2]).await;
    settled(&cluster, 0, &cid, 2).await;
    let connector = cluster.peer(1).service(ServiceKind::Connector).unwrap();
    let process = connector.pid();

    disk.cut_power();

    reports(&cluster.peer(0).folder, "failed-disk", "peer1/ipfs has failed").await;
    until_copy_on(&cluster, 2, &cid).await;
    disk.power_on();
    until_working(&cluster).await;
    assert_eq!(connector.pid(), process);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_on_a_dead_disk_counts_nowhere_until_the_disk_is_back() {
    if !are_met(&DISK) {
        return;
    }
    let outside = tempfile::tempdir().unwrap();
    let disk = LoopDisk::new(outside.path(), DISK_MIB);
    let cluster = start_with(2, EMBEDDED, &disk.folder, "1h").await;
    let cid = upload(&cluster, 0, "replication=2", &[1, 2]).await;
    settled(&cluster, 0, &cid, 2).await;
    let failing = cluster.peer(1).peer_id.to_string();
    let is_found_as = async |status: &str| {
        let search = ["pin", "ls", "--peer", &failing, "--status", status];
        cluster.ctl_prints(0, &search).await.contains(&cid)
    };

    disk.cut_power();

    reports(&cluster.peer(0).folder, "failed-disk", "peer1/ipfs has failed").await;
    for peer in 0..2 {
        let health = cluster.run_ctl(peer, &["--enc=json", "health"]).await.1;
        assert_eq!(serde_json::from_str::<serde_json::Value>(&health).unwrap()["at_least"], true, "{health}");
    }
    let explained = cluster.run_ctl(0, &["pin", "explain", &cid]).await.1;
    assert!(explained.contains("1 complete") && explained.contains("peer1/ipfs has failed"), "{explained}");
    assert!(cluster.run_ctl(0, &["status", "--filter=error"]).await.1.contains(&cid));
    assert!(cluster.ctl_prints(0, &["repin", "status"]).await.contains("at least"));
    eventually("the copy in the index", || is_found_as("cluster_error")).await;
    disk.power_on();
    until_copy_on(&cluster, 1, &cid).await;
    eventually("the copy in the index", || is_found_as("pinned")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hanging_disk_is_a_finding_until_it_goes_on() {
    if !are_met(&DISK) {
        return;
    }
    let outside = tempfile::tempdir().unwrap();
    let disk = LoopDisk::new(outside.path(), DISK_MIB);
    let cluster = start(2, EMBEDDED, &disk.folder).await;

    let frozen = disk.freeze();

    reports(&cluster.peer(0).folder, "failed-disk", "peer1/ipfs hangs").await;
    upload(&cluster, 0, "replication=1", &[3]).await;
    drop(frozen);
    until_working(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mount_point_of_a_disk_that_has_vanished_stays_empty_until_the_disk_is_declared_new() {
    let disk = tempfile::tempdir().unwrap();
    let cluster = start(2, EMBEDDED, disk.path()).await;
    let cid = upload(&cluster, 0, "replication=-1", &[1, 2]).await;
    settled(&cluster, 0, &cid, 2).await;
    eventually("the record of the disk", || async { cluster.peer(1).folder.join("tracker/folders.json").exists() })
        .await;

    fs::rename(disk.path().join("node"), disk.path().join("away")).unwrap();
    fs::create_dir(disk.path().join("node")).unwrap();

    reports(&cluster.peer(0).folder, "absent-disk", "peer1").await;
    assert_eq!(fs::read_dir(disk.path().join("node")).unwrap().count(), 0);
    cluster.ctl_prints(1, &["new-disk", cluster.peer(1).folder.join("ipfs").to_str().unwrap()]).await;
    until_working(&cluster).await;
    eventually("the content on the new disk", || async { stored::has_all(cluster.peer(1), &[1, 2]) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_disk_of_kubo_has_failed_when_its_errors_say_so() {
    if !are_met(&[&DISK[..], &[Need::Kubo]].concat()) {
        return;
    }
    let outside = tempfile::tempdir().unwrap();
    let disk = LoopDisk::new(outside.path(), DISK_MIB);
    let cluster = start(2, Ipfs::StartKubo, &disk.folder).await;

    disk.make_read_only();
    cluster.rest(0).add(&only_on(&cluster, 1), "file", b"refused").await;

    reports(&cluster.peer(0).folder, "failed-disk", "Kubo has failed: read-only file system").await;
    upload(&cluster, 0, "replication=1", &[3]).await;
}
