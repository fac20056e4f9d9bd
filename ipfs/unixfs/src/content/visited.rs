//! Remembers which blocks a walk has visited, so that it does not read them again.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, Hash, RandomState};

use pinfold_base::Cid;

use super::ReadError;
use crate::is_leaf;

/// Maximum number of blocks in a CAR file without duplicates. Remembering them takes about 140 MB of memory, or twice
/// as much if all of them have links.
const MAX_REMEMBERED: usize = 4 * 1024 * 1024;

/// The blocks that a walk has visited. To save memory, each is identified by a 128-bit hash. The hash has a random key,
/// so that nobody can construct a collision.
#[derive(Default)]
pub struct Visited {
    keys: [RandomState; 2],
    blocks: HashSet<u128>,
    /// Nodes whose links have all been followed.
    nodes: HashSet<u128>,
    /// Blocks that were requested, but have not been visited yet.
    requested: HashSet<u128>,
}

impl Visited {
    /// Approximate size in memory.
    pub fn size_bytes(&self) -> usize {
        (self.blocks.capacity() + self.nodes.capacity() + self.requested.capacity()) * size_of::<u128>()
    }

    /// Adds a visited block. Returns whether this is its first visit.
    pub fn add_block(&mut self, cid: &Cid) -> Result<bool, ReadError> {
        let key = self.block_key(cid);
        remember(&mut self.blocks, key)
    }

    /// Adds a pair of a CID, whatever its version, and a number of the caller. Returns whether the pair is new.
    pub fn add_cid(&mut self, cid: &Cid, tag: u64) -> Result<bool, ReadError> {
        let key = self.hash((tag, self.node_key(cid)));
        remember(&mut self.nodes, key)
    }

    /// Records that all links of a visited block are being followed.
    pub fn add_node(&mut self, cid: &Cid) -> Result<(), ReadError> {
        if is_leaf(cid) {
            return Ok(());
        }
        let key = self.node_key(cid);
        remember(&mut self.nodes, key)?;
        Ok(())
    }

    /// Whether another visit to this block would find nothing new, neither in the block nor below it.
    pub fn is_complete(&self, cid: &Cid) -> bool {
        if is_leaf(cid) { self.blocks.contains(&self.block_key(cid)) } else { self.nodes.contains(&self.node_key(cid)) }
    }

    /// Records that a block is being requested. Returns false if the block need not be requested, because it was
    /// requested before, or its subtree is complete.
    pub fn begin_request(&mut self, cid: &Cid) -> bool {
        let key = self.block_key(cid);
        !self.is_complete(cid) && self.requested.insert(key)
    }

    /// Allows a block to be requested again.
    pub fn end_request(&mut self, cid: &Cid) {
        let key = self.block_key(cid);
        self.requested.remove(&key);
    }

    fn block_key(&self, cid: &Cid) -> u128 {
        self.hash((cid.hash().code(), cid.hash().digest()))
    }

    /// The key includes the codec, because the links of a block depend on the codec with which it is read.
    fn node_key(&self, cid: &Cid) -> u128 {
        self.hash((cid.codec(), cid.hash().code(), cid.hash().digest()))
    }

    fn hash(&self, value: impl Hash) -> u128 {
        let [high, low] = self.keys.each_ref().map(|key| u128::from(key.hash_one(&value)));
        high << 64 | low
    }
}

/// Adds a block to a set. Returns whether it is new.
fn remember(set: &mut HashSet<u128>, key: u128) -> Result<bool, ReadError> {
    let is_new = set.insert(key);
    if set.len() > MAX_REMEMBERED {
        let message = format!("a result without duplicates can have at most {MAX_REMEMBERED} blocks");
        return Err(ReadError::Unsupported(message));
    }
    Ok(is_new)
}
