//! Tests the connector with a simulated Kubo that stops, hangs, returns wrong answers, loses its data, or is replaced
//! by another node.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_common::Cid;
use pinfold_common::model::peerset::PeersHandle;
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::rpc::channel::Channels;
use pinfold_common::security::identity::Identity;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::connector::node_client::NodeClient;
use pinfold_proto::connector::{GcCall, ResolveCall};
use pinfold_proto::types::Reason;
use pinfold_test_support::wait::eventually;

use super::kubo_sim::{KuboSim, ListFault, Mood, PinFault};
use super::{Connector, TestPeer, cid, cluster_of};
use crate::health::Health;
use crate::node::{Block, IpfsNode as _, NodeError, PinAdd, PinState};
use crate::swarm::SwarmConnect;

/// Pin timeout of the tests: longer than a busy machine needs to fetch a block.
const PIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Stores the blocks of these CIDs on the node.
pub(super) async fn store_blocks(sim: &KuboSim, numbers: std::ops::Range<u32>) {
    let blocks = numbers.map(|n| Ok(Block { cid: cid(n), data: n.to_be_bytes().to_vec().into() }));
    sim.engine().put_blocks(stream::iter(blocks.collect::<Vec<_>>()).boxed()).await.unwrap();
}

pub(super) async fn start() -> (TestPeer, KuboSim, Connector) {
    let (peer, sim) = (TestPeer::new().await, KuboSim::start().await);
    let connector = peer.start(Arc::new(sim.node(PIN_TIMEOUT))).await;
    (peer, sim, connector)
}

/// While Kubo is down, pins stay queued and their status gives the reason. When Kubo is back, they are pinned.
// guarantees: D9
#[tokio::test(flavor = "multi_thread")]
async fn pins_stay_queued_while_kubo_is_down_and_are_pinned_afterwards() {
    let (peer, sim, connector) = start().await;
    store_blocks(&sim, 0..40).await;
    peer.pinset.put([peer.local_pin(&cid(0))]);
    connector.until_pinned(0..1).await;
    sim.set_fault(&cid(1), PinFault::Stall { blocks: 1 });
    peer.pinset.put([peer.local_pin(&cid(1))]);
    connector.until(&cid(1), TrackerStatus::Pinning).await;
    sim.stop();
    sim.clear_fault(&cid(1));
    let index = peer.pinset.put((2..40).map(|n| peer.local_pin(&cid(n))));
    eventually("the pins wait for the node", async || {
        let waiting = connector.list(TrackerStatus::PinQueued.bit()).await;
        let say_why = waiting.iter().all(|info| info.reason == Reason::NodeDown as i32 && info.attempt_count == 0);
        if waiting.len() == 39 && say_why { Ok(()) } else { Err(format!("{} {:?}", waiting.len(), waiting.first())) }
    })
    .await;
    assert!(!connector.node().await.error.is_empty());
    assert_eq!(connector.status(&cid(0), index).await, TrackerStatus::Pinned, "a finished pin stays pinned");
    sim.start_again().await;
    connector.until_pinned(1..40).await;
    assert!(connector.node().await.error.is_empty());
    connector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kubo_that_hangs_or_returns_garbage_counts_as_down() {
    for mood in [Mood::Hung, Mood::Broken(500, "<html>gateway error</html>"), Mood::Broken(200, "{\"ID\":")] {
        let (peer, sim, connector) = start().await;
        store_blocks(&sim, 0..5).await;
        eventually("it is up", async || match connector.node().await.error.as_str() {
            "" => Ok(()),
            error => Err(error.to_owned()),
        })
        .await;
        sim.set_mood(mood.clone());
        peer.pinset.put((0..5).map(|n| peer.local_pin(&cid(n))));
        eventually("it is down", async || {
            let info = connector.info(&cid(0), 5).await;
            if info.reason == Reason::NodeDown as i32 { Ok(()) } else { Err(format!("{mood:?}: {info:?}")) }
        })
        .await;
        sim.set_mood(Mood::Well);
        connector.until_pinned(0..5).await;
        connector.stop().await;
    }
}

/// A pin fails when no block has arrived for `pin_timeout`. Its status says how many blocks arrived before.
// guarantees: C14
#[tokio::test(flavor = "multi_thread")]
async fn the_pin_timeout_counts_from_the_last_block() {
    let (peer, sim, connector) = start().await;
    store_blocks(&sim, 1..2).await;
    sim.set_fault(&cid(1), PinFault::Stall { blocks: 3 });
    peer.pinset.put([peer.local_pin(&cid(1))]);
    let stalled = connector.until(&cid(1), TrackerStatus::PinError).await;
    assert_eq!((stalled.reason, stalled.attempt_count, stalled.blocks), (Reason::Stalled as i32, 1, 3), "{stalled:?}");
    let (last_block, next_try) = (stalled.last_block.unwrap(), stalled.next_try.unwrap());
    let failed_at = stalled.timestamp.unwrap();
    let millis = |time: pinfold_proto::types::Time| time.seconds * 1000 + i64::from(time.nanos) / 1_000_000;
    let waited = millis(failed_at) - millis(last_block);
    let timeout = PIN_TIMEOUT.as_millis() as i64;
    // Do not expect the full timeout, because on a busy machine, the tracker may record the last block several hundred
    // milliseconds late.
    assert!(waited >= timeout / 2, "{waited} ms after the last block");
    assert!(millis(next_try) > millis(failed_at));
    sim.clear_fault(&cid(1));
    connector.until(&cid(1), TrackerStatus::Pinned).await;
    connector.stop().await;
}

/// If a response is interrupted, the next attempt first asks the node whether the pin has succeeded.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_response_is_neither_success_nor_failure() {
    let (peer, sim, connector) = start().await;
    store_blocks(&sim, 1..3).await;
    sim.set_fault(&cid(1), PinFault::CutBeforeEnd);
    sim.set_fault(&cid(2), PinFault::CutAfterFirstByte);
    peer.pinset.put([peer.local_pin(&cid(1)), peer.local_pin(&cid(2))]);
    connector.until(&cid(1), TrackerStatus::Pinned).await;
    eventually("the second pin is retried", async || {
        let tried = sim.journal("pin/add").iter().filter(|argument| **argument == cid(2).to_string()).count();
        if tried >= 2 { Ok(()) } else { Err(tried.to_string()) }
    })
    .await;
    assert_ne!(connector.status(&cid(2), 0).await, TrackerStatus::Pinned);
    sim.clear_fault(&cid(2));
    connector.until(&cid(2), TrackerStatus::Pinned).await;
    connector.stop().await;
}

/// If Kubo loses all pins, operators are warned, and the lost CIDs are pinned again.
// guarantees: D2, D9
#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_node_gets_all_its_pins_again() {
    let (peer, sim, connector) = start().await;
    store_blocks(&sim, 0..20).await;
    peer.pinset.put((0..20).map(|n| peer.local_pin(&cid(n))));
    connector.until_pinned(0..20).await;
    sim.stop();
    eventually("it is down", async || match connector.node().await.error.as_str() {
        "" => Err("up".to_owned()),
        _ => Ok(()),
    })
    .await;
    sim.wipe().await;
    store_blocks(&sim, 0..20).await;
    sim.start_again().await;
    eventually("everything is pinned again", async || {
        let mut missing = 0;
        for n in 0..20 {
            missing += usize::from(sim.engine().pin_state(&cid(n)).await.unwrap() != PinState::Recursive);
        }
        if missing == 0 { Ok(()) } else { Err(missing.to_string()) }
    })
    .await;
    let notice = connector.node().await.notice;
    assert!(notice.contains("lost 20 pins"), "{notice}");
    connector.until_pinned(0..20).await;
    assert_eq!(sim.journal("pin/rm"), [""; 0]);
    connector.stop().await;
}

/// Pins that somebody else created on the replacement node are unpinned only after approval.
#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_node_keeps_its_own_pins() {
    let (peer, sim, connector) = start().await;
    store_blocks(&sim, 0..4).await;
    peer.pinset.put((0..4).map(|n| peer.local_pin(&cid(n))));
    connector.until_pinned(0..4).await;
    sim.stop();
    sim.wipe().await;
    sim.change_identity();
    store_blocks(&sim, 0..4).await;
    // Somebody else has already pinned the first two CIDs on the other node.
    for n in 0..2 {
        let events: Vec<_> = sim.engine().pin_add(PinAdd::new(cid(n), PinMode::Recursive)).collect().await;
        assert!(events.last().is_some_and(Result::is_ok));
    }
    sim.start_again().await;
    eventually("the other two are pinned on the new node", async || {
        let state = sim.engine().pin_state(&cid(3)).await.unwrap();
        if state == PinState::Recursive { Ok(()) } else { Err(format!("{state:?}")) }
    })
    .await;
    connector.until_pinned(0..4).await;
    peer.pinset.remove(&cid(0).to_bytes());
    peer.pinset.remove(&cid(3).to_bytes());
    connector.until(&cid(3), TrackerStatus::Unpinned).await;
    connector.until(&cid(0), TrackerStatus::UnpinQueued).await;
    let held = connector.held().await;
    assert_eq!(held.iter().map(|item| item.cid.clone()).collect::<Vec<_>>(), [cid(0).to_bytes()]);
    assert!(held[0].why.contains("approval"), "{held:?}");
    assert_eq!(sim.engine().pin_state(&cid(0)).await.unwrap(), PinState::Recursive);
    assert_eq!(connector.approve(&[cid(0)]).await, 1);
    connector.until(&cid(0), TrackerStatus::Unpinned).await;
    assert_eq!(sim.engine().pin_state(&cid(0)).await.unwrap(), PinState::NotPinned);
    connector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_replaced_between_two_probes_keeps_its_own_pins() {
    let (peer, sim, connector) = start().await;
    store_blocks(&sim, 0..8).await;
    peer.pinset.put((0..8).map(|n| peer.local_pin(&cid(n))));
    connector.until_pinned(0..8).await;
    sim.change_identity();
    for n in 0..8 {
        peer.pinset.remove(&cid(n).to_bytes());
    }
    eventually("all unpins are held", async || {
        let (held, notice) = (connector.held().await, connector.node().await.notice);
        let is_so = held.len() == 8 && notice.contains("the IPFS node was replaced");
        if is_so { Ok(()) } else { Err(format!("{notice} {held:?}")) }
    })
    .await;
    assert_eq!(sim.journal("pin/rm"), [""; 0]);
    assert_eq!(connector.approve(&[cid(0)]).await, 1);
    connector.until(&cid(0), TrackerStatus::Unpinned).await;
    assert_eq!(sim.journal("pin/rm").len(), 1, "only the approved unpin is done");
    connector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_or_hanging_pin_list_changes_nothing() {
    let (peer, sim, connector) = start().await;
    store_blocks(&sim, 0..12).await;
    peer.pinset.put((0..10).map(|n| peer.local_pin(&cid(n))));
    connector.until_pinned(0..10).await;
    connector.stop().await;
    for (list, further) in [(ListFault::Empty, 10), (ListFault::Hung, 11)] {
        sim.set_list(list);
        let asked = sim.journal("pin/ls").iter().filter(|argument| argument.is_empty()).count();
        let connector = peer.start(Arc::new(sim.node(PIN_TIMEOUT))).await;
        eventually("the node's pins are listed", async || {
            let now = sim.journal("pin/ls").iter().filter(|argument| argument.is_empty()).count();
            if now > asked { Ok(()) } else { Err(String::new()) }
        })
        .await;
        peer.pinset.put([peer.local_pin(&cid(further))]);
        connector.until(&cid(further), TrackerStatus::Pinned).await;
        connector.until_pinned(0..10).await;
        connector.stop().await;
    }
    assert_eq!(sim.journal("pin/add").len(), 12);
    assert_eq!(sim.journal("pin/rm"), [""; 0]);
}

// guarantees: C12
#[tokio::test(flavor = "multi_thread")]
async fn the_number_of_running_pins_never_exceeds_concurrent_pins() {
    let (peer, sim, connector) = start().await;
    store_blocks(&sim, 0..200).await;
    peer.pinset.put((0..200).map(|n| peer.local_pin(&cid(n))));
    connector.until_pinned(0..200).await;
    assert!(sim.most_running() <= peer.concurrent_pins, "{} at a time", sim.most_running());
    connector.stop().await;
}

/// A pin fails if a garbage collection has already removed its blocks. A pin that arrives while a collection is running
/// waits for the collection, and then succeeds.
// guarantees: D3
#[tokio::test(flavor = "multi_thread")]
async fn a_pin_fails_if_a_gc_has_removed_its_blocks() {
    let (peer, sim, connector) = start().await;
    store_blocks(&sim, 0..3).await;
    peer.pinset.put([peer.local_pin(&cid(0))]);
    connector.until_pinned(0..1).await;
    let mut removed = connector.tracker().gc(GcCall {}).await.unwrap().into_inner();
    let mut keys = Vec::new();
    while let Some(reply) = removed.message().await.unwrap() {
        keys.extend(reply.keys.into_iter().map(|key| key.cid));
    }
    assert_eq!(keys.len(), 2, "unpinned blocks are removed");
    peer.pinset.put([peer.local_pin(&cid(1))]);
    let gone = connector.until(&cid(1), TrackerStatus::PinError).await;
    assert_eq!(gone.reason, Reason::NoProviders as i32, "{gone:?}");
    store_blocks(&sim, 1..3).await;
    connector.until(&cid(1), TrackerStatus::Pinned).await;

    sim.set_gc_time(Duration::from_secs(2));
    let mut running = connector.tracker().gc(GcCall {}).await.unwrap().into_inner();
    eventually("the garbage collection runs", async || {
        if sim.journal("repo/gc").len() == 2 { Ok(()) } else { Err(String::new()) }
    })
    .await;
    let second = connector.tracker().gc(GcCall {}).await.unwrap().into_inner().message().await;
    assert!(second.unwrap_err().message().contains("gc is running"), "only one garbage collection runs at a time");
    while running.message().await.unwrap().is_some() {}
    assert_eq!(connector.status(&cid(1), 0).await, TrackerStatus::Pinned);
    connector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_of_several_quick_changes_wins() {
    let (peer, sim, connector) = start().await;
    store_blocks(&sim, 0..10).await;
    for n in 0..10 {
        peer.pinset.put([peer.local_pin(&cid(n))]);
        peer.pinset.remove(&cid(n).to_bytes());
        peer.pinset.put([peer.local_pin(&cid(n))]);
        if n % 2 == 1 {
            peer.pinset.remove(&cid(n).to_bytes());
        }
    }
    for n in 0..10 {
        let (status, state) = match n % 2 {
            0 => (TrackerStatus::Pinned, PinState::Recursive),
            _ => (TrackerStatus::Unpinned, PinState::NotPinned),
        };
        connector.until(&cid(n), status).await;
        eventually("the node has the expected pin", async || {
            let now = sim.engine().pin_state(&cid(n)).await.unwrap();
            if now == state { Ok(()) } else { Err(format!("{now:?}")) }
        })
        .await;
    }
    connector.stop().await;
}

/// An IPNS name that points to another IPNS name, or to nothing, causes an error.
#[tokio::test(flavor = "multi_thread")]
async fn ipns_names_resolve_to_cids() {
    let (_peer, sim, connector) = start().await;
    store_blocks(&sim, 1..2).await;
    let link = ipld_dagpb::PbLink { cid: cid(1), name: Some("guide".to_owned()), size: Some(4) };
    let directory = ipld_dagpb::PbNode { links: vec![link], data: Some(vec![0x08, 0x01].into()) }.into_bytes();
    let root = Cid::new_v1(0x70, Code::Sha2_256.digest(&directory));
    sim.engine().put_blocks(stream::iter([Ok(Block { cid: root, data: directory.into() })]).boxed()).await.unwrap();
    sim.set_name("docs.example", &format!("/ipfs/{root}"));
    sim.set_name("moves.example", "/ipns/docs.example");
    let resolve = async |path: &str| {
        let call = ResolveCall { path: path.to_owned() };
        NodeClient::new(connector.channel.clone()).resolve(call).await.map(|reply| reply.into_inner().cid)
    };
    assert_eq!(resolve("/ipns/docs.example").await.unwrap(), root.to_bytes());
    assert_eq!(resolve("/ipns/docs.example/guide").await.unwrap(), cid(1).to_bytes());
    let moves = resolve("/ipns/moves.example").await.unwrap_err();
    assert!(moves.message().contains("leads to /ipns/docs.example, which may change"), "{moves}");
    for nowhere in ["/ipns/nobody.example", "/ipns/docs.example/no/such/link"] {
        assert!(resolve(nowhere).await.is_err(), "{nowhere}");
    }
    let asked = ["/ipns/docs.example", "/ipns/docs.example/guide", "/ipns/moves.example"];
    assert_eq!(sim.journal("resolve")[..3], asked.map(str::to_owned));
    connector.stop().await;
}

// guarantees: D1
#[tokio::test(flavor = "multi_thread")]
async fn a_swarm_connection_needs_only_one_reachable_address() {
    let sim = KuboSim::start().await;
    let node = sim.node(PIN_TIMEOUT);
    let id = sim.id();
    let addresses: Vec<String> = ["/ip4/10.1.2.3/tcp/4001", "/ip4/192.168.7.1/tcp/4001", "/ip4/203.0.113.9/tcp/4001"]
        .map(|address| format!("{address}/p2p/{id}"))
        .to_vec();
    let parsed: Vec<multiaddr::Multiaddr> = addresses.iter().map(|address| address.parse().unwrap()).collect();
    assert!(node.swarm_connect(&parsed).await.is_err());
    sim.set_reachable(&addresses[2]);
    node.swarm_connect(&parsed).await.unwrap();
    assert_eq!(node.swarm_peers().await.unwrap(), [id]);
}

/// A restarted node has no connections, and may not find the nodes of the other peers on its own.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_comes_back_is_connected_to_the_others_again() {
    connects_twice(2, Duration::from_secs(3600)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_restart_went_unnoticed_is_connected_again_too() {
    connects_twice(1, Duration::from_millis(10)).await;
}

async fn connects_twice(noticed_starts: usize, renewal: Duration) {
    let (peer, other, connector) = start().await;
    let sim = KuboSim::start().await;
    sim.set_reachable(&format!("/ip4/127.0.0.1/tcp/4001/p2p/{}", other.id()));
    let (health, stop) = (Health::default(), Shutdown::new());
    let swarm = SwarmConnect {
        own: Identity::generate().peer_id,
        node: Arc::new(sim.node(PIN_TIMEOUT)),
        health: health.clone(),
        channels: Channels::new(peer.config().tls),
        peers: PeersHandle::fixed(cluster_of(peer.own(), &connector.address)),
        delay: Duration::from_millis(10),
        renewal,
        deadline: Duration::from_secs(20),
    };
    let connecting = tokio::spawn(swarm.run(stop.clone()));
    for times in 1..=2 {
        if times <= noticed_starts {
            health.record(Err(NodeError::Down("stopped".to_owned())), 1);
            health.record(sim.node(PIN_TIMEOUT).id().await, 0);
        }
        eventually("the nodes are connected", async || {
            let connected = sim.journal("swarm/connect").len();
            if connected >= times { Ok(()) } else { Err(connected.to_string()) }
        })
        .await;
    }
    stop.trigger();
    connecting.await.unwrap();
    connector.stop().await;
}
