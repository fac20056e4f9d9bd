//! Tests how a peer that was offline finds the current members, and how they find the peer.

use pinfold_proto::consensus::RemovePeerCall;
use pinfold_proto::types::PeerSet;
use pinfold_test_support::wait::eventually;

use crate::harness::{Cluster, Peer, leader, pin};

async fn peerset(peer: &Peer) -> PeerSet {
    peer.status().await.and_then(|status| status.peerset).unwrap_or_default()
}

/// If one of two peers changes its address, the leader cannot commit the change alone. The peer with the new address
/// cannot become the leader, because its log is shorter.
// guarantees: F28
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_finds_the_new_address_of_a_peer_whose_vote_it_needs() {
    let (_cluster, mut peers) = Cluster::started(2).await;
    let first = leader(&peers).await;
    let other = 1 - first;
    peers[other].stop().await.unwrap();
    pin(&peers[first], 1).await.unwrap_err();
    peers[other].change_address();
    peers[other].start(&[]).await;
    for peer in &peers {
        peer.ready().await;
    }
    pin(&peers[other], 2).await.unwrap();
}

/// The returning peer knows neither the current members nor their addresses, so the leader has to contact it.
// guarantees: F25
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_was_offline_hears_a_leader_that_joined_in_the_meantime() {
    let (cluster, mut peers) = Cluster::started(3).await;
    let mut offline = peers.pop().unwrap();
    offline.stop().await.unwrap();
    for _ in 0..2 {
        let mut joiner = cluster.peer().await;
        joiner.start(&[peers[0].multiaddress()]).await;
        joiner.ready().await;
        peers.push(joiner);
    }
    for _ in 0..2 {
        let gone = peers.remove(0);
        cluster.monitors.peers.lock().retain(|peer| *peer != gone.id());
        let call = RemovePeerCall { peer_id: gone.id(), force: true, wait_ms: 20_000, ..Default::default() };
        eventually("it is removed", || async { peers[1].peers().remove(call.clone()).await.is_ok() }).await;
        eventually("it is unknown to the others", || async {
            peerset(&peers[1]).await.peers.iter().all(|row| row.peer_id != gone.id())
        })
        .await;
    }
    offline.start(&[]).await;
    offline.ready().await;
    pin(&offline, 1).await.unwrap();
    assert_eq!(peerset(&offline).await.peers.len(), 3);
}
