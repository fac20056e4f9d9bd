//! Tests that damaged copies stop counting and are repaired, and that lost content is reported as such.

use std::path::Path;
use std::process::Command;

use ctl::local::cluster::Ipfs;
use pinfold_common::formats::json::AddedJson;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::{Part, Request};
use pinfold_test_support::small_disk::SmallDisk;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster, programs};
use pinfold_tests::content;
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::stored::{self, AS_PIECES, Damage};
use serde_json::json;

use super::{EMBEDDED, cat, only_on, summary_when, upload, with_stopped_connector, without_retries};
use crate::doctor::reports;
use crate::pinning::settled;

/// Waits until health, status, `explain` and `doctor` all say that the pin is lost.
async fn assert_lost(cluster: &TestCluster, cid: &str) {
    let summary = summary_when(cluster, "a lost pin", |summary| summary.lost == 1).await;
    assert_eq!((summary.under_replicated, summary.unavailable), (1, 0));
    assert!(cluster.run_ctl(0, &["health"]).await.1.contains(&format!("lost: see `ctl pin explain {cid}`")));
    eventually("the reason of the error", || async {
        let explained = cluster.ctl_json(0, &["pin", "explain", cid]).await;
        let peer = &explained["peers"][0];
        (explained["shortage"] == "lost" && peer["status"] == "pin_error" && peer["reason"] == "damaged").then_some(())
    })
    .await;
    reports(&cluster.peer(0).folder, "lost", cid).await;
}

async fn an_upload_repairs_the_only_copy(cluster: TestCluster) {
    let cid = upload(&cluster, 0, "", &[1, 2, 3]).await;
    for how in [Damage::Empty, Damage::FlipBit, Damage::Delete] {
        settled(&cluster, 0, &cid, 1).await;
        assert!(stored::damage(cluster.peer(0), 2, how));
        upload(&cluster, 0, "", &[1, 2, 3]).await;
        assert!(stored::has_all(cluster.peer(0), &[1, 2, 3]), "{how:?} before it was noticed");

        assert!(stored::damage(cluster.peer(0), 2, how));
        assert_eq!(cat(&cluster, 0, &cid).await, None, "{how:?}");
        assert_lost(&cluster, &cid).await;
        upload(&cluster, 0, "", &[1, 2, 3]).await;
        summary_when(&cluster, "the repair", |summary| summary.under_replicated == 0).await;
        assert_eq!(cat(&cluster, 0, &cid).await, Some(stored::file(&[1, 2, 3])), "{how:?}");
    }
}

// guarantees: P1, P2
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_only_copy_is_lost_until_it_is_uploaded_again() {
    an_upload_repairs_the_only_copy(TestCluster::start_with(1, EMBEDDED, without_retries()).await).await;
}

/// The repository is not from `ctl up`, so it has Kubo's default cache of keys.
// guarantees: P1, P2
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_only_copy_in_kubo_is_lost_until_it_is_uploaded_again() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let create_repository = |folder: &Path| {
        let repository = folder.join("peer0/kubo");
        std::fs::create_dir_all(&repository).unwrap();
        let init = Command::new("ipfs").args(["init", "--profile=test"]).env("IPFS_PATH", repository).output();
        assert!(init.unwrap().status.success());
    };
    let cluster = TestCluster::start_prepared(1, Ipfs::StartKubo, without_retries(), programs(), create_repository);
    an_upload_repairs_the_only_copy(cluster.await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_block_in_kubo_is_replaced_while_somebody_keeps_reading_it() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let cluster = TestCluster::start_with(1, Ipfs::StartKubo, without_retries()).await;
    let cid = upload(&cluster, 0, "", &[1, 2, 3]).await;
    settled(&cluster, 0, &cid, 1).await;
    assert!(stored::damage(cluster.peer(0), 2, Damage::FlipBit));

    let reading = async {
        loop {
            let _ = crate::kubo::cat(&cluster, 0, &cid).await;
        }
    };
    tokio::select! {
        () = reading => {}
        _ = upload(&cluster, 0, "", &[1, 2, 3]) => {}
    }
    assert!(stored::has_all(cluster.peer(0), &[1, 2, 3]));
}

async fn verify_repairs_and_names_files(ipfs: Ipfs) {
    let cluster = TestCluster::start_with(2, ipfs, without_retries()).await;
    let (kept, hurt) = (stored::file(&[1, 2]), stored::file(&[3, 4]));
    let parts = [Part::file("album%2Fkept.jpg", &kept), Part::file("album%2Ftrip%2Fhurt.jpg", &hurt)];
    let request = Request::line(&format!("POST /add?{AS_PIECES}")).multipart(&parts);
    let cid = request.send(&cluster.peer(0).api).await.unwrap().lines::<AddedJson>().pop().unwrap().cid.unwrap();
    settled(&cluster, 0, &cid, 2).await;

    // Neither copy is complete, but together they are.
    assert!(stored::damage(cluster.peer(0), 1, Damage::FlipBit) && stored::damage(cluster.peer(1), 4, Damage::Delete));
    let verified = cluster.ctl_prints(0, &["pin", "verify", &cid]).await;
    assert!(verified.contains("Complete copies: 2 of 2"), "{verified}");
    assert!((0..2).all(|peer| stored::has_all(cluster.peer(peer), &[1, 2, 3, 4])));

    assert!((0..2).all(|peer| stored::damage(cluster.peer(peer), 3, Damage::FlipBit)));
    let (code, out, _) = cluster.run_ctl(1, &["pin", "verify", &cid]).await;
    assert!(code == 1 && out.contains("trip/hurt.jpg") && !out.contains("kept.jpg"), "{out}");
    assert_lost(&cluster, &cid).await;
}

// guarantees: P2
#[tokio::test(flavor = "multi_thread")]
async fn verify_repairs_what_it_can_and_names_the_other_files() {
    verify_repairs_and_names_files(EMBEDDED).await;
}

// guarantees: P2
#[tokio::test(flavor = "multi_thread")]
async fn verify_works_with_kubo() {
    if are_met(&[Need::Kubo]) {
        verify_repairs_and_names_files(Ipfs::StartKubo).await;
    }
}

// guarantees: P3
#[tokio::test(flavor = "multi_thread")]
async fn vanished_files_are_noticed_and_replaced_without_a_reader() {
    let cluster = TestCluster::start_with(2, EMBEDDED, without_retries()).await;
    let twice = upload(&cluster, 0, "", &[1, 2]).await;
    let once = upload(&cluster, 0, &only_on(&cluster, 0), &[3, 4]).await;
    settled(&cluster, 0, &twice, 2).await;
    settled(&cluster, 0, &once, 1).await;
    stored::delete_packs(cluster.peer(0));
    eventually("the repair", || async { stored::has_all(cluster.peer(0), &[1, 2]).then_some(()) }).await;
    let summary = summary_when(&cluster, "a lost pin", |summary| summary.lost == 1 && summary.damaged == 0).await;
    assert_eq!(summary.lost_cids, [once.parse::<pinfold_common::Cid>().unwrap().to_bytes()]);
}

// guarantees: P1
#[tokio::test(flavor = "multi_thread")]
async fn content_is_lost_if_its_folder_is_gone() {
    let cluster = TestCluster::start_with(1, EMBEDDED, without_retries()).await;
    let (peer, connector) = (cluster.peer(0), cluster.peer(0).service(ServiceKind::Connector).unwrap());
    for folder in ["ipfs/packs", "ipfs"] {
        let cid = upload(&cluster, 0, "", &[1, 2]).await;
        settled(&cluster, 0, &cid, 1).await;
        summary_when(&cluster, "a complete copy", |summary| summary.under_replicated == 0).await;
        connector.stop().await;
        std::fs::remove_dir_all(peer.folder.join(folder)).unwrap();
        connector.resume().await;
        peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();
        assert_lost(&cluster, &cid).await;
    }
}

// guarantees: P1
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_only_copy_is_lost_although_a_full_peer_still_waits_for_a_copy() {
    let cluster = TestCluster::start_with(2, EMBEDDED, without_retries()).await;
    with_stopped_connector(&cluster, 1, || {
        let path = cluster.peer(1).folder.join("service.json");
        let mut settings: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        settings["ipfs"]["embedded"]["storage_max_bytes"] = json!(300_000);
        std::fs::write(path, settings.to_string()).unwrap();
    })
    .await;
    cluster.peer(1).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    let cid = upload(&cluster, 0, "local=true&replication=-1", &Vec::from_iter(0..100)).await;
    eventually("a copy and a full peer", || async {
        let status = cluster.run_ctl(0, &["status", &cid]).await.1;
        (status.contains("PINNED") && status.contains("PIN_ERROR")).then_some(())
    })
    .await;

    assert!(stored::damage(cluster.peer(0), 99, Damage::FlipBit));
    assert_eq!(cluster.run_ctl(0, &["ipfs", "scrub", "--wait"]).await.0, 2);
    summary_when(&cluster, "a lost pin", |summary| summary.lost == 1).await;
}

// guarantees: H10, P1
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_on_an_empty_machine_tells_lost_from_never_available() {
    let cluster = TestCluster::start_with(1, EMBEDDED, without_retries()).await;
    let (peer, folder) = (cluster.peer(0), cluster.peer(0).folder.to_str().unwrap());
    upload(&cluster, 0, "", &[1, 2]).await;
    let absent = content::absent_cid(1).to_string();
    let (code, _, errors) = cluster.run_ctl(0, &["pin", "add", "--wait", &absent]).await;
    assert!(code != 0 && errors.contains("No reachable IPFS node"), "--wait names the reason: {errors}");
    let summary = summary_when(&cluster, "an unavailable pin", |summary| summary.unavailable == 1).await;
    assert_eq!(summary.lost, 0);
    reports(&peer.folder, "unavailable", &absent).await;

    let backup = cluster.ctl_json(0, &["--config", folder, "backup", "create"]).await;
    peer.stop().await;
    for data in ["ipfs", "tracker"] {
        std::fs::remove_dir_all(peer.folder.join(data)).unwrap();
    }
    cluster
        .ctl_prints(0, &["--config", folder, "backup", "restore", "--force", backup["name"].as_str().unwrap()])
        .await;
    peer.resume().await;
    peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();
    summary_when(&cluster, "one pin of each kind", |summary| (summary.lost, summary.unavailable) == (1, 1)).await;
}

/// The first peer has a damaged copy, and no inodes for the intact block.
// guarantees: P4
#[tokio::test(flavor = "multi_thread")]
async fn a_disk_without_inodes_is_reported_and_its_damaged_copy_is_replaced() {
    if !are_met(&[Need::Tmpfs]) {
        return;
    }
    let mut disk = None;
    let settings = vec![
        ("informer.disk.metric_ttl", json!("2s")),
        ("monitor.pubsubmon.check_interval", json!("1s")),
        ("pin_tracker.stateless.first_retry_delay", json!("1s")),
    ];
    let mount = |folder: &std::path::Path| {
        let store = folder.join("peer0/ipfs");
        std::fs::create_dir_all(&store).unwrap();
        disk = SmallDisk::mount_over(&store, "4g,nr_inodes=3000");
    };
    let cluster = TestCluster::start_prepared(3, EMBEDDED, settings, programs(), mount).await;
    let disk = disk.unwrap();
    let ids = [0, 1].map(|peer| cluster.peer(peer).peer_id.to_string());
    let pieces: Vec<u64> = (10..30).collect();
    let cid = upload(&cluster, 0, &format!("user-allocations={}", ids.join(",")), &pieces).await;
    settled(&cluster, 0, &cid, 2).await;

    // The repair needs a new pack. Open files keep their inodes, so the node cannot free one for it.
    let _open: Vec<_> = stored::files_below(disk.folder()).into_iter().map(std::fs::File::open).collect();
    stored::delete_packs(cluster.peer(0));
    while tempfile::NamedTempFile::new_in(disk.folder()).is_ok_and(|file| file.keep().is_ok()) {}
    reports(&cluster.peer(0).folder, "alert", "inodes").await;
    eventually("a warning in health", || async {
        cluster.run_ctl(0, &["health"]).await.1.contains("inodes").then_some(())
    })
    .await;
    let other = upload(&cluster, 1, "", &[3, 4]).await;
    assert!(!cluster.rest(1).allocations().await[&other].allocations.as_ref().unwrap().contains(&ids[0]));
    eventually("a copy on the third peer", || async { stored::has_all(cluster.peer(2), &pieces).then_some(()) }).await;
    summary_when(&cluster, "enough copies", |summary| summary.under_replicated == 0).await;
}
