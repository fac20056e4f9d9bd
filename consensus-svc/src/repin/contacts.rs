//! Tells the local monitor when Raft last received a message from each other member. The monitor suspects a member only
//! if neither Raft nor the monitor itself has heard from it recently. If re-pinning has stopped, the reports also
//! contain the reason, so that the monitor raises an alert. They name the members that do not follow the log, so that these
//! get new pins last.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use pinfold_common::idle::doze;
use pinfold_common::rpc::channel::explain;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::monitor::{Contact, ContactReport};

use crate::cluster::Cluster;
use crate::repin::Repin;

/// Interval between reports. Monitors expect one at least every second.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// Pause before reconnecting to the monitor.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// Sends reports until `shutdown`.
pub async fn report(cluster: Arc<Cluster>, repin: Arc<Repin>, shutdown: Shutdown) {
    let work = async {
        loop {
            let reporter = cluster.clone();
            let repin = repin.clone();
            let beats = stream::once(async {}).chain(stream::repeat(REPORT_INTERVAL).then(doze));
            let reports = beats.map(move |_| report_now(&reporter, &repin));
            let mut monitor = cluster.own_monitor();
            if let Err(status) = monitor.contacts(reports).await {
                tracing::debug!(error = %explain(status), "cannot report contacts to the monitor");
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    };
    shutdown.race(work).await;
}

/// Creates a report. Leaves out members from which Raft has received nothing since this process started.
fn report_now(cluster: &Cluster, repin: &Repin) -> ContactReport {
    let facts = cluster.state.facts();
    let last = cluster.raft.contacts().all();
    let contacts = facts
        .peers
        .members()
        .filter(|row| row.node_id != cluster.node_id)
        .filter_map(|row| {
            let age_ms = last.get(&row.node_id)?.elapsed().as_millis();
            Some(Contact { peer_id: row.peer_id.clone(), age_ms: u64::try_from(age_ms).unwrap_or(u64::MAX) })
        })
        .collect();
    let stragglers = cluster.stragglers().into_iter().map(|straggler| straggler.peer_id).collect();
    ContactReport { contacts, repin_stopped: repin.stopped().unwrap_or_default(), stragglers }
}
