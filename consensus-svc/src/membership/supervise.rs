//! Adapts Raft's configuration to the peerset. The leader compares the two and makes one change at a time. If it fails,
//! the next leader can continue from any point.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pinfold_common::idle::doze;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Error, Result};

use super::Membership;
use crate::cluster::Cluster;
use crate::pinset::PeerTable;
use crate::pinset::votes::{self, Votes};
use crate::raft::{ChangeError, NodeAndPeer, RaftStatus};

/// A learner that lacks at least this many log entries cannot become a voter yet, because it could delay commits (Raft
/// thesis, section 4.2.1).
const MAX_LAG_TO_VOTE: u64 = 1000;
/// A learner that has not answered for this many heartbeats cannot become a voter. An unreachable voter would only make
/// it harder to reach a majority.
const SILENT_HEARTBEATS: u32 = 5;
/// Maximum time between two comparisons of Raft's configuration with the peerset.
const SUPERVISE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum time to wait until there is a second voter.
const SECOND_VOTER_DEADLINE: Duration = Duration::from_secs(5);

/// Adapts Raft's configuration while this peer leads, until `shutdown`.
pub async fn supervise(membership: Arc<Membership>, shutdown: Shutdown) {
    let cluster = &membership.cluster;
    let mut facts = cluster.state.watch_facts();
    let work = async {
        let mut round = Round::begin(cluster);
        loop {
            let round_trip = cluster.raft.contacts().longest_round_trip();
            if round.started.elapsed() >= cluster.raft.config().election_timeout_max + 2 * round_trip {
                round = Round::begin(cluster);
            }
            let leads = cluster.leading_term().is_some();
            let has_changed = leads && supervise_once(&membership, round).await;
            if has_changed {
                continue;
            }
            tokio::select! {
                () = doze(SUPERVISE_INTERVAL) => {}
                () = learner_catches_up(cluster, round) => {}
                changed = facts.changed() => if changed.is_err() { return },
            }
        }
    };
    shutdown.race(work).await;
}

/// Makes another member a voter, even if `max_voters` is 1. Without a second voter, the only one cannot be removed.
pub async fn add_second_voter(membership: &Membership, only_voter: u64) -> Result<()> {
    let facts = membership.cluster.state.facts();
    let mut status = membership.cluster.raft.status();
    // `supervise` reads this time and promotes a learner.
    *membership.second_voter_until.lock() = Some(Instant::now() + SECOND_VOTER_DEADLINE);
    let is_second = |voter: &u64| *voter != only_voter && !facts.peers.is_removed(*voter);
    let added = status.wait_for(|status| !status.is_joint && status.voters.iter().any(is_second));
    match tokio::time::timeout(SECOND_VOTER_DEADLINE, added).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(Error::unavailable(
            "the peer is the only voter, and no other member can become a voter now; make sure that another member is \
             running",
        )),
    }
}

/// The number of voters up to which learners are promoted.
fn voter_limit(membership: &Membership) -> usize {
    let needs_second = membership.second_voter_until.lock().is_some_and(|until| Instant::now() < until);
    membership.cluster.config.max_voters.max(if needs_second { 2 } else { 1 })
}

/// A period of one election timeout in which learners try to catch up with the leader.
#[derive(Clone, Copy)]
struct Round {
    started: Instant,
    /// The leader's last log index at the start of the round.
    last_log_index: u64,
}

impl Round {
    fn begin(cluster: &Cluster) -> Round {
        Round { started: Instant::now(), last_log_index: cluster.raft.status().borrow().last_log_index }
    }
}

/// Waits until one more learner has caught up enough to become a voter.
async fn learner_catches_up(cluster: &Cluster, round: Round) {
    let mut status = cluster.raft.status();
    let close = |status: &RaftStatus| status.learners.iter().filter(|node| is_close(status, round, **node)).count();
    let before = close(&status.borrow_and_update());
    if status.wait_for(|status| close(status) > before).await.is_err() {
        std::future::pending().await
    }
}

/// Whether a learner has caught up enough to become a voter.
fn is_close(status: &RaftStatus, round: Round, node: u64) -> bool {
    let close = |lag: u64| lag < MAX_LAG_TO_VOTE && status.last_log_index.saturating_sub(lag) >= round.last_log_index;
    status.lag(node).is_some_and(close)
}

/// A change of Raft's configuration.
#[derive(Debug, PartialEq)]
enum ConfigChange {
    /// Complete an interrupted change of the voters.
    FinishJoint,
    /// Hand over the leadership to this voter.
    HandOver(u64),
    RemoveNodes(Vec<u64>),
    AddLearner(NodeAndPeer),
    /// The peer's consensus service has a new address.
    SetAddress(NodeAndPeer),
    Promote(u64),
    Demote(u64),
}

/// The other inputs of [`next_change`].
struct Context<'a> {
    settings: &'a BTreeMap<String, String>,
    own: u64,
    max_voters: usize,
    /// Followers that have answered since this time count as running.
    since: Instant,
    round: Round,
}

/// Returns the next change that brings Raft's configuration closer to the peerset. `None` if they match.
fn next_change(context: &Context, peers: &PeerTable, status: &RaftStatus) -> Option<ConfigChange> {
    let Context { settings, own, max_voters, since, round } = *context;
    if status.is_joint {
        return Some(ConfigChange::FinishJoint);
    }
    let gone: Vec<u64> =
        status.voters.iter().chain(&status.learners).copied().filter(|node| peers.is_removed(*node)).collect();
    if gone.contains(&own) {
        // This leader was removed from the peerset. Another leader must remove it from Raft's configuration.
        let successors = status.voters.iter().copied().filter(|voter| *voter != own && !peers.is_removed(*voter));
        let matched = |voter: &u64| status.followers.get(voter).and_then(|follower| follower.matched);
        return successors.max_by_key(matched).map(ConfigChange::HandOver);
    }
    if !gone.is_empty() {
        return Some(ConfigChange::RemoveNodes(gone));
    }
    for row in peers.members() {
        let address = row.addresses.as_ref().map(|addresses| addresses.consensus.clone()).unwrap_or_default();
        let configured = status.nodes.get(&row.node_id);
        if address.is_empty() || configured.is_some_and(|node| node.address == address) {
            continue;
        }
        let Ok(peer_id) = peer_from_bytes(&row.peer_id) else { continue };
        let node = NodeAndPeer { node_id: row.node_id, peer_id, address };
        return Some(if configured.is_some() {
            ConfigChange::SetAddress(node)
        } else {
            ConfigChange::AddLearner(node)
        });
    }
    let votes = Votes { peers, voters: &status.voters, max_voters, settings };
    let last_contact = |node: u64| status.followers.get(&node).and_then(|follower| follower.last_contact);
    let is_there = |node: u64| node == own || last_contact(node).is_some_and(|at| at >= since);
    let is_fit = |node: u64| is_close(status, round, node) && is_there(node);
    let mut learners = status.learners.iter().copied().filter(|node| peers.node(*node).is_some_and(votes::stays));
    if let Some(learner) = learners.find(|node| is_fit(*node) && votes.wants(*node)) {
        return Some(ConfigChange::Promote(learner));
    }
    let is_working = |node: u64| is_there(node) && !status.stragglers.contains_key(&node);
    votes.surplus(own, is_working).map(ConfigChange::Demote)
}

/// Makes the next change. Returns whether it succeeded, so that the caller can continue immediately.
async fn supervise_once(membership: &Membership, round: Round) -> bool {
    let cluster = &membership.cluster;
    let status = cluster.raft.status().borrow().clone();
    let facts = cluster.state.facts();
    let recent = SILENT_HEARTBEATS * cluster.raft.config().heartbeat_interval;
    let since = Instant::now().checked_sub(recent).unwrap_or_else(Instant::now);
    let context =
        Context { settings: &facts.settings, own: cluster.node_id, max_voters: voter_limit(membership), since, round };
    let Some(change) = next_change(&context, &facts.peers, &status) else { return false };
    tracing::info!(?change, "changing Raft's configuration");
    let changed = match &change {
        ConfigChange::FinishJoint => cluster.raft.finish_joint().await,
        ConfigChange::HandOver(successor) => cluster.raft.transfer_leader(*successor).await,
        ConfigChange::RemoveNodes(nodes) => cluster.raft.remove_nodes(nodes.iter().copied().collect()).await,
        ConfigChange::AddLearner(node) => cluster.raft.add_learner(node).await,
        ConfigChange::SetAddress(node) => cluster.raft.set_address(node).await,
        ConfigChange::Promote(node) => cluster.raft.promote([*node].into()).await,
        ConfigChange::Demote(node) => cluster.raft.demote(*node).await,
    };
    match changed {
        Ok(()) => true,
        Err(ChangeError::NotLeader(_) | ChangeError::InProgress(_)) => false,
        Err(error) => {
            tracing::warn!(?change, %error, "cannot change Raft's configuration");
            false
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use pinfold_common::PeerId;
    use pinfold_proto::types;
    use pinfold_proto::types::peer::State;

    use super::*;

    pub fn peer_id(number: u8) -> PeerId {
        let mut bytes = vec![0, 36, 8, 1, 18, 32];
        bytes.extend([number; 32]);
        PeerId::from_bytes(&bytes).unwrap()
    }

    pub fn table(rows: &[(u64, State)]) -> PeerTable {
        let mut table = PeerTable::default();
        for (node_id, state) in rows {
            let addresses = types::ServiceAddresses { consensus: "127.0.0.1:1".into(), ..Default::default() };
            let mut row = types::Peer {
                peer_id: peer_id(*node_id as u8).to_bytes(),
                node_id: *node_id,
                addresses: Some(addresses),
                ..types::Peer::default()
            };
            row.set_state(*state);
            table.rows.insert(*node_id, row);
        }
        table
    }

    fn status(voters: &[u64], learners: &[(u64, u64)]) -> RaftStatus {
        let node =
            |node_id: u64| NodeAndPeer { node_id, peer_id: peer_id(node_id as u8), address: "127.0.0.1:1".into() };
        RaftStatus {
            voters: voters.iter().copied().collect(),
            learners: learners.iter().map(|(id, _)| *id).collect(),
            nodes: voters.iter().copied().chain(learners.iter().map(|(id, _)| *id)).map(|id| (id, node(id))).collect(),
            followers: learners
                .iter()
                .map(|(id, matched)| {
                    (*id, crate::raft::Follower { matched: Some(*matched), last_contact: Some(Instant::now()) })
                })
                .collect(),
            last_log_index: 5000,
            ..RaftStatus::default()
        }
    }

    /// The next change depends only on the peerset and the configuration, so any leader can continue. Unreachable peers
    /// never become voters.
    // guarantees: F4, F11
    #[test]
    fn the_next_raft_configuration_follows_from_the_peerset() {
        let healthy = State::Healthy;
        let rows = table(&[(1, healthy), (2, healthy), (3, State::Removed)]);
        let round = Round { started: Instant::now(), last_log_index: 4400 };
        let context = Context { settings: &BTreeMap::new(), own: 1, max_voters: 7, since: Instant::now(), round };
        let change = |rows: &PeerTable, status: &RaftStatus| next_change(&context, rows, status);
        assert_eq!(change(&rows, &RaftStatus { is_joint: true, ..status(&[1], &[]) }), Some(ConfigChange::FinishJoint));
        assert_eq!(change(&rows, &status(&[1, 2, 3], &[])), Some(ConfigChange::RemoveNodes(vec![3])));
        assert!(matches!(change(&rows, &status(&[1], &[])), Some(ConfigChange::AddLearner(node)) if node.node_id == 2));
        assert_eq!(change(&rows, &status(&[1], &[(2, 3000)])), None, "too far behind to vote");
        assert_eq!(change(&rows, &status(&[1], &[(2, 4500)])), Some(ConfigChange::Promote(2)));
        let next_round = Context { round: Round { last_log_index: 4600, ..round }, ..context };
        assert_eq!(
            next_change(&next_round, &rows, &status(&[1], &[(2, 4500)])),
            None,
            "the learner lacks entries from before the round"
        );
        let one = Context { max_voters: 1, ..context };
        assert_eq!(next_change(&one, &rows, &status(&[1], &[(2, 4500)])), None, "enough voters");
        let close = status(&[1], &[(2, 4500)]);
        let later = Context { since: Instant::now() + Duration::from_secs(1), ..context };
        assert_eq!(next_change(&later, &rows, &close), None, "it does not answer");
        let mut going = table(&[(1, healthy), (2, healthy)]);
        going.rows.get_mut(&2).unwrap().removing = true;
        assert_eq!(change(&going, &close), None, "it is being removed");
        assert_eq!(change(&rows, &status(&[1, 2], &[])), None);
        let leader_removed = table(&[(1, State::Removed), (2, healthy)]);
        assert_eq!(change(&leader_removed, &status(&[1, 2], &[])), Some(ConfigChange::HandOver(2)));
    }
}
