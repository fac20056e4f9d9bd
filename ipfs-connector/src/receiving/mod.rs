//! Receives the blocks of an upload, gives them a hold, and retries the pins that were waiting for them.

mod gathering;
pub mod offers;

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use ipfs_node::{EmbeddedNode, Measuring, Received as Verdict, Release};
use ipfs_unixfs::MAX_UPLOAD_ROOTS;
use parking_lot::Mutex;
use pinfold_common::Cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::Privacy;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::connector::put_blocks::Ending;
use pinfold_proto::connector::{PinnedCall, PutBlocks, UploadTerms};
use pinfold_proto::ids::CidBytes;
use tokio::sync::Semaphore;

use self::gathering::{Gathered, gather};
use crate::error;
use crate::holds::{HeldEdit, Holds, Unpinned};
use crate::kubo::directory;
use crate::node::KUBO_CANNOT_HIDE;
use crate::node::{Block, Blocks, NodeError, PutReport, Result};
use crate::tracker::Tracker;

/// Maximum number of tasks that wait for running attempts. If there are more, pins wait for their regular retry.
const MAX_WAITING_RETRIES: usize = 1024;
/// With Kubo, the maximum number of blocks in an upload without a pin, if its user has a quota. Their CIDs are in memory.
const MAX_UNPINNED_BLOCKS: usize = 500_000;
/// Time in which the tracker has usually finished the pin of an upload.
const PIN_TIME: Duration = Duration::from_millis(30);

pub struct Uploads {
    tracker: Tracker,
    holds: Holds,
    waiting_retries: Arc<Semaphore>,
    shutdown: Shutdown,
}

/// What the messages of one upload have contained.
#[derive(Default)]
struct Received {
    roots: Vec<Cid>,
    /// Without its blocks and roots.
    last_message: PutBlocks,
    last_block: Option<Cid>,
    /// Damaged copies that need one of the blocks.
    repairable: Vec<CidBytes>,
}

#[derive(Default)]
pub struct Stored {
    pub report: PutReport,
    /// 0 if there is none.
    pub hold: u64,
    /// See `UploadCopy.parts`.
    pub parts: Vec<Cid>,
    /// `None` if the content has not been checked.
    pub verdict: Option<Verdict>,
    pub edit: HeldEdit,
}

impl Uploads {
    pub fn new(tracker: Tracker, holds: Holds, shutdown: Shutdown) -> Uploads {
        Uploads { tracker, holds, waiting_retries: Arc::new(Semaphore::new(MAX_WAITING_RETRIES)), shutdown }
    }

    /// Passes one message at a time to the node, so that a slow node slows down the sender.
    pub async fn store(&self, messages: BoxStream<'static, Result<PutBlocks>>) -> error::Result<Stored> {
        let mut messages = messages.fuse();
        let first = messages.next().await.transpose()?;
        let key = first.as_ref().map(|message| message.upload.clone()).unwrap_or_default();
        let terms = first.as_ref().and_then(|message| message.terms.clone()).unwrap_or_default();
        if first.as_ref().is_some_and(PutBlocks::private) && self.tracker.node.capabilities().publishes_everything {
            return Err(NodeError::Refused(KUBO_CANNOT_HIDE.to_owned()).into());
        }
        let messages = stream::iter(first.map(Ok)).chain(messages);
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

        let stored = match self.tracker.node.embedded() {
            Some(node) => self.store_in_embedded(node, &key, terms, blocks.boxed(), &received).await,
            None => self.store_in_kubo(terms, blocks.boxed(), &received).await,
        };
        let (roots, repairable) = {
            let mut received = received.lock();
            (received.roots(), std::mem::take(&mut received.repairable))
        };
        if stored.is_ok() && !roots.is_empty() {
            self.tracker.queue.uploaded(CidBytes::from_parsed(&roots)).await;
        }
        self.retry(CidBytes::into_list(repairable)).await;
        stored
    }

    /// `key` is empty if the upload cannot be continued.
    async fn store_in_embedded(
        &self,
        node: &EmbeddedNode,
        key: &[u8],
        terms: UploadTerms,
        blocks: Blocks,
        received: &Mutex<Received>,
    ) -> error::Result<Stored> {
        if let Some(edit) = &terms.edit {
            let upload = offers::begin(node, key, &terms).await?;
            let report = upload.put(blocks).await?;
            let roots = received.lock().roots();
            let edit = self.holds.hold_edit(node, upload, edit, &roots).await?;
            return Ok(Stored { report, hold: edit.hold, edit, ..Stored::default() });
        }
        let gathered = if key.is_empty() { gather(blocks).await } else { Gathered::Unfinished(blocks) };
        let root = received.lock().only_pinned_root();
        let blocks = match (gathered, root) {
            (Gathered::All(blocks), Some(root)) => {
                self.holds.expect_new();
                let privacy = received.lock().privacy();
                let (report, hold) = node.put_finished(blocks, &root, privacy).await?;
                let ending = received.lock().last_message.ending();
                return self.check_waiting(node, &[root], ending, Stored { report, hold, ..Stored::default() }).await;
            }
            (Gathered::All(blocks), None) => stream::iter(blocks).map(Ok).boxed(),
            (Gathered::Unfinished(blocks), _) => blocks,
        };

        let upload = offers::begin(node, key, &terms).await?;
        let report = upload.put(blocks).await?;
        let mut stored = Stored { report, ..Stored::default() };
        let (roots, ending, unpinned) = {
            let received = received.lock();
            (received.roots(), received.last_message.ending(), received.unpinned(terms, &report))
        };
        if roots.is_empty() || ending == Ending::Interrupted {
            return Ok(stored);
        }

        // What the upload has skipped must stay from the check on.
        let Some(unpinned) = unpinned else {
            let privacy = received.lock().privacy();
            stored.hold = upload.finish(self.holds.waiting(&roots), &roots, privacy).await?;
            return self.check_waiting(node, &roots, ending, stored).await;
        };
        let mut dags = None;
        if ending != Ending::Unchecked {
            let dags = dags.insert(node.store().open_hold());
            node.store().hold(dags, &roots).await?;
            stored.verdict = check(node, &roots, ending).await?;
        }
        if stored.verdict != Some(Verdict::Incomplete) {
            (stored.hold, stored.parts) = self.holds.keep_in_store(upload, unpinned).await?;
        }
        Ok(stored)
    }

    /// Ends the hold of an upload that waits for its pin, if the content is incomplete.
    async fn check_waiting(
        &self,
        node: &EmbeddedNode,
        roots: &[Cid],
        ending: Ending,
        stored: Stored,
    ) -> error::Result<Stored> {
        let verdict = check(node, roots, ending).await?;
        if verdict == Some(Verdict::Incomplete) {
            self.holds.table.end(&[stored.hold], Release::Unwanted).await?;
        }
        Ok(Stored { verdict, ..stored })
    }

    async fn store_in_kubo(
        &self,
        terms: UploadTerms,
        blocks: Blocks,
        received: &Arc<Mutex<Received>>,
    ) -> error::Result<Stored> {
        let cids = Arc::new(Mutex::new(Vec::new()));
        let seen = terms.payer.is_some().then(|| cids.clone());
        let blocks = blocks.inspect_ok(move |block| {
            if let Some(mut cids) =
                seen.as_ref().map(|seen| seen.lock()).filter(|cids| cids.len() <= MAX_UNPINNED_BLOCKS)
            {
                cids.push(block.cid);
            }
        });
        // The node protects the blocks until their stream ends, so the lease must begin before that.
        let lease = Arc::new(Mutex::new(0));
        let leasing = lease_roots(self.holds.clone(), received.clone(), lease.clone());
        let blocks = blocks.chain(stream::once(leasing).filter_map(async |leased| leased.err().map(Err)));
        let put = self.tracker.node.put_blocks(blocks.boxed()).await;
        let waiting = *lease.lock();

        let keeping = async {
            let report = put?;
            let Some(unpinned) = received.lock().unpinned(terms, &report) else { return Ok((report, waiting)) };
            let cids = std::mem::take(&mut *cids.lock());
            Ok((report, self.keep_in_kubo(unpinned, &cids).await?))
        };
        let kept: error::Result<(PutReport, u64)> = keeping.await;
        if !matches!(kept, Ok((_, hold)) if hold == waiting) {
            self.holds.table.leases.end(&[waiting]).await;
        }
        kept.map(|(report, hold)| Stored { report, hold, ..Stored::default() })
    }

    /// `cids` are the blocks of an upload that may keep nothing else.
    async fn keep_in_kubo(&self, unpinned: Unpinned, cids: &[Cid]) -> error::Result<u64> {
        if cids.len() > MAX_UNPINNED_BLOCKS {
            let why =
                format!("with a quota, an upload without a pin may have at most {MAX_UNPINNED_BLOCKS} blocks; pin it");
            return Err(NodeError::Refused(why).into());
        }
        let (root, directories) = directory::keeping_only(cids)?;
        let tops = root.map_or_else(|| unpinned.roots.clone(), |root| vec![root]);
        // The lease comes first, because a collection may begin at any time.
        let lease = self.holds.keep_in_kubo(unpinned, &tops).await?;
        if !directories.is_empty() {
            self.tracker.node.put_blocks(stream::iter(directories).map(Ok).boxed()).await?;
        }
        Ok(lease)
    }

    /// Handles the news of what has become of an upload.
    pub async fn pinned(&self, news: PinnedCall) -> error::Result<()> {
        if news.is_refused && news.cids.is_empty() {
            self.holds.table.end(&[news.hold], Release::Unwanted).await?;
        } else if news.hold != 0 {
            let is_awaited = news.is_refused || !news.upload.is_empty();
            let delay = if is_awaited { Duration::ZERO } else { PIN_TIME };
            self.holds.set_pinned(news.hold, news.index, delay).await?;
        } else if news.spare_hold != 0 {
            self.holds.set_spare(news.spare_hold, news.index).await?;
        }
        self.retry(news.cids).await;
        Ok(self.end(&news.upload).await?)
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

async fn check(node: &EmbeddedNode, roots: &[Cid], ending: Ending) -> Result<Option<Verdict>> {
    match ending {
        Ending::Unchecked | Ending::Interrupted => Ok(None),
        Ending::Check => node.check_received(roots, Measuring::IfQuick).await.map(Some),
        Ending::Measure => node.check_received(roots, Measuring::Always).await.map(Some),
    }
}

/// Writes the ID of the lease to `lease`.
async fn lease_roots(holds: Holds, received: Arc<Mutex<Received>>, lease: Arc<Mutex<u64>>) -> Result<()> {
    let roots = received.lock().roots();
    if !roots.is_empty() {
        let id = holds.table.leases.add(holds.waiting(&roots), &roots).await?;
        *lease.lock() = id;
    }
    Ok(())
}

impl Received {
    /// `None` if a pin follows.
    fn unpinned(&self, terms: UploadTerms, report: &PutReport) -> Option<Unpinned> {
        let PutBlocks { is_unpinned, kept_for, record, .. } = self.last_message.clone();
        is_unpinned.then(|| Unpinned {
            terms,
            roots: self.roots(),
            bytes: report.bytes,
            is_checked: self.last_message.ending() != Ending::Unchecked,
            record,
            kept_for,
            privacy: self.privacy(),
        })
    }

    fn privacy(&self) -> Privacy {
        Privacy::of(self.last_message.private())
    }

    /// Returns the blocks of a message.
    fn add(&mut self, mut message: PutBlocks, tracker: &Tracker) -> Result<Vec<Block>> {
        let parse = |bytes: &[u8]| cid_from_bytes(bytes).map_err(|error| NodeError::Refused(error.to_string()));
        if self.roots.len() + message.roots.len() > MAX_UPLOAD_ROOTS {
            return Err(NodeError::Refused(format!("an upload may have at most {MAX_UPLOAD_ROOTS} roots")));
        }
        for root in std::mem::take(&mut message.roots) {
            self.roots.push(parse(&root)?);
        }
        let mut blocks = Vec::with_capacity(message.blocks.len());
        for block in std::mem::take(&mut message.blocks) {
            let cid = parse(&block.cid)?;
            self.last_block = Some(cid);
            self.repairable.extend(tracker.queue.wanted().take(&cid));
            blocks.push(Block { cid, data: block.data });
        }
        message.private = message.private.or(self.last_message.private);
        self.last_message = message;
        Ok(blocks)
    }

    /// The root of a finished upload, if it has only one, and a pin follows.
    fn only_pinned_root(&self) -> Option<Cid> {
        let [root] = self.roots()[..] else { return None };
        (!self.last_message.is_unpinned && self.last_message.ending() != Ending::Interrupted).then_some(root)
    }

    fn roots(&self) -> Vec<Cid> {
        if self.roots.is_empty() && self.last_message.ending() != Ending::Interrupted {
            self.last_block.into_iter().collect()
        } else {
            self.roots.clone()
        }
    }
}
