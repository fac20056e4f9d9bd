//! Checks before a peer is removed: the remaining voters must have a running majority, and each pin must have a copy on
//! another peer.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use pinfold_common::{Error, PeerId, Result};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::peer::State;

use crate::cluster::{Cluster, unreadable};
use crate::pinset::PeerTable;

/// Number of pins to read at once when looking for pins with a single copy.
const HOLDINGS_PAGE: usize = 500;
/// Maximum time to wait for the answers of nodes, unless a few heartbeats take longer.
const ANSWER_DEADLINE: Duration = Duration::from_secs(2);
/// Number of heartbeats within which every running node answers at least once.
const ANSWER_HEARTBEATS: u32 = 3;

/// The voters that are still members.
fn voters(cluster: &Cluster, peers: &PeerTable) -> BTreeSet<u64> {
    let status = cluster.raft.status();
    let voters = status.borrow().voters.clone();
    voters.into_iter().filter(|voter| !peers.is_removed(*voter)).collect()
}

/// Whether this node is the only voter, although the cluster has other members.
pub fn is_only_voter(cluster: &Cluster, node_id: u64) -> bool {
    let facts = cluster.state.facts();
    let has_other_members = facts.peers.members().any(|row| row.node_id != node_id);
    has_other_members && voters(cluster, &facts.peers) == BTreeSet::from([node_id])
}

/// Waits until `enough` of these nodes have answered, or the deadline has passed. Returns how many have answered.
/// Earlier answers do not count, because those nodes may have stopped since.
pub async fn responding(cluster: &Cluster, nodes: &BTreeSet<u64>, enough: usize) -> usize {
    let since = Instant::now();
    let heartbeat = cluster.raft.config().heartbeat_interval;
    let deadline =
        ANSWER_DEADLINE.max(ANSWER_HEARTBEATS * heartbeat) + cluster.raft.contacts().slack(nodes.iter().copied());
    let answered = || {
        let last = cluster.raft.contacts().all();
        let has_answered = |node: &u64| *node == cluster.node_id || last.get(node).is_some_and(|at| *at >= since);
        nodes.iter().copied().filter(has_answered).count()
    };
    while answered() < enough && since.elapsed() < deadline {
        tokio::time::sleep(heartbeat).await;
    }
    answered()
}

/// Fails if no majority of the remaining voters is running. The cluster could then commit nothing, not even the
/// removal.
pub async fn check_quorum_without(cluster: &Cluster, node_id: u64) -> Result<()> {
    let facts = cluster.state.facts();
    let mut remaining = voters(cluster, &facts.peers);
    // The last member needs no check, because the command to remove it is always refused.
    let is_last_member = facts.peers.members().all(|row| row.node_id == node_id);
    if !remaining.remove(&node_id) || is_last_member {
        return Ok(());
    }
    let majority = remaining.len() / 2 + 1;
    let running = responding(cluster, &remaining, majority).await;
    if running >= majority {
        return Ok(());
    }
    Err(Error::rejected(format!(
        "removing this peer would leave {} voters of which {running} are running: no majority; start the others, or \
         remove one of those that are not running",
        remaining.len()
    )))
}

/// Fails unless the other running voters can commit the removal of a node that takes no part in it.
pub async fn check_others_are_majority(cluster: &Cluster, node_id: u64) -> Result<()> {
    let mut others = cluster.raft.status().borrow().voters.clone();
    let voters = others.len();
    let majority = voters / 2 + 1;
    if !others.remove(&node_id) {
        return Ok(());
    }
    match responding(cluster, &others, majority).await {
        running if running >= majority => Ok(()),
        running => Err(Error::rejected(format!(
            "without it, only {running} of {voters} voters are running, which is no majority"
        ))),
    }
}

/// Fails if the peer has the only copy of a pin. This is checked when re-pinning is disabled, because the removal would
/// then lose the pin.
pub async fn check_no_only_copy(cluster: &Cluster, peer: &PeerId, peers: &PeerTable) -> Result<()> {
    let bytes = peer.to_bytes();
    let holds = |other: &PeerBytes| {
        peers.member(other).is_some_and(|row| match row.state() {
            State::Healthy | State::Draining => !row.removing,
            State::Away | State::Removed => false,
        })
    };
    let mut after = 0;
    loop {
        let page = cluster.state.allocated_to(&bytes, after, HOLDINGS_PAGE).await.map_err(unreadable)?;
        let Some(last) = page.last() else { return Ok(()) };
        after = last.row;
        for held in &page {
            let is_elsewhere = held.pin.allocations().iter().any(|other| *other != bytes && holds(other));
            if !is_elsewhere {
                let cid = pinfold_common::ids::cid_from_bytes(&held.pin.cid)?;
                return Err(Error::rejected(format!(
                    "peer {peer} has the only copy of {cid}, and possibly of other pins, and re-pinning is disabled: \
                     pin them to other peers first, or force the removal and lose them"
                )));
            }
        }
    }
}
