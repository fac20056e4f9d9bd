//! Decides when rows are read from the tracker's table, and which pin and unpin operations run. [`Scheduler`] is a
//! state machine without I/O: [`Scheduler::handle`] takes an event, and [`Scheduler::actions`] returns what to do next.
//! The task in `queue` owns the scheduler and carries out the actions.
//!
//! The queue itself is stored in the table, so a restart loses nothing. Only a few hundred rows are in memory at a
//! time. A CID has at most one operation in flight. An operation is in flight from the read of its row until its result
//! is written.

mod limit;
mod ready_queues;
mod recent;
mod slots;

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use pinfold_proto::ids::CidBytes;

use self::ready_queues::{ReadyQueue, ReadyQueues};
use self::recent::RecentCids;
use self::slots::Slots;
use crate::tracker::plan::item::{ChangedRow, Fetched, Item, Operation, Ownership, PriorityClass};
use crate::tracker::plan::operation::{Outcome, record_progress};

/// If no pin has got a slot for this time, quick pins get extra ones.
pub const BLOCKED_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of quick pins that wait for an extra slot. The oldest ones wait for a normal slot.
const MAX_QUICK: usize = 1024;

/// Something that the scheduler must react to.
#[derive(Clone, Debug)]
pub enum Event {
    /// Whether pin and unpin operations may start now.
    Permitted {
        pins: bool,
        unpins: bool,
    },
    /// The latency of a short request to the node.
    Latency(Latency),
    /// Rows were added, or were changed by something other than an attempt.
    RowsChanged(Vec<ChangedRow>),
    /// The result of [`Action::Read`]; `None` if it failed.
    RowsRead(Operation, Option<Vec<Item>>),
    /// Results of [`Action::Prepare`].
    Prepared(Vec<Prepared>),
    /// An upload has stored the DAGs with these roots on this peer.
    Uploaded(Vec<CidBytes>),
    /// A pin attempt has received no blocks for some time.
    Stalled(CidBytes),
    /// A stalled pin attempt receives blocks again.
    Continued(CidBytes),
    AttemptEnded(EndedAttempt),
    /// The results of attempts were written.
    Written(Vec<Written>),
    Pause(PauseReason),
    Resume(PauseReason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Latency {
    Answered(Duration),
    TimedOut,
}

/// The result of preparing one pin.
#[derive(Clone, Debug)]
pub struct Prepared {
    pub cid: CidBytes,
    /// The item to attempt, with its updated ownership. `None` if no attempt may start now.
    pub ready: Option<Item>,
    /// The latency of the look-up, if the node was asked.
    pub latency: Option<Latency>,
}

#[derive(Clone, Debug)]
pub struct EndedAttempt {
    pub cid: CidBytes,
    /// The result of the attempt. `None` if the attempt was cancelled.
    pub outcome: Option<Outcome>,
    pub fetched: Fetched,
    pub took: Duration,
}

#[derive(Clone, Debug)]
pub struct Written {
    pub cid: CidBytes,
    /// Whether the result was discarded, because the row had changed.
    pub is_outdated: bool,
}

/// Why all operations are paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PauseReason {
    /// The pinset was replaced. Revisions cannot be compared until the full comparison has ended.
    PinsetReplaced,
    /// The IPFS node was replaced by another one. Before operations continue, the table must record that the pins on
    /// the new node may belong to others.
    NodeReplaced,
    /// The connector is shutting down.
    Shutdown,
}

/// Something that the scheduler's task must do. The task reports results as events.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Read(Operation, Read),
    /// Find out whether the node already has these pins, and record who owns them.
    Prepare(Vec<Item>),
    Start(Start),
    /// Write the results of attempts to the table.
    Write(Vec<(Item, Outcome)>),
    /// Stop preparing pins. The remaining pins are reported as not ready.
    CancelPreparation,
    /// Cancel an attempt, because its row has changed.
    Cancel(CidBytes),
    /// End an attempt as failed, because too many have stalled.
    GiveUp(CidBytes),
    /// Remove an ended attempt from the list of running attempts.
    Forget(CidBytes),
}

/// Which rows to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read {
    /// Due rows of one class that follow a position, earliest first.
    Due { class: PriorityClass, after: Position, limit: usize },
    /// Due rows of the class `New`, latest first.
    Newest { limit: usize },
}

/// The position of a row in its class: the time of its next attempt, and its row ID.
pub type Position = (i64, i64);

#[derive(Clone, Debug, PartialEq)]
pub struct Start {
    pub item: Item,
    pub operation: Operation,
    /// Whether an earlier call was cancelled and may still have taken effect on the node.
    pub is_uncertain: bool,
}

/// How far an operation has progressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Finding out who owns the pin, if that is not recorded yet.
    Preparing {
        /// Whether the row has changed in the meantime, so that it must be read again.
        is_outdated: bool,
    },
    /// Waiting for a slot.
    Ready,
    Running,
    /// Writing the result to the table.
    Writing,
}

struct InFlight {
    item: Item,
    queue: ReadyQueue,
    operation: Operation,
    phase: Phase,
}

pub struct Scheduler {
    in_flight: HashMap<CidBytes, InFlight>,
    queues: ReadyQueues,
    slots: Slots,
    pins_permitted: bool,
    unpins_permitted: bool,
    /// Whether the next free concurrency slot is for a new pin. Otherwise, it is for a stalled attempt that receives
    /// blocks again.
    is_turn_of_new: bool,
    paused: HashSet<PauseReason>,
    /// CIDs for which the last call to the node was cancelled and may still take effect.
    uncertain: RecentCids,
    /// The roots of recent uploads to this peer.
    uploaded: RecentCids,
    /// Pins that need no long transfer, oldest first. Some of them may have started since.
    quick: VecDeque<CidBytes>,
    /// When a pin last got a normal slot.
    slot_given_at: Duration,
    results: Vec<(Item, Outcome)>,
    actions: Vec<Action>,
}

impl Scheduler {
    pub fn new(concurrent_pins: usize) -> Scheduler {
        Scheduler {
            in_flight: HashMap::new(),
            queues: ReadyQueues::new(concurrent_pins),
            slots: Slots::new(concurrent_pins),
            pins_permitted: false,
            unpins_permitted: false,
            is_turn_of_new: true,
            paused: HashSet::new(),
            uncertain: RecentCids::default(),
            uploaded: RecentCids::default(),
            quick: VecDeque::new(),
            slot_given_at: Duration::ZERO,
            results: Vec::new(),
            actions: Vec::new(),
        }
    }

    /// Current maximum number of pins that may fetch blocks concurrently.
    pub fn pin_slots(&self) -> usize {
        self.slots.pin_limit()
    }

    /// Number of pin attempts that run without a concurrency slot.
    pub fn without_slot(&self) -> usize {
        self.slots.without_slot()
    }

    /// Whether no operation is in flight.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Handles an event. `now` is the time since a fixed instant, such as the start of the process.
    pub fn handle(&mut self, event: Event, now: Duration) {
        match event {
            Event::Permitted { pins, unpins } => {
                self.pins_permitted = pins;
                self.unpins_permitted = unpins;
            }
            Event::Latency(latency) => self.slots.observe(latency, now),
            Event::RowsChanged(rows) => {
                self.queues.rows_changed(&rows);
                rows.iter().for_each(|row| self.row_changed(row));
            }
            Event::RowsRead(operation, rows) => self.rows_read(operation, rows),
            Event::Prepared(prepared) => {
                for Prepared { cid, ready, latency } in prepared {
                    if let Some(latency) = latency {
                        self.slots.observe(latency, now);
                    }
                    self.prepared(cid, ready);
                }
            }
            Event::Uploaded(roots) => roots.iter().for_each(|root| self.uploaded.insert(root)),
            Event::Stalled(cid) => {
                if self.is_running(&cid) {
                    self.actions.extend(self.slots.stalled(cid).map(Action::GiveUp));
                }
            }
            Event::Continued(cid) => self.slots.continued(&cid),
            Event::AttemptEnded(ended) => self.attempt_ended(ended),
            Event::Written(written) => {
                written.into_iter().for_each(|Written { cid, is_outdated }| self.forget(cid, is_outdated));
            }
            Event::Pause(reason) => self.pause(reason),
            Event::Resume(reason) => {
                self.paused.remove(&reason);
                self.queues.rescan();
            }
        }
    }

    /// Returns the actions that the scheduler's task must carry out now.
    pub fn actions(&mut self, now: Duration) -> Vec<Action> {
        if !self.results.is_empty() {
            let results = std::mem::take(&mut self.results);
            self.actions.push(Action::Write(results));
        }
        if self.paused.is_empty() {
            if self.pins_permitted {
                self.start_pins(now);
                self.start_quick_pins(now);
                self.read(Operation::Pin, now);
            }
            if self.unpins_permitted {
                while self.slots.is_free(Operation::Unpin) && self.start(Operation::Unpin) {}
                self.read(Operation::Unpin, now);
            }
        }
        std::mem::take(&mut self.actions)
    }

    fn is_running(&self, cid: &CidBytes) -> bool {
        self.in_flight.get(cid).is_some_and(|current| current.phase == Phase::Running)
    }

    /// Handles a changed row. A running operation continues if the row still requires it, and is cancelled otherwise.
    /// If the operation has not started, the row is read again.
    fn row_changed(&mut self, row: &ChangedRow) {
        let Some(current) = self.in_flight.get_mut(&row.cid) else { return };
        let item = &mut current.item;
        if item.revision == row.revision && item.status == row.status {
            return;
        }
        match &mut current.phase {
            Phase::Preparing { is_outdated } => *is_outdated = true,
            Phase::Ready => self.drop_waiting(&row.cid, true),
            Phase::Running => {
                let is_same_operation = row.is_scheduled
                    && row.pending == item.pending
                    && (current.operation == Operation::Unpin || row.mode == item.mode);
                if is_same_operation {
                    // Continue with the new values, because the result of the operation depends on them.
                    item.revision = row.revision;
                    item.assignment = row.assignment;
                    item.status = row.status;
                } else {
                    self.actions.push(Action::Cancel(row.cid.clone()));
                }
            }
            // The row has changed, so the result will be discarded, and the row is read again.
            Phase::Writing => {}
        }
    }

    fn rows_read(&mut self, operation: Operation, rows: Option<Vec<Item>>) {
        let is_in_flight = |cid: &CidBytes| self.in_flight.contains_key(cid);
        let is_quick = |item: &Item| self.uploaded.contains(&item.cid) || item.is_one_block();
        let Some((queue, items)) = self.queues.end_read(operation, rows, is_in_flight, is_quick) else { return };
        let mut unprepared = Vec::new();
        for item in items {
            self.queues.add(queue);
            let cid = item.cid.clone();
            let phase = if operation == Operation::Unpin || item.ownership == Ownership::Claimed {
                self.queues.make_ready(queue, cid.clone());
                Phase::Ready
            } else {
                unprepared.push(item.clone());
                Phase::Preparing { is_outdated: false }
            };
            self.in_flight.insert(cid.clone(), InFlight { item, queue, operation, phase });
            self.note_if_quick(cid);
        }
        if !unprepared.is_empty() {
            self.actions.push(Action::Prepare(unprepared));
        }
    }

    fn prepared(&mut self, cid: CidBytes, ready: Option<Item>) {
        let Some(current) = self.in_flight.get_mut(&cid) else { return };
        let Phase::Preparing { is_outdated } = current.phase else { return };
        match ready {
            Some(item) if !is_outdated => {
                current.item = item;
                current.phase = Phase::Ready;
                self.queues.make_ready(current.queue, cid.clone());
                self.note_if_quick(cid);
            }
            Some(_) | None => self.drop_waiting(&cid, is_outdated),
        }
    }

    fn note_if_quick(&mut self, cid: CidBytes) {
        let Some(current) = self.in_flight.get(&cid) else { return };
        let is_ready_pin = current.operation == Operation::Pin && current.phase == Phase::Ready;
        if is_ready_pin && (self.uploaded.contains(&cid) || current.item.is_one_block()) {
            if self.quick.len() == MAX_QUICK {
                self.quick.pop_front();
            }
            self.quick.push_back(cid);
        }
    }

    /// Removes an operation that has not started. If its row in the database has changed, the row is read again.
    fn drop_waiting(&mut self, cid: &CidBytes, is_outdated: bool) {
        let Some(dropped) = self.in_flight.remove(cid) else { return };
        self.queues.remove_waiting(dropped.queue, cid);
        if is_outdated {
            self.queues.rescan();
        }
    }

    fn attempt_ended(&mut self, ended: EndedAttempt) {
        let EndedAttempt { cid, outcome, fetched, took } = ended;
        self.slots.release(&cid);
        let Some(outcome) = outcome else {
            // The row has changed, or work is paused. Either way, nothing is written to the row.
            self.uncertain.insert(&cid);
            self.forget(cid, true);
            return;
        };
        match outcome {
            // The call may have taken effect, so the next attempt must check first.
            Outcome::NodeDown(_) => self.uncertain.insert(&cid),
            Outcome::Pinned => self.slots.observe_pin(took),
            Outcome::Claim(_)
            | Outcome::AlreadyPinned(_)
            | Outcome::Unpinned
            | Outcome::Failed { .. }
            | Outcome::Refused(_)
            | Outcome::Lost
            | Outcome::Postponed { .. }
            | Outcome::Damaged(_) => {}
        }
        let Some(current) = self.in_flight.get_mut(&cid) else { return };
        if current.operation == Operation::Pin {
            record_progress(&mut current.item, fetched);
        }
        current.phase = Phase::Writing;
        self.results.push((current.item.clone(), outcome));
    }

    /// Removes an operation that has ended. If its row has changed, the row is read again.
    fn forget(&mut self, cid: CidBytes, is_outdated: bool) {
        if let Some(ended) = self.in_flight.remove(&cid) {
            self.queues.remove_started(ended.queue, &cid);
        }
        if is_outdated {
            self.queues.rescan();
        }
        self.actions.push(Action::Forget(cid));
    }

    /// Cancels all operations. No operation starts until all reasons to pause are gone.
    fn pause(&mut self, reason: PauseReason) {
        self.paused.insert(reason);
        self.queues.cancel_reads();
        self.actions.push(Action::CancelPreparation);
        let mut waiting = Vec::new();
        for (cid, current) in &mut self.in_flight {
            match &mut current.phase {
                Phase::Preparing { is_outdated } => *is_outdated = true,
                Phase::Ready => waiting.push(cid.clone()),
                Phase::Running => self.actions.push(Action::Cancel(cid.clone())),
                Phase::Writing => {}
            }
        }
        waiting.iter().for_each(|cid| self.drop_waiting(cid, true));
    }

    /// Starts pins while concurrency slots are free. New pins take turns with stalled attempts that receive blocks
    /// again.
    fn start_pins(&mut self, now: Duration) {
        while self.slots.is_free(Operation::Pin) {
            let is_returned = !self.is_turn_of_new && self.slots.give_back();
            if !is_returned && !self.start(Operation::Pin) && !self.slots.give_back() {
                return;
            }
            self.is_turn_of_new = !self.is_turn_of_new;
            self.slot_given_at = now;
        }
    }

    fn start_quick_pins(&mut self, now: Duration) {
        while now >= self.slot_given_at + BLOCKED_AFTER
            && self.slots.is_extra_free()
            && let Some(cid) = self.quick.pop_front()
        {
            let Some(current) = self.in_flight.get(&cid) else { continue };
            if current.operation == Operation::Pin && current.phase == Phase::Ready {
                self.queues.start_early(current.queue, &cid);
                self.run(&cid);
                self.slots.take_extra(cid);
            }
        }
    }

    /// Starts the next operation. Returns false if there is none.
    fn start(&mut self, operation: Operation) -> bool {
        let Some(cid) = self.queues.start_next(operation) else { return false };
        self.run(&cid);
        self.slots.take(operation, cid);
        true
    }

    fn run(&mut self, cid: &CidBytes) {
        let Some(current) = self.in_flight.get_mut(cid) else { return };
        current.phase = Phase::Running;
        let is_uncertain = self.uncertain.remove(cid);
        let start = Start { item: current.item.clone(), operation: current.operation, is_uncertain };
        self.actions.push(Action::Start(start));
    }

    fn read(&mut self, operation: Operation, now: Duration) {
        self.actions.extend(self.queues.next_read(operation, now).map(|read| Action::Read(operation, read)));
    }
}

#[cfg(test)]
mod tests;
