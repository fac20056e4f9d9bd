//! Tests the log of `ctl daemon` and of the services that it starts.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use ctl::local::peer::Peer;
use ctl::local::service::Service;
use pinfold_common::telemetry::levels::COMPONENTS;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::process::ProcessTree;
use pinfold_tests::sources::{root, rust_files};
use pinfold_tests::terminal;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::daemon::{ctl, settings};

/// A running `ctl daemon` that writes its log to a file.
struct Daemon {
    process: ProcessTree,
    variables: Vec<(String, String)>,
    outer: TempDir,
}

impl Daemon {
    /// Starts a new peer, and waits until it is ready.
    async fn start(configuration: &[(&str, Value)]) -> Daemon {
        let outer = tempfile::tempdir().unwrap();
        let variables = settings();
        let folder = outer.path().join("peer");
        let created = ctl(&folder, &["init", "--if-missing"], &variables).output().await.unwrap();
        assert!(created.status.success(), "{created:?}");
        change(&folder, configuration);
        let mut command = ctl(&folder, &["daemon"], &variables);
        command.stderr(std::fs::File::create(outer.path().join("stderr")).unwrap());
        let daemon = Daemon { process: ProcessTree::spawn(&mut command), variables, outer };
        daemon.logs("READY: ").await;
        daemon
    }

    fn folder(&self) -> PathBuf {
        self.outer.path().join("peer")
    }

    fn lines(&self) -> Vec<Value> {
        let text = std::fs::read_to_string(self.outer.path().join("stderr")).unwrap();
        // The last line may be incomplete.
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    /// Waits for a log line whose message contains `text`.
    async fn logs(&self, text: &str) -> Value {
        let has_text = |line: &Value| line["message"].as_str().is_some_and(|message| message.contains(text));
        eventually(text, || async { self.lines().into_iter().find(has_text) }).await
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.process.id().unwrap().try_into().unwrap()).unwrap();
        kill_process(pid, signal).unwrap();
    }

    async fn stop(mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        tokio::time::timeout(TIMEOUT, self.process.wait()).await.expect("ctl daemon stops").unwrap().code()
    }
}

/// Changes settings in service.json.
fn change(folder: &Path, configuration: &[(&str, Value)]) {
    let file = folder.join("service.json");
    let mut tree: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    for (key, value) in configuration {
        let (section, key) = key.split_once('.').unwrap();
        tree[section][key] = value.clone();
    }
    std::fs::write(&file, tree.to_string()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_get_the_logs_of_all_services_as_json() {
    let daemon = Daemon::start(&[]).await;
    let lines = daemon.lines();
    for service in ["ctl", "consensus-svc", "monitor-svc", "ipfs-connector", "api-gateway"] {
        assert!(lines.iter().any(|line| line["service"] == service), "{service}: {lines:?}");
    }
    assert!(!daemon.folder().join("logs").exists(), "there are files only on request");
    assert_eq!(daemon.stop().await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hangup_signal_reloads_what_needs_no_restart() {
    let daemon = Daemon::start(&[]).await;
    assert!(daemon.lines().iter().all(|line| line["level"] != "debug"));
    change(&daemon.folder(), &[("logging.level", json!("debug")), ("cluster.peername", json!("new"))]);
    daemon.signal(Signal::HUP);
    let reloaded = daemon.logs("after a restart").await;
    assert!(reloaded["message"].as_str().unwrap().ends_with("after a restart: cluster.peername"), "{reloaded}");
    eventually("a debug message", || async {
        daemon.lines().iter().any(|line| line["level"] == "debug").then_some(())
    })
    .await;

    // If the configuration is invalid, a reload must not change anything.
    change(&daemon.folder(), &[("cluster.peernam", json!("typo"))]);
    daemon.signal(Signal::HUP);
    daemon.logs("did you mean cluster.peername?").await;
    let ready =
        ctl(&daemon.folder(), &["health", "ready"], &[]).args(["--host", &api(&daemon)]).output().await.unwrap();
    assert!(ready.status.success(), "{ready:?}");
    assert_eq!(daemon.stop().await, Some(0));
}

fn api(daemon: &Daemon) -> String {
    let address = daemon.variables.iter().find(|(name, _)| name == "CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS");
    address.unwrap().1.clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn log_files_are_opened_again_after_a_hangup_signal() {
    let access_log = ("api.restapi", json!({"http_log_file": "access.log"}));
    let daemon = Daemon::start(&[("logging.folder", json!("logs")), access_log]).await;
    let files = ["logs/consensus-svc.log", "logs/api-gateway.log", "access.log"].map(|file| daemon.folder().join(file));
    for file in &files {
        std::fs::rename(file, file.with_extension("old")).unwrap();
    }
    daemon.signal(Signal::HUP);
    for file in &files {
        eventually(&file.display().to_string(), || async { file.exists().then_some(()) }).await;
    }
    assert_eq!(daemon.stop().await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_line_says_why_a_peer_refuses_to_run() {
    let folder = tempfile::tempdir().unwrap();
    let variables = settings();
    let created = ctl(folder.path(), &["init"], &variables).output().await.unwrap();
    assert!(created.status.success(), "{created:?}");
    change(folder.path(), &[("logging.level", json!("rfat:debug"))]);
    let refused = ctl(folder.path(), &["daemon"], &variables).output().await.unwrap();
    let log = String::from_utf8(refused.stderr).unwrap();
    let last = log.lines().last().unwrap();
    assert!(refused.status.code() == Some(78) && last.contains("refuses to run: logging.level: no component"), "{log}");
}

/// SIGHUP can mean that the terminal was closed, or that the operator wants to reload the configuration. In this test,
/// the terminal is closed.
#[tokio::test(flavor = "multi_thread")]
async fn closing_the_terminal_stops_the_peer() {
    let folder = tempfile::tempdir().unwrap();
    let variables = settings();
    let created = ctl(folder.path(), &["init"], &variables).output().await.unwrap();
    assert!(created.status.success(), "{created:?}");
    let (emulator, terminal) = terminal::open().unwrap();
    let mut command = ctl(folder.path(), &["daemon"], &variables);
    let mut daemon = ProcessTree::spawn(command.stdin(Stdio::null()).stderr(terminal));
    drop(command);
    let shown = tokio::task::spawn_blocking(move || {
        use std::io::{BufRead as _, BufReader};
        let mut lines = BufReader::new(&emulator).lines().map(|line| line.unwrap());
        lines.find(|line| line.contains("READY: "))
    });
    let ready = tokio::time::timeout(TIMEOUT, shown).await.expect("the peer becomes ready").unwrap().unwrap();
    assert!(ready.contains("\u{1b}[32mINFO"), "people get colours: {ready}");

    let pid = Pid::from_raw(daemon.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::HUP).unwrap();
    let ended = tokio::time::timeout(TIMEOUT, daemon.wait()).await.expect("ctl daemon stops").unwrap();
    assert_eq!(ended.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn log_levels_change_on_all_peers_and_services_while_they_run() {
    let cluster = TestCluster::start(2).await;
    let changed = |peer: &Peer| {
        let log = |service: &Service| std::fs::read_to_string(service.log_file().unwrap()).unwrap();
        peer.services().filter(|service| log(service).contains("changed the log levels levels=\"debug\"")).count()
    };
    let peers = &cluster.cluster.peers;
    let shown = cluster.ctl_prints(0, &["log", "level", "debug"]).await;
    assert_eq!(shown.matches(" | info | changed: debug\n").count(), 2, "{shown}");
    eventually("the change in all services", || async {
        (peers.iter().map(changed).sum::<usize>() == 8).then_some(())
    })
    .await;

    // The log level of the other peer must not change.
    cluster.ctl_prints(0, &["log", "level", "default", "--local"]).await;
    let shown = cluster.ctl_prints(1, &["log", "level"]).await;
    assert_eq!((shown.matches(" | info\n").count(), shown.matches("changed: debug").count()), (1, 1), "{shown}");
    cluster.ctl_prints(0, &["log", "level", "warn", "--for", "1s"]).await;
    eventually("the configured levels", || async {
        (progress(cluster.ctl_prints(0, &["log", "level"]).await.matches(" | info\n").count()) == 2).then_some(())
    })
    .await;
    let (code, _, errors) = cluster.run_ctl(0, &["log", "level", "rfat:debug"]).await;
    assert!(code == 2 && errors.contains("no component"), "{code}: {errors}");
}

/// Each log component must consist of existing modules. Otherwise, setting its level would have no effect.
#[test]
fn every_log_component_consists_of_existing_modules() {
    let lock = std::fs::read_to_string(root().join("Cargo.lock")).unwrap();
    for (component, targets) in COMPONENTS {
        for target in *targets {
            let mut path = target.split("::");
            let package = path.next().unwrap().replace('_', "-");
            let short = package.trim_start_matches("pinfold-");
            let folders = [
                short.to_owned(),
                format!("lib/{short}"),
                format!("components/{short}"),
                short.replace("ipfs-", "ipfs/"),
            ];
            let folder = folders.into_iter().find(|folder| root().join(folder).is_dir()).unwrap_or_default();
            let module: Vec<&str> = std::iter::once("src").chain(path).collect();
            let module = format!("{folder}/{}", module.join("/"));
            let exists = match *target {
                "openraft" => lock.contains("name = \"openraft\""),
                prefix if prefix.ends_with('_') => lock.contains(&format!("name = \"{package}")),
                "audit" => rust_files("api-gateway/src").iter().any(|(_, text)| text.contains("target: \"audit\"")),
                _ => root().join(&module).is_dir() || root().join(format!("{module}.rs")).is_file(),
            };
            assert!(exists, "{component}: there is no module {target}");
        }
    }
}
