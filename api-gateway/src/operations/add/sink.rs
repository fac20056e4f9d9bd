//! Sends the blocks of an upload to all destinations in parallel, each with a bounded queue.
//!
//! A destination that fails or stalls is dropped, and one that is much slower than the others is left behind. The
//! upload continues while enough destinations remain.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use ipfs_unixfs::Block;
use pinfold_common::{Cid, Code, Error, PeerId, Result};
use pinfold_proto::connector;
use pinfold_proto::connector::PinnedCall;
use pinfold_proto::connector::put_blocks::Ending;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::AddContext;
use super::memory::Budget;
use super::reservation::Stop;
use super::silence::Silences;
use super::target::Target;

/// Maximum number of roots in one report to a connector.
pub(super) const ROOTS_PER_REPORT: usize = 1000;
/// Total size of the blocks at which a batch is sent. Larger batches would be slower, because their messages are copied
/// while they are built. This size plus the maximum size of a block must stay below the message limit of 4 MiB.
pub(super) const BATCH_BYTES: usize = 256 * 1024;
/// Blocks up to this size are copied. A reference would keep the whole input buffer in memory, although only this block
/// counts towards the memory limit.
const MAX_COPIED_BYTES: usize = 64 * 1024;
/// Maximum number of blocks in a batch.
const BATCH_BLOCKS: usize = 4096;
/// Maximum number of roots in a message.
const BATCH_ROOTS: usize = 4096;
/// Maximum number of batches waiting for one destination. When a slow destination has reached this limit, all others
/// wait, or it is left behind.
pub(super) const QUEUE_BATCHES: usize = 16;
/// Maximum silence of a destination between the last block and its reply that all blocks are on disk.
const FINISH_DEADLINE: Duration = Duration::from_secs(120);
/// An upload waits for destinations that it does not need for this time, plus a part of its duration.
const MIN_PATIENCE: Duration = Duration::from_secs(2);
const PATIENCE_DIVISOR: u32 = 4;
const FULL_ADVICE: &str = "; to make room, remove pins (see `ctl usage`), or run `ctl ipfs gc`, which also deletes the kept uploads that `ctl uploads ls` lists";

/// Sends blocks to the destinations. If the sink is dropped before `finish`, no pin refers to the blocks, and the
/// connectors remove them after a while.
pub(super) struct Sink {
    destinations: Vec<Destination>,
    failed: Vec<(PeerId, Error)>,
    left_behind: Vec<PeerId>,
    began: Instant,
    /// The time for which the upload has waited although enough destinations were ready.
    waited: Duration,
    batch: Vec<connector::Block>,
    batch_bytes: usize,
    /// CID of the last block. If this block repeats, as in long runs of identical data, it is not sent again. Other
    /// blocks are always sent, because a destination with an older release takes the last block for the root.
    last: Option<Cid>,
    sent_blocks: u64,
    budget: Budget,
    /// Minimum number of destinations that must store all blocks.
    min_destinations: usize,
}

/// The result of storing an upload.
pub(super) struct Stored {
    /// Peers that did not store all blocks.
    pub failed: Vec<(PeerId, Error)>,
    /// Peers that were too slow. They fetch the rest when the content is pinned.
    pub left_behind: Vec<PeerId>,
    pub receivers: Vec<Receiver>,
    /// Whether a receiver has found the content complete, and the size that it has found.
    pub is_checked: bool,
    pub dag_bytes: Option<u64>,
}

/// A peer that has stored all blocks.
pub(super) struct Receiver {
    pub peer: PeerId,
    /// Protects the blocks from garbage collection until they are pinned.
    pub hold: u64,
    /// See `PutBlocksReply`.
    pub parts: Vec<Vec<u8>>,
    pub cannot_keep: bool,
    /// Whether garbage collection may remove the blocks in spite of the hold.
    pub is_unprotected: bool,
    /// For an edit: whether it has all blocks below each root.
    pub whole: Vec<bool>,
}

struct Destination {
    peer: PeerId,
    queue: mpsc::Sender<connector::PutBlocks>,
    stream: AbortOnDropHandle<Result<connector::PutBlocksReply>>,
    /// Maximum silence while the queue is full.
    stall_deadline: Duration,
    silences: Silences,
}

impl Sink {
    /// `first` has the key and the terms of the upload, if there are any. The streams end when `stop` gets an error.
    pub fn open(
        context: &AddContext,
        peers: &[PeerId],
        min_destinations: usize,
        first: &connector::PutBlocks,
        stop: &Stop,
    ) -> Sink {
        let destinations = peers.iter().map(|peer| Destination::open(context, *peer, first, stop.clone())).collect();
        Sink {
            destinations,
            failed: Vec::new(),
            left_behind: Vec::new(),
            began: Instant::now(),
            waited: Duration::ZERO,
            batch: Vec::new(),
            batch_bytes: 0,
            last: None,
            sent_blocks: 0,
            budget: context.budget.clone(),
            min_destinations,
        }
    }

    pub async fn put(&mut self, block: Block) -> Result<()> {
        if self.last.replace(block.cid) == Some(block.cid) {
            return Ok(());
        }
        let is_small = block.data.len() <= MAX_COPIED_BYTES;
        let own_data = if is_small { Bytes::copy_from_slice(&block.data) } else { block.data };
        let data = match self.budget.try_hold(own_data) {
            Ok(data) => data,
            Err(data) => {
                // Send the incomplete batch before waiting for memory. Otherwise, uploads could wait for each other's
                // batches forever.
                self.flush().await?;
                self.budget.hold(data).await?
            }
        };
        self.batch_bytes += data.len();
        self.batch.push(connector::Block { cid: block.cid.to_bytes(), data });
        if self.batch_bytes >= BATCH_BYTES || self.batch.len() >= BATCH_BLOCKS {
            self.flush().await?;
        }
        Ok(())
    }

    pub fn peers(&self) -> Vec<PeerId> {
        self.destinations.iter().map(|destination| destination.peer).collect()
    }

    /// Goes on without the destinations that have not answered an offer.
    pub fn leave_out(&mut self, mut failed: Vec<(PeerId, Error)>, mut slow: Vec<PeerId>) -> Result<()> {
        let peers = self.peers();
        failed.retain(|(peer, _)| peers.contains(peer));
        slow.retain(|peer| peers.contains(peer));
        self.destinations.retain(|one| !slow.contains(&one.peer) && failed.iter().all(|(peer, _)| *peer != one.peer));
        self.left_behind.extend(slow);
        for (peer, error) in failed {
            self.drop_destination(peer, error);
        }
        self.check_enough(self.destinations.len())
    }

    /// Lets the destinations store the remaining blocks. Errors only mean that the next attempt sends more.
    pub async fn interrupt(mut self) {
        self.min_destinations = 1;
        let _ = self.flush().await;
        let _ = self.send(connector::PutBlocks { ending: Ending::Interrupted.into(), ..Default::default() }).await;
        let sent_blocks = self.sent_blocks;
        self.with_each(|destination| destination.finish(sent_blocks)).await;
    }

    async fn flush(&mut self) -> Result<()> {
        let blocks = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        if blocks.is_empty() {
            return Ok(());
        }
        self.sent_blocks += blocks.len() as u64;
        self.send(connector::PutBlocks { blocks, ..Default::default() }).await
    }

    async fn send(&mut self, batch: connector::PutBlocks) -> Result<()> {
        self.destinations = self.with_each(|destination| destination.send(batch.clone())).await;
        self.check_enough(self.destinations.len())
    }

    /// Does the same with all destinations, and returns the results of those that succeed in time.
    async fn with_each<T, F>(&mut self, work: impl Fn(Destination) -> F) -> Vec<T>
    where
        F: Future<Output = Result<T, (PeerId, Error)>>,
    {
        let mut unfinished: Vec<PeerId> = self.destinations.iter().map(|destination| destination.peer).collect();
        let start = |destination: Destination| {
            let peer = destination.peer;
            work(destination).map(move |outcome| (peer, outcome))
        };
        let mut running: FuturesUnordered<_> = std::mem::take(&mut self.destinations).into_iter().map(start).collect();

        let mut results = Vec::new();
        loop {
            let next = if results.len() < self.min_destinations {
                running.next().await
            } else {
                let patience = (MIN_PATIENCE + self.began.elapsed() / PATIENCE_DIVISOR).saturating_sub(self.waited);
                let waiting_since = Instant::now();
                let next = tokio::time::timeout(patience, running.next()).await;
                self.waited += waiting_since.elapsed();
                next.ok().flatten()
            };
            let Some((peer, outcome)) = next else { break };
            unfinished.retain(|other| *other != peer);
            match outcome {
                Ok(result) => results.push(result),
                Err((peer, error)) => self.drop_destination(peer, error),
            }
        }

        for peer in unfinished {
            tracing::info!(%peer, "an upload goes on without a slow destination");
            self.left_behind.push(peer);
            self.waited = Duration::ZERO;
        }
        results
    }

    /// Sends the remaining blocks and the roots, and waits until all destinations have stored everything or failed.
    /// `last` says how the upload ends.
    pub async fn finish(mut self, target: &dyn Target, roots: &[Cid], last: connector::PutBlocks) -> Result<Stored> {
        self.flush().await?;
        // Without roots, the destinations take the last block.
        if roots != self.last.as_slice() {
            for roots in roots.chunks(BATCH_ROOTS) {
                let roots = roots.iter().map(Cid::to_bytes).collect();
                self.send(connector::PutBlocks { roots, ..Default::default() }).await?;
            }
        }
        if last != connector::PutBlocks::default() {
            self.send(last).await?;
        }
        let sent_blocks = self.sent_blocks;
        let replies = self.with_each(|destination| destination.finish(sent_blocks)).await;
        let is_checked = replies.iter().any(|(_, reply)| reply.complete == Some(true));
        let dag_bytes = replies.iter().find_map(|(_, reply)| reply.dag_bytes);
        let receiver = |(peer, reply): (PeerId, connector::PutBlocksReply)| Receiver {
            peer,
            hold: reply.hold,
            parts: reply.parts,
            cannot_keep: reply.cannot_keep,
            is_unprotected: reply.unheld,
            whole: reply.whole,
        };
        let receivers: Vec<Receiver> = replies.into_iter().map(receiver).collect();
        if let Err(error) = self.check_enough(receivers.len()) {
            refuse(target, &receivers, &[], 0).await;
            // The client must know if it has to send more.
            let is_incomplete = self.failed.iter().any(|(_, error)| error.code == Code::NotFound);
            return Err(if is_incomplete { Error::not_found(error.message) } else { error });
        }
        Ok(Stored { failed: self.failed, left_behind: self.left_behind, receivers, is_checked, dag_bytes })
    }

    fn drop_destination(&mut self, peer: PeerId, error: Error) {
        tracing::warn!(%peer, %error, "a destination of an upload failed");
        self.failed.push((peer, error));
    }

    fn check_enough(&self, remaining: usize) -> Result<()> {
        if remaining >= self.min_destinations {
            return Ok(());
        }
        let mut reasons = reasons(&self.failed);
        if reasons.code == Code::StorageFull {
            reasons.message.push_str(FULL_ADVICE);
        }
        Err(match remaining {
            // This is the message of IPFS Cluster, which clients compare.
            0 => reasons.context("failed to put block on all destinations"),
            _ => {
                let needed = self.min_destinations;
                reasons
                    .context(format!("failed to put blocks on enough destinations: {remaining} left, {needed} needed"))
            }
        })
    }
}

/// Tells the receivers of an upload that only these roots are pinned, from this log index on.
pub(super) async fn refuse(target: &dyn Target, receivers: &[Receiver], roots: &[Vec<u8>], index: u64) {
    let cids: Vec<Vec<u8>> = roots.iter().take(ROOTS_PER_REPORT).cloned().collect();
    let tell = async |receiver: &Receiver| {
        let report =
            PinnedCall { cids: cids.clone(), index, hold: receiver.hold, is_refused: true, ..PinnedCall::default() };
        if let Err(error) = target.report_pinned(receiver.peer, report).await {
            tracing::debug!(peer = %receiver.peer, %error, "cannot report that an upload is refused");
        }
    };
    join_all(receivers.iter().map(tell)).await;
}

/// Combines the errors of all failed destinations. If all of them have the same code, such as a full disk, the result
/// has this code too.
pub(super) fn reasons(failed: &[(PeerId, Error)]) -> Error {
    let first = failed.first().map(|(_, error)| error.code);
    let code = first.filter(|code| failed.iter().all(|(_, error)| error.code == *code));
    let reasons: Vec<String> = failed.iter().map(|(peer, error)| format!("{peer}: {error}")).collect();
    Error::new(code.unwrap_or(Code::Unavailable), reasons.join("; "))
}

impl Destination {
    fn open(context: &AddContext, peer: PeerId, first: &connector::PutBlocks, mut stop: Stop) -> Destination {
        let (queue, batches) = mpsc::channel(QUEUE_BATCHES);
        if *first != connector::PutBlocks::default() {
            // The queue is empty.
            let _ = queue.try_send(first.clone());
        }
        let target = context.target.clone();
        let stream = AbortOnDropHandle::new(tokio::spawn(async move {
            let stopped = async { stop.wait_for(Option::is_some).await.ok()?.clone() };
            tokio::select! {
                reply = target.put(peer, batches) => reply,
                Some(error) = stopped => Err(error),
            }
        }));
        Destination { peer, queue, stream, stall_deadline: context.stall_deadline, silences: context.silences.clone() }
    }

    async fn send(self, batch: connector::PutBlocks) -> Result<Destination, (PeerId, Error)> {
        let peer = self.peer;
        let deadline = self.stall_deadline;
        let error = match self.silences.wait(peer, deadline, self.queue.send(batch)).await {
            Some(Ok(())) => return Ok(self),
            Some(Err(_)) => self
                .answer()
                .await
                .err()
                .unwrap_or_else(|| Error::internal("put blocks: the peer replied before the last block")),
            None => Error::unavailable(format!("put blocks: the peer accepted no data for {deadline:?}")),
        };
        Err((peer, error))
    }

    async fn finish(self, sent_blocks: u64) -> Result<(PeerId, connector::PutBlocksReply), (PeerId, Error)> {
        let peer = self.peer;
        match self.answer().await {
            Ok(reply) if reply.complete == Some(false) => {
                Err((peer, Error::not_found("put blocks: some blocks below the root have not been sent")))
            }
            Ok(reply) if reply.blocks == sent_blocks => Ok((peer, reply)),
            Ok(reply) => {
                let stored = reply.blocks;
                Err((peer, Error::internal(format!("put blocks: only {stored} of {sent_blocks} blocks were stored"))))
            }
            Err(error) => Err((peer, error)),
        }
    }

    /// Ends the stream. Each batch that leaves the queue counts as progress.
    async fn answer(self) -> Result<connector::PutBlocksReply> {
        let Destination { peer, queue, stream, silences, .. } = self;
        let silent = || Error::outcome_unknown(format!("put blocks: no reply within {}s", FINISH_DEADLINE.as_secs()));
        for free in queue.capacity() + 1..=QUEUE_BATCHES {
            // If the stream has ended, its result says why.
            let _ = silences.wait(peer, FINISH_DEADLINE, queue.reserve_many(free)).await.ok_or_else(silent)?;
        }
        drop(queue);
        let outcome = silences.wait(peer, FINISH_DEADLINE, stream).await.ok_or_else(silent)?;
        outcome.map_err(|failure| Error::internal(format!("put blocks: {failure}")))?
    }
}
