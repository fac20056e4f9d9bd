//! Limits the number of concurrent operations: each one needs a slot to start. A pin attempt keeps its slot only while
//! blocks arrive, so that CIDs that nobody provides do not delay others. While long transfers hold all slots, pins that
//! need no long transfer get extra ones.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use pinfold_proto::ids::CidBytes;

use super::Latency;
use super::limit::ConcurrencyLimit;
use crate::tracker::plan::item::Operation;

/// Maximum number of concurrent unpin operations. A few are enough to hide the latency of the node.
pub const MAX_UNPINS: usize = 4;
/// Maximum number of pin attempts that run without a concurrency slot.
pub const MAX_WITHOUT_SLOT: usize = 256;
/// Number of extra slots for quick pins.
pub const EXTRA_SLOTS: usize = 2;

pub struct Slots {
    pin_limit: ConcurrencyLimit,
    /// CIDs of the operations that have a concurrency slot.
    pins: HashSet<CidBytes>,
    unpins: HashSet<CidBytes>,
    extra: HashSet<CidBytes>,
    /// Pin attempts that receive no blocks, longest wait first.
    stalled: VecDeque<CidBytes>,
    /// Pin attempts that receive blocks again, but have no concurrency slot yet.
    continued: VecDeque<CidBytes>,
}

impl Slots {
    pub fn new(concurrent_pins: usize) -> Slots {
        Slots {
            pin_limit: ConcurrencyLimit::new(concurrent_pins),
            pins: HashSet::new(),
            unpins: HashSet::new(),
            extra: HashSet::new(),
            stalled: VecDeque::new(),
            continued: VecDeque::new(),
        }
    }

    pub fn pin_limit(&self) -> usize {
        self.pin_limit.current()
    }

    pub fn without_slot(&self) -> usize {
        self.stalled.len() + self.continued.len()
    }

    /// Changes the maximum number of concurrent pins, depending on how fast the node has answered a short request.
    pub fn observe(&mut self, latency: Latency, now: Duration) {
        self.pin_limit.observe(latency, now);
    }

    /// Changes the maximum number of concurrent pins after a pin was completed.
    pub fn observe_pin(&mut self, took: Duration) {
        self.pin_limit.observe_pin(took);
    }

    pub fn is_free(&self, operation: Operation) -> bool {
        match operation {
            Operation::Pin => self.pins.len() < self.pin_limit.current(),
            Operation::Unpin => self.unpins.len() < MAX_UNPINS,
        }
    }

    pub fn take(&mut self, operation: Operation, cid: CidBytes) {
        match operation {
            Operation::Pin => self.pins.insert(cid),
            Operation::Unpin => self.unpins.insert(cid),
        };
    }

    pub fn is_extra_free(&self) -> bool {
        self.extra.len() < EXTRA_SLOTS
    }

    pub fn take_extra(&mut self, cid: CidBytes) {
        self.extra.insert(cid);
    }

    /// Frees the concurrency slot of a pin attempt that receives no blocks. If too many attempts now run without a
    /// slot, returns the CID of the attempt that must end.
    pub fn stalled(&mut self, cid: CidBytes) -> Option<CidBytes> {
        self.release(&cid);
        self.stalled.push_back(cid);
        if self.without_slot() > MAX_WITHOUT_SLOT { self.stalled.pop_front() } else { None }
    }

    /// Records that a stalled attempt receives blocks again. The attempt continues even if no slot is free, because the
    /// node does not stop fetching.
    pub fn continued(&mut self, cid: &CidBytes) {
        if let Some(position) = self.stalled.iter().position(|stalled| stalled == cid) {
            self.continued.extend(self.stalled.remove(position));
        }
    }

    /// Gives a concurrency slot to an attempt that receives blocks again. Returns false if there is no such attempt.
    pub fn give_back(&mut self) -> bool {
        let Some(cid) = self.continued.pop_front() else { return false };
        self.pins.insert(cid)
    }

    /// Frees the concurrency slot of an operation. Must be called when the operation has ended.
    pub fn release(&mut self, cid: &CidBytes) {
        if !self.pins.remove(cid) && !self.unpins.remove(cid) && !self.extra.remove(cid) {
            self.stalled.retain(|known| known != cid);
            self.continued.retain(|known| known != cid);
        }
    }
}
