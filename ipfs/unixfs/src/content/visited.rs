//! Remembers which blocks a walk has visited, so that it does not read them again.

use std::collections::HashSet;

use multihash::Multihash;
use pinfold_base::Cid;
use pinfold_base::key_set::KeySet;

use super::ReadError;
use crate::is_leaf;

/// Whether a block that occurs several times in the DAG is sent each time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duplicates {
    Send,
    Omit,
}

#[derive(Default)]
pub struct Visited {
    keys: KeySet,
    /// Blocks that were requested, but have not been visited yet.
    requested: HashSet<Multihash<64>>,
}

/// Keys with a codec name nodes, because the links of a block depend on the codec with which it is read.
#[derive(Hash)]
enum Key<'a> {
    Block(&'a Multihash<64>),
    /// A node whose links have all been followed.
    Followed(u64, &'a Multihash<64>),
    Tagged {
        tag: u64,
        codec: u64,
        hash: &'a Multihash<64>,
    },
}

impl Visited {
    /// Approximate size in memory.
    pub fn size_bytes(&self) -> usize {
        self.keys.size_bytes() + self.requested.capacity() * size_of::<Multihash<64>>()
    }

    /// Adds a visited block. Returns whether this is its first visit.
    pub fn add_block(&mut self, cid: &Cid) -> Result<bool, ReadError> {
        Ok(self.keys.insert(Key::Block(cid.hash()))?)
    }

    /// Adds a pair of a CID, whatever its version, and a number of the caller. Returns whether the pair is new.
    pub fn add_cid(&mut self, cid: &Cid, tag: u64) -> Result<bool, ReadError> {
        Ok(self.keys.insert(Key::Tagged { tag, codec: cid.codec(), hash: cid.hash() })?)
    }

    /// Records that all links of a visited block are being followed.
    pub fn add_node(&mut self, cid: &Cid) -> Result<(), ReadError> {
        if !is_leaf(cid) {
            self.keys.insert(Key::Followed(cid.codec(), cid.hash()))?;
        }
        Ok(())
    }

    /// Whether another visit to this block would find nothing new, neither in the block nor below it.
    pub fn is_complete(&self, cid: &Cid) -> bool {
        let key = if is_leaf(cid) { Key::Block(cid.hash()) } else { Key::Followed(cid.codec(), cid.hash()) };
        // The visit reports an error.
        self.keys.contains(key).unwrap_or(false)
    }

    /// Records that a block is being requested. Returns false if the block need not be requested, because it was
    /// requested before, or its subtree is complete.
    pub fn begin_request(&mut self, cid: &Cid) -> bool {
        !self.is_complete(cid) && self.requested.insert(*cid.hash())
    }

    /// Allows a block to be requested again.
    pub fn end_request(&mut self, cid: &Cid) {
        self.requested.remove(cid.hash());
    }
}
