//! A cluster whose peers are in different places, joined by a [`Wan`]. They have the settings that `ctl init` writes.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use pinfold_common::security::identity::Identity;
use pinfold_test_support::wait::eventually;
use tempfile::TempDir;

use crate::cluster::programs;
use crate::content;
use crate::process::ProcessTree;
use crate::wan::{Host, Wan};

const COMMAND_DEADLINE: Duration = Duration::from_secs(300);

pub struct Sites {
    daemons: Vec<ProcessTree>,
    pub wan: Wan,
    folder: TempDir,
    secret: String,
}

impl Sites {
    /// The first peer is the leader. The lines begin without delay.
    pub async fn start(count: u8) -> Sites {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let secret = content::bytes(std::process::id().into(), 32).iter().map(|byte| format!("{byte:02x}")).collect();
        let mut sites = Sites { daemons: Vec::new(), wan: Wan::new(count), folder, secret };
        for site in 0..usize::from(count) {
            sites.join(site).await;
        }
        sites
    }

    async fn join(&mut self, site: usize) {
        self.ctl(site, &["init", "--ipfs", "embedded", "--offline"]).await.expect("a configuration");
        let mut daemon = tokio::process::Command::from(self.command(site));
        daemon.arg("daemon").env("CLUSTER_PEERNAME", format!("peer{site}")).env("CLUSTER_LOGGING_FORMAT", "nocolor");
        if site > 0 {
            daemon.args(["--bootstrap", &format!("/ip4/{}/tcp/9096/p2p/{}", self.host(0).address, self.id(0))]);
        }
        let log = std::fs::File::create(self.path(&format!("log{site}"))).expect("a log file");
        self.daemons.push(ProcessTree::spawn(daemon.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log)));
        eventually("the peer is ready", || async { self.ctl(site, &["health", "ready"]).await.ok() }).await;
    }

    pub fn host(&self, site: usize) -> &Host {
        &self.wan.hosts[site]
    }

    /// A path in the temporary folder, in which all commands run.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn log(&self, site: usize) -> String {
        std::fs::read_to_string(self.path(&format!("log{site}"))).unwrap_or_default()
    }

    /// How often the peers have seen a new leader, all together.
    pub fn leader_changes(&self) -> usize {
        (0..self.daemons.len()).map(|site| self.log(site).matches("the leader is now").count()).sum()
    }

    /// The size of the large blocks.
    pub fn stored_bytes(&self, site: usize) -> u64 {
        crate::stored::bytes_in(&self.path(&format!("peer{site}")))
    }

    fn id(&self, site: usize) -> String {
        Identity::load(&self.path(&format!("peer{site}"))).expect("an identity").peer_id.to_string()
    }

    fn command(&self, site: usize) -> std::process::Command {
        let mut command = self.host(site).command(programs().path("ctl").expect("ctl is built"));
        command.arg("--config").arg(self.path(&format!("peer{site}"))).env("CLUSTER_SECRET", &self.secret);
        command
    }

    /// Returns the output, or the error message.
    pub async fn ctl(&self, site: usize, arguments: &[&str]) -> Result<String, String> {
        self.output(self.command(site), arguments).await
    }

    pub async fn run(&self, site: usize, program: &str, arguments: &[&str]) -> Result<String, String> {
        self.output(self.host(site).command(program), arguments).await
    }

    async fn output(&self, command: std::process::Command, arguments: &[&str]) -> Result<String, String> {
        let mut command = tokio::process::Command::from(command);
        let running = command.args(arguments).current_dir(self.folder.path()).kill_on_drop(true).output();
        let output = tokio::time::timeout(COMMAND_DEADLINE, running).await;
        let output = output.map_err(|_| format!("{arguments:?} does not end"))?.map_err(|error| error.to_string())?;
        if !output.status.success() {
            return Err(format!("{arguments:?}: {}", String::from_utf8_lossy(&output.stderr)));
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Runs `add` or `pin add` on the first peer, for exactly these holders.
    pub async fn ctl_for(&self, holders: &[usize], arguments: &[&str]) -> Result<String, String> {
        let count = holders.len().to_string();
        let ids = holders.iter().map(|site| self.id(*site)).collect::<Vec<_>>().join(",");
        let options = ["--replication-min", &count, "--replication-max", &count, "--allocations", &ids];
        self.ctl(0, &[arguments, &options].concat()).await
    }

    /// Writes a file whose content follows from its name and size.
    pub fn write(&self, name: &str, bytes: usize) {
        let seed = name.bytes().fold(bytes as u64, |seed, byte| seed.wrapping_mul(1_000_003) ^ u64::from(byte));
        let path = self.path(name);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        std::fs::write(path, content::bytes(seed, bytes)).expect("a file");
    }
}

impl Drop for Sites {
    fn drop(&mut self) {
        if std::thread::panicking() {
            (0..self.daemons.len()).for_each(|site| eprintln!("--- peer{site}\n{}", self.log(site)));
        }
    }
}
