//! Tests that a cluster's state can be exported, backed up and restored as docs/guides/pinset.md describes.

use std::path::Path;

use pinfold_common::config::Overrides;
use pinfold_proto::api;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster, programs};
use pinfold_tests::pins::pin_range;

use crate::pinning::settled;

/// Runs `ctl`, which must succeed, and returns its standard output.
async fn ctl(cluster: &TestCluster, arguments: &[&str]) -> String {
    let folder = cluster.peer(0).folder.to_str().unwrap();
    cluster.ctl_prints(0, &[&["--config", folder], arguments].concat()).await
}

fn lines(text: &str) -> Vec<&str> {
    text.lines().collect()
}

/// Exports and backs up the state of a running peer, and restores the backup. The restored peer must find its content
/// on the IPFS node, without fetching it again.
// guarantees: I8, I10
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_peer_finds_its_content_on_the_ipfs_node() {
    let settings: Overrides = vec![("backup.interval", "0s".into())];
    let ipfs = ctl::local::cluster::Ipfs::Embedded { gateways: Vec::new() };
    let cluster = TestCluster::start_with(1, ipfs, settings).await;
    let cids = pin_range(cluster.pins(0), "state", 0..300).await;
    settled(&cluster, 0, &cids[7], 1).await;
    let exported = ctl(&cluster, &["state", "export", "--consistent"]).await;
    assert_eq!(lines(&exported).len(), 300);
    let file = cluster.peer(0).folder.join("pinset.jsonl");
    ctl(&cluster, &["state", "export", "-f", file.to_str().unwrap()]).await;
    assert_eq!(std::fs::read_to_string(&file).unwrap(), exported);

    assert!(ctl(&cluster, &["health", "ready"]).await.contains("last backup     none"));
    let made = ctl(&cluster, &["--enc", "json", "backup", "create"]).await;
    let made: serde_json::Value = serde_json::from_str(&made).unwrap();
    assert_eq!((made["pins"].as_u64(), made["with_keys"].as_bool()), (Some(300), Some(false)));
    let (name, path) = (made["name"].as_str().unwrap(), made["path"].as_str().unwrap());
    let listed = ctl(&cluster, &["backup", "ls"]).await;
    assert!(listed.contains(name) && listed.contains("300 pins") && listed.contains("without keys"), "{listed}");
    let health = ctl(&cluster, &["health", "ready"]).await;
    // If the backup was created in the same second, its age is "now".
    assert!(["now", "ago"].iter().any(|age| health.contains(&format!("{age} ({name})"))), "{health}");
    assert!(Path::new(path).join("manifest.json").exists());

    let later = pin_range(cluster.pins(0), "state", 300..310).await;
    let before = cluster.api(0).id(api::IdRequest {}).await.unwrap().into_inner();
    cluster.peer(0).stop().await;
    ctl(&cluster, &["backup", "restore", "--force", name]).await;
    cluster.peer(0).resume().await;
    cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    assert_eq!(ctl(&cluster, &["state", "export", "--consistent"]).await, exported);
    // The peer cannot fetch content from anywhere, so the content must still be on its node.
    settled(&cluster, 0, &cids[7], 1).await;
    assert_eq!(cluster.api(0).id(api::IdRequest {}).await.unwrap().into_inner().id, before.id);
    assert!(!exported.contains(&later[0]));
}

/// The ID of a peer that does not exist.
const UNKNOWN_PEER: &str = "12D3KooWARqgQvTqiZMKpKkMcx6zgBFbg23atYsE2BsV6GhP8JDX";

/// If an imported pin is allocated to an unknown peer, it lacks replicas and must move to a peer of the new cluster.
// guarantees: I11
#[tokio::test(flavor = "multi_thread")]
async fn imported_pins_of_unknown_peers_move_to_members() {
    let ipfs = ctl::local::cluster::Ipfs::Embedded { gateways: Vec::new() };
    let cluster = TestCluster::start_with(1, ipfs, vec![("backup.interval", "0s".into())]).await;
    let cids = pin_range(cluster.pins(0), "state", 0..20).await;
    let file = cluster.peer(0).folder.join("pinset.jsonl");
    ctl(&cluster, &["state", "export", "--consistent", "-f", file.to_str().unwrap()]).await;

    cluster.peer(0).stop().await;
    let mut import = tokio::process::Command::new(programs().path("consensus-svc").unwrap());
    import.arg("--config").arg(&cluster.peer(0).folder).args(["state", "import", "--force"]).arg(&file);
    import.args(["--rmin", "1", "--rmax", "1", "--allocs", UNKNOWN_PEER]);
    let output = import.output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut export = tokio::process::Command::new(programs().path("consensus-svc").unwrap());
    let output = export.arg("--config").arg(&cluster.peer(0).folder).args(["state", "export"]).output().await.unwrap();
    let imported = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(
        imported.matches(UNKNOWN_PEER).count(),
        cids.len(),
        "all imported pins are allocated to the unknown peer: {imported}"
    );

    cluster.peer(0).resume().await;
    cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    let own = cluster.peer(0).peer_id.to_string();
    eventually("all pins are allocated to this peer", || async {
        let pins = cluster.rest(0).allocations().await;
        let is_ours = |cid: &String| pins[cid].allocations.as_deref() == Some(std::slice::from_ref(&own));
        cids.iter().all(is_ours).then_some(())
    })
    .await;
    for cid in [&cids[0], &cids[19]] {
        settled(&cluster, 0, cid, 1).await;
    }
}
