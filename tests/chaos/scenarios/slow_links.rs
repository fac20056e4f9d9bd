//! Tests a cluster with a round-trip time of 200 ms between its peers.

use std::time::{Duration, Instant};

use pinfold_test_support::scope::{scope, seed};
use pinfold_test_support::wait::eventually;

use crate::cluster::{ChaosCluster, ClusterOptions, NetworkKind};
use crate::load::Load;
use crate::report::Report;

const ONE_WAY: Duration = Duration::from_millis(100);
const WATCHED_WRITES: u64 = 40;

/// The results must also be linearizable.
// guarantees: C6
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn round_trips_of_200_ms_cause_no_election() {
    let mut report = Report::new("round trips of 200 ms");
    let cluster =
        ChaosCluster::start(ClusterOptions { network_kind: NetworkKind::Slow(ONE_WAY), ..ClusterOptions::default() })
            .await;
    let leader = cluster.leader().await;
    let term = cluster.term().await;
    let follower = cluster.others(leader)[0];
    // Measure twice and use the shorter time, because the first request also has to open the connection.
    let round_trip = eventually("an answer through the slow link", || async {
        let mut shortest = None;
        for _ in 0..2 {
            let started = Instant::now();
            cluster.status_through_link(follower).await?;
            shortest = Some(started.elapsed());
        }
        shortest
    })
    .await;
    assert!(round_trip >= ONE_WAY * 2, "the link is not slow: {round_trip:?}");
    report.fault("links of 100 ms each way");
    for round in 0..scope().choose(1, 10) {
        let load = Load::start(&cluster, seed() + round);
        load.more_writes(WATCHED_WRITES).await;
        load.finish(&cluster, &mut report).await;
    }
    assert_eq!(cluster.term().await, term, "there was an unnecessary election");
    report.note(format!("round trip {} ms, no election", round_trip.as_millis()));
    cluster.stop().await;
    report.finish();
}
