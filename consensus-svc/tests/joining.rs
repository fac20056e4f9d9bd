//! Tests how peers become members: with `--bootstrap`, through `init_peerset`, or by invitation. Also tests the errors
//! for peers that are refused.

use pinfold_common::{Code, Error};
use pinfold_proto::WIRE_VERSION;
use pinfold_proto::consensus::*;
use pinfold_proto::types::PeerSet;
use pinfold_test_support::wait::{eventually, progress};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;

use crate::harness::{Cluster, Peer, cid, leader, pin, pin_only_at, request};

async fn peerset(peer: &Peer) -> PeerSet {
    peer.status().await.and_then(|status| status.peerset).unwrap_or_default()
}

/// Waits until the reason why the peer is not ready contains these words.
async fn reports_not_ready(peer: &Peer, words: &[&str]) {
    eventually(&format!("its reason contains {words:?}"), || async {
        let reason = peer.status().await.map(|status| status.not_ready_reason).unwrap_or_default();
        words.iter().all(|word| reason.contains(word))
    })
    .await;
}

/// Returns the request that asks a member to add a peer.
fn add(peer: &Peer, address: String) -> AddPeerCall {
    AddPeerCall { peer_id: peer.id(), address }
}

/// A new peer tries several addresses until one works. It receives the peerset and the pins. When it stops, it saves
/// the addresses of the other members, so it can restart without `--bootstrap`.
// guarantees: C16, F6, F8, F9
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_joins_through_any_working_address_and_later_restarts_without_one() {
    let (cluster, peers) = Cluster::started(2).await;
    pin(&peers[0], 1).await.unwrap();
    let mut joiner = cluster.peer().await;
    let nobody = cluster.peer().await.multiaddress();
    joiner.start(&[format!("{nobody}, {}", peers[1].multiaddress())]).await;
    joiner.ready().await;
    let status = joiner.status().await.unwrap();
    assert_eq!(status.pins, 1);
    let set = status.peerset.unwrap();
    assert!(set.peers.len() == 3 && set.peers.iter().all(|row| row.addresses.is_some()), "{set:?}");
    // A peer votes as soon as its log says so. The peerset shows that only when the entry has been applied.
    for peer in peers.iter().chain([&joiner]) {
        eventually("every peer lists it as a voter", || async {
            progress(peerset(peer).await.peers.iter().filter(|row| row.voter).count()) == 3
        })
        .await;
    }
    joiner.stop().await.unwrap();
    let peerstore = std::fs::read_to_string(joiner.path().join("peerstore")).unwrap();
    assert_eq!(peerstore.lines().count(), 2);
    assert!(peers.iter().all(|peer| peerstore.contains(&peer.multiaddress())), "{peerstore}");
    joiner.start(&[]).await;
    joiner.ready().await;
    assert_eq!(joiner.status().await.unwrap().node_id, status.node_id);
}

/// Peers with the same `init_peerset` create one cluster together, in whatever order they start.
// guarantees: C16, F7
#[tokio::test(flavor = "multi_thread")]
async fn founders_with_the_same_init_peerset_form_one_cluster() {
    let cluster = Cluster::new();
    let mut peers = vec![cluster.peer().await, cluster.peer().await, cluster.peer().await];
    let ids: Vec<String> = peers.iter().map(|peer| peer.identity.peer_id.to_string()).collect();
    let addresses: Vec<String> = peers.iter().map(Peer::multiaddress).collect();
    for peer in &mut peers {
        peer.set("consensus.raft.init_peerset", json!(ids));
        // Some addresses are in the configuration, and the others in the `peerstore` file.
        std::fs::write(peer.path().join("peerstore"), addresses[1..].join("\n")).unwrap();
        peer.set("cluster.peer_addresses", json!([addresses[0]]));
        peer.start(&[]).await;
    }
    for peer in &peers {
        peer.ready().await;
    }
    pin(&peers[1], 1).await.unwrap();
    for peer in &peers {
        eventually("every row is complete", || async {
            let set = peerset(peer).await;
            progress(set.peers.len()) == 3 && set.peers.iter().all(|row| row.name.starts_with("peer-") && row.voter)
        })
        .await;
    }
}

/// A founder needs the addresses of the others again if its state is cleaned, for example to correct `init_peerset`.
#[tokio::test(flavor = "multi_thread")]
async fn a_founder_that_stops_before_the_others_start_keeps_their_addresses() {
    let cluster = Cluster::new();
    let (mut founder, other) = (cluster.peer().await, cluster.peer().await);
    let ids = [&founder, &other].map(|peer| peer.identity.peer_id.to_string());
    founder.set("consensus.raft.init_peerset", json!(ids));
    let peerstore = founder.path().join("peerstore");
    std::fs::write(&peerstore, other.multiaddress()).unwrap();
    founder.start(&[]).await;
    founder.stop().await.unwrap();
    assert_eq!(std::fs::read_to_string(peerstore).unwrap(), other.multiaddress());
}

/// If the addresses of all peers change while they are stopped, they find each other through `cluster.peer_addresses`.
// guarantees: C16
#[tokio::test(flavor = "multi_thread")]
async fn members_whose_addresses_all_changed_find_each_other() {
    let (_cluster, mut peers) = Cluster::started(2).await;
    pin(&peers[0], 1).await.unwrap();
    for peer in &mut peers {
        peer.stop().await.unwrap();
        peer.change_address();
    }
    let addresses: Vec<String> = peers.iter().map(Peer::multiaddress).collect();
    for peer in &mut peers {
        peer.set("cluster.peer_addresses", json!(addresses));
        peer.start(&[]).await;
    }
    for peer in &peers {
        peer.ready().await;
    }
    pin(&peers[1], 2).await.unwrap();
    eventually("the rows have the new addresses", || async {
        let set = peerset(&peers[0]).await;
        peers.iter().all(|peer| {
            let row = set.peers.iter().find(|row| row.peer_id == peer.id());
            row.and_then(|row| row.addresses.as_ref()).is_some_and(|addresses| addresses.consensus == peer.address)
        })
    })
    .await;
}

/// If two peers have different lists in `init_peerset`, the error contains the name of the setting and the other peer's
/// list.
// guarantees: F7
#[tokio::test(flavor = "multi_thread")]
async fn founders_with_different_init_peersets_report_the_difference() {
    let cluster = Cluster::new();
    let mut peers = [cluster.peer().await, cluster.peer().await, cluster.peer().await];
    peers.sort_by_key(|peer| peer.identity.peer_id);
    let ids: Vec<String> = peers.iter().map(|peer| peer.identity.peer_id.to_string()).collect();
    let addresses: Vec<String> = peers.iter().map(Peer::multiaddress).collect();
    for (peer, list) in peers.iter_mut().zip([&ids[..], &ids[..2], &ids[..]]) {
        peer.set("consensus.raft.init_peerset", json!(list));
        peer.set("cluster.peer_addresses", json!(addresses));
    }
    // The first peer is not started, because it would form a majority with either of the others.
    let [_, second, third] = &mut peers;
    second.start(&[]).await;
    third.start(&[]).await;
    reports_not_ready(third, &["consensus.raft.init_peerset", &ids[1]]).await;
}

/// A member can add a running peer that has no pins, even if that peer has a cluster of its own. A peer that has pins
/// or cannot be reached does not become a member, and the error says why.
// guarantees: F11
#[tokio::test(flavor = "multi_thread")]
async fn a_member_can_add_a_running_peer_that_has_no_pins() {
    let (cluster, peers) = Cluster::started(1).await;
    let mut alone = cluster.peer().await;
    // The error must be the same whether the port is closed or belongs to another program.
    let other_program = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let other_port = other_program.local_addr().unwrap().port();
    tokio::spawn(async move {
        let (mut socket, _) = other_program.accept().await.unwrap();
        socket.write_all(b"SSH-2.0-test\r\n").await.unwrap();
    });
    let refusal = async |address: String| Error::from(peers[0].peers().add(add(&alone, address)).await.unwrap_err());
    let (closed, foreign) =
        tokio::join!(refusal(alone.multiaddress()), refusal(format!("/ip4/127.0.0.1/tcp/{other_port}")));
    assert!(closed.code == Code::Unavailable && closed == foreign, "{closed} / {foreign}");
    let unknown = Error::from(peers[0].peers().add(add(&alone, String::new())).await.unwrap_err());
    assert!(unknown.message.contains("address") && unknown.message.contains("--bootstrap"), "{unknown}");
    assert_eq!(peerset(&peers[0]).await.peers.len(), 1);

    alone.start(&[]).await;
    alone.ready().await;
    eventually("it has founded its own cluster", || async { !peerset(&alone).await.peers.is_empty() }).await;
    let ours = peerset(&peers[0]).await.cluster_id;
    peers[0].peers().add(add(&alone, alone.multiaddress())).await.unwrap();
    peers[0].peers().add(add(&alone, String::new())).await.unwrap();
    eventually("it is a member like the others", || async {
        alone.status().await.is_some_and(|status| status.ready && status.cluster_id == ours)
    })
    .await;
    // The peer keeps the data of the cluster that it has left.
    assert!(alone.path().join("raft.old.0/log.db").exists());
    pin(&alone, 1).await.unwrap();

    let mut waiting = cluster.peer().await;
    let nobody = cluster.peer().await.multiaddress();
    waiting.start(&[nobody]).await;
    reports_not_ready(&waiting, &["joining through"]).await;
    alone.peers().add(add(&waiting, waiting.multiaddress())).await.unwrap();
    waiting.ready().await;

    let mut rich = cluster.peer().await;
    cluster.monitors.peers.lock().push(rich.id());
    rich.start(&[]).await;
    rich.ready().await;
    let mut everywhere = request(7);
    let options = everywhere.options.as_mut().unwrap();
    (options.replication_factor_min, options.replication_factor_max) = (-1, -1);
    rich.pins().pin(PinCall { request: Some(everywhere), request_key: Vec::new() }).await.unwrap();
    let refused = Error::from(peers[0].peers().add(add(&rich, rich.multiaddress())).await.unwrap_err());
    assert!(refused.code == Code::Rejected && refused.message.contains("1 peer and 1 pin:"), "{refused}");
    assert_eq!(rich.status().await.unwrap().pins, 1);
}

/// A peer with an empty cluster of its own joins another one when it is restarted with `--bootstrap`. A peer with pins
/// keeps its own cluster.
// guarantees: F6, F12
#[tokio::test(flavor = "multi_thread")]
async fn only_a_peer_without_pins_leaves_its_own_cluster_to_join_another() {
    let (cluster, peers) = Cluster::started(1).await;
    let mut empty = cluster.peer().await;
    empty.start(&[]).await;
    empty.ready().await;
    empty.stop().await.unwrap();
    empty.start(&[peers[0].multiaddress()]).await;
    eventually("it joins", || async { progress(peerset(&empty).await.peers.len()) == 2 }).await;
    empty.ready().await;

    let mut rich = cluster.peer().await;
    rich.start(&[]).await;
    rich.ready().await;
    let mut everywhere = request(7);
    let options = everywhere.options.as_mut().unwrap();
    (options.replication_factor_min, options.replication_factor_max) = (-1, -1);
    rich.pins().pin(PinCall { request: Some(everywhere), request_key: Vec::new() }).await.unwrap();
    rich.stop().await.unwrap();
    rich.start(&[peers[0].multiaddress()]).await;
    rich.ready().await;
    let status = rich.status().await.unwrap();
    assert_eq!((status.pins, status.peerset.unwrap().peers.len()), (1, 1));
    assert_eq!(peerset(&peers[0]).await.peers.len(), 2);
}

/// Restarting a healthy member with `--bootstrap` ten times changes nothing. It keeps its node ID and its data, and
/// does not move its data aside.
// guarantees: F12
#[tokio::test(flavor = "multi_thread")]
async fn restarting_a_member_with_bootstrap_changes_nothing() {
    let (_cluster, mut peers) = Cluster::started(2).await;
    pin(&peers[0], 1).await.unwrap();
    let bootstrap = [peers[0].multiaddress()];
    let before = peers[1].status().await.unwrap();
    for _ in 0..10 {
        peers[1].stop().await.unwrap();
        peers[1].start(&bootstrap).await;
        peers[1].ready().await;
    }
    let after = peers[1].status().await.unwrap();
    assert_eq!((after.node_id, after.pins), (before.node_id, 1));
    assert_eq!(after.peerset.unwrap().peers.len(), 2);
    assert!(!peers[1].path().join("raft.old.0").exists());
}

// guarantees: F13
#[tokio::test(flavor = "multi_thread")]
async fn five_peers_that_join_at_the_same_moment_all_become_voters() {
    let (cluster, members) = Cluster::started(2).await;
    let mut joiners = Vec::new();
    for _ in 0..5 {
        joiners.push(cluster.peer().await);
    }
    for (number, joiner) in joiners.iter_mut().enumerate() {
        joiner.start(&[members[number % 2].multiaddress()]).await;
    }
    for joiner in &joiners {
        joiner.ready().await;
    }
    eventually("all vote", || async {
        let set = peerset(&members[0]).await;
        progress(set.peers.len()) == 7 && set.peers.iter().all(|row| row.voter)
    })
    .await;
}

/// If a new peer announces the address of a member, it is refused, and the error says which member has that address.
// guarantees: F13
#[tokio::test(flavor = "multi_thread")]
async fn a_joiner_that_announces_the_address_of_a_member_is_refused() {
    let (cluster, peers) = Cluster::started(2).await;
    let mut joiner = cluster.peer().await;
    let taken = peers[1].multiaddress();
    let taken = taken.split_once("/p2p/").unwrap().0;
    joiner.set("services.consensus.announce_multiaddress", taken.into());
    joiner.start(&[peers[0].multiaddress()]).await;
    reports_not_ready(&joiner, &[&peers[1].identity.peer_id.to_string(), "ctl peers invite --replace"]).await;
    assert_eq!(peerset(&peers[0]).await.peers.len(), 2);
}

/// If a new peer announces a wrong address, its error names the setting to correct. After the correction, the peer
/// joins.
#[tokio::test(flavor = "multi_thread")]
async fn a_joiner_with_a_wrong_address_can_be_corrected() {
    let (cluster, peers) = Cluster::started(1).await;
    let mut joiner = cluster.peer().await;
    let key = "services.consensus.announce_multiaddress";
    joiner.set(key, "/ip4/127.0.0.1/tcp/1".into());
    joiner.start(&[peers[0].multiaddress()]).await;
    reports_not_ready(&joiner, &["127.0.0.1:1", key]).await;
    joiner.stop().await.unwrap();
    joiner.set(key, "".into());
    joiner.start(&[peers[0].multiaddress()]).await;
    joiner.ready().await;
}

/// If the identity of a running member is copied to another machine, the copy cannot join, and says why. The member
/// stays.
#[tokio::test(flavor = "multi_thread")]
async fn a_joiner_with_the_identity_of_a_running_member_is_refused() {
    let (cluster, peers) = Cluster::started(2).await;
    let first = leader(&peers).await;
    let mut copy = cluster.peer_of(peers[1 - first].identity.clone()).await;
    copy.start(&[peers[first].multiaddress()]).await;
    reports_not_ready(&copy, &["running already", "identity.json"]).await;
    assert!(peerset(&peers[first]).await.removed.is_empty());
}

// guarantees: F14
#[tokio::test(flavor = "multi_thread")]
async fn a_joiner_with_another_cluster_secret_is_told_so() {
    let (_cluster, peers) = Cluster::started(1).await;
    let other = Cluster::new();
    let mut joiner = other.peer().await;
    joiner.start(&[peers[0].multiaddress()]).await;
    reports_not_ready(&joiner, &["a different cluster secret"]).await;
    assert_eq!(peerset(&peers[0]).await.peers.len(), 1);
}

/// Peers with incompatible wire versions refuse each other, whether they are new or already members, and the error
/// contains both versions. This does not disturb the cluster. Peers with different patch versions work together.
// guarantees: A2, A3
#[tokio::test(flavor = "multi_thread")]
async fn other_wire_versions_are_refused_and_other_patch_versions_accepted() {
    let (cluster, mut peers) = Cluster::started(3).await;
    let mut joiner = cluster.peer().await;
    joiner.speak("9.7");
    joiner.start(&[peers[0].multiaddress()]).await;
    reports_not_ready(&joiner, &["9.7", WIRE_VERSION]).await;
    let first = leader(&peers).await;
    let other = (first + 1) % 3;
    peers[other].stop().await.unwrap();
    let ours = peers[other].channels.clone();
    peers[other].speak("9.7");
    peers[other].start(&[]).await;
    reports_not_ready(&peers[other], &["no leader", "9.7", WIRE_VERSION]).await;
    let its_services = ours.to(
        pinfold_common::security::tls::ServiceKind::Consensus,
        &peers[other].identity.peer_id,
        &peers[other].address,
    );
    let refused = peers_client::PeersClient::new(its_services).status(StatusCall {}).await.unwrap_err();
    assert_eq!(Error::from(refused).code, Code::Incompatible);
    let term = peers[first].status().await.unwrap().term;
    pin(&peers[first], 1).await.unwrap();
    let status = peers[first].status().await.unwrap();
    assert_eq!((status.term, status.peerset.unwrap().peers.len()), (term, 3));
    peers[other].stop().await.unwrap();
    peers[other].speak(WIRE_VERSION);
    peers[other].start(&[]).await;
    peers[other].ready().await;
    // A peer with another patch version joins.
    let patched = cluster.peer().await;
    let addresses = pinfold_proto::types::ServiceAddresses {
        consensus: patched.address.clone(),
        monitor: "127.0.0.1:1".into(),
        connector: "127.0.0.1:1".into(),
        gateway: "127.0.0.1:1".into(),
    };
    let join = JoinCall {
        version: "0.2.99".into(),
        wire_version: WIRE_VERSION.into(),
        addresses: Some(addresses),
        ..JoinCall::default()
    };
    let joined = patched.membership_of(&peers[first]).join(join).await.unwrap().into_inner();
    let rows = joined.peerset.unwrap().peers;
    assert!(rows.iter().any(|row| row.version == "0.2.99" && row.peer_id == patched.id()));
    // The peer with the other patch version is not running, so it becomes a member but not a voter.
    pin(&peers[other], 2).await.unwrap();
    assert!(peerset(&peers[first]).await.peers.iter().all(|row| row.voter == (row.version != "0.2.99")));
}

/// When there is the maximum number of voters, further peers become learners. They are ready, have all pins and accept
/// requests. When a voter is removed, a learner replaces it.
// guarantees: F4
#[tokio::test(flavor = "multi_thread")]
async fn learners_serve_requests_and_replace_removed_voters() {
    let (cluster, mut peers) = Cluster::started_with(1, &[("consensus.raft.max_voters", json!(3))]).await;
    for _ in 1..5 {
        let mut peer = cluster.peer().await;
        peer.set("consensus.raft.max_voters", json!(3));
        peer.start(&[peers[0].multiaddress()]).await;
        peer.ready().await;
        peers.push(peer);
    }
    let voters = |set: &PeerSet| set.peers.iter().filter(|row| row.voter).count();
    eventually("three of five vote", || async { progress(voters(&peerset(&peers[0]).await)) == 3 }).await;
    let set = peerset(&peers[0]).await;
    let is_learner = |peer: &&Peer| set.peers.iter().any(|row| row.peer_id == peer.id() && !row.voter);
    for learner in peers.iter().filter(is_learner) {
        assert_eq!(learner.status().await.unwrap().role(), status_reply::Role::Learner);
        let reply = pin(learner, 1).await.unwrap();
        let read = GetCall { cid: cid(1), min_index: reply.index, ..GetCall::default() };
        assert!(learner.pins().get(read).await.unwrap().into_inner().pin.is_some());
    }
    let first = leader(&peers).await;
    let gone = peers.remove(first);
    cluster.monitors.peers.lock().retain(|peer| *peer != gone.id());
    peers[0].pins().unpin(UnpinCall { cid: cid(1), ..UnpinCall::default() }).await.unwrap();
    let call = RemovePeerCall { peer_id: gone.id(), force: false, wait_ms: 20_000, ..Default::default() };
    peers[0].peers().remove(call).await.unwrap();
    eventually("a learner becomes a voter", || async {
        let set = peerset(&peers[0]).await;
        progress(set.peers.len()) == 4 && progress(voters(&set)) == 3
    })
    .await;
    pin(&peers[1], 2).await.unwrap();
}

/// Makes `asked` admit a peer that never completes its join, as if the peer had crashed.
pub async fn admit(peer: &Peer, asked: &Peer) -> JoinReply {
    let there = || "127.0.0.1:1".to_owned();
    let addresses = pinfold_proto::types::ServiceAddresses {
        consensus: peer.address.clone(),
        monitor: there(),
        connector: there(),
        gateway: there(),
    };
    let call = JoinCall { wire_version: WIRE_VERSION.into(), addresses: Some(addresses), ..JoinCall::default() };
    peer.membership_of(asked).join(call).await.unwrap().into_inner()
}

/// A peer that was admitted to another cluster does not switch to it if its own cluster has pins.
#[tokio::test(flavor = "multi_thread")]
async fn an_admission_that_the_peer_declines_is_revoked() {
    let (cluster, peers) = Cluster::started(1).await;
    let mut rich = cluster.peer().await;
    rich.start(&[]).await;
    rich.ready().await;
    pin_only_at(&rich, 1, &rich).await;
    let before = rich.status().await.unwrap();
    assert_eq!(admit(&rich, &peers[0]).await.peerset.unwrap().peers.len(), 2);
    eventually("it is no longer a member", || async { progress(peerset(&peers[0]).await.peers.len()) == 1 }).await;
    let after = rich.status().await.unwrap();
    assert!(after.ready && (after.pins, after.cluster_id) == (1, before.cluster_id));
}

/// A peer that was admitted stays a pending member until it switches to the cluster. It needs no `--bootstrap`, because
/// the leader keeps inviting it.
#[tokio::test(flavor = "multi_thread")]
async fn an_admitted_peer_arrives_after_a_crash() {
    let (cluster, peers) = Cluster::started(1).await;
    let mut late = cluster.peer().await;
    let admitted = admit(&late, &peers[0]).await;
    late.start(&[]).await;
    eventually("it has arrived", || async {
        late.status().await.is_some_and(|status| status.ready && status.cluster_id == admitted.cluster_id)
    })
    .await;
    eventually("it is no longer pending", || async {
        let peers = peerset(&peers[0]).await.peers;
        progress(peers.len()) == 2 && peers.iter().all(|row| row.pending_since == 0 && row.voter)
    })
    .await;
    assert_eq!(late.status().await.unwrap().node_id, admitted.node_id);
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_that_join_each_other_become_one_cluster() {
    let cluster = Cluster::new();
    let mut peers = [cluster.peer().await, cluster.peer().await];
    for peer in &mut peers {
        peer.start(&[]).await;
        peer.ready().await;
        peer.stop().await.unwrap();
    }
    let addresses = [peers[1].multiaddress(), peers[0].multiaddress()];
    for (peer, address) in peers.iter_mut().zip(addresses) {
        peer.start(&[address]).await;
    }
    eventually("both are members of one cluster", || async {
        let sets = [peerset(&peers[0]).await, peerset(&peers[1]).await];
        sets[0].cluster_id == sets[1].cluster_id && sets.iter().all(|set| set.peers.len() == 2)
    })
    .await;
}
