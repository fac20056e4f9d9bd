//! Simulates power failures of one peer and of a whole cluster under load. The disk loses all data that was not synced,
//! but no acknowledged pin or content may be lost.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ctl::local::cluster::Ipfs;
use pinfold_common::formats::json::AddedJson;
use pinfold_common::ids::parse_cid;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind};
use pinfold_test_http::Request;
use pinfold_test_support::scope::{scope, seed};
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;
use pinfold_tests::loop_disk::LoopDisk;
use pinfold_tests::needs::{self, Need};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use crate::cluster::{ChaosCluster, ClusterOptions};
use crate::load::Load;
use crate::report::Report;
use crate::single_peer::SinglePeer;

const NEEDS: [Need; 4] = [Need::Root, Need::LoopDevice, Need::Mkfs, Need::XfsIo];
const DISK_MIB: u64 = 96;
const CLUSTER_DISK_MIB: u64 = 512;
const WRITERS: usize = 4;
/// Range for the number of pins that are acknowledged between two power failures.
const BETWEEN_CUTS: std::ops::Range<usize> = 20..200;

/// No acknowledged pin may be lost, so the peer must sync each pin before it acknowledges it.
// guarantees: I4
#[tokio::test(flavor = "multi_thread")]
async fn power_cuts_of_one_peer_lose_no_acknowledged_pin() {
    if !needs::are_met(&NEEDS) {
        return;
    }
    let mut report = Report::new("power cuts, one peer");
    let folder = tempfile::Builder::new().prefix("pinfold-power-").tempdir().expect("a temporary folder");
    let disk = LoopDisk::new(folder.path(), DISK_MIB);
    // The log file is on another disk, so that the power failure does not affect it.
    let mut peer = SinglePeer::prepare(&disk.folder.join("peer"), &ClusterSecret::generate());
    peer.log_to(folder.path().join("peer.log"));
    let pinned = Mutex::default();
    let mut random = StdRng::seed_from_u64(seed());
    for round in 0..scope().choose(4, 200) {
        let running = peer.start(None, None);
        peer.verify(&format!("after cut {round}"), &pinned).await;
        let enough = pinned.lock().unwrap().acknowledged.len() + random.random_range(BETWEEN_CUTS);
        let stop = AtomicBool::new(false);
        let writer = |writer: usize| {
            let (peer, pinned, stop) = (&peer, &pinned, &stop);
            async move {
                let label = format!("{round} {writer}");
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) || !peer.pin(&label, number, pinned).await {
                        return;
                    }
                }
            }
        };
        let cut = async {
            eventually("acknowledged pins", || async {
                (progress(pinned.lock().unwrap().acknowledged.len()) >= enough).then_some(())
            })
            .await;
            disk.cut_power();
            stop.store(true, Ordering::Relaxed);
            running.kill().await;
        };
        tokio::join!(cut, futures::future::join_all((0..WRITERS).map(writer)));
        disk.power_on();
        report.fault("power cut");
    }
    let running = peer.start(None, None);
    peer.verify("after the last cut", &pinned).await;
    running.kill().await;
    let pinned = pinned.into_inner().unwrap();
    pinned.count(&mut report);
    report.finish();
}

// guarantees: I4
#[tokio::test(flavor = "multi_thread")]
async fn a_power_cut_of_all_peers_loses_no_acknowledged_pin() {
    if !needs::are_met(&NEEDS) {
        return;
    }
    let mut report = Report::new("power cut of all peers");
    let folder = tempfile::Builder::new().prefix("pinfold-power-").tempdir().expect("a temporary folder");
    // Declared before the cluster, so that it is dropped later. The disk can be unmounted only after all processes have
    // ended.
    let disk = LoopDisk::new(folder.path(), CLUSTER_DISK_MIB);
    let cluster =
        ChaosCluster::start(ClusterOptions { folder: Some(disk.folder.join("peers")), ..ClusterOptions::default() })
            .await;
    for round in 0..scope().choose(1, 20) {
        let load = Load::start(&cluster, seed() + round);
        load.more_writes(40).await;
        disk.cut_power();
        cluster.kill_all().await;
        disk.power_on();
        report.fault("power cut of all");
        cluster.resume_all().await;
        load.finish(&cluster, &mut report).await;
    }
    cluster.stop().await;
    report.finish();
}

/// Small and large blocks are uploaded, unpinned and collected while the disk of the block store loses its power.
// guarantees: D3, I12
#[tokio::test(flavor = "multi_thread")]
async fn power_cuts_lose_no_acknowledged_content() {
    if !needs::are_met(&NEEDS) {
        return;
    }
    let mut report = Report::new("power cuts of the block store");
    let folder = tempfile::Builder::new().prefix("pinfold-power-").tempdir().expect("a temporary folder");
    let disk = LoopDisk::new(folder.path(), CLUSTER_DISK_MIB);
    let settings =
        vec![("ipfs.embedded.folder", json!(disk.folder.join("ipfs"))), ("ipfs.embedded.retention", json!("1s"))];
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let connector = cluster.peer(0).service(ServiceKind::Connector).unwrap();
    let data = |number: u64| content::bytes(number, if number.is_multiple_of(3) { 300_000 } else { 2_000 });
    let (kept, numbers) = (Mutex::new(Vec::new()), AtomicU64::new(0));
    let mut random = StdRng::seed_from_u64(seed());
    for round in 0..scope().choose(4, 40) {
        let enough = kept.lock().unwrap().len() + random.random_range(10..40);
        let writer = async |_| loop {
            let number = numbers.fetch_add(1, Ordering::Relaxed);
            let answer = cluster.rest(0).add("", "file", &data(number)).await;
            if answer.status != 200 || !answer.trailer("X-Stream-Error").concat().is_empty() {
                continue;
            }
            let cid = answer.lines::<AddedJson>().pop().unwrap().cid.unwrap();
            if number.is_multiple_of(2) {
                kept.lock().unwrap().push((number, parse_cid(&cid).unwrap()));
            } else {
                Request::new("DELETE", &format!("/pins/{cid}")).send(&cluster.peer(0).api).await.unwrap();
            }
        };
        let cut = async {
            eventually("acknowledged uploads", || async {
                (progress(kept.lock().unwrap().len()) >= enough).then_some(())
            })
            .await;
            disk.cut_power();
            connector.kill().await;
        };
        tokio::select! {
            () = cut => {}
            _ = futures::future::join_all((0..WRITERS).map(writer)) => {}
        }
        disk.power_on();
        report.fault("power cut");
        connector.resume().await;
        cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();
        cluster.ctl_prints(0, &["ipfs", "gc"]).await;
        let kept = kept.lock().unwrap().clone();
        for (number, cid) in kept {
            let found = content::read_file(&mut cluster.blocks(0), &cid).await;
            assert!(found.is_ok_and(|found| found == data(number)), "upload {number} after cut {round}");
        }
    }
    cluster.peer(0).kill().await;
    report.add_operations(kept.into_inner().unwrap().len(), 0);
    report.finish();
}
