//! The replicated peerset, with one row per Raft node. The rows of removed nodes stay forever, so that their node IDs
//! are never reused. This module contains only pure functions.

use std::collections::{BTreeMap, BTreeSet};

use pinfold_common::ids::{peer_from_bytes, shorten};
use pinfold_common::model::spread;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::peer::State;
use pinfold_proto::{storage, types};

use super::{Halt, Outcome, Refusal, View};

/// This bit is set in the node IDs of peers that have joined an existing cluster. It is clear in those of the founders,
/// the cluster's first members.
pub const JOINER_BIT: u64 = 1 << 63;

/// The rows of the peerset, by node ID.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PeerTable {
    pub rows: BTreeMap<u64, types::Peer>,
    /// Log index of the last change.
    pub index: u64,
}

/// The name of the machine on which a member runs.
pub fn machine_of(row: &types::Peer) -> &str {
    spread::machine(&row.machine, row.addresses.as_ref().map_or("", |addresses| &addresses.consensus))
}

impl PeerTable {
    /// Returns the row of a member. A peer may have several rows, but all others belong to removed nodes.
    pub fn member(&self, peer_id: &PeerBytes) -> Option<&types::Peer> {
        self.members().find(|row| row.peer_id() == peer_id)
    }

    /// The rows of all members, ordered by node ID.
    pub fn members(&self) -> impl Iterator<Item = &types::Peer> {
        self.rows.values().filter(|row| row.state() != State::Removed)
    }

    /// The rows of the members that are not witnesses.
    pub fn storing(&self) -> impl Iterator<Item = &types::Peer> {
        self.members().filter(|row| !row.witness)
    }

    pub fn node(&self, node_id: u64) -> Option<&types::Peer> {
        self.rows.get(&node_id)
    }

    pub fn is_removed(&self, node_id: u64) -> bool {
        self.node(node_id).is_some_and(|row| row.state() == State::Removed)
    }

    /// Whether the peer was a member and was removed.
    pub fn was_removed(&self, peer_id: &PeerBytes) -> bool {
        self.member(peer_id).is_none() && self.rows.values().any(|row| row.peer_id() == peer_id)
    }

    /// Returns the name of a peer for messages, or its ID if it has no name.
    pub fn name(&self, peer_id: &PeerBytes) -> String {
        match self.member(peer_id) {
            Some(row) if !row.name.is_empty() => shorten(&row.name),
            Some(_) | None => peer_from_bytes(peer_id).map_or_else(|_| "unknown".to_owned(), |peer| peer.to_string()),
        }
    }

    /// Whether new pins may be allocated to the peer.
    pub fn can_take(&self, peer_id: &PeerBytes) -> bool {
        self.member(peer_id).is_some_and(|row| match row.state() {
            State::Healthy => !row.witness,
            State::Away | State::Draining | State::Removed => false,
        })
    }

    pub fn to_set(&self, cluster_id: &[u8], lineage: u64) -> types::PeerSet {
        let mut peers: Vec<types::Peer> = self.members().cloned().collect();
        peers.sort_by(|left, right| left.peer_id.cmp(&right.peer_id));
        let removed = self.rows.values().filter(|row| row.state() == State::Removed).cloned().collect();
        types::PeerSet { cluster_id: cluster_id.to_vec(), lineage, index: self.index, peers, removed }
    }
}

/// Writes a row, unless it is unchanged.
fn write(view: &mut View, index: u64, row: types::Peer) {
    if view.peers.rows.get(&row.node_id) == Some(&row) {
        return;
    }
    view.peers.index = index;
    view.dirty.peers.insert(row.node_id);
    view.peers.rows.insert(row.node_id, row);
}

/// Finds the row of a member. If `node_id` is 0, finds the row of the peer's current node.
fn find(view: &View, peer_id: &PeerBytes, node_id: u64) -> Result<types::Peer, Refusal> {
    let row = match node_id {
        0 => view.peers.member(peer_id),
        id => view.peers.node(id).filter(|row| row.peer_id() == peer_id),
    };
    match row {
        None => Err(Refusal::NotAMember),
        Some(row) if row.state() == State::Removed => Err(Refusal::NodeRemoved),
        Some(row) => Ok(row.clone()),
    }
}

/// Adds a row for a new member, or updates what an existing member announces about itself.
pub(super) fn join(view: &mut View, index: u64, join: &storage::PeerJoin) -> Result<Outcome, Halt> {
    let announced = join.peer.as_ref().ok_or(Halt::Malformed { index, what: "a join without a peer" })?;
    let existing = match find(view, announced.peer_id(), announced.node_id) {
        Ok(row) => Some(row),
        Err(Refusal::NotAMember) if announced.node_id == 0 => None,
        Err(refusal) => return Ok(Outcome::Refused(refusal)),
    };
    let mut row = existing.unwrap_or_else(|| types::Peer {
        peer_id: announced.peer_id.clone(),
        node_id: index | JOINER_BIT,
        joined_index: index,
        witness: announced.witness,
        ..types::Peer::default()
    });
    row.name = announced.name.clone();
    row.addresses = announced.addresses.clone();
    row.multiaddresses = announced.multiaddresses.clone();
    row.version = announced.version.clone();
    row.wire_version = announced.wire_version.clone();
    row.machine = announced.machine.clone();
    // A peer that does not know its node ID has not saved its membership yet, so it is pending.
    row.pending_since = if announced.node_id == 0 { index } else { 0 };
    write(view, index, row.clone());
    Ok(Outcome::Peer(Box::new(row)))
}

/// Changes the row of a member.
fn update_member(
    view: &mut View,
    index: u64,
    peer_id: &PeerBytes,
    node_id: u64,
    change: impl FnOnce(&mut types::Peer),
) -> Outcome {
    let mut row = match find(view, peer_id, node_id) {
        Ok(row) => row,
        Err(refusal) => return Outcome::Refused(refusal),
    };
    change(&mut row);
    write(view, index, row.clone());
    Outcome::Peer(Box::new(row))
}

pub(super) fn away(view: &mut View, index: u64, away: &storage::PeerAway) -> Outcome {
    update_member(view, index, away.peer_id(), away.node_id, |row| row.set_state(State::Away))
}

pub(super) fn back(view: &mut View, index: u64, back: &storage::PeerBack) -> Outcome {
    update_member(view, index, back.peer_id(), back.node_id, |row| {
        if row.state() == State::Away {
            row.back_index = index;
        }
        row.set_state(state_when_present(row));
    })
}

/// Changes whether a peer is being drained or removed. The only way to cancel a removal is to end the draining. At
/// least one member must remain that stores content and is not being removed.
pub(super) fn drain(view: &mut View, index: u64, drain: &storage::Drain) -> Outcome {
    let stays = |row: &types::Peer| row.peer_id != drain.peer_id && !row.removing && !row.witness;
    if drain.draining && drain.removing && !view.peers.members().any(stays) && find(view, drain.peer_id(), 0).is_ok() {
        return Outcome::Refused(Refusal::LastPeer);
    }
    update_member(view, index, drain.peer_id(), 0, |row| {
        row.draining = drain.draining;
        row.removing = drain.draining && (drain.removing || row.removing);
        if row.state() != State::Away {
            row.set_state(state_when_present(row));
        }
    })
}

/// Returns the state that a member has unless it is away.
fn state_when_present(row: &types::Peer) -> State {
    if row.draining { State::Draining } else { State::Healthy }
}

pub(super) fn remove(view: &mut View, index: u64, remove: &storage::Remove) -> Outcome {
    // The last member cannot be removed, because the cluster would end with it.
    if view.peers.members().count() <= 1 && find(view, remove.peer_id(), remove.node_id).is_ok() {
        return Outcome::Refused(Refusal::LastPeer);
    }
    if remove.only_if_removing && find(view, remove.peer_id(), remove.node_id).is_ok_and(|row| !row.removing) {
        return Outcome::Refused(Refusal::NotRemoving);
    }
    let is_pending = |row: types::Peer| row.pending_since == remove.pending_since;
    if remove.pending_since != 0 && !find(view, remove.peer_id(), remove.node_id).is_ok_and(is_pending) {
        return Outcome::Refused(Refusal::NotPending);
    }
    update_member(view, index, remove.peer_id(), remove.node_id, |row| {
        row.set_state(State::Removed);
        row.voter = false;
        row.draining = false;
        row.removing = false;
        // Delete the addresses, so that no other peer contacts the removed one.
        row.addresses = None;
        row.multiaddresses.clear();
    })
}

pub(super) fn found(view: &mut View, index: u64, found: &storage::Found) -> Outcome {
    if !view.cluster_id.is_empty() {
        return Outcome::Refused(Refusal::AlreadyFounded);
    }
    view.cluster_id = found.cluster_id.clone();
    view.lineage = 1;
    for founder in &found.founders {
        let mut row = founder.clone();
        row.set_state(State::Healthy);
        row.voter = true;
        row.joined_index = index;
        write(view, index, row);
    }
    Outcome::Done
}

pub(super) fn set_voters(view: &mut View, index: u64, voters: &BTreeSet<u64>) {
    let changed: Vec<types::Peer> = view
        .peers
        .members()
        .filter(|row| row.voter != voters.contains(&row.node_id))
        .map(|row| types::Peer { voter: voters.contains(&row.node_id), ..row.clone() })
        .collect();
    for row in changed {
        write(view, index, row);
    }
}
