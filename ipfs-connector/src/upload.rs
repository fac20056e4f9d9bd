//! Receives the blocks of an upload, protects them with a lease, and retries the pins that were waiting for them.

use std::sync::Arc;

use futures::stream::{self, BoxStream, StreamExt as _};
use ipfs_unixfs::MAX_UPLOAD_ROOTS;
use parking_lot::Mutex;
use pinfold_common::Cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::connector::PutBlocks;
use tokio::sync::Semaphore;

use crate::leases::Leases;
use crate::node::{Block, NodeError, PutReport, Result};
use crate::tracker::Tracker;

/// Maximum number of tasks that wait for running attempts. If there are more, pins wait for their regular retry.
const MAX_WAITING_RETRIES: usize = 1024;

pub struct Uploads {
    tracker: Tracker,
    leases: Leases,
    waiting_retries: Arc<Semaphore>,
    shutdown: Shutdown,
}

/// What the messages of one upload have contained.
#[derive(Default)]
struct Received {
    roots: Vec<Vec<u8>>,
    last_block: Option<Cid>,
    /// Damaged copies that need one of the blocks.
    repairable: Vec<Vec<u8>>,
}

impl Uploads {
    pub fn new(tracker: Tracker, leases: Leases, shutdown: Shutdown) -> Uploads {
        Uploads { tracker, leases, waiting_retries: Arc::new(Semaphore::new(MAX_WAITING_RETRIES)), shutdown }
    }

    /// Stores an upload, and returns the ID of its lease. Passes one message at a time to the node, so that a slow node
    /// slows down the sender.
    pub async fn store(&self, messages: BoxStream<'static, Result<PutBlocks>>) -> Result<(PutReport, u64)> {
        let lease = self.leases.new_id();
        let received = Arc::new(Mutex::new(Received::default()));

        let tracker = self.tracker.clone();
        let state = received.clone();
        let blocks = messages.flat_map(move |message| {
            let results = match message.and_then(|message| state.lock().add(message, &tracker)) {
                Ok(blocks) => blocks.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            };
            stream::iter(results)
        });

        // The node protects the blocks until their stream ends, so the lease must begin before that.
        let leases = self.leases.clone();
        let state = received.clone();
        let queue = self.tracker.queue.clone();
        let leasing = stream::once(async move {
            let roots = state.lock().take_roots();
            queue.uploaded(roots.clone()).await;
            leases.add(lease, roots).await.err().map(Err)
        });
        let lease_error = leasing.filter_map(std::future::ready);

        let stored = self.tracker.node.put_blocks(blocks.chain(lease_error).boxed()).await;
        if stored.is_err() {
            self.leases.end(vec![lease]).await;
        }
        let repairable = std::mem::take(&mut received.lock().repairable);
        self.retry(repairable).await;
        Ok((stored?, lease))
    }

    /// Handles the news that the pinset contains these roots of an upload from log entry `index` on.
    pub async fn pinned(&self, roots: Vec<Vec<u8>>, index: u64, lease: u64) {
        self.leases.set_pinned(lease, index);
        self.retry(roots).await;
    }

    async fn retry(&self, pins: Vec<Vec<u8>>) {
        let running = self.tracker.retry_failed(pins).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot retry pins after an upload; they wait for their next attempt");
            Vec::new()
        });
        if !running.is_empty()
            && let Ok(permit) = self.waiting_retries.clone().try_acquire_owned()
        {
            let tracker = self.tracker.clone();
            let shutdown = self.shutdown.clone();
            tokio::spawn(async move {
                shutdown.race(tracker.retry_after_attempts(running)).await;
                drop(permit);
            });
        }
    }
}

impl Received {
    /// Returns the blocks of a message.
    fn add(&mut self, message: PutBlocks, tracker: &Tracker) -> Result<Vec<Block>> {
        let parse = |bytes: &[u8]| cid_from_bytes(bytes).map_err(|error| NodeError::Refused(error.to_string()));
        if self.roots.len() + message.roots.len() > MAX_UPLOAD_ROOTS {
            return Err(NodeError::Refused(format!("an upload may have at most {MAX_UPLOAD_ROOTS} roots")));
        }
        for root in &message.roots {
            self.roots.push(parse(root)?.to_bytes());
        }
        let mut blocks = Vec::with_capacity(message.blocks.len());
        for block in message.blocks {
            let cid = parse(&block.cid)?;
            self.last_block = Some(cid);
            self.repairable.extend(tracker.queue.wanted().take(&cid));
            blocks.push(Block { cid, data: block.data });
        }
        Ok(blocks)
    }

    fn take_roots(&mut self) -> Vec<Vec<u8>> {
        if self.roots.is_empty() {
            self.last_block.iter().map(Cid::to_bytes).collect()
        } else {
            std::mem::take(&mut self.roots)
        }
    }
}
