//! Tests how the options of a pin and the configuration affect attempts, as seen by the IPFS node.

use futures::StreamExt as _;
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::connector::RecoverAllCall;
use pinfold_proto::types::{self, Reason};
use pinfold_test_support::wait::eventually;

use super::kubo::{start, store_blocks};
use super::kubo_sim::KuboSim;
use super::node::{Plan, TestNode};
use super::{Connector, TestPeer, cid};
use crate::node::{NodeError, PinAdd, PinState};

async fn node_has(sim: &KuboSim, number: u32, expected: PinState) {
    eventually("the node has the expected pin", async || {
        let state = sim.engine().pin_state(&cid(number)).await.unwrap();
        if state == expected { Ok(()) } else { Err(format!("{state:?}")) }
    })
    .await;
}

/// A direct pin replaces a recursive pin of the connector, but not a recursive pin that somebody else created.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_mode_removes_only_our_own_pins() {
    let (peer, sim, connector) = start().await;
    store_blocks(&sim, 0..3).await;
    peer.pinset.put([peer.local_pin(&cid(0)), peer.direct_pin(&cid(1))]);
    connector.until(&cid(0), TrackerStatus::Pinned).await;
    connector.until(&cid(1), TrackerStatus::Pinned).await;
    node_has(&sim, 0, PinState::Recursive).await;
    node_has(&sim, 1, PinState::Direct).await;

    let index = peer.pinset.put([peer.direct_pin(&cid(0)), peer.local_pin(&cid(1))]);
    connector.info(&cid(0), index).await;
    connector.until(&cid(0), TrackerStatus::Pinned).await;
    connector.until(&cid(1), TrackerStatus::Pinned).await;
    node_has(&sim, 0, PinState::Direct).await;
    node_has(&sim, 1, PinState::Recursive).await;
    assert_eq!(sim.journal("pin/rm"), [cid(0).to_string()], "only the recursive pin had to be removed first");

    let events: Vec<_> = sim.engine().pin_add(PinAdd::new(cid(2), PinMode::Recursive)).collect().await;
    assert!(events.last().is_some_and(Result::is_ok));
    peer.pinset.put([peer.direct_pin(&cid(2))]);
    connector.until(&cid(2), TrackerStatus::Pinned).await;
    node_has(&sim, 2, PinState::Recursive).await;
    assert_eq!(sim.journal("pin/rm").len(), 1);
    connector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_mode_waits_until_the_node_is_up() {
    let (peer, sim, connector) = start().await;
    store_blocks(&sim, 0..1).await;
    peer.pinset.put([peer.local_pin(&cid(0))]);
    connector.until(&cid(0), TrackerStatus::Pinned).await;
    sim.stop();
    peer.pinset.put([peer.direct_pin(&cid(0))]);
    eventually("the pin waits for the node", async || {
        let info = connector.info(&cid(0), 2).await;
        let waits = info.status == TrackerStatus::PinQueued.to_proto() as i32 && info.reason == Reason::NodeDown as i32;
        if waits { Ok(()) } else { Err(format!("{info:?}")) }
    })
    .await;
    sim.start_again().await;
    connector.until(&cid(0), TrackerStatus::Pinned).await;
    node_has(&sim, 0, PinState::Direct).await;
    connector.stop().await;
}

/// With `unpin_disable`, unpinning fails with an error that names the setting. Without it, a manual retry succeeds.
#[tokio::test(flavor = "multi_thread")]
async fn unpin_disable_prevents_all_unpins() {
    let (mut peer, node) = (TestPeer::new().await, TestNode::new());
    peer.unpin_disable = true;
    let connector = peer.start(node.clone()).await;
    peer.pinset.put([peer.local_pin(&cid(0)), peer.local_pin(&cid(1))]);
    connector.until(&cid(0), TrackerStatus::Pinned).await;
    connector.until(&cid(1), TrackerStatus::Pinned).await;
    peer.pinset.remove(&cid(0).to_bytes());
    peer.pinset.put([peer.remote_pin(&cid(1))]);
    let refused = |info: &types::PinInfo| {
        info.reason == Reason::Refused as i32 && info.error.contains("unpin_disable") && info.next_try.is_none()
    };
    for _ in 0..2 {
        let gone = connector.until(&cid(0), TrackerStatus::UnpinError).await;
        assert!(refused(&gone), "{gone:?}");
        let tried = gone.attempt_count;
        assert!(connector.recover(&cid(0)).await.1);
        eventually("the unpin was retried", async || {
            let info = connector.info(&cid(0), 0).await;
            if refused(&info) && info.attempt_count > tried { Ok(()) } else { Err(format!("{info:?}")) }
        })
        .await;
    }
    eventually("the unpin of a pin that moved is refused too", async || {
        let info = connector.info(&cid(1), 0).await;
        let is_so = refused(&info) && TrackerStatus::from_proto(info.status) == TrackerStatus::Remote;
        if is_so { Ok(()) } else { Err(format!("{info:?}")) }
    })
    .await;
    assert_eq!(node.count("rm"), 0);
    assert!(node.has(&cid(0)) && node.has(&cid(1)));
    connector.stop().await;

    peer.unpin_disable = false;
    let connector = peer.start(node.clone()).await;
    connector.until(&cid(0), TrackerStatus::UnpinError).await;
    let mut stream = connector.tracker().recover_all(RecoverAllCall {}).await.unwrap().into_inner();
    let recovered = stream.message().await.unwrap().unwrap().infos;
    assert_eq!(recovered.len(), 2, "{recovered:?}");
    connector.until(&cid(0), TrackerStatus::Unpinned).await;
    eventually("both are unpinned", async || if node.has(&cid(1)) { Err(String::new()) } else { Ok(()) }).await;
    assert!(!node.has(&cid(0)));
    connector.stop().await;
}

/// Failures caused by the node do not count as attempts. A manual retry resets the number of attempts.
#[tokio::test(flavor = "multi_thread")]
async fn a_pin_is_given_up_after_max_pin_attempts() {
    let (mut peer, node) = (TestPeer::new().await, TestNode::new());
    peer.max_attempts = 2;
    node.plan(&cid(0), Plan::Fail(NodeError::NoProviders("nobody has it".to_owned())));
    node.plan(&cid(1), Plan::Fail(NodeError::DiskFull("no space left".to_owned())));
    let connector = peer.start(node.clone()).await;
    peer.pinset.put([peer.local_pin(&cid(0)), peer.local_pin(&cid(1))]);
    let given_up = async |connector: &Connector| {
        eventually("the pin is given up", async || {
            let info = connector.info(&cid(0), 0).await;
            let is_failed = TrackerStatus::from_proto(info.status) == TrackerStatus::PinError;
            let is_final = is_failed && info.attempt_count == 2 && info.next_try.is_none();
            if is_final { Ok(info) } else { Err(format!("{info:?}")) }
        })
        .await
    };
    let info = given_up(&connector).await;
    assert_eq!(info.error, "given up after 2 attempts: nobody has it");
    eventually("a full disk does not count", async || {
        let info = connector.info(&cid(1), 0).await;
        if info.attempt_count >= 3 && info.next_try.is_some() { Ok(()) } else { Err(format!("{info:?}")) }
    })
    .await;
    assert_eq!(node.count_of("add", &cid(0)), 2);
    connector.stop().await;

    let connector = peer.start(node.clone()).await;
    peer.pinset.put([peer.local_pin(&cid(2))]);
    connector.until(&cid(2), TrackerStatus::Pinned).await;
    given_up(&connector).await;
    assert_eq!(node.count_of("add", &cid(0)), 2);

    assert!(connector.recover(&cid(0)).await.1);
    eventually("the count of attempts starts again", async || {
        let tried = node.count_of("add", &cid(0));
        if tried == 4 { Ok(()) } else { Err(tried.to_string()) }
    })
    .await;
    given_up(&connector).await;
    node.unplan(&cid(0));
    assert!(connector.recover(&cid(0)).await.1);
    connector.until(&cid(0), TrackerStatus::Pinned).await;
    connector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pin_update_is_used_only_in_the_first_attempt() {
    let (peer, sim, connector) = start().await;
    store_blocks(&sim, 0..1).await;
    peer.pinset.put([peer.local_pin(&cid(0))]);
    connector.until(&cid(0), TrackerStatus::Pinned).await;
    let updated = |number: u32| {
        let mut pin = peer.local_pin(&cid(number));
        pin.options.as_mut().unwrap().pin_update = cid(0).to_bytes();
        pin
    };
    // CID 1 has no provider yet.
    store_blocks(&sim, 2..3).await;
    peer.pinset.put([updated(1), updated(2)]);
    connector.until(&cid(2), TrackerStatus::Pinned).await;
    assert!(!sim.journal("pin/add").contains(&cid(2).to_string()), "pin/update was enough");
    let failed = connector.until(&cid(1), TrackerStatus::PinError).await;
    assert_eq!(failed.reason, Reason::NoProviders as i32, "{failed:?}");
    store_blocks(&sim, 1..2).await;
    connector.until(&cid(1), TrackerStatus::Pinned).await;
    let tried = sim.journal("pin/add").iter().filter(|argument| **argument == cid(1).to_string()).count();
    assert!(tried >= 2, "pin/add follows a failed pin/update and in the next attempt: {tried}");
    assert_eq!(sim.journal("pin/update").len(), 2, "one pin/update for each pin");

    sim.engine().pin_rm(&cid(2)).await.unwrap();
    assert!(connector.recover(&cid(2)).await.1, "recover asks the node");
    connector.until(&cid(2), TrackerStatus::Pinned).await;
    node_has(&sim, 2, PinState::Recursive).await;
    assert!(sim.journal("pin/add").contains(&cid(2).to_string()));
    assert_eq!(sim.journal("pin/update").len(), 2);
    connector.stop().await;
}
