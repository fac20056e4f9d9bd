//! The rows of the tracker's table. There is one row for each CID that is in the pinset or still pinned by this peer.

use ipfs_unixfs::is_leaf;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::Exposure;
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::privacy;
use pinfold_common::model::requests::{is_direct, keeps_root};
use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types::{self, Reason};
use prost::Message as _;

/// The statuses of pins that the node has not finished.
pub const UNFINISHED: u32 =
    TrackerStatus::PinQueued.bit() | TrackerStatus::PinError.bit() | TrackerStatus::UnexpectedlyUnpinned.bit();

/// What this peer must do with a CID, according to the pinset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignment {
    /// The CID is not in the pinset. Its row is deleted once the node has unpinned it.
    Removed,
    /// This peer must have a copy.
    Local,
    /// The pin was moved to other peers, or this peer has received its upload. This peer needs a copy until the other
    /// peers have theirs.
    Leaving,
    /// Other peers hold the copies, and this peer needs none.
    Remote,
    /// A meta pin. It describes a sharded upload, and no IPFS node pins it.
    Meta,
}

/// A change to make on the IPFS node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Pin,
    Unpin,
}

/// Who created the pin on the IPFS node. Only pins that belong to the cluster (`Claimed` or `Inherited`) are unpinned
/// automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// This peer has neither pinned the CID nor found it pinned.
    Unknown,
    /// This peer created the pin. This value is stored before `pin/add` is called, so it survives a crash.
    Claimed,
    /// The CID was already pinned on the node when this peer wanted to pin it.
    Foreign,
    /// The owner is unknown, because the folder `tracker/` was lost or the IPFS node was replaced, or the pinset has
    /// lost a request for this pin. The CID is unpinned only with an operator's approval.
    Adopted,
    /// An earlier peer created the pin: IPFS Cluster before a migration, or the peer whose data disk this one has adopted.
    /// The ownership becomes `Claimed` when the node has confirmed the pin.
    Inherited,
    /// Somebody else had pinned the CID directly, and this peer has made the pin recursive. Unpinning makes it direct
    /// again.
    Widened,
}

/// Why an unpin operation is on hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldReason {
    /// A full comparison with the pinset is still running.
    Comparing,
    /// The mass-unpin guard requires an operator's approval.
    Guarded,
    /// The pin may belong to somebody else, or may be the only copy, so an operator must decide.
    Adopted,
}

/// The amount of data that the last pin attempt has fetched, as shown in the status of the pin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fetched {
    pub blocks: u64,
    /// Number of bytes; 0 if the node does not report it.
    pub bytes: u64,
    /// Unix time at which the last block arrived; `None` if no block has arrived.
    pub last_block_ms: Option<i64>,
}

/// A row of the tracker's table.
#[derive(Clone, Debug, PartialEq)]
pub struct Item {
    /// Primary key; 0 before the row is stored.
    pub id: i64,
    pub cid: CidBytes,
    /// Log index of the last change of this CID in the pinset.
    pub revision: u64,
    pub assignment: Assignment,
    pub status: TrackerStatus,
    /// The operation that remains to be done on the IPFS node.
    pub pending: Option<Operation>,
    pub ownership: Ownership,
    pub hold: Option<HoldReason>,
    pub mode: PinMode,
    /// Whether this pin is recent and has not failed often. Such pins are started before others.
    pub priority: bool,
    /// Unix time of the next attempt; `None` if no attempt is scheduled.
    pub next_try_ms: Option<i64>,
    pub attempts: u32,
    pub reason: Reason,
    pub error: String,
    pub fetched: Fetched,
    /// Unix time at which the state of the pin last changed.
    pub changed_ms: i64,
    /// The pin as stored in the pinset: an encoded `types::Pin`.
    pub pin: Vec<u8>,
}

impl Item {
    /// The embedded node itself keeps what such a pin is charged for.
    pub fn is_over_quota(&self) -> bool {
        self.reason == Reason::OverQuota
    }

    /// Whether the pinset lacks the CID, and its unpin is on hold.
    pub fn is_held_removal(&self) -> bool {
        self.hold.is_some() && self.assignment == Assignment::Removed
    }

    /// Whether this peer is no holder of a recursive pin, but keeps its root block.
    pub fn keeps_only_root(&self) -> bool {
        self.mode == PinMode::Direct
            && self.assignment == Assignment::Local
            && types::Pin::decode(self.pin.as_slice()).is_ok_and(|pin| !is_direct(pin.max_depth))
    }

    /// Whether all requests in the pinset expire.
    pub fn expires(&self) -> bool {
        let options = types::Pin::decode(self.pin.as_slice()).ok().and_then(|pin| pin.options);
        options.is_some_and(|options| options.expire_at_seconds > 0)
    }

    /// Whether all requests in the pinset are direct.
    pub fn has_direct_pin(&self) -> bool {
        self.mode == PinMode::Direct
            && types::Pin::decode(self.pin.as_slice()).is_ok_and(|pin| is_direct(pin.max_depth))
    }

    pub fn exposure(&self) -> Exposure {
        types::Pin::decode(self.pin.as_slice()).map_or(Exposure::Nothing, |pin| privacy::exposure(&pin))
    }

    /// The mode in which strangers get the pin. `None` if it is private.
    pub fn public_mode(&self) -> Option<PinMode> {
        self.exposure().public_mode(self.mode)
    }

    /// Whether the content is a single block, which needs no long transfer.
    pub fn is_one_block(&self) -> bool {
        self.mode == PinMode::Direct || cid_from_bytes(&self.cid).is_ok_and(|cid| is_leaf(&cid))
    }

    /// Whether this peer has a copy that counts.
    pub fn is_complete(&self) -> bool {
        self.status == TrackerStatus::Pinned && self.pending.is_none()
    }

    /// Whether the copy waits for a repair. This stays true until the repair has succeeded, whatever makes it fail.
    pub fn is_damaged(&self) -> bool {
        self.pending == Some(Operation::Pin) && self.reason == Reason::Damaged
    }
}

/// The parts of a pinset entry that matter to the tracker.
#[derive(Clone, Debug, PartialEq)]
pub struct PinsetEntry {
    pub cid: CidBytes,
    pub revision: u64,
    pub assignment: Assignment,
    pub mode: PinMode,
    /// Unix time at which the pin was created. Recent pins have priority.
    pub created_s: i64,
    pub pin: Vec<u8>,
}

impl PinsetEntry {
    /// Like [`PinsetEntry::of`], for a peer that may be a witness.
    pub fn for_role(pin: &types::Pin, own: &PeerBytes, is_witness: bool) -> PinsetEntry {
        let mut entry = PinsetEntry::of(pin, own);
        if is_witness && entry.assignment == Assignment::Local && pin.allocations.is_empty() {
            entry.assignment = Assignment::Remote;
        }
        entry
    }

    /// Extracts the entry from `pin`, for the peer with the ID `own`.
    pub fn of(pin: &types::Pin, own: &PeerBytes) -> PinsetEntry {
        let everywhere = pin
            .options
            .as_ref()
            .is_some_and(|options| options.replication_factor_min == -1 && options.replication_factor_max == -1);
        let names = |list: &[PeerBytes]| list.iter().any(|peer| peer == own);
        let assignment = if pin.r#type == types::PinType::Meta as i32 {
            Assignment::Meta
        } else if everywhere || names(pin.allocations()) {
            Assignment::Local
        } else if names(pin.leaving()) {
            Assignment::Leaving
        } else {
            Assignment::Remote
        };
        let keeps_only_root = assignment == Assignment::Remote && keeps_root(pin, own);
        PinsetEntry {
            cid: pin.cid().clone(),
            revision: pin.revision,
            assignment: if keeps_only_root { Assignment::Local } else { assignment },
            mode: if keeps_only_root { PinMode::Direct } else { PinMode::of_depth(pin.max_depth) },
            created_s: pin.timestamp.as_ref().map_or(0, |time| time.seconds),
            // These fields change without a new revision, and must not disturb a running attempt.
            pin: if pin.stored || pin.size_bytes > 0 || pin.measured {
                types::Pin { stored: false, size_bytes: 0, measured: false, ..pin.clone() }.encode_to_vec()
            } else {
                pin.encode_to_vec()
            },
        }
    }
}

/// The priority class of a pending operation. Each class gets a share of the concurrent operations, so that no class
/// can starve the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PriorityClass {
    /// Recent pins that have not been tried yet.
    New,
    /// Recent pins that have failed a few times. They are separate from `New`, so that a new pin does not wait behind
    /// CIDs that nobody provides.
    EarlyRetry,
    /// Older pins that are new to this peer, usually because another peer has left.
    Repin,
    /// Pins that have failed often, or that are old and have failed.
    LateRetry,
    Unpin,
}

impl PriorityClass {
    pub fn of(item: &Item) -> PriorityClass {
        match (item.pending, item.priority) {
            (Some(Operation::Unpin), _) => PriorityClass::Unpin,
            (Some(Operation::Pin) | None, true) if item.attempts > 0 => PriorityClass::EarlyRetry,
            (Some(Operation::Pin) | None, true) => PriorityClass::New,
            (Some(Operation::Pin) | None, false) if item.attempts > 0 => PriorityClass::LateRetry,
            (Some(Operation::Pin) | None, false) => PriorityClass::Repin,
        }
    }
}

/// A changed row, as reported to the scheduler.
#[derive(Clone, Debug, PartialEq)]
pub struct ChangedRow {
    pub cid: CidBytes,
    pub revision: u64,
    pub assignment: Assignment,
    pub pending: Option<Operation>,
    pub status: TrackerStatus,
    pub mode: PinMode,
    pub is_scheduled: bool,
}

impl ChangedRow {
    pub fn of(item: &Item) -> ChangedRow {
        ChangedRow {
            cid: item.cid.clone(),
            revision: item.revision,
            assignment: item.assignment,
            pending: item.pending,
            status: item.status,
            mode: item.mode,
            is_scheduled: item.next_try_ms.is_some(),
        }
    }
}
