//! Benchmarks of the REST API. They work with any cluster that has this API, including IPFS Cluster.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use pinfold_test_http::{Part, Request};
use pinfold_tests::content;
use pinfold_tests::machine::stolen_time;
use pinfold_tests::process::resident_bytes;

use crate::Arguments;
use crate::load::{Http, Outcome, closed_loop};
use crate::report::Report;

/// Maximum time until a cluster accepts a pin, for example after an election.
const PIN_TIMEOUT: Duration = Duration::from_secs(60);
/// A result is reported as unreliable if the host of the virtual machine took more than this share of processor time.
const MAX_STOLEN: f64 = 0.05;

pub type BenchError = Box<dyn std::error::Error + Send + Sync>;

/// Returns a CID that is unique for this number and run.
pub fn fresh_cid(number: u64) -> String {
    static RUN: std::sync::OnceLock<u64> = std::sync::OnceLock::new();
    let run = RUN.get_or_init(rand::random);
    content::identity_cid(&format!("{run:016x}{number}")).to_string()
}

pub async fn run(report: &mut Report, api: &str, arguments: &Arguments) -> Result<(), BenchError> {
    let authority = api.trim_start_matches("http://").trim_end_matches('/').to_owned();
    let version = Http::new(&authority).send("GET", "/version").await;
    if version.is_none_or(|(status, _, _)| status != 200) {
        return Err(format!("{api}/version does not answer; is a cluster running there?").into());
    }
    let folder = tempfile::tempdir()?;
    crate::disk::fdatasync_rate(report, folder.path(), Duration::from_secs(1))?;
    pins(report, "3", &authority, arguments).await;
    fill(&authority, arguments.items).await?;
    lists(report, &authority).await;
    if !arguments.pids.is_empty() {
        let memory: u64 = arguments.pids.iter().copied().map(resident_bytes).sum();
        report.figure("memory.3.full", "memory of the peer's services", memory as f64, "bytes");
    }
    add(report, &authority, arguments.add_mib).await?;
    remove_all(&authority).await;
    Ok(())
}

/// Measures the rate of accepted pins with different numbers of clients.
pub async fn pins(report: &mut Report, peers: &str, authority: &str, arguments: &Arguments) {
    report.section(&format!("REST POST /pins/{{cid}}, {peers} peers"));
    let counter = Arc::new(AtomicU64::new(rand::random::<u32>().into()));
    for &clients in &arguments.clients {
        let connections = (0..clients).map(|_| Http::new(authority)).collect();
        let (time, stolen_before) = (Duration::from_secs(arguments.seconds), stolen_time());
        let outcome = pin_over(connections, time, &counter).await;
        let stolen = stolen_time().saturating_sub(stolen_before).div_duration_f64(time);
        let name = format!("rest.pins.{peers}.{clients}");
        report.figure(&name, &format!("{clients} clients"), outcome.rate(), "pins/s");
        outcome.print_latencies();
        if stolen > MAX_STOLEN {
            println!("    unreliable: the host took {:.0}% of the processor time", stolen * 100.0);
        }
        let factor = if clients < 64 { 3.0 } else { 4.0 };
        let goal = format!("at least {factor} x the rate of IPFS Cluster");
        report.goal_against_ipfs_cluster(&name, &goal, |ratio| ratio >= factor);
    }
}

/// Creates pins through all of these connections, with one client on each.
pub async fn pin_over(connections: Vec<Http>, time: Duration, counter: &Arc<AtomicU64>) -> Outcome {
    let connections = Arc::new(connections);
    closed_loop(connections.len(), time, counter, move |client, number| {
        let connections = connections.clone();
        async move {
            let path = format!("/pins/{}", fresh_cid(number));
            connections[client].send("POST", &path).await.is_some_and(|(status, _, _)| status == 200)
        }
    })
    .await
}

/// Creates pins until the cluster has at least `items` pins.
pub async fn fill(authority: &str, items: usize) -> Result<(), BenchError> {
    let have = Http::new(authority).send("GET", "/allocations").await.map_or(0, |(_, _, lines)| lines as usize);
    let todo = items.saturating_sub(have) as u64;
    let done = Arc::new(AtomicU64::new(0));
    let base: u64 = 1 << 40;
    let tasks: Vec<_> = (0..64)
        .map(|_| {
            let (done, http) = (done.clone(), Http::new(authority));
            tokio::spawn(async move {
                loop {
                    let number = done.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    if number >= todo {
                        return Ok(());
                    }
                    let (path, started) = (format!("/pins/{}", fresh_cid(base + number)), Instant::now());
                    while http.send("POST", &path).await.is_none_or(|(status, _, _)| status != 200) {
                        if started.elapsed() > PIN_TIMEOUT {
                            return Err(format!("POST {path} was not accepted within {PIN_TIMEOUT:?}"));
                        }
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                }
            })
        })
        .collect();
    for task in tasks {
        task.await??;
    }
    Ok(())
}

/// Measures lists and status queries of the current pinset.
pub async fn lists(report: &mut Report, authority: &str) {
    report.section("Lists and status");
    let http = Http::new(authority);
    for (name, what, path) in [
        ("rest.list", "GET /allocations", "/allocations"),
        ("rest.status_all", "GET /pins, all peers", "/pins"),
        ("rest.status_local", "GET /pins?local=true", "/pins?local=true"),
    ] {
        let started = Instant::now();
        let Some((status, bytes, lines)) = http.send("GET", path).await else {
            println!("  {what}: no answer");
            continue;
        };
        let seconds = started.elapsed().as_secs_f64();
        report.figure(
            name,
            &format!("{what}: {lines} rows, {} MB, status {status}", bytes / 1_000_000),
            lines as f64 / seconds,
            "rows/s",
        );
    }
    let started = Instant::now();
    let rows = http.send("GET", "/pins?filter=error").await.map_or(0, |(_, _, lines)| lines);
    let millis = started.elapsed().as_secs_f64() * 1000.0;
    report.figure("rest.filter_error", &format!("GET /pins?filter=error: {rows} rows"), millis, "ms");
    let cid = fresh_cid((1 << 40) + 1);
    for clients in [1, 16] {
        let counter = Arc::new(AtomicU64::new(0));
        let connections: Arc<Vec<Http>> = Arc::new((0..clients).map(|_| Http::new(authority)).collect());
        let path = format!("/pins/{cid}");
        let outcome = closed_loop(clients, Duration::from_secs(2), &counter, move |client, _| {
            let (connections, path) = (connections.clone(), path.clone());
            async move { connections[client].send("GET", &path).await.is_some_and(|(status, _, _)| status == 200) }
        })
        .await;
        let what = format!("GET /pins/{{cid}}, {clients} clients, p50 {:.2} ms", outcome.quantile_ms(0.5));
        report.figure(&format!("rest.status_one.{clients}"), &what, outcome.rate(), "per s");
    }
}

/// Uploads a file that is stored on one peer, and another one that is stored on three peers.
pub async fn add(report: &mut Report, authority: &str, mib: usize) -> Result<(), BenchError> {
    report.section(&format!("POST /add of {mib} MiB, CIDv1 with raw leaves"));
    for (name, replication) in [("rest.add.1", 1), ("rest.add.3", 3)] {
        let data = content::bytes(rand::random(), mib << 20);
        let line = format!("POST /add?cid-version=1&replication={replication}");
        let upload = Request::line(&line).multipart(&[Part::file("bench.bin", &data)]);
        let started = Instant::now();
        let reply = upload.send(authority).await?;
        let seconds = started.elapsed().as_secs_f64();
        if !reply.text().contains("\"cid\"") {
            return Err(
                format!("add: status {}, {:?}, trailers {:?}", reply.status, reply.text(), reply.trailers).into()
            );
        }
        report.figure(name, &format!("to {replication} peers"), mib as f64 * 1.048_576 / seconds, "MB/s");
    }
    Ok(())
}

/// Removes the pins that this run has created.
async fn remove_all(authority: &str) {
    let Ok(reply) = Request::line("GET /allocations").send(authority).await else { return };
    let cids: Vec<String> = reply
        .lines::<serde_json::Value>()
        .into_iter()
        .filter_map(|pin| pin.get("cid").and_then(|cid| cid.as_str()).map(str::to_owned))
        .filter(|cid| is_from_this_run(cid))
        .collect();
    let shared = Arc::new(cids);
    let tasks: Vec<_> = (0..32)
        .map(|worker| {
            let (cids, http) = (shared.clone(), Http::new(authority));
            tokio::spawn(async move {
                for cid in cids.iter().skip(worker).step_by(32) {
                    let _ = http.send("DELETE", &format!("/pins/{cid}")).await;
                }
            })
        })
        .collect();
    for task in tasks {
        let _ = task.await;
    }
}

/// Whether [`fresh_cid`] created the CID in this run. Such a CID contains the random number of the run.
fn is_from_this_run(cid: &str) -> bool {
    let (Ok(own), Ok(parsed)) = (pinfold_common::ids::parse_cid(&fresh_cid(0)), pinfold_common::ids::parse_cid(cid))
    else {
        return false;
    };
    let (own, digest) = (own.hash().digest(), parsed.hash().digest());
    digest.len() >= 16 && digest[..16] == own[..16]
}
