//! Uploads that offer their blocks before they send them, and that can be continued after an interruption.

use std::collections::HashSet;
use std::sync::Arc;

use ipfs_blockstore::store::{Holders, Presence, QUICK_LINKS, Reader, TempPin};
use ipfs_unixfs::{Verified, inline_data, stored_links};
use pinfold_base::Cid;

use super::EmbeddedNode;
use crate::{Blocks, PutReport, Result};

/// Size of the blocks that are recorded together after they have been hashed.
const VOUCHED_BYTES: usize = 4 * 1024 * 1024;

/// An unfinished upload. While this exists, the upload counts as running.
#[derive(Clone)]
pub struct Upload {
    node: EmbeddedNode,
    temp_pin: Arc<TempPin>,
}

/// How much effort the size of a DAG is worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measuring {
    IfQuick,
    Always,
}

/// What the store has of the DAGs of an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    Incomplete,
    /// The size is known only for a single root.
    Complete {
        bytes: Option<u64>,
    },
}

impl EmbeddedNode {
    pub fn has_upload(&self, key: &[u8]) -> bool {
        self.0.store.has_upload(key)
    }

    /// Begins or continues an upload.
    pub async fn upload(&self, key: &[u8]) -> Result<Upload> {
        Ok(Upload { node: self.clone(), temp_pin: self.0.store.upload(key).await? })
    }

    pub async fn end_upload(&self, key: &[u8]) -> Result<()> {
        Ok(self.0.store.end_upload(key).await?)
    }

    pub async fn holders(&self, cids: &[Cid]) -> Result<Holders> {
        Ok(self.0.store.holders(cids).await?)
    }

    /// Checks from the index whether all blocks below these roots are on disk.
    pub async fn check_received(&self, roots: &[Cid], measuring: Measuring) -> Result<Received> {
        let store = &self.0.store;
        let mut stored = Vec::new();
        for root in roots {
            match Verified::inline(root) {
                Some(block) => stored.extend(stored_links(root, block.data())?),
                None => stored.push(*root),
            }
        }
        if !store.become_whole(&stored).await? {
            return Ok(Received::Incomplete);
        }

        let [root] = roots else { return Ok(Received::Complete { bytes: None }) };
        let max_links = if measuring == Measuring::Always { u64::MAX } else { QUICK_LINKS };
        let contents = store.contents_below(root, max_links).await?;
        Ok(Received::Complete { bytes: contents.map(|contents| contents.bytes) })
    }
}

impl Upload {
    /// Returns when the blocks are on disk.
    pub async fn put(&self, blocks: Blocks) -> Result<PutReport> {
        self.node.put_under(&self.temp_pin, blocks).await
    }

    /// Holds the DAGs below these roots as the temporary pin of a finished upload does.
    pub async fn hand_over(&self, roots: &[Cid]) -> Result<()> {
        let store = &self.node.0.store;
        let temp_pin = store.temp_pin();
        store.hold(&temp_pin, roots).await?;
        store.finish(&temp_pin);
        Ok(())
    }

    /// Returns for each block of `holders` whether this upload or one of these pins holds it.
    pub fn may_skip(&self, holders: &Holders, pins: &HashSet<Cid>) -> Vec<bool> {
        holders.held_by(pins, Some(&self.temp_pin))
    }

    /// Hashes these blocks, and holds the intact ones. Returns their sizes.
    pub async fn vouch(&self, cids: &[Cid]) -> Result<Vec<Option<u64>>> {
        let store = &self.node.0.store;
        self.node.0.set_busy();
        let presence = store.presence(cids).await?;
        let present: Vec<usize> = (0..cids.len()).filter(|at| presence[*at] != Presence::Absent).collect();

        let mut sizes = vec![None; cids.len()];
        let mut intact = Vec::new();
        let mut intact_bytes = 0;
        let mut left = present.as_slice();
        while !left.is_empty() {
            let wanted: Vec<Cid> = left.iter().map(|at| cids[*at]).collect();
            let run = store.get_run(&wanted, Reader::Member).await?;
            let (read, rest) = left.split_at(run.len());
            left = rest;
            for (at, block) in read.iter().zip(run) {
                let Some(block) = block else { continue };
                sizes[*at] = Some(block.data().len() as u64);
                intact_bytes += block.data().len();
                intact.push(block);
            }
            if !intact.is_empty() && (left.is_empty() || intact_bytes >= VOUCHED_BYTES) {
                store.vouch(std::mem::take(&mut intact), &self.temp_pin).await?;
                intact_bytes = 0;
            }
        }
        Ok(sizes)
    }

    /// Holds those of these DAGs that are complete parts of one of these pins, without reading them. Returns which.
    pub async fn rely_on(&self, roots: &[Cid], holders: &Holders, pins: &HashSet<Cid>) -> Result<Vec<bool>> {
        let store = &self.node.0.store;
        let presence = store.presence(roots).await?;
        let mut is_held = holders.held_by(pins, None);
        let mut held = Vec::new();
        for ((root, presence), is_held) in roots.iter().zip(presence).zip(&mut is_held) {
            *is_held &= presence == Presence::Whole && inline_data(root).is_none();
            if *is_held {
                held.push(*root);
            }
        }
        store.hold(&self.temp_pin, &held).await?;
        Ok(is_held)
    }
}
