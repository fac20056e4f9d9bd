//! The blocks of the embedded node, as one walk through a DAG uses them.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use ipfs_blockstore::key::Key;
use ipfs_network::exchange::Want;
use ipfs_unixfs::check_codec_known;
use parking_lot::Mutex;
use pinfold_base::Cid;
use tokio::sync::Semaphore;

use super::Inner;
use super::heal::BLOCK_DEADLINE;
use crate::Result;
use crate::dag::LocalBlocks;

/// Number of blocks that one walk reads in parallel.
const PARALLEL_READS: usize = 8;
/// Number of blocks whose temporary protection ends together.
const RELEASED_AT_ONCE: usize = 256;

pub struct DiskBlocks<'a> {
    inner: &'a Inner,
    reads: Semaphore,
    fetches: Semaphore,
    /// Blocks that a pin has found on disk, and that may still have temporary protection. `None` if the walk does not
    /// belong to a pin.
    found: Option<Mutex<Vec<Key>>>,
}

impl DiskBlocks<'_> {
    pub fn for_pin(inner: &Inner) -> DiskBlocks<'_> {
        DiskBlocks { found: Some(Mutex::default()), ..DiskBlocks::for_verification(inner) }
    }

    pub fn for_verification(inner: &Inner) -> DiskBlocks<'_> {
        let fetches = Semaphore::new(inner.config.fetch_parallel.max(1));
        DiskBlocks { inner, reads: Semaphore::new(PARALLEL_READS), fetches, found: None }
    }

    /// Ends the temporary protection of the blocks found so far, because the pin now protects them. After an unpin,
    /// garbage collection can then remove the blocks without delay.
    pub async fn end_protection(&self) {
        let keys = self.found.as_ref().map(|found| std::mem::take(&mut *found.lock())).unwrap_or_default();
        if !keys.is_empty() {
            self.inner.store.index().release(keys).await;
        }
    }

    async fn note_found(&self, cid: &Cid) {
        let Some(found) = self.found.as_ref().filter(|_| self.inner.store.index().has_protected()) else { return };
        found.lock().push(Key::of(cid));
        if found.lock().len() >= RELEASED_AT_ONCE {
            self.end_protection().await;
        }
    }
}

#[async_trait]
impl LocalBlocks for DiskBlocks<'_> {
    async fn read(&self, cid: &Cid) -> Result<Option<Bytes>> {
        // This never fails, because the semaphore is never closed.
        let _permit = self.reads.acquire().await;
        let Some(block) = self.inner.store.get_or_clear(cid).await? else { return Ok(None) };
        self.note_found(cid).await;
        Ok(Some(block.into_data()))
    }

    async fn contains(&self, cid: &Cid) -> Result<bool> {
        let _permit = self.reads.acquire().await;
        Ok(self.inner.store.absent(vec![Key::of(cid)]).await?.is_empty())
    }

    async fn fetch(&self, want: Want) -> Result<Bytes> {
        let Inner { sources, store, config, .. } = self.inner;
        let permit = self.fetches.acquire().await;
        let fetched = match self.found {
            Some(_) => sources.fetch_patiently(want, config.pin_timeout).await,
            None => sources.fetch(want, BLOCK_DEADLINE).await,
        };
        let block = match fetched {
            Ok(block) => block,
            Err(error) => {
                // Other pins may need the same block.
                store.note_absent(&want.cid).await;
                return Err(error);
            }
        };
        let data = block.data().clone();
        let enqueued = store.enqueue(vec![block], Duration::ZERO).await?;
        drop(permit);
        enqueued.on_disk().await?;
        Ok(data)
    }

    fn check_supported(&self, cid: &Cid) -> Result<()> {
        Ok(check_codec_known(cid)?)
    }

    fn scratch(&self) -> &Path {
        self.inner.store.scratch()
    }
}
