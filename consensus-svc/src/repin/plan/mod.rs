//! The decisions of re-pinning, as pure functions. The caller passes in the peerset, the reports of monitors and the
//! time, and gets the commands to commit. A simulation tests these functions in virtual time.
//!
//! - [`away`] detects failed members, and creates the commands `PeerAway` and `PeerBack`.
//! - [`gate`] decides whether any pin may move now.
//! - [`moves`] decides whether a pin needs more copies, and creates the command that moves it.
//! - [`copies`] judges a pin by its complete copies, and decides whether a holder must be replaced.
//! - [`heirs`] gives the pins of a replaced peer to the one that has taken its place.
//! - [`settle`] decides when a former holder of a pin may delete its copy.
//! - [`balance`] chooses pins to move from full peers to emptier ones.
//! - [`shares`] computes how much each peer should hold, and [`sites`] whether a peer would spread a pin better.
//! - [`spread`] counts the badly spread pins.
//! - [`progress`] tells work that advances from work that has stalled.
//! - [`budget`] limits the rate of moves.

pub mod away;
pub mod balance;
pub mod budget;
pub mod copies;
pub mod gate;
pub mod heirs;
pub mod moves;
pub mod progress;
pub mod settle;
pub mod shares;
pub mod sites;
pub mod spread;
#[cfg(test)]
mod tests;
pub mod versions;
pub mod zones;

use std::collections::{BTreeMap, BTreeSet};

use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types;
use pinfold_proto::types::peer::State;

use crate::pinset::PeerTable;

/// Replicated setting: re-pinning is paused while this setting exists.
pub const PAUSED: &str = "repin.paused";
/// Replicated setting: maximum number of moves per second. Overrides the configuration.
pub const PINS_PER_SECOND: &str = "repin.pins_per_second";
/// Replicated setting: maximum number of bytes per second, or 0 for no limit. Overrides the configuration.
pub const BYTES_PER_SECOND: &str = "repin.bytes_per_second";
/// Replicated setting: "true" while the rebalancing that an operator requested is in progress.
pub const REBALANCE: &str = "repin.rebalance";
/// Replicated setting: the nodes that were away when an operator resumed re-pinning, as hexadecimal numbers separated
/// by commas.
pub const STOP_LIFTED: &str = "repin.stop_lifted";
/// Replicated setting: the peers that hold the pins of a migrated cluster, as peer IDs separated by commas. Pins do not
/// move until all of these peers have joined.
pub const AWAITED: &str = "repin.missing_holders";
/// Prefix of the replicated settings that put a node into maintenance. The node ID in hexadecimal follows. The value is
/// the Unix time at which the maintenance ends.
pub const MAINTENANCE: &str = "repin.maintenance.";

/// Whether the copies on a peer count, and whether the peer can get more pins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HolderState {
    /// The peer's copies count, and it may get more pins.
    Live,
    /// The peer has failed (`PeerAway` is committed), but may return with its copies.
    Away,
    /// The peer is running, but its IPFS node has been down for too long.
    IpfsDown,
    /// The peer is being drained, and keeps its copies until other peers have them.
    Draining,
    /// The peer was removed, was never a member, or failed while it was being drained. It is not expected to return.
    Gone,
}

impl HolderState {
    /// Whether the peer's copies count towards the minimum.
    pub fn counts(self) -> bool {
        match self {
            HolderState::Live => true,
            HolderState::Away | HolderState::IpfsDown | HolderState::Draining | HolderState::Gone => false,
        }
    }

    /// Whether the peer still has its copies, even if they do not count towards the minimum.
    pub fn has_copies(self) -> bool {
        match self {
            HolderState::Live | HolderState::IpfsDown | HolderState::Draining => true,
            HolderState::Away | HolderState::Gone => false,
        }
    }

    /// Whether the peer's pins must be moved to other peers, even if they have enough copies.
    pub fn leaves_for_good(self) -> bool {
        match self {
            HolderState::Draining | HolderState::Gone => true,
            HolderState::Live | HolderState::Away | HolderState::IpfsDown => false,
        }
    }
}

/// For every member except witnesses, whether its copies count and whether it can get more pins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holders {
    members: BTreeMap<PeerBytes, Member>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Member {
    state: HolderState,
    back_index: u64,
}

impl Holders {
    /// `ipfs_down` contains the peers whose IPFS nodes have been down for too long.
    pub fn new(peers: &PeerTable, ipfs_down: &BTreeSet<PeerBytes>) -> Holders {
        let member = |row: &types::Peer| {
            let state = match row.state() {
                State::Away if row.draining => HolderState::Gone,
                State::Away => HolderState::Away,
                State::Draining => HolderState::Draining,
                State::Removed => HolderState::Gone,
                State::Healthy if ipfs_down.contains(row.peer_id()) => HolderState::IpfsDown,
                State::Healthy => HolderState::Live,
            };
            (row.peer_id().clone(), Member { state, back_index: row.back_index })
        };
        Holders { members: peers.storing().map(member).collect() }
    }

    /// Treats these peers as away if they are no members.
    pub fn awaiting(mut self, peers: Vec<PeerBytes>) -> Holders {
        for peer in peers {
            self.members.entry(peer).or_insert(Member { state: HolderState::Away, back_index: 0 });
        }
        self
    }

    pub fn state_of(&self, peer: &PeerBytes) -> HolderState {
        self.members.get(peer).map_or(HolderState::Gone, |member| member.state)
    }

    /// Whether the peer was marked as away, and has returned since the pin was last changed.
    pub fn has_returned(&self, peer: &PeerBytes, pin: &types::Pin) -> bool {
        self.members
            .get(peer)
            .is_some_and(|member| member.state == HolderState::Live && member.back_index > pin.revision)
    }

    pub fn is_member(&self, peer: &PeerBytes) -> bool {
        self.members.contains_key(peer)
    }

    /// Returns the members whose copies count. They can also get more pins.
    pub fn live(&self) -> impl Iterator<Item = &PeerBytes> {
        self.members.iter().filter(|(_, member)| member.state.counts()).map(|(peer, _)| peer)
    }

    /// Returns the members that cannot get pins now.
    pub fn unavailable(&self) -> Vec<PeerBytes> {
        self.members.iter().filter(|(_, member)| !member.state.counts()).map(|(peer, _)| peer.clone()).collect()
    }
}

/// Returns the minimum and maximum number of copies of a pin. `None` if every peer holds the pin.
pub fn factors(pin: &types::Pin) -> Option<(usize, usize)> {
    let options = pin.options.as_ref()?;
    match (usize::try_from(options.replication_factor_min), usize::try_from(options.replication_factor_max)) {
        (Ok(min), Ok(max)) if min > 0 => Some((min, max.max(min))),
        _ => None,
    }
}
