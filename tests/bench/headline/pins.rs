//! Three peers beside three of IPFS Cluster: accepted pins, and the processor time without any work.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use super::ipfs_cluster::IpfsCluster;
use super::table::{Row, Table, Unit};
use super::{ROUNDS, three_peers};
use crate::clusters::leader;
use crate::load::Http;
use crate::node::{Node, cpu_time_of, wait_until_idle};
use crate::rest::{self, BenchError};

const BESIDE: &str = "IPFS Cluster";
/// The pins that an idle cluster has, and the time that it gets to finish its work.
const IDLE_PINS: usize = 20;
const SETTLE_TIME: Duration = Duration::from_secs(15);
const IDLE_TIME: Duration = Duration::from_secs(10);

/// Measures Pinfold, and then IPFS Cluster if it is installed. They do not run together, because each would slow the
/// other down. `measure` gets the REST API of the leader, and all processes.
async fn with_both<T>(
    folder: &Path,
    measure: impl AsyncFn(&str, &[u32]) -> Result<T, BenchError>,
) -> Result<(T, Option<T>), BenchError> {
    let node = three_peers(folder).await?;
    let Node::Embedded(cluster) = &node else { return Err("not a cluster".into()) };
    let ours = measure(&cluster.peers[leader(cluster).await].api, &node.pids()).await?;
    node.stop().await;

    let Some(other) = IpfsCluster::start(folder).await? else { return Ok((ours, None)) };
    let theirs = measure(&other.api, &other.pids()).await;
    other.stop().await;
    Ok((ours, Some(theirs?)))
}

pub async fn accepted(table: &mut Table<'_>, folder: &Path, seconds: u64) -> Result<(), BenchError> {
    const LOADS: [(usize, &str, f64); 2] = [(1, "one client", 4.0), (64, "64 clients", 4.5)];

    let counter = Arc::new(AtomicU64::new(0));
    let measure = async |api: &str, pids: &[u32]| {
        let mut rates = LOADS.map(|_| Vec::new());
        for ((clients, ..), rates) in LOADS.iter().zip(&mut rates) {
            for _ in 0..ROUNDS {
                let connections = (0..*clients).map(|_| Http::new(api)).collect();
                let outcome = rest::pin_over(connections, Duration::from_secs(seconds), &counter).await;
                if outcome.failed > 0 {
                    return Err(format!("{} pins at {api} have failed", outcome.failed).into());
                }
                rates.push(outcome.rate());
                wait_until_idle(pids).await;
            }
        }
        Ok(rates)
    };
    let (ours, theirs) = with_both(folder, measure).await?;

    for (((clients, how, goal), ours), theirs) in LOADS.into_iter().zip(ours).zip(theirs.unwrap_or_default()) {
        let work = format!("accepted pins, {how}");
        table.add(
            Row { name: format!("accepted.{clients}"), work, beside: BESIDE, unit: Unit::Rate("per s"), goal },
            ours,
            theirs,
        );
    }
    Ok(())
}

pub async fn idle(table: &mut Table<'_>, folder: &Path) -> Result<(), BenchError> {
    let measure = async |api: &str, pids: &[u32]| {
        rest::fill(api, IDLE_PINS).await?;
        tokio::time::sleep(SETTLE_TIME).await;
        let mut percentages = Vec::new();
        for _ in 0..ROUNDS {
            let before = cpu_time_of(pids);
            tokio::time::sleep(IDLE_TIME).await;
            percentages.push(100.0 * cpu_time_of(pids).saturating_sub(before).div_duration_f64(IDLE_TIME));
        }
        Ok(percentages)
    };
    let (ours, theirs) = with_both(folder, measure).await?;

    let work = "three idle peers".to_owned();
    let row = Row { name: "idle".to_owned(), work, beside: BESIDE, unit: Unit::Cost("% of a core"), goal: 2.5 };
    table.add(row, ours, theirs.unwrap_or_default());
    Ok(())
}
