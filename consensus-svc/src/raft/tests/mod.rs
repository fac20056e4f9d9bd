//! Tests of several Raft nodes in one process. They communicate over TLS on the loopback interface.

mod crash;
mod harness;
mod storage_suite;
mod trust;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use pinfold_proto::storage::{self, command::Command as Kind};
use pinfold_proto::{consensus as wire, types as proto};
use pinfold_test_support::wait::{eventually, progress};

use super::types::{Address, EntryPayload, Membership, vote_to_proto};
use super::{ChangeError, Node, ProposeError, RaftConfig, Role};
use crate::pinset::Outcome;
use crate::store::StateSnapshot;
use harness::{Cluster, Process, without_elections};

fn put(cid: &str) -> storage::Command {
    let pin = proto::Pin { cid: cid.as_bytes().to_vec(), r#type: 1, ..Default::default() };
    let put = storage::Put { pin: Some(pin), request_key: cid.as_bytes().to_vec(), ..Default::default() };
    storage::Command { command: Some(Kind::PutMany(storage::PutMany { puts: vec![put] })), ..Default::default() }
}

fn setting(value: String) -> storage::Command {
    let setting = storage::Setting { key: "key".to_owned(), value };
    storage::Command { command: Some(Kind::Setting(setting)), ..Default::default() }
}

/// Returns the first command of a new cluster, which lists its first members.
fn found(cluster: &Cluster) -> storage::Command {
    let founders = cluster.processes.iter().map(|process| proto::Peer {
        peer_id: process.peer_id().to_bytes(),
        node_id: process.node_id,
        ..Default::default()
    });
    let found = storage::Found { cluster_id: harness::CLUSTER_ID.to_vec(), founders: founders.collect() };
    storage::Command { command: Some(Kind::Found(found)), ..Default::default() }
}

async fn has_pin(process: &Process, cid: &str) -> bool {
    process.state().get(cid.as_bytes()).await.unwrap().is_some()
}

/// Pins a CID through the current leader. Tries again until that succeeds, which is harmless, because the CID serves as
/// the request key.
async fn write_somewhere(nodes: &[Node], cid: &str) {
    let start = Instant::now();
    while start.elapsed() < harness::DEADLINE {
        for node in nodes {
            if node.propose(put(cid)).await.is_ok() {
                return;
            }
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("{cid} could not be written");
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_elect_a_leader_and_replicate() {
    let cluster = Cluster::founded(3, without_elections()).await;
    let leader = cluster.leader().await;
    let (index, outcome) = leader.node().propose(put("a")).await.unwrap();
    assert!(matches!(outcome, Outcome::Items(_)));
    let status = leader.node().status().borrow().clone();
    assert_eq!((status.voters.len(), status.nodes.len(), status.is_joint), (3, 3, false));
    for process in &cluster.processes {
        process.node().wait_applied(index, harness::DEADLINE).await.unwrap();
        assert!(has_pin(process, "a").await);
        let status = process.node().status().borrow().clone();
        assert_eq!(status.leader.as_ref().map(|leader| leader.node_id), Some(leader.node_id));
        if process.node_id != leader.node_id {
            let refused = process.node().propose(put("b")).await.unwrap_err();
            assert_eq!(refused, ProposeError::NotLeader(Some(leader.address())));
            let refused = process.node().read_index().await.unwrap_err();
            assert_eq!(refused, ProposeError::NotLeader(Some(leader.address())));
            assert!(process.node().contacts().last(leader.node_id).is_some());
            assert_eq!(status.role, Role::Follower);
        }
    }
    assert!(leader.node().read_index().await.unwrap() >= index);
    let again = leader.node().initialize(&[leader.address()]).await;
    assert!(matches!(again, Err(ChangeError::Refused(_))), "a cluster is founded once: {again:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn decisions_of_another_term_are_rejected() {
    let cluster = Cluster::founded(1, RaftConfig::default()).await;
    let node = cluster.leader().await.node().clone();
    let term = node.status().borrow().term;
    let (index, _) = node.propose_in_term(put("a"), term).await.unwrap();
    assert!(node.read_index_in_term(term).await.unwrap() >= index);
    for other in [term - 1, term + 1] {
        let refused = node.propose_in_term(put("b"), other).await.unwrap_err();
        assert!(matches!(refused, ProposeError::NotLeader(_)), "{refused:?}");
        let refused = node.read_index_in_term(other).await.unwrap_err();
        assert!(matches!(refused, ProposeError::NotLeader(_)), "{refused:?}");
    }
    assert_eq!(node.stores().state.pin_count(), 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_loses_no_acknowledged_pin() {
    let mut cluster = Cluster::founded(3, RaftConfig::default()).await;
    let first = cluster.leader().await.node_id;
    let done = Arc::new(AtomicBool::new(false));
    let writer = {
        let nodes: Vec<_> = cluster.processes.iter().map(|process| process.node().clone()).collect();
        let done = done.clone();
        tokio::spawn(async move {
            let mut acknowledged = Vec::new();
            for number in 0.. {
                if done.load(Ordering::Acquire) {
                    break;
                }
                let cid = format!("pin-{number}");
                write_somewhere(&nodes, &cid).await;
                acknowledged.push(cid);
            }
            acknowledged
        })
    };
    eventually("some writes", async || progress(cluster.processes[0].state().pin_count()) > 50).await;
    cluster.kill(first).await;
    let second = cluster.leader_other_than(first).await.node_id;
    let before = cluster.process(second).state().pin_count();
    eventually("more writes", async || cluster.process(second).state().pin_count() > before + 50).await;
    done.store(true, Ordering::Release);
    let acknowledged = writer.await.unwrap();
    cluster.restart(first).await;
    let index = cluster.process(second).node().read_index().await.unwrap();
    for process in &cluster.processes {
        process.node().wait_applied(index, harness::DEADLINE).await.unwrap();
        for cid in &acknowledged {
            assert!(has_pin(process, cid).await, "{cid} on {}", process.node_id);
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_pins_survive_a_crash_of_all_nodes() {
    let mut cluster = Cluster::founded(3, RaftConfig::default()).await;
    let leader = cluster.leader().await.node().clone();
    let writes = (0..40).map(|number| {
        let leader = leader.clone();
        async move { leader.propose(put(&format!("pin-{number}"))).await.unwrap() }
    });
    futures::future::join_all(writes).await;
    drop(leader);
    let ids: Vec<u64> = cluster.processes.iter().map(|process| process.node_id).collect();
    for id in &ids {
        cluster.kill(*id).await;
    }
    for id in &ids {
        cluster.restart(*id).await;
    }
    let leader = cluster.leader().await;
    let index = leader.node().read_index().await.unwrap();
    for process in &cluster.processes {
        process.node().wait_applied(index, harness::DEADLINE).await.unwrap();
        assert_eq!(process.state().pin_count(), 40);
    }
    cluster.shutdown().await;
}

/// This happens when a virtual machine is restored from its snapshot, which the node itself cannot notice.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_an_older_copy_of_its_log_does_not_disturb_the_leader() {
    let mut cluster = Cluster::founded(3, without_elections()).await;
    let leader = cluster.leader().await.node().clone();
    let follower = if leader.id() == 3 { 2 } else { 3 };
    let folder = cluster.process(follower).folder.path().to_owned();
    let write_to_follower = async |cid: &str| {
        let (index, _) = leader.propose(put(cid)).await.unwrap();
        let matched = || leader.status().borrow().followers.get(&follower).and_then(|known| known.matched);
        eventually("the confirmation", async || matched() >= Some(index)).await;
    };
    write_to_follower("first").await;
    cluster.stop(follower).await;
    let copying = std::process::Command::new("cp").args(["-a", "raft", "older"]).current_dir(&folder).status();
    assert!(copying.unwrap().success());
    cluster.restart(follower).await;
    write_to_follower("second").await;

    cluster.stop(follower).await;
    std::fs::remove_dir_all(folder.join("raft")).unwrap();
    std::fs::rename(folder.join("older"), folder.join("raft")).unwrap();
    cluster.restart(follower).await;
    let later = Instant::now() + Duration::from_secs(1);
    eventually("answers of the follower", async || leader.contacts().last(follower) > Some(later)).await;
    leader.propose(put("third")).await.unwrap();
    drop(leader);
    cluster.shutdown().await;
}

/// No node starts an election in this test, so only a transfer of the leadership can lead to a second leader.
#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_leader_transfers_its_leadership() {
    let mut cluster = Cluster::founded(3, without_elections()).await;
    let first = cluster.leader().await.node_id;
    cluster.leader().await.node().propose(put("a")).await.unwrap();
    cluster.stop(first).await;
    let second = cluster.leader_other_than(first).await;
    second.node().propose(put("b")).await.unwrap();
    cluster.shutdown().await;
}

/// The callback of an empty batch holds up the writer of the state, as a sync that never ends would.
// guarantees: F1
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_state_hangs_hands_over_and_catches_up_later() {
    let config = RaftConfig { propose_timeout: Duration::from_secs(2), ..without_elections() };
    let cluster = Cluster::founded(3, config).await;
    let first = cluster.leader().await;
    let (release, released) = std::sync::mpsc::channel::<()>();
    let hang = Box::new(move |_| tokio::task::block_in_place(|| assert!(released.recv().is_err())));
    first.state().queue(Vec::new(), 0, Some(hang)).await.unwrap();
    eventually("the writer to hang", async || first.state().longest_operation() > Duration::from_millis(500)).await;
    assert!(first.node().propose(put("a")).await.is_err());

    let others = cluster.processes.iter().filter(|process| process.node_id != first.node_id);
    write_somewhere(&others.map(|process| process.node().clone()).collect::<Vec<_>>(), "b").await;
    assert!(!has_pin(first, "b").await);
    drop(release);
    eventually("the old leader to catch up", async || has_pin(first, "b").await).await;
    cluster.shutdown().await;
}

// guarantees: C7, I4
#[tokio::test(flavor = "multi_thread")]
async fn snapshots_follow_the_configured_interval_and_threshold() {
    let often = RaftConfig {
        snapshot_threshold: 50,
        snapshot_interval: Duration::from_millis(100),
        trailing_logs: 5,
        ..RaftConfig::default()
    };
    let seldom = RaftConfig { snapshot_interval: Duration::from_secs(3600), ..often.clone() };
    let (often, seldom) = (Cluster::founded(1, often).await, Cluster::founded(1, seldom).await);
    let snapshot_at = async |cluster: &Cluster, index: u64| {
        let mut status = cluster.leader().await.node().status();
        let reached = status.wait_for(|status| status.snapshot_index >= index);
        drop(tokio::time::timeout(harness::DEADLINE, reached).await.expect("a snapshot in time").unwrap());
    };
    for cluster in [&seldom, &often] {
        for number in 0..300 {
            cluster.leader().await.node().propose(put(&format!("pin-{number}"))).await.unwrap();
        }
    }
    snapshot_at(&often, 200).await;
    assert_eq!(seldom.leader().await.node().status().borrow().snapshot_index, 0, "an hour has not passed");
    for number in 300..900 {
        seldom.leader().await.node().propose(put(&format!("pin-{number}"))).await.unwrap();
    }
    snapshot_at(&seldom, 800).await;
    often.shutdown().await;
    seldom.shutdown().await;
}

/// A new node that needs purged log entries gets a snapshot, even while writes continue. It can then become a voter.
#[tokio::test(flavor = "multi_thread")]
async fn a_joiner_catches_up_from_a_snapshot() {
    let config = RaftConfig {
        snapshot_threshold: 50,
        snapshot_interval: Duration::from_millis(100),
        trailing_logs: 5,
        ..RaftConfig::default()
    };
    let mut cluster = Cluster::founded(1, config).await;
    let leader = cluster.leader().await.node().clone();
    for number in 0..400 {
        leader.propose(put(&format!("pin-{number}"))).await.unwrap();
    }
    eventually("the log is purged", async || {
        leader.stores().log.status().purged.is_some_and(|id| progress(id.index) > 200)
    })
    .await;

    let joiner = cluster.add_process(1 << 63 | 7).await;
    assert_eq!(joiner.node().status().borrow().role, Role::Joining);
    let address = joiner.address();
    let writer = {
        let leader = leader.clone();
        tokio::spawn(async move {
            for number in 400..500 {
                leader.propose(put(&format!("pin-{number}"))).await.unwrap();
            }
        })
    };
    leader.add_learner(&address).await.unwrap();
    writer.await.unwrap();
    let index = leader.read_index().await.unwrap();
    joiner.node().wait_applied(index, harness::DEADLINE).await.unwrap();
    assert_eq!(joiner.state().pin_count(), 500);
    assert!(joiner.folder.path().join("raft/CURRENT").exists(), "installed from a snapshot");
    assert_eq!(joiner.node().status().borrow().role, Role::Learner);

    eventually("its lag is known", async || leader.status().borrow().lag(address.node_id).is_some_and(|lag| lag < 50))
        .await;
    leader.promote(BTreeSet::from([address.node_id])).await.unwrap();
    let (index, _) = leader.propose(setting("both".to_owned())).await.unwrap();
    joiner.node().wait_applied(index, harness::DEADLINE).await.unwrap();
    assert_eq!(joiner.node().status().borrow().voters.len(), 2);
    eventually("nothing is left of the transfer", async || {
        let mut folders = cluster.processes.iter().map(|process| process.folder.path().join("raft/snapshots"));
        folders.all(|folder| !folder.exists() || progress(std::fs::read_dir(folder).unwrap().count()) == 0)
    })
    .await;

    // The installed snapshot is still there after a restart.
    cluster.kill(address.node_id).await;
    cluster.restart(address.node_id).await;
    assert_eq!(cluster.process(address.node_id).state().pin_count(), 500);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_learns_of_its_removal() {
    let cluster = Cluster::founded(3, RaftConfig::default()).await;
    let leader = cluster.leader().await;
    leader.node().propose(found(&cluster)).await.unwrap();
    let gone = cluster.processes.iter().find(|process| process.node_id != leader.node_id).unwrap();
    let remove = storage::Remove { peer_id: gone.peer_id().to_bytes(), node_id: gone.node_id, ..Default::default() };
    let command = storage::Command { command: Some(Kind::Remove(remove)), ..Default::default() };
    leader.node().propose(command).await.unwrap();
    leader.node().remove_nodes(BTreeSet::from([gone.node_id])).await.unwrap();
    let term = leader.node().status().borrow().term;
    let mut removed = gone.node().removed();
    let learned = removed.wait_for(|removed| *removed);
    drop(tokio::time::timeout(harness::DEADLINE, learned).await.expect("the node learns of its removal").unwrap());
    leader.node().propose(put("a")).await.unwrap();
    let status = leader.node().status().borrow().clone();
    assert_eq!(
        (status.term, status.voters.len(), status.is_joint),
        (term, 2, false),
        "pre-votes do not raise the term"
    );
    assert!(!status.is_member(gone.node_id));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_membership_change_is_completed() {
    let cluster = Cluster::founded(3, RaftConfig::default()).await;
    let leader = cluster.leader().await;
    let ids: Vec<u64> = cluster.processes.iter().map(|process| process.node_id).collect();
    let gone = *ids.iter().find(|id| **id != leader.node_id).unwrap();
    let rest: BTreeSet<u64> = ids.iter().copied().filter(|id| *id != gone).collect();
    let nodes: std::collections::BTreeMap<u64, Address> = leader
        .node()
        .raft()
        .metrics()
        .borrow_watched()
        .membership_config
        .nodes()
        .map(|(id, node)| (*id, node.clone()))
        .collect();
    let joint = Membership::new(vec![ids.iter().copied().collect(), rest.clone()], nodes).unwrap();
    leader.node().raft().append_membership(joint, EntryPayload::Blank, []).await.unwrap();
    let mut status = leader.node().status();
    drop(status.wait_for(|status| status.is_joint).await.unwrap());
    leader.node().finish_joint().await.unwrap();
    let finished = status.wait_for(|status| !status.is_joint && status.voters == rest && status.nodes.len() == 2);
    drop(tokio::time::timeout(harness::DEADLINE, finished).await.expect("one configuration").unwrap());
    leader.node().finish_joint().await.unwrap();
    cluster.shutdown().await;
}

/// The error must say that nothing was written, and the client must get it without a long wait.
#[tokio::test(flavor = "multi_thread")]
async fn proposals_are_rejected_without_a_majority() {
    let config = RaftConfig { propose_timeout: Duration::from_secs(2), ..RaftConfig::default() };
    let mut cluster = Cluster::founded(2, config).await;
    let leader = cluster.leader().await.node().clone();
    let other = cluster.processes.iter().map(|process| process.node_id).find(|id| *id != leader.id()).unwrap();
    cluster.kill(other).await;
    let mut status = leader.status();
    drop(tokio::time::timeout(harness::DEADLINE, status.wait_for(|status| !status.has_quorum)).await.unwrap().unwrap());
    match leader.propose(put("a")).await.unwrap_err() {
        ProposeError::Unavailable(_) | ProposeError::NotLeader(_) => {}
        error @ (ProposeError::OlderMembers(_) | ProposeError::OutcomeUnknown(_) | ProposeError::Fatal(_)) => {
            panic!("{error:?}")
        }
    }
    assert!(matches!(leader.read_index().await, Err(ProposeError::Unavailable(_) | ProposeError::NotLeader(_))));
    cluster.restart(other).await;
    eventually("a write", async || {
        for process in &cluster.processes {
            if process.node().propose(put("a")).await.is_ok() {
                return true;
            }
        }
        false
    })
    .await;
    cluster.shutdown().await;
}

fn target(from: &Process, to: &Process) -> wire::Target {
    let cluster_id = harness::CLUSTER_ID.to_vec();
    wire::Target { cluster_id, to: to.node_id, from: from.node_id, proof: Vec::new() }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_messages_are_rejected() {
    let cluster = Cluster::founded(2, without_elections()).await;
    let leader = cluster.leader().await;
    let (index, _) = leader.node().propose(found(&cluster)).await.unwrap();
    let follower = cluster.processes.iter().find(|process| process.node_id != leader.node_id).unwrap();
    follower.node().wait_applied(index, harness::DEADLINE).await.unwrap();
    let target = target(leader, follower);
    let vote = Some(storage::Vote::default());
    let mut client = leader.client_to(follower);
    let cases = [
        (wire::Target { cluster_id: b"other".to_vec(), ..target.clone() }, "another cluster"),
        (wire::Target { to: 99, ..target.clone() }, "is for node"),
        (wire::Target { from: follower.node_id, ..target.clone() }, "does not belong to peer"),
    ];
    for (target, reason) in cases {
        let request = wire::VoteRequest { target: Some(target), vote, ..Default::default() };
        let status = client.vote(request).await.unwrap_err();
        assert!(status.message().contains(reason), "{status:?}");
    }
    // An invalid message ends the stream. The caller gets the reason, and later messages are ignored.
    let vote = leader.node().raft().metrics().borrow_watched().vote;
    let good = wire::AppendRequest { target: Some(target), vote: Some(vote_to_proto(&vote)), ..Default::default() };
    let bad = wire::AppendRequest { target: None, ..good.clone() };
    let stream = tokio_stream::iter([good.clone(), bad, good]);
    let mut replies = client.append(stream).await.unwrap().into_inner();
    let first = replies.message().await.unwrap().unwrap();
    assert!(matches!(first.result, Some(wire::append_reply::Result::Accepted(_))), "{first:?}");
    let status = replies.message().await.unwrap_err();
    assert!(status.message().contains("target is missing"), "{status:?}");
    cluster.shutdown().await;
}

/// In this test, the sender announces a snapshot but never sends its data.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_a_later_release_is_refused_before_its_transfer() {
    let cluster = Cluster::founded(2, without_elections()).await;
    let leader = cluster.leader().await;
    let follower = cluster.processes.iter().find(|process| process.node_id != leader.node_id).unwrap();
    let vote = leader.node().raft().metrics().borrow_watched().vote;
    let header = wire::SnapshotHeader {
        target: Some(target(leader, follower)),
        vote: Some(vote_to_proto(&vote)),
        size_bytes: 1 << 40,
        format: StateSnapshot::FORMAT + 1,
        ..Default::default()
    };
    let chunk = wire::SnapshotChunk { part: Some(wire::snapshot_chunk::Part::Header(header)) };
    let chunks = futures::stream::iter([chunk]).chain(futures::stream::pending());
    let refused = leader.client_to(follower).snapshot(chunks).await.unwrap_err();
    assert!(refused.message().contains("upgrade it"), "{refused:?}");
    cluster.shutdown().await;
}
