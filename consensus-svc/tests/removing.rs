//! Tests how peers are removed, at the request of a client and with `leave_on_shutdown`.

use std::time::Duration;

use consensus_svc::error::Error as Ended;
use pinfold_common::{Code, Error};
use pinfold_proto::consensus::*;
use pinfold_proto::types::Departure;
use pinfold_proto::types::departure::Phase;
use pinfold_proto::types::peer::State;
use pinfold_test_support::wait::{eventually, progress};
use serde_json::json;

use crate::harness::{Cluster, Peer, cid, leader, pin, pin_only_at, request};

/// Requests a removal and waits for it.
async fn remove(asked: &Peer, gone: &Peer) -> Result<Departure, Error> {
    let call = RemovePeerCall { peer_id: gone.id(), force: false, wait_ms: 20_000, ..Default::default() };
    Ok(asked.peers().remove(call).await.map_err(Error::from)?.into_inner().departure.unwrap())
}

/// Requests a removal without waiting for it.
async fn order(asked: &Peer, gone: &Peer) -> Result<Departure, Error> {
    let call = RemovePeerCall { peer_id: gone.id(), force: false, wait_ms: 1, ..Default::default() };
    Ok(asked.peers().remove(call).await.map_err(Error::from)?.into_inner().departure.unwrap())
}

/// Removes a peer, even if some pins are lost.
async fn force(asked: &Peer, gone: &Peer) -> Result<Departure, Error> {
    let call = RemovePeerCall { peer_id: gone.id(), force: true, wait_ms: 20_000, ..Default::default() };
    Ok(asked.peers().remove(call).await.map_err(Error::from)?.into_inner().departure.unwrap())
}

async fn undrain(asked: &Peer, peer: &Peer) {
    asked.peers().drain(DrainPeerCall { peer_id: peer.id(), draining: false }).await.unwrap();
}

async fn unpin(asked: &Peer, number: u32) {
    asked.pins().unpin(UnpinCall { cid: cid(number), ..UnpinCall::default() }).await.unwrap();
}

/// Waits until the leader delays a removal for this reason.
async fn delayed(peers: &[Peer], reason: &str) {
    eventually(reason, || async {
        for peer in peers {
            let Ok(reply) = peer.peers().departures(DeparturesCall {}).await else { continue };
            if reply.into_inner().departures.iter().any(|departure| departure.waits_for.contains(reason)) {
                return true;
            }
        }
        false
    })
    .await;
}

/// Waits until `peer` knows exactly `count` members, all of them voters.
async fn sees(peer: &Peer, count: usize) {
    eventually(&format!("{count} members, all voters"), || async {
        let set = peer.status().await.and_then(|status| status.peerset).unwrap_or_default();
        progress(set.peers.len()) == count && set.peers.iter().all(|row| row.voter)
    })
    .await;
}

/// Checks that the peer stops by itself, moves its state aside, and saves that it was removed.
async fn stops_as_removed(peer: &mut Peer) {
    let ended = peer.ended().await.unwrap_err();
    assert!(matches!(ended, Ended::Removed(_)), "{ended}");
    assert!(peer.path().join("raft.old.0/log.db").exists() && !peer.path().join("raft").exists());
    assert!(peer.path().join("removed.json").exists());
}

/// Any peer can remove any other peer, even the leader, and also itself. The removed peer stops by itself, and the
/// others continue without it. Removing a peer that is not a member succeeds.
// guarantees: F15, F16
#[tokio::test(flavor = "multi_thread")]
async fn any_peer_can_remove_any_peer_including_itself() {
    let (cluster, mut peers) = Cluster::started(4).await;
    // A follower removes another follower.
    let first = leader(&peers).await;
    let mut gone = peers.remove((first + 1) % 4);
    cluster.monitors.peers.lock().retain(|peer| *peer != gone.id());
    let asked = &peers[(leader(&peers).await + 1) % 3];
    assert_eq!(remove(asked, &gone).await.unwrap().phase(), Phase::Removed);
    assert_eq!(remove(asked, &gone).await.unwrap().phase(), Phase::Removed);
    stops_as_removed(&mut gone).await;
    for peer in &peers {
        sees(peer, 3).await;
        let removed = peer.status().await.unwrap().peerset.unwrap().removed;
        // The addresses of the removed peer are deleted.
        assert!(removed.len() == 1 && removed[0].addresses.is_none() && removed[0].multiaddresses.is_empty());
    }
    // A follower removes the leader.
    let first = leader(&peers).await;
    let mut gone = peers.remove(first);
    cluster.monitors.peers.lock().retain(|peer| *peer != gone.id());
    assert_eq!(remove(&peers[0], &gone).await.unwrap().phase(), Phase::Removed);
    stops_as_removed(&mut gone).await;
    leader(&peers).await;
    // A peer removes itself.
    let mut gone = peers.remove(0);
    cluster.monitors.peers.lock().retain(|peer| *peer != gone.id());
    sees(&gone, 2).await;
    assert_eq!(remove(&gone, &gone).await.unwrap().phase(), Phase::Removed);
    stops_as_removed(&mut gone).await;
    sees(&peers[0], 1).await;
    peers[0].ready().await;
    pin(&peers[0], 1).await.unwrap();
}

/// A removal waits until other peers have copies of all pins, and reports how many pins are left. Meanwhile, the peer
/// gets no new pins. The removal can be cancelled and requested again, and a new leader continues it.
// guarantees: F16, F21
#[tokio::test(flavor = "multi_thread")]
async fn a_removal_waits_until_other_peers_have_copies_of_all_pins() {
    let (cluster, mut peers) = Cluster::started(3).await;
    let first = leader(&peers).await;
    let (stays, goes) = ((first + 1) % 3, (first + 2) % 3);
    pin_only_at(&peers[stays], 1, &peers[goes]).await;
    // Allocate nothing to a draining peer, like a real monitor.
    let bytes = peers[goes].id();
    cluster.monitors.peers.lock().retain(|peer| *peer != bytes);
    let waits = order(&peers[stays], &peers[goes]).await.unwrap();
    assert_eq!((waits.phase(), waits.allocated + waits.leaving, waits.removing), (Phase::Reallocating, 1, true));
    undrain(&peers[stays], &peers[goes]).await;
    eventually("the removal is cancelled", || async {
        let departures = peers[stays].peers().departures(DeparturesCall {}).await.unwrap().into_inner().departures;
        departures.is_empty()
    })
    .await;
    order(&peers[stays], &peers[goes]).await.unwrap();
    assert_eq!(order(&peers[goes], &peers[goes]).await.unwrap().phase(), Phase::Reallocating);
    for number in 2..10 {
        let pin = pin(&peers[stays], number).await.unwrap().pin.unwrap();
        assert!(!pin.allocations.contains(&bytes));
    }
    peers[first].stop().await.unwrap();
    eventually("the other peers know of the removal without the previous leader", || async {
        let Ok(departures) = peers[stays].peers().departures(DeparturesCall {}).await else { return false };
        let departures = departures.into_inner().departures;
        progress(departures.len()) == 1 && departures[0].removing && departures[0].peer_id == bytes
    })
    .await;
    peers[first].start(&[]).await;
    peers[first].ready().await;
    assert_eq!(order(&peers[stays], &peers[goes]).await.unwrap().phase(), Phase::Reallocating);
    unpin(&peers[stays], 1).await;
    stops_as_removed(&mut peers[goes]).await;
    sees(&peers[stays], 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_can_be_requested_repeatedly_until_the_peer_is_removed() {
    let (_cluster, peers) = Cluster::started(3).await;
    let first = leader(&peers).await;
    let (asked, goes) = (&peers[first], &peers[(first + 1) % 3]);
    let repeat = async || while order(asked, goes).await.unwrap().phase() != Phase::Removed {};
    tokio::join!(repeat(), repeat(), repeat());
}

/// Two of four voters are no majority, so the removal must not be reported before the voters are three.
#[tokio::test(flavor = "multi_thread")]
async fn another_peer_may_stop_as_soon_as_a_removal_is_reported() {
    let (_cluster, mut peers) = Cluster::started(4).await;
    sees(&peers[0], 4).await;
    let first = leader(&peers).await;
    let mut gone = peers.remove(first);
    let is_reported =
        async { while !order(&peers[0], &gone).await.is_ok_and(|departure| departure.phase() == Phase::Removed) {} };
    tokio::time::timeout(Duration::from_secs(60), is_reported).await.expect("the removal is reported");
    peers[2].stop().await.unwrap();
    stops_as_removed(&mut gone).await;
    eventually("a pin is accepted", || async { pin(&peers[0], 1).await.is_ok() }).await;
}

/// If re-pinning is disabled, a peer that has the only copy of a pin can be removed only with `force`. Pins with
/// another copy do not prevent the removal.
// guarantees: F16, F21
#[tokio::test(flavor = "multi_thread")]
async fn without_repinning_a_peer_with_an_only_copy_is_removed_only_by_force() {
    let (_cluster, mut peers) = Cluster::started_with(3, &[("cluster.disable_repinning", json!(true))]).await;
    let first = leader(&peers).await;
    let (stays, goes) = ((first + 1) % 3, (first + 2) % 3);
    pin_only_at(&peers[stays], 1, &peers[goes]).await;
    let refused = order(&peers[stays], &peers[goes]).await.unwrap_err();
    assert_eq!(refused.code, Code::Rejected);
    assert!(refused.message.contains("only copy"), "{refused}");
    let row =
        |set: pinfold_proto::types::PeerSet| set.peers.into_iter().find(|row| row.peer_id == peers[goes].id()).unwrap();
    // The removal was refused, so the peer must not be marked for removal.
    assert_eq!(row(peers[stays].status().await.unwrap().peerset.unwrap()).state(), State::Healthy);
    let gone = force(&peers[stays], &peers[goes]).await.unwrap();
    assert_eq!((gone.phase(), gone.allocated), (Phase::Removed, 1));
    stops_as_removed(&mut peers[goes]).await;
    // A second allocation lets the removal begin, but these peers have no connectors that could confirm a copy.
    sees(&peers[stays], 2).await;
    pin(&peers[stays], 2).await.unwrap();
    unpin(&peers[stays], 1).await;
    eventually("the removal waits for a copy", || async {
        order(&peers[stays], &peers[first]).await.unwrap().waits_for.contains("no remaining peer has confirmed")
    })
    .await;
    unpin(&peers[stays], 2).await;
    assert_eq!(remove(&peers[stays], &peers[first]).await.unwrap().phase(), Phase::Removed);
}

/// The last peer cannot be removed. A peer also cannot be removed if the remaining voters would have no running
/// majority.
// guarantees: F22, F23
#[tokio::test(flavor = "multi_thread")]
async fn removals_never_lose_the_quorum_or_the_last_peer() {
    let (_cluster, mut peers) = Cluster::started(4).await;
    let first = leader(&peers).await;
    let [a, b, c] = [1, 2, 3].map(|step| (first + step) % 4);
    peers[a].stop().await.unwrap();
    peers[b].stop().await.unwrap();
    // Two of four voters are stopped, so there is no majority and no leader.
    eventually("the majority is lost", || async { peers[first].status().await.is_some_and(|status| !status.ready) })
        .await;
    peers[b].start(&[]).await;
    peers[b].ready().await;
    eventually("a leader again", || async { peers[first].status().await.is_some_and(|status| status.ready) }).await;
    // Three of four voters are running. After one removal, two of three are running, which is a majority. After a
    // second removal, only one of two would be running.
    assert_eq!(remove(&peers[first], &peers[b]).await.unwrap().phase(), Phase::Removed);
    let refused = order(&peers[first], &peers[c]).await.unwrap_err();
    assert!(refused.code == Code::Rejected && refused.message.contains("no majority"), "{refused}");
    // The stopped peer can be removed, and after that all other peers except the last one.
    assert_eq!(remove(&peers[first], &peers[a]).await.unwrap().phase(), Phase::Removed);
    assert_eq!(remove(&peers[first], &peers[c]).await.unwrap().phase(), Phase::Removed);
    sees(&peers[first], 1).await;
    let refused = order(&peers[first], &peers[first]).await.unwrap_err();
    assert_eq!(refused.message, "cannot remove ourselves from a one-peer cluster");
}

/// Before the only voter is removed, another member becomes a voter, although `max_voters` is 1. Otherwise, the
/// remaining members could never elect a leader.
#[tokio::test(flavor = "multi_thread")]
async fn another_member_becomes_a_voter_before_the_only_one_is_removed() {
    let key = "consensus.raft.max_voters";
    let (cluster, mut peers) = Cluster::started_with(1, &[(key, json!(1))]).await;
    for _ in 0..2 {
        let mut learner = cluster.peer().await;
        learner.set(key, json!(1));
        learner.start(&[peers[0].multiaddress()]).await;
        learner.ready().await;
        peers.push(learner);
    }
    let mut gone = peers.remove(0);
    assert_eq!(remove(&peers[0], &gone).await.unwrap().phase(), Phase::Removed);
    stops_as_removed(&mut gone).await;
    let first = leader(&peers).await;
    let mut gone = peers.remove(first);
    assert_eq!(force(&peers[0], &gone).await.unwrap().phase(), Phase::Removed);
    stops_as_removed(&mut gone).await;
    sees(&peers[0], 1).await;
    *cluster.monitors.peers.lock() = vec![peers[0].id()];
    pin(&peers[0], 1).await.unwrap();
}

/// While a peer is being removed, a client may add a pin for every peer. If only the leaving peer has a copy, the
/// removal must wait.
#[tokio::test(flavor = "multi_thread")]
async fn a_removal_also_waits_for_copies_of_pins_that_were_added_in_the_meantime() {
    let (cluster, mut peers) = Cluster::started(3).await;
    let first = leader(&peers).await;
    let (missed, goes) = ((first + 1) % 3, (first + 2) % 3);
    pin_only_at(&peers[first], 1, &peers[goes]).await;
    cluster.monitors.peers.lock().retain(|peer| *peer != peers[goes].id());
    order(&peers[first], &peers[goes]).await.unwrap();
    peers[missed].stop().await.unwrap();
    unpin(&peers[first], 1).await;
    // At this point, the leader has found no pin that only the leaving peer has.
    delayed(&peers, "no majority").await;
    let mut everywhere = request(2);
    let options = everywhere.options.as_mut().unwrap();
    (options.replication_factor_min, options.replication_factor_max) = (-1, -1);
    peers[first].pins().pin(PinCall { request: Some(everywhere), request_key: Vec::new() }).await.unwrap();
    peers[missed].start(&[]).await;
    delayed(&peers, "is pinned everywhere").await;
    unpin(&peers[first], 2).await;
    stops_as_removed(&mut peers[goes]).await;
}

/// One of four voters is stopped. Each of the two removals alone would leave a majority, but not both together.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_forced_removals_do_not_lose_the_majority() {
    let (_cluster, mut peers) = Cluster::started(4).await;
    let first = leader(&peers).await;
    let [a, b, stopped] = [1, 2, 3].map(|step| (first + step) % 4);
    peers[stopped].stop().await.unwrap();
    let (one, other) = tokio::join!(force(&peers[first], &peers[a]), force(&peers[first], &peers[b]));
    assert!(one.is_err() || other.is_err(), "both were removed: {one:?} {other:?}");
}

/// Removals that are requested at the same time are carried out one after the other. The last peer continues alone.
// guarantees: F23
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_removals_are_carried_out_one_after_the_other() {
    let (cluster, mut peers) = Cluster::started(4).await;
    let stays = leader(&peers).await;
    let kept = peers.remove(stays);
    *cluster.monitors.peers.lock() = vec![kept.id()];
    let (first, second, third) =
        tokio::join!(remove(&kept, &peers[0]), remove(&kept, &peers[1]), remove(&kept, &peers[2]));
    for gone in [first, second, third] {
        assert_eq!(gone.unwrap().phase(), Phase::Removed);
    }
    sees(&kept, 1).await;
    pin(&kept, 1).await.unwrap();
}

/// A removed peer refuses to start, even with `--bootstrap`. After `state clean`, it can join again as a new node with
/// the same peer ID.
// guarantees: F17, F18
#[tokio::test(flavor = "multi_thread")]
async fn a_removed_peer_starts_only_after_its_state_is_cleaned() {
    let (_cluster, mut peers) = Cluster::started(3).await;
    let first = leader(&peers).await;
    let (stays, goes) = ((first + 1) % 3, (first + 2) % 3);
    let old_node = peers[goes].status().await.unwrap().node_id;
    remove(&peers[stays], &peers[goes]).await.unwrap();
    stops_as_removed(&mut peers[goes]).await;
    let bootstrap = [peers[stays].multiaddress()];
    for addresses in [&[][..], &bootstrap] {
        peers[goes].start(addresses).await;
        let refused = peers[goes].ended().await.unwrap_err();
        assert!(matches!(refused, Ended::Removed(_)), "{refused}");
        assert!(refused.to_string().contains("ctl rejoin"), "{refused}");
    }
    pinfold_common::machine::member::forget(peers[goes].path()).unwrap();
    peers[goes].start(&bootstrap).await;
    peers[goes].ready().await;
    assert_ne!(peers[goes].status().await.unwrap().node_id, old_node);
    pin(&peers[goes], 3).await.unwrap();
}

/// If a peer is removed while it is stopped, it learns about that at its next start, and does not disturb the other
/// peers.
// guarantees: F16, F17
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_removed_while_it_was_stopped_learns_that_when_it_starts() {
    let (_cluster, mut peers) = Cluster::started(3).await;
    let first = leader(&peers).await;
    let (stays, goes) = ((first + 1) % 3, (first + 2) % 3);
    peers[goes].stop().await.unwrap();
    remove(&peers[stays], &peers[goes]).await.unwrap();
    let term = peers[stays].status().await.unwrap().term;
    peers[goes].start(&[]).await;
    stops_as_removed(&mut peers[goes]).await;
    assert_eq!(peers[stays].status().await.unwrap().term, term);
}

/// Without a majority, a removal fails with a temporary error, and the peerset does not change.
// guarantees: F5, F10
#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_the_peerset_does_not_change() {
    let (cluster, mut peers) =
        Cluster::started_with(3, &[("consensus.raft.wait_for_leader_timeout", json!("1s"))]).await;
    let before = peers[0].status().await.unwrap().peerset.unwrap();
    peers[1].stop().await.unwrap();
    peers[2].stop().await.unwrap();
    eventually("the majority is lost", || async { peers[0].status().await.is_some_and(|status| !status.ready) }).await;
    let refused = order(&peers[0], &peers[1]).await.unwrap_err();
    assert_eq!(refused.code, Code::Unavailable, "{refused}");
    // A peer that wants to join keeps trying, reports why it has to wait, and joins later.
    let mut joiner = cluster.peer().await;
    joiner.start(&[peers[0].multiaddress()]).await;
    eventually("the joiner reports why it waits", || async {
        joiner.status().await.is_some_and(|status| status.not_ready_reason.contains("leader"))
    })
    .await;
    assert_eq!(peers[0].status().await.unwrap().peerset.unwrap().peers, before.peers);
    peers[1].start(&[]).await;
    peers[1].ready().await;
    joiner.ready().await;
    sees(&joiner, 4).await;
    tokio::time::timeout(Duration::from_secs(30), joiner.stop()).await.unwrap().unwrap();
}

/// With `leave_on_shutdown`, a peer leaves the cluster when it stops, and moves its state aside. If it has the only
/// copy of a pin, it stays a member, keeps its data and reports that. The last peer never leaves.
// guarantees: F20, F22
#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_peer_leaves_unless_it_has_an_only_copy_or_is_the_last_one() {
    let keys = [("cluster.leave_on_shutdown", json!(true)), ("cluster.leave_timeout", json!("8s"))];
    let (cluster, mut peers) = Cluster::started_with(3, &keys).await;
    let mut goes = peers.remove(2);
    cluster.monitors.peers.lock().retain(|peer| *peer != goes.id());
    goes.stop().await.unwrap();
    sees(&peers[0], 2).await;
    assert!(goes.path().join("raft.old.0/log.db").exists() && !goes.path().join("raft").exists());
    goes.start(&[]).await;
    assert!(matches!(goes.ended().await, Err(Ended::Removed(_))));

    pin_only_at(&peers[0], 1, &peers[1]).await;
    let refused = peers[1].stop().await.unwrap_err();
    assert!(matches!(refused, Ended::NotLeft(_)), "{refused}");
    assert!(peers[1].path().join("raft/log.db").exists() && !peers[1].path().join("removed.json").exists());
    peers[1].start(&[]).await;
    peers[1].ready().await;
    sees(&peers[0], 2).await;
    let rows = peers[1].status().await.unwrap().peerset.unwrap().peers;
    assert!(rows.iter().all(|row| row.state() == State::Healthy && !row.removing));
    peers[0].ready().await;
    unpin(&peers[0], 1).await;
    peers[1].stop().await.unwrap();
    sees(&peers[0], 1).await;
    assert!(matches!(peers[0].stop().await, Err(Ended::NotLeft(_))));
    assert!(peers[0].path().join("raft/log.db").exists());
}

/// If a peer may not leave because a voter is missing, it tries again, and leaves when the voter has returned.
// guarantees: F20, F22
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_may_not_leave_retries_until_it_may() {
    let (_cluster, mut peers) = Cluster::started(3).await;
    let mut goes = peers.remove(2);
    goes.stop().await.unwrap();
    goes.set("cluster.leave_on_shutdown", json!(true));
    goes.set("cluster.leave_timeout", json!("60s"));
    goes.start(&[]).await;
    goes.ready().await;
    let mut missed = peers.remove(1);
    missed.stop().await.unwrap();
    let stays = &peers[0];
    eventually("a leader", || async { stays.status().await.is_some_and(|status| status.ready) }).await;
    let own = RemovePeerCall { peer_id: goes.id(), force: false, wait_ms: 1, ..Default::default() };
    let (left, ()) = tokio::join!(goes.stop(), async {
        // Start the voter only after the leaving peer's own request was refused. That has happened once two requests of
        // this test were refused.
        for _ in 0..2 {
            let refused = Error::from(stays.peers().remove(own.clone()).await.unwrap_err());
            assert!(refused.code == Code::Rejected && refused.message.contains("no majority"), "{refused}");
        }
        missed.start(&[]).await;
    });
    left.unwrap();
    sees(stays, 2).await;
}
