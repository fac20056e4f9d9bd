//! Tests invalid configurations. The service must exit with code 78 and name the wrong setting, before it accepts
//! requests or writes any file.

use std::path::Path;
use std::process::Stdio;

use ctl::local::cluster::addresses;
use ctl::local::ports::Ports;
use pinfold_common::config::{FILE_NAME, write_new};
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster, programs};
use pinfold_tests::process::ProcessTree;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::process::Command;

/// The exit code `EX_CONFIG` of sysexits.h.
const REFUSED: i32 = 78;

/// How a test case makes a valid configuration invalid.
pub enum Change {
    /// Sets a value in service.json. The key is a path such as `cluster.secret`.
    Set(&'static str, Value),
    /// Replaces the text of service.json.
    Text(&'static str),
    Variable(&'static str, &'static str),
    Flag(&'static [&'static str]),
    Folder(fn(&Path)),
}

use Change::{Flag, Folder, Set, Text, Variable};
use ServiceKind::{Connector, Consensus, Gateway, Monitor};

/// Returns the test cases: a service, a description, the change, and a part of the expected error message.
fn rows() -> Vec<(ServiceKind, &'static str, Change, &'static str)> {
    let public = json!(["/ip4/127.0.0.1/tcp/0", "/ip4/0.0.0.0/tcp/0"]);
    vec![
        // Malformed versions of service.json. All services parse this file in the same way, so each case tests only one
        // service.
        (Consensus, "not JSON", Text("{\"cluster\": "), "not valid JSON"),
        (Monitor, "an array", Text("[]"), "must be a JSON object"),
        (Connector, "an empty file", Text(""), "not valid JSON"),
        (Gateway, "text after the end", Text("{} {}"), "not valid JSON"),
        (Monitor, "deep nesting", Folder(nest_deeply), "not valid JSON"),
        (Consensus, "CRDT", Text(r#"{"consensus":{"crdt":{}}}"#), "consensus.crdt: CRDT is not supported"),
        (Gateway, "a source that is not a URL", Text(r#"{"source":"/etc/passwd"}"#), "source: "),
        // Keys.
        (
            Consensus,
            "an unknown key",
            Set("cluster.replication_factr_min", json!(1)),
            "did you mean cluster.replication_factor_min?",
        ),
        (Gateway, "an unknown section", Set("api.resty", json!({})), "api.resty: no such key"),
        (Monitor, "an unknown top-level key", Set("nonsense", json!(1)), "nonsense: no such key"),
        (Consensus, "a section that is a list", Set("cluster", json!([])), "cluster: expected an object"),
        (
            Monitor,
            "a number for a duration",
            Set("cluster.monitor_ping_interval", json!(5)),
            "cluster.monitor_ping_interval",
        ),
        (
            Monitor,
            "a duration without a unit",
            Set("cluster.monitor_ping_interval", json!("5")),
            "cluster.monitor_ping_interval",
        ),
        (
            Monitor,
            "a negative duration",
            Set("cluster.monitor_ping_interval", json!("-5s")),
            "cluster.monitor_ping_interval",
        ),
        (
            Monitor,
            "a duration of zero",
            Set("cluster.monitor_ping_interval", json!("0s")),
            "cluster.monitor_ping_interval",
        ),
        (
            Monitor,
            "a check interval of zero",
            Set("monitor.pubsubmon.check_interval", json!("0s")),
            "monitor.pubsubmon.check_interval",
        ),
        (
            Monitor,
            "a metric listed twice",
            Set("allocator.balanced.allocate_by", json!(["freespace", "freespace"])),
            "allocator.balanced.allocate_by",
        ),
        (
            Monitor,
            "a metric without a name",
            Set("allocator.balanced.allocate_by", json!([""])),
            "allocator.balanced.allocate_by",
        ),
        (
            Consensus,
            "text for a number",
            Set("cluster.replication_factor_min", json!("two")),
            "cluster.replication_factor_min",
        ),
        (
            Consensus,
            "a fraction for a number",
            Set("cluster.replication_factor_min", json!(1.5)),
            "cluster.replication_factor_min",
        ),
        (Consensus, "text for a switch", Set("cluster.disable_repinning", json!("no")), "cluster.disable_repinning"),
        (Consensus, "a number for a list", Set("cluster.peer_addresses", json!(7)), "cluster.peer_addresses"),
        // The secret.
        (Consensus, "no secret", Set("cluster.secret", json!("")), "cluster.secret"),
        (Monitor, "no secret", Set("cluster.secret", json!("")), "cluster.secret"),
        (Connector, "no secret", Set("cluster.secret", json!("")), "cluster.secret"),
        (Gateway, "no secret", Set("cluster.secret", json!("")), "cluster.secret"),
        (Consensus, "a short secret", Set("cluster.secret", json!("abcd")), "cluster.secret"),
        (Gateway, "a secret that is not hexadecimal", Set("cluster.secret", json!("zz".repeat(32))), "cluster.secret"),
        // Addresses.
        (
            Consensus,
            "an invalid multiaddress",
            Set("services.consensus.listen_multiaddress", json!("/ip4/127.0.0.1/tcp/x")),
            "services.consensus.listen_multiaddress",
        ),
        (
            Monitor,
            "an address without a port",
            Set("services.monitor.listen_multiaddress", json!("/ip4/127.0.0.1")),
            "services.monitor.listen_multiaddress",
        ),
        (
            Connector,
            "an address of another machine",
            Set("services.connector.listen_multiaddress", json!("/ip4/192.0.2.1/tcp/9099")),
            "services.connector.listen_multiaddress",
        ),
        (
            Gateway,
            "a port out of range",
            Set("api.restapi.http_listen_multiaddress", json!("/ip4/127.0.0.1/tcp/99999")),
            "api.restapi.http_listen_multiaddress",
        ),
        (
            Gateway,
            "no address",
            Set("api.restapi.http_listen_multiaddress", json!([])),
            "api.restapi.http_listen_multiaddress",
        ),
        (
            Gateway,
            "a public address without credentials",
            Set("api.restapi.http_listen_multiaddress", public),
            "api.restapi.http_listen_multiaddress",
        ),
        (
            Consensus,
            "an address of a peer without its ID",
            Set("cluster.peer_addresses", json!(["/ip4/127.0.0.1/tcp/1"])),
            "cluster.peer_addresses",
        ),
        // Replication.
        (
            Consensus,
            "a minimum above the maximum",
            Set("cluster.replication_factor_min", json!(3)),
            "cluster.replication_factor_min is larger than max",
        ),
        (
            Consensus,
            "a factor of -2",
            Set("cluster.replication_factor_min", json!(-2)),
            "cluster.replication_factor_min",
        ),
        (
            Consensus,
            "-1 for the maximum only",
            Set("cluster.replication_factor_max", json!(-1)),
            "cluster.replication_factor_m",
        ),
        // Raft.
        (
            Consensus,
            "a heartbeat interval of 1 ms",
            Set("consensus.raft.heartbeat_timeout", json!("1ms")),
            "consensus.raft.heartbeat_timeout",
        ),
        (
            Consensus,
            "an election timeout below the heartbeat interval",
            Set("consensus.raft.election_timeout", json!("50ms")),
            "consensus.raft.election_timeout",
        ),
        (
            Consensus,
            "no time to wait for a leader",
            Set("consensus.raft.wait_for_leader_timeout", json!("0s")),
            "consensus.raft.wait_for_leader_timeout",
        ),
        (
            Consensus,
            "an initial peer with an invalid ID",
            Set("consensus.raft.init_peerset", json!(["nobody"])),
            "consensus.raft.init_peerset",
        ),
        (Consensus, "zero backups", Set("consensus.raft.backups_rotate", json!(0)), "consensus.raft.backups_rotate"),
        (
            Consensus,
            "too many entries in one request",
            Set("consensus.raft.max_append_entries", json!(1_000_000)),
            "consensus.raft.max_append_entries",
        ),
        (
            Consensus,
            "a negative number of retries",
            Set("consensus.raft.commit_retries", json!(-1)),
            "consensus.raft.commit_retries",
        ),
        (Consensus, "zero voters", Set("consensus.raft.max_voters", json!(0)), "consensus.raft.max_voters"),
        // The gateway.
        (
            Gateway,
            "a header limit below the minimum",
            Set("api.restapi.max_header_bytes", json!(100)),
            "api.restapi.max_header_bytes",
        ),
        (
            Gateway,
            "an empty list of credentials",
            Set("api.restapi.basic_auth_credentials", json!({})),
            "api.restapi.basic_auth_credentials",
        ),
        (
            Gateway,
            "an empty password",
            Set("api.restapi.basic_auth_credentials", json!({"ann": ""})),
            "api.restapi.basic_auth_credentials",
        ),
        (
            Gateway,
            "a password that is a number",
            Set("api.restapi.basic_auth_credentials", json!({"ann": 5})),
            "api.restapi.basic_auth_credentials",
        ),
        (
            Gateway,
            "a certificate without its key",
            Set("api.restapi.ssl_cert_file", json!("cert.pem")),
            "api.restapi.ssl_key_file",
        ),
        (Gateway, "a header with a space", Set("api.restapi.headers", json!({"a b": ["c"]})), "api.restapi.headers"),
        (
            Gateway,
            "a header with a line break",
            Set("api.restapi.headers", json!({"X-A": ["c\r\nd"]})),
            "api.restapi.headers",
        ),
        // The connector.
        (Connector, "an unknown backend", Set("ipfs.backend", json!("nonsense")), "ipfs.backend"),
        (
            Connector,
            "zero concurrent pins",
            Set("pin_tracker.stateless.concurrent_pins", json!(0)),
            "pin_tracker.stateless.concurrent_pins",
        ),
        (Connector, "an unknown metric", Set("informer.disk.metric_type", json!("mood")), "informer.disk.metric_type"),
        // Environment variables and flags.
        (
            Consensus,
            "a variable that is not a number",
            Variable("CLUSTER_REPLICATIONFACTORMIN", "two"),
            "CLUSTER_REPLICATIONFACTORMIN",
        ),
        (
            Monitor,
            "a variable that is not a duration",
            Variable("CLUSTER_MONITORPINGINTERVAL", "soon"),
            "CLUSTER_MONITORPINGINTERVAL",
        ),
        (Gateway, "a short secret in a variable", Variable("CLUSTER_SECRET", "ab"), "cluster.secret"),
        (
            Gateway,
            "a variable that is not a multiaddress",
            Variable("CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS", "9094"),
            "CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS",
        ),
        (
            Consensus,
            "bootstrap from an address without an ID",
            Flag(&["--bootstrap", "/ip4/127.0.0.1/tcp/9096"]),
            "--bootstrap",
        ),
        (Consensus, "bootstrap from nonsense", Flag(&["--bootstrap", "nonsense"]), "--bootstrap"),
        // The folder.
        (Gateway, "no configuration", Folder(|folder| std::fs::remove_file(folder.join(FILE_NAME)).unwrap()), "init"),
        (
            Consensus,
            "no identity",
            Folder(|folder| std::fs::remove_file(folder.join("identity.json")).unwrap()),
            "identity.json",
        ),
        (
            Gateway,
            "an identity that is not JSON",
            Folder(|folder| std::fs::write(folder.join("identity.json"), "{").unwrap()),
            "identity.json",
        ),
        (Monitor, "a peer ID that does not match the key", Folder(foreign_identity), "identity.json"),
        (Consensus, "a member without its data", Folder(member_without_data), "raft"),
    ]
}

fn nest_deeply(folder: &Path) {
    std::fs::write(folder.join(FILE_NAME), "{\"cluster\":".repeat(100_000)).unwrap();
}

/// Replaces the peer ID, so that it no longer matches the private key.
fn foreign_identity(folder: &Path) {
    let path = folder.join("identity.json");
    let mut identity: Value = serde_json::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
    identity["id"] = json!(Identity::generate().peer_id.to_string());
    std::fs::write(&path, identity.to_string()).unwrap();
}

/// Simulates a peer that has lost its data. It must not create a new cluster.
fn member_without_data(folder: &Path) {
    let member = json!({"cluster_id": "07".repeat(16), "node_id": 7});
    std::fs::write(folder.join("member.json"), member.to_string()).unwrap();
}

pub fn create_valid_folder(folder: &Path) {
    Identity::generate().save(folder).unwrap();
    let mut keys = vec![
        ("cluster.secret", json!(ClusterSecret::generate().to_hex())),
        ("cluster.replication_factor_min", json!(1)),
        ("cluster.replication_factor_max", json!(2)),
        ("ipfs.backend", json!("embedded")),
        ("ipfs.routers", json!([])),
    ];
    keys.extend(addresses(&Ports::free().unwrap()));
    write_new(folder, keys).unwrap();
}

fn set(folder: &Path, key: &str, value: Value) {
    let path = folder.join(FILE_NAME);
    let mut tree: Value = serde_json::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
    let entry = key.split('.').fold(&mut tree, |tree, field| &mut tree[field]);
    *entry = value;
    std::fs::write(&path, tree.to_string()).unwrap();
}

/// Runs the service until it exits by itself. Returns its exit code and standard error.
pub async fn run(service: ServiceKind, folder: &Path, change: &Change) -> Result<(Option<i32>, String), String> {
    let mut command = Command::new(programs().path(service.name()).unwrap());
    command.arg("--config").arg(folder).stdin(Stdio::null()).kill_on_drop(true);
    match change {
        Set(key, value) => set(folder, key, value.clone()),
        Text(text) => std::fs::write(folder.join(FILE_NAME), text).unwrap(),
        Variable(name, value) => {
            command.env(name, value);
        }
        Flag(flags) => {
            command.args(*flags);
        }
        Folder(change) => change(folder),
    }
    match tokio::time::timeout(TIMEOUT, command.output()).await {
        Err(_) => Err("it accepts the configuration".to_owned()),
        Ok(output) => {
            let output = output.map_err(|error| error.to_string())?;
            Ok((output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned()))
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_refuse_bad_configurations() {
    let rows = rows();
    assert!(rows.len() >= 60);
    let mut failures = Vec::new();
    for (service, what, change, message) in &rows {
        let folder = tempfile::tempdir().unwrap();
        create_valid_folder(folder.path());
        let found = match run(*service, folder.path(), change).await {
            Err(error) => Err(error),
            Ok((code, output)) => {
                // The error message is the last line of the output. There may be log lines before it.
                let sentence = output.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or_default();
                match code {
                    Some(REFUSED) if !sentence.contains(message) => Err(format!("{sentence:?} instead of {message:?}")),
                    Some(REFUSED) if output.contains("panicked") => Err(output),
                    Some(REFUSED) => Ok(()),
                    code => Err(format!("exit code {code:?}: {output}")),
                }
            }
        };
        if let Err(found) = found {
            failures.push(format!("{service}, {what}: {found}"));
        }
    }
    assert!(failures.is_empty(), "{} of {}:\n{}", failures.len(), rows.len(), failures.join("\n"));
}

/// Checks that all services accept the configuration that the other tests modify, and that they do not log the cluster
/// secret.
#[tokio::test(flavor = "multi_thread")]
async fn a_valid_configuration_is_accepted_and_its_secret_not_logged() {
    for service in [Consensus, Monitor, Connector, Gateway] {
        let folder = tempfile::tempdir().unwrap();
        create_valid_folder(folder.path());
        let log = folder.path().join("log");
        let mut command = Command::new(programs().path(service.name()).unwrap());
        command.arg("--config").arg(folder.path()).arg("--debug").stdin(Stdio::null());
        let mut process = command
            .stderr(std::fs::File::create(&log).unwrap())
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let file = pinfold_common::config::File::load(&pinfold_common::config::Args {
            folder: Some(folder.path().to_owned()),
            ..Default::default()
        })
        .unwrap();
        let address = file.announce(service).unwrap();
        eventually(&format!("{service} listens"), || async {
            tokio::net::TcpStream::connect(&address).await.ok().map(drop)
        })
        .await;
        assert_eq!(process.try_wait().unwrap(), None, "{service} ended");
        process.kill().await.unwrap();
        let output = std::fs::read_to_string(&log).unwrap();
        let secret = file.secret().unwrap().to_hex();
        assert!(!output.contains(&secret), "{service} logs the cluster secret");
    }
}

/// `ctl daemon` warns about each setting without effect only once. The services that it starts do not repeat the
/// warning.
// guarantees: C1, C10
#[tokio::test(flavor = "multi_thread")]
async fn settings_without_effect_are_reported_once_per_start() {
    let folder = tempfile::tempdir().unwrap();
    create_valid_folder(folder.path());
    set(folder.path(), "cluster.mdns_interval", json!("10s"));
    set(folder.path(), "cluster.dial_peer_timeout", json!("5s"));
    let output = folder.path().join("stderr.log");
    let mut command = Command::new(TestCluster::ctl());
    command.arg("--config").arg(folder.path()).arg("daemon").stdin(Stdio::null()).stdout(Stdio::null());
    let mut daemon = ProcessTree::spawn(command.stderr(std::fs::File::create(&output).unwrap()));
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    eventually("the peer is ready", || async { read(&output).contains("READY").then_some(()) }).await;
    let pid = Pid::from_raw(daemon.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::INT).unwrap();
    tokio::time::timeout(TIMEOUT, daemon.wait()).await.expect("ctl daemon stops").unwrap();
    let text = read(&output);
    for key in ["cluster.mdns_interval", "cluster.dial_peer_timeout"] {
        assert_eq!(text.matches(key).count(), 1, "{key}:\n{text}");
    }
}
