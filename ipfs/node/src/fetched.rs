//! Keeps blocks in memory that other peers have sent for strangers, so that a website is fast on a peer without a copy.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ipfs_unixfs::Verified;
use moka::sync::Cache;
use parking_lot::Mutex;
use pinfold_base::Cid;

const MAX_BYTES: u64 = 32 * 1024 * 1024;
/// Approximate memory of an entry without its data.
const ENTRY_BYTES: u32 = 300;
const LIFETIME: Duration = Duration::from_secs(300);
/// Time after the removal of a pin in which its holders may still serve it.
const REMOVAL_TIME: Duration = Duration::from_secs(10);

pub struct FetchedBlocks {
    /// Each with the end of its validity.
    blocks: Cache<Cid, (Verified, Instant)>,
    removed_at: Mutex<Option<Instant>>,
}

impl Default for FetchedBlocks {
    fn default() -> FetchedBlocks {
        let size = |_: &Cid, (block, _): &(Verified, Instant)| {
            u32::try_from(block.data().len()).unwrap_or(u32::MAX).saturating_add(ENTRY_BYTES)
        };
        let blocks = Cache::builder().max_capacity(MAX_BYTES).weigher(size).time_to_live(LIFETIME).build();
        FetchedBlocks { blocks, removed_at: Mutex::new(None) }
    }
}

impl FetchedBlocks {
    pub fn get(&self, cid: &Cid) -> Option<Verified> {
        self.blocks.get(cid).filter(|(_, until)| Instant::now() < *until).map(|(block, _)| block)
    }

    pub fn add(&self, block: &Verified, asked_at: Instant) {
        let removed_at = self.removed_at.lock();
        // A slow holder may not have obeyed the last removal yet. Its block stays for no longer than it has lagged.
        let lifetime = removed_at.map_or(LIFETIME, |at| asked_at.saturating_duration_since(at));
        if lifetime >= REMOVAL_TIME {
            // A reference would keep the whole buffer of the connection in memory.
            let data = Bytes::copy_from_slice(block.data());
            self.blocks.insert(*block.cid(), (Verified::unchanged(*block.cid(), data), asked_at + lifetime));
        }
    }

    /// Forgets all blocks, because this peer does not know which of them a removed pin had.
    pub fn clear(&self) {
        let mut removed_at = self.removed_at.lock();
        *removed_at = Some(Instant::now());
        self.blocks.invalidate_all();
    }
}
