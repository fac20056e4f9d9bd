//! Keeps track of running attempts and their progress, which is part of a pin's status. The scheduler's task adds and
//! removes attempts, and each attempt records its own progress.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use pinfold_proto::ids::CidBytes;
use tokio::sync::oneshot;

use crate::node::PinProgress;
use crate::tracker::plan::item::{Fetched, Operation};
use crate::tracker::store::{StatusChanges, now_ms};

#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    pub operation: Operation,
    pub started_ms: i64,
    pub fetched: Fetched,
}

/// Why an attempt must end early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The row has changed, so the result of the attempt is not needed.
    Cancelled,
    /// Too many attempts have stalled, so this attempt ends as failed.
    GivenUp,
}

struct Entry {
    attempt: Attempt,
    /// Channel that tells the attempt to stop; `None` once it was used.
    stop: Option<oneshot::Sender<StopReason>>,
}

struct Shared {
    /// Records each start and end of an attempt as a status change, because the status shows whether an attempt is
    /// running.
    changes: StatusChanges,
    attempts: Mutex<HashMap<CidBytes, Entry>>,
    pin_slots: AtomicUsize,
    without_slot: AtomicUsize,
}

/// Handle to the running attempts, shared by all clones.
#[derive(Clone)]
pub struct RunningAttempts(Arc<Shared>);

impl RunningAttempts {
    pub fn new(changes: StatusChanges) -> RunningAttempts {
        RunningAttempts(Arc::new(Shared {
            changes,
            attempts: Mutex::default(),
            pin_slots: AtomicUsize::default(),
            without_slot: AtomicUsize::default(),
        }))
    }

    /// Adds an attempt. The attempt must end when the returned receiver gets a reason.
    pub(super) fn add(&self, cid: CidBytes, operation: Operation) -> oneshot::Receiver<StopReason> {
        let attempt = Attempt { operation, started_ms: now_ms(), fetched: Fetched::default() };
        let (stop, stopped) = oneshot::channel();
        self.0.attempts.lock().insert(cid.clone(), Entry { attempt, stop: Some(stop) });
        self.0.changes.record([cid]);
        stopped
    }

    pub(super) fn remove(&self, cid: &CidBytes) {
        let removed = self.0.attempts.lock().remove(cid);
        self.0.changes.record(removed.map(|_| cid.clone()));
    }

    /// Tells an attempt to end early.
    pub(super) fn stop(&self, cid: &CidBytes, reason: StopReason) {
        let stop = self.0.attempts.lock().get_mut(cid).and_then(|entry| entry.stop.take());
        // Sending fails only if the attempt has just ended.
        let _ = stop.map(|stop| stop.send(reason));
    }

    /// Records the progress of an attempt, and returns the total amount of fetched data.
    pub(super) fn record(&self, cid: &CidBytes, progress: PinProgress) -> Fetched {
        let mut attempts = self.0.attempts.lock();
        let Some(entry) = attempts.get_mut(cid) else { return Fetched::default() };
        let fetched = &mut entry.attempt.fetched;
        if progress.blocks > fetched.blocks || progress.bytes > fetched.bytes {
            fetched.last_block_ms = Some(now_ms());
        }
        fetched.blocks = progress.blocks;
        fetched.bytes = progress.bytes;
        *fetched
    }

    pub(super) fn set_counts(&self, pin_slots: usize, without_slot: usize) {
        self.0.pin_slots.store(pin_slots, Ordering::Relaxed);
        self.0.without_slot.store(without_slot, Ordering::Relaxed);
    }

    /// Current maximum number of pins that may fetch blocks concurrently.
    pub fn pin_slots(&self) -> usize {
        self.0.pin_slots.load(Ordering::Relaxed)
    }

    /// Number of running pin attempts that do not count towards `pin_slots`: they receive no blocks, or receive blocks
    /// again but still wait for a slot.
    pub fn without_slot(&self) -> usize {
        self.0.without_slot.load(Ordering::Relaxed)
    }

    pub fn contains(&self, cid: &CidBytes) -> bool {
        self.0.attempts.lock().contains_key(cid)
    }

    /// Returns the running attempt of each CID, or `None` for CIDs without one.
    pub fn get<'a>(&self, cids: impl Iterator<Item = &'a CidBytes>) -> Vec<Option<Attempt>> {
        let attempts = self.0.attempts.lock();
        cids.map(|cid| attempts.get(cid).map(|entry| entry.attempt)).collect()
    }

    /// Returns the CIDs of all running attempts, sorted.
    pub fn cids(&self) -> Vec<CidBytes> {
        let mut cids: Vec<CidBytes> = self.0.attempts.lock().keys().cloned().collect();
        cids.sort_unstable();
        cids
    }

    pub fn count(&self, operation: Operation) -> usize {
        self.0.attempts.lock().values().filter(|entry| entry.attempt.operation == operation).count()
    }
}
