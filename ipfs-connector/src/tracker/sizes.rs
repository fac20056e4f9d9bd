//! Measures complete copies. The embedded node knows their sizes. With Kubo, the size comes from hashing the blocks.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt as _, TryStreamExt as _};
use moka::sync::Cache;
use parking_lot::Mutex;
use pinfold_common::Cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::PinMode;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::connector::Held;
use pinfold_proto::connector::measure_reply::Size;
use pinfold_proto::ids::CidBytes;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::Tracker;
use crate::error::Result;
use crate::node::{self, Check, IpfsNode, VerifyEvent};

/// Maximum number of sizes that are remembered until the leader asks for them.
const MAX_KNOWN: u64 = 50_000;
/// Maximum number of copies that wait to be measured. The leader asks for further ones again.
const MAX_WAITING: usize = 2000;
const PARALLEL_COPIES: usize = 4;
/// Maximum time that an answer waits for copies that are being measured.
const DEADLINE: Duration = Duration::from_secs(1);

/// Clones share their state.
#[derive(Clone)]
pub struct Sizes {
    node: Arc<dyn IpfsNode>,
    known: Cache<(Cid, PinMode), u64>,
    waiting: Arc<Mutex<HashSet<Cid>>>,
    turns: Arc<Semaphore>,
    shutdown: Shutdown,
}

impl Sizes {
    pub fn new(node: Arc<dyn IpfsNode>, shutdown: Shutdown) -> Sizes {
        let turns = Arc::new(Semaphore::new(PARALLEL_COPIES));
        Sizes { node, known: Cache::new(MAX_KNOWN), waiting: Arc::default(), turns, shutdown }
    }

    /// Takes the size from a pin that has just succeeded. The embedded node leaves out what it had before.
    pub fn record_pinned(&self, cid: Cid, mode: PinMode, bytes: u64) {
        if self.node.embedded().is_none() && bytes > 0 {
            self.known.insert((cid, mode), bytes);
        }
    }

    /// Returns `None` if the copy is not complete.
    pub async fn measure(&self, cid: Cid, mode: PinMode) -> node::Result<Option<u64>> {
        if let Some(bytes) = self.known.get(&(cid, mode)) {
            return Ok(Some(bytes));
        }
        if let Some(node) = self.node.embedded()
            && let Some(bytes) = node.pin_size(&cid).await?
        {
            return Ok(Some(bytes));
        }
        let mut events = self.node.verify(cid, mode, Check::Hashes);
        while let Some(event) = events.try_next().await? {
            if let VerifyEvent::Done(findings) = event {
                return Ok((findings.missing == 0).then_some(findings.progress.bytes));
            }
        }
        Ok(None)
    }

    /// Measures a copy in the background, unless that is being done already.
    fn start(&self, cid: Cid, mode: PinMode) -> Option<JoinHandle<()>> {
        let mut waiting = self.waiting.lock();
        if self.known.contains_key(&(cid, mode)) || waiting.len() >= MAX_WAITING || !waiting.insert(cid) {
            return None;
        }
        let sizes = self.clone();
        Some(tokio::spawn(async move {
            let work = async {
                let _turn = sizes.turns.acquire().await;
                match sizes.measure(cid, mode).await {
                    Ok(Some(bytes)) => sizes.known.insert((cid, mode), bytes),
                    Ok(None) => {}
                    Err(error) => tracing::debug!(%cid, %error, "cannot measure a copy"),
                }
            };
            sizes.shutdown.race(work.boxed()).await;
            sizes.waiting.lock().remove(&cid);
        }))
    }
}

impl Tracker {
    /// Returns the size of each root block that the node has, in order.
    pub async fn measure_roots(&self, asked: &[Held]) -> Vec<Size> {
        let deadline = tokio::time::Instant::now() + DEADLINE;
        let mut sizes = vec![Size::default(); asked.len()];
        for (held, size) in asked.iter().zip(&mut sizes) {
            let Ok(cid) = cid_from_bytes(&held.cid) else { continue };
            // After a timeout, the leader asks again.
            let Ok(block) = tokio::time::timeout_at(deadline, self.node.get_block_local(&cid)).await else { break };
            let is_stored = ipfs_unixfs::inline_data(&cid).is_none();
            size.bytes = block.ok().flatten().map(|data| if is_stored { data.len() as u64 } else { 0 });
        }
        sizes
    }

    /// Returns the size of each pin that this peer has, in order.
    pub async fn measure(&self, asked: &[Held]) -> Result<Vec<Size>> {
        let cids: Vec<CidBytes> = asked.iter().map(|held| held.cid().clone()).collect();
        let items = self.store.get(&cids).await?;
        let copy = |held: &Held| {
            let item = items.get(held.cid()).filter(|item| item.is_complete() && item.revision >= held.revision)?;
            Some((cid_from_bytes(&item.cid).ok()?, item.mode))
        };
        let copies: Vec<Option<(Cid, PinMode)>> = asked.iter().map(copy).collect();
        let sizes = self.queue.sizes();
        let started = join_all(copies.iter().flatten().filter_map(|(cid, mode)| sizes.start(*cid, *mode)));
        // After a timeout, the leader asks again.
        let _ = tokio::time::timeout(DEADLINE, started).await;
        let size = |copy: Option<(Cid, PinMode)>| {
            let bytes = copy.and_then(|copy| sizes.known.get(&copy));
            Size { bytes, pending: copy.is_some() && bytes.is_none() }
        };
        Ok(copies.into_iter().map(size).collect())
    }
}
