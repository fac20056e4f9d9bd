//! `make bench-search`: measures how long a peer needs to index a million pins, searches among them, the web page, and
//! how much the search index slows down a peer.

use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use pinfold_common::config::Overrides;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::api::SearchRequest;
use pinfold_proto::types::KeyValue;
use pinfold_test_http::Request;
use serde_json::json;

use crate::clusters::{pins_client, start_with};
use crate::report::{Report, median};
use crate::rest::{BenchError, fresh_cid};
use crate::state::import;
use crate::{Arguments, index_cost, pages, tenant};

/// Maximum time to build the index.
const TIMEOUT: Duration = Duration::from_secs(1800);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);
/// Number of measurements of each search.
const ROUNDS: usize = 21;
/// 2026-01-01T00:00:00Z as Unix time. The first imported pin was changed at this time.
const FIRST_CHANGE: i64 = 1_767_225_600;
const WORDS: [&str; 8] = ["Backup", "Photos", "Invoices", "Website", "Dataset", "Videos", "Notes", "Release"];

pub async fn run(report: &mut Report, items: u64, arguments: &Arguments) -> Result<(), BenchError> {
    report.section(&format!("Search among {items} pins"));
    let folder = tempfile::Builder::new().prefix("pinfold-bench-").tempdir()?;
    let settings: Overrides = vec![("backup.interval", json!("0s"))];
    let alone = start_with(folder.path().to_owned(), 1, settings.clone()).await?;
    alone.stop().await;
    println!("  importing the pins");
    let file = folder.path().join("pinset.jsonl");
    write_export(&file, items)?;
    import(&alone.peers[0].folder, &file).await?;
    std::fs::remove_file(&file)?;
    drop(alone);

    let started = Instant::now();
    let cluster = start_with(folder.path().to_owned(), 1, settings).await?;
    wait_for_index(&cluster.peers[0].api).await?;
    let took = started.elapsed().as_secs_f64();
    report.figure("search.build", "until all pins are pinned and in the index", took, "s");
    let peer = &cluster.peers[0];
    let process = peer.service(ServiceKind::Gateway).and_then(|service| service.pid()).ok_or("no gateway")?;
    let written = written_bytes(process)? / 1e9;
    report.figure("search.written", "written to the disk by the gateway meanwhile", written, "GB");
    let per_million = written / items as f64 * 1e6;
    report.goal("at most 3 GB for a million pins", per_million <= 3.0, &format!("{per_million:.2} GB"));
    let size = std::fs::metadata(peer.folder.join("gateway/index.db"))?.len() as f64 / 1e9;
    report.figure("search.size", "size of the index", size, "GB");

    let mut client = pins_client(&cluster.peers[0].api)?;
    let none = SearchRequest::default;
    let metadata = |key: &str, value: String| vec![KeyValue { key: key.to_owned(), value }];
    let pinned = TrackerStatus::Pinned.bit();
    for (name, what, request) in [
        ("newest", "newest pins", none()),
        (
            "name",
            "whole name",
            SearchRequest { name: format!("{} 2024 item {}", WORDS[1], items / 40 * 40 - 31), ..none() },
        ),
        ("prefix", "beginning of a name", SearchRequest { name_prefix: "Phot".to_owned(), ..none() }),
        ("common", "frequent part of a name", SearchRequest { name_contains: "photos".to_owned(), ..none() }),
        ("rare", "rare part of a name", SearchRequest { name_contains: "item 77777".to_owned(), ..none() }),
        ("absent", "part that no name has", SearchRequest { name_contains: "photos 2019 item".to_owned(), ..none() }),
        ("metadata", "frequent metadata", SearchRequest { metadata: metadata("team", "3".to_owned()), ..none() }),
        ("metadata.rare", "rare metadata", SearchRequest { metadata: metadata("batch", "77".to_owned()), ..none() }),
        ("status", "status", SearchRequest { statuses: pinned, ..none() }),
        ("error", "failed pins", SearchRequest { statuses: TrackerStatus::PinError.bit(), ..none() }),
        (
            "peer",
            "status on a peer",
            SearchRequest { peer: cluster.peers[0].peer_id.to_bytes(), statuses: pinned, ..none() },
        ),
        (
            "time",
            "time",
            SearchRequest { since_seconds: Some(FIRST_CHANGE), until_seconds: Some(FIRST_CHANGE + 600), ..none() },
        ),
        (
            "all",
            "name, metadata and status",
            SearchRequest {
                name_contains: "website".to_owned(),
                metadata: metadata("team", "3".to_owned()),
                statuses: pinned,
                ..none()
            },
        ),
    ] {
        let (mut times, mut hits) = (Vec::new(), 0);
        for _ in 0..ROUNDS {
            let started = Instant::now();
            hits = client.search(request.clone()).await?.into_inner().pins.len();
            times.push(started.elapsed().as_secs_f64() * 1e3);
        }
        let time = median(times);
        report.figure(&format!("search.{name}"), &format!("{what}, {hits} pins"), time, "ms");
    }
    pages::run(report, &cluster.peers[0].api).await?;
    index_cost::run(report, &cluster, arguments.seconds).await?;
    tenant::run(report, &cluster).await?;
    cluster.stop().await;
    Ok(())
}

/// Returns how many bytes a process has written to disks since its start.
fn written_bytes(process: u32) -> Result<f64, BenchError> {
    let text = std::fs::read_to_string(format!("/proc/{process}/io"))?;
    let bytes = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    Ok(bytes.ok_or("the kernel does not count written bytes")?.parse()?)
}

/// Waits until the peer has pinned everything and its search index is up to date.
pub async fn wait_for_index(api: &str) -> Result<(), BenchError> {
    let started = Instant::now();
    let mut client = pins_client(api)?;
    let waiting = TrackerStatus::PinQueued.bit() | TrackerStatus::Pinning.bit();
    let mut reported = Instant::now();
    loop {
        let request = SearchRequest { statuses: waiting, limit: 1, ..SearchRequest::default() };
        let state = match client.search(request).await.map(tonic::Response::into_inner) {
            Ok(reply) if !reply.stale && reply.pins.is_empty() && reply.next.is_empty() => return Ok(()),
            Ok(_) => "the search index follows the remaining pins".to_owned(),
            Err(status) => status.message().to_owned(),
        };
        if reported.elapsed() >= PROGRESS_INTERVAL {
            reported = Instant::now();
            let queued = count_queued(api).await.unwrap_or_else(|| "?".to_owned());
            println!("  after {} s: {queued} pins are queued; {state}", started.elapsed().as_secs());
        }
        if started.elapsed() > TIMEOUT {
            return Err("the index was not complete in time".into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn count_queued(api: &str) -> Option<String> {
    let reply = Request::line("GET /monitor/metrics/pinqueue").send(api).await.ok()?;
    let metrics: serde_json::Value = serde_json::from_str(&reply.text()).ok()?;
    Some(metrics[0]["value"].as_str()?.to_owned())
}

/// Writes an export in the format that `state export` of IPFS Cluster uses.
fn write_export(path: &Path, items: u64) -> std::io::Result<()> {
    let mut file = BufWriter::with_capacity(1 << 20, std::fs::File::create(path)?);
    for number in 0..items {
        let cid = fresh_cid((1 << 40) + number);
        let (word, year) = (WORDS[(number % 8) as usize], 2020 + number % 5);
        let (team, batch, minute) = (number % 7, number / 100, number / 60 % 60);
        writeln!(
            file,
            r#"{{"replication_factor_min":-1,"replication_factor_max":-1,"name":"{word} {year} item {number}","mode":"recursive","shard_size":0,"user_allocations":null,"expire_at":"0001-01-01T00:00:00Z","metadata":{{"batch":"{batch}","team":"{team}"}},"pin_update":null,"origins":[],"cid":"{cid}","type":"pin","allocations":[],"max_depth":-1,"reference":null,"timestamp":"2026-01-01T00:{minute:02}:{:02}Z"}}"#,
            number % 60
        )?;
    }
    file.into_inner()?.sync_all()
}
