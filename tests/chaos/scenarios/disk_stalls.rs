//! Delays the syncs, writes or reads of the leader. The cluster must still accept writes.

use std::time::{Duration, Instant};

use pinfold_test_support::scope::seed;
use pinfold_test_support::wait::eventually;
use pinfold_tests::needs::{self, Need};

use crate::cluster::{ChaosCluster, ClusterOptions};
use crate::load::Load;
use crate::report::Report;
use crate::trace::Trace;

const SYNCS: &str = "fsync,fdatasync";
const WRITES_BEFORE: u64 = 20;
const WRITES_DURING: u64 = 20;
/// Delays of a sync that must not cause an election.
const ABSORBED: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(1)];
/// This delay exceeds all timeouts of the test. A write that has to wait for such a sync therefore fails the test.
const ENDLESS: Duration = Duration::from_secs(1800);
/// Number of attempts for each delay. On a busy machine, something else may cause an election.
const MAX_ATTEMPTS: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leadership {
    Kept,
    Lost,
}

/// With short delays, writes only take longer. If the syncs never end, another peer may become the leader.
// guarantees: F1
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn slow_syncs_of_the_leader_delay_writes_but_never_stop_them() {
    if !needs::are_met(&[Need::Strace]) {
        return;
    }
    let cluster = ChaosCluster::start(ClusterOptions::default()).await;
    // Every load starts with CIDs that are not pinned yet, so it needs a new seed.
    let mut seeds = seed()..;
    let mut next_seed = || seeds.next().expect("endless");
    for delay in ABSORBED {
        let mut attempts = 1;
        while write_with_slow_syncs(&cluster, delay, next_seed()).await == Leadership::Lost {
            assert!(attempts < MAX_ATTEMPTS, "a delay of {delay:?} always causes an election");
            attempts += 1;
        }
    }
    write_with_slow_syncs(&cluster, ENDLESS, next_seed()).await;
    cluster.stop().await;
}

/// The leader needs no disk for its heartbeats, so it has to give up the leadership itself. Hanging syncs hold it up
/// only from its next checkpoint on.
// guarantees: F1
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn a_leader_whose_disk_hangs_hands_over() {
    if !needs::are_met(&[Need::Strace]) {
        return;
    }
    let cluster = ChaosCluster::start(ClusterOptions::default()).await;
    for (calls, seed) in [SYNCS, "pwrite64", "pread64"].into_iter().zip((seed()..).step_by(2)) {
        let mut report = Report::new("hanging disk of the leader");
        let leader = cluster.leader().await;
        let others = cluster.others(leader);
        // Only the first load waits for the old leader, and would notice a wrong answer of it.
        let (everywhere, elsewhere) = (Load::start(&cluster, seed), Load::start_at(&cluster, seed + 1, others.clone()));
        elsewhere.more_writes(WRITES_BEFORE).await;
        let log = tempfile::NamedTempFile::new().expect("a temporary file");
        let trace = Trace::slow(calls, ENDLESS, log.path().to_owned());
        let attached = trace.attach(cluster.consensus(leader).pid().expect("consensus-svc runs")).await;
        let started = Instant::now();
        cluster.leader_of(&others).await;
        let handed_over = started.elapsed();
        let more = elsewhere.more_writes_at(&others, WRITES_DURING).await;
        everywhere.more_writes_at(&others, WRITES_DURING).await;
        attached.detach().await;
        everywhere.more_writes_at(&[leader], WRITES_DURING).await;
        let (handed_over, more) = (handed_over.as_millis(), more.as_millis());
        report.note(format!("new leader after {handed_over} ms, {WRITES_DURING} more writes in {more} ms"));
        let mut second = Report::new("hanging disk of the leader, clients of the other peers");
        report.fault(&format!("{calls} hanging"));
        second.fault(&format!("{calls} hanging"));
        // Both loads must have stopped before the peers can agree on a pinset.
        tokio::join!(everywhere.finish(&cluster, &mut report), elsewhere.finish(&cluster, &mut second));
        report.finish();
        second.finish();
    }
    cluster.stop().await;
}

/// Delays the syncs of the leader until the other peers have acknowledged some writes. Returns whether the leader has
/// stayed the same.
async fn write_with_slow_syncs(cluster: &ChaosCluster, delay: Duration, seed: u64) -> Leadership {
    let mut report = Report::new("slow syncs of the leader");
    let load = Load::start(cluster, seed);
    load.more_writes(WRITES_BEFORE).await;
    let (leader, term) = (cluster.leader().await, cluster.term().await);
    let others = cluster.others(leader);
    let log = tempfile::NamedTempFile::new().expect("a temporary file");
    let trace = Trace::slow(SYNCS, delay, log.path().to_owned());
    let attached = trace.attach(cluster.consensus(leader).pid().expect("consensus-svc runs")).await;
    eventually("a delayed sync", || async { attached.is_holding_a_call().then_some(()) }).await;
    let first = load.more_writes_at(&others, 1).await;
    let more = load.more_writes_at(&others, WRITES_DURING).await;
    attached.detach().await;
    load.more_writes_at(&others, WRITES_DURING).await;
    let is_kept = cluster.leader().await == leader && cluster.term().await == term;
    let leadership = if is_kept { Leadership::Kept } else { Leadership::Lost };
    report.fault(&format!("syncs delayed by {} ms", delay.as_millis()));
    report.note(format!(
        "next write after {} ms, {WRITES_DURING} more in {} ms; leadership {leadership:?}",
        first.as_millis(),
        more.as_millis(),
    ));
    load.finish(cluster, &mut report).await;
    report.finish();
    leadership
}
