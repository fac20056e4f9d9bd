//! Examines this peer regularly, and gives the result to its monitor, which sends it to all peers.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use pinfold_common::Result;
use pinfold_common::rpc::monitor_starts::monitor_starts;
use pinfold_common::shutdown::Shutdown;
use pinfold_doctor::{Doctor, Finding, is_well, troubles};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;

/// After a change, further ones are likely. The interval between checks doubles from this one while nothing changes.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// Longest interval while something is wrong. It is short, so that people see the effect of what they do.
const MAX_TROUBLED_INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the gateway looks whether its peer has become ready, or has ceased to be.
const READY_INTERVAL: Duration = Duration::from_secs(2);

pub async fn report_troubles(doctor: Doctor, cluster: Arc<Cluster>, shutdown: Shutdown) -> Result<()> {
    shutdown.race(keep_reporting(&doctor, &cluster)).await.unwrap_or(Ok(()))
}

async fn keep_reporting(doctor: &Doctor, cluster: &Cluster) -> Result<()> {
    let mut keys = Vec::new();
    let mut interval = MIN_INTERVAL;
    let mut starts = monitor_starts(cluster.to_monitor());
    loop {
        let was_ready = cluster.view().ready;
        let own = doctor.own_facts().await?;
        let found = troubles(&own);
        let found_keys: Vec<String> = found.iter().map(Finding::key).collect();
        let longest = if is_well(&found) { MAX_INTERVAL } else { MAX_TROUBLED_INTERVAL };
        interval = if found_keys == keys { longest.min(interval * 2) } else { MIN_INTERVAL };
        keys = found_keys;

        let next_check = Instant::now() + interval;
        let mut is_reported = false;
        loop {
            if !is_reported {
                // If the monitor is down, the other peers notice that themselves.
                let reported = doctor.report(&own, found.clone()).await;
                is_reported = reported
                    .inspect_err(|error| tracing::debug!(%error, "cannot report the troubles of this peer"))
                    .is_ok();
            }
            tokio::select! {
                () = sleep(READY_INTERVAL.min(next_check.saturating_duration_since(Instant::now()))) => {}
                _ = starts.next() => is_reported = false,
            }
            if Instant::now() >= next_check || cluster.view().ready != was_ready {
                break;
            }
        }
    }
}
