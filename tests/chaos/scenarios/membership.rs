//! Adds and removes peers under load, while other peers fail.

use std::collections::BTreeSet;
use std::time::Duration;

use ctl::local::service::State;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::api;
use pinfold_test_support::scope::{scope, seed};
use pinfold_test_support::wait::{eventually, progress};

use crate::cluster::{ChaosCluster, ClusterOptions};
use crate::fault::{Fault, TargetRole};
use crate::load::Load;
use crate::report::Report;

const REMOVE_DEADLINE: Duration = Duration::from_secs(30);

/// The leader is killed while a peer joins. Later, the leader is removed, and must not become a member again.
// guarantees: F17
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn a_peer_joins_while_the_leader_is_killed_and_a_removed_leader_stays_out() {
    let spare = scope().choose(1, 2);
    let mut cluster = ChaosCluster::start(ClusterOptions { spare, ..ClusterOptions::default() }).await;
    for round in 0..spare {
        join_while_leader_fails(&mut cluster, seed() + round as u64).await;
    }
    remove_the_leader(&cluster, seed() + 100).await;
    cluster.stop().await;
}

// guarantees: F13
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn two_peers_that_join_at_once_both_become_voters() {
    let mut report = Report::new("two joins at once");
    let mut cluster = ChaosCluster::start(ClusterOptions { spare: 2, ..ClusterOptions::default() }).await;
    let before = cluster.all();
    let load = Load::start_at(&cluster, seed(), before.clone());
    load.more_writes(20).await;
    cluster.join();
    cluster.join();
    wait_until_all_vote(&cluster).await;
    load.more_writes_at(&before, 10).await;
    report.fault("two joins");
    load.finish(&cluster, &mut report).await;
    cluster.stop().await;
    report.finish();
}

/// Adds a peer, and kills and restarts the leader in the meantime.
async fn join_while_leader_fails(cluster: &mut ChaosCluster, seed: u64) {
    let mut report = Report::new("join while the leader is killed");
    let before = cluster.all();
    let load = Load::start_at(cluster, seed, before);
    load.more_writes(20).await;
    let joining = cluster.join();
    let fault = Fault::Kill(TargetRole::Leader);
    let active = fault.inject(cluster, &BTreeSet::from([joining])).await.expect("no other fault is active");
    // The new peer is not a voter yet, so the two remaining peers are still a majority.
    let others: Vec<usize> = cluster.others(active.victims[0]).into_iter().filter(|peer| *peer != joining).collect();
    load.more_writes_at(&others, 5).await;
    active.prove_and_heal(cluster).await;
    report.fault(&fault.kind());
    wait_until_all_vote(cluster).await;
    report.fault("join");
    load.finish(cluster, &mut report).await;
    report.finish();
}

/// Waits until every peer reports that all peers are voters.
pub(super) async fn wait_until_all_vote(cluster: &ChaosCluster) {
    eventually("all peers are voters", || async {
        for peer in cluster.all() {
            let peerset = cluster.status(peer).await?.peerset?;
            let voters = peerset.peers.iter().filter(|row| row.voter).count();
            (voters == cluster.len() && progress(peerset.peers.len()) == cluster.len()).then_some(())?;
        }
        Some(())
    })
    .await;
}

async fn remove_the_leader(cluster: &ChaosCluster, seed: u64) {
    let mut report = Report::new("restart of a removed leader");
    let leader = cluster.leader().await;
    let rest = cluster.others(leader);
    let load = Load::start_at(cluster, seed, rest.clone());
    load.more_writes(20).await;
    let gone = cluster.peers[leader].peer_id.to_bytes();
    eventually("the old leader is in no peerset", || async {
        remove(cluster, rest[0], &gone).await;
        for peer in &rest {
            let peerset = cluster.status(*peer).await?.peerset?;
            (!peerset.peers.iter().any(|row| row.peer_id == gone)).then_some(())?;
        }
        Some(())
    })
    .await;
    report.fault("removal of the leader");
    load.more_writes(20).await;
    // A removed peer stops by itself, and creates a marker file.
    let marker = cluster.peers[leader].folder.join(pinfold_common::machine::member::REMOVED_FILE);
    eventually("the marker file of the removed peer", || async { marker.exists().then_some(()) }).await;
    let service = cluster.peers[leader].service(ServiceKind::Consensus).expect("every peer has a consensus service");
    service.stop().await;
    service.resume().await;
    eventually("the removed peer refuses to run", || async { (service.state() == State::Removed).then_some(()) }).await;
    report.fault("return of a removed peer");
    load.finish(cluster, &mut report).await;
    report.finish();
}

/// Requests the removal of a peer. Ignores errors, because the caller checks the result and may repeat the request.
pub(super) async fn remove(cluster: &ChaosCluster, at: usize, peer_id: &[u8]) {
    let channel = cluster.peers[at].channel().expect("a channel");
    let mut client = api::cluster_client::ClusterClient::new(channel);
    // With `force`, the peer is removed even if other peers have not copied its pins yet.
    let call = api::RemovePeerRequest { peer_id: peer_id.to_vec(), force: true, wait_ms: 1000, ..Default::default() };
    if let Ok(Err(status)) = tokio::time::timeout(REMOVE_DEADLINE, client.remove_peer(call)).await {
        eprintln!("removal at peer {at}: {status}");
    }
}
