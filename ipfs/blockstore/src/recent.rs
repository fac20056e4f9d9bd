//! Keeps small blocks in memory that were read from disk recently, because requests to a website read the same
//! directories again and again.

use std::time::Duration;

use ipfs_unixfs::Verified;
use moka::sync::Cache;
use pinfold_base::Cid;

/// Maximum total size of the small blocks.
const MAX_BYTES: usize = 32 * 1024 * 1024;
/// Maximum size of a small block. Larger ones belong to large files, which would fill the cache.
const MAX_SMALL_BYTES: u64 = 64 * 1024;
/// Approximate memory of an entry without its data.
const ENTRY_BYTES: u32 = 300;
/// After this time, a block is read from disk and verified again, so that damage is noticed.
const LIFETIME: Duration = Duration::from_secs(60);

/// The content of small public blocks, each with the [hidings](crate::store::Store::hidings) from before it was read.
pub struct RecentBlocks(Cache<Cid, (Verified, u64)>);

impl Default for RecentBlocks {
    fn default() -> RecentBlocks {
        let size = |_: &Cid, (block, _): &(Verified, u64)| {
            u32::try_from(block.data().len()).unwrap_or(u32::MAX).saturating_add(ENTRY_BYTES)
        };
        RecentBlocks(
            Cache::builder()
                .max_capacity(pinfold_base::cgroup::budget(MAX_BYTES) as u64)
                .weigher(size)
                .time_to_live(LIFETIME)
                .build(),
        )
    }
}

impl RecentBlocks {
    /// Returns the cached blocks, up to the first CID that is not in the cache.
    pub fn get_run(&self, cids: &[Cid], hidings: u64) -> Vec<Verified> {
        let valid = |cid: &Cid| self.0.get(cid).filter(|(_, read_at)| *read_at == hidings).map(|(block, _)| block);
        cids.iter().map_while(valid).collect()
    }

    pub fn add(&self, blocks: &[Verified], hidings: u64) {
        for block in blocks.iter().filter(|block| block.data().len() as u64 <= MAX_SMALL_BYTES) {
            self.0.insert(*block.cid(), (block.clone(), hidings));
        }
    }
}
