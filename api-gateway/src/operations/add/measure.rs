//! Counts the bytes of an upload.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};

use ipfs_unixfs::Block;

/// Number of blocks that are remembered, so that repetitions count once.
const MAX_REMEMBERED: usize = 50_000;

#[derive(Default)]
pub(super) struct Size {
    pub bytes: u64,
    keys: RandomState,
    seen: HashSet<u64>,
}

impl Size {
    pub fn add(&mut self, block: &Block) {
        let key = self.keys.hash_one(block.cid.hash());
        let is_new = if self.is_exact() { self.seen.insert(key) } else { !self.seen.contains(&key) };
        if is_new {
            self.bytes += block.data.len() as u64;
        }
    }

    pub fn is_exact(&self) -> bool {
        self.seen.len() < MAX_REMEMBERED
    }
}
