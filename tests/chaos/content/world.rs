//! A cluster with users, as the content model sees it: through the public APIs, and the files on its disks.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use ctl::local::cluster::Ipfs;
use pinfold_common::formats::json::PinJson;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::{Reply, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::clock::ShiftableClocks;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::rest::PinStatus;
use serde_json::json;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::history::User;

const PEERS: u16 = 4;
/// The administrator, for `ctl` and as an `Authorization` header.
const ANN: (&str, &str) = ("ann:ann-password", "Basic YW5uOmFubi1wYXNzd29yZA==");
/// Timeout for removing a peer. A removal never ends if the peer is the only holder of a damaged pin.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(40);

/// The extension of the folder with the content of a disk that is not mounted.
const UNMOUNTED: &str = "unmounted";

pub struct World {
    pub cluster: TestCluster,
    pub members: Vec<usize>,
    /// The peer that has been killed, or that lacks its disk.
    pub dead: Option<usize>,
    pub drained: Option<usize>,
    pub retention: Duration,
    /// The folder with the target of backups, and with the disks of the embedded nodes.
    outside: TempDir,
    _clocks: ShiftableClocks,
}

impl World {
    pub async fn start(ipfs: Ipfs, retention: Duration) -> World {
        let settings = vec![
            ("consensus.raft.election_timeout", json!("2s")),
            ("cluster.monitor_ping_interval", json!("1s")),
            ("monitor.pubsubmon.check_interval", json!("1s")),
            ("repin.grace", json!("8s")),
            ("pin_tracker.stateless.first_retry_delay", json!("1s")),
            ("pin_tracker.stateless.last_retry_delay", json!("4s")),
            ("ipfs_connector.ipfshttp.connect_swarms_delay", json!("1s")),
            ("ipfs_connector.ipfshttp.pin_timeout", json!("5s")),
            ("ipfs.embedded.retention", json!(format!("{}s", retention.as_secs()))),
        ];
        let outside = tempfile::tempdir().unwrap();
        let mount = |folder: &Path| {
            for name in (0..PEERS).map(|peer| format!("peer{peer}")) {
                let disk = outside.path().join(&name);
                fs::create_dir(&disk).unwrap();
                fs::create_dir(folder.join(&name)).unwrap();
                std::os::unix::fs::symlink(disk, folder.join(&name).join("ipfs")).unwrap();
            }
        };
        let clocks = ShiftableClocks::compile();
        let cluster = TestCluster::start_prepared(PEERS, ipfs, settings, clocks.programs(), mount).await;
        let members = (0..usize::from(PEERS)).collect();
        let world = World { cluster, members, dead: None, drained: None, retention, outside, _clocks: clocks };
        for (name, role) in [("ann", "admin"), ("bob", "pin"), ("eve", "pin")] {
            let mut adding = world.command(&["user", "add", "--role", role, name]);
            let mut adding = adding.stdin(Stdio::piped()).spawn().unwrap();
            adding.stdin.take().unwrap().write_all(format!("{name}-password\n").as_bytes()).await.unwrap();
            assert!(tokio::time::timeout(TIMEOUT, adding.wait()).await.unwrap().unwrap().success());
        }
        for at in world.running() {
            let knows = || async { world.send(at, Some(User::Eve), Request::line("GET /id")).await };
            eventually("the users", knows).await;
        }
        world
    }

    pub fn running(&self) -> Vec<usize> {
        self.members.iter().copied().filter(|peer| Some(*peer) != self.dead).collect()
    }

    /// The peer to ask if it does not matter which.
    pub fn any(&self) -> usize {
        self.running()[0]
    }

    /// Sends a request as a user or as the administrator, to the REST API or to the IPFS proxy. Returns the reply if the
    /// request has succeeded.
    pub async fn send(&self, at: usize, user: Option<User>, request: Request) -> Option<Reply> {
        let authorization = match user {
            None => ANN.1,
            Some(User::Bob) => "Basic Ym9iOmJvYi1wYXNzd29yZA==",
            Some(User::Eve) => "Basic ZXZlOmV2ZS1wYXNzd29yZA==",
        };
        let section = if request.target.starts_with("/api/v0/") { "api.ipfsproxy" } else { "api.restapi" };
        let reply = request.header("Authorization", authorization).send(&self.cluster.port(at, section)).await.ok()?;
        let has_succeeded = reply.status < 300 && reply.trailer("X-Stream-Error").iter().all(|error| error.is_empty());
        if !has_succeeded {
            eprintln!("  {} {} {:?}", reply.status, reply.text().trim(), reply.trailer("X-Stream-Error"));
        }
        has_succeeded.then_some(reply)
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(TestCluster::ctl());
        command.args(["--host", &self.cluster.peer(self.any()).api, "--basic-auth", ANN.0]).args(arguments);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }

    /// Runs `ctl` as the administrator. Returns whether it has succeeded, and its standard output.
    pub async fn ctl(&self, arguments: &[&str]) -> (bool, Vec<u8>) {
        let output = tokio::time::timeout(REMOVAL_TIMEOUT, self.command(arguments).output()).await;
        output.map(Result::unwrap).map_or((false, Vec::new()), |output| (output.status.success(), output.stdout))
    }

    /// Runs `ctl` as the administrator. Returns its standard error, as an error if it has failed.
    pub async fn try_ctl(&self, arguments: &[&str]) -> Result<String, String> {
        let output = tokio::time::timeout(TIMEOUT, self.command(arguments).output()).await;
        let output = output.expect("ctl ends in time").unwrap();
        let errors = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        if !errors.is_empty() {
            eprintln!("  {errors}");
        }
        if output.status.success() { Ok(errors) } else { Err(errors) }
    }

    fn id(&self, peer: usize) -> String {
        self.cluster.peer(peer).peer_id.to_string()
    }

    /// The allocated peers that report a copy of a CID.
    pub async fn holders(&self, cid: &str) -> Vec<usize> {
        let get = async |path: &str| self.send(self.any(), None, Request::new("GET", &format!("/{path}/{cid}"))).await;
        let (Some(status), Some(pin)) = (get("pins").await, get("allocations").await) else { return Vec::new() };
        let (status, allocations) =
            (status.parse::<PinStatus>(), pin.parse::<PinJson>().allocations.unwrap_or_default());
        let holds = |id: String| {
            (allocations.is_empty() || allocations.contains(&id))
                && status.peer_map.get(&id).is_some_and(|copy| copy.status == "pinned")
        };
        self.members.iter().copied().filter(|peer| holds(self.id(*peer))).collect()
    }

    pub async fn collect(&self) -> bool {
        self.send(self.any(), None, Request::line("POST /ipfs/gc")).await.is_some()
    }

    pub async fn kill(&mut self, peer: usize) {
        self.cluster.peer(peer).kill().await;
        if let Some(kubo) = self.cluster.cluster.kubos.get(peer) {
            kubo.kill().await;
        }
        self.dead = Some(peer);
        self.cluster.leader(&self.running()).await;
    }

    pub fn target(&self) -> String {
        self.outside.path().join("backups").to_str().unwrap().to_owned()
    }

    fn disk(&self, peer: usize) -> PathBuf {
        self.outside.path().join(format!("peer{peer}"))
    }

    /// Restarts the connector of a peer with an empty folder in the place of its blocks. Returns false if it has none.
    pub async fn unmount(&mut self, peer: usize) -> bool {
        let disk = self.disk(peer);
        if !fs::read_dir(disk.join("packs")).is_ok_and(|mut entries| entries.next().is_some()) {
            return false;
        }
        let connector = self.cluster.peer(peer).service(ServiceKind::Connector).unwrap();
        connector.stop().await;
        fs::rename(&disk, disk.with_extension(UNMOUNTED)).unwrap();
        fs::create_dir(&disk).unwrap();
        connector.resume().await;
        self.dead = Some(peer);
        true
    }

    pub async fn revive(&mut self) {
        let Some(peer) = self.dead.take() else { return };
        let disk = self.disk(peer);
        if disk.with_extension(UNMOUNTED).exists() {
            fs::rename(disk.with_extension(UNMOUNTED), disk).expect("the peer has left its mount point empty");
        } else {
            if let Some(kubo) = self.cluster.cluster.kubos.get(peer) {
                kubo.resume().await;
            }
            self.cluster.peer(peer).resume().await;
        }
        self.cluster.peer(peer).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    }

    pub async fn drain(&mut self, peer: usize) {
        self.drained = Some(peer);
        self.ctl(&["peers", "drain", &self.id(peer)]).await;
    }

    pub async fn undrain(&mut self) {
        let Some(peer) = self.drained.take() else { return };
        let id = self.id(peer);
        eventually("the end of the drain", || async { self.ctl(&["peers", "undrain", &id]).await.0.then_some(()) })
            .await;
    }

    /// Removes a peer without force, and returns whether it is gone. Otherwise, cancels the removal.
    pub async fn remove(&mut self, peer: usize) -> bool {
        let id = self.id(peer);
        self.members.retain(|member| *member != peer);
        if !self.ctl(&["peers", "rm", &id]).await.0 && self.ctl(&["peers", "undrain", &id]).await.0 {
            self.members.push(peer);
            return false;
        }
        self.cluster.peer(peer).kill().await;
        if let Some(kubo) = self.cluster.cluster.kubos.get(peer) {
            kubo.kill().await;
        }
        self.cluster.leader(&self.running()).await;
        true
    }
}

/// Returns whether the condition holds before the deadline.
pub async fn holds_by(deadline: Instant, condition: impl AsyncFn() -> bool) -> bool {
    while !condition().await {
        if Instant::now() > deadline {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    true
}
