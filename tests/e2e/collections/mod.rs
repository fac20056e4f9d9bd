//! Large folders that are added, added again, searched and verified.

mod backups;
mod disks;
mod finding;
mod getting_back;
mod guide;
mod late_index;
mod meaning;
mod offers;
mod resuming;
mod uploads;
mod versions;

use std::path::{Path, PathBuf};
use std::process::Stdio;

use pinfold_test_support::wait::{eventually, record_reply};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::tcp_line::TcpLine;
use pinfold_tests::{content, stored};
use tokio::process::Command;

const MB: u64 = 1_000_000;

/// A user with a folder of their own, whose `ctl` reaches the first peer over a line that counts and breaks.
struct Keeper {
    folder: tempfile::TempDir,
    line: TcpLine,
    login: Option<String>,
}

#[derive(Debug)]
struct Ran {
    code: i32,
    out: String,
    errors: String,
    sent_bytes: u64,
}

impl Keeper {
    async fn new(cluster: &TestCluster) -> Keeper {
        Keeper { folder: tempfile::tempdir().unwrap(), line: TcpLine::to(&cluster.peer(0).api).await, login: None }
    }

    async fn named(cluster: &TestCluster, user: &str) -> Keeper {
        Keeper { login: Some(format!("{user}:{user}-password")), ..Keeper::new(cluster).await }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn write(&self, name: &str, data: impl AsRef<[u8]>) {
        std::fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        std::fs::write(self.path(name), data).unwrap();
    }

    /// Fills a folder with files of one megabyte.
    fn fill(&self, folder: &str, seeds: std::ops::Range<u64>) {
        seeds.for_each(|seed| self.write(&format!("{folder}/{seed:03}"), content::bytes(seed, MB as usize)));
    }

    /// Runs a line of a shell script, in which `ctl` is the program under test.
    fn shell(&self, line: &str) -> Command {
        let programs = TestCluster::ctl().parent().map(Path::to_owned).unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", &format!("PATH={}:$PATH; {line}", programs.display())]).current_dir(self.folder.path());
        command.env("PINFOLD_HOST", &self.line.address).env("XDG_CACHE_HOME", self.path("cache"));
        command.envs(self.login.iter().map(|login| ("CLUSTER_CREDENTIALS", login)));
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    async fn run(&self, line: &str) -> Ran {
        let before = self.line.sent_bytes();
        let output = tokio::time::timeout(2 * TIMEOUT, self.shell(line).output()).await.expect(line).unwrap();
        record_reply(format_args!("{line}"), &[&output.stdout[..], &output.stderr].concat());
        Ran {
            code: output.status.code().unwrap(),
            out: String::from_utf8_lossy(&output.stdout).trim_end().to_owned(),
            errors: String::from_utf8_lossy(&output.stderr).into_owned(),
            sent_bytes: self.line.sent_bytes() - before,
        }
    }

    async fn ok(&self, line: &str) -> Ran {
        let ran = self.run(line).await;
        assert_eq!(ran.code, 0, "{line}: {ran:?}");
        ran
    }

    async fn fails(&self, line: &str, why: &str) {
        let ran = self.run(line).await;
        assert!(matches!(ran.code, 1 | 2) && (ran.errors.contains(why) || ran.out.contains(why)), "{line}: {ran:?}");
    }

    /// Kills a command when it has sent so much, and a peer has stored nearly all of it.
    async fn interrupt(&self, cluster: &TestCluster, line: &str, bytes: u64) {
        self.line.stop_after(bytes);
        let mut running = self.shell(&format!("exec {line}")).stdout(Stdio::null()).spawn().unwrap();
        self.line.until_stopped().await;
        let has_stored = |peer| stored::bytes_of_blocks(cluster.peer(peer)) >= bytes - 4 * MB;
        eventually("the blocks that were sent", || async { (0..cluster.len()).any(has_stored).then_some(()) }).await;
        running.kill().await.unwrap();
        self.line.reset();
    }

    async fn assert_reads_back(&self, cid: &str, folder: &str) {
        self.ok(&format!("rm -rf saved; ctl get {cid} -o saved && diff -r saved {folder}")).await;
    }
}
