//! Measures announcing, and the memory for idle connections. The other nodes are those of go-libp2p, in `dht/`.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use ctl::local::cluster::Cluster;
use pinfold_common::security::tls::ServiceKind;
use pinfold_tests::content;
use pinfold_tests::process::{peak_bytes, resident_bytes};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::sleep;

use crate::clusters::{TIMEOUT, start_with};
use crate::node::{self, Node};
use crate::report::Report;
use crate::rest::BenchError;

const SERVERS: u64 = 200;
const NETWORK: &str = "ipfs.embedded.network";

/// The size of a block. Each one is a key.
const BLOCK_BYTES: usize = 32;

const DEADLINE: Duration = Duration::from_secs(3600);

/// Time after which a service is taken to be at rest.
const SETTLE_TIME: Duration = Duration::from_secs(5);

struct Servers {
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    _process: Child,
}

impl Servers {
    /// Also returns the address of the first server.
    async fn start(folder: &Path) -> Result<(Servers, String), BenchError> {
        let (source, program) = (concat!(env!("CARGO_MANIFEST_DIR"), "/dht"), folder.join("dht"));
        let mut build = Command::new("go");
        if !build
            .arg("build")
            .arg("-o")
            .arg(&program)
            .current_dir(source)
            .status()
            .await
            .is_ok_and(|status| status.success())
        {
            return Err("this benchmark needs Go, and the modules in tests/bench/dht".into());
        }
        let mut command = Command::new(program);
        let mut process = command
            .arg(format!("-servers={SERVERS}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let (input, output) = process.stdin.take().zip(process.stdout.take()).ok_or("no pipes")?;
        let mut servers = Servers { input, output: BufReader::new(output).lines(), _process: process };
        let address = servers.line().await?;
        Ok((servers, address))
    }

    async fn line(&mut self) -> Result<String, BenchError> {
        Ok(tokio::time::timeout(TIMEOUT, self.output.next_line()).await??.ok_or("the DHT servers have ended")?)
    }

    async fn ask(&mut self, command: &str) -> Result<Vec<u64>, BenchError> {
        self.input.write_all(format!("{command}\n").as_bytes()).await?;
        Ok(self.line().await?.split(' ').map(str::parse).collect::<Result<_, _>>()?)
    }
}

pub async fn run(report: &mut Report, keys: usize) -> Result<(), BenchError> {
    let folder = tempfile::Builder::new().prefix("pinfold-bench-sweep-").tempdir()?;
    let (mut servers, bootstrap) = Servers::start(folder.path()).await?;
    let settings = vec![
        ("ipfs.embedded.bootstrap", json!([bootstrap])),
        ("ipfs.embedded.announce", json!("blocks")),
        ("ipfs.allow_private_providers", json!(true)),
    ];
    let node = Node::Embedded(start_with(folder.path().join("peers"), 1, settings).await?);
    let measured = async {
        idle_connections(report, &node, &mut servers).await?;
        sweep(report, &node, &mut servers, folder.path(), keys).await
    };
    let measured = measured.await;
    node.stop().await;
    measured
}

/// Restarts the connector with another setting. Returns the ID of its process.
async fn restart(cluster: &Cluster, network: &str) -> Result<u32, BenchError> {
    let (peer, path) = (&cluster.peers[0], cluster.peers[0].folder.join("service.json"));
    let connector = peer.service(ServiceKind::Connector).ok_or("no connector")?;
    let mut config: Value = serde_json::from_slice(&std::fs::read(&path)?)?;
    *NETWORK.split('.').fold(&mut config, |section, name| &mut section[name]) = json!(network);
    connector.stop().await;
    std::fs::write(path, config.to_string())?;
    connector.resume().await;
    peer.wait_ready(TIMEOUT, |_| {}).await?;
    Ok(connector.pid().ok_or("the connector has ended")?)
}

async fn idle_connections(report: &mut Report, node: &Node, servers: &mut Servers) -> Result<(), BenchError> {
    let Node::Embedded(cluster) = node else { return Ok(()) };
    report.section(&format!("{SERVERS} idle connections"));
    let process = restart(cluster, "off").await?;
    sleep(SETTLE_TIME).await;
    let off = resident_bytes(process);
    let process = restart(cluster, "fetch").await?;
    if servers.ask(&format!("connect {}", node.swarm_address().await?)).await? != [SERVERS] {
        return Err("not all nodes could connect".into());
    }
    sleep(SETTLE_TIME).await;
    let more = resident_bytes(process).saturating_sub(off) as f64 / 1e6;
    report.figure("network.idle", "memory of the connector, above that with the network off", more, "MB");
    report.goal("at most 50 MB", more <= 50.0, &format!("{more:.0} MB"));
    Ok(())
}

async fn sweep(
    report: &mut Report,
    node: &Node,
    servers: &mut Servers,
    folder: &Path,
    keys: usize,
) -> Result<(), BenchError> {
    let Node::Embedded(cluster) = node else { return Ok(()) };
    report.section(&format!("Announcing {keys} blocks to {SERVERS} DHT servers"));
    let (path, chunker) = (folder.join("file"), format!("--chunker=size-{BLOCK_BYTES}"));
    std::fs::write(&path, content::bytes(rand::random(), keys * BLOCK_BYTES))?;
    let mut add = Command::new(cluster.options.programs.path("ctl")?);
    node::run(add.args(["--host", &cluster.peers[0].api, "add", "--wait", "--cid-version=1", &chunker]).arg(&path))
        .await?;
    let (process, started) = (restart(cluster, "public").await?, Instant::now());
    let (mut counts, mut took) = (Vec::new(), Duration::ZERO);
    // The blocks with links are keys too, so the end is known only when nothing arrives any more.
    while started.elapsed() < DEADLINE
        && (counts.first() < Some(&(keys as u64)) || started.elapsed() < took + SETTLE_TIME)
    {
        sleep(Duration::from_secs(1)).await;
        let now = servers.ask("count").await?;
        if now != counts {
            (counts, took) = (now, started.elapsed());
        }
    }
    let [stored, complete] = counts[..] else { return Err("no counts".into()) };
    let megabytes = peak_bytes(process) as f64 / 1e6;
    report.figure("sweep.time", "listing and announcing", took.as_secs_f64(), "s");
    report.figure("sweep.memory", "peak memory of the connector", megabytes, "MB");
    report.goal(
        "every key is on its 20 closest servers",
        complete == stored && stored > keys as u64,
        &format!("{complete} of {stored}"),
    );
    let million = took.as_secs_f64() * 1e6 / keys as f64;
    report.figure("sweep.million", "at this rate, a million keys", million, "s");
    report.goal("less than 100 MB", megabytes < 100.0, &format!("{megabytes:.0} MB"));
    Ok(())
}
