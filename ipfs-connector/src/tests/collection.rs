//! Tests how uploads and pins survive the garbage collection of a Kubo node.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::connector::{Block, PutBlocks};
use pinfold_test_support::wait::eventually;

use super::kubo_sim::KuboSim;
use super::{Connector, TestPeer, cid, daemon};
use crate::kubo::{KuboConfig, KuboNode};
use crate::node::{self, GcMode, IpfsNode as _, NodeError, PinAdd};

const WARNING: &str = "automatic GC is on";

/// Waits until the node is up. `warned` says whether the connector must then report the warning.
async fn wait_for_warning(connector: &Connector, warned: bool) {
    eventually(&format!("warned: {warned}"), async || {
        let node = connector.node().await;
        let is_so = node.error.is_empty() && node.notice.contains(WARNING) == warned;
        if is_so { Ok(()) } else { Err(format!("{node:?}")) }
    })
    .await;
}

/// Stores one block. Returns whether the reply warns that the block may be removed before it is pinned.
async fn put(connector: &Connector, number: u32) -> bool {
    let block = Block { cid: cid(number).to_bytes(), data: number.to_be_bytes().to_vec().into() };
    let put = PutBlocks { blocks: vec![block], ..PutBlocks::default() };
    connector.blocks().put(stream::iter([put])).await.unwrap().into_inner().unheld
}

/// A warning appears if Kubo was last started with automatic garbage collection. If Kubo's options cannot be read,
/// there is no warning.
// guarantees: D3
#[tokio::test(flavor = "multi_thread")]
async fn an_automatic_gc_of_the_node_causes_a_warning() {
    let (peer, sim) = (TestPeer::new().await, KuboSim::start().await);
    sim.set_command_line(Some(vec!["ipfs", "daemon", "--enable-gc"]));
    let connector = peer.start(Arc::new(sim.node(Duration::from_secs(2)))).await;
    let asked = || sim.journal("/debug/pprof/cmdline").len();
    let mut number = 0;
    for (command_line, unheld) in [
        (Some(vec!["ipfs", "daemon", "--enable-gc"]), true),
        (Some(vec!["ipfs", "daemon"]), false),
        (Some(vec!["ipfs", "daemon", "--enable-gc=true"]), true),
        (None, false),
    ] {
        let before = asked();
        sim.stop();
        eventually("the node is down", async || match connector.node().await.error.as_str() {
            "" => Err("up".to_owned()),
            _ => Ok(()),
        })
        .await;
        sim.set_command_line(command_line.clone());
        sim.start_again().await;
        eventually("the node's options are read", async || if asked() > before { Ok(()) } else { Err(String::new()) })
            .await;
        wait_for_warning(&connector, unheld).await;
        number += 1;
        assert_eq!(put(&connector, number).await, unheld, "{command_line:?}");
        peer.pinset.put([peer.local_pin(&cid(number))]);
        connector.until(&cid(number), TrackerStatus::Pinned).await;
    }
    connector.stop().await;
}

#[tokio::test]
async fn a_requested_gc_waits_for_a_running_upload() {
    let sim = KuboSim::start().await;
    let node = sim.node(Duration::from_secs(20));
    let block = |number: u32| node::Block { cid: cid(number), data: number.to_be_bytes().to_vec().into() };
    let (blocks, receiver) = tokio::sync::mpsc::channel(1);
    let uploading = node.put_blocks(tokio_stream::wrappers::ReceiverStream::new(receiver).boxed());
    let collecting = async {
        // The channel has room for the second block once the node has taken the first one.
        blocks.send(Ok(block(1))).await.unwrap();
        blocks.send(Ok(block(2))).await.unwrap();
        let events = node.gc(stream::empty().boxed());
        for number in 3..100 {
            blocks.send(Ok(block(number))).await.unwrap();
        }
        assert!(sim.journal("files/rm").is_empty() && sim.journal("repo/gc").is_empty());
        drop(blocks);
        events.collect::<Vec<_>>().await
    };
    let (report, events) = tokio::join!(uploading, collecting);
    assert!(!report.unwrap().may_be_collected);
    assert!(events.iter().all(Result::is_ok) && sim.journal("repo/gc").len() == 1, "{events:?}");
}

/// Blocks that arrive during a garbage collection may be removed. An upload is then safe only when it is pinned.
// guarantees: D3
#[tokio::test]
async fn an_upload_during_a_long_gc_is_reported_as_unprotected() {
    let sim = KuboSim::start().await;
    sim.set_gc_time(Duration::from_secs(3600));
    let config = KuboConfig { max_wait_for_gc: Duration::from_millis(100), ..sim.config(Duration::from_secs(20)) };
    let node = KuboNode::new(config).unwrap();
    let _collecting = node.gc(stream::empty().boxed());
    eventually("the garbage collection runs", async || {
        if sim.journal("repo/gc").is_empty() { Err(String::new()) } else { Ok(()) }
    })
    .await;
    let block = node::Block { cid: cid(1), data: 1_u32.to_be_bytes().to_vec().into() };
    assert!(node.put_blocks(stream::iter([Ok(block)]).boxed()).await.unwrap().may_be_collected);
}

/// A pin that fails with `NoProviders` is given up after some attempts, and its attempts become less and less frequent.
#[tokio::test]
async fn a_pin_that_waits_for_a_gc_does_not_fail_because_of_its_content() {
    let sim = KuboSim::start().await;
    sim.set_gc_time(Duration::from_secs(3600));
    let node = sim.node(Duration::from_millis(100));
    let _collecting = node.gc(futures::stream::empty().boxed());
    eventually("the garbage collection runs", async || {
        if sim.journal("repo/gc").is_empty() { Err(String::new()) } else { Ok(()) }
    })
    .await;
    let events: Vec<_> = node.pin_add(PinAdd::new(cid(1), PinMode::Recursive)).collect().await;
    let waits = matches!(events.as_slice(), [Err(NodeError::Timeout(text))] if text.contains("collecting garbage"));
    assert!(waits, "{events:?}");
}

/// Like `an_automatic_gc_of_the_node_causes_a_warning`, but with a real Kubo.
// guarantees: D3
#[tokio::test(flavor = "multi_thread")]
async fn an_automatic_gc_of_a_real_kubo_causes_a_warning() {
    if !daemon::is_here() {
        return;
    }
    for (options, expected) in [
        (&[][..], GcMode::OnRequest),
        (&["--enable-gc"], GcMode::Automatic),
        (&["--enable-gc=false"], GcMode::OnRequest),
    ] {
        let daemon = daemon::start_with(&[], options);
        let node = KuboNode::new(KuboConfig::new(daemon.api.parse().unwrap())).unwrap();
        assert_eq!(node.gc_mode().await, expected, "{options:?}");
        let peer = TestPeer::new().await;
        let connector = peer.start(Arc::new(node)).await;
        wait_for_warning(&connector, expected == GcMode::Automatic).await;
        assert_eq!(put(&connector, 1).await, expected == GcMode::Automatic);
        connector.stop().await;
    }
}
