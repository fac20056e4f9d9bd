//! Creates and runs peers of the real IPFS Cluster.

use std::path::{Path, PathBuf};

use ctl::local::ports::Ports;
use pinfold_common::files::{PRIVATE, write_atomically};
use pinfold_common::security::identity::Identity;
use pinfold_test_support::wait::{Wait, eventually};
use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::rest::Rest;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::process::{Child, Command};

const PROGRAM: &str = "ipfs-cluster-service";
/// The line that a peer logs when it has finished starting.
const READY: &str = "IPFS Cluster is READY";

/// The configuration and data of an IPFS Cluster peer, which may be running or stopped.
pub struct Original {
    pub folder: PathBuf,
    pub ports: Ports,
}

/// A running IPFS Cluster peer. Dropping the value kills its process.
pub struct Running {
    process: Child,
    log: PathBuf,
}

impl Original {
    /// Creates a peer that uses the IPFS node at `node`.
    pub async fn create(folder: PathBuf, consensus: &str, secret: &str, node: &str) -> Original {
        let mut init = Command::new(PROGRAM);
        init.arg("--config").arg(&folder).args(["init", "--consensus", consensus]).env("CLUSTER_SECRET", secret);
        let output = init.output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
        let ports = Ports::free().unwrap();
        let tcp = |port: u16| json!(format!("/ip4/127.0.0.1/tcp/{port}"));
        let path = folder.join("service.json");
        let mut settings: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        let cluster = &mut settings["cluster"];
        cluster["listen_multiaddress"] = json!([tcp(ports.consensus)]);
        cluster["mdns_interval"] = json!("0s");
        // Exchange metrics often, so that all peers soon know each other.
        cluster["monitor_ping_interval"] = json!("1s");
        if consensus == "crdt" {
            settings["consensus"]["crdt"]["rebroadcast_interval"] = json!("1s");
        }
        let apis = settings["api"].as_object_mut().unwrap();
        apis.retain(|name, _| name == "restapi");
        apis["restapi"]["http_listen_multiaddress"] = tcp(ports.gateway);
        settings["ipfs_connector"]["ipfshttp"]["node_multiaddress"] = json!(node);
        write_atomically(&path, settings.to_string().as_bytes(), PRIVATE).unwrap();
        Original { folder, ports }
    }

    pub fn address(&self) -> String {
        let peer = Identity::load(&self.folder).unwrap().peer_id;
        format!("/ip4/127.0.0.1/tcp/{}/p2p/{peer}", self.ports.consensus)
    }

    pub fn rest(&self) -> Rest {
        Rest::new(&format!("127.0.0.1:{}", self.ports.gateway))
    }

    /// Starts the peer, and waits until it is ready. Its API responds earlier, but IPFS Cluster 1.1.6 can deadlock if it
    /// is stopped before it is ready.
    pub async fn start(&self, bootstrap: Option<&str>) -> Running {
        let log = std::fs::File::create(log_of(&self.folder)).unwrap();
        let mut daemon = Command::new(PROGRAM);
        daemon.arg("--config").arg(&self.folder).arg("daemon").kill_on_drop(true);
        daemon.stdout(log.try_clone().unwrap()).stderr(log);
        if let Some(member) = bootstrap {
            daemon.args(["--bootstrap", member]);
        }
        let running = Running { process: daemon.spawn().unwrap(), log: log_of(&self.folder) };
        let ready = Wait::new("IPFS Cluster is ready").until(|| async { running.output().contains(READY) }).await;
        ready.unwrap_or_else(|failure| panic!("{failure}\n{}", running.output()));
        eventually("IPFS Cluster answers", || async { self.rest().send("GET /id").await.ok() }).await;
        running
    }
}

/// Returns the path of the log file. It is not in the peer's folder, because a migration moves all files in this
/// folder.
fn log_of(folder: &Path) -> PathBuf {
    folder.with_extension("log")
}

impl Running {
    fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap()).into_owned()
    }

    /// Stops the peer cleanly.
    pub async fn stop(mut self) {
        let pid = Pid::from_raw(self.process.id().unwrap().try_into().unwrap()).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
        let ended = tokio::time::timeout(TIMEOUT, self.process.wait()).await;
        ended.unwrap_or_else(|_| panic!("IPFS Cluster does not stop:\n{}", self.output())).unwrap();
    }

    pub async fn kill(mut self) {
        self.process.kill().await.unwrap();
    }
}
