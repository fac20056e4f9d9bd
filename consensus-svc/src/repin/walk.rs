//! Reads the pins of several peers page by page, each pin once.

use std::collections::BTreeSet;

use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types;

use crate::store::{self, State};

/// Number of pins read at once.
pub const PAGE: usize = 500;

/// Why a pin names a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The pin is allocated to the peer.
    Allocated,
    /// The peer is a former holder of the pin.
    Leaving,
}

#[derive(Debug)]
pub struct PinWalk {
    peers: BTreeSet<PeerBytes>,
    relation: Relation,
    /// The current peer, and the row of its last pin that was read. `None`: all peers have been read.
    peer: Option<PeerBytes>,
    after: i64,
}

impl PinWalk {
    pub fn new(peers: impl IntoIterator<Item = PeerBytes>, relation: Relation) -> PinWalk {
        let peers: BTreeSet<PeerBytes> = peers.into_iter().collect();
        PinWalk { peer: peers.first().cloned(), peers, relation, after: 0 }
    }

    /// Starts again with the first peer.
    pub fn restart(&mut self) {
        self.peer = self.peers.first().cloned();
        self.after = 0;
    }

    /// Reads the next page, which may be empty. `None`: all pins have been read.
    pub async fn next(&mut self, state: &State) -> store::Result<Option<Vec<types::Pin>>> {
        let Some(peer) = self.peer.clone() else { return Ok(None) };
        let page = match self.relation {
            Relation::Allocated => state.allocated_to(&peer, self.after, PAGE).await?,
            Relation::Leaving => state.leaving(&peer, self.after, PAGE).await?,
        };
        match page.last() {
            Some(last) if page.len() == PAGE => self.after = last.row,
            Some(_) | None => {
                let rest = (std::ops::Bound::Excluded(&peer), std::ops::Bound::Unbounded);
                self.peer = self.peers.range::<PeerBytes, _>(rest).next().cloned();
                self.after = 0;
            }
        }
        // The same pin is read once for each of its peers. Return it only the first time.
        let is_first = |pin: &types::Pin| {
            let named = match self.relation {
                Relation::Allocated => &pin.allocations,
                Relation::Leaving => &pin.leaving,
            };
            named.iter().find(|named| self.peers.contains(PeerBytes::of(named))) == Some(&peer)
        };
        Ok(Some(page.into_iter().map(|held| held.pin).filter(is_first).collect()))
    }
}
