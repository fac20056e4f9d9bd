//! Tests single faults on a cluster of three peers under load: crashes, pauses, partitions and disk errors. `Expect`
//! says how the cluster must behave during a fault. `Load::finish` checks the cluster afterwards.

use std::collections::BTreeSet;
use std::time::Duration;

use pinfold_test_support::scope::{Scope, scope, seed};
use pinfold_test_support::wait::eventually;
use pinfold_tests::needs;

use crate::cluster::{ChaosCluster, ClusterOptions, NAMESPACES, NetworkKind};
use crate::fault::{Fault, TargetRole};
use crate::load::Load;
use crate::network::Direction;
use crate::report::Report;
use crate::trace::Effect;

/// Number of writes that must be acknowledged before a fault, so that the cluster is busy when the fault happens.
const WRITES_BEFORE: u64 = 20;
/// Number of writes that the unaffected peers must acknowledge during a fault.
const WRITES_DURING: u64 = 10;
/// Duration of a partial partition. The Raft term may increase by at most `MAX_NEW_TERMS` during this time.
const WATCHED: Duration = Duration::from_secs(6);
const MAX_NEW_TERMS: u64 = 3;
/// Number of reads that are sent to a paused leader right after it has been resumed.
const READS_AFTER_PAUSE: usize = 10;

/// Delay before a sync of the leader fails. During the delay, the other peers commit entries that the leader has not
/// synced yet.
const LATE: Duration = Duration::from_millis(300);
/// A delayed error does not always have the intended effect. This is the maximum number of attempts.
const LATE_ATTEMPTS: u32 = 10;

/// How the cluster must behave during a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expect {
    /// The unaffected peers accept writes.
    OthersServe,
    /// The unaffected peers accept writes. The affected peer neither acknowledges writes nor answers linearizable
    /// reads.
    OthersServeVictimRefuses,
    /// No peer acknowledges writes or answers linearizable reads. Peers still answer local reads, and mark them as
    /// stale.
    NoQuorum,
    /// Peers that can reach all others accept writes, and the leader rarely changes.
    StableLeader,
}

struct Trial {
    name: &'static str,
    fault: Fault,
    expect: Expect,
    /// Whether this trial is part of `make test-full`. `make chaos` runs all trials.
    selected: bool,
}

const fn trial(name: &'static str, fault: Fault, expect: Expect, selected: bool) -> Trial {
    Trial { name, fault, expect, selected }
}

const TRIALS: [Trial; 14] = [
    trial("kill the leader", Fault::Kill(TargetRole::Leader), Expect::OthersServe, true),
    trial("kill a follower", Fault::Kill(TargetRole::Follower), Expect::OthersServe, false),
    trial("kill two of three peers", Fault::KillTwoPeers, Expect::NoQuorum, true),
    trial("pause the leader", Fault::Pause(TargetRole::Leader), Expect::OthersServe, true),
    trial(
        "isolate the leader",
        Fault::Isolate(TargetRole::Leader, Direction::Both),
        Expect::OthersServeVictimRefuses,
        true,
    ),
    trial(
        "isolate a follower",
        Fault::Isolate(TargetRole::Follower, Direction::Both),
        Expect::OthersServeVictimRefuses,
        false,
    ),
    trial(
        "leader receives nothing",
        Fault::Isolate(TargetRole::Leader, Direction::In),
        Expect::OthersServeVictimRefuses,
        true,
    ),
    trial(
        "leader sends nothing",
        Fault::Isolate(TargetRole::Leader, Direction::Out),
        Expect::OthersServeVictimRefuses,
        false,
    ),
    trial("cut the leader from one follower", Fault::CutPair(TargetRole::Leader), Expect::StableLeader, true),
    trial("cut the followers from each other", Fault::CutPair(TargetRole::Follower), Expect::StableLeader, false),
    trial(
        "EIO at the leader",
        Fault::DiskError(TargetRole::Leader, "fdatasync", Effect::Fail("EIO")),
        Expect::OthersServe,
        true,
    ),
    trial(
        "delayed EIO at the leader",
        Fault::DiskError(TargetRole::Leader, "fdatasync", Effect::FailLate("EIO", LATE)),
        Expect::OthersServe,
        true,
    ),
    trial(
        "ENOSPC at the leader",
        Fault::DiskError(TargetRole::Leader, "pwrite64", Effect::Fail("ENOSPC")),
        Expect::OthersServe,
        false,
    ),
    trial(
        "ENOSPC at a follower",
        Fault::DiskError(TargetRole::Follower, "pwrite64", Effect::Fail("ENOSPC")),
        Expect::OthersServe,
        false,
    ),
];

/// Number of repetitions of each trial in `make chaos`.
const ROUNDS: u64 = 5;

/// Injects one fault in each trial. A majority must stay available, a minority must refuse requests, and no
/// acknowledged write may be lost.
// guarantees: F1, F2
#[tokio::test(flavor = "multi_thread")]
async fn a_single_fault_neither_stops_the_majority_nor_loses_a_write() {
    let has_namespaces = needs::missing(&NAMESPACES).is_none();
    let network_kind = if has_namespaces { NetworkKind::Namespaces } else { NetworkKind::Loopback };
    let cluster = ChaosCluster::start(ClusterOptions { network_kind, ..ClusterOptions::default() }).await;
    for (number, trial) in TRIALS.iter().enumerate() {
        if !needs::are_met(trial.fault.needs()) {
            continue;
        }
        let rounds = match scope() {
            Scope::Selection => u64::from(trial.selected),
            Scope::All => ROUNDS,
        };
        for round in 0..rounds {
            eprintln!("{}: started", trial.name);
            run(&cluster, trial, seed() + round * 1000 + number as u64).await;
        }
    }
    cluster.stop().await;
}

async fn run(cluster: &ChaosCluster, trial: &Trial, seed: u64) {
    let mut report = Report::new(trial.name);
    cluster.leader().await;
    let load = Load::start(cluster, seed);
    load.more_writes(WRITES_BEFORE).await;
    pin_on_all_peers(cluster, &load, trial.name).await;
    let term = cluster.term().await;
    let log_restarts: Vec<usize> = cluster.all().into_iter().map(|peer| count_log_restarts(cluster, peer)).collect();
    let active = trial.fault.inject(cluster, &BTreeSet::new()).await.expect("no other fault is active");
    let mut victims = active.victims.clone();
    let others: Vec<usize> = cluster.all().into_iter().filter(|peer| !victims.contains(peer)).collect();
    match trial.expect {
        Expect::OthersServe => expect_writes(&load, &others, &mut report).await,
        Expect::OthersServeVictimRefuses => {
            expect_writes(&load, &others, &mut report).await;
            assert!(!load.try_pin(victims[0]).await, "{}: the isolated peer acknowledged a pin", trial.name);
            assert_eq!(
                load.try_get(victims[0]).await,
                None,
                "{}: the isolated peer answered a consistent read",
                trial.name
            );
        }
        Expect::NoQuorum => {
            assert!(!load.try_pin(others[0]).await, "{}: a pin was acknowledged without a quorum", trial.name);
            assert_eq!(
                load.try_get(others[0]).await,
                None,
                "{}: a consistent read was answered without a quorum",
                trial.name
            );
            // The remaining peer marks its answers as stale only after it has noticed that there is no leader.
            eventually(&format!("{}: a local read that is marked stale", trial.name), || async {
                (load.is_local_read_stale(others[0]).await == Some(true)).then_some(())
            })
            .await;
        }
        Expect::StableLeader => {
            let third: Vec<usize> = if others.is_empty() { cluster.all() } else { others };
            expect_writes(&load, &third, &mut report).await;
            // Wait for a while, because repeated elections would increase the term during this time.
            tokio::time::sleep(WATCHED).await;
            expect_writes(&load, &third, &mut report).await;
            let grown = cluster.term().await - term;
            assert!(grown <= MAX_NEW_TERMS, "{}: {grown} terms in a partial partition", trial.name);
            report.note(format!("{grown} new terms"));
        }
    }
    active.prove_and_heal(cluster).await;
    report.fault(&trial.fault.kind());
    if matches!(trial.fault, Fault::DiskError(_, _, Effect::FailLate(..))) {
        // The intended effect is that the leader applies an entry whose sync then fails. On a busy machine, the sync
        // may fail before the followers have confirmed the entry. In this case, try again.
        let mut attempts = 1;
        while !has_restarted_ahead_of_log(cluster, &victims, &log_restarts).await {
            assert!(attempts < LATE_ATTEMPTS, "{}: no start with a state ahead of its log", trial.name);
            attempts += 1;
            let active = trial.fault.inject(cluster, &BTreeSet::new()).await.expect("no other fault is active");
            victims = active.victims.clone();
            load.more_writes(WRITES_DURING).await;
            active.prove_and_heal(cluster).await;
        }
        report.note(format!("{attempts} attempts"));
    }
    if matches!(trial.fault, Fault::Pause(_)) {
        // The former leader must not answer these reads from its outdated state. `finish` checks the answers.
        for _ in 0..READS_AFTER_PAUSE {
            load.try_get(victims[0]).await;
        }
    }
    if trial.fault.drops_packets() {
        load.wait_until_connected(&mut report).await;
    }
    load.finish(cluster, &mut report).await;
    report.finish();
}

/// Whether consensus-svc of an affected peer has been restarted with a state that is ahead of its log. `before`
/// contains the number of such restarts before the fault, for each peer.
async fn has_restarted_ahead_of_log(cluster: &ChaosCluster, victims: &[usize], before: &[usize]) -> bool {
    for victim in victims {
        cluster.peer_ready(*victim).await;
    }
    victims.iter().any(|victim| count_log_restarts(cluster, *victim) > before[*victim])
}

/// How often consensus-svc of this peer has been started with a state that is ahead of its log.
fn count_log_restarts(cluster: &ChaosCluster, peer: usize) -> usize {
    let log = std::fs::read_to_string(cluster.consensus(peer).log_file().expect("a log file")).unwrap_or_default();
    log.matches("the state is ahead of this peer's log").count()
}

/// Pins a CID, and waits until all peers have the pin. During the fault, the test reads this pin from the local state
/// of a peer.
async fn pin_on_all_peers(cluster: &ChaosCluster, load: &Load, name: &str) {
    eventually(&format!("{name}: a first pin"), || async { load.try_pin(cluster.leader().await).await.then_some(()) })
        .await;
    for peer in cluster.all() {
        eventually(&format!("{name}: the first pin at peer {peer}"), || async {
            load.is_local_read_stale(peer).await.map(drop)
        })
        .await;
    }
}

/// Waits until these peers acknowledge several writes, and reports how long the first one took.
async fn expect_writes(load: &Load, peers: &[usize], report: &mut Report) {
    let first = load.more_writes_at(peers, 1).await;
    load.more_writes_at(peers, WRITES_DURING).await;
    report.note(format!("next write after {} ms", first.as_millis()));
}
