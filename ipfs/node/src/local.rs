//! The blocks of the embedded node, as the verification of a copy uses them.

use std::path::Path;

use async_trait::async_trait;
use bytes::Bytes;
use ipfs_network::exchange::Want;
use ipfs_unixfs::{Verified, check_codec_known};
use pinfold_base::Cid;
use tokio::sync::Semaphore;

use super::Inner;
use super::hashing::Hashing;
use super::heal::BLOCK_DEADLINE;
use crate::Result;
use crate::dag::LocalBlocks;

/// Number of blocks that one walk reads in parallel.
const PARALLEL_READS: usize = 8;

pub struct DiskBlocks<'a> {
    inner: &'a Inner,
    reads: Semaphore,
    fetches: Semaphore,
    /// `None` if an interrupted walk begins again.
    pub hashing: Option<Hashing>,
}

impl DiskBlocks<'_> {
    pub fn new(inner: &Inner) -> DiskBlocks<'_> {
        let fetches = Semaphore::new(inner.config.fetch_parallel.max(1));
        DiskBlocks { inner, reads: Semaphore::new(PARALLEL_READS), fetches, hashing: None }
    }
}

#[async_trait]
impl LocalBlocks for DiskBlocks<'_> {
    async fn read(&self, cid: &Cid) -> Result<Option<Bytes>> {
        // This never fails, because the semaphore is never closed.
        let _permit = self.reads.acquire().await;
        let block = self.inner.store.get(cid).await?;
        if let (Some(hashing), Some(_)) = (&self.hashing, &block) {
            hashing.record(*cid).await;
        }
        Ok(block.map(Verified::into_data))
    }

    async fn hashed_leaf(&self, cid: &Cid) -> Result<Option<u64>> {
        let Some(hashing) = &self.hashing else { return Ok(None) };
        let _permit = self.reads.acquire().await;
        hashing.hashed_leaf(cid).await
    }

    async fn finish(&self) {
        if let Some(hashing) = &self.hashing {
            hashing.end().await;
        }
    }

    async fn contains(&self, cid: &Cid) -> Result<bool> {
        let _permit = self.reads.acquire().await;
        Ok(self.inner.store.contains(cid).await?)
    }

    async fn fetch(&self, want: Want) -> Result<Bytes> {
        let permit = self.fetches.acquire().await;
        let root = want.root;
        let block = self.inner.refetch(want, BLOCK_DEADLINE).await?;
        let data = block.data().clone();
        let enqueued = self.inner.store.enqueue_for(vec![block], &root).await?;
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
