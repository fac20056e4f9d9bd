//! Tests pins that IPFS Cluster made on the node before a migration.

use pinfold_common::Cid;
use pinfold_common::formats::json::{PinSource, PinWriter};
use pinfold_common::model::factors::Factors;
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::types;
use pinfold_test_support::wait::eventually;

use super::node::TestNode;
use super::{Connector, TestPeer, cid};
use crate::take_over;

const DEFAULTS: Factors = Factors { min: 1, max: 1 };

/// Takes over the pins of an export, and returns their number.
async fn take_over(peer: &TestPeer, pins: &[types::Pin]) -> pinfold_common::Result<u64> {
    let mut export = Vec::new();
    for pin in pins {
        PinWriter::default().append(&mut export, pin, PinSource::State).unwrap();
    }
    let file = peer.folder.path().join("pinset.jsonl");
    std::fs::write(&file, export).unwrap();
    take_over::run(&peer.config(), &file, DEFAULTS).await
}

async fn until_gone(node: &TestNode, cid: &Cid) {
    eventually("the node has unpinned it", async || if node.has(cid) { Err(cid.to_string()) } else { Ok(()) }).await;
}

async fn held(connector: &Connector) -> Vec<Vec<u8>> {
    connector.held().await.into_iter().map(|item| item.cid).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn pins_of_a_migrated_cluster_are_unpinned_and_those_of_others_never() {
    let (peer, node) = (TestPeer::new().await, TestNode::new());
    let [migrated, missing, elsewhere, foreign] = [0, 1, 2, 3].map(cid);
    for cid in [&migrated, &elsewhere, &foreign] {
        node.add_pin(cid, PinMode::Recursive);
    }
    let export = [peer.local_pin(&migrated), peer.local_pin(&missing), peer.remote_pin(&elsewhere)];
    assert_eq!(take_over(&peer, &export).await.unwrap(), 2);
    assert_eq!(take_over(&peer, &export).await.unwrap(), 2, "the command can be repeated");

    peer.pinset.put(export);
    let connector = peer.start(node.clone()).await;
    for cid in [&migrated, &missing] {
        connector.until(cid, TrackerStatus::Pinned).await;
    }
    assert_eq!(node.count("add"), 1, "only the missing content is pinned again");
    // The cluster now allocates the other two pins to this peer, too. They still belong to the users who created them.
    peer.pinset.put([peer.local_pin(&elsewhere), peer.local_pin(&foreign)]);
    for cid in [&elsewhere, &foreign] {
        connector.until(cid, TrackerStatus::Pinned).await;
    }
    for cid in [&migrated, &missing, &elsewhere, &foreign] {
        peer.pinset.remove(&cid.to_bytes());
    }
    until_gone(&node, &migrated).await;
    until_gone(&node, &missing).await;
    connector.until(&foreign, TrackerStatus::Unpinned).await;
    assert!(node.has(&elsewhere) && node.has(&foreign));
    assert_eq!(held(&connector).await, Vec::<Vec<u8>>::new());
    connector.stop().await;

    let error = take_over(&peer, &[]).await.unwrap_err();
    assert!(error.message.contains("already been a member"), "{error}");
}

/// The migrated pinset may have been outdated, so the copies on this peer may be the only ones.
#[tokio::test(flavor = "multi_thread")]
async fn pins_that_the_migrated_pinset_lacks_are_unpinned_only_after_an_approval() {
    let (peer, node) = (TestPeer::new().await, TestNode::new());
    let [removed, moved] = [0, 1].map(cid);
    for cid in [&removed, &moved] {
        node.add_pin(cid, PinMode::Recursive);
    }
    take_over(&peer, &[peer.local_pin(&removed), peer.local_pin(&moved)]).await.unwrap();
    let index = peer.pinset.put([peer.remote_pin(&moved)]);
    let connector = peer.start(node.clone()).await;
    connector.status(&removed, index).await;
    let mut expected = vec![removed.to_bytes(), moved.to_bytes()];
    expected.sort();
    eventually("both wait for approval", async || {
        let held = held(&connector).await;
        if held == expected { Ok(()) } else { Err(format!("{held:?}")) }
    })
    .await;
    assert_eq!((node.count("rm"), node.count("add")), (0, 0));
    assert_eq!(connector.approve(&[]).await, 2);
    until_gone(&node, &removed).await;
    until_gone(&node, &moved).await;
    connector.stop().await;
}
