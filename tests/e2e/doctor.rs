//! Tests that `ctl doctor` finds problems, and that the files of `ctl debug bundle` contain no secrets.

use std::ops::Add as _;
use std::path::Path;
use std::time::Duration;

use ctl::local::Programs;
use ctl::local::cluster::Ipfs;
use ctl::local::peer::Peer;
use ctl::local::ports::Ports;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind};
use pinfold_test_support::small_disk::SmallDisk;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster, programs};
use pinfold_tests::needs::{self, Need};
use pinfold_tests::process;
use rcgen::{CertificateParams, KeyPair};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::{Value, json};
use tokio::process::Command;

use crate::kubo::daemon;
use crate::users;

#[path = "../chaos/proxy.rs"]
mod proxy;

const OFFLINE: Ipfs = Ipfs::Embedded { gateways: Vec::new() };

/// Runs `ctl --config <folder>` without credentials for the API. `ctl` must ignore the wrong address in `PINFOLD_HOST`.
async fn ctl_at(folder: &Path, arguments: &[&str]) -> (i32, String) {
    let mut command = Command::new(TestCluster::ctl());
    command.arg("--config").arg(folder).args(arguments).env("PINFOLD_HOST", "127.0.0.1:1").kill_on_drop(true);
    let ended = tokio::time::timeout(TIMEOUT, command.output()).await.expect("ctl ends in time").unwrap();
    let errors = String::from_utf8_lossy(&ended.stderr).into_owned();
    (ended.status.code().unwrap(), String::from_utf8(ended.stdout).unwrap() + &errors)
}

/// Returns what `ctl doctor` reports about a peer, as pairs of kind and text. Leaves out the problems of this machine,
/// such as a full disk or a low limit on open files.
async fn findings(folder: &Path) -> Vec<(String, String)> {
    let (code, out) = ctl_at(folder, &["--enc", "json", "doctor"]).await;
    let report: Value = serde_json::from_str(&out).unwrap_or_else(|error| panic!("{error}: {out}"));
    let findings = report["findings"].as_array().unwrap();
    let needs_action = findings.iter().any(|finding| finding["severity"] != "advice");
    assert_eq!(code, i32::from(needs_action), "{out}");
    let text = |finding: &Value, field: &str| finding[field].as_str().unwrap().to_owned();
    assert!(findings.iter().all(|finding| !text(finding, "why").is_empty() && !text(finding, "action").is_empty()));
    findings
        .iter()
        .map(|finding| (text(finding, "kind"), format!("{} {}", text(finding, "what"), text(finding, "why"))))
        .collect()
}

/// Waits until `ctl doctor` reports a problem of this kind that contains `part`.
pub async fn reports(folder: &Path, kind: &str, part: &str) {
    eventually(&format!("{kind}: {part}"), || async {
        let found = findings(folder).await;
        eprintln!("{found:?}");
        found.iter().any(|(found, what)| found == kind && what.contains(part)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_healthy_cluster_has_no_problems_and_a_stopped_peer_is_found_from_both_sides() {
    let cluster = TestCluster::start(3).await;
    let folder = |index: usize| cluster.peer(index).folder.clone();
    eventually("no problems", || async {
        let found = findings(&folder(0)).await;
        eprintln!("{found:?}");
        found.iter().all(|(kind, _)| ["disk", "open-files"].contains(&kind.as_str())).then_some(())
    })
    .await;
    // Clients on other machines can ask a running peer to examine itself.
    let remote = cluster.run_ctl(1, &["doctor"]).await.1;
    assert!(remote.contains("Examined peer1, ") && remote.contains("peer2"), "{remote}");

    cluster.peer(2).kill().await;
    reports(&folder(2), "stopped", "is not running").await;
    reports(&folder(0), "unreachable", "peer2 does not respond").await;
    // The remaining peer has no majority, so there is no leader.
    cluster.peer(1).kill().await;
    reports(&folder(0), "no-leader", "waiting for a majority").await;
    let advice = ctl_at(&folder(0), &["doctor"]).await.1;
    assert!(advice.contains("state recover") && !advice.contains("run `ctl peers rm`"), "{advice}");
}

/// Stops a peer, changes a setting in its service.json, and starts it again.
async fn reconfigure(peer: &Peer, key: &str, value: Value) {
    peer.kill().await;
    let path = peer.folder.join("service.json");
    let mut tree: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    *tree.pointer_mut(&format!("/{}", key.replace('.', "/"))).expect("the setting exists") = value;
    std::fs::write(&path, tree.to_string()).unwrap();
    peer.resume().await;
}

// guarantees: J4
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_with_another_secret_is_named_by_all_peers() {
    let cluster = TestCluster::start(3).await;
    reconfigure(cluster.peer(2), "cluster.secret", json!(ClusterSecret::generate().to_hex())).await;
    let own = "This peer has a different cluster secret than peer0 and peer1";
    reports(&cluster.peer(2).folder, "secret", own).await;
    reports(&cluster.peer(0).folder, "secret", "peer2 has a different cluster secret").await;
    // `ctl doctor` also finds the wrong secret if the peer is stopped.
    cluster.peer(2).kill().await;
    reports(&cluster.peer(2).folder, "secret", own).await;
}

// guarantees: J4
#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_address_and_a_slow_link_are_explained() {
    let unset = |service: &'static str| (service, json!(""));
    let announced = ["services.consensus.announce_multiaddress", "services.connector.announce_multiaddress"];
    let fixed_timer = vec![("consensus.raft.election_timeout", json!("600ms"))];
    let cluster = TestCluster::start_with(2, OFFLINE, [announced.map(unset).to_vec(), fixed_timer].concat()).await;
    let [near, far] = [cluster.peer(0), cluster.peer(1)];
    reports(&near.folder, "voters", "2 voters").await;

    let nobody = Ports::free().unwrap().gateway;
    reconfigure(far, announced[1], json!(format!("/ip4/127.0.0.1/tcp/{nobody}"))).await;
    reports(&far.folder, "service", "ipfs-connector of peer1 does not respond").await;
    reports(&near.folder, "unreachable", "ipfs-connector of peer1 does not respond").await;

    // This must be the last part of the test, because the slow link would delay all further changes.
    let consensus = cluster.config(1).local(ServiceKind::Consensus).unwrap();
    let port = consensus.rsplit_once(':').unwrap().1.parse().unwrap();
    let link = proxy::SlowLink::to(port, Duration::from_millis(100)).await;
    reconfigure(far, announced[0], json!(format!("/ip4/127.0.0.1/tcp/{}", link.port))).await;
    reports(&near.folder, "raft-timing", "A round trip to peer1 takes ").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_clock_is_found() {
    if !needs::are_met(&[Need::Faketime]) {
        return;
    }
    let library = needs::faketime().unwrap();
    let wrappers = tempfile::tempdir().unwrap();
    let faked = format!(
        "case \"$*\" in *peer2*) export LD_PRELOAD={} FAKETIME=+7m FAKETIME_DONT_FAKE_MONOTONIC=1;; esac\nexec",
        library.display()
    );
    for name in ["consensus-svc", "monitor-svc", "ipfs-connector", "api-gateway"] {
        // Only monitor-svc gets a wrong clock, because libfaketime does not work with the memory allocator of the other
        // services.
        let prefix = if name == "monitor-svc" { &faked } else { "exec" };
        process::wrap(wrappers.path(), &programs().path(name).unwrap(), prefix).unwrap();
    }
    let programs = Programs::in_folder(wrappers.path().to_owned());
    let cluster = TestCluster::start_programs(3, OFFLINE, Vec::new(), programs).await;
    for index in [0, 2] {
        // Check only the beginning of the message. The difference between the clocks varies, because it is rounded
        // down, and time passes between the measurements.
        reports(&cluster.peer(index).folder, "clock", "The clock of peer2 is").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_of_the_machine_and_a_missing_backup_are_found() {
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key] = ["api.crt", "api.key"].map(|name| folder.path().join(name));
    let own = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec!["pinfold.example".to_owned()]).unwrap();
    params.not_after = std::time::SystemTime::now().add(Duration::from_secs(5 * 86_400)).into();
    std::fs::write(&certificate, params.self_signed(&own).unwrap().pem()).unwrap();
    std::fs::write(&key, own.serialize_pem()).unwrap();
    let settings = vec![
        ("backup.interval", json!("0s")),
        ("api.restapi.ssl_cert_file", json!(certificate)),
        ("api.restapi.ssl_key_file", json!(key)),
    ];
    let cluster = TestCluster::start_with(1, OFFLINE, settings).await;
    let peer = cluster.peer(0);
    reports(&peer.folder, "certificate", "expires in 4 days").await;
    reports(&peer.folder, "backup", "has no backup, and does not create any").await;

    let created = cluster.run_ctl(0, &["--https", "--no-check-certificate", "backup", "create"]).await;
    assert_eq!(created.0, 0, "{created:?}");
    assert!(findings(&peer.folder).await.iter().all(|(kind, _)| kind != "backup"));
    let monitor = peer.service(ServiceKind::Monitor).unwrap().pid().unwrap();
    let few = Rlimit { current: Some(1000), maximum: Some(1000) };
    prlimit(Pid::from_raw(monitor.try_into().unwrap()), Resource::Nofile, few).unwrap();
    reports(&peer.folder, "open-files", "monitor-svc of peer0 may open only 1000 files").await;

    if needs::are_met(&[Need::Root, Need::Tmpfs]) {
        let _disk = SmallDisk::mount_over(&peer.folder.join("monitor"), "1m").unwrap();
        reports(&peer.folder, "disk", "The disk of peer0 is nearly full: 1.0 MB of 1.0 MB are free").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unsuitable_settings_of_kubo_are_found() {
    if !needs::are_met(&[Need::Kubo]) {
        return;
    }
    let settings = [("Datastore.StorageMax", "\"100MB\""), ("Swarm.ConnMgr.HighWater", "1")];
    let daemon = daemon::start_with(&settings, &["--enable-gc"]);
    let cluster = TestCluster::start_with(1, Ipfs::RunningKubo(vec![daemon.api.clone()]), Vec::new()).await;
    let folder = &cluster.peer(0).folder;
    reports(folder, "ipfs-gc", "The IPFS node of peer0 collects garbage automatically").await;
    reports(folder, "ipfs-storage", "Kubo on peer0 may use only").await;
    reports(folder, "ipfs-connections", "Kubo on peer0 keeps at most 1 connection").await;
    drop(daemon);
    reports(folder, "ipfs", "The IPFS node of peer0 does not work").await;
}

/// Unpacks the bundle with `tar`. Returns the names and contents of all files.
pub fn unpack(bundle: &Path, folder: &Path) -> Vec<(String, String)> {
    let unpacked = std::process::Command::new("tar").arg("-xzf").arg(bundle).arg("-C").arg(folder).status().unwrap();
    assert!(unpacked.success());
    let mut files = Vec::new();
    let mut todo = vec![folder.to_owned()];
    while let Some(next) = todo.pop() {
        for entry in std::fs::read_dir(next).unwrap().map(|entry| entry.unwrap().path()) {
            match entry.is_dir() {
                true => todo.push(entry),
                false => {
                    let name = entry.strip_prefix(folder).unwrap().display().to_string();
                    files.push((name, std::fs::read_to_string(&entry).unwrap()));
                }
            }
        }
    }
    files
}

#[tokio::test(flavor = "multi_thread")]
async fn a_debug_bundle_has_everything_but_secrets_even_if_the_peer_is_stopped() {
    let settings = vec![
        ("api.restapi.basic_auth_credentials", json!({"ann": "hunter2"})),
        ("logging.folder", json!("logs of services")),
    ];
    let cluster = TestCluster::start_with(1, OFFLINE, settings).await;
    let peer = cluster.peer(0);
    let login = ["--basic-auth", "ann:hunter2"];
    users::ctl(&cluster, 0, &[&login[..], &["user", "add", "bob"]].concat(), "bob-password\n").await;
    let create = [&login[..], &["token", "create", "--role", "read", "--owner", "bob"]].concat();
    let token = cluster.ctl_prints(0, &create).await;
    let token = token.trim();
    // Simulate a bug that writes secrets to a log.
    let log = peer.folder.join("logs of services/api-gateway.log");
    std::fs::write(log.with_file_name("other.log"), "a log of another program").unwrap();
    let mut text = std::fs::read_to_string(&log).unwrap();
    text.push_str(&format!(
        "Authorization: Bearer {token}\npassword_hash $argon2id$v=19$m=19456,t=2,p=1$c2Fs$aGFzaA\n"
    ));
    std::fs::write(&log, text).unwrap();

    let identity: Value = serde_json::from_slice(&std::fs::read(peer.folder.join("identity.json")).unwrap()).unwrap();
    let secret = cluster.config(0).secret().unwrap().to_hex();
    let token_secret = token.rsplit('_').next().unwrap();
    let secrets = [secret.as_str(), "hunter2", token_secret, identity["private_key"].as_str().unwrap(), "aGFzaA"];
    let outer = tempfile::tempdir().unwrap();
    let bundle = async |name: &str| {
        let path = outer.path().join(format!("{name}.tar.gz"));
        let (code, out) = ctl_at(&peer.folder, &["debug", "bundle", "--output", path.to_str().unwrap()]).await;
        assert_eq!(code, 0, "{out}");
        let folder = outer.path().join(name);
        std::fs::create_dir(&folder).unwrap();
        let files = unpack(&path, &folder);
        for (file, text) in &files {
            for secret in secrets {
                assert!(!text.contains(secret), "{file} contains {secret}");
            }
            assert!(out.contains(file.split_once('/').unwrap().1) || file.ends_with("README.txt"), "{file}: {out}");
        }
        files
    };
    let expected = |files: &[(String, String)], name: &str, part: &str| {
        let file = files.iter().find(|(file, _)| file.ends_with(name)).unwrap_or_else(|| panic!("{name} is missing"));
        assert!(file.1.contains(part), "{name} lacks {part:?}: {}", file.1);
    };
    let running = bundle("running").await;
    let stopped = {
        peer.kill().await;
        bundle("stopped").await
    };
    for files in [&running, &stopped] {
        expected(files, "versions.txt", "consensus-svc 0.");
        expected(files, "configuration/service.json", "peer0");
        expected(files, "configuration/settings.json", "\"hidden\"");
        expected(files, "logs/consensus-svc.log", "INFO");
        assert!(!files.iter().any(|(file, _)| file.ends_with("other.log")));
        expected(files, "system.txt", "MemTotal");
        expected(files, "doctor.txt", "Examined peer0");
    }
    expected(&running, "metrics/consensus-svc.txt", "pinfold_consensus_has_leader 1");
    expected(&running, "status/consensus.json", "\"role\": \"ROLE_LEADER\"");
    expected(&stopped, "README.txt", "missing: ");
}
