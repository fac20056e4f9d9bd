//! Tests that acknowledged content is not lost, and that the cluster tells the truth about its copies.

mod damage;
mod disks;
mod failing_disks;
mod fetching;
mod moves;
mod out_of_reach;
mod removals;
mod scrubbing;
mod undo;
mod uploads;
mod users;
mod workers;

use ctl::local::cluster::Ipfs;
use pinfold_common::config::Overrides;
use pinfold_common::formats::json::AddedJson;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::api::{SummaryReply, SummaryRequest};
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::stored::{self, AS_PIECES};
use serde_json::json;

const EMBEDDED: Ipfs = Ipfs::Embedded { gateways: Vec::new() };

/// Failed attempts are not repeated within the time of a test, so whatever succeeds has not waited for a retry.
fn without_retries() -> Overrides {
    vec![
        ("pin_tracker.stateless.first_retry_delay", json!("1h")),
        ("ipfs_connector.ipfshttp.connect_swarms_delay", json!("1s")),
        ("ipfs_connector.ipfshttp.pin_timeout", json!("10s")),
    ]
}

/// Uploads a file of pieces, and returns its CID.
async fn upload(cluster: &TestCluster, at: usize, query: &str, pieces: &[u64]) -> String {
    let answer = cluster.rest(at).add(&format!("{AS_PIECES}&{query}"), "file", &stored::file(pieces)).await;
    assert!(answer.status == 200 && answer.trailer("X-Stream-Error").concat().is_empty(), "{}", answer.text());
    answer.lines::<AddedJson>().pop().unwrap().cid.unwrap()
}

/// Options for one copy on this peer.
fn only_on(cluster: &TestCluster, peer: usize) -> String {
    format!("replication-min=1&replication-max=1&user-allocations={}", cluster.peer(peer).peer_id)
}

async fn summary_when(cluster: &TestCluster, what: &str, condition: impl Fn(&SummaryReply) -> bool) -> SummaryReply {
    let ask = || async { cluster.api(0).summary(SummaryRequest {}).await.ok().map(tonic::Response::into_inner) };
    eventually(what, || async { progress(ask().await).filter(&condition) }).await
}

/// Stops the connector of a peer, changes its files, and starts it again.
async fn with_stopped_connector(cluster: &TestCluster, peer: usize, change: impl FnOnce()) {
    let connector = cluster.peer(peer).service(ServiceKind::Connector).unwrap();
    connector.stop().await;
    change();
    connector.resume().await;
}

/// The content of a file, as `ctl cat` prints it.
pub async fn cat(cluster: &TestCluster, at: usize, cid: &str) -> Option<Vec<u8>> {
    let mut command = tokio::process::Command::new(TestCluster::ctl());
    let output = command.args(["--host", &cluster.peer(at).api, "cat", cid]).output().await.unwrap();
    output.status.success().then_some(output.stdout)
}
