//! Examines this peer regularly, and gives the result to its monitor, which sends it to all peers.

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::Result;
use pinfold_common::shutdown::Shutdown;
use pinfold_doctor::{Doctor, Finding, is_well, troubles};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;

/// After a change, further ones are likely. The interval between checks doubles from this one while nothing changes.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// Longest interval while something is wrong. It is short, so that people see the effect of what they do.
const MAX_TROUBLED_INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the last result is repeated, for a monitor that has restarted.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

pub async fn report_troubles(doctor: Doctor, cluster: Arc<Cluster>, shutdown: Shutdown) -> Result<()> {
    shutdown.race(keep_reporting(&doctor, &cluster)).await.unwrap_or(Ok(()))
}

async fn keep_reporting(doctor: &Doctor, cluster: &Cluster) -> Result<()> {
    let mut keys = Vec::new();
    let mut interval = MIN_INTERVAL;
    loop {
        let was_ready = cluster.view().ready;
        let own = doctor.own_facts().await?;
        let found = troubles(&own);
        let found_keys: Vec<String> = found.iter().map(Finding::key).collect();
        let longest = if is_well(&found) { MAX_INTERVAL } else { MAX_TROUBLED_INTERVAL };
        interval = if found_keys == keys { longest.min(interval * 2) } else { MIN_INTERVAL };
        keys = found_keys;

        let next_check = Instant::now() + interval;
        loop {
            // If the monitor is down, the other peers notice that themselves.
            if let Err(error) = doctor.report(&own, found.clone()).await {
                tracing::debug!(%error, "cannot report the troubles of this peer");
            }
            sleep(REPEAT_INTERVAL.min(next_check.saturating_duration_since(Instant::now()))).await;
            if Instant::now() >= next_check || cluster.view().ready != was_ready {
                break;
            }
        }
    }
}
