//! Receives the blocks of an upload, protects them with a lease, and retries the pins that were waiting for them.

use std::sync::Arc;

use futures::stream::{self, BoxStream, StreamExt as _};
use ipfs_node::{EmbeddedNode, Measuring, Received as Verdict};
use ipfs_unixfs::MAX_UPLOAD_ROOTS;
use parking_lot::Mutex;
use pinfold_common::Cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::connector::PutBlocks;
use pinfold_proto::connector::put_blocks::Ending;
use pinfold_proto::ids::CidBytes;
use tokio::sync::Semaphore;

use crate::leases::Leases;
use crate::node::{Block, Blocks, NodeError, PutReport, Result};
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
    roots: Vec<Cid>,
    ending: Ending,
    last_block: Option<Cid>,
    /// Damaged copies that need one of the blocks.
    repairable: Vec<CidBytes>,
}

pub struct Stored {
    pub report: PutReport,
    pub lease: u64,
    /// `None` if the content has not been checked.
    pub verdict: Option<Verdict>,
}

impl Uploads {
    pub fn new(tracker: Tracker, leases: Leases, shutdown: Shutdown) -> Uploads {
        Uploads { tracker, leases, waiting_retries: Arc::new(Semaphore::new(MAX_WAITING_RETRIES)), shutdown }
    }

    /// Passes one message at a time to the node, so that a slow node slows down the sender.
    pub async fn store(&self, messages: BoxStream<'static, Result<PutBlocks>>) -> Result<Stored> {
        let mut messages = messages.fuse();
        let first = messages.next().await.transpose()?;
        let key = first.as_ref().map(|message| message.upload.clone()).unwrap_or_default();
        let messages = stream::iter(first.map(Ok)).chain(messages);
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
            let roots: Vec<Vec<u8>> = state.lock().roots().iter().map(Cid::to_bytes).collect();
            if roots.is_empty() {
                return None;
            }
            queue.uploaded(CidBytes::from_list(roots.clone())).await;
            leases.add(lease, roots).await.err().map(Err)
        });
        let lease_error = leasing.filter_map(std::future::ready);

        let blocks = blocks.chain(lease_error).boxed();
        let stored = match self.tracker.node.embedded() {
            Some(node) => store_and_check(node, &key, blocks, &received).await,
            None => self.tracker.node.put_blocks(blocks).await.map(|report| (report, None)),
        };
        if matches!(stored, Err(_) | Ok((_, Some(Verdict::Incomplete)))) {
            self.leases.end(vec![lease]).await;
        }
        let repairable = std::mem::take(&mut received.lock().repairable);
        self.retry(CidBytes::into_list(repairable)).await;
        stored.map(|(report, verdict)| Stored { report, lease, verdict })
    }

    /// Handles the news that the pinset contains these roots of an upload from log entry `index` on.
    pub async fn pinned(&self, roots: Vec<Vec<u8>>, index: u64, lease: u64) {
        self.leases.set_pinned(lease, index);
        self.retry(roots).await;
    }

    /// Ends an unfinished upload, if there is one with this key.
    pub async fn end(&self, key: &[u8]) -> Result<()> {
        match self.tracker.node.embedded() {
            Some(node) => node.end_upload(key).await,
            None => Ok(()),
        }
    }

    async fn retry(&self, pins: Vec<Vec<u8>>) {
        let running = self.tracker.retry_failed(CidBytes::from_list(pins)).await.unwrap_or_else(|error| {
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

/// `key` is empty if the upload cannot be continued.
async fn store_and_check(
    node: &EmbeddedNode,
    key: &[u8],
    blocks: Blocks,
    received: &Mutex<Received>,
) -> Result<(PutReport, Option<Verdict>)> {
    let upload = if key.is_empty() { None } else { Some(node.upload(key).await?) };
    let report = match &upload {
        Some(upload) => upload.put(blocks).await?,
        None => node.put_blocks(blocks).await?,
    };

    let roots = received.lock().roots();
    let ending = received.lock().ending;
    let verdict = match ending {
        Ending::Interrupted => return Ok((report, None)),
        Ending::Unchecked => None,
        Ending::Check => Some(node.check_received(&roots, Measuring::IfQuick).await?),
        Ending::Measure => Some(node.check_received(&roots, Measuring::Always).await?),
    };
    if let Some(upload) = upload.filter(|_| verdict != Some(Verdict::Incomplete)) {
        upload.hand_over(&roots).await?;
    }
    Ok((report, verdict))
}

impl Received {
    /// Returns the blocks of a message.
    fn add(&mut self, message: PutBlocks, tracker: &Tracker) -> Result<Vec<Block>> {
        let parse = |bytes: &[u8]| cid_from_bytes(bytes).map_err(|error| NodeError::Refused(error.to_string()));
        if self.roots.len() + message.roots.len() > MAX_UPLOAD_ROOTS {
            return Err(NodeError::Refused(format!("an upload may have at most {MAX_UPLOAD_ROOTS} roots")));
        }
        for root in &message.roots {
            self.roots.push(parse(root)?);
        }
        self.ending = message.ending();
        let mut blocks = Vec::with_capacity(message.blocks.len());
        for block in message.blocks {
            let cid = parse(&block.cid)?;
            self.last_block = Some(cid);
            self.repairable.extend(tracker.queue.wanted().take(&cid));
            blocks.push(Block { cid, data: block.data });
        }
        Ok(blocks)
    }

    fn roots(&self) -> Vec<Cid> {
        if self.roots.is_empty() && self.ending != Ending::Interrupted {
            self.last_block.into_iter().collect()
        } else {
            self.roots.clone()
        }
    }
}
