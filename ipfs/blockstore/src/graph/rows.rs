//! The rows of the tables `blocks` and `nodes`, and the rules that connect their columns. Contains only pure functions.

use super::{LEAF_CODEC, NODES_PER_BLOCK, PURGED_AT};
use crate::key::Checksum;

/// The schema describes the columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockRow {
    pub size: Option<u64>,
    pub small: Option<i64>,
    pub place: Option<i64>,
    pub damage: Damage,
    pub checked_at: i64,
    pub holds: i64,
    pub released_at: i64,
    pub is_removed: bool,
    pub checksum: Option<Checksum>,
    pub is_private: bool,
    /// Whether `released_at` stems from something public. Any later upload changes `is_private`, even if it fails.
    pub was_public: bool,
}

impl Default for BlockRow {
    /// A block is private until something public leads to it.
    fn default() -> BlockRow {
        BlockRow {
            size: None,
            small: None,
            place: None,
            damage: Damage::None,
            checked_at: 0,
            holds: 0,
            released_at: 0,
            is_removed: false,
            checksum: None,
            is_private: true,
            was_public: false,
        }
    }
}

/// Why a block does not count. The numbers are stored, and the SQL statements contain them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Damage {
    #[default]
    None = 0,
    /// It was wrong, unreadable or missing.
    Found = 1,
    /// Its disk has failed or is absent. It counts again when that disk is back.
    Away = 2,
}

/// The numbers are stored, and the SQL statements contain them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Absent or damaged.
    Lacking = 0,
    Unhashed = 1,
    Intact = 2,
    /// Its data is intact, but not valid in its codec.
    Invalid = 3,
}

/// What is known about the links of a node. The numbers are stored, and the SQL statements contain them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed {
    Unknown = 0,
    Known = 1,
    Invalid = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeRow {
    pub state: State,
    pub parsed: Parsed,
    pub refs: i64,
    pub is_needed: bool,
    pub lacks: i64,
    pub is_whole: bool,
    pub lease: Option<i64>,
    pub private_refs: i64,
    pub is_private: bool,
}

/// A change of a node that its neighbours must count. Each has a partial index of the nodes for which it is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Acquire,
    Release,
    Judge,
    /// A needed node becomes private or public.
    Privacy,
}

/// The sums over all blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub blocks: u64,
    pub bytes: u64,
    /// The part of `bytes` that is not in the database.
    pub file_bytes: u64,
    pub garbage_bytes: u64,
    /// Number of blocks with [`Damage::Found`].
    pub damaged: u64,
}

impl BlockRow {
    /// What the block adds to each of the [`Totals`], in their order.
    pub fn shares(&self) -> [i64; 5] {
        let bytes = self.size.unwrap_or(0).cast_signed();
        let file_bytes = if self.small.is_none() { bytes } else { 0 };
        let garbage_bytes = if self.holds == 0 { bytes } else { 0 };
        [self.size.is_some().into(), bytes, file_bytes, garbage_bytes, (self.damage == Damage::Found).into()]
    }

    /// Whether strangers may have got the block before a change, and perhaps must not get it now.
    pub fn is_withdrawn_since(&self, before: &BlockRow) -> bool {
        let is_released = self.holds == 0 && (before.holds > 0 || self.is_removed != before.is_removed);
        before.size.is_some() && !before.is_private && (self.is_private || self.size.is_none() || is_released)
    }

    pub fn state_of_node(&self, parsed: Parsed) -> State {
        match parsed {
            _ if self.size.is_none() || self.damage != Damage::None => State::Lacking,
            _ if self.checked_at == 0 => State::Unhashed,
            Parsed::Unknown => State::Unhashed,
            Parsed::Known => State::Intact,
            Parsed::Invalid => State::Invalid,
        }
    }

    /// One of its nodes has become needed. That ends a purge, and a time that lies after the Unix time `now`.
    pub fn acquire(&mut self, now: i64) {
        self.holds += 1;
        self.is_removed = false;
        self.released_at = self.released_at.min(now).max(0);
    }

    /// Takes over why and when a block that links to it has been released.
    pub fn inherit_release(&mut self, above: &BlockRow) {
        self.is_removed |= above.is_removed;
        if above.released_at >= self.released_at {
            self.was_public = above.was_public;
        }
        self.released_at = if above.released_at < 0 { PURGED_AT } else { self.released_at.max(above.released_at) };
    }
}

impl Parsed {
    /// What is known about the node with this ID before its block has been read.
    pub fn at_first(id: i64) -> Parsed {
        if id % NODES_PER_BLOCK == LEAF_CODEC { Parsed::Known } else { Parsed::Unknown }
    }
}

impl NodeRow {
    pub fn new(id: i64, block: &BlockRow) -> NodeRow {
        let state = block.state_of_node(Parsed::Unknown);
        NodeRow {
            state,
            parsed: Parsed::at_first(id),
            refs: 0,
            is_needed: false,
            lacks: 0,
            is_whole: false,
            lease: None,
            private_refs: 0,
            is_private: false,
        }
    }

    /// Counts a link to this node.
    pub fn count_ref(&mut self, is_private: bool, difference: i64) {
        self.refs += difference;
        if is_private {
            self.private_refs += difference;
        }
    }

    fn has_only_private_refs(&self) -> bool {
        self.private_refs == self.refs
    }

    pub fn is_due(&self, change: Change) -> bool {
        match change {
            Change::Acquire => self.refs > 0 && !self.is_needed,
            Change::Release => self.refs == 0 && self.is_needed,
            Change::Judge => self.is_whole != (self.state == State::Intact && self.lacks == 0),
            Change::Privacy => self.is_needed && self.refs > 0 && self.is_private != self.has_only_private_refs(),
        }
    }

    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Acquire | Change::Privacy => {
                self.is_needed = true;
                self.is_private = self.has_only_private_refs();
            }
            Change::Release => {
                self.is_needed = false;
                // Garbage must be hashed again before it can be part of a complete copy.
                if self.state == State::Intact {
                    self.state = State::Unhashed;
                }
            }
            Change::Judge => self.is_whole = !self.is_whole,
        }
    }
}
