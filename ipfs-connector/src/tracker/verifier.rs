//! Verifies pinned copies in the background, without changing them. A copy with a bad block is marked as damaged, and
//! the queue then repairs it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use ipfs_node::EmbeddedNode;
use moka::sync::Cache;
use parking_lot::Mutex;
use pinfold_common::Cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::PinMode;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::ids::CidBytes;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use super::queue::{Queue, update_rows};
use super::{PAGE, lost_disks};
use crate::error::Result;
use crate::node::{Check, IpfsNode, NodeError, VerifyEvent};
use crate::tracker::plan::item::Item;
use crate::tracker::plan::operation::{self, Outcome};
use crate::tracker::store::{RowUpdate, Store};

/// Maximum number of copies that wait to be hashed. Further requests are dropped, and their senders repeat them.
const MAX_WAITING: usize = 10_000;
/// Number of small copies that are hashed at the same time, and of large ones.
const PARALLEL_COPIES: usize = 4;
/// A copy that takes longer is large. It then waits for the other large ones, so that they do not hold up small ones.
const SMALL_COPY_TIME: Duration = Duration::from_secs(2);
/// After a copy was hashed, readers cannot have it hashed again for this many times as long as that took.
const SUSPICION_PAUSE_FACTOR: u32 = 20;

/// Handle to the task, shared by all clones.
#[derive(Clone)]
pub struct Verifier {
    store: Store,
    queue: Queue,
    node: Arc<dyn IpfsNode>,
    requests: mpsc::Sender<CidBytes>,
    /// The copies that wait or are being hashed.
    requested: Arc<Mutex<HashSet<CidBytes>>>,
    /// Signals that a copy has left `requested`.
    finished: watch::Sender<()>,
    /// The times until which suspicions about copies are ignored.
    trusted_until: Cache<CidBytes, Instant>,
}

pub struct VerifierTask {
    verifier: Verifier,
    requests: mpsc::Receiver<CidBytes>,
}

/// Creates the task and its handle.
pub fn create(store: Store, queue: Queue, node: Arc<dyn IpfsNode>) -> (Verifier, VerifierTask) {
    let (sender, requests) = mpsc::channel(MAX_WAITING);
    let verifier = Verifier {
        store,
        queue,
        node,
        requests: sender,
        requested: Arc::default(),
        finished: watch::Sender::new(()),
        trusted_until: Cache::new(MAX_WAITING as u64),
    };
    (verifier.clone(), VerifierTask { verifier, requests })
}

impl VerifierTask {
    pub async fn run(self, shutdown: Shutdown) {
        let verifier = &self.verifier;
        let finish = |cid: &CidBytes, hashed: Result<()>| {
            if let Err(error) = hashed {
                tracing::debug!(%error, "cannot verify a copy");
            }
            verifier.requested.lock().remove(cid);
            verifier.finished.send_replace(());
        };
        let large_turns = &Semaphore::new(PARALLEL_COPIES);
        let small_turns = &Semaphore::new(PARALLEL_COPIES);
        let work = ReceiverStream::new(self.requests).for_each_concurrent(MAX_WAITING, |cid: CidBytes| async move {
            let small_turn = small_turns.acquire().await;
            let mut hashing = verifier.hash(&cid).boxed();
            if let Ok(hashed) = tokio::time::timeout(SMALL_COPY_TIME, &mut hashing).await {
                return finish(&cid, hashed);
            }
            drop(small_turn);
            let _large_turn = match large_turns.try_acquire() {
                Ok(turn) => Ok(turn),
                Err(_) => {
                    // This stops the running check. The new one begins when it is awaited.
                    hashing = verifier.hash(&cid).boxed();
                    large_turns.acquire().await
                }
            };
            finish(&cid, hashing.await);
        });
        shutdown.race(work.boxed()).await;
    }
}

impl Verifier {
    /// Has a copy hashed soon.
    pub fn request(&self, cid: &CidBytes) {
        let mut requested = self.requested.lock();
        if !requested.contains(cid) && self.requests.try_send(cid.clone()).is_ok() {
            requested.insert(cid.clone());
        }
    }

    /// Has a copy hashed, because a reader says that it needs a block which the node lacks. The reader may be wrong.
    pub fn suspect(&self, cid: &CidBytes) {
        if self.trusted_until.get(cid).is_none_or(|until| until <= Instant::now()) {
            self.request(cid);
        }
    }

    /// Waits until none of these copies waits or is being hashed, but at most for `limit`.
    pub async fn wait_for(&self, cids: &[CidBytes], limit: Duration) {
        let is_done = |(): &()| {
            let requested = self.requested.lock();
            !cids.iter().any(|cid| requested.contains(cid))
        };
        // After a timeout, the caller reports that the copies are still being hashed.
        let _ = tokio::time::timeout(limit, self.finished.subscribe().wait_for(is_done)).await;
    }

    async fn hash(&self, cid: &CidBytes) -> Result<()> {
        let started = Instant::now();
        let index = *self.store.position().borrow();
        let item = self.store.get(std::slice::from_ref(cid)).await?.remove(cid);
        let Some(item) = item.filter(Item::is_complete) else {
            return Ok(());
        };
        if self.check(&item, item.mode, Check::Hashes).await? {
            self.queue.hashed().record(cid, index.max(item.revision));
            self.trusted_until.insert(item.cid, Instant::now() + started.elapsed() * SUSPICION_PAUSE_FACTOR);
        }
        Ok(())
    }

    /// Verifies a pinned copy, or with `PinMode::Direct` only its root. Returns whether it is intact.
    pub async fn check(&self, item: &Item, mode: PinMode, check: Check) -> Result<bool> {
        let mut events = self.node.verify(cid_from_bytes(&item.cid)?, mode, check);
        let why = loop {
            match events.next().await {
                Some(Ok(VerifyEvent::Progress(_))) => {}
                Some(Ok(VerifyEvent::Done(findings))) => match findings.first_missing {
                    Some(block) => break block.why,
                    None => return Ok(true),
                },
                // A copy that cannot be read must not count.
                Some(Err(NodeError::Damaged(why) | NodeError::Other(why))) => break why,
                Some(Err(error)) => return Err(error.into()),
                None => return Err(NodeError::Other("the verification ended without a result".into()).into()),
            }
        };

        let has_lost_disk = |node: &EmbeddedNode| node.store().has_lost_disk() && !node.store().has_unrecorded_damage();
        let why =
            if self.node.embedded().is_some_and(has_lost_disk) { format!("{}: {why}", lost_disks::WHY) } else { why };
        // The pin may have changed during the check.
        let now = self.store.get(std::slice::from_ref(&item.cid)).await?.remove(&item.cid);
        if let Some(now) = now.filter(|now| now.is_complete() && now.mode == item.mode) {
            self.mark_damaged(&now, why).await?;
        }
        Ok(false)
    }

    /// Marks those of these copies as damaged that still count.
    pub async fn mark_all_damaged(&self, pins: &[Cid]) -> Result<()> {
        self.mark_all(pins, "a block is missing or damaged").await
    }

    pub async fn mark_all(&self, pins: &[Cid], why: &str) -> Result<()> {
        for pins in pins.chunks(PAGE) {
            let cids = CidBytes::from_parsed(pins);
            let items = self.store.get(&cids).await?;
            let complete: Vec<&Item> = items.values().filter(|item| item.is_complete()).collect();
            let Some(first) = complete.first() else { continue };
            let rules = self.store.rules();
            let damaged = |item: &Item| operation::apply_outcome(item, Outcome::Damaged(why.to_owned()), &rules, 0.0);
            let updates = complete.iter().map(|item| RowUpdate::new(item, damaged(item))).collect();
            update_rows(&self.store, &self.queue, updates).await?;
            tracing::error!(cid = %cid_from_bytes(&first.cid)?, why, copies = complete.len(), "a copy is damaged; repairing it");
        }
        Ok(())
    }

    /// Makes a pinned copy stop counting, and queues its repair.
    pub async fn mark_damaged(&self, item: &Item, why: String) -> Result<()> {
        let damaged = operation::apply_outcome(item, Outcome::Damaged(why.clone()), &self.store.rules(), 0.0);
        let updated = update_rows(&self.store, &self.queue, vec![RowUpdate::new(item, damaged)]).await?;
        if updated == [true] {
            tracing::error!(cid = %cid_from_bytes(&item.cid)?, why, "a copy is damaged; repairing it");
        }
        Ok(())
    }
}
