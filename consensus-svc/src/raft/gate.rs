//! Decides whether to process a message from another node.
//!
//! Everyone who has the cluster secret can open a connection, and the certificate proves only the peer ID. The sender
//! must also be a node of this cluster. If it joined while this node was offline, it must prove that it was admitted.

use std::collections::HashMap;

use parking_lot::Mutex;
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::consensus as wire;
use pinfold_proto::storage::Introduction;
use tokio::sync::watch;

use super::contact::Contacts;
use super::proof::{self, Signer};
use super::status::RaftStatus;
use super::types::{Vote, vote_from_proto};
use super::votes;
use crate::store::State;

/// Maximum number of nodes in [`Gate::proven`].
const MAX_PROVEN: usize = 256;

pub struct Gate {
    pub state: State,
    pub status: watch::Receiver<RaftStatus>,
    pub contacts: Contacts,
    pub cluster_id: Vec<u8>,
    pub own: u64,
    pub introduction: Introduction,
    /// Nodes that have proved their admission, because this node has not received the log entry about it yet.
    pub proven: Mutex<HashMap<u64, Proven>>,
}

/// A node that has proved its admission.
pub struct Proven {
    peer: PeerId,
    /// The member that confirms the node's admission. If this member is removed, the proof is no longer valid.
    vouched_by: u64,
}

impl Gate {
    /// Checks whether to process a message, and returns the node that sent it.
    pub fn admit(&self, peer: PeerId, target: Option<&wire::Target>) -> Result<u64> {
        let target = target.ok_or_else(|| missing("target"))?;
        if target.cluster_id != self.cluster_id {
            return Err(Error::new(Code::Incompatible, "the message belongs to another cluster"));
        }
        if target.to != self.own {
            let to = target.to;
            let own = self.own;
            return Err(Error::rejected(format!("the message is for node {to:x}, but this is node {own:x}")));
        }
        let from = target.from;
        if self.state.facts().peers.is_removed(from) {
            return Err(Error::new(Code::Removed, format!("node {from:x} was removed from this cluster")));
        }
        match self.signer(from, &peer) {
            Signer::Member => {}
            Signer::Refused => {
                return Err(Error::new(
                    Code::PermissionDenied,
                    format!("node {from:x} does not belong to peer {peer}"),
                ));
            }
            Signer::Unknown => self.check_proof(from, peer, target)?,
        }
        self.contacts.heard(from);
        Ok(from)
    }

    /// Like [`Gate::admit`], for a message from a candidate or leader. Returns the vote in the message.
    pub fn admit_vote(
        &self,
        peer: PeerId,
        target: Option<&wire::Target>,
        vote: Option<&pinfold_proto::storage::Vote>,
    ) -> Result<Vote> {
        let from = self.admit(peer, target)?;
        let vote = vote_from_proto(vote.ok_or_else(|| missing("vote"))?);
        let status = self.status.borrow();
        votes::check_request(&status, status.term.max(self.introduction.term), from, &vote)?;
        Ok(vote)
    }

    /// Returns whether another node is a member. This node may know that from the peerset, from Raft's configuration,
    /// or from what it learned at its own admission.
    fn signer(&self, node_id: u64, peer: &PeerId) -> Signer {
        let facts = self.state.facts();
        if facts.peers.is_removed(node_id) {
            return Signer::Refused;
        }
        let bytes = peer.to_bytes();
        let in_peerset = facts.peers.node(node_id).map(|row| row.peer_id == bytes);
        let configured = || self.status.borrow().nodes.get(&node_id).map(|node| node.peer_id == *peer);
        let introduced = || {
            let is_recent = facts.peers.index < self.introduction.index;
            let known = self.introduction.members.iter().find(|known| is_recent && known.node_id == node_id);
            known.map(|known| known.peer_id == bytes)
        };
        match in_peerset.or_else(configured).or_else(introduced) {
            Some(true) => Signer::Member,
            Some(false) => Signer::Refused,
            None => Signer::Unknown,
        }
    }

    fn check_proof(&self, from: u64, peer: PeerId, target: &wire::Target) -> Result<()> {
        let is_proven =
            |proven: &Proven| proven.peer == peer && !self.state.facts().peers.is_removed(proven.vouched_by);
        if self.proven.lock().get(&from).is_some_and(is_proven) {
            return Ok(());
        }
        let vouched_by =
            proof::verify(&target.proof, &self.cluster_id, from, &peer, |node, signer| self.signer(node, signer))?;
        tracing::info!(node = from, %peer, vouched_by, "accepted the proof of a node that has joined recently");
        let mut proven = self.proven.lock();
        if proven.len() >= MAX_PROVEN {
            proven.clear();
        }
        proven.insert(from, Proven { peer, vouched_by });
        Ok(())
    }
}

pub fn missing(field: &str) -> Error {
    Error::invalid(format!("raft message: {field} is missing"))
}
