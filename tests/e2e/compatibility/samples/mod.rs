//! Opens the data that each release has written: the folders of three peers with their settings and content, a backup,
//! and an export.

mod folder;
mod local_cluster;
mod record;

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use pinfold_common::config::tree::find;
use pinfold_common::program::optional_port::{IPFS_GATEWAY, IPFS_PROXY};
use pinfold_test_http::Request;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::folder::PEERS;
use self::local_cluster::{LocalCluster, USER, password, ports, reserve_ports};
use super::FIRST_RELEASE;
use super::release::{Release, documents, stored, versions_with};

pub const CLUSTER: &str = "cluster.tar.gz";
const EXPORT: &str = "export.jsonl";
const CONTENTS: &str = "contents.json";
/// The target of a backup with content, in the folder of the first peer.
const TARGET: &str = "backup-target";
const UNPINNED_TEXT: &str = "kept without a pin";

/// The text of a block that is too large for the database of the block store.
fn large_text() -> String {
    "large\n".repeat(20_000)
}

/// What a sample contains besides the pins of its export.
#[derive(Serialize, Deserialize)]
struct Contents {
    /// The text of each file, by its IPFS path.
    files: BTreeMap<String, String>,
    /// The output of `ctl <noun> ls`, by noun. Empty if the release has no users.
    lists: BTreeMap<String, Vec<Value>>,
    /// The IPFS path of [`large_text`]. Only releases that have names and backups with content have it.
    large: Option<String>,
    /// The CID of [`UNPINNED_TEXT`], if the release can keep uploads without a pin.
    unpinned: Option<String>,
    /// The paths among `files` that are private. A release that has them also has mutable files.
    #[serde(default)]
    private: Vec<String>,
}

impl Contents {
    fn all_files(&self) -> Vec<(String, String)> {
        self.files.clone().into_iter().chain(self.large.clone().map(|path| (path, large_text()))).collect()
    }

    /// Checks what strangers get at an IPFS gateway, and the mutable files at an IPFS proxy.
    async fn assert_keeps_privacy_and_tree(&self, gateway: &str, proxy: &str) {
        if self.private.is_empty() {
            return;
        }
        for path in self.files.keys() {
            let expected = if self.private.contains(path) { 404 } else { 200 };
            let read = Request::line(&format!("GET {path}"));
            eventually(path, || async { progress(read.send(gateway).await.unwrap().status) == expected }).await;
        }
        let login = format!("Basic {}", BASE64_STANDARD.encode(format!("{USER}:{}", password())));
        let read = Request::line("POST /api/v0/files/read?arg=/note").header("authorization", &login);
        assert_eq!(read.send(proxy).await.unwrap().text(), "mutable");
    }
}

/// An unpacked sample.
struct Sample {
    version: String,
    folder: tempfile::TempDir,
    contents: Contents,
}

impl Sample {
    fn unpack(version: &str) -> Sample {
        eprintln!("opening the sample of {version}");
        let contents = serde_json::from_slice(&fs::read(stored(version).join(CONTENTS)).unwrap()).unwrap();
        Sample { version: version.to_owned(), folder: folder::unpack(&stored(version).join(CLUSTER)), contents }
    }

    async fn start(&self, peers: u16) -> LocalCluster {
        let mut cluster = LocalCluster::start(&Release::current(), self.folder.path(), peers).await;
        cluster.has_users = !self.contents.lists.is_empty();
        cluster
    }

    fn first_peer(&self) -> PathBuf {
        folder::peer(self.folder.path(), 0)
    }

    /// Runs a program on the folder of the first peer.
    async fn offline(&self, program: &str, arguments: &[&str]) -> String {
        let peer = self.first_peer();
        Release::current().prints(program, &[&["--config", peer.to_str().unwrap()], arguments].concat()).await
    }

    fn assert_has_all_pins(&self, export: &str) {
        let expected = documents(&fs::read_to_string(stored(&self.version).join(EXPORT)).unwrap());
        assert_keeps(&json!(documents(export)), &json!(expected), "export");
    }

    fn assert_has_cids(&self, export: &str) {
        let cids = |export: &str| documents(export).iter().map(|entry| entry["cid"].clone()).collect::<Vec<_>>();
        assert_eq!(cids(export), cids(&fs::read_to_string(stored(&self.version).join(EXPORT)).unwrap()));
    }

    async fn assert_has_users(&self, cluster: &LocalCluster) {
        for (noun, expected) in &self.contents.lists {
            let found = documents(&cluster.ctl(&["--enc", "json", noun, "ls"]).await);
            assert_keeps(&json!(found), &json!(expected), noun);
        }
    }
}

/// Asserts that two values are equal, except that objects in `found` may have further fields.
fn assert_keeps(found: &Value, expected: &Value, path: &str) {
    match (found, expected) {
        (Value::Object(_), Value::Object(fields)) => {
            fields.iter().for_each(|(name, value)| assert_keeps(&found[name], value, &format!("{path}.{name}")));
        }
        (Value::Array(own), Value::Array(items)) if own.len() == items.len() => {
            (0..items.len()).for_each(|at| assert_keeps(&own[at], &items[at], &format!("{path}[{at}]")));
        }
        _ => assert_eq!(found, expected, "{path}"),
    }
}

/// Whether all pins have all their copies.
async fn is_pinned_everywhere(cluster: &LocalCluster) -> bool {
    let printed = documents(&cluster.ctl(&["--enc", "json", "status"]).await);
    let mut peers = printed.iter().flat_map(|pin| pin["peer_map"].as_object().expect("statuses").values());
    !printed.is_empty() && peers.all(|peer| peer["status"] == "pinned" || peer["status"] == "remote")
}

/// The configuration of the first release names neither the IPFS gateway nor the IPFS proxy, so all its peers have the
/// same default ports. Returns listeners on the ports that `ctl up` would give to a new peer, but that this cluster
/// does not need.
fn occupy_unnamed_ports(sample: &Sample) -> Vec<TcpListener> {
    let settings = folder::settings(sample.folder.path(), 0);
    let optional = [(IPFS_GATEWAY, ports(0).ipfs_gateway), (IPFS_PROXY, ports(0).ipfs_proxy)];
    let unnamed = optional.into_iter().filter(|(key, _)| find(&settings, key).is_none());
    unnamed.map(|(_, port)| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap()).collect()
}

// guarantees: E9, E10
#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_of_every_release_starts_with_all_its_data() {
    let _ports = reserve_ports().await;
    for version in versions_with(CLUSTER) {
        let sample = Sample::unpack(&version);
        let _occupied = occupy_unnamed_ports(&sample);
        sample.offline("ctl", &["config", "check"]).await;
        let cluster = sample.start(PEERS).await;
        if version == FIRST_RELEASE {
            for key in [IPFS_GATEWAY, IPFS_PROXY] {
                let warnings = cluster.output().matches(&format!("set {key} to")).count();
                assert!(warnings >= usize::from(PEERS - 1), "{warnings} warnings about {key}");
            }
        }
        sample.assert_has_all_pins(&cluster.ctl(&["state", "export", "--consistent"]).await);
        sample.assert_has_users(&cluster).await;
        eventually("all copies", || async { is_pinned_everywhere(&cluster).await.then_some(()) }).await;
        if let Some(cid) = &sample.contents.unpinned {
            assert_eq!(cluster.ctl(&["cat", cid]).await, UNPINNED_TEXT);
        }
        // This would delete the content if the nodes had forgotten their pins.
        cluster.ctl(&["ipfs", "gc"]).await;
        for (path, text) in &sample.contents.all_files() {
            assert_eq!(cluster.ctl(&["cat", path]).await, *text, "{path}");
            cluster.ctl(&["pin", "verify", path.split('/').nth(2).unwrap()]).await;
        }
        let [gateway, proxy] = [ports(0).ipfs_gateway, ports(0).ipfs_proxy].map(|port| format!("127.0.0.1:{port}"));
        sample.contents.assert_keeps_privacy_and_tree(&gateway, &proxy).await;
        cluster.ctl(&["add", "--wait", stored(&version).join(EXPORT).to_str().unwrap()]).await;
        cluster.stop().await;
    }
}

/// The name and the content of each file in a folder.
fn files_in(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

// guarantees: E9
#[tokio::test(flavor = "multi_thread")]
async fn the_backup_of_every_release_is_exported_and_restored() {
    for version in versions_with(CLUSTER) {
        let sample = Sample::unpack(&version);
        let backup = fs::read_dir(sample.first_peer().join("backups")).unwrap().next().unwrap().unwrap().path();
        let (before, path) = (files_in(&backup), backup.to_str().unwrap());
        fs::remove_dir_all(sample.first_peer().join("raft")).unwrap();
        sample.assert_has_all_pins(&sample.offline("consensus-svc", &["state", "export", "--from", path]).await);
        sample.offline("ctl", &["backup", "restore", "--force", path]).await;
        sample.assert_has_all_pins(&sample.offline("consensus-svc", &["state", "export"]).await);
        assert!(files_in(&backup) == before, "the backup has changed");
        assert!(!sample.first_peer().join("raft.scratch").exists());

        let _ports = reserve_ports().await;
        let cluster = sample.start(1).await;
        // The pins now begin to leave the peers that are not members of the new cluster.
        sample.assert_has_cids(&cluster.ctl(&["state", "export", "--consistent"]).await);
        sample.assert_has_users(&cluster).await;
        cluster.stop().await;
    }
}

// guarantees: E9
#[tokio::test(flavor = "multi_thread")]
async fn the_export_of_every_release_is_imported() {
    for version in versions_with(EXPORT) {
        let sample = Sample::unpack(&version);
        let export = stored(&version).join(EXPORT);
        fs::remove_dir_all(sample.first_peer().join("raft")).unwrap();
        sample.offline("consensus-svc", &["state", "import", "--force", export.to_str().unwrap()]).await;
        sample.assert_has_all_pins(&sample.offline("consensus-svc", &["state", "export"]).await);
    }
}

// guarantees: E9
#[tokio::test(flavor = "multi_thread")]
async fn the_backup_with_content_of_every_release_is_restored() {
    let mut samples: Vec<Sample> = versions_with(CLUSTER).iter().map(|version| Sample::unpack(version)).collect();
    samples.retain(|sample| sample.first_peer().join(TARGET).exists());
    assert!(!samples.is_empty());
    for sample in samples {
        let (cluster, target) = (TestCluster::start(2).await, sample.first_peer().join(TARGET));
        for verb in ["verify", "restore"] {
            cluster.ctl_prints(0, &["backup", verb, target.to_str().unwrap()]).await;
        }
        eventually("the users", || async { (cluster.rest(0).get("/id").await.status == 401).then_some(()) }).await;
        let login = format!("--basic-auth={USER}:{}", password());
        let ctl = async |arguments: &[&str]| cluster.ctl_prints(0, &[&[login.as_str()], arguments].concat()).await;
        for (path, text) in sample.contents.all_files() {
            assert_eq!(ctl(&["cat", &path]).await, text, "{path}");
        }
        for (noun, expected) in &sample.contents.lists {
            assert_keeps(&json!(documents(&ctl(&["--enc", "json", noun, "ls"]).await)), &json!(expected), noun);
        }
        sample.assert_has_cids(&ctl(&["state", "export", "--consistent"]).await);
        let [gateway, proxy] = ["ipfs.gateway", "api.ipfsproxy"].map(|section| cluster.port(0, section));
        sample.contents.assert_keeps_privacy_and_tree(&gateway, &proxy).await;
    }
}
