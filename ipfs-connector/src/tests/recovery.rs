//! Tests the recovery after a restart, a lost `tracker/` folder, a restored pinset, and pins lost by the node.

use pinfold_common::model::pin::PinMode;
use pinfold_common::model::status::TrackerStatus;
use pinfold_test_support::wait::eventually;

use super::node::{Plan, TestNode};
use super::{TestPeer, cid, remove_folder};

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_resumes_the_queue_and_pins_nothing_twice() {
    let (peer, node) = (TestPeer::new().await, TestNode::new());
    for n in 50..100 {
        node.plan(&cid(n), Plan::Hang);
    }
    let connector = peer.start(node.clone()).await;
    peer.pinset.put((0..100).map(|n| peer.local_pin(&cid(n))));
    connector.until_pinned(0..50).await;
    connector.stop().await;
    for n in 50..100 {
        node.unplan(&cid(n));
    }
    let before = node.count("add");
    let connector = peer.start(node.clone()).await;
    connector.until_pinned(0..100).await;
    assert_eq!(node.count("add") - before, 50);
    // Ownership survives the restart, so these pins can be removed.
    peer.pinset.remove(&cid(3).to_bytes());
    peer.pinset.remove(&cid(70).to_bytes());
    connector.until(&cid(70), TrackerStatus::Unpinned).await;
    connector.until(&cid(3), TrackerStatus::Unpinned).await;
    assert!(!node.has(&cid(3)) && !node.has(&cid(70)));
    connector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_missed_while_down_are_found_after_log_compaction() {
    let (peer, node) = (TestPeer::new().await, TestNode::new());
    let connector = peer.start(node.clone()).await;
    peer.pinset.put((0..20).map(|n| peer.local_pin(&cid(n))));
    connector.until_pinned(0..20).await;
    connector.stop().await;
    for n in 0..10 {
        peer.pinset.remove(&cid(n).to_bytes());
    }
    peer.pinset.put([peer.local_pin(&cid(20)), peer.remote_pin(&cid(19))]);
    peer.pinset.compact();
    let connector = peer.start(node.clone()).await;
    connector.until(&cid(20), TrackerStatus::Pinned).await;
    for n in 0..10 {
        connector.until(&cid(n), TrackerStatus::Unpinned).await;
        assert!(!node.has(&cid(n)));
    }
    connector.until(&cid(19), TrackerStatus::Remote).await;
    eventually("the pin that moved is removed", async || if node.has(&cid(19)) { Err(String::new()) } else { Ok(()) })
        .await;
    assert!(node.has(&cid(15)));
    connector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_pinset_cannot_unpin_many_items_without_approval() {
    let (peer, node) = (TestPeer::new().await, TestNode::new());
    let connector = peer.start(node.clone()).await;
    peer.pinset.put((0..20).map(|n| peer.local_pin(&cid(n))));
    connector.until_pinned(0..20).await;
    peer.pinset.restore((10..21).map(|n| peer.local_pin(&cid(n))));
    connector.until(&cid(20), TrackerStatus::Pinned).await;
    let held = connector.until(&cid(0), TrackerStatus::UnpinQueued).await;
    assert!(held.error.contains("mass-unpin guard") && held.next_try.is_none(), "{held:?}");
    assert_eq!(node.count("rm"), 0);
    // Other unpins are not affected.
    peer.pinset.remove(&cid(15).to_bytes());
    connector.until(&cid(15), TrackerStatus::Unpinned).await;
    assert!(!node.has(&cid(15)));
    // Pinning a CID again cancels its unpin operation that is on hold.
    peer.pinset.put([peer.local_pin(&cid(0))]);
    connector.until(&cid(0), TrackerStatus::Pinned).await;
    assert!((0..10).all(|n| node.has(&cid(n))));
    connector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_pinset_cannot_unpin_even_one_item_without_approval() {
    let (peer, node) = (TestPeer::new().await, TestNode::new());
    let connector = peer.start(node.clone()).await;
    peer.pinset.put((0..40).map(|n| peer.local_pin(&cid(n))));
    connector.until_pinned(0..40).await;
    peer.pinset.restore((1..40).map(|n| peer.local_pin(&cid(n))));
    // The comparison ends before this change is followed.
    connector.until(&cid(0), TrackerStatus::UnpinQueued).await;
    peer.pinset.remove(&cid(1).to_bytes());
    connector.until(&cid(1), TrackerStatus::Unpinned).await;
    let held = connector.until(&cid(0), TrackerStatus::UnpinQueued).await;
    assert!(held.error.contains("approval") && node.has(&cid(0)), "{held:?}");
    connector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_pins_are_adopted_after_the_tracker_folder_was_lost() {
    let (peer, node) = (TestPeer::new().await, TestNode::new());
    let connector = peer.start(node.clone()).await;
    peer.pinset.put((0..10).map(|n| peer.local_pin(&cid(n))));
    connector.until_pinned(0..10).await;
    connector.stop().await;
    remove_folder(&peer.tracker_folder());
    node.lose(&cid(9));
    let before = node.count("add");
    let connector = peer.start(node.clone()).await;
    connector.until_pinned(0..10).await;
    assert_eq!(node.count("add") - before, 1);
    peer.pinset.remove(&cid(0).to_bytes());
    peer.pinset.remove(&cid(9).to_bytes());
    connector.until(&cid(9), TrackerStatus::Unpinned).await;
    let held = connector.until(&cid(0), TrackerStatus::UnpinQueued).await;
    assert!(held.error.contains("approval"), "{held:?}");
    assert!(node.has(&cid(0)) && !node.has(&cid(9)));
    connector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pins_lost_by_the_node_are_restored() {
    let (peer, node) = (TestPeer::new().await, TestNode::new());
    let connector = peer.start(node.clone()).await;
    peer.pinset.put((0..10).map(|n| peer.local_pin(&cid(n))));
    connector.until_pinned(0..10).await;
    connector.stop().await;
    node.lose(&cid(4));
    node.plan(&cid(4), Plan::Hang);
    node.add_pin(&cid(77), PinMode::Recursive);
    let connector = peer.start(node.clone()).await;
    connector.until(&cid(4), TrackerStatus::Pinning).await;
    assert_eq!(connector.list(TrackerStatus::Pinned.bit()).await.len(), 9);
    connector.stop().await;
    node.unplan(&cid(4));
    let connector = peer.start(node.clone()).await;
    connector.until(&cid(4), TrackerStatus::Pinned).await;
    assert_eq!(node.count("rm"), 0);
    assert!(node.has(&cid(77)));
    connector.stop().await;
}
