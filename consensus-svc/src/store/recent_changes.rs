//! Keeps the newest committed changes in memory, up to a limit. A client that follows the pinset and is only slightly
//! behind gets them from here, without a search in the log. The state's writer adds the changes of each commit. The
//! buffer is empty after a start.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use pinfold_proto::types;
use prost::Message as _;

use crate::pinset::Change;

/// Maximum number of buffered changes.
pub const MAX_CHANGES: usize = 100_000;
/// Maximum estimated size of the buffered changes.
pub const MAX_BYTES: usize = 4 << 20;
/// Estimated memory that a change needs in addition to its encoded bytes.
const OVERHEAD_BYTES: usize = 100;

/// A change in the buffer. Pins stay encoded, because decoded pins need four times as much memory.
enum BufferedChange {
    Put { index: u64, pin: Box<[u8]>, cause: Box<[u8]> },
    Removed { index: u64, cid: Box<[u8]> },
}

impl BufferedChange {
    fn new(change: &Change) -> BufferedChange {
        match change {
            Change::Put { index, pin, cause } => {
                BufferedChange::Put { index: *index, pin: pin.encode_to_vec().into(), cause: cause.as_slice().into() }
            }
            Change::Removed { index, cid } => BufferedChange::Removed { index: *index, cid: cid.as_slice().into() },
        }
    }

    fn change(&self) -> Change {
        match self {
            BufferedChange::Put { index, pin, cause } => {
                let pin = types::Pin::decode(pin.as_ref()).expect("encoded here");
                Change::Put { index: *index, pin: Arc::new(pin), cause: cause.to_vec() }
            }
            BufferedChange::Removed { index, cid } => Change::Removed { index: *index, cid: cid.as_ref().into() },
        }
    }

    fn index(&self) -> u64 {
        match self {
            BufferedChange::Put { index, .. } | BufferedChange::Removed { index, .. } => *index,
        }
    }

    fn size_bytes(&self) -> usize {
        let content = match self {
            BufferedChange::Put { pin, cause, .. } => pin.len() + cause.len(),
            BufferedChange::Removed { cid, .. } => cid.len(),
        };
        OVERHEAD_BYTES + content
    }
}

/// Contains every change with an index above `from` and up to `applied`.
pub struct RecentChanges(Mutex<Buffer>);

struct Buffer {
    changes: VecDeque<BufferedChange>,
    bytes: usize,
    from: u64,
    applied: u64,
    /// Index of the last log entry before the buffer was started. Later changes were all added to the buffer, but the
    /// oldest may have been removed since.
    started_at: u64,
    max_changes: usize,
    max_bytes: usize,
}

impl RecentChanges {
    /// Creates an empty buffer for the changes after log index `applied`.
    pub fn starting_at(applied: u64) -> RecentChanges {
        RecentChanges::bounded(applied, MAX_CHANGES, MAX_BYTES)
    }

    fn bounded(applied: u64, max_changes: usize, max_bytes: usize) -> RecentChanges {
        let buffer = Buffer {
            changes: VecDeque::new(),
            bytes: 0,
            from: applied,
            applied,
            started_at: applied,
            max_changes,
            max_bytes,
        };
        RecentChanges(Mutex::new(buffer))
    }

    /// Whether this process has applied all entries after `index` one by one, and none of them with a snapshot. The log
    /// then has these entries, unless they were purged.
    pub fn is_logged_since(&self, index: u64) -> bool {
        index >= self.0.lock().started_at
    }

    /// Returns changes with an index above `index`, and the index from which to continue. Changes of the same log entry
    /// stay together, so there may be more than `max`. Returns `None` if the buffer no longer has all changes after
    /// `index`.
    pub fn since(&self, index: u64, max: usize) -> Option<(Vec<Change>, u64)> {
        let buffer = self.0.lock();
        if index < buffer.from {
            return None;
        }
        let start = buffer.changes.partition_point(|buffered| buffered.index() <= index);
        let mut found: Vec<Change> = Vec::new();
        for buffered in buffer.changes.range(start..) {
            let last = found.last().map(Change::index);
            if found.len() >= max && last.is_some_and(|last| last != buffered.index()) {
                return Some((found, last.unwrap_or(index)));
            }
            found.push(buffered.change());
        }
        Some((found, buffer.applied.max(index)))
    }

    /// Adds the changes of all entries up to `applied`.
    pub(super) fn advance(&self, changes: Vec<Change>, applied: u64) {
        let changes: Vec<BufferedChange> = changes.iter().map(BufferedChange::new).collect();
        let mut buffer = self.0.lock();
        for buffered in changes {
            buffer.bytes += buffered.size_bytes();
            buffer.changes.push_back(buffered);
        }
        buffer.applied = applied;
        while buffer.changes.len() > buffer.max_changes || buffer.bytes > buffer.max_bytes {
            buffer.remove_oldest_entry();
        }
    }

    /// Clears the buffer, because a snapshot has replaced the state.
    pub(super) fn restart(&self, applied: u64) {
        let mut buffer = self.0.lock();
        buffer.changes.clear();
        buffer.bytes = 0;
        buffer.from = applied;
        buffer.applied = applied;
        buffer.started_at = applied;
    }
}

impl Buffer {
    /// Removes all changes of the oldest entry. They must be removed together, because a cursor cannot point between
    /// them.
    fn remove_oldest_entry(&mut self) {
        let Some(index) = self.changes.front().map(BufferedChange::index) else { return };
        while let Some(buffered) = self.changes.pop_front_if(|buffered| buffered.index() == index) {
            self.bytes -= buffered.size_bytes();
        }
        self.from = index;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn removed(index: u64, cid: u8) -> Change {
        Change::Removed { index, cid: vec![cid].into() }
    }

    fn indexes(changes: &[Change]) -> Vec<u64> {
        changes.iter().map(Change::index).collect()
    }

    /// A client that continues from the returned index misses no change and receives none twice.
    #[test]
    fn changes_of_one_entry_stay_together() {
        let recent = RecentChanges::starting_at(10);
        recent.advance(vec![removed(11, 1), removed(12, 2), removed(12, 3), removed(12, 4), removed(14, 5)], 15);
        let (first, index) = recent.since(10, 2).unwrap();
        assert_eq!((indexes(&first), index), (vec![11, 12, 12, 12], 12));
        let (rest, index) = recent.since(index, 2).unwrap();
        assert_eq!((indexes(&rest), index), (vec![14], 15));
        assert_eq!(recent.since(15, 2).unwrap(), (vec![], 15));
    }

    #[test]
    fn a_gap_in_the_changes_is_reported() {
        let recent = RecentChanges::bounded(10, 3, usize::MAX);
        assert!(recent.since(9, 10).is_none());
        recent.advance(vec![removed(11, 1), removed(11, 2), removed(12, 3), removed(13, 4)], 13);
        assert!(recent.since(10, 10).is_none(), "all changes of entry 11 were removed");
        assert_eq!(indexes(&recent.since(11, 10).unwrap().0), vec![12, 13]);
        assert!(recent.is_logged_since(10) && !recent.is_logged_since(9));
        recent.restart(40);
        assert!(recent.since(13, 10).is_none() && !recent.is_logged_since(13));
        assert_eq!(recent.since(40, 10).unwrap(), (vec![], 40));
        let small = RecentChanges::bounded(0, usize::MAX, 2 * OVERHEAD_BYTES);
        small.advance(vec![removed(1, 1), removed(2, 2)], 2);
        assert_eq!(indexes(&small.since(1, 10).unwrap().0), vec![2]);
    }
}
