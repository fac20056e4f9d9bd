//! The status of Raft as this node sees it, derived from openraft's metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use openraft::{Instant as _, RaftMetrics, ServerState};

use super::NodeAndPeer;
use super::contact::Contacts;
use super::error::node_and_peer;
use super::types::Types;
use crate::store;

/// If a leader has sent nothing for this many quorum timeouts, the leader counts as unknown.
pub(super) const LEADER_TIMEOUT_FACTOR: u32 = 2;

/// Whether a follower keeps up with its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Following {
    /// Also for the leader, and for a node without a leader.
    #[default]
    Yes,
    /// No request of the leader arrives, although the leader may answer those of this node.
    NotReached,
    /// The leader has committed entries that this node does not apply.
    Stalled,
}

/// Why the leader counts a follower as behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Straggling {
    Stalled,
    /// It lacks entries that it had confirmed.
    LostEntries,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Not a member of any cluster yet.
    #[default]
    Joining,
    Learner,
    Follower,
    Candidate,
    Leader,
    /// openraft has shut down.
    Stopped,
}

/// What the leader knows about another node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Follower {
    /// Index of the newest entry that the follower is known to have.
    pub matched: Option<u64>,
    /// When the follower last answered.
    pub last_contact: Option<Instant>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct RaftStatus {
    pub role: Role,
    pub term: u64,
    /// The current leader. `None` if no leader is known, or if this node has not received a message from it recently.
    pub leader: Option<NodeAndPeer>,
    /// Whether this node leads and has applied the first entry of its term. Before that, its state may be too old for
    /// decisions.
    pub is_ready_to_lead: bool,
    pub last_log_index: u64,
    pub applied_index: u64,
    /// The last entry covered by a checkpoint.
    pub snapshot_index: u64,
    /// All voters. While the voters are being changed, both the old and the new ones.
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    /// Whether a change of the voters is not complete yet (see `Node::finish_joint`).
    pub is_joint: bool,
    pub nodes: BTreeMap<u64, NodeAndPeer>,
    /// What this node knows about the other nodes, if it leads.
    pub followers: BTreeMap<u64, Follower>,
    /// Whether this node leads and a majority answers. Without a majority, a leader cannot commit entries, and another
    /// node may already lead.
    pub has_quorum: bool,
    pub following: Following,
    /// The followers that are behind, if this node leads.
    pub stragglers: BTreeMap<u64, Straggling>,
}

impl RaftStatus {
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    pub fn is_member(&self, node_id: u64) -> bool {
        self.nodes.contains_key(&node_id)
    }

    /// Returns how many entries a node is behind the leader. `None` if that is unknown, if this node does not lead, or
    /// while a snapshot is being sent to the node.
    pub fn lag(&self, node_id: u64) -> Option<u64> {
        let matched = self.followers.get(&node_id)?.matched?;
        Some(self.last_log_index.saturating_sub(matched))
    }
}

/// Whether these are the metrics of a node that is or was in a cluster.
pub fn has_been_in_cluster(metrics: &RaftMetrics<Types>) -> bool {
    metrics.last_log_index.is_some() || metrics.current_term > 0
}

/// Builds the status. `applied` is the last entry that the state has applied. A majority counts as reachable for
/// `quorum_timeout` after its last answer, and longer if it is far away.
pub(super) fn status_of(
    metrics: &RaftMetrics<Types>,
    applied: Option<store::LogId>,
    contacts: &Contacts,
    quorum_timeout: Duration,
) -> RaftStatus {
    let membership = metrics.membership_config.membership();
    let nodes: BTreeMap<u64, NodeAndPeer> =
        membership.nodes().filter_map(|(id, address)| Some((*id, node_and_peer(*id, address)?))).collect();
    let is_member = membership.get_node(&metrics.id).is_some();
    let role = match (&metrics.running_state, metrics.state) {
        (Err(_), _) | (Ok(()), ServerState::Shutdown) => Role::Stopped,
        (Ok(()), ServerState::Leader) => Role::Leader,
        (Ok(()), ServerState::Candidate) => Role::Candidate,
        (Ok(()), ServerState::Follower) => Role::Follower,
        (Ok(()), ServerState::Learner) if is_member => Role::Learner,
        (Ok(()), ServerState::Learner) => Role::Joining,
    };
    let is_own_term_applied =
        applied.is_some_and(|applied| (applied.term, applied.node) == (metrics.current_term, metrics.id));
    // openraft reports the last leader even if this node has lost contact with it, so check when this node last
    // received a message from it.
    let is_heard = |leader: u64| {
        leader == metrics.id
            || contacts
                .last(leader)
                .is_some_and(|at| at.elapsed() < LEADER_TIMEOUT_FACTOR * quorum_timeout + contacts.slack([leader]))
    };
    RaftStatus {
        role,
        term: metrics.current_term,
        leader: metrics
            .current_leader
            .filter(|leader| is_heard(*leader))
            .and_then(|leader| nodes.get(&leader).cloned()),
        is_ready_to_lead: role == Role::Leader && is_own_term_applied,
        last_log_index: metrics.last_log_index.unwrap_or(0),
        applied_index: applied.map_or(0, |id| id.index),
        snapshot_index: metrics.snapshot.as_ref().map_or(0, |id| id.index()),
        voters: membership.voter_ids().collect(),
        learners: membership.non_write_voter_ids().collect(),
        is_joint: membership.get_joint_config().len() > 1,
        followers: followers(metrics, contacts),
        has_quorum: role == Role::Leader
            && has_quorum(metrics, quorum_timeout + contacts.slack(membership.voter_ids())),
        nodes,
        following: Following::Yes,
        stragglers: BTreeMap::new(),
    }
}

fn has_quorum(metrics: &RaftMetrics<Types>, quorum_timeout: Duration) -> bool {
    let is_alone = metrics.membership_config.voter_ids().all(|voter| voter == metrics.id);
    is_alone || metrics.last_quorum_acked.as_ref().is_some_and(|at| at.elapsed() < quorum_timeout)
}

fn followers(metrics: &RaftMetrics<Types>, contacts: &Contacts) -> BTreeMap<u64, Follower> {
    let others = metrics.replication.iter().flatten().filter(|(node_id, _)| **node_id != metrics.id);
    others
        .map(|(node_id, matched)| {
            let matched = matched.as_ref().map(|id| id.index());
            (*node_id, Follower { matched, last_contact: contacts.last(*node_id) })
        })
        .collect()
}
