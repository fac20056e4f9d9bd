//! Decides which committed batches are written to the state in one transaction.
//!
//! Writing many pins in one transaction takes less processor time than writing them one by one, and changes fewer
//! database pages. Therefore, transactions start at intervals of [`SHORT_DELAY`], or of [`MAX_DELAY`] while pins arrive
//! faster than [`STREAM_BYTES_PER_SECOND`]. Batches that arrive in between wait, and local reads do not see their
//! changes yet.
//!
//! A batch is applied without delay if a caller still needs its outcome , or has called
//! [`super::State::wait_applied`]. On followers, most batches wait. This leaves more processor time for confirming new
//! log entries, for which clients are waiting.

use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::ops::{Batch, Op};

/// Maximum time from the start of one transaction to the start of the next, while many pins arrive.
const MAX_DELAY: Duration = Duration::from_millis(200);
/// Maximum time from the start of one transaction to the start of the next, while few pins arrive. In this time, a
/// client that pins one CID after another adds a few dozen pins.
const SHORT_DELAY: Duration = Duration::from_millis(50);
/// If the delayed commands have this total size, the transaction starts immediately. The limit is low, because decoded
/// commands need many times as much memory.
const MAX_DELAYED_BYTES: usize = 2 << 20;
/// If the commands of a transaction have this total size, further batches wait for the next transaction.
const MAX_TRANSACTION_BYTES: usize = 4 << 20;
/// Batches that arrive faster than this count as a stream. The rate is about 2000 pins per second if each pin has its
/// own log entry. A client that pins one CID after another stays far below it.
const STREAM_BYTES_PER_SECOND: f64 = (512 << 10) as f64;

/// Collects the batches of log entries for the next transaction.
pub struct Batcher {
    /// Number of callers that wait until a log entry is applied.
    waiters: watch::Receiver<usize>,
    started_at: Option<Instant>,
    is_stream: bool,
    batches: Vec<Batch>,
    /// The total size of `batches`.
    bytes: usize,
    /// Whether one of `batches` must not be delayed.
    is_urgent: bool,
}

impl Batcher {
    pub fn new(waiters: watch::Receiver<usize>) -> Batcher {
        Batcher { waiters, started_at: None, is_stream: false, batches: Vec::new(), bytes: 0, is_urgent: false }
    }

    pub fn add(&mut self, batch: Batch) {
        self.bytes += batch.size_bytes();
        self.is_urgent |= !batch.can_wait();
        self.batches.push(batch);
    }

    /// Returns the index of the last entry that has been added for the next transaction.
    pub fn last_index(&self) -> Option<u64> {
        self.batches.iter().rev().find_map(|batch| batch.records.last()).map(|record| record.id.index)
    }

    /// Waits for the next operation. Returns `None` when the transaction must start.
    pub async fn next(&mut self, ops: &mut mpsc::Receiver<Op>) -> Option<Op> {
        if self.bytes >= MAX_TRANSACTION_BYTES {
            return None;
        }
        if let Ok(op) = ops.try_recv() {
            return Some(op);
        }
        if self.is_urgent || self.bytes >= MAX_DELAYED_BYTES {
            return None;
        }
        let delay = if self.is_stream { MAX_DELAY } else { SHORT_DELAY };
        let until = self.started_at? + delay;
        tokio::select! {
            op = ops.recv() => op,
            _ = self.waiters.wait_for(|waiters| *waiters > 0) => None,
            () = sleep_until(until) => None,
        }
    }

    /// Returns the batches for a transaction that starts now, and records whether they have arrived faster than
    /// [`STREAM_BYTES_PER_SECOND`].
    pub fn take(&mut self) -> Vec<Batch> {
        let now = Instant::now();
        let bytes = std::mem::take(&mut self.bytes) as f64;
        let since = self.started_at.replace(now).map(|before| now - before);
        self.is_stream = since.is_some_and(|since| bytes >= STREAM_BYTES_PER_SECOND * since.as_secs_f64());
        self.is_urgent = false;
        std::mem::take(&mut self.batches)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pinfold_proto::storage::{self, command::Command as Kind};
    use pinfold_proto::types;
    use tokio::sync::{Semaphore, oneshot};

    use super::*;
    use crate::store::record::{LogId, Payload, Proposal, Record};

    const INTERVAL: Duration = Duration::from_millis(5);

    struct TestQueue {
        batcher: Batcher,
        waiters: watch::Sender<usize>,
        queue: mpsc::Sender<Op>,
        ops: mpsc::Receiver<Op>,
    }

    fn of(payload: Payload) -> Batch {
        let record = Record { id: LogId::default(), payload };
        let permit = Arc::new(Semaphore::new(MAX_TRANSACTION_BYTES));
        let permit = permit.try_acquire_many_owned(record.size_bytes() as u32).unwrap();
        Batch { records: vec![record], unlogged: 0, done: None, permit }
    }

    /// A batch of about this size.
    fn pins(bytes: usize) -> Batch {
        let pin = types::Pin { cid: vec![7; bytes], ..Default::default() };
        let put = storage::Put { pin: Some(pin), ..Default::default() };
        let command = Some(Kind::PutMany(storage::PutMany { puts: vec![put] }));
        let command = storage::Command { command, ..Default::default() };
        of(Payload::Command(Arc::new(Proposal::new(command))))
    }

    impl TestQueue {
        fn new() -> TestQueue {
            let waiters = watch::Sender::new(0);
            let (queue, ops) = mpsc::channel(1024);
            TestQueue { batcher: Batcher::new(waiters.subscribe()), waiters, queue, ops }
        }

        /// Collects the batches of one transaction. Returns their number, how long that took, and whether another
        /// operation follows.
        async fn collect(&mut self) -> (usize, Duration, bool) {
            let mut next = self.ops.recv().await;
            let started = Instant::now();
            while let Some(Op::Apply(batch)) = next {
                self.batcher.add(batch);
                next = self.batcher.next(&mut self.ops).await;
            }
            (self.batcher.take().len(), started.elapsed(), next.is_some())
        }

        async fn send(&self, batch: Batch) {
            self.queue.send(Op::Apply(batch)).await.unwrap();
        }

        /// Returns a queue that has just applied two large batches, and expects more.
        async fn in_a_stream() -> TestQueue {
            let mut test = TestQueue::new();
            for _ in 0..2 {
                test.send(pins(100_000)).await;
                assert_eq!(test.collect().await, (1, Duration::ZERO, false));
                tokio::time::sleep(SHORT_DELAY).await;
            }
            test
        }

        /// Sends a batch every few milliseconds in the background.
        fn stream(&self, bytes: usize) {
            let queue = self.queue.clone();
            tokio::spawn(async move {
                while queue.send(Op::Apply(pins(bytes))).await.is_ok() {
                    tokio::time::sleep(INTERVAL).await;
                }
            });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_of_pins_is_applied_in_large_transactions() {
        let mut test = TestQueue::in_a_stream().await;
        test.stream(20_000);
        for _ in 0..3 {
            let (batches, took, _) = test.collect().await;
            assert!((30..=40).contains(&batches), "{batches} batches");
            assert!(took > MAX_DELAY / 2 && took <= MAX_DELAY, "{took:?}");
        }
        // The first batch after a pause is applied immediately.
        (test.queue, test.ops) = mpsc::channel(1);
        tokio::time::sleep(2 * MAX_DELAY).await;
        test.send(pins(100_000)).await;
        assert_eq!(test.collect().await, (1, Duration::ZERO, false));
    }

    /// Only pins that follow each other closely share a transaction.
    #[tokio::test(start_paused = true)]
    async fn single_pins_are_delayed_only_briefly() {
        let mut test = TestQueue::new();
        for _ in 0..10 {
            test.send(pins(200)).await;
            assert_eq!(test.collect().await, (1, Duration::ZERO, false));
            tokio::time::sleep(2 * SHORT_DELAY).await;
        }
        test.stream(200);
        let started = Instant::now();
        let mut applied = 0;
        for _ in 0..100 {
            let (batches, took, _) = test.collect().await;
            assert!(took <= SHORT_DELAY, "{took:?}");
            applied += batches;
        }
        assert!(applied > 150, "{applied} pins in 100 transactions");
        assert!(started.elapsed() <= 100 * SHORT_DELAY);
    }

    /// The delay ends when a caller waits for a batch, when the peerset changes, and when the batches are large.
    #[tokio::test(start_paused = true)]
    async fn urgent_batches_end_the_delay() {
        let mut test = TestQueue::in_a_stream().await;
        test.send(Batch { done: Some(Box::new(|_| ())), ..pins(10) }).await;
        assert_eq!(test.collect().await, (1, Duration::ZERO, false));

        let mut test = TestQueue::in_a_stream().await;
        test.send(of(Payload::Blank)).await;
        assert_eq!(test.collect().await, (1, Duration::ZERO, false));

        let mut test = TestQueue::in_a_stream().await;
        test.send(pins(10)).await;
        let (done, _checkpointed) = oneshot::channel();
        test.queue.send(Op::Checkpoint { done }).await.unwrap();
        assert_eq!(test.collect().await, (1, Duration::ZERO, true));

        let mut test = TestQueue::in_a_stream().await;
        test.send(pins(MAX_DELAYED_BYTES)).await;
        assert_eq!(test.collect().await, (1, Duration::ZERO, false));

        let mut test = TestQueue::in_a_stream().await;
        test.send(pins(10)).await;
        test.waiters.send_modify(|waiters| *waiters += 1);
        assert_eq!(test.collect().await, (1, Duration::ZERO, false));

        // A caller that begins to wait during the delay also ends it.
        let mut test = TestQueue::in_a_stream().await;
        test.send(pins(10)).await;
        let waiters = test.waiters.clone();
        tokio::spawn(async move {
            tokio::time::sleep(INTERVAL).await;
            waiters.send_modify(|waiters| *waiters += 1);
        });
        assert_eq!(test.collect().await, (1, INTERVAL, false));
    }
}
