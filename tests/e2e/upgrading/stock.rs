//! What the cluster has stored before its upgrade.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use pinfold_tests::cluster::{TestCluster, eventually};
use pinfold_tests::process::run;
use pinfold_tests::{content, stored};
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

const FOLDERS: u64 = 100;
const FILES_PER_FOLDER: u64 = 1000;
const LARGE_FILES: u64 = 2;
const LARGE_BYTES: usize = 200_000_000;
/// The pieces of a file whose pin has been removed.
const REMOVED: [u64; 2] = [1, 2];
/// Debug builds need minutes for this many files.
const DEADLINE: Duration = Duration::from_secs(1800);
const PASSWORD: &str = "long enough password";

/// Runs the `ctl` of one release as the administrator.
pub struct Operator<'a> {
    pub ctl: &'a Path,
    pub host: String,
}

impl Operator<'_> {
    /// The command must succeed. Returns its standard output.
    pub async fn run(&self, arguments: &[&str]) -> String {
        self.anonymously(&[&["--basic-auth", &format!("ann:{PASSWORD}")], arguments].concat()).await
    }

    async fn anonymously(&self, arguments: &[&str]) -> String {
        let mut command = Command::new(self.ctl);
        command.args(["--host", &self.host]).args(arguments).kill_on_drop(true);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // Only `user add` reads it.
        let _ = child.stdin.take().unwrap().write_all(PASSWORD.as_bytes()).await;
        let output = tokio::time::timeout(DEADLINE, child.wait_with_output()).await.expect("ctl ends").unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success(), "ctl {arguments:?}: {text}{}", String::from_utf8_lossy(&output.stderr));
        text.trim().to_owned()
    }
}

pub struct Stock {
    /// A token with the role `pin`.
    pub token: String,
    /// The CID of the folder with all files.
    pub root: String,
    folder: tempfile::TempDir,
    users: String,
    backup: String,
}

/// The path and the content of a small file.
pub fn small_file(number: u64) -> (String, Vec<u8>) {
    let number = number % (FOLDERS * FILES_PER_FOLDER);
    (format!("{}/{number}", number % FOLDERS), content::bytes(number, 1500))
}

impl Stock {
    pub async fn create(cluster: &TestCluster, operator: &Operator<'_>) -> Stock {
        operator.anonymously(&["user", "add", "ann"]).await;
        eventually("the first user", || async { (cluster.rest(0).get("/id").await.status == 401).then_some(()) }).await;
        operator.run(&["user", "add", "--role", "pin", "bob"]).await;
        let token = operator.run(&["token", "create", "--role", "pin", "--name", "load", "--expires-in", "30d"]).await;

        let folder = tempfile::tempdir().unwrap();
        let (files, removed) = (folder.path().join("files"), folder.path().join("removed"));
        (0..FOLDERS).for_each(|number| std::fs::create_dir_all(files.join(number.to_string())).unwrap());
        let large = (0..LARGE_FILES).map(|number| (format!("large{number}"), content::bytes(number, LARGE_BYTES)));
        for (path, data) in (0..FOLDERS * FILES_PER_FOLDER).map(small_file).chain(large) {
            std::fs::write(files.join(path), data).unwrap();
        }
        eprintln!("adding the files");
        let add = ["add", "-Q", "--wait"];
        let options = ["-r", "--replication-min=2", "--replication-max=2", files.to_str().unwrap()];
        let root = operator.run(&[&add[..], &options].concat()).await;
        std::fs::write(&removed, stored::file(&REMOVED)).unwrap();
        let cid = operator.run(&[&add[..], &stored::PIECE_ARGUMENTS, &[removed.to_str().unwrap()]].concat()).await;
        operator.run(&["pin", "rm", "--wait", &cid]).await;

        let backup: Value = serde_json::from_str(&operator.run(&["--enc", "json", "backup", "create"]).await).unwrap();
        let backup = backup["path"].as_str().unwrap().to_owned();
        Stock { token, root, folder, users: operator.run(&["user", "ls"]).await, backup }
    }

    /// `old` and `new` have the `ctl` of the two releases.
    pub async fn assert_is_whole(&self, cluster: &TestCluster, old: &Operator<'_>, new: &Operator<'_>) {
        assert_eq!(old.run(&["user", "ls"]).await, self.users);
        let mut export = Command::new(new.ctl.with_file_name("consensus-svc"));
        export.arg("--config").arg(&cluster.peer(0).folder).args(["state", "export", "--from", &self.backup]);
        let exported = export.output().await.unwrap();
        assert!(String::from_utf8_lossy(&exported.stdout).contains(&self.root), "{exported:?}");

        // A scrub waits for the conversion of the stores, and fails if it finds damage.
        eprintln!("scrubbing");
        new.run(&["ipfs", "scrub", "--wait"]).await;
        for peer in &cluster.cluster.peers {
            assert!(stored::has_all(peer, &REMOVED), "the upgrade has deleted garbage");
        }
        new.run(&["ipfs", "gc"]).await;
        eprintln!("reading the files");
        let copy = self.folder.path().join("copy");
        new.run(&["get", &self.root, "-o", copy.to_str().unwrap()]).await;
        run(std::process::Command::new("diff").arg("-rq").arg(copy).arg(self.folder.path().join("files")));
        let verified = new.run(&["pin", "verify", &self.root]).await;
        assert!(verified.contains("Complete copies: 2 of 2") && !verified.contains("repaired"), "{verified}");
    }
}
