//! Uploads that offer their blocks before they send them, and that can be continued after an interruption.

use std::collections::HashSet;
use std::sync::Arc;

use ipfs_blockstore::store::{Finished, Holding, ReservedUpload, Unpinned};
use ipfs_blockstore::store::{Holders, Presence, QUICK_LINKS, TempPin};
use ipfs_unixfs::{MAX_UPLOAD_ROOTS, codec};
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

    /// Begins or continues an upload. See [`ReservedUpload`] for `reservation`.
    pub async fn upload(&self, key: &[u8], reservation: Option<u64>, holding: Holding) -> Result<Upload> {
        let temp_pin = self.0.store.upload(key, reservation).await?;
        temp_pin.set_holding(holding);
        Ok(Upload { node: self.clone(), temp_pin })
    }

    /// Begins an upload that cannot be continued.
    pub fn single_upload(&self, holding: Holding) -> Upload {
        let temp_pin = self.0.store.temp_pin();
        temp_pin.set_holding(holding);
        Upload { node: self.clone(), temp_pin }
    }

    pub fn reserved_uploads(&self) -> Vec<ReservedUpload> {
        self.0.store.reserved_uploads()
    }

    /// The blocks of a finished upload become garbage, as they would after an hour.
    pub fn expire(&self, upload: Finished) {
        self.0.store.expire(upload);
    }

    /// The blocks of a finished upload become garbage that nobody wants back.
    pub fn abandon(&self, upload: Finished) {
        self.0.store.abandon(upload);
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

    /// Returns an upload that holds the whole DAGs below these roots, and that cannot be continued.
    pub async fn with_dags(&self, roots: &[Cid]) -> Result<Upload> {
        let dags = self.node.single_upload(Holding::Dags);
        self.node.0.store.hold(&dags.temp_pin, roots).await?;
        Ok(dags)
    }

    /// Returns the roots of what this upload holds, in the form of the `known` CIDs if they are among them.
    pub async fn tops(&self, known: &[Cid]) -> Result<Vec<Cid>> {
        Ok(self.node.0.store.tops(&self.temp_pin, known, MAX_UPLOAD_ROOTS as u32).await?)
    }

    /// Says that no pin will follow.
    pub fn set_unpinned(&self) {
        self.temp_pin.set_unpinned();
    }

    /// Keeps the blocks until they are [released](EmbeddedNode::release_unpinned).
    pub async fn keep(self, upload: Unpinned) -> Result<()> {
        Ok(self.node.0.store.keep_unpinned(self.temp_pin, upload).await?)
    }

    /// Lets an upload that cannot be continued hold its blocks until they are pinned, or for an hour.
    pub fn finish(self) -> Finished {
        self.node.0.store.finish(&self.temp_pin)
    }

    /// Returns for each block whether this upload or one of these pins holds it. `holders` are those of the blocks.
    pub async fn may_skip(&self, cids: &[Cid], holders: &Holders, pins: &HashSet<Cid>) -> Result<Vec<bool>> {
        let with_links = holders.held_by(pins, Some(&self.temp_pin));
        if self.temp_pin.holding() == Holding::Dags {
            return Ok(with_links);
        }
        let raw: Vec<Cid> = cids.iter().map(|cid| Cid::new_v1(codec::RAW, *cid.hash())).collect();
        let without_links = self.node.holders(&raw).await?.held_by(&HashSet::new(), Some(&self.temp_pin));
        Ok(with_links.into_iter().zip(without_links).map(|(one, other)| one || other).collect())
    }

    /// Hashes these blocks, and returns the sizes of the intact ones. It holds them unless it has [`Holding::OwnBlocks`].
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
            let run = store.hash_run(&wanted).await?;
            let (read, rest) = left.split_at(run.len());
            left = rest;
            for (at, block) in read.iter().zip(run) {
                let Some(block) = block else { continue };
                sizes[*at] = Some(block.data().len() as u64);
                intact_bytes += block.data().len();
                intact.push(block);
            }
            if !intact.is_empty() && (left.is_empty() || intact_bytes >= VOUCHED_BYTES) {
                match self.temp_pin.holding() {
                    Holding::Dags => store.vouch(std::mem::take(&mut intact), &self.temp_pin).await?,
                    Holding::OwnBlocks => store.confirm(std::mem::take(&mut intact)).await?.on_disk().await?,
                }
                intact_bytes = 0;
            }
        }
        Ok(sizes)
    }

    /// Returns which of these DAGs are complete parts of one of these pins, without reading them. It holds them unless it
    /// has [`Holding::OwnBlocks`].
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
        if self.temp_pin.holding() == Holding::Dags {
            store.hold(&self.temp_pin, &held).await?;
        }
        Ok(is_held)
    }
}
