//! Migrates clusters of the real IPFS Cluster with real Kubo nodes to Pinfold, and back to IPFS Cluster.

use std::collections::BTreeSet;

use pinfold_common::formats::json::PinJson;
use pinfold_common::security::tls::ClusterSecret;
use pinfold_test_http::{Part, Request};
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::rest::Rest;

use super::original::Original;
use super::{ctl, migrate, migrates, own_ports, start};
use crate::kubo::daemon::{self, Daemon};

/// Adds a text to a Kubo node, which also pins it. Returns its CID.
async fn add(kubo: &Daemon, text: &str) -> String {
    let upload = Request::new("POST", "/api/v0/add?cid-version=1").multipart(&[Part::file("x", text.as_bytes())]);
    let reply = upload.send(&rpc(kubo)).await.unwrap();
    reply.json()["Hash"].as_str().unwrap_or_else(|| panic!("{}", reply.text())).to_owned()
}

fn rpc(kubo: &Daemon) -> String {
    pinfold_common::address::host_port(&kubo.api.parse().unwrap()).unwrap()
}

/// The recursive pins on a Kubo node.
async fn pins(kubo: &Daemon) -> BTreeSet<String> {
    let reply = Request::line("POST /api/v0/pin/ls?type=recursive").send(&rpc(kubo)).await.unwrap();
    reply.json()["Keys"].as_object().map(|keys| keys.keys().cloned().collect()).unwrap_or_default()
}

async fn until_pinned(rest: &Rest, cid: &str, peers: usize) {
    eventually(&format!("{cid} is pinned on {peers} peers"), || async {
        let status = rest.status(cid).await;
        (progress(status.peer_map.values().filter(|peer| peer.status == "pinned").count()) == peers).then_some(())
    })
    .await;
}

async fn until_pinset(rest: &Rest, expected: &[&String]) {
    let expected: BTreeSet<String> = expected.iter().map(|cid| cid.to_string()).collect();
    eventually(&format!("the pinset is {expected:?}"), || async {
        let reply = rest.get("/allocations").await;
        // While the peer is starting, it may answer with an error.
        if reply.status != 200 {
            return None;
        }
        let found: BTreeSet<String> = reply.lines::<PinJson>().into_iter().filter_map(|pin| pin.cid).collect();
        (found == expected).then_some(())
    })
    .await;
}

async fn until_unpinned(kubo: &Daemon, cid: &str) {
    eventually(&format!("{cid} is not pinned"), || async { (!pins(kubo).await.contains(cid)).then_some(()) }).await;
}

/// After the migration, the new cluster can remove every pin of the old cluster from all nodes. It must not remove pins
/// that were created on these nodes without the cluster. When the cluster is migrated back, IPFS Cluster gets the
/// current pinset.
async fn migrate_and_go_back(consensus: &str) {
    let outer = tempfile::tempdir().unwrap();
    let secret = ClusterSecret::generate().to_hex();
    let kubos = [daemon::start(), daemon::start()];
    let first = Original::create(outer.path().join("first"), consensus, &secret, &kubos[0].api).await;
    let second = Original::create(outer.path().join("second"), consensus, &secret, &kubos[1].api).await;
    let running = [first.start(None).await, second.start(Some(&first.address())).await];

    let (shared, kept, foreign) = (add(&kubos[0], "a").await, add(&kubos[0], "b").await, add(&kubos[0], "c").await);
    assert_eq!(add(&kubos[1], "a").await, shared);
    assert_eq!(add(&kubos[1], "b").await, kept);
    add(&kubos[1], "c").await;
    for cid in [&shared, &kept] {
        eventually("the pin is accepted", || async {
            (first.rest().post(&format!("/pins/{cid}")).await.status == 200).then_some(())
        })
        .await;
        until_pinned(&first.rest(), cid, 2).await;
    }
    until_pinset(&second.rest(), &[&shared, &kept]).await;
    for peer in running {
        peer.stop().await;
    }

    let done = migrates(&first.folder, &own_ports(&first.ports)).await;
    assert!(done.contains("Migrated 2 pins"), "{done}");
    let one = start(&first.folder, &[]).await;
    let join = ["--join".to_owned(), one.bootstrap_address.clone()];
    migrates(&second.folder, &[&join[..], &own_ports(&second.ports)].concat()).await;
    let other = start(&second.folder, &[]).await;
    let rest = Rest::new(&one.api);
    for cid in [&shared, &kept] {
        until_pinned(&rest, cid, 2).await;
    }
    // Pin content that somebody has already pinned on the IPFS nodes without the cluster.
    assert_eq!(rest.post(&format!("/pins/{foreign}")).await.status, 200);
    until_pinned(&rest, &foreign, 2).await;
    for cid in [&shared, &foreign] {
        ctl(&one, &["pin", "rm", "--wait", cid]).await;
    }
    for kubo in &kubos {
        until_unpinned(kubo, &shared).await;
        let left = pins(kubo).await;
        assert!(left.contains(&kept) && left.contains(&foreign), "{left:?}");
    }
    assert!(ctl(&one, &["approve"]).await.contains("No unpin operations need approval"));

    let new = add(&kubos[0], "new").await;
    assert_eq!(rest.post(&format!("/pins/{new}")).await.status, 200);
    let (is_done, text) = migrate(&first.folder, &["--undo".to_owned()]).await;
    assert!(!is_done && text.contains("must be stopped"), "{text}");
    one.stop().await;
    other.stop().await;
    migrates(&first.folder, &["--undo".to_owned()]).await;
    let back = first.start(None).await;
    until_pinset(&first.rest(), &[&kept, &new]).await;
    migrates(&second.folder, &["--undo".to_owned(), "--join".to_owned(), first.address()]).await;
    let joined = second.start(Some(&first.address())).await;
    until_pinset(&second.rest(), &[&kept, &new]).await;
    back.kill().await;
    joined.kill().await;
}

// guarantees: I9
#[tokio::test(flavor = "multi_thread")]
async fn a_raft_cluster_moves_to_pinfold_and_back() {
    if are_met(&[Need::Kubo, Need::IpfsCluster]) {
        migrate_and_go_back("raft").await;
    }
}

// guarantees: I9
#[tokio::test(flavor = "multi_thread")]
async fn a_crdt_cluster_moves_to_pinfold_and_back() {
    if are_met(&[Need::Kubo, Need::IpfsCluster]) {
        migrate_and_go_back("crdt").await;
    }
}

/// After a Raft peer was killed, its export lacks the latest pins. The peer can be migrated only after it was started
/// again and stopped cleanly.
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_was_killed_is_migrated_only_after_a_clean_stop() {
    if !are_met(&[Need::Kubo, Need::IpfsCluster]) {
        return;
    }
    let outer = tempfile::tempdir().unwrap();
    let kubo = daemon::start();
    let secret = ClusterSecret::generate().to_hex();
    let peer = Original::create(outer.path().join("peer"), "raft", &secret, &kubo.api).await;
    let running = peer.start(None).await;
    let cid = add(&kubo, "a").await;
    eventually("the pin is accepted", || async {
        (peer.rest().post(&format!("/pins/{cid}")).await.status == 200).then_some(())
    })
    .await;
    running.kill().await;
    let (is_done, text) = migrate(&peer.folder, &["--dry-run".to_owned()]).await;
    assert!(!is_done && text.contains("not stopped cleanly"), "{text}");
    let running = peer.start(None).await;
    until_pinset(&peer.rest(), &[&cid]).await;
    running.stop().await;
    let shown = migrates(&peer.folder, &["--dry-run".to_owned()]).await;
    assert!(shown.contains("1 pin, 1 of them on this peer"), "{shown}");
}
