//! Tests clusters of several peers: requests to any peer, and failures.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use pinfold_common::security::identity::Identity;
use pinfold_common::{Code, Error};
use pinfold_proto::WIRE_VERSION;
use pinfold_proto::consensus::change_accounts_call::Change;
use pinfold_proto::consensus::follow_reply::Message;
use pinfold_proto::consensus::*;
use pinfold_proto::types::repin_change_call::Switch;
use pinfold_proto::types::{PeerSet, RepinChangeCall};
use pinfold_test_support::wait::{eventually, progress};
use serde_json::json;

use crate::harness::{Cluster, Peer, cid, leader, pin, request};

async fn get(peer: &Peer, call: GetCall) -> GetReply {
    peer.pins().get(call).await.unwrap().into_inner()
}

/// Every peer accepts writes. All other peers can then read the result, with the log index of the write or with a
/// linearizable read.
#[tokio::test(flavor = "multi_thread")]
async fn every_peer_serves_reads_and_writes() {
    let (cluster, peers) = Cluster::started(3).await;
    for (number, peer) in (0..).zip(&peers) {
        let reply = pin(peer, number).await.unwrap();
        for reader in &peers {
            let by_index = GetCall { cid: cid(number), min_index: reply.index, ..GetCall::default() };
            assert_eq!(get(reader, by_index).await.pin.unwrap().revision, reply.index);
        }
        let reply = pin(peer, 100 + number).await.unwrap();
        for reader in &peers {
            let consistency = Consistency::Linearizable as i32;
            let read = get(reader, GetCall { cid: cid(100 + number), consistency, ..GetCall::default() }).await;
            assert!(read.index >= reply.index && read.pin.is_some());
        }
        let unpin = UnpinCall { cid: cid(number), ..UnpinCall::default() };
        assert_eq!(peer.pins().unpin(unpin).await.unwrap().into_inner().pin.unwrap().cid, cid(number));
        let missing = peer.pins().unpin(UnpinCall { cid: cid(number), ..UnpinCall::default() }).await.unwrap_err();
        assert_eq!(Error::from(missing), Error::not_in_pinset(), "a forwarded request gets the same error");
        let allocated = peer.pins().allocate_for_add(AllocateCall::default()).await.unwrap().into_inner();
        assert_eq!((allocated.everywhere, allocated.replication_factor_max), (false, 2));
    }
    for peer in &peers {
        let set = peer.status().await.unwrap().peerset.unwrap();
        assert_eq!(set.peers.len(), 3);
        for row in &set.peers {
            let addresses = row.addresses.clone().unwrap();
            assert!(row.name.starts_with("peer-") && row.wire_version == WIRE_VERSION);
            assert!(
                [addresses.consensus, addresses.monitor, addresses.connector, addresses.gateway]
                    .iter()
                    .all(|address| address.contains(':'))
            );
        }
    }
    eventually("contacts reach the monitors", || async { progress(cluster.monitors.contacts.lock().len()) == 3 }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_forwards_concurrent_requests_together() {
    let (cluster, peers) = Cluster::started(3).await;
    let follower = &peers[(leader(&peers).await + 1) % 3];
    let before = follower.status().await.unwrap().last_log_index;
    let clients: Vec<_> = (0..64u32)
        .map(|client| {
            let mut pins = follower.pins();
            tokio::spawn(async move {
                for number in 0..10 {
                    let call = PinCall { request: Some(request(client * 100 + number)), request_key: Vec::new() };
                    pins.pin(call).await.unwrap();
                }
            })
        })
        .collect();
    for client in clients {
        client.await.unwrap();
    }
    let status = follower.status().await.unwrap();
    assert!(status.last_log_index - before < 160, "{} entries for 640 pins", status.last_log_index - before);
    assert!(cluster.monitors.calls.load(Ordering::Acquire) < 160);
}

/// If there are more available peers than before, pinning the same CID again adds copies up to the maximum. A request
/// with `pin_update` copies the allocations of its source instead.
#[tokio::test(flavor = "multi_thread")]
async fn pinning_again_adds_copies_up_to_the_maximum() {
    let (cluster, peers) = Cluster::started(3).await;
    let leading = leader(&peers).await;
    let all = cluster.monitors.peers.lock().clone();
    let ask = async |number: u32, from: Option<u32>| {
        let mut asked = request(number);
        let options = asked.options.as_mut().unwrap();
        (options.replication_factor_min, options.replication_factor_max) = (1, 3);
        options.pin_update = from.map(cid).unwrap_or_default();
        let call = PinCall { request: Some(asked), request_key: Vec::new() };
        peers[leading].pins().pin(call).await.unwrap().into_inner().pin.unwrap()
    };
    *cluster.monitors.peers.lock() = all[..1].to_vec();
    let few = ask(1, None).await;
    assert_eq!(few.allocations, all[..1]);
    assert_eq!(ask(1, None).await.revision, few.revision, "no other peer is available, so nothing changes");
    *cluster.monitors.peers.lock() = all.clone();
    assert_eq!(ask(2, Some(1)).await.allocations, few.allocations, "an update copies the allocations");
    let grown = ask(1, None).await;
    assert!(grown.revision > few.revision);
    let mut holders = grown.allocations;
    holders.sort();
    let mut everybody = all;
    everybody.sort();
    assert_eq!(holders, everybody);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_voters_monitor_replaces_the_one_of_the_leader() {
    let (_cluster, mut peers) = Cluster::started(2).await;
    let leading = leader(&peers).await;
    peers[leading].stop_monitor().await;
    let reply = pin(&peers[leading], 1).await.unwrap();
    assert_eq!(reply.pin.unwrap().allocations.len(), 2);

    peers[1 - leading].stop_monitor().await;
    let error = pin(&peers[leading], 2).await.unwrap_err();
    assert_eq!(error.code, Code::Unavailable, "{error}");
    for peer in &peers {
        let name = peer.config_file().peername().unwrap();
        assert!(error.message.contains(&format!("{name}: ")), "{error}");
    }
}

/// While the leader stops, clients of other peers see no error, and no acknowledged pin is lost.
// guarantees: E3, E5
#[tokio::test(flavor = "multi_thread")]
async fn clients_of_other_peers_see_no_error_while_the_leader_restarts() {
    let (_cluster, mut peers) = Cluster::started(3).await;
    let first = leader(&peers).await;
    let other = (first + 1) % 3;
    let mut pins = peers[other].pins();
    let writer = tokio::spawn(async move {
        let (mut acknowledged, end) = (Vec::new(), Instant::now() + Duration::from_secs(3));
        for number in 0.. {
            if Instant::now() > end {
                break;
            }
            let call = PinCall { request: Some(request(number)), request_key: Vec::new() };
            pins.pin(call).await.unwrap();
            acknowledged.push(number);
        }
        acknowledged
    });
    tokio::time::sleep(Duration::from_millis(500)).await;
    peers[first].stop().await.unwrap();
    let acknowledged = writer.await.unwrap();
    let survivor = &peers[other];
    let linearizable = Consistency::Linearizable as i32;
    for number in &acknowledged {
        let read = GetCall { cid: cid(*number), consistency: linearizable, ..GetCall::default() };
        assert!(get(survivor, read).await.pin.is_some(), "{number} is lost");
    }
    // `--bootstrap` is ignored when a member restarts.
    let multiaddress = peers[other].multiaddress();
    let node = peers[other].status().await.unwrap().peerset.unwrap();
    peers[first].start(&[multiaddress]).await;
    peers[first].ready().await;
    let status = peers[first].status().await.unwrap();
    assert_eq!(status.pins, acknowledged.len() as u64);
    assert_eq!(status.peerset.unwrap().peers, node.peers);
}

/// A leader that has lost contact with the others may not know the latest changes. It must therefore not answer that
/// there is nothing to change.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_changes_nothing_needs_a_majority() {
    let settings = [
        ("consensus.raft.wait_for_leader_timeout", json!("1s")),
        // The leader does not notice during this test that the other peer has stopped.
        ("consensus.raft.election_timeout", json!("5m")),
    ];
    let (_cluster, mut peers) = Cluster::started_with(2, &settings).await;
    let first = leader(&peers).await;
    let written = pin(&peers[first], 1).await.unwrap().pin.unwrap();
    let remove_peer = RemovePeerCall { peer_id: Identity::generate().peer_id.to_bytes(), ..RemovePeerCall::default() };
    let remove_token = ChangeAccountsCall { change: Some(Change::RemoveToken("unknown".to_owned())) };
    let stop_rebalance = RepinChangeCall { switch: Switch::StopRebalance.into(), ..RepinChangeCall::default() };
    let results = async |peer: &Peer| {
        let code = |status: tonic::Status| Error::from(status).code;
        let repinned = pin(peer, 1).await.map_err(|error| error.code);
        [
            repinned.map(|reply| assert_eq!(reply.pin.unwrap().revision, written.revision)),
            peer.peers().remove(remove_peer.clone()).await.map(drop).map_err(code),
            peer.accounts().change(remove_token.clone()).await.map(drop).map_err(code),
            peer.repin().change(stop_rebalance).await.map(drop).map_err(code),
        ]
    };
    assert_eq!(results(&peers[first]).await, [Ok(()), Ok(()), Err(Code::NotFound), Ok(())]);
    peers[1 - first].stop().await.unwrap();
    assert_eq!(results(&peers[first]).await, [Err(Code::Unavailable); 4]);
}

/// Without a majority, writes fail with a temporary error, and local reads are marked as stale.
// guarantees: C4, F2
#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_writes_fail_and_local_reads_are_marked_as_stale() {
    let (_cluster, mut peers) = Cluster::started(3).await;
    pin(&peers[0], 1).await.unwrap();
    let wait = json!("1s");
    peers[0].stop().await.unwrap();
    peers[0].set("consensus.raft.wait_for_leader_timeout", wait);
    peers[0].start(&[]).await;
    peers[0].ready().await;
    peers[1].stop().await.unwrap();
    peers[2].stop().await.unwrap();
    eventually("the leader is lost", || async { peers[0].status().await.is_some_and(|status| !status.ready) }).await;
    let applied = get(&peers[0], GetCall { cid: cid(1), ..GetCall::default() }).await.index;
    // The read must succeed and be marked as stale, even if the client asks for a log entry that this peer does not
    // have.
    for min_index in [0, applied + 1] {
        let read = get(&peers[0], GetCall { cid: cid(1), min_index, ..GetCall::default() }).await;
        assert!(read.stale && read.pin.is_some());
    }
    assert_eq!(pin(&peers[0], 2).await.unwrap_err().code, Code::Unavailable);
    peers[1].start(&[]).await;
    peers[0].ready().await;
    pin(&peers[0], 2).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_that_was_answered_as_unavailable_never_appears() {
    const CLIENTS: u32 = 16;
    let wait_for_leader = ("consensus.raft.wait_for_leader_timeout", json!("1s"));
    let (_cluster, mut peers) = Cluster::started_with(2, &[wait_for_leader]).await;
    let first = leader(&peers).await;
    // Each client pins one CID after another until a request fails, because the other peer has stopped.
    let clients: Vec<_> = (0..CLIENTS)
        .map(|client| {
            let mut pins = peers[first].pins();
            tokio::spawn(async move {
                let mut number = client;
                loop {
                    let request_key = number.to_be_bytes().to_vec();
                    let call = PinCall { request: Some(request(number)), request_key };
                    if let Err(status) = pins.pin(call).await {
                        return (number, Error::from(status).code);
                    }
                    number += CLIENTS;
                }
            })
        })
        .collect();
    peers[1 - first].stop().await.unwrap();
    let mut failed = Vec::new();
    for client in clients {
        failed.push(client.await.unwrap());
    }
    peers[1 - first].start(&[]).await;
    peers[1 - first].ready().await;
    peers[first].ready().await;
    assert!(failed.iter().any(|(_, code)| *code == Code::OutcomeUnknown), "{failed:?}");
    for (number, code) in failed {
        let consistency = Consistency::Linearizable as i32;
        let read = get(&peers[first], GetCall { cid: cid(number), consistency, ..GetCall::default() }).await;
        assert!(code == Code::OutcomeUnknown || read.pin.is_none(), "{number}: {code:?}, but it is pinned");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_from_a_raft_follower_is_caught_up_only_when_it_has_the_leaders_changes() {
    let (_cluster, peers) = Cluster::started(3).await;
    let follower = &peers[(leader(&peers).await + 1) % 3];
    let mut stream = follower.pins().follow(FollowCall { cursor: None }).await.unwrap().into_inner();
    let reply = pin(&peers[0], 7).await.unwrap();
    let mut has_pin = false;
    let seen = async {
        loop {
            match stream.message().await.unwrap().unwrap().message.unwrap() {
                Message::Page(page) => has_pin |= page.pins.iter().any(|pin| pin.cid == cid(7)),
                Message::Changes(changes) => {
                    has_pin |= changes.changes.iter().any(|change| change.index == reply.index);
                    if changes.caught_up && changes.cursor.unwrap().index >= reply.index {
                        return has_pin;
                    }
                }
                Message::Behind(_) | Message::Resume(_) | Message::Compare(_) => {}
            }
        }
    };
    assert!(tokio::time::timeout(crate::harness::DEADLINE, seen).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_lost_its_disk_joins_as_a_new_node() {
    let (_cluster, mut peers) = Cluster::started(3).await;
    let first = leader(&peers).await;
    let lost = (first + 1) % 3;
    pin(&peers[lost], 1).await.unwrap();
    let old = peers[lost].status().await.unwrap().node_id;
    peers[lost].stop().await.unwrap();
    std::fs::remove_dir_all(peers[lost].path().join("raft")).unwrap();
    pinfold_common::machine::member::forget(peers[lost].path()).unwrap();
    let bootstrap = [peers[first].multiaddress()];
    peers[lost].start(&bootstrap).await;
    peers[lost].ready().await;
    let status = peers[lost].status().await.unwrap();
    assert!(status.node_id != old && status.pins == 1);
    let set = status.peerset.unwrap();
    assert_eq!((set.peers.len(), set.removed.len()), (3, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_other_versions_and_forged_requests_are_refused() {
    let (cluster, peers) = Cluster::started(1).await;
    let stranger = cluster.peer().await;
    let join = JoinCall { wire_version: "0.9".into(), ..JoinCall::default() };
    let nowhere = JoinCall { wire_version: WIRE_VERSION.into(), ..JoinCall::default() };
    let refused = Error::from(stranger.membership_of(&peers[0]).join(nowhere).await.unwrap_err());
    assert_eq!(refused.code, Code::InvalidArgument);
    let refused = Error::from(stranger.membership_of(&peers[0]).join(join).await.unwrap_err());
    assert_eq!(refused.code, Code::Incompatible);
    assert!(refused.message.contains("0.9") && refused.message.contains(WIRE_VERSION), "{refused}");
    let refused = peers[0]
        .peers()
        .remove(RemovePeerCall { peer_id: peers[0].id(), ..RemovePeerCall::default() })
        .await
        .unwrap_err();
    assert_eq!(Error::from(refused).message, "cannot remove ourselves from a one-peer cluster");
}

/// A member can change only its own row in the peerset, and only through the leader. Other members only answer with the
/// leader's address.
// guarantees: F26
#[tokio::test(flavor = "multi_thread")]
async fn a_member_cannot_alter_or_evict_another_one() {
    let (_cluster, peers) = Cluster::started(3).await;
    let first = leader(&peers).await;
    let [attacker, victim] = [1, 2].map(|step| &peers[(first + step) % 3]);
    let before = victim.status().await.unwrap();
    let row = |set: PeerSet| set.peers.into_iter().find(|row| row.peer_id == victim.id());
    let join = JoinCall {
        name: "forged".into(),
        addresses: row(before.peerset.clone().unwrap()).unwrap().addresses,
        wire_version: WIRE_VERSION.into(),
        cluster_id: before.cluster_id.clone(),
        node_id: before.node_id,
        ..JoinCall::default()
    };
    let refused = Error::from(attacker.membership_of(&peers[first]).join(join.clone()).await.unwrap_err());
    assert_eq!(refused.code, Code::NotFound, "{refused}");
    let redirected = attacker.membership_of(victim).join(join).await.unwrap().into_inner();
    assert_eq!(redirected.leader.unwrap().peer_id, peers[first].id());
    let after = peers[first].status().await.unwrap().peerset.unwrap();
    assert_eq!(row(after), row(before.peerset.unwrap()));
}

/// If two of five peers are stopped, the others keep serving reads and writes, and have the same pinset.
// guarantees: F1, F3
#[tokio::test(flavor = "multi_thread")]
async fn three_of_five_peers_keep_serving_the_same_pinset() {
    let (_cluster, mut peers) = Cluster::started(5).await;
    pin(&peers[4], 1).await.unwrap();
    let first = leader(&peers).await;
    peers[first].stop().await.unwrap();
    peers[(first + 1) % 5].stop().await.unwrap();
    let running = [2, 3, 4].map(|step| (first + step) % 5);
    for (number, offset) in (2..).zip(running) {
        peers[offset].ready().await;
        let index = pin(&peers[offset], number).await.unwrap().index;
        for other in running {
            let read = GetCall { cid: cid(number), min_index: index, ..GetCall::default() };
            assert!(get(&peers[other], read).await.pin.is_some());
        }
        let read = GetCall { cid: cid(1), consistency: Consistency::Linearizable as i32, ..GetCall::default() };
        assert!(get(&peers[offset], read).await.pin.is_some());
    }
    eventually("everybody has the same pinset", || async {
        let mut digests = Vec::new();
        for offset in running {
            digests.push(peers[offset].peers().digest(DigestCall {}).await.unwrap().into_inner());
        }
        digests.windows(2).all(|pair| pair[0] == pair[1]) && progress(digests[0].pins) == 4
    })
    .await;
}
