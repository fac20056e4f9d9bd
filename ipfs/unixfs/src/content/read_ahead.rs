//! A source for a reader of a whole DAG. If blocks are slow to come, it fetches the next megabytes in depth-first order
//! in advance, across folders. Round trips then follow the depth of the DAG, and not the number of its folders.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_base::memory::{ReaderMemory, Reservation};
use pinfold_base::{Cid, Result};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::source::BlockSource;
use super::upcoming::{Place, Upcoming};
use super::visited::Duplicates;
use crate::Verified;

/// A source that needs this long for an answer is slow.
const SLOW_ANSWER: Duration = Duration::from_millis(10);
const PARALLEL_REQUESTS: usize = 8;
/// Maximum number of readers in this process for which blocks are fetched in advance.
const MAX_READERS: usize = 16;
static READERS: Semaphore = Semaphore::const_new(MAX_READERS);

#[derive(Clone)]
pub struct ReadAhead<S>(Arc<Shared<S>>);

struct Shared<S> {
    source: S,
    state: Mutex<State>,
    answered: Notify,
}

struct State {
    upcoming: Upcoming,
    /// Held while blocks are fetched in advance.
    permit: Option<SemaphorePermit<'static>>,
    running_requests: usize,
    tasks: JoinSet<()>,
    memory: Reservation,
}

impl<S: BlockSource> ReadAhead<S> {
    /// The reader will ask for all blocks below `root`. Other blocks are simply passed on.
    pub fn new(source: S, root: Option<Cid>, duplicates: Duplicates) -> ReadAhead<S> {
        let state = State {
            upcoming: Upcoming::new(root, duplicates),
            permit: None,
            running_requests: 0,
            tasks: JoinSet::new(),
            memory: source.memory().reservation(),
        };
        ReadAhead(Arc::new(Shared { source, state: Mutex::new(state), answered: Notify::new() }))
    }

    /// Starts requests for the upcoming blocks.
    fn advance(&self, state: &mut State) {
        state.memory.resize(state.upcoming.size_bytes());
        while state.tasks.try_join_next().is_some() {}
        while state.permit.is_some() && state.running_requests < PARALLEL_REQUESTS {
            let batch = state.upcoming.next_batch();
            if batch.is_empty() {
                return;
            }
            state.running_requests += 1;
            state.tasks.spawn(fetch(Arc::downgrade(&self.0), self.0.source.clone(), batch));
        }
    }

    async fn ask_source(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        let asked_at = Instant::now();
        let blocks = self.0.source.blocks(cids).await?;

        let mut state = self.0.state.lock();
        if asked_at.elapsed() >= SLOW_ANSWER && state.permit.is_none() {
            state.permit = READERS.try_acquire().ok();
        }
        for block in &blocks {
            state.upcoming.passed(block);
        }
        self.advance(&mut state);
        Ok(blocks)
    }
}

async fn fetch<S: BlockSource>(shared: Weak<Shared<S>>, source: S, batch: Vec<(Place, Cid)>) {
    let answer = source.blocks(batch.iter().map(|(_, cid)| *cid).collect()).await;
    let Some(ahead) = shared.upgrade().map(ReadAhead) else { return };

    let mut state = ahead.0.state.lock();
    if !answer.as_ref().is_ok_and(|blocks| !blocks.is_empty()) {
        // The blocks behind this one may fail too, and each can take long to do so.
        state.permit = None;
    }
    state.upcoming.answered(batch, answer);
    state.running_requests -= 1;
    ahead.advance(&mut state);
    ahead.0.answered.notify_waiters();
}

impl<S: BlockSource> BlockSource for ReadAhead<S> {
    async fn blocks(&self, mut cids: Vec<Cid>) -> Result<Vec<Verified>> {
        let mut has_waited = false;
        loop {
            let answered = self.0.answered.notified();
            {
                let mut state = self.0.state.lock();
                let ready: Vec<Verified> = cids.iter().map_while(|cid| state.upcoming.take(cid)).collect();
                if !ready.is_empty() {
                    self.advance(&mut state);
                    return Ok(ready);
                }
                // An older error may no longer be true.
                if let Some(error) = state.upcoming.take_error(&cids[0]).filter(|_| has_waited) {
                    return Err(error);
                }
                let unrequested = cids.iter().take_while(|cid| state.upcoming.leave_to_reader(cid)).count();
                if unrequested > 0 {
                    cids.truncate(unrequested);
                    break;
                }
            }
            answered.await;
            has_waited = true;
        }
        self.ask_source(cids).await
    }

    fn memory(&self) -> ReaderMemory {
        self.0.source.memory()
    }
}
