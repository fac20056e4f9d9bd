//! Tests `ctl` when it is called by the names of IPFS Cluster's programs. Repeats the shell tests of IPFS Cluster, and
//! compares the output with that of the real `ipfs-cluster-ctl`.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use pinfold_common::address::multiaddr_of;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::process::ProcessTree;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::process::Command;

use crate::daemon::settings;

/// Creates a link to `ctl`.
fn link(folder: &Path, name: &str) -> PathBuf {
    let path = folder.join(name);
    symlink(TestCluster::ctl(), &path).unwrap();
    path
}

/// Runs a program and returns its exit code, standard output and standard error.
async fn run(mut command: Command) -> (i32, String, String) {
    let output = tokio::time::timeout(TIMEOUT, command.kill_on_drop(true).output()).await.expect("an end").unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

fn at(program: &Path, cluster: &TestCluster, arguments: &[&str]) -> Command {
    let host = multiaddr_of(&cluster.peer(0).api).unwrap().to_string();
    let mut command = Command::new(program);
    command.args(["--host", &host]).args(arguments);
    command
}

// guarantees: M1
#[tokio::test(flavor = "multi_thread")]
async fn scripts_for_ipfs_cluster_ctl_work_unchanged() {
    let cluster = TestCluster::start(2).await;
    let folder = tempfile::tempdir().unwrap();
    let program = link(folder.path(), "ipfs-cluster-ctl");
    let ctl = async |arguments: &[&str]| {
        let (code, out, errors) = run(at(&program, &cluster, arguments)).await;
        assert_eq!(code, 0, "{arguments:?}: {out}{errors}");
        out
    };
    let json = async |arguments: &[&str]| {
        let out = ctl(&[&["--enc=json"][..], arguments].concat()).await;
        serde_json::from_str::<Value>(&out).unwrap_or_else(|error| panic!("{arguments:?}: {error}: {out}"))
    };
    let first = content::identity_cid("first").to_string();
    let second = content::identity_cid("second").to_string();
    assert!(
        ctl(&["pin", "add", "--wait", "-wt", "60s", "-metadata", "kind=text", &first]).await.contains(": PINNED |")
    );
    assert!(ctl(&["pin", "ls", &first]).await.contains("Metadata: yes"));
    assert_eq!(json(&["pin", "ls", &first]).await["metadata"]["kind"], "text");
    // As in IPFS Cluster, this command resets all options that are not given.
    ctl(&["pin", "add", "--no-status", "--mode", "recursive", &first]).await;
    assert!(ctl(&["pin", "ls", &first]).await.contains("Metadata: no"));
    ctl(&["pin", "update", "--name", "new", &first, &second]).await;
    assert!(ctl(&["pin", "ls", &second]).await.contains("| new | PIN |"));
    let own = json(&["id"]).await["id"].as_str().unwrap().to_owned();
    let third = content::identity_cid("third").to_string();
    ctl(&["pin", "add", "--allocations", &own, "-r", "1", "--ns", &third]).await;
    assert_eq!(json(&["pin", "ls", &third]).await["allocations"], serde_json::json!([own]));
    assert!(ctl(&["pin", "rm", "--wait", &first]).await.contains(": UNPINNED |"));
    let (code, out, _) = run(at(&program, &cluster, &["pin", "rm", &first])).await;
    assert_eq!(
        (code, out.as_str()),
        (2, "An error occurred:\n  Code: 404\n  Message: pin is not part of the pinset\n")
    );

    let subfolder = folder.path().join("photos");
    std::fs::create_dir(&subfolder).unwrap();
    let file = subfolder.join("one.txt");
    std::fs::write(&file, "abc\n").unwrap();
    let (photos, one) = (subfolder.to_str().unwrap(), file.to_str().unwrap());
    let wrapped = ctl(&["add", "--quieter", "-w", one]).await;
    assert_eq!(ctl(&["add", "--quieter", "-r", photos]).await, wrapped);
    assert_eq!(json(&["add", "--no-stream", "-r", photos]).await.as_array().unwrap().len(), 2);
    assert!(ctl(&["pin", "ls"]).await.contains(wrapped.trim()));
    let graph = ctl(&["health", "graph"]).await;
    assert!(graph.contains(" -> I0"), "{graph}");
}

/// Compares the whole output, except for times and the order of peers.
// guarantees: M1
#[tokio::test(flavor = "multi_thread")]
async fn the_output_equals_that_of_the_real_ipfs_cluster_ctl() {
    if !are_met(&[Need::IpfsClusterCtl]) {
        return;
    }
    let cluster = TestCluster::start(2).await;
    let folder = tempfile::tempdir().unwrap();
    let own = link(folder.path(), "ipfs-cluster-ctl");
    let real = ctl::local::on_path("ipfs-cluster-ctl").unwrap();
    let cid = content::identity_cid("compared").to_string();
    let other = content::identity_cid("other").to_string();
    let unknown = content::identity_cid("unknown").to_string();
    let file = folder.path().join("file");
    std::fs::write(&file, content::bytes(5, 600_000)).unwrap();
    let file = file.to_str().unwrap();
    cluster.ctl_prints(0, &["pin", "add", "--wait", "--name", "a <b>", "--metadata", "reason=tax", &cid]).await;
    cluster.ctl_prints(0, &["add", "--wait", file]).await;
    let commands: &[&[&str]] = &[
        &["id"],
        &["peers", "ls"],
        &["pin", "ls"],
        &["pin", "ls", &cid],
        &["pin", "ls", "--filter", "shard-pin"],
        &["pin", "ls", &unknown],
        &["pin", "ls", "nonsense"],
        &["status"],
        &["status", &cid],
        &["status", &cid, &unknown],
        &["status", "--filter", "pinned"],
        &["status", "--filter", "nonsense"],
        &["status", "--local", &cid],
        &["recover"],
        &["recover", &cid],
        &["version"],
        &["health", "metrics"],
        &["health", "bandwidth"],
        &["health", "alerts"],
        &["pin", "add", "--ns", "--name", "x", "--rmin", "1", "--rmax", "2", &other],
        &["pin", "add", "--wait", "--name", "x", "--rmin", "1", "--rmax", "2", &other],
        &["pin", "rm", &unknown],
        &["pin", "rm"],
        &["peers", "rm", "nonsense"],
        &["add", file],
        &["add", "-q", file],
        &["add", "-Q", file],
        &["add", "--no-stream", file],
        &["add"],
        &["add", "/nonexistent"],
        &["commands"],
        &["nope"],
        &["pin", "nope"],
    ];
    for arguments in commands {
        for encoding in ["text", "json"] {
            let words = [&["--enc", encoding][..], *arguments].concat();
            let (own_code, own_out, errors) = run(at(&own, &cluster, &words)).await;
            let (code, out, _) = run(at(&real, &cluster, &words)).await;
            assert_eq!(own_code, code, "{words:?}: {own_out}{errors}");
            assert_eq!(comparable(&own_out), comparable(&out), "{words:?}");
        }
    }
}

/// Returns the lines of an output in sorted order. Removes times, because they differ between runs. Also removes the
/// comma at the end of a line, because the order of the allocations differs too.
fn comparable(text: &str) -> BTreeSet<String> {
    let is_time = |word: &str| word.len() > 18 && word.contains("T") && word.trim_matches(['"', ',']).ends_with('Z');
    let line = |line: &str| line.split(' ').filter(|word| !is_time(word)).collect::<Vec<_>>().join(" ");
    text.lines().map(|text| line(text.trim_end_matches(','))).collect()
}

/// Stops the daemon with SIGTERM, as the test scripts of IPFS Cluster do.
async fn stop(mut daemon: ProcessTree) {
    let pid = Pid::from_raw(daemon.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    tokio::time::timeout(TIMEOUT, daemon.wait()).await.expect("the daemon stops").unwrap();
}

// guarantees: M1
#[tokio::test(flavor = "multi_thread")]
async fn scripts_for_ipfs_cluster_service_run_a_peer_and_move_its_pinset() {
    let folder = tempfile::tempdir().unwrap();
    let (program, ctl) = (link(folder.path(), "ipfs-cluster-service"), link(folder.path(), "ipfs-cluster-ctl"));
    let variables = settings();
    let config = folder.path().join("test-config");
    let command = |arguments: &[&str]| {
        let mut command = Command::new(&program);
        command.arg("--config").arg(&config).args(arguments).envs(variables.iter().cloned()).kill_on_drop(true);
        command
    };
    let service = async |arguments: &[&str]| {
        let (code, out, errors) = run(command(arguments)).await;
        assert_eq!(code, 0, "{arguments:?}: {out}{errors}");
        out
    };
    let member = "/ip4/192.0.2.1/tcp/9096/p2p/12D3KooWRN8KRjpyg9rsW2w7StbBRGper65psTZm68cjud9KAkaW";
    service(&["init", "--peers", member]).await;
    assert_eq!(std::fs::read_to_string(config.join("peerstore")).unwrap(), format!("{member}\n"));
    std::fs::remove_file(config.join("peerstore")).unwrap();
    service(&["init", "-f", "--consensus", "raft"]).await;
    assert_eq!(std::fs::read_to_string(config.join("peerstore")).unwrap(), "");
    let version = service(&["--version"]).await;
    assert!(version.starts_with("ipfs-cluster-service version "), "{version}");
    assert_eq!(run(command(&[])).await.0, 1);

    let api = variables.iter().find(|(name, _)| name == "CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS").unwrap().1.clone();
    let start = async || {
        let mut daemon = command(&["daemon", "--upgrade"]);
        let daemon = ProcessTree::spawn(daemon.stdout(Stdio::null()).stderr(Stdio::null()));
        eventually("the peer to be ready", || async {
            let mut health = Command::new(TestCluster::ctl());
            health.args(["--host", &api, "health", "ready"]);
            (run(health).await.0 == 0).then_some(())
        })
        .await;
        daemon
    };
    let pins = async |arguments: &[&str]| {
        let mut command = Command::new(&ctl);
        command.args(["--host", &api]).args(arguments);
        let (code, out, errors) = run(command).await;
        assert_eq!(code, 0, "{arguments:?}: {out}{errors}");
        out
    };
    let daemon = start().await;
    let cid = content::identity_cid("moved").to_string();
    pins(&["pin", "add", "--wait", &cid]).await;
    stop(daemon).await;
    let file = folder.path().join("export.json").display().to_string();
    service(&["state", "export", "-f", &file]).await;
    service(&["state", "cleanup", "-f"]).await;
    service(&["state", "import", "-f", &file]).await;
    let daemon = start().await;
    assert!(pins(&["pin", "ls"]).await.contains(&cid));
    stop(daemon).await;
}
