//! The in-memory queues from which pin and unpin operations are started. This module also decides which rows to read
//! from the tracker's table to keep the queues filled.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use pinfold_proto::ids::CidBytes;

use super::{Position, Read};
use crate::tracker::plan::item::{ChangedRow, Item, Operation, PriorityClass};

/// Number of rows per read of the table.
pub const BATCH: usize = 256;
/// Maximum number of CIDs in flight for each [`Operation`].
const MAX_IN_FLIGHT: usize = 2048;
/// Interval at which the table is read from the start again. The reads in between continue at the last position, so
/// they miss rows that were scheduled for an earlier time.
pub const RESCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Interval that replaces `RESCAN_INTERVAL` if a read may have missed a row.
pub const EARLY_RESCAN_INTERVAL: Duration = Duration::from_millis(100);
/// Target number of pins that wait in [`ReadyQueue::Newest`].
pub const NEWEST_WAITING: usize = 16;
/// Minimum interval between reads for [`ReadyQueue::Newest`].
pub const NEWEST_INTERVAL: Duration = Duration::from_millis(200);
/// Position before the first row.
const START: Position = (i64::MIN, 0);

/// The queues: one for each priority class, and one for the newest pins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadyQueue {
    Class(PriorityClass),
    /// The most recent new pins, started newest first. Because of this queue, a new pin does not wait behind thousands
    /// of CIDs that nobody provides.
    Newest,
}

const NEW: ReadyQueue = ReadyQueue::Class(PriorityClass::New);
const EARLY_RETRY: ReadyQueue = ReadyQueue::Class(PriorityClass::EarlyRetry);
const REPIN: ReadyQueue = ReadyQueue::Class(PriorityClass::Repin);
const LATE_RETRY: ReadyQueue = ReadyQueue::Class(PriorityClass::LateRetry);
const UNPIN: ReadyQueue = ReadyQueue::Class(PriorityClass::Unpin);
const QUEUES: usize = 6;
const PIN_QUEUES: [ReadyQueue; 5] = [NEW, ReadyQueue::Newest, EARLY_RETRY, REPIN, LATE_RETRY];

/// The order in which pins are taken from the queues. If a queue is empty, its turn goes to the first queue that is not
/// empty.
const START_ORDER: [ReadyQueue; 10] =
    [NEW, ReadyQueue::Newest, REPIN, EARLY_RETRY, NEW, ReadyQueue::Newest, LATE_RETRY, EARLY_RETRY, REPIN, NEW];

impl ReadyQueue {
    const fn index(self) -> usize {
        match self {
            NEW => 0,
            ReadyQueue::Newest => 1,
            EARLY_RETRY => 2,
            REPIN => 3,
            LATE_RETRY => 4,
            UNPIN => 5,
        }
    }

    const fn all(operation: Operation) -> &'static [ReadyQueue] {
        match operation {
            Operation::Pin => &PIN_QUEUES,
            Operation::Unpin => &[UNPIN],
        }
    }
}

struct QueueState {
    /// CIDs whose operations can start now. The first one starts next.
    ready: VecDeque<CidBytes>,
    /// Number of CIDs whose operations have not started, including those that are not ready yet.
    waiting: usize,
    /// Number of CIDs in flight, including running operations.
    in_flight: usize,
    /// Position up to which the table has been read.
    read_up_to: Position,
    /// Whether the last read reached the end of the due rows.
    is_at_end: bool,
}

/// A read of the table that has not returned yet.
struct PendingRead {
    queue: ReadyQueue,
    read: Read,
    /// CIDs with changes since the read began. For these CIDs, the read may return outdated rows.
    changed: HashSet<CidBytes>,
    /// Whether more rows may have become due since the read began.
    is_incomplete: bool,
    /// Whether the result must be ignored.
    is_cancelled: bool,
}

#[derive(Default)]
struct Reader {
    pending: Option<PendingRead>,
    /// Position in [`ReadyQueue::all`] of the queue that is read next.
    next: usize,
    rescan_at: Duration,
    early_rescan_at: Duration,
}

pub struct ReadyQueues {
    queues: [QueueState; QUEUES],
    pins: Reader,
    unpins: Reader,
    read_newest_at: Duration,
    /// Whether rows have changed since the newest pins were read. A quick one may be among them.
    has_new_rows: bool,
    /// Minimum number of CIDs to keep waiting in each queue, so that operations can start while further rows are read.
    min_waiting: usize,
    /// Index in `START_ORDER` of the queue from which the next pin is taken.
    next_start: usize,
}

impl ReadyQueues {
    pub fn new(concurrent_pins: usize) -> ReadyQueues {
        let queue =
            |_| QueueState { ready: VecDeque::new(), waiting: 0, in_flight: 0, read_up_to: START, is_at_end: false };
        ReadyQueues {
            queues: std::array::from_fn(queue),
            pins: Reader::default(),
            unpins: Reader::default(),
            read_newest_at: Duration::ZERO,
            has_new_rows: false,
            min_waiting: BATCH.max(2 * concurrent_pins),
            next_start: 0,
        }
    }

    fn reader(&mut self, operation: Operation) -> &mut Reader {
        match operation {
            Operation::Pin => &mut self.pins,
            Operation::Unpin => &mut self.unpins,
        }
    }

    fn state(&mut self, queue: ReadyQueue) -> &mut QueueState {
        &mut self.queues[queue.index()]
    }

    /// Adds a CID that is not ready yet.
    pub fn add(&mut self, queue: ReadyQueue) {
        let state = self.state(queue);
        state.waiting += 1;
        state.in_flight += 1;
    }

    pub fn make_ready(&mut self, queue: ReadyQueue, cid: CidBytes) {
        let state = self.state(queue);
        match queue {
            ReadyQueue::Newest => state.ready.push_front(cid),
            ReadyQueue::Class(_) => state.ready.push_back(cid),
        }
    }

    /// Removes a CID whose operation has not started.
    pub fn remove_waiting(&mut self, queue: ReadyQueue, cid: &CidBytes) {
        let state = self.state(queue);
        state.ready.retain(|known| known != cid);
        state.waiting -= 1;
        self.remove_started(queue, cid);
    }

    /// Counts the end of an operation that was taken from `queue`. Pending reads may have seen its row as it was before.
    pub fn remove_started(&mut self, queue: ReadyQueue, cid: &CidBytes) {
        self.state(queue).in_flight -= 1;
        for read in [&mut self.pins.pending, &mut self.unpins.pending].into_iter().flatten() {
            read.changed.insert(cid.clone());
        }
    }

    /// Returns the next CID to start. If the next queue in `START_ORDER` is empty, takes the CID from another queue.
    pub fn start_next(&mut self, operation: Operation) -> Option<CidBytes> {
        let turn = match operation {
            Operation::Pin => Some(START_ORDER[self.next_start]),
            Operation::Unpin => None,
        };
        let (queue, cid) = turn
            .iter()
            .chain(ReadyQueue::all(operation))
            .find_map(|queue| Some((*queue, self.queues[queue.index()].ready.pop_front()?)))?;
        self.state(queue).waiting -= 1;
        if operation == Operation::Pin {
            self.next_start = (self.next_start + 1) % START_ORDER.len();
        }
        Some(cid)
    }

    /// Takes a ready CID out of its queue, so that it can start before its turn.
    pub fn start_early(&mut self, queue: ReadyQueue, cid: &CidBytes) {
        let state = self.state(queue);
        state.ready.retain(|known| known != cid);
        state.waiting -= 1;
    }

    /// Handles changed and new rows, which pending reads may have missed.
    pub fn rows_changed(&mut self, rows: &[ChangedRow]) {
        for read in [&mut self.pins.pending, &mut self.unpins.pending].into_iter().flatten() {
            read.changed.extend(rows.iter().map(|row| row.cid.clone()));
            read.is_incomplete = true;
        }
        for queue in &mut self.queues {
            queue.is_at_end = false;
        }
        self.has_new_rows = true;
    }

    /// Lets the next read start from the beginning of the table, because earlier reads may have missed due rows.
    pub fn rescan(&mut self) {
        self.pins.rescan_at = self.pins.early_rescan_at;
        self.unpins.rescan_at = self.unpins.early_rescan_at;
    }

    /// Ignores the results of pending reads.
    pub fn cancel_reads(&mut self) {
        for read in [&mut self.pins.pending, &mut self.unpins.pending].into_iter().flatten() {
            read.is_cancelled = true;
        }
    }

    /// Returns the next read for this operation. Only one read can be pending at a time.
    pub fn next_read(&mut self, operation: Operation, now: Duration) -> Option<Read> {
        let queues = ReadyQueue::all(operation);
        let in_flight: usize = queues.iter().map(|queue| self.queues[queue.index()].in_flight).sum();
        let reader = self.reader(operation);
        if reader.pending.is_some() || in_flight >= MAX_IN_FLIGHT {
            return None;
        }
        if now >= reader.rescan_at {
            // Start with the first queue, because its result tells whether a read of the newest pins is needed.
            *reader = Reader {
                pending: None,
                next: 0,
                rescan_at: now + RESCAN_INTERVAL,
                early_rescan_at: now + EARLY_RESCAN_INTERVAL,
            };
            for queue in queues {
                let state = self.state(*queue);
                state.read_up_to = START;
                state.is_at_end = false;
            }
        }
        let first = self.reader(operation).next;
        let mut in_turn = (0..queues.len()).map(|offset| (first + offset) % queues.len());
        let (position, read) = in_turn.find_map(|position| Some((position, self.read_for(queues[position], now)?)))?;
        let queue = queues[position];
        if queue == ReadyQueue::Newest {
            self.read_newest_at = now + NEWEST_INTERVAL;
            self.has_new_rows = false;
        }
        let reader = self.reader(operation);
        reader.next = position + 1;
        reader.pending =
            Some(PendingRead { queue, read, changed: HashSet::new(), is_incomplete: false, is_cancelled: false });
        Some(read)
    }

    /// Returns the next read for a queue; `None` if the queue is full enough, or if no more rows are due.
    fn read_for(&self, queue: ReadyQueue, now: Duration) -> Option<Read> {
        let state = &self.queues[queue.index()];
        match queue {
            ReadyQueue::Class(class) => {
                let is_needed = !state.is_at_end && state.waiting < self.min_waiting;
                is_needed.then_some(Read::Due { class, after: state.read_up_to, limit: BATCH })
            }
            ReadyQueue::Newest => {
                // Without a backlog, the newest pins are already in flight.
                let is_backlog = !self.queues[NEW.index()].is_at_end;
                let is_needed =
                    is_backlog && now >= self.read_newest_at && (state.waiting < NEWEST_WAITING || self.has_new_rows);
                // The newest rows may already be in flight. Read more rows, so that enough others remain.
                is_needed.then_some(Read::Newest { limit: NEWEST_WAITING + state.in_flight })
            }
        }
    }

    /// Handles the end of a read, and returns the rows to add to their queue. `rows` is `None` if the read has failed.
    pub fn end_read(
        &mut self,
        operation: Operation,
        rows: Option<Vec<Item>>,
        is_in_flight: impl Fn(&CidBytes) -> bool,
        is_quick: impl Fn(&Item) -> bool,
    ) -> Option<(ReadyQueue, Vec<Item>)> {
        let read = self.reader(operation).pending.take()?;
        let mut rows = rows.filter(|_| !read.is_cancelled)?;
        match read.read {
            Read::Due { limit, .. } => {
                let state = self.state(read.queue);
                state.is_at_end = rows.len() < limit && !read.is_incomplete;
                if let Some(last) = rows.last() {
                    state.read_up_to = (last.next_try_ms.unwrap_or(i64::MIN), last.id);
                }
                rows.retain(|item| !read.changed.contains(&item.cid) && !is_in_flight(&item.cid));
            }
            Read::Newest { .. } => {
                rows.retain(|item| !read.changed.contains(&item.cid) && !is_in_flight(&item.cid));
                if self.state(read.queue).waiting >= NEWEST_WAITING {
                    rows.retain(is_quick);
                }
                rows.truncate(NEWEST_WAITING);
                // The last pin added to this queue starts first. Reverse the rows, so that the most recent pin comes
                // last.
                rows.reverse();
            }
        }
        Some((read.queue, rows))
    }
}
