//! Tests that the cluster says whether it is protected, and restores its protection by itself.

mod findings;
mod predictions;
mod spread;

use futures::future::join_all;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use serde_json::Value;

/// Kinds of findings that depend on the machine of the test, or on a layout that the test has chosen.
const IGNORED: [&str; 4] = ["disk", "open-files", "voters", "zone-majority"];

/// Starts peers that have these zones and machines.
async fn start_in(places: &[(&str, &str)], grace: &str) -> TestCluster {
    let cluster = crate::repin::start(places.len() as u16, crate::repin::settings(grace)).await;
    for (at, (zone, machine)) in places.iter().enumerate() {
        let folder = cluster.peer(at).folder.to_str().unwrap();
        cluster.ctl_prints(at, &["--config", folder, "config", "set", "zone", zone]).await;
        cluster.ctl_prints(at, &["--config", folder, "config", "set", "cluster.machine", machine]).await;
    }
    join_all((0..places.len()).map(|at| cluster.peer(at).stop())).await;
    join_all((0..places.len()).map(|at| cluster.peer(at).resume())).await;
    for at in 0..places.len() {
        wait_until_protected(&cluster, at).await;
    }
    cluster
}

/// Waits until a peer has no findings, no copy is being made, and all members work. Returns the JSON of `ctl health`.
pub async fn wait_until_protected(cluster: &TestCluster, at: usize) -> Value {
    wait_until_protected_except(cluster, at, |_, _| false).await
}

/// `is_excused` gets a finding and all findings.
async fn wait_until_protected_except(
    cluster: &TestCluster,
    at: usize,
    is_excused: impl Fn(&Value, &[Value]) -> bool,
) -> Value {
    eventually("full protection", || async {
        let (_, out, _) = cluster.run_ctl(at, &["--enc", "json", "health"]).await;
        let health: Value = serde_json::from_str(&out).ok()?;
        let findings = health["findings"].as_array()?;
        let left = findings.iter().filter(|finding| !IGNORED.iter().any(|kind| finding["kind"] == *kind));
        let left = left.filter(|finding| !is_excused(finding, findings));
        // Tests restart their peers more often than operators do.
        let left = left.filter(|finding| finding["subject"] != "flapping");
        let left = progress(left.map(|finding| finding["what"].to_string()).collect::<Vec<_>>());
        let mut peers = health["survival"]["peers"].as_array()?.iter();
        let do_all_work = peers.all(|peer| peer["follows"] == true && peer["serves"] == true);
        (left.is_empty() && do_all_work && health["under_replicated"] == 0).then_some(health)
    })
    .await
}
