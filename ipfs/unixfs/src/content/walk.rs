//! Reads the blocks of a DAG in depth-first order. While the caller processes a block, the next blocks are already
//! requested.

use std::collections::VecDeque;
use std::sync::LazyLock;

use futures::FutureExt as _;
use pinfold_base::memory::Reservation;
use pinfold_base::{Cid, Error, Result};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_util::task::AbortOnDropHandle;

use super::ReadError;
use super::source::BlockSource;
use super::visited::Visited;
use crate::{MAX_BLOCK_BYTES, Verified};

/// Approximate total size of the blocks in one request. Larger requests cause fewer switches between threads, but need
/// more memory.
const BATCH_BYTES: u64 = 1024 * 1024;
/// Maximum number of requests that a walk sends in advance. While one request waits for the disk, the source can verify
/// the blocks of the others.
const BATCHES_AHEAD: usize = 3;
/// Maximum total size of the blocks that a walk keeps: those of the current request, and those that were requested in
/// advance.
const MAX_READY_BYTES: u64 = (BATCHES_AHEAD as u64 + 1) * BATCH_BYTES;
/// Maximum number of blocks in one request. [`BATCH_BYTES`] alone is not enough, because the sizes in a DAG may be
/// wrong.
const BATCH_BLOCKS: usize = 32;
/// Maximum number of walks in this process that request several blocks at once. All other walks request one block at a
/// time, so that many slow clients need little memory.
const MAX_READING_AHEAD: usize = 64;
/// Shrinks with the memory of the readers, who would otherwise be disconnected.
static READING_AHEAD: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(pinfold_base::cgroup::budget(MAX_READING_AHEAD)));
/// Maximum number of blocks that wait to be visited. Without this limit, a malicious DAG could fill the memory.
const MAX_PENDING: usize = 131_072;

/// A block to visit.
pub struct Visit<T> {
    pub cid: Cid,
    /// Estimated size of the subtree. It determines how many blocks are requested together, and may be wrong.
    pub expected_bytes: u64,
    /// Data that the caller gets back together with the block.
    pub tag: T,
}

pub struct Walk<S, T> {
    source: S,
    /// Where the caller records its visits, so that the walk skips blocks that need no further visit. `None` if a block
    /// is visited once for each link to it.
    pub visited: Option<Visited>,
    /// The blocks to visit, in reverse order.
    pending: Vec<(Visit<T>, State)>,
    /// The running requests, oldest first.
    running: VecDeque<Request>,
    /// The number of the latest batch.
    last_batch: u64,
    /// Total size of the pending blocks in the state `Ready`.
    ready_bytes: u64,
    /// Walks that hold a permit may request several blocks at once.
    permits: &'static Semaphore,
    permit: Option<SemaphorePermit<'static>>,
    /// The memory that `pending` and the caller use. The source counts the memory of the blocks themselves.
    memory: Reservation,
    caller_bytes: usize,
}

/// A running request for a batch of blocks.
struct Request {
    batch: u64,
    answer: AbortOnDropHandle<Result<Vec<Verified>>>,
}

enum State {
    Waiting,
    /// The block belongs to a running request. The number identifies the batch.
    Requested(u64),
    // These values are boxed to save memory, because most pending blocks are in one of the states above.
    Ready(Box<Verified>),
    Failed(Box<Error>),
}

impl<S: BlockSource, T> Walk<S, T> {
    pub fn new(source: S) -> Walk<S, T> {
        Walk::with_permits(source, &READING_AHEAD)
    }

    /// Creates a walk that skips the blocks in [`visited`](Walk::visited).
    pub fn without_repetition(source: S) -> Walk<S, T> {
        Walk { visited: Some(Visited::default()), ..Walk::new(source) }
    }

    pub(super) fn with_permits(source: S, permits: &'static Semaphore) -> Walk<S, T> {
        let memory = source.memory().reservation();
        Walk {
            source,
            visited: None,
            pending: Vec::new(),
            running: VecDeque::new(),
            last_batch: 0,
            ready_bytes: 0,
            permits,
            permit: None,
            memory,
            caller_bytes: 0,
        }
    }

    /// Adds blocks to visit next, in this order, before all blocks that were added earlier.
    pub fn push(&mut self, visits: impl DoubleEndedIterator<Item = Visit<T>>) {
        let visits = visits.rev().map(|visit| {
            let state = Verified::inline(&visit.cid).map_or(State::Waiting, |block| State::Ready(Box::new(block)));
            (visit, state)
        });
        self.pending.extend(visits);
        self.count_memory();
    }

    /// Sets how much memory the caller needs during the walk, in addition to the blocks.
    pub fn set_caller_bytes(&mut self, bytes: usize) {
        self.caller_bytes = bytes;
        self.count_memory();
    }

    fn count_memory(&mut self) {
        let pending_bytes = self.pending.capacity() * size_of::<(Visit<T>, State)>();
        let visited_bytes = self.visited.as_ref().map_or(0, Visited::size_bytes);
        self.memory.resize(pending_bytes + visited_bytes + self.caller_bytes);
    }

    /// Whether [`next`](Walk::next) returns without waiting for the source.
    pub fn is_ready(&mut self) -> bool {
        self.skip_visited();
        !matches!(self.pending.last(), Some((_, State::Waiting | State::Requested(_))))
    }

    /// Drops the next visits if their blocks need no further visit. A visit that belongs to a running request stays
    /// until the answer arrives, because [`receive`](Walk::receive) assigns the blocks in the order of the visits.
    fn skip_visited(&mut self) {
        let Some(visited) = &mut self.visited else { return };
        while let Some((visit, state)) = self.pending.last() {
            if matches!(state, State::Requested(_)) || !visited.is_complete(&visit.cid) {
                return;
            }
            visited.end_request(&visit.cid);
            if let State::Ready(block) = state {
                self.ready_bytes = self.ready_bytes.saturating_sub(block.data().len() as u64);
            }
            self.pending.pop();
        }
    }

    /// Returns the next block with its tag, or `None` at the end of the walk.
    pub async fn next(&mut self) -> Result<Option<(T, Verified)>, ReadError> {
        self.count_memory();
        if self.pending.len() > MAX_PENDING {
            return Err(ReadError::Unsupported(format!("more than {MAX_PENDING} links are waiting to be followed")));
        }
        if self.permit.is_none() {
            self.permit = self.permits.try_acquire().ok();
        }

        loop {
            self.skip_visited();
            let Some((visit, state)) = self.pending.pop() else { return Ok(None) };
            match state {
                State::Ready(block) => {
                    self.ready_bytes = self.ready_bytes.saturating_sub(block.data().len() as u64);
                    self.read_ahead();
                    if let Some(visited) = &mut self.visited {
                        visited.end_request(&visit.cid);
                    }
                    return Ok(Some((visit.tag, *block)));
                }
                State::Failed(error) => return Err(ReadError::Source(*error)),
                state @ (State::Waiting | State::Requested(_)) => self.pending.push((visit, state)),
            }
            self.receive_next_batch().await;
        }
    }

    /// Waits for the oldest running request, or for a new one if none is running.
    async fn receive_next_batch(&mut self) {
        if let Some(Request { batch, answer }) = self.running.pop_front() {
            let answer = answer.await.unwrap_or_else(|error| Err(Error::internal(error.to_string())));
            self.receive(batch, answer);
            return;
        }

        // Request the next block even if it has also been requested for a later visit.
        if let Some(visited) = &mut self.visited
            && let Some((next, _)) = self.pending.last()
        {
            visited.end_request(&next.cid);
        }
        let (batch, cids) = self.choose_batch();
        let answer = self.source.blocks(cids).await;
        self.receive(batch, answer);
    }

    /// Requests the next blocks in the background, unless enough blocks are already available.
    fn read_ahead(&mut self) {
        while self.permit.is_some() && self.running.len() < BATCHES_AHEAD && self.ready_bytes < BATCH_BYTES {
            let (batch, cids) = self.choose_batch();
            if cids.is_empty() {
                return;
            }
            let source = self.source.clone();
            let mut request = Box::pin(async move { source.blocks(cids).await });
            // Poll the request once before it is spawned. Otherwise, a runtime with a single thread would not send it
            // until the caller has processed the current block.
            match request.as_mut().now_or_never() {
                Some(answer) => return self.receive(batch, answer),
                None => {
                    let answer = AbortOnDropHandle::new(tokio::spawn(request));
                    self.running.push_back(Request { batch, answer });
                }
            }
        }
    }

    /// Chooses the blocks for the next request, and marks them as requested. Returns the number of the new batch and
    /// the CIDs of its blocks.
    fn choose_batch(&mut self) -> (u64, Vec<Cid>) {
        self.last_batch += 1;
        let max_blocks = if self.permit.is_some() { BATCH_BLOCKS } else { 1 };
        let mut cids = Vec::new();
        let mut bytes = 0;
        for (visit, state) in self.pending.iter_mut().rev().take((BATCHES_AHEAD + 1) * BATCH_BLOCKS) {
            match state {
                State::Waiting => {}
                State::Requested(_) | State::Ready(_) => continue,
                State::Failed(_) => break,
            }
            let expected = visit.expected_bytes.min(MAX_BLOCK_BYTES as u64);
            if !cids.is_empty() && (bytes + expected > BATCH_BYTES || cids.len() == max_blocks) {
                break;
            }
            if let Some(visited) = &mut self.visited
                && !visited.begin_request(&visit.cid)
            {
                continue;
            }

            *state = State::Requested(self.last_batch);
            cids.push(visit.cid);
            bytes += expected;
        }
        (self.last_batch, cids)
    }

    /// Stores the blocks that a request has returned. Blocks that are missing in the answer are requested again later.
    fn receive(&mut self, batch: u64, answer: Result<Vec<Verified>>) {
        let (blocks, mut error) = match answer {
            Ok(blocks) if blocks.is_empty() => (blocks, Some(Error::internal("the source of blocks returned nothing"))),
            Ok(blocks) => (blocks, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let mut blocks = blocks.into_iter();

        let is_requested = |state: &State| matches!(state, State::Requested(number) if *number == batch);
        let requested = self.pending.iter_mut().rev().filter(|(_, state)| is_requested(state));
        for (at, (visit, state)) in requested.enumerate() {
            *state = match (blocks.next(), error.take()) {
                // The blocks are larger than the DAG says. Drop this block and request it again later, so that slow
                // clients do not keep too much data in memory.
                (Some(block), _) if at > 0 && self.ready_bytes >= MAX_READY_BYTES => {
                    visit.expected_bytes = block.data().len() as u64;
                    State::Waiting
                }
                (Some(block), _) => {
                    self.ready_bytes += block.data().len() as u64;
                    State::Ready(Box::new(block))
                }
                (None, Some(error)) => State::Failed(Box::new(error)),
                (None, None) => State::Waiting,
            };
            if matches!(state, State::Waiting)
                && let Some(visited) = &mut self.visited
            {
                visited.end_request(&visit.cid);
            }
        }
    }
}
