//! The links between the blocks of CAR files. To save memory, a block is identified by a 128-bit hash. The hash has a
//! random key, so that nobody can construct a collision.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};

use ipfs_unixfs::{Block, MAX_UPLOAD_ROOTS, stored_links};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::{Cid, Error, Result};

/// Maximum number of blocks in one upload, and of linked blocks that have not arrived yet.
const MAX_BLOCKS: usize = 1 << 20;
/// Approximate memory of a block that has arrived, including its share of a [`Search`].
const PRESENT_BYTES: usize = 80;
/// Approximate memory of a CID with its key.
const CID_BYTES: usize = 140;

type Key = u128;

#[derive(Default)]
pub struct Graph {
    keys: [RandomState; 2],
    /// The links of each block that has arrived.
    present: HashMap<Key, Box<[Key]>>,
    link_count: usize,
    /// The binary CIDs of the linked blocks that have not arrived.
    missing: HashMap<Key, Box<[u8]>>,
    /// The binary CIDs of the blocks that no other block links to.
    tops: HashMap<Key, Box<[u8]>>,
}

/// A search for the missing blocks below some roots.
#[derive(Default)]
pub struct Search {
    seen: HashSet<Key>,
    /// Blocks whose links have not been followed.
    pending: Vec<Key>,
    /// Blocks that were missing when the search reached them.
    missing: Vec<Key>,
}

impl Search {
    pub fn missing_count(&self) -> usize {
        self.missing.len()
    }
}

impl Graph {
    /// Records a block and its links. Returns whether the block is new.
    pub fn add(&mut self, block: &Block) -> Result<bool> {
        let key = self.key(&block.cid);
        if self.present.contains_key(&key) {
            return Ok(false);
        }
        if self.missing.remove(&key).is_none() {
            self.tops.insert(key, block.cid.to_bytes().into());
        }
        let links = stored_links(&block.cid, &block.data).map_err(|error| Error::invalid(format!("car: {error}")))?;
        let links: Box<[Key]> = links.iter().map(|link| self.link_to(link)).collect();
        self.link_count += links.len();
        self.present.insert(key, links);
        if self.present.len() > MAX_BLOCKS || self.missing.len() > MAX_BLOCKS {
            return Err(Error::invalid(format!(
                "car: more than {MAX_BLOCKS} blocks, or links to more than {MAX_BLOCKS} blocks that have not arrived yet"
            )));
        }
        Ok(true)
    }

    fn link_to(&mut self, cid: &Cid) -> Key {
        let key = self.key(cid);
        self.tops.remove(&key);
        if !self.present.contains_key(&key) {
            self.missing.entry(key).or_insert_with(|| cid.to_bytes().into());
        }
        key
    }

    /// Whether every linked block has arrived.
    pub fn is_closed(&self) -> bool {
        self.missing.is_empty()
    }

    pub fn memory_bytes(&self) -> usize {
        let cids = self.missing.len() + self.tops.len();
        self.present.len() * PRESENT_BYTES + self.link_count * size_of::<Key>() + cids * CID_BYTES
    }

    /// The blocks below which all others lie.
    pub fn tops(&self) -> Result<Vec<Cid>> {
        if self.tops.len() > MAX_UPLOAD_ROOTS {
            let what = format!("more than {MAX_UPLOAD_ROOTS} blocks have no parent");
            return Err(Error::invalid(format!("car: {what}; add all files of the DAG together")));
        }
        self.tops.values().map(|cid| cid_from_bytes(cid)).collect()
    }

    /// The block below which all others lie, if there is one.
    pub fn only_top(&self) -> Result<Option<Cid>> {
        Ok(if self.tops.len() == 1 { self.tops()?.pop() } else { None })
    }

    /// Adds a root to a search.
    pub fn want(&mut self, search: &mut Search, root: &Cid) {
        let key = self.key(root);
        if !self.present.contains_key(&key) {
            self.link_to(root);
        }
        if search.seen.insert(key) {
            search.pending.push(key);
        }
    }

    /// Returns up to `limit` blocks that the roots need. Call this again when some of them have been added.
    pub fn missing(&self, search: &mut Search, limit: usize) -> Result<Vec<Cid>> {
        // The blocks of the previous call may have arrived.
        let recent = search.missing.len().saturating_sub(limit);
        search.pending.extend(search.missing.drain(recent..));
        while let Some(key) = search.pending.pop() {
            match self.present.get(&key) {
                Some(links) => {
                    for link in links {
                        if search.seen.insert(*link) {
                            search.pending.push(*link);
                        }
                    }
                }
                None => search.missing.push(key),
            }
        }
        let cids = search.missing.iter().rev().take(limit).filter_map(|key| self.missing.get(key));
        cids.map(|cid| cid_from_bytes(cid)).collect()
    }

    /// The key ignores the CID version, because CIDs of both versions can name the same block.
    fn key(&self, cid: &Cid) -> Key {
        let block = (cid.codec(), cid.hash().code(), cid.hash().digest());
        let [high, low] = self.keys.each_ref().map(|key| u128::from(key.hash_one(block)));
        high << 64 | low
    }
}
