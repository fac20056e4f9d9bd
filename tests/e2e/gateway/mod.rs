//! Tests the IPFS gateway of embedded nodes.

mod conformance;
mod kubo;

use pinfold_common::formats::json::AddedJson;
use pinfold_test_http::{Reply, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::{content, stored};

use crate::pinning::{holders, settled};

/// The address of a peer's gateway.
fn address(cluster: &TestCluster, index: usize) -> String {
    cluster.port(index, "ipfs.gateway")
}

async fn get(cluster: &TestCluster, index: usize, path: &str) -> Reply {
    Request::new("GET", path).send(&address(cluster, index)).await.unwrap()
}

async fn add(cluster: &TestCluster, query: &str, data: &[u8]) -> String {
    let answer = cluster.rest(0).add(query, "file.bin", data).await;
    let added = answer.lines::<AddedJson>().pop().unwrap_or_else(|| panic!("{}", answer.text()));
    added.cid.unwrap()
}

// guarantees: D10, K1
#[tokio::test(flavor = "multi_thread")]
async fn every_peer_serves_what_any_peer_holds() {
    let cluster = TestCluster::start(3).await;
    let data = content::bytes(21, 3_000_001);
    let cid = add(&cluster, "replication-min=1&replication-max=1", &data).await;
    settled(&cluster, 1, &cid, 1).await;
    for index in 0..cluster.len() {
        let whole = get(&cluster, index, &format!("/ipfs/{cid}")).await;
        assert!(whole.status == 200 && whole.body == data, "peer {index}: {} {}", whole.status, whole.body.len());
        let range = Request::new("GET", &format!("/ipfs/{cid}")).header("Range", "bytes=2000000-2000009");
        let part = range.send(&address(&cluster, index)).await.unwrap();
        assert_eq!((part.status, part.body.as_slice()), (206, &data[2_000_000..2_000_010]));
    }
    let absent = get(&cluster, 0, &format!("/ipfs/{}", content::absent_cid(3))).await;
    assert_eq!(absent.status, 404, "{}", absent.text());
}

// guarantees: K3
#[tokio::test(flavor = "multi_thread")]
async fn a_block_that_is_damaged_on_disk_is_served_and_replaced() {
    let cluster = TestCluster::start(2).await;
    let data = content::bytes(22, 200_000);
    let cid = add(&cluster, "replication-min=2&replication-max=2&raw-leaves=true&cid-version=1", &data).await;
    settled(&cluster, 1, &cid, 2).await;
    let pin = cluster.rest(0).allocations().await.remove(&cid).unwrap();
    assert_eq!(holders(&cluster, &pin.allocations.unwrap()).len(), 2);

    stored::find(cluster.peer(0), &data).unwrap().write(&content::bytes(23, 200_000)).unwrap();
    let answer = get(&cluster, 0, &format!("/ipfs/{cid}")).await;
    assert!(answer.status == 200 && answer.body == data, "{}", answer.status);
    eventually("an intact copy on disk", || async { stored::find(cluster.peer(0), &data).is_some() }).await;
}
