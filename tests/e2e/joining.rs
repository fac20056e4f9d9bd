//! Tests `ctl peers invite`, and the commands with which a new machine uses the invitation.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use pinfold_common::config::{Args, File};
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::process::ProcessTree;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::daemon::{free_addresses, stop};

/// A `ctl` command on a new machine. `folder` is the folder of its peer.
fn ctl(folder: &Path) -> Command {
    let mut command = Command::new(TestCluster::ctl());
    command.env("IPFS_CLUSTER_PATH", folder).env("CLUSTER_IPFS_ROUTERS", "").stdin(Stdio::null());
    command.kill_on_drop(true);
    command
}

/// A further peer that has joined with `ctl join`. Dropping it kills the peer.
pub struct Joined {
    _processes: ProcessTree,
    _folder: tempfile::TempDir,
    pub folder: PathBuf,
    pub id: String,
}

/// Lets a new machine join, with these arguments of `ctl join`.
pub async fn join(cluster: &TestCluster, arguments: &[&str]) -> Joined {
    join_with_variables(cluster, arguments, Vec::new()).await
}

pub async fn join_with_variables(cluster: &TestCluster, arguments: &[&str], variables: Vec<(&str, String)>) -> Joined {
    let command =
        cluster.ctl_prints(0, &["--config", cluster.peer(0).folder.to_str().unwrap(), "peers", "invite"]).await;
    let outer = tempfile::tempdir().unwrap();
    let folder = outer.path().join("peer");
    let mut join = ctl(&folder);
    join.args(command.split_whitespace().skip(1))
        .arg("--offline")
        .args(arguments)
        .envs(free_addresses())
        .envs(variables);
    let processes = ProcessTree::spawn(&mut join);
    wait_for_peers(cluster, cluster.len() + 1).await;
    let id = pinfold_common::security::identity::Identity::load(&folder).unwrap().peer_id.to_string();
    Joined { _processes: processes, _folder: outer, folder, id }
}

fn configuration(folder: &Path) -> File {
    File::load(&Args { folder: Some(folder.to_owned()), ..Args::default() }).unwrap()
}

async fn wait_for_peers(cluster: &TestCluster, count: usize) {
    let seen = format!("Sees {} other peers", count - 1);
    eventually(&format!("a cluster of {count} peers"), || async {
        (progress(cluster.ctl_prints(0, &["peers", "ls"]).await.matches(&seen).count()) == count).then_some(())
    })
    .await;
}

// guarantees: F6
#[tokio::test(flavor = "multi_thread")]
async fn a_new_machine_joins_with_the_command_that_a_member_prints() {
    let cluster = TestCluster::start(1).await;
    let member = cluster.peer(0);
    let invite = ["--config", member.folder.to_str().unwrap(), "peers", "invite"];
    let (code, command, notes) = cluster.run_ctl(0, &invite).await;
    assert_eq!(code, 0, "{command}{notes}");
    assert!(notes.contains("Treat it like a password") && notes.contains("Warning: other machines"), "{notes}");

    let outer = tempfile::tempdir().unwrap();
    let (second, third) = (outer.path().join("second"), outer.path().join("third"));
    let words: Vec<&str> = command.split_whitespace().collect();
    assert_eq!(words[..4], ["ctl", "join", "--ipfs", "embedded"], "{command}");
    let joined = ProcessTree::spawn(ctl(&second).args(&words[1..]).envs(free_addresses()));
    wait_for_peers(&cluster, 2).await;
    let arguments = std::fs::read_to_string(format!("/proc/{}/cmdline", joined.id().unwrap())).unwrap();
    assert!(arguments.contains("daemon") && !arguments.contains(words[4]), "other users can see this: {arguments}");
    let file = configuration(&second);
    assert_eq!(file.secret().unwrap(), configuration(&member.folder).secret().unwrap());
    assert_eq!(file.int("cluster.replication_factor_min").unwrap(), 1, "the factors are those of the cluster");
    stop(joined).await;

    // `ctl init` can read the invitation from standard input. It saves the addresses, so the peer can later be started
    // without environment variables.
    let variables: Vec<_> = free_addresses().collect();
    let mut init = ctl(&third);
    init.args(["init", "--ipfs", "embedded", "--join", "-"]).envs(variables.clone()).stdin(Stdio::piped());
    let mut init = init.spawn().unwrap();
    init.stdin.take().unwrap().write_all(command.as_bytes()).await.unwrap();
    assert!(init.wait().await.unwrap().success());
    let again = ProcessTree::spawn(ctl(&second).args(&words[1..]));
    let started = ProcessTree::spawn(ctl(&third).arg("daemon"));
    wait_for_peers(&cluster, 3).await;
    stop(started).await;
    stop(again).await;
}

#[tokio::test]
async fn a_damaged_invitation_creates_no_peer() {
    let outer = tempfile::tempdir().unwrap();
    let folder = outer.path().join("peer");
    for invitation in ["nonsense", "pinfold-invite-", "pinfold-invite-AAAAAAAA", &"pinfold-invite-".repeat(5000)] {
        let output = ctl(&folder).args(["join", "--ipfs", "embedded", invitation]).output().await.unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && errors.contains("ctl peers invite"), "{invitation:.30}: {errors}");
        assert!(!folder.exists());
    }
}

/// While the cluster has no users, every program on the machine can use the API. The API must not give the cluster
/// secret to these programs.
// guarantees: F6
#[tokio::test(flavor = "multi_thread")]
async fn only_administrators_and_the_owner_of_the_folder_can_invite_peers() {
    let cluster = TestCluster::start(1).await;
    let elsewhere = tempfile::tempdir().unwrap();
    let invite = async |more: &[&str]| {
        let arguments = [&["--config", elsewhere.path().to_str().unwrap(), "peers", "invite"], more].concat();
        cluster.run_ctl(0, &arguments).await
    };
    let (code, out, err) = invite(&[]).await;
    assert!(code == 1 && !out.contains("pinfold-invite-") && err.contains("`ctl user add`"), "{code} {out}{err}");

    let mut add = ctl(elsewhere.path());
    add.args(["--host", &cluster.peer(0).api, "user", "add", "ann"]).stdin(Stdio::piped());
    let mut add = add.spawn().unwrap();
    add.stdin.take().unwrap().write_all(b"ann-password\n").await.unwrap();
    assert!(add.wait().await.unwrap().success());
    let credentials = ["--basic-auth", "ann:ann-password"];
    eventually("the API knows Ann", || async { (invite(&credentials).await.0 == 0).then_some(()) }).await;
    assert!(invite(&credentials).await.1.contains("ctl join --ipfs embedded pinfold-invite-"));
    let token = cluster.ctl_prints(0, &[&credentials[..], &["token", "create", "--role", "pin"]].concat()).await;
    let (code, _, errors) = invite(&["--token", token.trim()]).await;
    assert!(code == 2 && errors.contains("needs the role admin"), "{code} {errors}");
}

#[tokio::test]
async fn a_configuration_is_not_replaced_without_a_confirmation() {
    let folder = tempfile::tempdir().unwrap();
    let init = async |answer: &str| {
        let mut init = ctl(folder.path());
        let mut init = init.arg("init").stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        init.stdin.take().unwrap().write_all(answer.as_bytes()).await.unwrap();
        let output = init.wait_with_output().await.unwrap();
        let secret = configuration(folder.path()).secret().unwrap().to_hex();
        (output.status.code(), String::from_utf8(output.stderr).unwrap(), secret)
    };
    let (_, _, first) = init("").await;
    let (code, message, secret) = init("").await;
    assert!(code == Some(1) && message.contains("--force") && secret == first, "{code:?} {message}");
    let (code, message, secret) = init("n\n").await;
    assert!(code == Some(0) && message.contains("nothing was changed") && secret == first, "{code:?} {message}");
    assert_ne!(init("y\n").await.2, first);
}
