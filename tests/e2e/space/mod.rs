//! Tests that the cluster knows the sizes of pins, places them by size, and shares its space fairly.

mod placing;
mod quotas;
mod sizes;
mod witness;
mod zones;

use ctl::local::cluster::Ipfs;
use pinfold_common::formats::json::AddedJson;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use serde_json::Value;

pub const EMBEDDED: Ipfs = Ipfs::Embedded { gateways: Vec::new() };

/// Uploads a file at the first peer, and returns its CID.
pub async fn upload(cluster: &TestCluster, query: &str, name: &str, data: &[u8]) -> String {
    let answer = cluster.rest(0).add(query, name, data).await;
    assert!(answer.status == 200 && answer.trailer("X-Stream-Error").concat().is_empty(), "{}", answer.text());
    answer.lines::<AddedJson>().pop().unwrap().cid.unwrap()
}

/// Waits until the answer to a GET request at the first peer meets the condition.
async fn get_when(cluster: &TestCluster, path: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let ask = || async {
        Some(cluster.rest(0).get(path).await).filter(|reply| reply.status == 200).map(|reply| reply.json())
    };
    eventually(what, || async { ask().await.filter(&condition) }).await
}

/// Waits until this peer is the only holder of a pin, and has a complete copy.
async fn wait_until_only_on(cluster: &TestCluster, cid: &str, peer: &str) {
    get_when(cluster, &format!("/pins/{cid}"), "the pin has moved", |info| {
        let statuses = info["peer_map"].as_object().unwrap();
        statuses.iter().all(|(id, there)| there["status"] == if id == peer { "pinned" } else { "remote" })
    })
    .await;
}
