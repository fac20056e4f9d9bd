//! Injects random combinations of overlapping faults.

use std::collections::BTreeSet;

use pinfold_test_support::scope::{scope, seed};
use pinfold_tests::needs;

use crate::cluster::{ChaosCluster, ClusterOptions, NAMESPACES, NetworkKind};
use crate::fault::{ActiveFault, Fault};
use crate::load::Load;
use crate::report::Report;
use crate::schedule::rounds;

const SELECTED_ROUNDS: usize = 2;
const ALL_ROUNDS: usize = 40;

/// Each round injects overlapping faults, ends them, and checks the cluster.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn overlapping_faults_lose_no_acknowledged_pin() {
    let has_namespaces = needs::are_met(&NAMESPACES);
    let network_kind = if has_namespaces { NetworkKind::Namespaces } else { NetworkKind::Loopback };
    let cluster = ChaosCluster::start(ClusterOptions { network_kind, ..ClusterOptions::default() }).await;
    let mut report = Report::new("composed faults");
    let count = scope().choose(SELECTED_ROUNDS, ALL_ROUNDS);
    for (number, round) in rounds(seed(), count, Fault::is_possible).into_iter().enumerate() {
        eprintln!("round {number}: {round:?}");
        let load = Load::start(&cluster, seed() + number as u64);
        load.more_writes(10).await;
        let mut active: Vec<ActiveFault> = Vec::new();
        for (fault, hold) in round.faults {
            let busy: BTreeSet<usize> = active.iter().flat_map(|active| active.victims.clone()).collect();
            // If there is no suitable peer without a fault, `inject` does nothing.
            if let Some(injected) = fault.inject(&cluster, &busy).await {
                active.push(injected);
            }
            // Time until the next fault is injected, or until the faults end.
            tokio::time::sleep(hold).await;
        }
        if !round.first_in_first_out {
            active.reverse();
        }
        let has_dropped_packets = active.iter().any(|active| active.fault.drops_packets());
        for active in active {
            let kind = active.fault.kind();
            active.prove_and_heal(&cluster).await;
            report.fault(&kind);
        }
        if has_dropped_packets {
            load.wait_until_connected(&mut report).await;
        }
        load.finish(&cluster, &mut report).await;
    }
    cluster.stop().await;
    report.note(format!("{count} rounds"));
    report.finish();
}
