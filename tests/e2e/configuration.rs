//! Tests `ctl config`, and the log messages about settings without effect.

use std::path::Path;

use pinfold_common::config::keys::{KEYS, Use};
use pinfold_common::files::{PRIVATE, write_atomically};
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::ClusterSecret;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::consensus_peer::ConsensusPeer;
use pinfold_tests::sources::{code, rust_files};
use serde_json::{Value, json};
use tokio::process::Command;

/// Runs `ctl config` and returns its exit code and standard output.
async fn ctl_config(folder: &Path, arguments: &[&str], variables: &[(&str, &str)]) -> (i32, String) {
    let mut command = Command::new(TestCluster::ctl());
    command.arg("config").args(arguments).env("IPFS_CLUSTER_PATH", folder).envs(variables.iter().copied());
    let ended = tokio::time::timeout(TIMEOUT, command.kill_on_drop(true).output()).await.unwrap().unwrap();
    (ended.status.code().unwrap(), String::from_utf8(ended.stdout).unwrap())
}

fn write(folder: &Path, configuration: &Value) {
    write_atomically(&folder.join("service.json"), configuration.to_string().as_bytes(), PRIVATE).unwrap();
}

#[tokio::test]
async fn a_check_names_every_problem_of_every_service() {
    let folder = tempfile::tempdir().unwrap();
    Identity::generate().save(folder.path()).unwrap();
    let secret = "5e".repeat(32);
    write(folder.path(), &json!({"cluster": {"secret": secret, "mdns_interval": "10s"}, "informer": {"disk": {}}}));
    let (code, out) = ctl_config(folder.path(), &["check"], &[]).await;
    assert!(code == 0 && out.contains("is valid") && out.contains("cluster.mdns_interval: Peers"), "{code} {out}");

    let broken = json!({
        "cluster": {"peernam": "a", "secret": "short", "replication_factor_min": "two"},
        "consensus": {"raft": {"max_voters": 4, "trailing_logs": 0}},
        "monitor": {"pubsubmon": {"check_interval": "0s"}},
        "informer": {"disk": {"metric_type": "inodes", "watermark": 7}},
        "api": {"restapi": {"max_header_bytes": 1}},
    });
    write(folder.path(), &broken);
    let (code, out) = ctl_config(folder.path(), &["check"], &[("CLUSTER_REPIN_STOPFRACTION", "2")]).await;
    let expected = [
        "did you mean cluster.peername?",
        "cluster.secret",
        "cluster.replication_factor_min",
        "consensus.raft.max_voters",
        "consensus.raft.trailing_logs",
        "repin.stop_fraction",
        "monitor.pubsubmon.check_interval",
        "informer.disk.metric_type",
        "informer.disk.watermark",
        "api.restapi.max_header_bytes",
    ];
    assert_eq!((code, out.lines().count()), (1, expected.len()), "{out}");
    for key in expected {
        assert!(out.contains(key), "{key} is missing: {out}");
    }
}

#[tokio::test]
async fn a_check_reads_files_as_the_peer_would() {
    let folder = tempfile::tempdir().unwrap();
    Identity::generate().save(folder.path()).unwrap();
    let check = async |mut ipfs: Value| {
        ipfs["backend"] = json!("embedded");
        let configuration = json!({"cluster": {"secret": "5e".repeat(32)}, "repin": {"grace": "2d"}, "informer": {"disk": {}}, "ipfs": ipfs});
        let text = format!("\u{feff}{configuration:#}").replace('\n', "\r\n");
        write_atomically(&folder.path().join("service.json"), text.as_bytes(), PRIVATE).unwrap();
        ctl_config(folder.path(), &["check"], &[]).await
    };
    std::fs::write(folder.path().join("a.deny"), "\u{feff}/ipfs/bafkqaaa\r\nnonsense\r\n").unwrap();
    let (code, out) =
        check(json!({"embedded": {"storage_max_bytes": "10GB"}, "gateway": {"denylists": ["a.deny"]}})).await;
    assert!(code == 0 && out.contains("nonsense") && out.contains("line 2"), "{code} {out}");
    for (ipfs, key) in [
        (json!({"gateway": {"denylists": ["absent.deny"]}}), "absent.deny"),
        (json!({"embedded": {"gateways": ["ftp://x"]}}), "ipfs.embedded.gateways"),
    ] {
        let (code, out) = check(ipfs).await;
        assert!(code == 1 && out.contains(key), "{code} {out}");
    }
}

#[tokio::test]
async fn settings_are_shown_with_their_origin_and_without_secrets() {
    let folder = tempfile::tempdir().unwrap();
    write(folder.path(), &json!({"cluster": {"secret": "5e".repeat(32), "peername": "a"}}));
    let variables = [("CLUSTER_REPIN_GRACE", "7m"), ("CLUSTER_RESTAPI_BASICAUTHCREDENTIALS", "ann:hunter2")];
    let (code, out) = ctl_config(folder.path(), &["show"], &variables).await;
    assert_eq!(code, 0, "{out}");
    for line in [
        "cluster.secret = \"hidden\" (service.json)",
        "cluster.peername = \"a\" (service.json)",
        "repin.grace = \"7m\" (CLUSTER_REPIN_GRACE)",
        "api.restapi.basic_auth_credentials = \"hidden\" (CLUSTER_RESTAPI_BASICAUTHCREDENTIALS)",
        "backup.keep = 7 (default)",
        "informer.numpin: section missing, so the peer does not publish its number of pins",
    ] {
        assert!(out.lines().any(|found| found == line), "{line:?} is missing: {out}");
    }
    assert!(!out.contains("5e5e") && !out.contains("hunter2"), "{out}");

    let (_, out) = ctl_config(folder.path(), &["show", "repin", "cluster.mdns_interval"], &variables).await;
    let grace = KEYS.iter().find(|key| key.path == "repin.grace").unwrap();
    assert!(out.contains(grace.description()) && out.contains("CLUSTER_REPIN_GRACE"), "{out}");
    assert!(out.contains("cluster.mdns_interval: has no effect") && !out.contains("backup.keep"), "{out}");
    assert_eq!(ctl_config(folder.path(), &["show", "repin.grce"], &[]).await.0, 1);
}

/// If a service is started without `ctl`, the service itself must warn about settings without effect.
#[tokio::test]
async fn a_service_names_settings_without_effect_when_it_starts() {
    let folder = tempfile::tempdir().unwrap();
    let settings = vec![("cluster.mdns_interval", json!("10s"))];
    let peer = ConsensusPeer::prepare(&folder.path().join("peer"), &ClusterSecret::generate(), settings);
    let _process = peer.start(None);
    eventually("the warning", || async {
        let log = std::fs::read_to_string(peer.log()).unwrap();
        let named = |line: &str| line.contains("no effect") && line.contains("cluster.mdns_interval");
        log.lines().any(named).then_some(())
    })
    .await;
}

/// If the code does not read a setting, the table of all settings must say that it has no effect.
#[test]
fn every_supported_key_is_read() {
    let folders = [
        "components/http/src",
        "ipfs/network/src",
        "common/src",
        "consensus-svc/src",
        "monitor-svc/src",
        "ipfs-connector/src",
        "api-gateway/src",
    ];
    let files = folders.into_iter().flat_map(rust_files).filter(|(file, _)| !file.contains("config/keys"));
    let code: String = files.map(|(_, text)| code(&text).unwrap()).collect();
    let supported = KEYS.iter().filter(|key| matches!(key.usage, Use::Shown | Use::Hidden));
    let unread = supported.filter(|key| {
        let (section, name) = key.split();
        // For ports and informers, the code contains only the last part of a key. It adds the section when it reads the
        // key.
        let is_joined = ["api.", "informer.", "ipfs.gateway"].iter().any(|joined| section.starts_with(joined));
        let part = name.strip_prefix("cors_").unwrap_or(name);
        let is_read = code.contains(&format!("\"{}\"", key.path)) || is_joined && code.contains(&format!("{part}\""));
        !is_read
    });
    let unread: Vec<&str> = unread.map(|key| key.path).collect();
    assert!(unread.is_empty(), "{unread:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_section_fails_the_check_and_stops_a_peer_only_if_it_drops_passwords() {
    let cluster = TestCluster::start(1).await;
    let (peer, path) = (cluster.peer(0), cluster.peer(0).folder.join("service.json"));
    let mut configuration: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    let append = |configuration: &Value, section: &str| {
        let text = configuration.to_string();
        let text = format!("{},\n\"{section}\": {{}}\n}}", text.strip_suffix('}').unwrap());
        write_atomically(&path, text.as_bytes(), PRIVATE).unwrap();
    };
    peer.stop().await;
    configuration["repin"] = json!({"grace": "5m"});
    append(&configuration, "repin");
    let (code, out) = ctl_config(&peer.folder, &["check"], &[]).await;
    assert!(code == 1 && out.contains("repin appears twice, in line 1 and in line 2"), "{out}");
    peer.resume().await;
    peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();
    crate::doctor::reports(&peer.folder, "repeated-key", "repin appears twice").await;

    peer.stop().await;
    configuration["api"]["restapi"]["basic_auth_credentials"] = json!({"ann": "ann-password"});
    append(&configuration, "api");
    peer.resume().await;
    let refusal = peer.wait_ready(TIMEOUT, |_| {}).await.unwrap_err().to_string();
    assert!(refusal.contains("basic_auth_credentials would be dropped"), "{refusal}");
}

#[tokio::test]
async fn a_setting_is_checked_before_it_is_kept() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    Identity::generate().save(folder).unwrap();
    let cluster = json!({"secret": "5e".repeat(32), "mdns_interval": "10s"});
    write(folder, &json!({"cluster": cluster, "informer": {"disk": {}, "tags": {"tags": {"disk": "ssd"}}}}));
    let text = || std::fs::read_to_string(folder.join("service.json")).unwrap();

    let before = text();
    let wrong = [
        ("repin.grase", "1h"),
        ("repin.grace", "soon"),
        ("logging.level", "bogus"),
        ("ipfs.embedded.folder", folder.to_str().unwrap()),
        ("consensus.raft.max_voters", "4"),
        ("monitor.notify_url", "chat.example"),
        ("cluster.secret", &"00".repeat(32)),
    ];
    for (key, value) in wrong {
        assert_eq!(ctl_config(folder, &["set", key, value], &[]).await.0, 1, "{key}");
    }
    assert_eq!(ctl_config(folder, &["set", "repin.grace", "1h"], &[("CLUSTER_REPIN_GRACE", "2h")]).await.0, 1);
    assert_eq!(text(), before);

    let right = [
        ("cluster.peername", "007", "007", "Restart"),
        ("cluster.replication_factor_min", "-1", "-1", "Restart"),
        ("ipfs.embedded.storage_max_bytes", "2TB", "2000000000000", "Restart"),
        ("api.allowed_hosts", r#"["a", "b"]"#, r#"["a","b"]"#, "Restart"),
        ("monitor.notify_url", "https://chat.example/hook", "hidden", "Restart"),
        ("replication", "2", "2", "Restart"),
        ("monitor.monbasic.check_interval", "5s", "5s", "Restart"),
        ("logging.level", "debug", "debug", "No restart"),
        ("zone", "attic", "attic", "Restart"),
        ("zone", "attic", "attic", "already"),
    ];
    for (key, value, shown, effect) in right {
        let (code, out) = ctl_config(folder, &["set", key, value], &[]).await;
        assert!(code == 0 && out.contains(effect), "{key}: {out}");
        assert_eq!(ctl_config(folder, &["get", key], &[]).await, (0, format!("{shown}\n")));
    }
    let saved: Value = serde_json::from_str(&text()).unwrap();
    assert_eq!(saved["cluster"]["mdns_interval"], "10s");
    assert_eq!(saved["informer"]["tags"]["tags"], json!({"disk": "ssd", "group": "attic"}));
}
