//! Tests pinning with a real Kubo node for each peer.

use ctl::local::cluster::Ipfs;
use pinfold_common::formats::json::AddedJson;
use pinfold_proto::api::{HealthRequest, IdRequest};
use pinfold_test_http::Request;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use pinfold_tests::needs::{Need, are_met};
use serde_json::json;

#[path = "../../ipfs-connector/tests/daemon/mod.rs"]
pub mod daemon;

use crate::pinning::{holders, settled};

/// Reads a file from one Kubo node. Fails if this node does not have the whole content.
pub async fn cat(cluster: &TestCluster, index: usize, cid: &str) -> Result<Vec<u8>, String> {
    let node = cluster.config(index).multiaddr("ipfs_connector.ipfshttp.node_multiaddress").unwrap();
    let authority = pinfold_common::address::host_port(&node).unwrap();
    let request = Request::line(&format!("POST /api/v0/cat?arg={cid}&offline=true"));
    let reply = request.send(&authority).await.map_err(|error| error.to_string())?;
    if reply.status == 200 { Ok(reply.body) } else { Err(reply.text()) }
}

#[tokio::test(flavor = "multi_thread")]
async fn added_files_can_be_read_from_the_kubo_node_of_each_holder() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let cluster = TestCluster::start_with(3, Ipfs::StartKubo, Vec::new()).await;
    let data = content::bytes(4, 3_000_001);
    let answer = cluster.rest(0).add("", "three.bin", &data).await;
    let cid = answer.lines::<AddedJson>().pop().unwrap_or_else(|| panic!("{}", answer.text())).cid.unwrap();
    settled(&cluster, 1, &cid, 2).await;
    let pin = cluster.rest(1).allocations().await.remove(&cid).unwrap();
    for index in holders(&cluster, &pin.allocations.unwrap()) {
        assert!(cat(&cluster, index, &cid).await.unwrap() == data);
        let gateway = cluster.api(index).id(IdRequest {}).await.unwrap().into_inner().gateway;
        let request = Request::new("GET", &format!("/ipfs/{cid}"));
        let page = request.send(gateway.trim_start_matches("http://")).await.unwrap();
        assert!(page.status == 200 && page.body == data, "{gateway}: {}", page.status);
    }
}

/// In this test, Kubo collects garbage every second, and may remove blocks of an upload before they are pinned. If an
/// upload succeeds, its content must be complete, and the health report must warn about the automatic GC.
// guarantees: D3
#[tokio::test(flavor = "multi_thread")]
async fn successful_uploads_are_complete_despite_an_automatic_gc_of_kubo() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    // Kubo starts a GC at 1% of its storage limit, which the first upload exceeds.
    let limits = [("Datastore.StorageMax", "\"200MB\""), ("Datastore.StorageGCWatermark", "1")];
    let configuration = [[("Datastore.GCPeriod", "\"1s\"")].as_slice(), &limits].concat();
    let daemon = daemon::start_with(&configuration, &["--enable-gc"]);
    // Use a short timeout, so that attempts to pin incomplete content soon fail and are repeated.
    let settings = vec![("ipfs_connector.ipfshttp.pin_timeout", json!("5s"))];
    let cluster = TestCluster::start_with(1, Ipfs::RunningKubo(vec![daemon.api.clone()]), settings).await;
    eventually("a warning about the automatic GC", || async {
        let health = cluster.api(0).health(HealthRequest {}).await.ok()?.into_inner();
        let connector = health.services.into_iter().find(|service| service.name == "ipfs-connector")?;
        (connector.ready && connector.reason.contains("automatic GC is on")).then_some(())
    })
    .await;
    let mut succeeded = 0;
    for n in 0..12 {
        let data = content::bytes(100 + n, 3_000_001);
        let answer = cluster.rest(0).add("stream-channels=true&cid-version=1", "x", &data).await;
        // An upload that fails before its first line gets an error status.
        if answer.status == 500 {
            continue;
        }
        let Some(cid) = answer.lines::<AddedJson>().pop().and_then(|line| line.cid) else { continue };
        succeeded += 1;
        assert!(cat(&cluster, 0, &cid).await.unwrap() == data, "{cid} was added, but is incomplete");
    }
    assert!(succeeded > 0, "no add succeeded");
}

/// The cluster connects its Kubo nodes, so they can fetch content from each other over Bitswap.
#[tokio::test(flavor = "multi_thread")]
async fn kubo_nodes_fetch_pinned_content_from_each_other() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let cluster = TestCluster::start_with(3, Ipfs::StartKubo, Vec::new()).await;
    let data = content::bytes(5, 2_000_000);
    let answer = cluster.rest(1).add("replication=1&local=true&cid-version=1", "one.bin", &data).await;
    let cid = answer.lines::<AddedJson>().pop().unwrap_or_else(|| panic!("{}", answer.text())).cid.unwrap();
    settled(&cluster, 1, &cid, 1).await;
    assert_eq!(cluster.rest(0).post(&format!("/pins/{cid}?replication=-1")).await.status, 200);
    settled(&cluster, 0, &cid, 3).await;
    for index in 0..3 {
        assert!(cat(&cluster, index, &cid).await.unwrap() == data);
    }
    assert_eq!(cluster.rest(2).delete(&format!("/pins/{cid}")).await.status, 200);
    eventually("unpinned by every daemon", || async {
        let status = cluster.rest(0).status(&cid).await;
        status.peer_map.values().all(|peer| peer.status == "unpinned").then_some(())
    })
    .await;
}

/// The owner of a node has protected it with a token, and has a direct pin of their own on it.
#[tokio::test(flavor = "multi_thread")]
async fn a_protected_kubo_node_can_be_used_and_keeps_the_pins_of_its_owner() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let users = json!({"cluster": {"AuthSecret": "bearer:open", "AllowedPaths": ["/api/v0"]}}).to_string();
    let daemon = daemon::start_with(&[("API.Authorizations", &users)], &[]);
    let ipfs = |arguments: &[&str]| {
        let mut command = std::process::Command::new("ipfs");
        let output = command
            .args(["--api-auth", "bearer:open"])
            .args(arguments)
            .env("IPFS_PATH", daemon.folder.path())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    let file = daemon.folder.path().join("file");
    std::fs::write(&file, content::bytes(6, 600_000)).unwrap();
    let cid = ipfs(&["add", "-Q", "--pin=false", file.to_str().unwrap()]);
    ipfs(&["pin", "add", "--recursive=false", "--name", "mine", &cid]);
    let pins = || ipfs(&["pin", "ls", "--names", &cid]);

    let settings = vec![("ipfs_connector.ipfshttp.auth_secret", json!("bearer:open"))];
    let cluster = TestCluster::start_with(1, Ipfs::RunningKubo(vec![daemon.api.clone()]), settings).await;
    cluster.ctl_prints(0, &["pin", "add", "--wait", "--name", "ours", &cid]).await;
    assert_eq!(pins(), format!("{cid} recursive mine"));
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &cid]).await;
    assert_eq!(pins(), format!("{cid} direct mine"));
}
