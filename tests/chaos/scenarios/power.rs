//! Simulates power failures of one peer and of a whole cluster under load. The disk loses all data that was not synced,
//! but no acknowledged pin may be lost.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use pinfold_common::tls::ClusterSecret;
use pinfold_tests::cluster::eventually;
use pinfold_tests::loop_disk::LoopDisk;
use pinfold_tests::needs::{self, Need};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use crate::cluster::{ChaosCluster, ClusterOptions};
use crate::load::Load;
use crate::report::Report;
use crate::scope::{scope, seed};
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
    if !needs::are_met("power_cuts_of_one_peer_lose_no_acknowledged_pin", &NEEDS) {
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
                (pinned.lock().unwrap().acknowledged.len() >= enough).then_some(())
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
    if !needs::are_met("a_power_cut_of_all_peers_loses_no_acknowledged_pin", &NEEDS) {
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
