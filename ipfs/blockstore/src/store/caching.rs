//! Gives the [cache](crate::cache) the space that the store does not need. Its failures are only logged, because its blocks
//! can be fetched again.

use std::io;

use ipfs_unixfs::Verified;
use pinfold_base::Cid;
use tokio::task::spawn_blocking;

use super::Store;
use super::read::RUN_BYTES;
use crate::cache::Cache;

impl Store {
    pub fn cached_bytes(&self) -> u64 {
        self.shared.cache.bytes()
    }

    pub fn is_cached(&self, cid: &Cid) -> bool {
        self.shared.cache.contains(cid)
    }

    /// Returns the first blocks of a list, as far as the cache has them. They are checked by a checksum, not by their hash.
    pub async fn cached_run(&self, cids: &[Cid]) -> Vec<Verified> {
        if self.shared.cache.is_loaded() && !cids.first().is_some_and(|first| self.is_cached(first)) {
            return Vec::new();
        }
        let cids = cids.to_vec();
        let read = move |cache: &Cache| {
            let mut run = Vec::new();
            let mut bytes = 0;
            for block in cids.iter().map_while(|cid| cache.read(cid)) {
                bytes += block.data().len();
                run.push(block);
                if bytes >= RUN_BYTES {
                    break;
                }
            }
            Ok(run)
        };
        self.with_cache(read).await
    }

    pub async fn add_to_cache(&self, blocks: Vec<Verified>) {
        if self.shared.options.cache_bytes > 0 && !blocks.is_empty() {
            let max_bytes = self.shared.room_for_cache();
            self.with_cache(move |cache| cache.add(&blocks, max_bytes)).await;
        }
    }

    pub async fn remove_from_cache(&self, cid: Cid) {
        self.with_cache(move |cache| cache.remove(&cid)).await;
    }

    pub async fn clear_cache(&self) {
        self.with_cache(|cache| cache.shrink(0)).await;
    }

    /// Call this regularly: blocks expire, and other files may fill the disk.
    pub async fn tidy_cache(&self) {
        if self.cached_bytes() > 0 || !self.shared.cache.is_loaded() {
            // The room is known only when the files have been counted.
            self.with_cache(|cache| cache.shrink(u64::MAX)).await;
            self.make_cache_yield().await;
        }
    }

    pub(super) async fn make_cache_yield(&self) {
        if self.cached_bytes() == 0 {
            return;
        }
        let max_bytes = self.shared.room_for_cache();
        if self.cached_bytes() > max_bytes {
            self.with_cache(move |cache| cache.shrink(max_bytes)).await;
        }
    }

    async fn with_cache<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&Cache) -> io::Result<T> + Send + 'static,
    ) -> T {
        let shared = self.shared.clone();
        let outcome = spawn_blocking(move || work(&shared.cache)).await.unwrap_or_else(|error| Err(error.into()));
        outcome
            .inspect_err(|error| tracing::warn!(%error, "cannot change the cache of fetched blocks"))
            .unwrap_or_default()
    }
}
