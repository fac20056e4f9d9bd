//! The outcomes of commands, and the format in which they are stored.

use std::sync::Arc;

use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::{self, item_outcome::Result as Stored};
use pinfold_proto::types;

/// Why a pin was not changed. The coordinator then decides again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stale {
    /// The pin has changed since it was read.
    Moved,
    /// A newly allocated peer cannot take pins, because it is away, draining, removed or unknown.
    Peer,
}

/// Why a command was refused. Unless stated otherwise, a retry does not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    NotAMember,
    NodeRemoved,
    LastPeer,
    AlreadyFounded,
    /// The removal was cancelled.
    NotRemoving,
    /// The peer is no longer pending: it has switched to this cluster in the meantime, or was admitted again.
    NotPending,
    /// The users or tokens have changed since they were read. The leader then decides again.
    AccountsChanged,
    /// The name has changed since it was read.
    NameChanged,
    /// A reservation has changed since it was read.
    ReservationChanged,
    /// The release of this peer lacks features that the cluster uses.
    TooOld,
    /// Some members have a lower minor wire version than the required one.
    OlderMembers,
}

/// The outcome of a command for one CID.
#[derive(Clone, Debug, PartialEq)]
pub enum ItemOutcome {
    /// The pin was written with this revision.
    Written(u64),
    /// The pin was removed. Contains its last version.
    Removed(Arc<types::Pin>),
    /// There was no pin to remove.
    Absent,
    Stale(Stale),
}

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// One outcome for each CID, in the command's order.
    Items(Vec<ItemOutcome>),
    /// The peer's row after the command.
    Peer(Box<types::Peer>),
    Done,
    Refused(Refusal),
}

impl Stale {
    fn stored(self) -> storage::Stale {
        match self {
            Stale::Moved => storage::Stale::Moved,
            Stale::Peer => storage::Stale::Peer,
        }
    }
}

impl ItemOutcome {
    pub(super) fn to_stored(&self, cid: &CidBytes) -> storage::ItemOutcome {
        let result = match self {
            ItemOutcome::Written(revision) => Stored::Written(*revision),
            ItemOutcome::Removed(pin) => Stored::Removed(pin.as_ref().clone()),
            ItemOutcome::Absent => Stored::Absent(true),
            ItemOutcome::Stale(stale) => Stored::Stale(stale.stored() as i32),
        };
        storage::ItemOutcome { cid: cid.to_vec(), result: Some(result) }
    }

    pub(super) fn from_stored(item: &storage::ItemOutcome) -> Option<ItemOutcome> {
        match item.result.as_ref()? {
            Stored::Written(revision) => Some(ItemOutcome::Written(*revision)),
            Stored::Removed(pin) => Some(ItemOutcome::Removed(Arc::new(pin.clone()))),
            Stored::Absent(_) => Some(ItemOutcome::Absent),
            Stored::Stale(stale) => match storage::Stale::try_from(*stale).ok()? {
                storage::Stale::Moved => Some(ItemOutcome::Stale(Stale::Moved)),
                storage::Stale::Peer => Some(ItemOutcome::Stale(Stale::Peer)),
                storage::Stale::Unspecified => None,
            },
        }
    }
}
