//! Receives the blocks of an upload, protects them with a lease, and retries the pins that were waiting for them.

use std::sync::Arc;

use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use ipfs_node::{EmbeddedNode, Measuring, Received as Verdict, Unpinned};
use ipfs_unixfs::MAX_UPLOAD_ROOTS;
use parking_lot::Mutex;
use pinfold_common::Cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::connector::put_blocks::Ending;
use pinfold_proto::connector::{PutBlocks, UploadTerms};
use pinfold_proto::ids::CidBytes;
use tokio::sync::Semaphore;

use crate::kubo::directory;
use crate::leases::{Charge, Leases};
use crate::node::{Block, Blocks, NodeError, PutReport, Result};
use crate::reservations::Reservations;
use crate::tracker::Tracker;
use crate::unpinned::Keeper;
use crate::{error, offers};

/// Maximum number of tasks that wait for running attempts. If there are more, pins wait for their regular retry.
const MAX_WAITING_RETRIES: usize = 1024;
/// With Kubo, the maximum number of blocks in an upload without a pin, if its user has a quota. Their CIDs are in memory.
const MAX_UNPINNED_BLOCKS: usize = 500_000;

pub struct Uploads {
    tracker: Tracker,
    leases: Leases,
    reservations: Reservations,
    waiting_retries: Arc<Semaphore>,
    shutdown: Shutdown,
}

/// What the messages of one upload have contained.
#[derive(Default)]
struct Received {
    roots: Vec<Cid>,
    ending: Ending,
    is_unpinned: bool,
    kept_for: Option<String>,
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
    pub fn new(tracker: Tracker, leases: Leases, reservations: Reservations, shutdown: Shutdown) -> Uploads {
        Uploads {
            tracker,
            leases,
            reservations,
            waiting_retries: Arc::new(Semaphore::new(MAX_WAITING_RETRIES)),
            shutdown,
        }
    }

    /// Passes one message at a time to the node, so that a slow node slows down the sender.
    pub async fn store(&self, messages: BoxStream<'static, Result<PutBlocks>>) -> error::Result<Stored> {
        let mut messages = messages.fuse();
        let first = messages.next().await.transpose()?;
        let key = first.as_ref().map(|message| message.upload.clone()).unwrap_or_default();
        let terms = first.as_ref().and_then(|message| message.terms.clone()).unwrap_or_default();
        let is_unpinned = first.as_ref().is_some_and(|message| message.is_unpinned);
        let messages = stream::iter(first.map(Ok)).chain(messages);
        let lease = self.leases.new_id();
        let received = Arc::new(Mutex::new(Received { is_unpinned, ..Received::default() }));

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
            leases.add(lease, roots, None).await.err().map(Err)
        });
        let lease_error = leasing.filter_map(std::future::ready);

        let blocks = blocks.chain(lease_error).boxed();
        let stored = match self.tracker.node.embedded() {
            Some(node) => self.store_in_embedded(node, &key, &terms, lease, blocks, &received).await,
            None => self.store_in_kubo(&terms, lease, blocks, &received).await,
        };
        if matches!(stored, Err(_) | Ok((_, Some(Verdict::Incomplete)))) {
            self.leases.end(vec![lease]).await;
        }
        let repairable = std::mem::take(&mut received.lock().repairable);
        self.retry(CidBytes::into_list(repairable)).await;
        stored.map(|(report, verdict)| Stored { report, lease, verdict })
    }

    /// `key` is empty if the upload cannot be continued.
    async fn store_in_embedded(
        &self,
        node: &EmbeddedNode,
        key: &[u8],
        terms: &UploadTerms,
        lease: u64,
        blocks: Blocks,
        received: &Mutex<Received>,
    ) -> error::Result<(PutReport, Option<Verdict>)> {
        let upload = offers::begin(node, key, terms).await?;
        if received.lock().is_unpinned {
            upload.set_unpinned();
        }
        let report = upload.put(blocks).await?;
        let (roots, ending, kept_for) = {
            let received = received.lock();
            (received.roots(), received.ending, received.kept_for.clone())
        };
        if ending == Ending::Interrupted {
            return Ok((report, None));
        }

        let holds_the_dags = key.is_empty() && terms.payer.is_none();
        let mut kept = if holds_the_dags { upload.clone() } else { upload.with_dags(&roots).await? };
        let verdict = match ending {
            Ending::Unchecked | Ending::Interrupted => None,
            Ending::Check => Some(node.check_received(&roots, Measuring::IfQuick).await?),
            Ending::Measure => Some(node.check_received(&roots, Measuring::Always).await?),
        };
        if verdict == Some(Verdict::Incomplete) {
            return Ok((report, verdict));
        }

        let charge = received.lock().charge(terms, &report);
        let Some(charge) = charge else {
            if let Some(user) = kept_for {
                kept.keep(Unpinned { user, is_charged: false, bytes: report.bytes }).await?;
                self.leases.end(vec![lease]).await;
            } else {
                self.leases.set_upload(lease, kept.finish());
                if received.lock().is_unpinned {
                    self.leases.set_unpinned_bytes(lease, report.bytes);
                }
            }
            return Ok((report, verdict));
        };
        let tops = if is_paid(node, &roots, &report).await? { roots } else { upload.tops(&roots).await? };
        if tops.len() >= MAX_UPLOAD_ROOTS {
            let why =
                format!("with a quota, an upload without a pin may have fewer than {MAX_UPLOAD_ROOTS} parts; pin it");
            return Err(NodeError::Refused(why).into());
        }
        kept = upload.with_dags(&tops).await?;
        if kept_for.is_some() {
            self.reservations.keep(kept, charge, terms.reservation).await?;
            self.leases.end(vec![lease]).await;
            return Ok((report, verdict));
        }
        let charged = self.leases.new_id();
        self.reservations.lease(charged, &tops, charge, terms.reservation).await?;
        self.leases.end(vec![lease]).await;
        self.leases.set_upload(charged, kept.finish());
        self.leases.set_unpinned_bytes(charged, report.bytes);
        Ok((report, verdict))
    }

    async fn store_in_kubo(
        &self,
        terms: &UploadTerms,
        lease: u64,
        blocks: Blocks,
        received: &Mutex<Received>,
    ) -> error::Result<(PutReport, Option<Verdict>)> {
        let cids = Arc::new(Mutex::new(Vec::new()));
        let seen = terms.payer.is_some().then(|| cids.clone());
        let blocks = blocks.inspect_ok(move |block| {
            if let Some(mut cids) =
                seen.as_ref().map(|seen| seen.lock()).filter(|cids| cids.len() <= MAX_UNPINNED_BLOCKS)
            {
                cids.push(block.cid);
            }
        });
        let report = self.tracker.node.put_blocks(blocks.boxed()).await?;
        let Some(charge) = received.lock().charge(terms, &report) else { return Ok((report, None)) };

        let cids = std::mem::take(&mut *cids.lock());
        if cids.len() > MAX_UNPINNED_BLOCKS {
            let why =
                format!("with a quota, an upload without a pin may have at most {MAX_UNPINNED_BLOCKS} blocks; pin it");
            return Err(NodeError::Refused(why).into());
        }
        let (root, directories) = directory::keeping_only(&cids)?;
        // The lease comes first, because a collection may begin at any time.
        let charged = self.leases.new_id();
        self.reservations.lease(charged, root.as_slice(), charge, terms.reservation).await?;
        if !directories.is_empty() {
            self.tracker.node.put_blocks(stream::iter(directories).map(Ok).boxed()).await?;
        }
        self.leases.end(vec![lease]).await;
        Ok((report, None))
    }

    /// Handles the news that some roots of a lease will not be pinned. The lease itself protects the others.
    pub fn refused(&self, lease: u64, has_pinned_roots: bool) {
        match self.tracker.node.embedded().zip(self.leases.upload_of(lease)) {
            Some((node, upload)) if has_pinned_roots => node.expire(upload),
            Some((node, upload)) => node.abandon(upload),
            None => {}
        }
    }

    /// Handles the news that the pinset contains these roots of an upload from log entry `index` on.
    pub async fn pinned(&self, roots: Vec<Vec<u8>>, index: u64, lease: u64) {
        self.leases.set_pinned(lease, index);
        self.retry(roots).await;
    }

    pub async fn check_reservations(&self) -> error::Result<()> {
        if let Some(keeper) = Keeper::new(&self.tracker, &self.leases) {
            keeper.release_pinned(None).await?;
        }
        self.reservations.check().await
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

/// Whether the upload has one complete DAG, and has brought at least as many bytes as this has.
async fn is_paid(node: &EmbeddedNode, roots: &[Cid], report: &PutReport) -> Result<bool> {
    /// The DAG of a smaller upload is not worth a long measurement.
    const MANY_BLOCKS: u64 = 1000;

    if report.blocks < 2 {
        return Ok(false);
    }
    let measuring = if report.blocks < MANY_BLOCKS { Measuring::IfQuick } else { Measuring::Always };
    let received = node.check_received(roots, measuring).await?;
    Ok(matches!(received, Verdict::Complete { bytes: Some(bytes) } if bytes <= report.bytes))
}

impl Received {
    /// `None` if a pin follows, or the user has no quota.
    fn charge(&self, terms: &UploadTerms, report: &PutReport) -> Option<Charge> {
        terms.payer.clone().filter(|_| self.is_unpinned).map(|user| Charge { user, bytes: report.bytes })
    }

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
        self.is_unpinned = message.is_unpinned;
        self.kept_for = message.kept_for;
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
