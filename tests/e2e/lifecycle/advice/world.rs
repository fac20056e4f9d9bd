//! Three machines with data disks, and what can happen to them.

use std::path::Path;
use std::time::Duration;

use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::process::ProcessTree;

use crate::daemon::stop;
use crate::lifecycle::{Machine, ctl, ctl_prints, wait_until_ready};

const FILES: usize = 6;
const FILE_BYTES: usize = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Running,
    Stopped,
    LostSystemDisk,
    LostAllDisks,
}

pub struct Host {
    pub name: String,
    pub is_witness: bool,
    pub fate: Fate,
    machine: Machine,
    disk: Machine,
    process: Option<ProcessTree>,
}

impl Host {
    pub fn folder(&self) -> &Path {
        &self.machine.folder
    }

    pub fn start(&mut self) {
        self.process = Some(self.machine.start());
        self.fate = Fate::Running;
    }

    pub async fn stop(&mut self) {
        stop(self.process.take().unwrap()).await;
    }

    /// Sets up a new system, and starts its peer. The data disk is mounted only `with_old_disk`.
    pub async fn install(&mut self, invitation: Option<&str>, with_old_disk: bool) {
        self.process = None;
        let new_disk = Machine::new();
        if with_old_disk && self.disk.folder.exists() && self.fate != Fate::LostAllDisks {
            std::fs::rename(&self.disk.folder, &new_disk.folder).unwrap();
        }
        let old_disk = std::mem::replace(&mut self.disk, new_disk);
        let mut options = vec![format!("--data={}", self.disk.folder.display())];
        options.extend(["peername", "machine"].map(|key| format!("--set=cluster.{key}={}", self.name)));
        options.extend(crate::repin::settings("10m").iter().map(|(key, value)| format!("--set={key}={value}")));
        options.push(invitation.map_or("--replication=2".to_owned(), |invitation| format!("--join={invitation}")));
        options.extend(self.is_witness.then(|| "--witness".to_owned()));
        self.machine = Machine::init(&options.iter().map(String::as_str).collect::<Vec<_>>()).await;
        drop(old_disk);
        self.start();
    }
}

pub struct World {
    pub hosts: Vec<Host>,
    /// The host with the only copy of the first file.
    keeper: usize,
    files: Vec<(String, String)>,
}

impl World {
    pub async fn start(has_witness: bool, keeper: usize) -> World {
        eprintln!("witness: {has_witness}; host{keeper} has an only copy");
        let mut world = World { hosts: Vec::new(), keeper, files: Vec::new() };
        for at in 0..3 {
            let mut host = Host {
                name: format!("host{at}"),
                is_witness: has_witness && at == 2,
                fate: Fate::Running,
                machine: Machine::new(),
                disk: Machine::new(),
                process: None,
            };
            let invitation = if at == 0 { None } else { Some(world.invite(&[]).await.0) };
            host.install(invitation.as_deref(), false).await;
            wait_until_ready(host.folder()).await;
            world.hosts.push(host);
        }
        crate::lifecycle::wait_for_text(world.desk(), &["health"], "All is well").await;
        for number in 0..FILES {
            let text = number.to_string() + &letters(number as u64);
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, &text).unwrap();
            let mut arguments = vec!["add", "-Q", "--wait", file.path().to_str().unwrap()];
            if number == 0 {
                arguments.extend(["--replication=1", "--allocations", &world.hosts[keeper].name]);
            }
            let output = ctl_prints(world.desk(), &arguments).await;
            world.files.push((output.lines().next().unwrap().to_owned(), text));
        }
        world
    }

    /// The folder of the peer at which the operator works.
    pub fn desk(&self) -> &Path {
        self.hosts.iter().find(|host| host.fate == Fate::Running && !host.is_witness).unwrap().folder()
    }

    /// Returns the invitation, and all that was printed.
    pub async fn invite(&self, options: &[&str]) -> (String, String) {
        let output = ctl_prints(self.desk(), &[&["peers", "invite"], options].concat()).await;
        (output.split_whitespace().find(|word| word.starts_with("pinfold-invite-")).unwrap().to_owned(), output)
    }

    /// Makes a peer nearly full or full.
    pub async fn fill(&mut self, at: usize) {
        let limit = FILE_BYTES * if self.hosts[2].is_witness { 6 } else { 4 };
        eprintln!("host{at} gets room for {limit} bytes");
        self.set_limit(at, limit).await;
    }

    pub async fn set_limit(&mut self, at: usize, bytes: usize) {
        let host = &mut self.hosts[at];
        ctl_prints(host.folder(), &["config", "set", "ipfs.embedded.storage_max_bytes", &bytes.to_string()]).await;
        host.stop().await;
        host.start();
        wait_until_ready(host.folder()).await;
    }

    /// Does nothing if no storing peer would run afterwards. Loses no disk that may have the last copy of a file.
    pub fn fail(&mut self, at: usize, mut fate: Fate) {
        let stores = |host: &&Host| host.fate == Fate::Running && !host.is_witness;
        let is_last = !self.hosts[at].is_witness && self.hosts.iter().filter(stores).count() == 1;
        if is_last || self.hosts[at].fate != Fate::Running {
            return;
        }
        if fate == Fate::LostAllDisks && (at == self.keeper || self.hosts.iter().any(|host| host.fate == fate)) {
            fate = Fate::LostSystemDisk;
        }
        eprintln!("host{at}: {fate:?}");
        (self.hosts[at].process, self.hosts[at].fate) = (None, fate);
    }

    /// Runs a command, and interrupts it if it takes long.
    pub async fn try_to(&self, arguments: &[&str]) {
        let outcome = tokio::time::timeout(Duration::from_secs(4), ctl(self.desk(), arguments)).await;
        eprintln!("ctl {arguments:?}: exit code {:?}", outcome.map(|(code, _)| code));
    }

    pub async fn check_content(&self) {
        ctl_prints(self.desk(), &["ipfs", "gc"]).await;
        for (cid, text) in &self.files {
            eventually(cid, || async { progress(ctl(self.desk(), &["cat", cid]).await.1 == *text).then_some(()) })
                .await;
        }
    }
}

fn letters(seed: u64) -> String {
    pinfold_tests::content::bytes(seed, FILE_BYTES).into_iter().map(|byte| char::from(b'a' + byte % 26)).collect()
}
