//! Drains and removes peers.
//!
//! To remove a peer, the leader first marks it in the peerset. Re-pinning then moves its pins to other peers. When no
//! pin depends on the peer any more, the leader's loop in `removals` removes it. The mark is replicated, so a new
//! leader continues the removal, and the client may disconnect or repeat its request. With `force`, a peer is removed
//! even if it has the only copy of a pin.

use std::time::Duration;

use pinfold_common::ids::peer_from_bytes;
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::consensus::{DrainPeerCall, DrainPeerReply, RemovePeerCall, RemovePeerReply};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types::Departure;
use pinfold_proto::types::departure::Phase;
use pinfold_proto::types::peer::State;
use pinfold_proto::{storage, types};
use tokio::time::Instant;

use super::checks::{check_no_only_copy, check_quorum_without, is_only_voter};
use super::supervise::add_second_voter;
use super::{Membership, propose};
use crate::cluster::{Cluster, Origin, Retry, unreadable};
use crate::pinset::PeerTable;

/// Maximum time for which one call waits for a removal. The removal continues afterwards.
const MAX_WAIT: Duration = Duration::from_secs(50);
/// Interval at which the leader checks pending removals, and at which waiting callers check their progress.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which a leaving peer logs its progress.
const LEAVE_LOG_INTERVAL: Duration = Duration::from_secs(2);
/// Deadline for cancelling a removal.
const CANCEL_DEADLINE: Duration = Duration::from_secs(5);

/// Asks the leader to remove a peer, and waits for the removal. If another peer has forwarded the request, returns at
/// once, because that peer does the waiting.
pub async fn remove(membership: &Membership, request: RemovePeerCall, origin: Origin) -> Result<Departure> {
    let cluster = &membership.cluster;
    let peer = peer_from_bytes(&request.peer_id)?;
    let wait = match request.wait_ms {
        0 => MAX_WAIT,
        wait_ms => Duration::from_millis(u64::from(wait_ms)).min(MAX_WAIT),
    };
    let request = &request;
    let as_leader = |term| async move {
        let departure = order_removal(membership, &peer, request, term).await?;
        Ok(RemovePeerReply { departure: Some(departure), index: cluster.state.applied_index() })
    };
    let reply = cluster.at_leader(origin, request, Retry::Never, as_leader).await?;
    wait_until_visible(cluster, reply.index).await;
    let ordered = reply.departure.unwrap_or_default();
    match origin {
        Origin::Forwarded => Ok(ordered),
        Origin::Own if ordered.node_id == 0 => match unfinished_removal(cluster, ordered.peer_id()) {
            Some(node_id) => wait_for_removal(membership, Departure { node_id, ..ordered }, wait).await,
            None => Ok(ordered),
        },
        Origin::Own => wait_for_removal(membership, ordered, wait).await,
    }
}

/// Returns the node of a peer that has left the peerset, but not yet Raft's configuration.
fn unfinished_removal(cluster: &Cluster, peer_id: &PeerBytes) -> Option<u64> {
    let facts = cluster.state.facts();
    let status = cluster.raft.status();
    let status = status.borrow();
    let mut removed = facts.peers.rows.values().filter(|row| row.peer_id() == peer_id && row.state() == State::Removed);
    removed.find(|row| status.is_member(row.node_id)).map(|row| row.node_id)
}

/// Waits briefly until this peer has applied the leader's change, so that the client can see the change here. The time
/// is limited, because a peer that was just removed never applies its own removal.
async fn wait_until_visible(cluster: &Cluster, index: u64) {
    let applied = tokio::time::timeout(POLL_INTERVAL, cluster.wait_applied(index)).await;
    if !matches!(applied, Ok(Ok(()))) {
        tracing::debug!(index, "this peer has not applied the leader's change yet");
    }
}

/// Marks the peer for removal, or removes it immediately with `force`. Succeeds if the peer is not a member, as in IPFS
/// Cluster. With `only_wait`, changes nothing.
async fn order_removal(
    membership: &Membership,
    peer: &PeerId,
    request: &RemovePeerCall,
    term: u64,
) -> Result<Departure> {
    let cluster = &membership.cluster;
    let facts = cluster.state.facts();
    let Some(row) = facts.peers.member(&peer.into()) else {
        // Check that this node still leads, because a newer leader may have admitted the peer.
        cluster.raft.read_index_in_term(term).await?;
        return Ok(Departure { peer_id: peer.to_bytes(), phase: Phase::Removed as i32, ..Departure::default() });
    };
    if request.only_wait {
        return departure(membership, row.node_id, row.peer_id()).await;
    }
    let needs_second_voter = is_only_voter(cluster, row.node_id);
    if request.force {
        if needs_second_voter {
            add_second_voter(membership, row.node_id).await?;
        }
        remove_if_quorum_remains(membership, row, term, Condition::None).await?;
        return departure(membership, row.node_id, row.peer_id()).await;
    }
    // The second voter is added later, when the peer's pins have moved. Until then, a second voter would only make it
    // harder to reach a majority.
    if !needs_second_voter {
        check_quorum_without(cluster, row.node_id).await?;
    }
    if cluster.config.repin.is_disabled {
        check_no_only_copy(cluster, peer, &facts.peers).await?;
    }
    let mark = storage::Drain { peer_id: row.peer_id.clone(), draining: true, removing: true };
    match propose(cluster, term, Kind::Drain(mark)).await {
        // Another request has removed the peer in the meantime.
        Err(error) if error.code == Code::NotFound => {}
        marked => drop(marked?),
    }
    departure(membership, row.node_id, row.peer_id()).await
}

/// What must still be true when a removal is applied. Otherwise, the removal changes nothing.
pub(super) enum Condition {
    None,
    /// The removal was not cancelled.
    StillOrdered,
    /// The peer is pending: it was admitted, but has not switched to this cluster yet.
    StillPending,
}

/// Removes a member, unless the remaining voters would have no majority.
pub(super) async fn remove_if_quorum_remains(
    membership: &Membership,
    row: &types::Peer,
    term: u64,
    condition: Condition,
) -> Result<()> {
    let cluster = &membership.cluster;
    // Remove one peer at a time. Otherwise, two removals could both pass the check, and together lose the majority.
    let _removing = membership.removals.lock().await;
    check_quorum_without(cluster, row.node_id).await?;
    remove_member(cluster, row, term, condition).await
}

/// Removes a member from the peerset. The leader then also removes its node from Raft's configuration.
pub(super) async fn remove_member(cluster: &Cluster, row: &types::Peer, term: u64, condition: Condition) -> Result<()> {
    let (only_if_removing, pending_since) = match condition {
        Condition::None => (false, 0),
        Condition::StillOrdered => (true, 0),
        Condition::StillPending => (false, row.pending_since),
    };
    let remove =
        storage::Remove { peer_id: row.peer_id.clone(), node_id: row.node_id, only_if_removing, pending_since };
    propose(cluster, term, Kind::Remove(remove)).await?;
    tracing::info!(peer = row.name, node = row.node_id, "removed a peer");
    Ok(())
}

/// Waits for at most `wait` until the peer is gone from the peerset and from Raft's configuration. If the removal is
/// delayed, only the leader knows the current reason. Other peers return the reason that the leader gave at first.
async fn wait_for_removal(membership: &Membership, ordered: Departure, wait: Duration) -> Result<Departure> {
    let cluster = &membership.cluster;
    let deadline = Instant::now() + wait;
    let mut facts = cluster.state.watch_facts();
    let mut status = cluster.raft.status();
    loop {
        let is_removed = facts.borrow_and_update().peers.is_removed(ordered.node_id);
        let is_out = !status.borrow_and_update().is_member(ordered.node_id) || ordered.node_id == cluster.node_id;
        if (is_removed && is_out) || Instant::now() >= deadline {
            let mut seen = departure(membership, ordered.node_id, ordered.peer_id()).await?;
            if seen.phase() == Phase::Removed && !is_out {
                // Its vote still counts as missing, so the caller must not stop another peer yet.
                seen.set_phase(Phase::Drained);
                seen.removing = true;
                seen.waits_for = "the other peers have not confirmed the new list of voters yet".to_owned();
            }
            if seen.waits_for.is_empty() && seen.phase() != Phase::Removed {
                seen.waits_for = ordered.waits_for;
            }
            return Ok(seen);
        }
        let look = tokio::time::sleep(POLL_INTERVAL.min(deadline.saturating_duration_since(Instant::now())));
        tokio::select! {
            () = look => {}
            changed = facts.changed() => changed.map_err(|_| Error::unavailable("this peer is stopping"))?,
            changed = status.changed() => changed.map_err(|_| Error::unavailable("this peer is stopping"))?,
        }
    }
}

/// Starts or stops draining a peer. Stopping also cancels a removal of the peer.
pub async fn drain(membership: &Membership, request: DrainPeerCall, origin: Origin) -> Result<Departure> {
    let cluster = &membership.cluster;
    let peer = peer_from_bytes(&request.peer_id)?;
    let draining = request.draining;
    let as_leader = |term| async move {
        let mark = storage::Drain { peer_id: peer.to_bytes(), draining, removing: false };
        let row = propose(cluster, term, Kind::Drain(mark)).await?;
        let departure = departure(membership, row.map_or(0, |row| row.node_id), &peer.into()).await?;
        Ok(DrainPeerReply { departure: Some(departure), index: cluster.state.applied_index() })
    };
    let reply = cluster.at_leader(origin, &request, Retry::Never, as_leader).await?;
    wait_until_visible(cluster, reply.index).await;
    Ok(reply.departure.unwrap_or_default())
}

/// Removes this peer from the cluster. If this takes longer than `timeout`, cancels the removal, so that the peer is
/// not removed after it has stopped.
pub async fn leave(membership: &Membership, timeout: Duration) -> Result<()> {
    let cluster = &membership.cluster;
    let deadline = Instant::now() + timeout;
    let before = cluster.state.facts().peers.node(cluster.node_id).cloned().unwrap_or_default();
    let error = loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let wait_ms = LEAVE_LOG_INTERVAL.min(left).as_millis().max(1) as u32;
        let call = RemovePeerCall { peer_id: cluster.own_bytes.to_vec(), force: false, wait_ms, only_wait: false };
        let error = match tokio::time::timeout(left, remove(membership, call, Origin::Own)).await {
            Ok(Ok(departure)) if departure.phase() == Phase::Removed => return Ok(()),
            Ok(Ok(departure)) => {
                let types::Departure { allocated, leaving, waits_for, .. } = departure;
                tracing::info!(allocated, leaving, waits_for, "waiting to leave the cluster");
                Error::unavailable(match allocated + leaving {
                    0 if !waits_for.is_empty() => waits_for,
                    items => format!("{items} pins have no confirmed copy on another peer after {timeout:?}"),
                })
            }
            Ok(Err(error)) if may_succeed_later(&cluster.state.facts().peers, cluster.node_id, error.code) => {
                tracing::info!(%error, "waiting to leave the cluster");
                tokio::time::sleep(POLL_INTERVAL.min(left)).await;
                error
            }
            // The removal has ended between two calls.
            Ok(Err(error)) if error.code == Code::Removed => return Ok(()),
            Ok(Err(error)) => break error,
            Err(_) => Error::unavailable(format!("no answer within {timeout:?}")),
        };
        if Instant::now() >= deadline {
            break error;
        }
    };
    if !before.removing
        && let Err(failed) = cancel_removal(membership, before.draining).await
    {
        return Err(error.context(format!("the removal could not be cancelled ({failed})")));
    }
    Err(error)
}

/// Whether a refused removal may succeed later. For example, an offline voter may return. The last member can never
/// leave.
fn may_succeed_later(peers: &PeerTable, own: u64, refusal: Code) -> bool {
    let somebody_stays = peers.storing().any(|row| row.node_id != own && !row.removing);
    refusal.is_retryable() || refusal == Code::OutcomeUnknown || (refusal == Code::Rejected && somebody_stays)
}

/// Cancels the removal of this peer by ending its draining. If the peer was being drained before the removal, starts
/// draining it again.
async fn cancel_removal(membership: &Membership, was_draining: bool) -> Result<()> {
    let mark = |draining| DrainPeerCall { peer_id: membership.cluster.own_bytes.to_vec(), draining };
    let work = async {
        drain(membership, mark(false), Origin::Own).await?;
        if was_draining {
            drain(membership, mark(true), Origin::Own).await?;
        }
        Ok(())
    };
    let late = || Error::unavailable(format!("no answer within {CANCEL_DEADLINE:?}"));
    tokio::time::timeout(CANCEL_DEADLINE, work).await.unwrap_or_else(|_| Err(late()))
}

/// Returns the progress of all peers that are being drained, according to this peer's state.
pub async fn departures(membership: &Membership) -> Result<Vec<Departure>> {
    let facts = membership.cluster.state.facts();
    let mut found = Vec::new();
    for row in facts.peers.members().filter(|row| row.draining) {
        found.push(departure(membership, row.node_id, row.peer_id()).await?);
    }
    Ok(found)
}

/// Returns the progress of draining or removing a peer, according to the local state. The phase is unspecified if the
/// peer is not being drained.
async fn departure(membership: &Membership, node_id: u64, peer_id: &PeerBytes) -> Result<Departure> {
    let cluster = &membership.cluster;
    let facts = cluster.state.facts();
    let row = facts.peers.node(node_id);
    let (allocated, leaving) = cluster.state.count_held_by(peer_id).await.map_err(unreadable)?;
    Ok(Departure {
        peer_id: peer_id.to_vec(),
        node_id,
        phase: phase(row, allocated + leaving, cluster.config.repin.is_disabled) as i32,
        allocated,
        leaving,
        removing: row.is_some_and(|row| row.removing),
        waits_for: membership.waiting_removals.lock().get(&node_id).cloned().unwrap_or_default(),
    })
}

/// Returns how far the draining or removal of a peer has progressed. `items` is the number of pins that the peer still
/// holds.
fn phase(row: Option<&types::Peer>, items: u64, is_repinning_off: bool) -> Phase {
    match row {
        None => Phase::Unspecified,
        Some(row) if row.state() == State::Removed => Phase::Removed,
        Some(row) if !row.draining => Phase::Unspecified,
        Some(_) if items == 0 => Phase::Drained,
        Some(_) if is_repinning_off => Phase::Draining,
        Some(_) => Phase::Reallocating,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A refused removal is retried as long as other members remain. Invalid requests and the removal of the last
    /// member are not retried.
    // guarantees: F20, F22
    #[test]
    fn only_a_removal_that_can_still_succeed_is_retried() {
        let row = |node_id, removing| (node_id, types::Peer { node_id, removing, ..types::Peer::default() });
        let table = |rows: &[(u64, types::Peer)]| PeerTable { rows: rows.iter().cloned().collect(), index: 1 };
        let (alone, two) = (table(&[row(1, true)]), table(&[row(1, true), row(2, false)]));
        let all_go = table(&[row(1, false), row(2, true)]);
        for (code, with_two, without) in [
            (Code::Rejected, true, false),
            (Code::Unavailable, true, true),
            (Code::OutcomeUnknown, true, true),
            (Code::Internal, false, false),
        ] {
            assert_eq!(may_succeed_later(&two, 1, code), with_two, "{code:?}");
            assert_eq!(may_succeed_later(&alone, 1, code), without, "{code:?}");
            assert_eq!(may_succeed_later(&all_go, 1, code), without, "{code:?}");
        }
    }

    #[test]
    fn the_phase_follows_from_the_row_and_the_number_of_pins() {
        let mut row = types::Peer { draining: true, removing: true, ..types::Peer::default() };
        row.set_state(State::Draining);
        assert_eq!(phase(Some(&row), 3, false), Phase::Reallocating);
        assert_eq!(phase(Some(&row), 3, true), Phase::Draining);
        assert_eq!(phase(Some(&row), 0, false), Phase::Drained);
        row.set_state(State::Removed);
        assert_eq!(phase(Some(&row), 3, false), Phase::Removed);
        assert_eq!(phase(Some(&types::Peer::default()), 3, false), Phase::Unspecified);
        assert_eq!(phase(None, 0, false), Phase::Unspecified);
    }
}
