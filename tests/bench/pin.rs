//! `--only pin-kubo`: pins small items on a Kubo node through the cluster, and compares the rate with direct calls of
//! `pin/add`.
//!
//! Kubo becomes slower with each pin. Direct calls are therefore measured both before and after the pins of the
//! cluster, and the mean of these two rates is compared.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use ctl::local::cluster::{Cluster, Ipfs};
use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::connector::StatusAllCall;
use pinfold_proto::connector::tracker_client::TrackerClient;
use serde_json::json;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::clusters::{pin_all, pins_client, request, start_on};
use crate::load::{Http, closed_loop};
use crate::report::Report;
use crate::rest::{BenchError, fresh_cid};
use crate::status::{count, tracker};

/// The measured numbers of parallel `pin/add` calls.
const CONCURRENCY: [usize; 4] = [8, 16, 32, 64];
/// Duration of each measurement of `pin/add`.
const DIRECT_TIME: Duration = Duration::from_secs(6);
const BATCH_SIZE: u64 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for pinning all items through the cluster.
const TIMEOUT: Duration = Duration::from_secs(1800);
/// Minimum rate through the cluster, relative to direct calls.
const GOAL: f64 = 0.9;

pub async fn run(report: &mut Report, items: u64) -> Result<(), BenchError> {
    report.section(&format!("{items} identity CIDs, pinned on one Kubo node"));
    if ctl::local::on_path("ipfs").is_none() {
        println!("  skipped, because `ipfs` is not on the PATH");
        return Ok(());
    }
    let folder = tempfile::Builder::new().prefix("pinfold-bench-pin-").tempdir()?;
    let most = CONCURRENCY.into_iter().max().unwrap_or_default();
    let settings = vec![("pin_tracker.stateless.concurrent_pins", json!(most))];
    let cluster = start_on(folder.path().to_owned(), 1, Ipfs::StartKubo, settings).await?;
    let measured = compare(report, &cluster, items).await;
    cluster.stop().await;
    measured
}

async fn compare(report: &mut Report, cluster: &Cluster, items: u64) -> Result<(), BenchError> {
    let daemon = rpc_authority(&cluster.peers[0].folder.join("kubo"))?;
    let counter = Arc::new(AtomicU64::new(1 << 52));
    let (mut best, mut best_at) = (0.0_f64, CONCURRENCY[0]);
    for at_a_time in CONCURRENCY {
        let rate = direct_rate(&daemon, at_a_time, &counter).await?;
        report.figure(
            &format!("pin.kubo.alone.{at_a_time}"),
            &format!("direct `pin/add`, {at_a_time} in parallel"),
            rate,
            "/s",
        );
        if rate > best {
            (best, best_at) = (rate, at_a_time);
        }
    }
    let late = |_| format!("not all {items} items were pinned in {TIMEOUT:?}");
    let through_cluster = timeout(TIMEOUT, rate_through_cluster(cluster, items)).await.map_err(late)??;
    report.figure("pin.kubo", "through the cluster, until the last item is pinned", through_cluster, "/s");
    let after = direct_rate(&daemon, best_at, &counter).await?;
    report.figure("pin.kubo.alone.after", &format!("direct `pin/add` again, {best_at} in parallel"), after, "/s");
    let direct = f64::midpoint(best, after);
    let detail = format!("{:.2} x", through_cluster / direct);
    report.goal(&format!("at least {GOAL} x the rate of direct `pin/add`"), through_cluster >= GOAL * direct, &detail);
    Ok(())
}

/// Address of the RPC API of the Kubo node with this repository.
fn rpc_authority(repository: &Path) -> Result<String, BenchError> {
    let address = std::fs::read_to_string(repository.join("api"))?;
    match address.trim().split('/').collect::<Vec<_>>().as_slice() {
        ["", "ip4", host, "tcp", port] => Ok(format!("{host}:{port}")),
        _ => Err(format!("the daemon listens on {address}, not on a TCP port").into()),
    }
}

async fn direct_rate(daemon: &str, at_a_time: usize, counter: &Arc<AtomicU64>) -> Result<f64, BenchError> {
    let connections: Arc<Vec<Http>> = Arc::new((0..at_a_time).map(|_| Http::new(daemon)).collect());
    let outcome = closed_loop(at_a_time, DIRECT_TIME, counter, move |client, number| {
        let connections = connections.clone();
        async move {
            let path = format!("/api/v0/pin/add?arg={}", fresh_cid(number));
            connections[client].send("POST", &path).await.is_some_and(|(status, _, _)| status == 200)
        }
    })
    .await;
    if outcome.failed > 0 {
        return Err(format!("pin/add: {} calls failed", outcome.failed).into());
    }
    Ok(outcome.rate())
}

async fn rate_through_cluster(cluster: &Cluster, items: u64) -> Result<f64, BenchError> {
    let started = Instant::now();
    let mut client = pins_client(&cluster.peers[0].api)?;
    for first in (0..items).step_by(usize::try_from(BATCH_SIZE)?) {
        pin_all(&mut client, (first..items.min(first + BATCH_SIZE)).map(request).collect()).await?;
    }
    let mut tracker = tracker(cluster, 0);
    // Each query starts after the pin that the previous query has found, so that the tracker reads most rows only once.
    let mut cursor = Vec::new();
    loop {
        match first_waiting(&mut tracker, &cursor).await? {
            Some(cid) => cursor = cid,
            None if cursor.is_empty() => break,
            None => cursor.clear(),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let took = started.elapsed();
    match count(&mut tracker, TrackerStatus::Pinned.bit(), 0).await? {
        pinned if pinned == items => Ok(items as f64 / took.as_secs_f64()),
        pinned => Err(format!("{pinned} of {items} items are pinned").into()),
    }
}

/// Finds the first pin after this CID that is queued or being pinned.
async fn first_waiting(tracker: &mut TrackerClient<Channel>, after: &[u8]) -> Result<Option<Vec<u8>>, BenchError> {
    let filter = TrackerStatus::PinQueued.bit() | TrackerStatus::Pinning.bit();
    let call = StatusAllCall { after: after.to_vec(), filter, limit: 1, ..StatusAllCall::default() };
    let mut stream = tracker.status_all(call).await?.into_inner();
    let reply = stream.message().await?;
    Ok(reply.and_then(|reply| reply.infos.into_iter().next()).map(|info| info.cid))
}
