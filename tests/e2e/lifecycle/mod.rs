//! Tests what operators do when machines come and go. `tests/deploy/events.sh` runs the runbook on the package.

mod addresses;
mod advice;
mod founding;
mod local_peer;
mod replacing;
mod restoring;
mod returning;
mod several_disks;

use std::path::{Path, PathBuf};
use std::process::Stdio;

use pinfold_common::formats::json::AddedJson;
use pinfold_common::security::identity::Identity;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::process::{self, ProcessTree};
use pinfold_tests::stored::{self, AS_PIECES};
use serde_json::Value;

use crate::daemon::free_addresses;

async fn start(peers: u16) -> TestCluster {
    let retries = vec![("ipfs_connector.ipfshttp.pin_timeout", serde_json::json!("5s"))];
    crate::repin::start(peers, [crate::repin::settings("10m"), retries].concat()).await
}

/// Runs `ctl` on the machine of the peer in this folder, and returns its exit code and all of its output.
async fn ctl(folder: &Path, arguments: &[&str]) -> (i32, String) {
    let output = crate::daemon::ctl(folder, arguments, &[]).stdin(Stdio::null()).output().await.unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

async fn ctl_prints(folder: &Path, arguments: &[&str]) -> String {
    let (code, output) = ctl(folder, arguments).await;
    assert_eq!(code, 0, "ctl {arguments:?}: {output}");
    output
}

/// An invitation from the first peer.
async fn invite(cluster: &TestCluster, options: &[&str]) -> String {
    let output = ctl_prints(&cluster.peer(0).folder, &[&["peers", "invite"], options].concat()).await;
    output.split_whitespace().find(|word| word.starts_with("pinfold-invite-")).unwrap().to_owned()
}

/// Uploads a file that only these peers hold, and waits for its copies.
async fn upload_to(cluster: &TestCluster, holders: &[usize], piece: u64) -> String {
    let ids: Vec<String> = holders.iter().map(|at| cluster.peer(*at).peer_id.to_string()).collect();
    let query =
        format!("{AS_PIECES}&replication-min={0}&replication-max={0}&user-allocations={1}", ids.len(), ids.join(","));
    let answer = cluster.rest(0).add(&query, "file", &stored::file(&[piece])).await;
    let cid = answer.lines::<AddedJson>().pop().unwrap().cid.unwrap();
    crate::pinning::settled(cluster, 0, &cid, holders.len()).await;
    cid
}

/// Waits until `ctl` prints this text on the machine of a peer.
async fn wait_for_text(folder: &Path, arguments: &[&str], text: &str) {
    eventually(text, || async { progress(ctl(folder, arguments).await.1).contains(text).then_some(()) }).await;
}

async fn wait_until_ready(folder: &Path) {
    eventually("a ready peer", || async { (progress(ctl(folder, &["health", "ready"]).await).0 == 0).then_some(()) })
        .await;
}

async fn wait_until_pinned(cluster: &TestCluster, cid: &str, peer: &str) {
    eventually("the copy", || async {
        let status: Value = cluster.rest(0).get(&format!("/pins/{cid}")).await.json();
        (progress(status["peer_map"][peer]["status"].to_string()) == "\"pinned\"").then_some(())
    })
    .await;
}

fn copy_folder(from: &Path, to: &Path) {
    process::run(std::process::Command::new("cp").arg("-a").arg(from).arg(to));
}

/// A machine outside of the test's cluster, with ports of its own.
struct Machine {
    folder: PathBuf,
    _outer: tempfile::TempDir,
}

impl Machine {
    fn new() -> Machine {
        let outer = tempfile::tempdir().unwrap();
        Machine { folder: outer.path().join("peer"), _outer: outer }
    }

    async fn init(options: &[&str]) -> Machine {
        let machine = Machine::new();
        let arguments = [&["init", "--ipfs", "embedded", "--offline"], options].concat();
        let variables: Vec<_> = free_addresses().collect();
        let output = crate::daemon::ctl(&machine.folder, &arguments, &variables).output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
        machine
    }

    fn id(&self) -> String {
        Identity::load(&self.folder).unwrap().peer_id.to_string()
    }

    fn start(&self) -> ProcessTree {
        daemon(&self.folder, &[])
    }
}

fn daemon(folder: &Path, variables: &[(String, String)]) -> ProcessTree {
    ProcessTree::spawn(crate::daemon::ctl(folder, &["daemon"], variables).stdin(Stdio::null()))
}
