//! Runs a sample with `ctl up`. The peerset contains the addresses of the peers, so all samples have the same ports,
//! and only one of them runs at a time.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use ctl::local::ports::Ports;
use pinfold_test_support::wait::{Wait, eventually};
use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::content;
use pinfold_tests::process::ProcessTree;
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpListener;

use crate::compatibility::release::{Release, stdout_of};

/// With this offset, the ports are above those of all other tests, and above those of outgoing connections.
const PORT_OFFSET: u16 = 53_000;
/// Whoever listens on this port may use those of the samples.
const LOCK_PORT: u16 = 61_000;
/// The administrator, in the samples of releases that have users.
pub const USER: &str = "ann";

pub fn password() -> String {
    content::absent_cid(0).to_string()
}

pub fn ports(index: u16) -> Ports {
    Ports::of(index, PORT_OFFSET).unwrap()
}

/// Waits until no other test uses the ports of the samples. They are reserved until the listener is closed.
pub async fn reserve_ports() -> TcpListener {
    let wait = Wait::new("the ports of the samples").with_limit(5 * TIMEOUT);
    wait.until(|| TcpListener::bind(("127.0.0.1", LOCK_PORT))).await.unwrap()
}

pub struct LocalCluster {
    release: Release,
    up: ProcessTree,
    /// The file with everything that `ctl up` has printed.
    output: PathBuf,
    /// Whether the cluster has users, so that `ctl` must log in.
    pub has_users: bool,
}

impl LocalCluster {
    /// Starts the first `peers` peers, and waits until they are ready.
    pub async fn start(release: &Release, folder: &Path, peers: u16) -> LocalCluster {
        let output = folder.join("output");
        let file = File::create(&output).unwrap();
        let mut command = release.command("ctl", &["up", "--offline", "--folder", folder.to_str().unwrap()]);
        command.args(["--peers", &peers.to_string(), "--port-offset", &PORT_OFFSET.to_string()]);
        command.stdout(file.try_clone().unwrap()).stderr(file);
        let up = ProcessTree::spawn(&mut command);
        let mut cluster = LocalCluster { release: release.clone(), up, output, has_users: false };
        eventually("the start of ctl up", || {
            assert!(cluster.up.try_wait().unwrap().is_none(), "ctl up has ended");
            std::future::ready(cluster.output().contains(" ready after ").then_some(()))
        })
        .await;
        cluster
    }

    pub fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap_or_default()
    }

    /// Runs `ctl`, which must succeed, against the first peer, and returns its standard output.
    pub async fn ctl(&self, arguments: &[&str]) -> String {
        self.ctl_with_input(arguments, "").await
    }

    pub async fn ctl_with_input(&self, arguments: &[&str], input: &str) -> String {
        self.ctl_as(USER, arguments, input).await
    }

    /// All users have the same password.
    pub async fn ctl_as(&self, user: &str, arguments: &[&str], input: &str) -> String {
        let (host, credentials) = (format!("127.0.0.1:{}", ports(0).gateway), format!("{user}:{}", password()));
        let login: &[&str] = if self.has_users { &["--basic-auth", &credentials] } else { &[] };
        let all = [&["--host", &host], login, arguments].concat();
        stdout_of(arguments, self.release.output("ctl", &all, input).await)
    }

    pub async fn stop(mut self) {
        let pid = Pid::from_raw(self.up.id().unwrap().try_into().unwrap()).unwrap();
        kill_process(pid, Signal::INT).unwrap();
        assert!(tokio::time::timeout(TIMEOUT, self.up.wait()).await.expect("ctl up stops").unwrap().success());
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.output());
        }
    }
}
