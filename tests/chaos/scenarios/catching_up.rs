//! Tests that a follower catches up after an outage during which the leader has purged its log.

use pinfold_test_support::scope::seed;
use pinfold_test_support::wait::eventually;
use pinfold_tests::needs;
use serde_json::json;

use crate::cluster::{ChaosCluster, ClusterOptions, NAMESPACES, NetworkKind};
use crate::load::Load;
use crate::network::Direction;
use crate::report::Report;

/// More log entries than fit into one request, so that the oldest request consists only of purged ones.
const ENTRIES: u64 = 600;

async fn until_logged(cluster: &ChaosCluster, peer: usize, text: &str) {
    let log = cluster.consensus(peer).log_file().expect("a log file");
    let is_logged = || std::fs::read_to_string(log).is_ok_and(|lines| lines.contains(text));
    eventually(&format!("{text:?} in the log of peer {peer}"), || async { is_logged().then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_catches_up_when_the_leader_has_given_up_on_it_and_purged_the_log() {
    if !needs::are_met(&NAMESPACES) {
        return;
    }
    let mut report = Report::new("catching up from a snapshot");
    let settings = vec![("logging.level", json!("info,raft:info"))];
    let options = ClusterOptions { network_kind: NetworkKind::Namespaces, settings, ..ClusterOptions::default() };
    let cluster = ChaosCluster::start(options).await;
    let network = cluster.network.as_ref().expect("namespaces");
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    let load = Load::start_at(&cluster, seed(), vec![leader]);
    load.more_writes(ENTRIES).await;

    network.drop_packets(follower, &[leader], Direction::Both);
    // The outage ends as soon as the leader has given up its stream, so that the connection survives.
    until_logged(&cluster, leader, "snapshot sending").await;
    assert!(network.dropped(follower) > 0);
    network.restore(follower);
    report.fault("leader cut from one follower");

    until_logged(&cluster, follower, "received a snapshot").await;
    load.more_writes(1).await;
    let applied = async |peer: usize| cluster.status(peer).await.map(|status| status.applied_index);
    let goal = eventually("the status of the leader", || applied(leader)).await;
    eventually("the entries after the snapshot", || async { applied(follower).await.filter(|index| *index > goal) })
        .await;
    load.finish(&cluster, &mut report).await;
    report.finish();
    cluster.stop().await;
}
