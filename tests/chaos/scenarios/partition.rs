//! Tests how pins move during a network partition. Only the majority may decide that peers have failed.

use std::collections::BTreeSet;

use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_proto::api;
use pinfold_proto::types::peer_repin::State;
use pinfold_proto::types::{self, RepinStatusCall, RepinStatusReply};
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::needs;
use pinfold_tests::pins::{Pinset, pin_all, request};
use pinfold_tests::rest::Rest;
use serde_json::json;

use crate::cluster::{ChaosCluster, ClusterOptions, NAMESPACES, NetworkKind};
use crate::network::Direction;
use crate::report::Report;

const PINS: usize = 200;
const REPLICAS: i32 = 2;
/// Number of pins that are also checked on the IPFS nodes.
const SAMPLE: usize = 5;

/// The leader and another peer cannot reach the other three peers. The minority must change nothing. The majority must
/// elect a leader and restore all replicas. After the partition, all peers must have the same pins, and surplus
/// replicas must be removed.
// guarantees: H9.9
#[tokio::test(flavor = "multi_thread")]
async fn only_the_majority_moves_pins_during_a_partition() {
    if !needs::are_met(&NAMESPACES) {
        return;
    }
    let mut report = Report::new("re-pinning during a partition");
    let settings = vec![
        ("cluster.monitor_ping_interval", json!("1s")),
        ("monitor.pubsubmon.check_interval", json!("1s")),
        ("repin.grace", json!("1s")),
        ("repin.pins_per_second", json!(1000)),
    ];
    let cluster = ChaosCluster::start(ClusterOptions {
        peers: 5,
        network_kind: NetworkKind::Namespaces,
        settings,
        ..ClusterOptions::default()
    })
    .await;
    let network = cluster.network.as_ref().expect("namespaces");
    let leader = cluster.leader().await;
    let requests = (0..PINS).map(|number| request("cut", number, (REPLICAS, REPLICAS))).collect();
    pin_all(pins(&cluster, leader), requests).await;
    let before = pinset(&cluster, leader).await.expect("a list");
    assert_eq!(before.len(), PINS);

    let minority = [leader, (leader + 1) % 5];
    let majority: Vec<usize> = cluster.all().into_iter().filter(|peer| !minority.contains(peer)).collect();
    let cut_off: BTreeSet<Vec<u8>> = minority.iter().map(|peer| id(&cluster, *peer)).collect();
    for peer in minority {
        network.drop_packets(peer, &majority, Direction::Both);
    }
    let new_leader = cluster.leader_of(&majority).await;
    let status = eventually("the majority considers the others failed", || async {
        let status = repin_status(&cluster, new_leader).await?;
        let away = status.peers.iter().filter(|peer| peer.state() == State::Away).map(|peer| peer.peer_id.clone());
        (away.collect::<BTreeSet<_>>() == cut_off).then_some(status)
    })
    .await;
    assert_eq!(status.peers.len(), 2, "{status:?}");
    let repaired = eventually("two replicas of every pin in the majority", || async {
        let pins = pinset(&cluster, new_leader).await?;
        let here = |pin: &types::Pin| pin.allocations.iter().filter(|peer| !cut_off.contains(*peer)).count();
        pins.values().all(|pin| here(pin) >= REPLICAS as usize && pin.leaving.is_empty()).then_some(pins)
    })
    .await;
    for peer in minority {
        assert_eq!(
            pinset(&cluster, peer).await.as_ref(),
            Some(&before),
            "peer {peer} is in the minority and must change nothing"
        );
        assert!(network.dropped(peer) > 0, "no packet was dropped at peer {peer}");
    }
    report.fault("partition");
    for (cid, pin) in &repaired {
        let had = before[cid].allocations.iter().filter(|peer| !cut_off.contains(*peer)).count();
        assert_eq!(pin != &before[cid], had < REPLICAS as usize, "only pins below their minimum may change: {pin:?}");
    }

    for peer in minority {
        network.restore(peer);
    }
    eventually("no peer is considered missing", || async {
        let status = repin_status(&cluster, new_leader).await?;
        status.peers.is_empty().then_some(())
    })
    .await;
    let after = eventually("all peers agree and surplus replicas are removed", || async {
        let pins = pinset(&cluster, new_leader).await?;
        let is_settled =
            |pin: &types::Pin| pin.leaving.is_empty() && progress(pin.allocations.len()) == REPLICAS as usize;
        if pins.len() != PINS || !pins.values().all(is_settled) {
            return None;
        }
        for peer in cluster.others(new_leader) {
            (pinset(&cluster, peer).await?.values().eq(pins.values())).then_some(())?;
        }
        Some(pins)
    })
    .await;
    for cid in after.keys().step_by(PINS / SAMPLE) {
        let cid = pinfold_common::ids::cid_from_bytes(cid).expect("a CID").to_string();
        eventually(&format!("{cid} is pinned on exactly two nodes"), || async {
            let status = Rest::new(cluster.api(new_leader)).status(&cid).await;
            let count = |wanted: &str| status.peer_map.values().filter(|entry| entry.status == wanted).count();
            ((count("pinned"), count("remote")) == (REPLICAS as usize, 3)).then_some(())
        })
        .await;
    }
    report.add_operations(PINS, 0);
    report.finish();
    cluster.stop().await;
}

fn id(cluster: &ChaosCluster, peer: usize) -> Vec<u8> {
    cluster.peers[peer].peer_id.to_bytes()
}

fn pins(cluster: &ChaosCluster, at: usize) -> api::pins_client::PinsClient<tonic::transport::Channel> {
    let channel = cluster.peers[at].channel().expect("a channel");
    api::pins_client::PinsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

/// Reads the pinset from the local state of the peer.
async fn pinset(cluster: &ChaosCluster, at: usize) -> Option<Pinset> {
    pinfold_tests::pins::list(pins(cluster, at)).await
}

async fn repin_status(cluster: &ChaosCluster, at: usize) -> Option<RepinStatusReply> {
    let channel = cluster.peers[at].channel().expect("a channel");
    let mut client = api::repin_client::RepinClient::new(channel);
    Some(client.status(RepinStatusCall::default()).await.ok()?.into_inner())
}
