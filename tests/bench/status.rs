//! `make bench-status`: measures status queries with a million pins on each of three peers. Also measures how quickly a
//! new pin completes while the content of 10,000 other pins cannot be found, and how quickly a connector restarts.
//!
//! Most pins have identity CIDs, which contain the content itself, so the embedded nodes need not fetch anything.

use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use ctl::local::cluster::Cluster;
use pinfold_common::config::Overrides;
use pinfold_common::model::pin::PinRequest;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::api;
use pinfold_proto::connector::tracker_client::TrackerClient;
use pinfold_proto::connector::{StatusAllCall, TrackerStatusCall};
use pinfold_tests::cluster::internal_channel;
use pinfold_tests::content::absent_cid;
use pinfold_tests::process::{peak_bytes, reset_peak, resident_bytes};
use serde_json::json;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::clusters::{cluster_client, pin_all, pins_client, request, start_with};
use crate::report::{Report, median};
use crate::rest::BenchError;
use crate::state::import;

const PEERS: u16 = 3;
const TIMEOUT: Duration = Duration::from_secs(1800);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of imported pins whose content does not exist. Their status is `pin_error` during the first measurements.
const FAILED_PINS: u64 = 1_000;
/// Number of pins that are queued before the measured pin, and whose content does not exist.
const QUEUED_BEFORE: u64 = 10_000;
/// Number of measurements of fast queries.
const ROUNDS: usize = 21;
const MB: f64 = 1e6;

pub async fn run(report: &mut Report, items: u64) -> Result<(), BenchError> {
    let folder = tempfile::Builder::new().prefix("pinfold-bench-").tempdir()?;
    let cluster = fill(report, folder.path(), items).await?;
    let authority = &cluster.peers[0].api;
    report.section(&format!("Status queries, {items} pins on each of {PEERS} peers, {FAILED_PINS} of them in error"));
    summary(report, authority).await?;
    errors(report, authority).await?;
    status_of_all(report, &cluster, items).await?;
    pin_behind_failing_ones(report, &cluster).await?;
    restart(report, &cluster).await?;
    memory(report, &cluster);
    cluster.stop().await;
    Ok(())
}

fn settings() -> Overrides {
    vec![
        ("cluster.disable_repinning", json!(true)),
        ("backup.interval", json!("0s")),
        // Use a short timeout, so that pins whose content does not exist fail soon.
        ("ipfs_connector.ipfshttp.pin_timeout", json!("5s")),
    ]
}

/// Imports the pins into one peer, lets the others join, and waits until all peers have pinned everything.
async fn fill(report: &mut Report, folder: &Path, items: u64) -> Result<Cluster, BenchError> {
    report.section(&format!("{items} pins on each of {PEERS} peers, imported into the first"));
    let alone = start_with(folder.to_owned(), 1, settings()).await?;
    alone.stop().await;
    let file = folder.join("pinset.jsonl");
    write_export(&file, items)?;
    import(&alone.peers[0].folder, &file).await?;
    std::fs::remove_file(&file)?;
    drop(alone);
    let started = Instant::now();
    let cluster = start_with(folder.to_owned(), PEERS, settings()).await?;
    for peer in 0..cluster.peers.len() {
        settled(&cluster, peer, items, started).await?;
    }
    let took = started.elapsed();
    report.figure("status.fill", "until all peers have joined and pinned everything", took.as_secs_f64(), "s");
    let rate = (items * u64::from(PEERS)) as f64 / took.as_secs_f64();
    report.figure("status.fill.rate", "rate of all peers together", rate, "pins/s");
    Ok(cluster)
}

/// Writes an export of pins on all peers, in the format that `state export` of IPFS Cluster uses.
fn write_export(path: &Path, items: u64) -> std::io::Result<()> {
    let mut file = BufWriter::with_capacity(1 << 20, std::fs::File::create(path)?);
    let found = (0..items - FAILED_PINS).map(|number| crate::rest::fresh_cid((1 << 40) + number));
    for (number, cid) in found.chain((0..FAILED_PINS).map(|number| absent_cid(number).to_string())).enumerate() {
        writeln!(file, "{}", pin_line(&cid, &format!("item {number}")))?;
    }
    file.into_inner()?.sync_all()
}

/// Returns the line of an export that describes a pin on all peers.
pub fn pin_line(cid: &str, name: &str) -> String {
    format!(
        r#"{{"replication_factor_min":-1,"replication_factor_max":-1,"name":"{name}","mode":"recursive","shard_size":0,"user_allocations":null,"expire_at":"0001-01-01T00:00:00Z","metadata":null,"pin_update":null,"origins":[],"cid":"{cid}","type":"pin","allocations":[],"max_depth":-1,"reference":null,"timestamp":"2026-01-01T00:00:00Z"}}"#
    )
}

pub fn tracker(cluster: &Cluster, peer: usize) -> TrackerClient<Channel> {
    let channel = internal_channel(&cluster.peers[peer], ServiceKind::Connector);
    TrackerClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

/// Counts the pins on a peer that have one of these statuses. Stops counting at `limit`.
pub async fn count(tracker: &mut TrackerClient<Channel>, filter: u32, limit: u64) -> Result<u64, BenchError> {
    let call = StatusAllCall { filter, limit, ..StatusAllCall::default() };
    let mut stream = tracker.status_all(call).await?.into_inner();
    let mut rows = 0;
    while let Some(reply) = timeout(TIMEOUT, stream.message()).await?? {
        rows += reply.infos.len() as u64;
    }
    Ok(rows)
}

/// Waits until the peer knows all pins, and has tried to pin each of them.
async fn settled(cluster: &Cluster, peer: usize, items: u64, started: Instant) -> Result<(), BenchError> {
    let waiting = TrackerStatus::PinQueued.bit() | TrackerStatus::Pinning.bit();
    let mut tracker = tracker(cluster, peer);
    loop {
        // Counting all pins takes long, so do it only when no pin is queued any more.
        let is_idle = count(&mut tracker, waiting, 1).await.is_ok_and(|rows| rows == 0);
        if is_idle && count(&mut tracker, 0, items).await? >= items {
            return Ok(());
        }
        if started.elapsed() > TIMEOUT {
            return Err(format!("peer {peer} has not pinned everything in {TIMEOUT:?}").into());
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

/// Measures the query that `ctl health` uses.
async fn summary(report: &mut Report, authority: &str) -> Result<(), BenchError> {
    let mut client = cluster_client(authority)?;
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        let started = Instant::now();
        client.summary(api::SummaryRequest {}).await?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    let took = median(times);
    report.figure("status.summary", "summary", took, "ms");
    Ok(())
}

/// Measures `ctl status --filter error`, which asks all peers through the gateway.
async fn errors(report: &mut Report, authority: &str) -> Result<(), BenchError> {
    let mut client = pins_client(authority)?;
    let (mut times, mut hits) = (Vec::new(), 0);
    for _ in 0..ROUNDS {
        let started = Instant::now();
        hits = status_all(&mut client, TrackerStatus::PinError.bit()).await?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    let took = median(times);
    report.figure("status.errors", "status of failed pins", took, "ms");
    report.goal("all failed pins are listed", hits == FAILED_PINS, &format!("{hits} pins"));
    Ok(())
}

async fn status_all(client: &mut api::pins_client::PinsClient<Channel>, filter: u32) -> Result<u64, BenchError> {
    let call = api::StatusAllRequest { filter, ..api::StatusAllRequest::default() };
    let mut stream = client.status_all(call).await?.into_inner();
    let mut rows = 0;
    while let Some(reply) = timeout(TIMEOUT, stream.message()).await?? {
        rows += reply.items.len() as u64;
    }
    Ok(rows)
}

/// Measures a status query for all pins, and the memory that the gateway needs for it. The gateway merges the statuses
/// of all peers. Its rate is therefore compared with that of a query to one peer.
async fn status_of_all(report: &mut Report, cluster: &Cluster, items: u64) -> Result<(), BenchError> {
    let gateway =
        cluster.peers[0].service(ServiceKind::Gateway).and_then(|service| service.pid()).ok_or("no gateway")?;
    let started = Instant::now();
    let rows = count(&mut tracker(cluster, 0), 0, 0).await?;
    let own = rows as f64 / started.elapsed().as_secs_f64();
    report.figure("status.tracker", "status of all pins, from one tracker", own, "items/s");
    let mut client = pins_client(&cluster.peers[0].api)?;
    // The first query allocates buffers that remain in use. Run it before the memory is measured.
    status_all(&mut client, TrackerStatus::PinError.bit()).await?;
    let before = resident_bytes(gateway);
    reset_peak(gateway)?;
    let started = Instant::now();
    let rows = status_all(&mut client, 0).await?;
    let merged = rows as f64 / started.elapsed().as_secs_f64();
    report.figure("status.all", "status of all pins, merged from all peers", merged, "items/s");
    report.goal("the status is complete", rows == items, &format!("{rows} items"));
    let detail = format!("{:.2} x", merged / own);
    report.goal("at least 0.4 x the rate of one tracker", merged >= 0.4 * own, &detail);
    let grown = peak_bytes(gateway).saturating_sub(before) as f64 / MB;
    report.goal("the gateway needs less than 50 MB for it", grown < 50.0, &format!("{grown:.0} MB"));
    Ok(())
}

/// Pins content that does not exist, and then measures how soon a pin with existing content completes.
async fn pin_behind_failing_ones(report: &mut Report, cluster: &Cluster) -> Result<(), BenchError> {
    let mut client = pins_client(&cluster.peers[0].api)?;
    for first in (FAILED_PINS..FAILED_PINS + QUEUED_BEFORE).step_by(100) {
        let requests: Vec<api::PinRequest> =
            (first..first + 100).map(|number| everywhere(PinRequest::new(absent_cid(number)).into())).collect();
        pin_all(&mut client, requests).await?;
    }
    let good = everywhere(request(1 << 41));
    let cid = good.cid.clone();
    let started = Instant::now();
    client.pin(api::PinItem { request: Some(good), request_key: Vec::new() }).await?;
    let mut slowest = Duration::ZERO;
    for peer in 0..cluster.peers.len() {
        let mut tracker = tracker(cluster, peer);
        loop {
            let call = TrackerStatusCall { cids: vec![cid.clone()], min_index: 0, with_verified: false };
            let infos = tracker.status(call).await?.into_inner().infos;
            if infos.iter().any(|info| TrackerStatus::from_proto(info.status) == TrackerStatus::Pinned) {
                break;
            }
            if started.elapsed() > TIMEOUT {
                return Err("a pin with content was not pinned while others failed".into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        slowest = slowest.max(started.elapsed());
        println!("    peer {peer} has pinned it after at most {:.2?}", started.elapsed());
    }
    report.figure(
        "status.behind",
        &format!("a pin behind {QUEUED_BEFORE} failing ones, on all peers"),
        slowest.as_secs_f64(),
        "s",
    );
    Ok(())
}

fn everywhere(request: api::PinRequest) -> api::PinRequest {
    api::PinRequest { replication_factor_min: Some(-1), replication_factor_max: Some(-1), ..request }
}

/// Kills a connector, and measures the time until it answers status queries again. Its queue must still contain all
/// pins.
async fn restart(report: &mut Report, cluster: &Cluster) -> Result<(), BenchError> {
    let service = cluster.peers[1].service(ServiceKind::Connector).ok_or("no connector")?;
    let cid = absent_cid(FAILED_PINS + QUEUED_BEFORE - 1).to_bytes();
    service.kill().await;
    let started = Instant::now();
    service.resume().await;
    let info = loop {
        let call = TrackerStatusCall { cids: vec![cid.clone()], min_index: 0, with_verified: false };
        let answer = tracker(cluster, 1).status(call).await;
        if let Some(info) = answer.ok().and_then(|reply| reply.into_inner().infos.into_iter().next()) {
            break info;
        }
        if started.elapsed() > TIMEOUT {
            return Err("the tracker did not answer after its restart".into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let took = started.elapsed();
    report.figure("status.restart", "restart of a connector, until its tracker answers", took.as_secs_f64(), "s");
    let status = TrackerStatus::from_proto(info.status);
    let is_kept = matches!(status, TrackerStatus::PinQueued | TrackerStatus::Pinning | TrackerStatus::PinError);
    report.goal("the queue survives the crash", is_kept, &format!("status of the last queued pin: {status}"));
    Ok(())
}

/// Reports the peak memory of the connectors, except for the restarted one.
fn memory(report: &mut Report, cluster: &Cluster) {
    let pids = [0, 2].map(|peer| cluster.peers[peer].service(ServiceKind::Connector).and_then(|service| service.pid()));
    let peak = pids.into_iter().flatten().map(peak_bytes).max().unwrap_or(0) as f64 / MB;
    report.figure("status.memory", "peak memory of a connector", peak, "MB");
    report.goal("a connector uses less than 200 MB", peak < 200.0, &format!("{peak:.0} MB"));
}
