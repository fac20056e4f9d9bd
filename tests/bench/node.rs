//! Starts the nodes that other benchmarks compare: clusters with embedded nodes, and single Kubo daemons. Each node is
//! used through its own command line and gateway.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ctl::local::cluster::{Cluster, Ipfs};
use ctl::local::kubo;
use ctl::local::service::{MessageHandler, Service};
use pinfold_common::config::{Args, File};
use pinfold_common::security::tls::ServiceKind;
use pinfold_tests::machine::{cpu_time, cpu_time_of_children};
use tokio::process::Command;

use crate::clusters::{TIMEOUT, start_on};
use crate::rest::BenchError;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A node counts as idle when it has used less than a fifth of a CPU core for this time.
const IDLE_TIME: Duration = Duration::from_millis(500);
/// Maximum time to wait until a node is idle.
const IDLE_DEADLINE: Duration = Duration::from_secs(60);

pub enum Node {
    /// A cluster in which every peer stores all content.
    Embedded(Cluster),
    Kubo {
        repository: PathBuf,
        daemon: Service,
    },
}

/// The result of adding a file or folder, and how long it has taken.
pub struct Added {
    pub cid: String,
    pub took: Duration,
    /// CPU time of the command and of all processes of the node, including work that the node does after the command
    /// has ended. Unlike `took`, it hardly depends on other programs on the machine.
    pub cpu: Duration,
}

impl Node {
    pub async fn embedded(folder: PathBuf, peers: u16) -> Result<Node, BenchError> {
        start_on(folder, peers, Ipfs::Embedded { gateways: Vec::new() }, Vec::new()).await.map(Node::Embedded)
    }

    /// Starts a Kubo daemon with a gateway. Returns `None` if `ipfs` is not on the PATH.
    pub async fn kubo(folder: &Path) -> Result<Option<Node>, BenchError> {
        Node::start_kubo(folder, false).await
    }

    /// The same, but the daemon syncs each block before it answers, as an embedded node does.
    pub async fn kubo_with_syncs(folder: &Path) -> Result<Option<Node>, BenchError> {
        Node::start_kubo(folder, true).await
    }

    async fn start_kubo(folder: &Path, has_syncs: bool) -> Result<Option<Node>, BenchError> {
        let Some(program) = ctl::local::on_path("ipfs") else { return Ok(None) };
        std::fs::create_dir_all(folder)?;
        let repository = folder.join("kubo");
        // With port 0, the daemon chooses free ports, and writes its addresses to its repository.
        let gateway = vec!["/ip4/127.0.0.1/tcp/0".to_owned()];
        kubo::init(&program, &repository, &kubo::Addresses { rpc_port: 0, swarm_port: 0, gateway }).await?;
        if has_syncs {
            let config = std::fs::read_to_string(repository.join("config"))?;
            std::fs::write(repository.join("config"), config.replace(r#""sync": false"#, r#""sync": true"#))?;
        }
        let on_message: MessageHandler = Arc::new(|service, message| eprintln!("{service}: {message}"));
        let spec = kubo::process_spec("kubo", &program, &repository, folder.join("kubo.log"));
        let daemon = Service::start(spec, on_message);
        let started = Instant::now();
        while !repository.join("gateway").is_file() {
            if started.elapsed() > TIMEOUT {
                return Err(format!("the Kubo daemon did not start within {TIMEOUT:?}").into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(Some(Node::Kubo { repository, daemon }))
    }

    /// Adds a file or folder as CIDv1 with raw leaves. The command ends when every peer has stored the content and the
    /// content is in the pinset. This function then waits until the node is idle, so that its remaining work does not
    /// affect the next measurement.
    pub async fn add(&self, path: &Path) -> Result<Added, BenchError> {
        let mut command = match self {
            Node::Embedded(cluster) => {
                let copies = cluster.peers.len().to_string();
                let mut command = Command::new(cluster.options.programs.path("ctl")?);
                command.args(["--host", &cluster.peers[0].api, "add", "--recursive", "--quiet", "--cid-version", "1"]);
                command.args(["--raw-leaves", "--replication-min", &copies, "--replication-max", &copies]);
                command
            }
            Node::Kubo { repository, .. } => {
                let mut command = Command::new("ipfs");
                command.env("IPFS_PATH", repository);
                command.args(["add", "--recursive", "--quiet", "--progress=false", "--cid-version=1", "--raw-leaves"]);
                command
            }
        };
        let cpu_before = self.cpu_time() + cpu_time_of_children();
        let started = Instant::now();
        let printed = run(command.arg(path)).await?;
        let took = started.elapsed();
        self.wait_until_idle().await;
        let cpu = (self.cpu_time() + cpu_time_of_children()).saturating_sub(cpu_before);
        // The root comes last.
        let cid = printed.lines().last().unwrap_or_default().to_owned();
        Ok(Added { cid, took, cpu })
    }

    /// Runs `ipfs` against Kubo, or against the IPFS proxy of the first peer.
    pub async fn call(&self, arguments: &[&str]) -> Result<String, BenchError> {
        match self {
            Node::Kubo { repository, .. } => ipfs(repository, arguments).await,
            Node::Embedded(cluster) => {
                let proxy = pinfold_tests::cluster::config(&cluster.peers[0])
                    .multiaddrs("api.ipfsproxy.http_listen_multiaddress")?;
                let api = format!("--api={}", proxy.first().ok_or("the peer has no IPFS proxy")?);
                ipfs(&cluster.peers[0].folder, &[&[api.as_str()], arguments].concat()).await
            }
        }
    }

    /// The address at which other IPFS nodes can connect.
    pub async fn swarm_address(&self) -> Result<String, BenchError> {
        Ok(self.call(&["id", "--format", "<addrs>"]).await?.lines().next().unwrap_or_default().to_owned())
    }

    /// Ends when the node has all of the content.
    pub async fn pin(&self, cid: &str) -> Result<String, BenchError> {
        match self {
            Node::Kubo { .. } => self.call(&["pin", "add", cid]).await,
            Node::Embedded(cluster) => {
                run(Command::new(cluster.options.programs.path("ctl")?).args([
                    "--host",
                    &cluster.peers[0].api,
                    "pin",
                    "add",
                    "--wait",
                    cid,
                ]))
                .await
            }
        }
    }

    /// The gateway's address, as host:port.
    pub fn gateway(&self) -> Result<String, BenchError> {
        match self {
            Node::Embedded(cluster) => gateway_of(cluster),
            Node::Kubo { repository, .. } => Ok(authority(&std::fs::read_to_string(repository.join("gateway"))?)),
        }
    }

    /// The address of Kubo's API, or of the IPFS proxy of the first peer, as host:port.
    pub fn rpc(&self) -> Result<String, BenchError> {
        let address = match self {
            Node::Embedded(cluster) => {
                let config = pinfold_tests::cluster::config(&cluster.peers[0]);
                config
                    .multiaddrs("api.ipfsproxy.http_listen_multiaddress")?
                    .pop()
                    .ok_or("the peer has no IPFS proxy")?
            }
            Node::Kubo { repository, .. } => std::fs::read_to_string(repository.join("api"))?.trim().parse()?,
        };
        Ok(pinfold_common::address::host_port(&address)?)
    }

    /// ID of the process that serves the gateway.
    pub fn gateway_process(&self) -> Option<u32> {
        match self {
            Node::Embedded(cluster) => cluster.peers[0].service(ServiceKind::Connector)?.pid(),
            Node::Kubo { daemon, .. } => daemon.pid(),
        }
    }

    /// Waits until all data is on disk and the node is idle.
    pub async fn wait_until_idle(&self) {
        wait_until_idle(&self.pids()).await;
    }

    pub fn pids(&self) -> Vec<u32> {
        let services: Vec<&Service> = match self {
            Node::Embedded(cluster) => cluster.peers.iter().flat_map(|peer| peer.services()).collect(),
            Node::Kubo { daemon, .. } => vec![daemon],
        };
        services.into_iter().filter_map(Service::pid).collect()
    }

    fn cpu_time(&self) -> Duration {
        cpu_time_of(&self.pids())
    }

    pub async fn stop(self) {
        match self {
            Node::Embedded(cluster) => cluster.stop().await,
            Node::Kubo { daemon, .. } => daemon.stop().await,
        }
    }
}

/// The address of the IPFS gateway of the first peer, as host:port.
pub fn gateway_of(cluster: &Cluster) -> Result<String, BenchError> {
    let args = Args { folder: Some(cluster.peers[0].folder.clone()), ..Args::default() };
    Ok(authority(&File::load(&args)?.ipfs_gateway()?.ok_or("the peer has no gateway")?.url))
}

fn authority(url: &str) -> String {
    url.trim().trim_start_matches("http://").trim_end_matches('/').to_owned()
}

pub fn cpu_time_of(pids: &[u32]) -> Duration {
    pids.iter().copied().map(cpu_time).sum()
}

/// Waits until all data is on disk and these processes are idle.
pub async fn wait_until_idle(pids: &[u32]) {
    let started = Instant::now();
    let mut before = cpu_time_of(pids);
    while started.elapsed() < IDLE_DEADLINE {
        rustix::fs::sync();
        tokio::time::sleep(IDLE_TIME).await;
        let now = cpu_time_of(pids);
        if now.saturating_sub(before) < IDLE_TIME / 5 {
            return;
        }
        before = now;
    }
}

/// Runs `ipfs` and returns its output.
pub async fn ipfs(repository: &Path, arguments: &[&str]) -> Result<String, BenchError> {
    run(Command::new("ipfs").args(arguments).env("IPFS_PATH", repository)).await
}

pub async fn run(command: &mut Command) -> Result<String, BenchError> {
    let output = tokio::time::timeout(TIMEOUT, command.kill_on_drop(true).output()).await??;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    Err(format!("{:?}: {}", command.as_std(), String::from_utf8_lossy(&output.stderr).trim()).into())
}
