//! Tests `ctl daemon` and `ctl install` the way supervisors such as systemd and container runtimes use them.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use ctl::local::cluster::addresses;
use ctl::local::ports::Ports;
use pinfold_common::config::keys::environment_name;
use pinfold_common::security::tls::ClusterSecret;
use pinfold_test_support::wait::{Wait, eventually};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::process::{self, ProcessTree};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixDatagram;
use tokio::process::Command;

/// A `ctl` command for the peer in this folder. The environment variables contain its settings.
pub fn ctl(folder: &Path, arguments: &[&str], variables: &[(String, String)]) -> Command {
    let mut command = Command::new(TestCluster::ctl());
    command.args(arguments).env("IPFS_CLUSTER_PATH", folder).envs(variables.iter().cloned()).kill_on_drop(true);
    command
}

/// Environment variables for a peer with an embedded IPFS node on free ports.
pub fn settings() -> Vec<(String, String)> {
    let others = [
        ("CLUSTER_SECRET", ClusterSecret::generate().to_hex()),
        ("CLUSTER_IPFS_BACKEND", "embedded".to_owned()),
        ("CLUSTER_IPFS_ROUTERS", String::new()),
        // Compose files set this variable even if there is no cluster to join.
        ("PINFOLD_BOOTSTRAP", String::new()),
    ];
    free_addresses().chain(others.map(|(name, value)| (name.to_owned(), value))).collect()
}

/// Environment variables that make a peer listen on free loopback ports.
pub fn free_addresses() -> impl Iterator<Item = (String, String)> {
    let listen = addresses(&Ports::free().unwrap());
    listen.into_iter().map(|(key, value)| (environment_name(key), value.as_str().unwrap().to_owned()))
}

/// Stops `ctl daemon` or `ctl join` with SIGTERM, as a supervisor does, and checks that it exits with code 0.
pub async fn stop(mut daemon: ProcessTree) {
    let pid = Pid::from_raw(daemon.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    let ended = tokio::time::timeout(TIMEOUT, daemon.wait()).await.expect("ctl daemon stops").unwrap();
    assert_eq!(ended.code(), Some(0));
}

// guarantees: B5
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_starts_from_variables_and_tells_systemd_when_it_is_ready() {
    let outer = tempfile::tempdir().unwrap();
    let folder = outer.path().join("peer");
    let variables = settings();
    for _ in 0..2 {
        let created = ctl(&folder, &["init", "--if-missing"], &variables).output().await.unwrap();
        assert!(created.status.success(), "{created:?}");
    }
    let socket = outer.path().join("notify");
    let systemd = UnixDatagram::bind(&socket).unwrap();
    let mut daemon = ctl(&folder, &["daemon"], &variables);
    daemon.env("NOTIFY_SOCKET", &socket).env("WATCHDOG_USEC", "4000000").stderr(Stdio::inherit());
    let daemon = ProcessTree::spawn(&mut daemon);

    let (mut messages, mut buffer) = (String::new(), [0; 4096]);
    let has = |messages: &str, line: &str| messages.lines().any(|message| message == line);
    while !(has(&messages, "READY=1") && has(&messages, "WATCHDOG=1")) {
        let received = tokio::time::timeout(TIMEOUT, systemd.recv(&mut buffer)).await;
        let length = received.unwrap_or_else(|_| panic!("the peer does not become ready: {messages}")).unwrap();
        messages.push_str(std::str::from_utf8(&buffer[..length]).unwrap());
    }
    // Only `ctl daemon` may send READY=1. The services would send it before the whole peer is ready.
    assert_eq!(messages.matches("READY=1").count(), 1, "{messages}");
    assert!(messages.contains("READY=1\nSTATUS=ready; web page, REST and gRPC at http://localhost:"), "{messages}");

    stop(daemon).await;
}

/// A peer behind NAT or in a container may be unable to connect to the address that it announces to others.
// guarantees: B5
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_becomes_ready_although_it_cannot_reach_its_announced_address() {
    let folder = tempfile::tempdir().unwrap();
    let mut variables = settings();
    let api = "CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS";
    let listen = variables.iter_mut().find(|(name, _)| name == api).expect("the API's address");
    listen.1 = listen.1.replace("127.0.0.1", "0.0.0.0");
    for (name, value) in [
        ("CLUSTER_API_ALLOWINSECURELISTEN", "true"),
        // This address is reserved for documentation, so no machine uses it.
        ("CLUSTER_ANNOUNCEMULTIADDRESS", "/ip4/192.0.2.1/tcp/9096"),
    ] {
        variables.push((name.to_owned(), value.to_owned()));
    }
    let created = ctl(folder.path(), &["init"], &variables).output().await.unwrap();
    assert!(created.status.success(), "{created:?}");
    let mut daemon = ProcessTree::spawn(ctl(folder.path(), &["daemon"], &variables).stderr(Stdio::piped()));
    let mut lines = BufReader::new(daemon.stderr.take().unwrap()).lines();
    let ready = async {
        while let Some(line) = lines.next_line().await.unwrap() {
            if line.contains("READY: ") {
                return;
            }
        }
        panic!("ctl daemon has stopped");
    };
    tokio::time::timeout(TIMEOUT, ready).await.expect("the peer becomes ready");
    stop(daemon).await;
}

/// If the services continued to run, they would keep their ports and locks, and the peer could not start again.
#[tokio::test(flavor = "multi_thread")]
async fn the_services_end_if_ctl_daemon_is_killed() {
    let folder = tempfile::tempdir().unwrap();
    let variables = settings();
    let created = ctl(folder.path(), &["init"], &variables).output().await.unwrap();
    assert!(created.status.success(), "{created:?}");
    let mut daemon = ProcessTree::spawn(&mut ctl(folder.path(), &["daemon"], &variables));
    // Each service writes its process ID to its lock file.
    let locks = ["raft", "monitor", "tracker", "gateway"].map(|name| folder.path().join(name).join("lock"));
    let holder = |lock: &PathBuf| -> Option<u32> {
        std::fs::read_to_string(lock).ok()?.trim().strip_prefix("process ")?.parse().ok()
    };
    let services = eventually("all locks", || async { locks.iter().map(holder).collect::<Option<Vec<u32>>>() }).await;
    daemon.kill().await.unwrap();

    let is_running = |pid: &u32| {
        let state = process::state(Path::new(&format!("/proc/{pid}")));
        !matches!(state, None | Some('Z' | 'X'))
    };
    let ended = Wait::new("all services end").until(|| async { !services.iter().any(is_running) }).await;
    if ended.is_err() {
        services.iter().for_each(|pid| process::kill_tree(*pid));
    }
    assert!(ended.is_ok(), "services still run");
}

/// Exit code 78 tells a supervisor not to restart the process.
// guarantees: B5
#[tokio::test]
async fn ctl_daemon_ends_with_78_if_the_configuration_is_missing_or_invalid() {
    let folder = tempfile::tempdir().unwrap();
    let variables = settings();
    let refusal = async || {
        let ended = ctl(folder.path(), &["daemon"], &variables).output().await.unwrap();
        (ended.status.code(), String::from_utf8(ended.stderr).unwrap())
    };
    let (code, message) = refusal().await;
    assert!(code == Some(78) && message.contains("file not found; create it with"), "{code:?}: {message}");
    std::fs::write(folder.path().join("service.json"), r#"{"cluster": {"peernam": "a"}}"#).unwrap();
    let (code, message) = refusal().await;
    assert!(code == Some(78) && message.contains("did you mean cluster.peername?"), "{code:?}: {message}");
}

#[tokio::test]
async fn installing_the_systemd_units_again_keeps_the_settings() {
    let root = tempfile::tempdir().unwrap();
    let install = async || {
        let arguments = ["install", "systemd", "--programs", "/opt/pinfold", "--root", root.path().to_str().unwrap()];
        let installed = ctl(root.path(), &arguments, &[]).output().await.unwrap();
        assert!(installed.status.success(), "{installed:?}");
        String::from_utf8(installed.stderr).unwrap()
    };
    assert!(!install().await.contains("kept "));
    let unit = root.path().join("etc/systemd/system/pinfold.service");
    let original = std::fs::read_to_string(&unit).unwrap();
    assert!(original.contains("ExecStart=/opt/pinfold/ctl daemon\n") && !original.contains("/usr/bin"), "{original}");
    assert!(!install().await.contains("wrote "));

    let settings = root.path().join("etc/default/pinfold");
    std::fs::write(&settings, "CLUSTER_PEERNAME=a").unwrap();
    std::fs::write(&unit, "of an older release").unwrap();
    install().await;
    assert_eq!(std::fs::read_to_string(&settings).unwrap(), "CLUSTER_PEERNAME=a");
    assert_eq!(std::fs::read_to_string(&unit).unwrap(), original);
}
