//! Migrates a peer of IPFS Cluster whose files are part of the test data. This test does not need IPFS Cluster itself.

use std::path::Path;

use ctl::local::ports::Ports;
use pinfold_common::files::{PRIVATE, write_atomically};
use pinfold_common::security::identity::Identity;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::sources::root;
use serde_json::{Value, json};

use super::{ctl, files, migrate, migrates, own_ports, start};

/// A peer to which some of the pins are allocated. Its private key is not part of the test data, so the migrated peer
/// has another ID.
const HOLDER: &str = "12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6";
/// Expiry of all pins in the test data. Only one pin was created with an expiry, and IPFS Cluster has copied it to the
/// others by mistake.
const EXPIRY: &str = "2026-11-25T11:07:43Z";
const PINS: usize = 9;

fn recorded(name: &str) -> String {
    std::fs::read_to_string(root().join("tests/testdata/original").join(name)).unwrap()
}

/// Writes the files of the IPFS Cluster peer. Returns the argument of `ctl migrate` that names the file with its
/// pinset.
fn write_peer(folder: &Path, change: impl FnOnce(&mut Value)) -> Vec<String> {
    let mut settings: Value = serde_json::from_str(&recorded("service.json")).unwrap();
    change(&mut settings);
    write_atomically(&folder.join("service.json"), settings.to_string().as_bytes(), PRIVATE).unwrap();
    let identity = Identity::generate();
    identity.save(folder).unwrap();
    std::fs::create_dir_all(folder.join("raft/snapshots")).unwrap();
    std::fs::write(folder.join("raft/raft.db"), "a store of IPFS Cluster").unwrap();
    let export = folder.parent().unwrap().join("export.jsonl");
    std::fs::write(&export, recorded("export.jsonl").replace(HOLDER, &identity.peer_id.to_string())).unwrap();
    vec![format!("--pinset={}", export.display())]
}

/// IPFS Cluster is not installed, so its pinset is read from a file. The migrated peer must not move the pins of the
/// other peers until they have joined.
// guarantees: I9
#[tokio::test(flavor = "multi_thread")]
async fn a_recorded_peer_is_migrated_with_its_configuration_and_pins() {
    let outer = tempfile::tempdir().unwrap();
    let folder = outer.path().join("peer");
    std::fs::create_dir(&folder).unwrap();
    let mut arguments = write_peer(&folder, |_| {});
    let before = files(&folder);

    let shown = migrates(&folder, &[&["--dry-run".to_owned()], &arguments[..]].concat()).await;
    for part in ["9 pins", "9098 and 127.0.0.1:9099", "cors_allowed_origins", "cluster.pubsub", "Nothing was changed"] {
        assert!(shown.contains(part), "{part:?} is missing in\n{shown}");
    }
    assert!(shown.contains(&format!("9 pins expire at {EXPIRY}")) && shown.contains("--never-expire"), "{shown}");
    assert!(files(&folder) == before, "a dry run changes nothing");

    arguments.extend(own_ports(&Ports::free().unwrap()));
    arguments.extend(["--set=ipfs.backend=embedded", "--set=ipfs.routers=[]"].map(str::to_owned));
    arguments.push(format!("--never-expire={EXPIRY}"));
    let done = migrates(&folder, &arguments).await;
    assert!(done.contains("Migrated 9 pins") && done.contains("migrate --join /ip4/127.0.0.1/tcp/"), "{done}");
    assert!(files(&folder.join("ipfs-cluster")) == before, "the files of IPFS Cluster are kept");
    assert!(migrates(&folder, &arguments).await.contains("has been migrated already"));

    let peer = start(&folder, &[]).await;
    let pins = ctl(&peer, &["pin", "ls"]).await;
    assert_eq!((pins.lines().count(), pins.matches("Exp: ∞").count()), (PINS, PINS), "{pins}");
    let status = eventually("re-replication waits", || async {
        let status = ctl(&peer, &["repin", "status"]).await;
        status.contains("migrated cluster").then_some(status)
    })
    .await;
    assert!(status.contains("migrated cluster that have not joined yet: 12D3KooW"), "{status}");
    assert_eq!(ctl(&peer, &["pin", "ls"]).await, pins, "the pins stay with peers that have not joined");
    ctl(&peer, &["repin", "resume"]).await;
    eventually("re-replication continues", || async {
        (!ctl(&peer, &["repin", "status"]).await.contains("migrated cluster")).then_some(())
    })
    .await;

    // Migrate a second peer, which joins the first one.
    let next = outer.path().join("next");
    std::fs::create_dir(&next).unwrap();
    let mut arguments = write_peer(&next, |_| {});
    arguments.extend(own_ports(&Ports::free().unwrap()));
    arguments.extend(["--set=ipfs.backend=embedded", "--set=ipfs.routers=[]"].map(str::to_owned));
    arguments.push(format!("--join={}", peer.bootstrap_address));
    migrates(&next, &arguments).await;
    let next = start(&next, &[]).await;
    assert_eq!(ctl(&next, &["pin", "ls"]).await.lines().count(), PINS);
    next.stop().await;
    peer.stop().await;

    // Going back needs the real `ipfs-cluster-service`, so a link to `ctl` must be refused.
    let links = outer.path().join("links");
    std::fs::create_dir(&links).unwrap();
    std::os::unix::fs::symlink(TestCluster::ctl(), links.join("ipfs-cluster-service")).unwrap();
    let mut undo = std::process::Command::new(TestCluster::ctl());
    let undone = undo.env("PATH", &links).arg("--config").arg(&folder).args(["migrate", "--undo"]).output().unwrap();
    let text = String::from_utf8(undone.stderr).unwrap();
    assert!(!undone.status.success() && text.contains("only a link to `ctl`"), "{text}");
    assert!(files(&folder.join("ipfs-cluster")) == before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_that_cannot_work_changes_nothing() {
    let outer = tempfile::tempdir().unwrap();
    let folder = outer.path().join("peer");
    std::fs::create_dir(&folder).unwrap();
    let everywhere = json!("/ip4/0.0.0.0/tcp/9094");
    let arguments = write_peer(&folder, |settings| {
        settings["consensus"] = json!({ "crdt": { "trusted_peers": ["*"] } });
        settings["api"]["restapi"]["http_listen_multiaddress"] = everywhere;
    });
    let before = files(&folder);
    let (is_done, text) = migrate(&folder, &arguments).await;
    assert!(!is_done && text.contains("api.restapi.http_listen_multiaddress") && text.contains("--set"), "{text}");
    assert!(files(&folder) == before, "{text}");

    let allowed = [&arguments[..], &["--set=api.allow_insecure_listen=true".to_owned()]].concat();
    let export = outer.path().join("export.jsonl");
    std::fs::write(&export, format!("{}{{\"cid\":\"x\"}}\n", recorded("export.jsonl"))).unwrap();
    let (is_done, text) = migrate(&folder, &allowed).await;
    assert!(!is_done && text.contains("line 10: cid"), "{text}");
    assert!(files(&folder) == before, "{text}");

    // A running IPFS Cluster peer holds this lock.
    let lock = std::fs::File::create(folder.join("cluster.lock")).unwrap();
    rustix::fs::fcntl_lock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive).unwrap();
    let (is_done, text) = migrate(&folder, &allowed).await;
    assert!(!is_done && text.contains("is running"), "{text}");

    let (is_done, text) = migrate(&folder, &["--undo".to_owned()]).await;
    assert!(!is_done && text.contains("has no files of IPFS Cluster"), "{text}");
}
