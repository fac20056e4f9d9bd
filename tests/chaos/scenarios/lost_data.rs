//! Tests peers whose data is missing, outdated, or belongs to another peer. Such a peer must refuse to run, and explain
//! how it can rejoin the cluster.

use std::path::Path;

use pinfold_common::machine::member::Member;
use pinfold_test_support::scope::seed;
use pinfold_tests::cluster::programs;
use tokio::process::Command;

use crate::cluster::{ChaosCluster, ClusterOptions};
use crate::load::Load;
use crate::report::Report;
use crate::scenarios::membership::{remove, wait_until_all_vote};
use crate::single_peer::copy;

const WRITES: u64 = 30;
const WRITES_DURING: u64 = 10;
const REJOIN_STEPS: [&str; 2] = ["ctl peers invite", "ctl rejoin"];

/// A peer with outdated data could vote twice in the same term, or lack entries that it had acknowledged. It must
/// therefore refuse to run.
// guarantees: I1, I2
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn a_peer_with_an_outdated_or_swapped_folder_refuses_to_run() {
    let mut report = Report::new("outdated and swapped folders");
    let mut cluster = ChaosCluster::start(ClusterOptions::default()).await;
    let load = Load::start(&cluster, seed());
    load.more_writes(WRITES).await;
    let leader = cluster.leader().await;
    let [first, second] = cluster.others(leader)[..] else { panic!("three peers") };

    let raft = cluster.peers[first].folder.join("raft");
    let (older, newer) = (raft.with_file_name("older"), raft.with_file_name("newer"));
    cluster.peers[first].kill().await;
    copy(&raft, &older);
    cluster.peers[first].resume().await;
    cluster.peer_ready(first).await;
    load.more_writes(WRITES).await;
    cluster.peers[first].kill().await;
    rename(&raft, &newer);
    rename(&older, &raft);
    cluster.peers[first].resume().await;
    cluster.expect_refusal(first, &["is an older copy"]).await;
    cluster.expect_refusal(first, &REJOIN_STEPS).await;
    load.more_writes_at(&[leader, second], WRITES_DURING).await;
    report.fault("outdated folder refused");
    rejoin(&mut cluster, first, leader).await;
    load.more_writes(WRITES_DURING).await;
    report.fault("rejoined");

    let theirs = cluster.peers[second].folder.join("raft");
    let swap = || {
        rename(&raft, &newer.with_file_name("swapped"));
        rename(&theirs, &raft);
        rename(&newer.with_file_name("swapped"), &theirs);
    };
    for turn in ["swapped", "restored"] {
        cluster.peers[first].kill().await;
        cluster.peers[second].kill().await;
        swap();
        cluster.peers[first].resume().await;
        cluster.peers[second].resume().await;
        if turn == "swapped" {
            for peer in [first, second] {
                cluster.expect_refusal(peer, &["the folders of two peers were mixed up", "put each back"]).await;
            }
            assert!(!load.try_pin(leader).await, "a pin was acknowledged by one of three peers");
            report.fault("swapped folders refused");
        }
    }
    load.finish(&cluster, &mut report).await;
    cluster.stop().await;
    report.finish();
}

/// A peer that still has its identity but has lost its data must neither vote nor create a new cluster. It can only
/// rejoin as a new node.
// guarantees: I1, I12
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn a_peer_that_lost_its_data_rejoins_only_as_a_new_node() {
    let mut report = Report::new("lost data, identity kept");
    let mut cluster = ChaosCluster::start(ClusterOptions::default()).await;
    let load = Load::start(&cluster, seed());
    load.more_writes(WRITES).await;
    let leader = cluster.leader().await;
    let [first, second] = cluster.others(leader)[..] else { panic!("three peers") };
    let folder = cluster.peers[first].folder.clone();

    // Delete only the log.
    cluster.peers[first].kill().await;
    let kept = folder.join("kept");
    copy(&folder.join("raft"), &kept);
    for suffix in ["", "-wal"] {
        std::fs::remove_file(folder.join(format!("raft/log.db{suffix}"))).expect("both files exist after a crash");
    }
    cluster.peers[first].resume().await;
    cluster.expect_refusal(first, &["its data in", "is missing", "ctl rejoin"]).await;
    load.more_writes_at(&[leader, second], WRITES_DURING).await;
    report.fault("no log.db: refused");
    cluster.peers[first].kill().await;
    std::fs::remove_dir_all(folder.join("raft")).expect("the folder is writable");
    rename(&kept, &folder.join("raft"));
    cluster.peers[first].resume().await;
    cluster.peer_ready(first).await;

    // Delete all Raft data.
    cluster.peers[first].kill().await;
    std::fs::remove_dir_all(folder.join("raft")).expect("the folder is writable");
    cluster.peers[first].resume().await;
    cluster.expect_refusal(first, &["its data in", "is missing", "ctl rejoin"]).await;
    load.more_writes_at(&[leader, second], WRITES_DURING).await;
    report.fault("no raft/: refused");
    rejoin(&mut cluster, first, leader).await;
    load.more_writes(WRITES_DURING).await;

    // Delete all Raft data and the membership file, so that only the other peers know that this peer was a member.
    let before = node_of(&folder);
    cluster.peers[first].kill().await;
    std::fs::remove_dir_all(folder.join("raft")).expect("the folder is writable");
    pinfold_common::machine::member::forget(&folder).expect("the folder is writable");
    let by = cluster.leader_of(&[leader, second]).await;
    cluster.restart_and_join(first, by);
    cluster.peer_ready(first).await;
    wait_until_all_vote(&cluster).await;
    assert_ne!(node_of(&folder), before, "the peer must have a new node ID");
    report.fault("no raft/ and no member.json: rejoined as a new node");
    load.finish(&cluster, &mut report).await;
    cluster.stop().await;
    report.finish();
}

/// Rejoins without an invitation, as scripts for 0.4.0 do: removes the peer from the cluster, deletes its state, and
/// starts it with --bootstrap.
async fn rejoin(cluster: &mut ChaosCluster, peer: usize, by: usize) {
    let gone = cluster.peers[peer].peer_id.to_bytes();
    let before = node_of(&cluster.peers[peer].folder);
    cluster.peers[peer].kill().await;
    remove(cluster, by, &gone).await;
    let mut clean = Command::new(programs().path("consensus-svc").expect("consensus-svc is built"));
    let clean = clean.arg("--config").arg(&cluster.peers[peer].folder).args(["state", "clean", "-f"]).output().await;
    let clean = clean.expect("the program starts");
    assert!(clean.status.success(), "state clean: {}", String::from_utf8_lossy(&clean.stderr));
    cluster.restart_and_join(peer, by);
    cluster.peer_ready(peer).await;
    wait_until_all_vote(cluster).await;
    assert_ne!(node_of(&cluster.peers[peer].folder), before, "the peer must have a new node ID");
}

fn node_of(folder: &Path) -> u64 {
    Member::load(folder).expect("a valid member.json").expect("a member").node_id
}

fn rename(from: &Path, to: &Path) {
    std::fs::rename(from, to).unwrap_or_else(|error| panic!("{} to {}: {error}", from.display(), to.display()));
}
