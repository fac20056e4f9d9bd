//! Compares the IPFS gateways of an embedded node and of Kubo. Reads a large file, the same file as CAR, and small
//! files.
//!
//! Both gateways have the same content. They are measured in turns for several rounds, and the medians are compared.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use pinfold_tests::content;
use pinfold_tests::process::{peak_bytes, reset_peak, resident_bytes};
use tokio::task::spawn_blocking;

use crate::load::{Http, closed_loop};
use crate::node::Node;
use crate::report::{Report, median};
use crate::rest::BenchError;

const ROUNDS: usize = 4;
/// Number of requests to each gateway that measure the time to the first byte.
const FIRST_BYTES: usize = 40;
/// Number of small files. They simulate the files of a website.
const SMALL_FILES: usize = 200;
/// Maximum size of a small file.
const MAX_SMALL_BYTES: usize = 10_000;
/// Duration of one measurement with small files.
const SMALL_TIME: Duration = Duration::from_secs(2);
/// Maximum time to wait for a gateway that sends no data.
const DEADLINE: Duration = Duration::from_secs(60);
const BUFFER_BYTES: usize = 1 << 20;
/// While the gateway sends large files, the memory of its process may grow by at most this number of bytes.
const GROWTH_GOAL_BYTES: f64 = 64e6;

/// One of the compared gateways. All of them have the same content.
struct Gateway {
    name: &'static str,
    node: Node,
    authority: String,
}

/// The CIDs of the content.
#[derive(Debug, PartialEq, Eq)]
struct Roots {
    large: String,
    /// A folder with the files `0.bin`, `1.bin` and so on.
    small: String,
}

pub async fn run(report: &mut Report, mib: usize) -> Result<(), BenchError> {
    report.section(&format!("Reading {mib} MiB and {SMALL_FILES} small files through the IPFS gateway"));
    let folder = tempfile::Builder::new().prefix("pinfold-bench-read-").tempdir()?;
    let mut gateways = vec![Gateway::new("pinfold", Node::embedded(folder.path().join("peers"), 1).await?)?];
    match Node::kubo(folder.path()).await? {
        Some(node) => gateways.push(Gateway::new("kubo", node)?),
        None => println!("  not compared with Kubo, because `ipfs` is not on the PATH"),
    }
    let measured = measure(report, &gateways, folder.path(), mib).await;
    for gateway in gateways {
        gateway.node.stop().await;
    }
    measured
}

impl Gateway {
    fn new(name: &'static str, node: Node) -> Result<Gateway, BenchError> {
        Ok(Gateway { name, authority: node.gateway()?, node })
    }
}

async fn measure(report: &mut Report, gateways: &[Gateway], folder: &Path, mib: usize) -> Result<(), BenchError> {
    let roots = add_content(gateways, folder, mib).await?;
    let mut processes = Vec::new();
    for gateway in gateways {
        let process = gateway.node.gateway_process().ok_or("the gateway does not run")?;
        reset_peak(process)?;
        processes.push((gateway.name, process, resident_bytes(process)));
    }
    let target = format!("/ipfs/{}", roots.large);
    large(report, gateways, "read.file", "the file", &target, 1.0, mib).await?;
    large(report, gateways, "read.car", "the file as CAR", &format!("{target}?format=car"), 1.5, mib).await?;
    for (name, process, before) in processes {
        memory(report, name, peak_bytes(process).saturating_sub(before) as f64);
    }
    first_byte(report, gateways, &target).await?;
    for clients in [1, 32] {
        small(report, gateways, &roots.small, clients).await?;
    }
    Ok(())
}

async fn add_content(gateways: &[Gateway], folder: &Path, mib: usize) -> Result<Roots, BenchError> {
    let (large, small) = (folder.join("large"), folder.join("small"));
    let mut file = std::fs::File::create(&large)?;
    for _ in 0..mib {
        file.write_all(&content::bytes(rand::random(), 1 << 20))?;
    }
    std::fs::create_dir(&small)?;
    for number in 0..SMALL_FILES {
        let seed: u64 = rand::random();
        std::fs::write(small.join(format!("{number}.bin")), content::bytes(seed, 1 + seed as usize % MAX_SMALL_BYTES))?;
    }
    let mut roots = Vec::new();
    for gateway in gateways {
        roots.push(Roots { large: gateway.node.add(&large).await?.cid, small: gateway.node.add(&small).await?.cid });
    }
    std::fs::remove_file(&large)?;
    match roots.iter().all(|other| *other == roots[0]) {
        true => Ok(roots.remove(0)),
        false => Err(format!("the gateways have different CIDs for the same content: {roots:?}").into()),
    }
}

/// Reports how much the memory of a gateway has grown while it sent large files.
fn memory(report: &mut Report, name: &str, growth: f64) {
    let megabytes = growth / 1e6;
    report.figure(&format!("read.memory.{name}"), &format!("growth of the memory, {name}"), megabytes, "MB");
    if name == "pinfold" {
        let goal = format!("at most {:.0} MB", GROWTH_GOAL_BYTES / 1e6);
        report.goal(&goal, growth <= GROWTH_GOAL_BYTES, &format!("{megabytes:.0} MB"));
    }
}

/// Measures complete downloads. `goal` is the minimum speed relative to Kubo.
async fn large(
    report: &mut Report,
    gateways: &[Gateway],
    name: &str,
    what: &str,
    target: &str,
    goal: f64,
    mib: usize,
) -> Result<(), BenchError> {
    let mut rates = vec![Vec::new(); gateways.len()];
    for round in 0..ROUNDS {
        for turn in 0..gateways.len() {
            let at = (round + turn) % gateways.len();
            let got = get(&gateways[at].authority, target, Until::End).await?;
            if got.bytes < (mib as u64) << 20 {
                return Err(format!("{target}: only {} bytes from {}", got.bytes, gateways[at].name).into());
            }
            rates[at].push(got.bytes as f64 / 1e6 / got.took.as_secs_f64());
        }
    }
    compare(report, gateways, name, what, rates, "MB/s", goal);
    Ok(())
}

async fn first_byte(report: &mut Report, gateways: &[Gateway], target: &str) -> Result<(), BenchError> {
    for gateway in gateways {
        let mut times = Vec::new();
        for _ in 0..FIRST_BYTES {
            times.push(get(&gateway.authority, target, Until::FirstByte).await?.took.as_secs_f64() * 1000.0);
        }
        let time = median(times);
        let name = format!("read.first_byte.{}", gateway.name);
        report.figure(&name, &format!("time to the first byte, {}", gateway.name), time, "ms");
    }
    Ok(())
}

async fn small(report: &mut Report, gateways: &[Gateway], folder: &str, clients: usize) -> Result<(), BenchError> {
    let mut rates = vec![Vec::new(); gateways.len()];
    for round in 0..ROUNDS {
        for turn in 0..gateways.len() {
            let at = (round + turn) % gateways.len();
            let connections: Arc<Vec<Http>> =
                Arc::new((0..clients).map(|_| Http::new(&gateways[at].authority)).collect());
            let folder = folder.to_owned();
            let counter = Arc::new(AtomicU64::new(0));
            let outcome = closed_loop(clients, SMALL_TIME, &counter, move |client, number| {
                let connections = connections.clone();
                let target = format!("/ipfs/{folder}/{}.bin", number % SMALL_FILES as u64);
                async move {
                    connections[client].send("GET", &target).await.is_some_and(|(status, _, _)| status == 200)
                }
            })
            .await;
            if outcome.failed > 0 {
                return Err(format!("{} requests to {} failed", outcome.failed, gateways[at].name).into());
            }
            rates[at].push(outcome.rate());
        }
    }
    let what = format!("small files, clients: {clients}");
    compare(report, gateways, &format!("read.small.{clients}"), &what, rates, "per s", 1.5);
    Ok(())
}

/// Reports the median rate of each gateway, and the ratio to Kubo. Also prints the rate of each round. Pinfold verifies
/// the blocks only in the first round, which can therefore be slower. Kubo never verifies them.
fn compare(
    report: &mut Report,
    gateways: &[Gateway],
    name: &str,
    what: &str,
    rates: Vec<Vec<f64>>,
    unit: &str,
    goal: f64,
) {
    let mut medians = Vec::new();
    for (gateway, rounds) in gateways.iter().zip(rates) {
        let list: Vec<String> = rounds.iter().map(|rate| format!("{rate:.0}")).collect();
        medians.push(median(rounds));
        let rate = medians[medians.len() - 1];
        report.figure(&format!("{name}.{}", gateway.name), &format!("{what}, {}", gateway.name), rate, unit);
        println!("    rounds: {}", list.join(", "));
    }
    if let [own, kubo] = medians.as_slice() {
        report.goal(&format!("at least {goal} x Kubo"), *own >= goal * kubo, &format!("{:.2} x", own / kubo));
    }
}

/// How much of a response to read.
#[derive(Clone, Copy)]
enum Until {
    FirstByte,
    End,
}

struct Got {
    /// Size of the body, including the chunk headers if the response is chunked.
    bytes: u64,
    took: Duration,
}

/// Sends a request on a new connection, and reads the response with blocking calls. This takes less CPU time than an
/// HTTP client, and leaves more for the gateways.
async fn get(authority: &str, target: &str, until: Until) -> Result<Got, BenchError> {
    let (authority, target) = (authority.to_owned(), target.to_owned());
    Ok(spawn_blocking(move || get_blocking(&authority, &target, until)).await??)
}

fn get_blocking(authority: &str, target: &str, until: Until) -> io::Result<Got> {
    let started = Instant::now();
    let mut stream = TcpStream::connect(authority)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    let request = format!("GET {target} HTTP/1.1\r\nHost: {authority}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut start = Vec::new();
    let mut bytes = loop {
        let read = stream.read(&mut buffer)?;
        start.extend_from_slice(&buffer[..read]);
        if read == 0 || !start.starts_with(b"HTTP/1.1 200") {
            let line = String::from_utf8_lossy(&start).lines().next().unwrap_or_default().to_owned();
            return Err(io::Error::other(format!("{authority}{target}: {line}")));
        }
        let head = start.windows(4).position(|end| end == b"\r\n\r\n").map(|at| at + 4);
        if let Some(body) = head.map(|head| start.len() - head).filter(|body| *body > 0) {
            break body as u64;
        }
    };
    match until {
        Until::FirstByte => {}
        Until::End => loop {
            match stream.read(&mut buffer)? {
                0 => break,
                read => bytes += read as u64,
            }
        },
    }
    Ok(Got { bytes, took: started.elapsed() })
}
