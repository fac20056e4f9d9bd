//! `make bench-state`: imports millions of pins into a consensus-svc. Then measures a list of all pins, a restart, and
//! how a second peer joins under load. The other services do not run, except for one measurement through the gateway.

use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use pinfold_common::config::{Args, File};
use pinfold_common::security::tls::{ClusterSecret, ServiceKind};
use pinfold_proto::api;
use pinfold_proto::consensus::{ListCall, PinCall};
use pinfold_tests::consensus_peer::{ConsensusPeer, pins_client_on};
use pinfold_tests::process::{peak_bytes, reset_peak, resident_bytes};
use rustix::process::Signal;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::clusters::pins_client;
use crate::consensus::{digest, end, pin, settings};
use crate::report::Report;
use crate::rest::BenchError;
use crate::sqlite;

/// The ID of a peer that does not exist. The imported pins are allocated to it.
const UNKNOWN_PEER: &str = "12D3KooWARqgQvTqiZMKpKkMcx6zgBFbg23atYsE2BsV6GhP8JDX";
const TIMEOUT: Duration = Duration::from_secs(1800);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How many times the whole pinset is listed. The median speed is reported.
const LISTS: usize = 3;
/// Time for which clients create pins before the second peer joins.
const BEFORE_JOIN: Duration = Duration::from_secs(5);
/// Number of clients that create pins while the second peer joins.
const WRITERS: u64 = 64;
/// Number of pins per second that all clients create together.
const WRITES: u64 = 2000;
const MB: f64 = 1e6;

pub async fn run(report: &mut Report, sizes: &[u64]) -> Result<(), BenchError> {
    let folder = tempfile::Builder::new().prefix("pinfold-bench-").tempdir()?;
    for &items in sizes {
        let folder = folder.path().join(items.to_string());
        one_size(report, &folder, items).await?;
        let _ = std::fs::remove_dir_all(&folder);
    }
    Ok(())
}

async fn one_size(report: &mut Report, folder: &Path, items: u64) -> Result<(), BenchError> {
    report.section(&format!("{items} pins, imported into one peer"));
    let secret = ClusterSecret::generate();
    let peer = ConsensusPeer::prepare(&folder.join("peer0"), &secret, settings());
    let process = peer.start(None);
    peer.ready().await;
    end(process, Signal::TERM).await?;
    let file = folder.join("pinset.jsonl");
    write_export(&file, items)?;
    let (took, peak) = import(&peer.folder, &file).await?;
    std::fs::remove_file(&file)?;
    report.figure(&format!("state.{items}.import"), "import", took.as_secs_f64(), "s");
    report.figure(&format!("state.{items}.import.rate"), "import rate", items as f64 / took.as_secs_f64(), "pins/s");
    report.figure(&format!("state.{items}.import.memory"), "peak memory of the import", peak as f64 / MB, "MB");
    let disk = size_of(&peer.folder.join("raft"));
    report.figure(&format!("state.{items}.disk"), "disk usage of raft/", disk as f64 / MB, "MB");
    report.goal("at most 40 GB on disk", disk < 40_000_000_000, &format!("{:.2} GB", disk as f64 / 1e9));
    let copy_time = sqlite::copies(&peer.folder.join("raft/state.db")).await?;
    let what = "copying state.db twice with a sync";
    report.figure(&format!("state.{items}.copy"), what, copy_time.as_secs_f64(), "s");

    let process = peer.start(None);
    peer.ready().await;
    list(report, &peer, &process, items).await?;
    list_through_gateway(report, &peer, items).await?;
    let process = restart(report, &peer, process, items).await?;
    let joiner = ConsensusPeer::prepare(&folder.join("peer1"), &secret, settings());
    join(report, &peer, &joiner, copy_time, items).await?;
    end(process, Signal::TERM).await
}

/// Writes an export in the format that `state export` of IPFS Cluster uses.
fn write_export(path: &Path, items: u64) -> std::io::Result<()> {
    let mut file = BufWriter::with_capacity(1 << 20, std::fs::File::create(path)?);
    for number in 0..items {
        let cid = crate::rest::fresh_cid((1 << 40) + number);
        writeln!(
            file,
            r#"{{"replication_factor_min":1,"replication_factor_max":1,"name":"item {number}","mode":"recursive","shard_size":0,"user_allocations":null,"expire_at":"0001-01-01T00:00:00Z","metadata":null,"pin_update":null,"origins":[],"cid":"{cid}","type":"pin","allocations":["{UNKNOWN_PEER}"],"max_depth":-1,"reference":null,"timestamp":"2026-01-01T00:00:00Z"}}"#
        )?;
    }
    file.into_inner()?.sync_all()
}

/// Imports a file. Returns the duration and the peak memory.
pub async fn import(folder: &Path, file: &Path) -> Result<(Duration, u64), BenchError> {
    let mut command = Command::new(ConsensusPeer::program());
    command.arg("--config").arg(folder).args(["state", "import", "--force"]).arg(file);
    let started = Instant::now();
    let mut child = command.stdout(Stdio::null()).kill_on_drop(true).spawn()?;
    let pid = child.id().ok_or("the import has exited immediately")?;
    let mut peak = 0;
    let status = loop {
        tokio::select! {
            status = child.wait() => break status?,
            () = tokio::time::sleep(POLL_INTERVAL) => peak = peak.max(peak_bytes(pid)),
        }
        if started.elapsed() > TIMEOUT {
            return Err(format!("state import: not finished after {TIMEOUT:?}").into());
        }
    };
    if !status.success() {
        return Err(format!("state import: {status}").into());
    }
    Ok((started.elapsed(), peak))
}

fn size_of(folder: &Path) -> u64 {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let size = |entry: std::fs::DirEntry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => size_of(&entry.path()),
        _ => entry.metadata().map_or(0, |metadata| metadata.len()),
    };
    entries.map(size).sum()
}

/// Lists the whole pinset, and measures how much memory the server needs to send it.
async fn list(report: &mut Report, peer: &ConsensusPeer, process: &Child, items: u64) -> Result<(), BenchError> {
    let pid = process.id().ok_or("no process")?;
    let before = resident_bytes(pid);
    reset_peak(pid)?;
    let mut rates = Vec::new();
    for _ in 0..LISTS {
        let started = Instant::now();
        let mut stream = peer.pins().list(ListCall::default()).await?.into_inner();
        let mut rows = 0;
        while let Some(reply) = timeout(TIMEOUT, stream.message()).await?? {
            rows += reply.pins.len() as u64;
        }
        rates.push(rows as f64 / started.elapsed().as_secs_f64());
        report.goal("the list is complete", rows == items, &format!("{rows} rows"));
    }
    rates.sort_by(f64::total_cmp);
    let rate = rates[LISTS / 2];
    report.figure(&format!("state.{items}.list"), "list from consensus-svc", rate, "rows/s");
    let peak = peak_bytes(pid);
    let grown = peak.saturating_sub(before) as f64 / MB;
    report.goal("the list needs less than 50 MB of memory", grown < 50.0, &format!("{grown:.0} MB"));
    report.figure(&format!("state.{items}.memory"), "peak memory of consensus-svc", peak as f64 / MB, "MB");
    report.goal("consensus-svc uses less than 300 MB", peak < 300_000_000, &format!("{:.0} MB", peak as f64 / MB));
    Ok(())
}

/// Lists the whole pinset through the gateway, as clients do.
async fn list_through_gateway(report: &mut Report, peer: &ConsensusPeer, items: u64) -> Result<(), BenchError> {
    let mut command = Command::new(pinfold_tests::cluster::programs().path("api-gateway")?);
    command.arg("--config").arg(&peer.folder).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let gateway = command.kill_on_drop(true).spawn()?;
    let args = Args { folder: Some(peer.folder.clone()), ..Args::default() };
    let mut client = pins_client(&File::load(&args)?.announce(ServiceKind::Gateway)?)?;
    let since = Instant::now();
    let (started, mut stream) = loop {
        let started = Instant::now();
        match client.list(api::ListRequest::default()).await {
            Ok(stream) => break (started, stream.into_inner()),
            Err(error) if since.elapsed() > TIMEOUT => return Err(error.into()),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    let mut rows = 0;
    while let Some(reply) = timeout(TIMEOUT, stream.message()).await?? {
        rows += reply.pins.len() as u64;
    }
    let rate = rows as f64 / started.elapsed().as_secs_f64();
    report.figure(&format!("state.{items}.list.gateway"), "list through the gateway", rate, "rows/s");
    end(gateway, Signal::TERM).await
}

/// Kills the peer and measures the time until it accepts a pin again.
async fn restart(report: &mut Report, peer: &ConsensusPeer, process: Child, items: u64) -> Result<Child, BenchError> {
    end(process, Signal::KILL).await?;
    let started = Instant::now();
    let process = peer.start(None);
    let took = first_write(peer).await? - started;
    report.figure(
        &format!("state.{items}.restart"),
        "restart after a crash, until the first accepted pin",
        took.as_secs_f64(),
        "s",
    );
    Ok(process)
}

fn next_number() -> u64 {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    NUMBER.fetch_add(1, Ordering::Relaxed)
}

async fn first_write(peer: &ConsensusPeer) -> Result<Instant, BenchError> {
    let started = Instant::now();
    loop {
        let call = PinCall { request: Some(pin(next_number())), request_key: Vec::new() };
        match peer.pins().pin(call).await {
            Ok(_) => return Ok(Instant::now()),
            Err(error) if started.elapsed() > TIMEOUT => return Err(error.into()),
            Err(_) => tokio::time::sleep(POLL_INTERVAL / 4).await,
        }
    }
}

/// For each acknowledged pin, the time of the acknowledgement and the latency.
type Acknowledged = Arc<Mutex<Vec<(Instant, Duration)>>>;

/// Lets a second peer join while clients create pins at a constant rate.
async fn join(
    report: &mut Report,
    peer: &ConsensusPeer,
    joiner: &ConsensusPeer,
    copy_time: Duration,
    items: u64,
) -> Result<(), BenchError> {
    report.section(&format!("A second peer joins, {items} pins, {WRITES} writes per second"));
    let (before_join, during_join) = (Acknowledged::default(), Acknowledged::default());
    timeout(BEFORE_JOIN, write(peer, &before_join)).await.err();
    let sent_before = snapshots(peer.log());
    let join_started = Instant::now();
    let process = joiner.start(Some(peer));
    tokio::select! {
        () = joiner.ready() => {}
        () = write(peer, &during_join) => return Err("the writers have exited".into()),
    }
    let took = join_started.elapsed();
    report.figure(&format!("state.{items}.join"), "until the joining peer is ready", took.as_secs_f64(), "s");
    let most = 3 * copy_time;
    report.goal(
        "joining takes at most 3 x as long as copying the database",
        took <= most,
        &format!("{took:.2?} of {most:.2?}"),
    );
    let sent = snapshots(peer.log()) - sent_before;
    report.goal("a single snapshot is sent", sent == 1, &sent.to_string());
    let p99 = |acknowledged: &Acknowledged| {
        let mut times: Vec<Duration> =
            acknowledged.lock().expect("not poisoned").iter().map(|(_, took)| *took).collect();
        times.sort_unstable();
        (times.len(), times.get(times.len() * 99 / 100).copied().unwrap_or_default())
    };
    let ((_, before), (written, during)) = (p99(&before_join), p99(&during_join));
    let detail = format!("{during:.2?} during and {before:.2?} before the join, {written} writes during the join");
    report.goal("p99 latency of writes at most doubles during the join", during <= 2 * before, &detail);
    let memory = process.id().map_or(0, resident_bytes) as f64 / MB;
    report.figure(&format!("state.{items}.join.memory"), "memory of consensus-svc on the joining peer", memory, "MB");
    let (mut here, mut there) = (digest(peer).await?, digest(joiner).await?);
    let since = Instant::now();
    while here != there && since.elapsed() < TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        (here, there) = (digest(peer).await?, digest(joiner).await?);
    }
    report.goal(
        "both peers have the same pinset",
        here == there && here.0 >= items,
        &format!("{} and {} pins", here.0, there.0),
    );
    end(process, Signal::TERM).await
}

/// Creates single pins at a constant rate until the future is dropped.
async fn write(peer: &ConsensusPeer, acknowledged: &Acknowledged) {
    let mut writers = JoinSet::new();
    for _ in 0..WRITERS {
        let (acknowledged, mut client) = (acknowledged.clone(), pins_client_on(peer.channel()));
        writers.spawn(async move {
            let mut interval = tokio::time::interval(Duration::from_secs(1) * WRITERS as u32 / WRITES as u32);
            interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            loop {
                interval.tick().await;
                let started = Instant::now();
                let call = PinCall { request: Some(pin(next_number())), request_key: Vec::new() };
                if client.pin(call).await.is_ok() {
                    let now = Instant::now();
                    acknowledged.lock().expect("not poisoned").push((now, now - started));
                }
            }
        });
    }
    while writers.join_next().await.is_some() {}
}

fn snapshots(log: &Path) -> usize {
    std::fs::read_to_string(log).unwrap_or_default().matches("sending a snapshot").count()
}
