//! What this node wants from one other node. All pins share one window, which keeps the open wants below the limit of
//! the other node, and their expected size within bounds.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ipfs_unixfs::{Verified, check_bounds};
use parking_lot::Mutex;
use pinfold_base::{Cid, PeerId};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

use super::message::{Hash, Kind, MAX_WANTS, Message, Payload, Wanted};
use super::outbox::Outbox;
use super::receive::MessageMemory;

/// Expected size of the blocks that have been asked for, but not taken yet. At 100 ms, this allows 160 MB/s.
const WINDOW_BYTES: u32 = 16 * 1024 * 1024;

/// Number of entries in the other node's wantlist that stay free for wants whose cancellation is on its way.
const SPARE_WANTS: u32 = 64;

/// Minimum number of bytes that a want takes of the window.
const MIN_SHARE: u32 = WINDOW_BYTES / (MAX_WANTS as u32 - SPARE_WANTS);

/// Number of wants after which the priorities of blocks repeat.
const PRIORITY_CYCLE: u64 = 1 << 30;

/// With each smaller block, the expected size falls by one part in this many.
const SIZE_DECAY: u32 = 16;

/// The expected size of blocks before the first has arrived.
const USUAL_BLOCK_BYTES: u32 = 256 * 1024;

/// A want stays open until the node has sent nothing of use for this long: no data of a large message, and, because
/// anybody can send data, no wanted block.
const MAX_SILENCE: Duration = Duration::from_secs(60);
const MAX_TIME_WITHOUT_BLOCK: Duration = Duration::from_secs(120);

/// Silence after which a want for a block is sent again, because the node may have dropped its answer.
const REPEAT_AFTER: Duration = Duration::from_secs(15);
/// Kubo drops a want for a block that it is just sending. A want for one of the last blocks is therefore repeated after this
/// time, and then at growing intervals.
const EARLY_REPEAT: Duration = Duration::from_millis(500);
const LAST_BLOCKS: usize = 64;

/// Time after a want in which a node may send large messages.
const DELIVERY_TIME: Duration = Duration::from_secs(300);

pub enum Answer {
    Block(Verified),
    Has,
    Lacks,
    Silent,
}

/// The right to have one open want.
pub type WindowPermit = OwnedSemaphorePermit;

pub struct Provider {
    pub peer: PeerId,
    window: Arc<Semaphore>,
    state: Mutex<State>,
    has_changes: Notify,
}

struct State {
    waiters: HashMap<Hash, Vec<Waiter>>,
    /// Changes of the wants that have not been sent yet.
    changes: HashMap<Hash, (Cid, Option<Wanted>)>,
    last_id: u64,
    last_blocks: VecDeque<Hash>,
    /// The expected size of the next block.
    block_bytes: u32,
    progress_at: Instant,
    delivered_at: Instant,
    /// When the last want for a block was made.
    block_wanted_at: Option<Instant>,
}

struct Waiter {
    id: u64,
    cid: Cid,
    kind: Kind,
    /// A block keeps the memory of its message until it is taken.
    answer: oneshot::Sender<(Answer, Option<Arc<MessageMemory>>)>,
}

/// Withdraws a want when nobody waits for it any more.
struct Waiting<'a> {
    provider: &'a Provider,
    cid: Cid,
    id: u64,
}

impl Provider {
    pub fn new(peer: PeerId) -> Provider {
        let state = State {
            waiters: HashMap::new(),
            changes: HashMap::new(),
            last_id: 0,
            last_blocks: VecDeque::new(),
            block_bytes: USUAL_BLOCK_BYTES,
            progress_at: Instant::now(),
            delivered_at: Instant::now(),
            block_wanted_at: None,
        };
        Provider {
            peer,
            window: Arc::new(Semaphore::new(WINDOW_BYTES as usize)),
            state: Mutex::new(state),
            has_changes: Notify::new(),
        }
    }

    /// Waits for space in the window. Returns `None` if the node is gone.
    pub async fn reserve(&self, kind: Kind) -> Option<WindowPermit> {
        let share = if kind == Kind::Block { self.state.lock().block_bytes } else { 0 };
        self.window.clone().acquire_many_owned(share.clamp(MIN_SHARE, WINDOW_BYTES)).await.ok()
    }

    pub async fn ask(&self, cid: Cid, kind: Kind, _permit: WindowPermit) -> Answer {
        let (answer, mut answered) = oneshot::channel();
        let _waiting = self.register(cid, kind, answer);
        let asked_at = Instant::now();
        let deadline = || {
            let State { progress_at, delivered_at, .. } = *self.state.lock();
            let silence_ends = progress_at.max(asked_at) + MAX_SILENCE;
            silence_ends.min(delivered_at.max(asked_at) + MAX_TIME_WITHOUT_BLOCK)
        };
        let mut sent_at = asked_at;
        let may_be_dropped = self.state.lock().last_blocks.contains(cid.hash());
        let repeat_at = |sent_at: Instant| match may_be_dropped {
            true => sent_at + (sent_at - asked_at).clamp(EARLY_REPEAT, REPEAT_AFTER),
            false => self.state.lock().progress_at.max(sent_at) + REPEAT_AFTER,
        };
        while !self.window.is_closed() {
            match timeout_at(deadline().min(repeat_at(sent_at)), &mut answered).await {
                Ok(answer) => return answer.map_or(Answer::Silent, |(answer, _)| answer),
                Err(_) if Instant::now() >= deadline() => break,
                Err(_) if Instant::now() >= repeat_at(sent_at) => {
                    sent_at = Instant::now();
                    if kind == Kind::Block || may_be_dropped {
                        self.send_want(&mut self.state.lock(), cid, kind);
                    }
                }
                Err(_) => {}
            }
        }
        answered.try_recv().map_or(Answer::Silent, |(answer, _)| answer)
    }

    fn register(
        &self,
        cid: Cid,
        kind: Kind,
        answer: oneshot::Sender<(Answer, Option<Arc<MessageMemory>>)>,
    ) -> Waiting<'_> {
        let state = &mut *self.state.lock();
        state.last_id += 1;
        if state.waiters.get(cid.hash()).into_iter().flatten().all(|waiter| waiter.kind == Kind::Have) {
            self.send_want(state, cid, kind);
        }
        if kind == Kind::Block {
            state.block_wanted_at = Some(Instant::now());
        }
        state.waiters.entry(*cid.hash()).or_default().push(Waiter { id: state.last_id, cid, kind, answer });
        Waiting { provider: self, cid, id: state.last_id }
    }

    fn send_want(&self, state: &mut State, cid: Cid, kind: Kind) {
        // Earlier wants are served first, but questions do not wait behind blocks.
        let rank = if kind == Kind::Block { 1 + state.last_id % PRIORITY_CYCLE } else { 0 };
        let priority = i32::MAX - i32::try_from(rank).unwrap_or(0);
        state.changes.insert(*cid.hash(), (cid, Some(Wanted { kind, priority, send_dont_have: true })));
        self.has_changes.notify_one();
    }

    /// Whether the node has been asked for blocks lately.
    pub fn is_delivering(&self) -> bool {
        let state = self.state.lock();
        state.block_wanted_at.is_some_and(|at| at.max(state.delivered_at).elapsed() < DELIVERY_TIME)
    }

    /// Records that a part of a large message has arrived.
    pub fn progress(&self) {
        self.state.lock().progress_at = Instant::now();
    }

    pub fn is_waited_for(&self) -> bool {
        !self.state.lock().waiters.is_empty()
    }

    /// Hands blocks to those who wait for them.
    pub fn receive_blocks(&self, blocks: Vec<Payload>, memory: MessageMemory) {
        let memory = Arc::new(memory);
        for payload in blocks {
            let Some(hash) = payload.hash() else { continue };
            // A small block must not keep the memory of a large message.
            let is_small = 2 * payload.data.len() < memory.bytes;
            let data = if is_small { Bytes::copy_from_slice(&payload.data) } else { payload.data };

            let mut state = self.state.lock();
            state.last_blocks.truncate(LAST_BLOCKS - 1);
            state.last_blocks.push_front(hash);
            for waiter in state.waiters.remove(&hash).unwrap_or_default() {
                let size = u32::try_from(data.len()).unwrap_or(WINDOW_BYTES);
                state.block_bytes = size.max(state.block_bytes - state.block_bytes / SIZE_DECAY);
                state.progress_at = Instant::now();
                state.delivered_at = Instant::now();
                let answer = match check_bounds(&waiter.cid, &data) {
                    Ok(()) => Answer::Block(Verified::unchanged(waiter.cid, data.clone())),
                    Err(_) => Answer::Lacks,
                };
                // The waiter may be gone.
                let _ = waiter.answer.send((answer, Some(memory.clone())));
            }
        }
    }

    pub fn receive_presences(&self, presences: Vec<(Cid, bool)>) {
        let mut state = self.state.lock();
        for (cid, has) in presences {
            let Some(waiters) = state.waiters.get_mut(cid.hash()) else { continue };
            for waiter in waiters.extract_if(.., |waiter| !has || waiter.kind == Kind::Have) {
                let answer = if has { Answer::Has } else { Answer::Lacks };
                let _ = waiter.answer.send((answer, None));
            }
        }
    }

    /// Sends the changes of the wants for as long as the node is connected.
    pub async fn send_changes(&self, mut outbox: Outbox) {
        loop {
            outbox.idle_until(self.has_changes.notified()).await;
            let changes = std::mem::take(&mut self.state.lock().changes);
            if changes.is_empty() {
                continue;
            }
            let mut wants: Vec<_> = changes.into_values().collect();
            // Cancellations come first, because they free entries in the other node's wantlist.
            wants.sort_by_key(|(_, wanted)| wanted.map(|wanted| -wanted.priority));
            if outbox.send(Message { wants, ..Message::default() }).await.is_err() {
                self.state.lock().waiters.clear();
            }
        }
    }

    /// Ends all wants, because the node is gone.
    pub fn close(&self) {
        self.window.close();
        self.state.lock().waiters.clear();
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut state = self.provider.state.lock();
        let hash = self.cid.hash();
        // A node forgets a want when it sends the block, but keeps it after any other answer.
        let Some(waiters) = state.waiters.get_mut(hash) else { return };
        waiters.retain(|waiter| waiter.id != self.id);
        if waiters.is_empty() {
            state.waiters.remove(hash);
            state.changes.insert(*hash, (self.cid, None));
            self.provider.has_changes.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how often a want is sent to a silent node.
    async fn count_wants(provider: &Provider) -> usize {
        let permit = provider.reserve(Kind::Block).await.unwrap();
        let mut sent = 0;
        let counting = async {
            loop {
                provider.has_changes.notified().await;
                sent += provider.state.lock().changes.drain().filter(|(_, (_, wanted))| wanted.is_some()).count();
            }
        };
        tokio::select! {
            answer = provider.ask(*crate::tests::block(1, 10).cid(), Kind::Block, permit) => assert!(matches!(answer, Answer::Silent)),
            () = counting => {}
        }
        sent
    }

    #[tokio::test(start_paused = true)]
    async fn a_want_is_repeated_while_the_node_is_silent_and_early_if_it_has_just_sent_the_block() {
        let provider = Provider::new(PeerId::random());
        assert_eq!(count_wants(&provider).await, 4);
        provider.state.lock().last_blocks.push_front(*crate::tests::block(1, 10).cid().hash());
        assert_eq!(count_wants(&provider).await, 9);
    }
}
