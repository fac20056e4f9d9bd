//! Tests what the answer to an upload promises.

use ctl::local::cluster::Ipfs;
use pinfold_common::formats::json::AddedJson;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::{Part, Request};
use pinfold_test_support::scope::scope;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::stored::{self, AS_PIECES};
use serde_json::Value;

use super::{EMBEDDED, cat, upload, without_retries};
use crate::pinning::settled;

// guarantees: D3
#[tokio::test(flavor = "multi_thread")]
async fn a_collection_of_kubo_keeps_uploads_and_removes_garbage() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let cluster = TestCluster::start_with(1, Ipfs::StartKubo, without_retries()).await;
    let mut cids = Vec::new();
    for piece in 0..8 {
        cids.push(upload(&cluster, 0, "", &[piece, piece + 100]).await);
        let collected = cluster.rest(0).post("/ipfs/gc").await;
        assert!(stored::has_all(cluster.peer(0), &[piece, piece + 100]), "upload {piece}: {}", collected.text());
    }
    settled(&cluster, 0, &cids[0], 1).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &cids[0]]).await;
    eventually("the unpinned file is collected", || async {
        cluster.rest(0).post("/ipfs/gc").await;
        (!stored::has_all(cluster.peer(0), &[0])).then_some(())
    })
    .await;
    assert_eq!(cat(&cluster, 0, &cids[7]).await, Some(stored::file(&[7, 107])));
}

// guarantees: D3
#[tokio::test(flavor = "multi_thread")]
async fn blocks_that_wait_for_their_pin_survive_a_restart_and_a_collection() {
    let cluster = TestCluster::start(1).await;
    let cid = upload(&cluster, 0, "no-pin=true", &[1, 2]).await;
    let connector = cluster.peer(0).service(ServiceKind::Connector).unwrap();
    connector.kill().await;
    connector.resume().await;
    cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    assert!(stored::has_all(cluster.peer(0), &[1, 2]));
    cluster.ctl_prints(0, &["pin", "add", "--wait", &cid]).await;
}

// guarantees: P6
#[tokio::test(flavor = "multi_thread")]
async fn every_file_of_a_request_is_pinned() {
    let cluster = TestCluster::start(1).await;
    let rest = (cluster.peer(0).api.clone(), "POST /add");
    let proxy = (cluster.port(0, "api.ipfsproxy"), "POST /api/v0/add");
    for (address, line) in [rest, proxy] {
        let contents = ["a", "b", "c"].map(|name| (name, format!("{name} by {line}")));
        let parts = contents.each_ref().map(|(name, data)| Part::file(name, data.as_bytes()));
        let reply = Request::line(line).multipart(&parts).send(&address).await.unwrap();
        let added: Vec<serde_json::Value> = reply.lines();
        assert_eq!(added.len(), 3, "{}", reply.text());
        let pins = cluster.rest(0).allocations().await;
        for file in added {
            let cid = file["cid"].as_str().or(file["Hash"].as_str()).unwrap();
            assert!(pins.contains_key(cid), "{line}: {file} is not pinned");
        }
    }
}

// guarantees: P6
#[tokio::test(flavor = "multi_thread")]
async fn an_upload_for_all_peers_is_not_acknowledged_from_one_disk() {
    let cluster = TestCluster::start(2).await;
    let everywhere = format!("{AS_PIECES}&replication-min=-1&replication-max=-1");
    // The peer has not missed a ping yet, so it still counts as one that can take the upload.
    cluster.peer(1).service(ServiceKind::Connector).unwrap().kill().await;
    let refused = cluster.rest(0).add(&everywhere, "file", &stored::file(&[1, 2])).await;
    let error = refused.text() + &refused.trailer("X-Stream-Error").concat();
    assert!(cluster.rest(0).allocations().await.is_empty(), "{error}");
    upload(&cluster, 0, &format!("{everywhere}&local=true"), &[1, 2]).await;
}

// guarantees: P8
#[tokio::test(flavor = "multi_thread")]
async fn a_pin_of_many_small_files_is_copied_in_the_first_attempt() {
    let cluster = TestCluster::start_with(2, EMBEDDED, without_retries()).await;
    // Even the smaller number is more than the parallel batches of a copy hold.
    let files = scope().choose(2_500, 15_000);
    let names = (0..files).map(|number| format!("all%2F{}%2F{number}", number / 10));
    let files: Vec<(String, Vec<u8>)> = names.zip(0..).map(|(name, seed)| (name, content::bytes(seed, 100))).collect();
    let parts: Vec<Part<'_>> = files.iter().map(|(name, data)| Part::file(name, data)).collect();
    let request = Request::line("POST /add?local=true&replication-min=2&replication-max=2").multipart(&parts);
    let reply = request.send(&cluster.peer(0).api).await.unwrap();
    let root = reply.lines::<AddedJson>().pop().unwrap();
    assert_eq!(root.name, "all");
    let cid = root.cid.unwrap();
    cluster.settle().await;
    settled(&cluster, 0, &cid, 2).await;
}

// guarantees: P10
#[tokio::test(flavor = "multi_thread")]
async fn errors_do_not_end_up_in_content() {
    let cluster = TestCluster::start(1).await;
    let absent = content::absent_cid(1).to_string();
    let commands: [&[&str]; 4] = [
        &["cat", &absent],
        &["--enc", "json", "cat", &absent],
        &["export", &absent],
        &["add", "-Q", "--replication-min", "5", "--replication-max", "5", "Cargo.toml"],
    ];
    for arguments in commands {
        let (code, out, errors) = cluster.run_ctl(0, arguments).await;
        assert!(code != 0 && out.is_empty() && !errors.is_empty(), "{arguments:?}: {code}: {out}");
    }
    let (code, out, _) = cluster.run_ctl(0, &["--enc", "json", "pin", "ls", &absent]).await;
    assert!(code != 0 && serde_json::from_str::<Value>(&out).unwrap()["code"] == 404, "{out}");
}
