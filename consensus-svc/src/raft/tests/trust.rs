//! Tests which nodes can take part in elections and become the leader.

use pinfold_common::{Code, Error};
use pinfold_test_support::wait::eventually;

use super::*;

/// A position in the log that is beyond the end of all logs in these tests. Candidates claim this position, so that no
/// vote is refused because of a short log.
const LONG_LOG: storage::LogId =
    storage::LogId { leader: Some(storage::LeaderId { term: 1 << 20, node: 0 }), index: 1 << 40 };

fn vote_of(process: &Process, term: u64, committed: bool) -> Option<storage::Vote> {
    Some(storage::Vote { leader: Some(storage::LeaderId { term, node: process.node_id }), committed })
}

/// Tries to replace the leader with every kind of message that could do so. Returns the errors.
async fn attack(attacker: &Process, victim: &Process, term: u64) -> Vec<Error> {
    let mut client = attacker.client_to(victim);
    let target = Some(target(attacker, victim));
    let vote = vote_of(attacker, term, false);
    let election = wire::VoteRequest {
        target: target.clone(),
        vote,
        last_log_id: Some(LONG_LOG),
        leadership_transfer: true, // ignores the lease of the present leader
    };
    let leader = vote_of(attacker, term, true);
    let entries = wire::AppendRequest { target: target.clone(), vote: leader, ..Default::default() };
    let header = wire::SnapshotHeader { target, vote: leader, size_bytes: 1, ..Default::default() };
    let snapshot = wire::SnapshotChunk { part: Some(wire::snapshot_chunk::Part::Header(header)) };
    let appended = async {
        let mut replies = client.clone().append(tokio_stream::iter([entries])).await?.into_inner();
        replies.message().await
    };
    let statuses = [
        appended.await.expect_err("entries are refused"),
        client.vote(election.clone()).await.expect_err("a vote is refused"),
        client.pre_vote(election).await.expect_err("a pre-vote is refused"),
        client.snapshot(tokio_stream::iter([snapshot])).await.expect_err("a snapshot is refused"),
    ];
    statuses.into_iter().map(Error::from).collect()
}

/// Checks that the leader still leads in the same term.
async fn still_leads(leader: &Process, term: u64) {
    leader.node().propose(put("after the attack")).await.unwrap();
    let status = leader.node().status().borrow().clone();
    assert_eq!((status.term, status.role), (term, Role::Leader));
}

/// Everyone who has the cluster secret can connect, but only an admitted node can take part in elections.
// guarantees: F24
#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_proof_of_admission_cannot_depose_the_leader() {
    let mut cluster = Cluster::founded(3, without_elections()).await;
    let (leader, term) = {
        let leader = cluster.leader().await;
        (leader.node_id, leader.node().status().borrow().term)
    };
    cluster.add_process(1 << 63 | 9).await;
    let stranger = cluster.process(1 << 63 | 9);
    for victim in cluster.processes.iter().filter(|process| process.node_id <= 3) {
        for error in attack(stranger, victim, term + 1).await {
            assert_eq!(error.code, Code::UnknownMember, "{error}");
        }
    }
    still_leads(cluster.process(leader), term).await;
    cluster.shutdown().await;
}

// guarantees: F24
#[tokio::test(flavor = "multi_thread")]
async fn a_learner_cannot_depose_the_leader() {
    let mut cluster = Cluster::founded(1, RaftConfig::default()).await;
    let id = 1 << 63 | 9;
    cluster.admit_process(id, 1).await;
    let (leader, learner) = (cluster.process(1), cluster.process(id));
    leader.node().add_learner(&learner.address()).await.unwrap();
    let (index, _) = leader.node().propose(put("a")).await.unwrap();
    learner.node().wait_applied(index, harness::DEADLINE).await.unwrap();
    let term = leader.node().status().borrow().term;
    for error in attack(learner, leader, term + 1).await {
        assert!(error.message.contains("not a voter"), "{error}");
    }
    still_leads(leader, term).await;
    cluster.shutdown().await;
}

/// The highest possible term would stop the cluster forever: no later election could have a higher term, and nodes
/// store the term on disk.
// guarantees: F24
#[tokio::test(flavor = "multi_thread")]
async fn impossible_terms_of_a_voter_are_refused() {
    let cluster = Cluster::founded(3, without_elections()).await;
    let leader = cluster.leader().await;
    let term = leader.node().status().borrow().term;
    let mut others = cluster.processes.iter().filter(|process| process.node_id != leader.node_id);
    let (attacker, follower) = (others.next().unwrap(), others.next().unwrap());
    for victim in [leader, follower] {
        for error in attack(attacker, victim, u64::MAX).await {
            assert_eq!(error.code, Code::InvalidArgument, "{error}");
        }
    }
    still_leads(leader, term).await;
    assert_eq!(follower.node().status().borrow().term, term);
    cluster.shutdown().await;
}

/// Node 3 knows only nodes 1 and 2. While it is offline, node 4 joins through node 1, node 5 joins through node 4, and
/// nodes 1 and 2 leave.
// guarantees: F25
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_offline_follows_a_leader_that_joined_in_the_meantime() {
    let mut cluster = Cluster::founded(3, RaftConfig::default()).await;
    let leader = cluster.leader().await.node().clone();
    let (index, _) = leader.propose(found(&cluster)).await.unwrap();
    cluster.process(3).node().wait_applied(index, harness::DEADLINE).await.unwrap();
    cluster.stop(3).await;
    for (id, admitted_by) in [(4, 1), (5, 4)] {
        let address = cluster.admit_process(id, admitted_by).await.address();
        let leader = cluster.leader().await.node().clone();
        leader.add_learner(&address).await.unwrap();
        eventually("it has caught up", async || leader.status().borrow().lag(id).is_some_and(|lag| lag < 5)).await;
        leader.promote(BTreeSet::from([id])).await.unwrap();
    }
    for gone in [1, 2] {
        eventually("another node leads", async || {
            let leader = cluster.leader().await;
            leader.node_id != gone || leader.node().transfer_leader(5).await.is_ok()
        })
        .await;
        eventually("it is out of the configuration", async || {
            let leader = cluster.leader_other_than(gone).await.node();
            leader.remove_nodes(BTreeSet::from([gone])).await.is_ok() && !leader.status().borrow().is_member(gone)
        })
        .await;
        cluster.stop(gone).await;
    }
    cluster.restart(3).await;
    let leader = cluster.leader_other_than(3).await.node();
    let (index, _) = leader.propose(put("a")).await.unwrap();
    cluster.process(3).node().wait_applied(index, harness::DEADLINE).await.unwrap();
    cluster.shutdown().await;
}
