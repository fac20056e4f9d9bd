//! Uploads that offer their blocks before they send them, and that can be continued after an interruption.

use std::collections::HashSet;
use std::sync::Arc;

use ipfs_blockstore::store::{Hold, Holders, Holding, OpenHold, Presence, QUICK_LINKS};
use ipfs_unixfs::{Verified, codec, inline_data, stored_links};
use pinfold_base::Cid;
use pinfold_base::Privacy;

use super::EmbeddedNode;
use crate::{Block, Blocks, PutReport, Result};

/// Size of the blocks that are recorded together after they have been hashed.
const VOUCHED_BYTES: usize = 4 * 1024 * 1024;

/// An unfinished upload. While this exists, the upload counts as running.
#[derive(Clone)]
pub struct Upload {
    node: EmbeddedNode,
    hold: Arc<OpenHold>,
    can_continue: bool,
}

/// How much effort the size of a DAG is worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measuring {
    Never,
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
    /// Begins or continues an upload. It cannot be continued if `key` is empty. See
    /// [`UnfinishedUpload`](ipfs_blockstore::store::UnfinishedUpload) for `reservation`.
    pub async fn upload(&self, key: &[u8], reservation: u64, holding: Holding) -> Result<Upload> {
        let can_continue = !key.is_empty();
        let hold = if can_continue { self.0.store.upload(key, reservation).await? } else { self.0.store.open_hold() };
        hold.set_holding(holding);
        Ok(Upload { node: self.clone(), hold, can_continue })
    }

    /// Stores a small upload that has arrived whole, and returns the ID of a hold that waits for the pin of its root.
    pub async fn put_finished(&self, blocks: Vec<Block>, root: &Cid, privacy: Privacy) -> Result<(PutReport, u64)> {
        let (report, blocks) = self.0.check(blocks.into_iter().map(Ok).collect()).await?;
        Ok((report, self.0.store.put_finished(blocks, root, privacy).await?))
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

        let ([root], Measuring::IfQuick | Measuring::Always) = (roots, measuring) else {
            return Ok(Received::Complete { bytes: None });
        };
        let max_links = if measuring == Measuring::Always { u64::MAX } else { QUICK_LINKS };
        let contents = store.contents_below(root, max_links).await?;
        Ok(Received::Complete { bytes: contents.map(|contents| contents.bytes) })
    }
}

impl Upload {
    /// Returns when the blocks are on disk.
    pub async fn put(&self, blocks: Blocks) -> Result<PutReport> {
        self.node.put_under(&self.hold, blocks).await
    }

    pub fn holding(&self) -> Holding {
        self.hold.holding()
    }

    /// Returns the roots of what this upload holds.
    pub async fn tops(&self) -> Result<Vec<Cid>> {
        Ok(self.node.0.store.tops(self.hold.id()).await?)
    }

    /// Saves a hold for the DAGs below `roots`, and returns its ID. An upload that can be continued also keeps its own.
    pub async fn finish(self, hold: Hold, roots: &[Cid], privacy: Privacy) -> Result<u64> {
        let replaced = (!self.can_continue).then_some(self.hold.as_ref());
        Ok(self.node.0.store.save_hold(hold, roots, privacy, replaced).await?)
    }

    /// Returns for each block whether this upload, one of these pins or one of these holds has it. `holders` are those of
    /// the blocks.
    pub async fn may_skip(
        &self,
        cids: &[Cid],
        holders: &Holders,
        pins: &HashSet<Cid>,
        holds: &[u64],
    ) -> Result<Vec<bool>> {
        let with_links = holders.held_by(pins, &[holds, &[self.hold.id()]].concat());
        if self.hold.holding() == Holding::Dags {
            return Ok(with_links);
        }
        let raw: Vec<Cid> = cids.iter().map(|cid| Cid::new_v1(codec::RAW, *cid.hash())).collect();
        let without_links = self.node.holders(&raw).await?.held_by(&HashSet::new(), &[self.hold.id()]);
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
                match self.hold.holding() {
                    Holding::Dags => store.vouch(std::mem::take(&mut intact), &self.hold).await?,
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
        let mut is_held = holders.held_by(pins, &[]);
        let mut held = Vec::new();
        for ((root, presence), is_held) in roots.iter().zip(presence).zip(&mut is_held) {
            *is_held &= presence == Presence::Whole && inline_data(root).is_none();
            if *is_held {
                held.push(*root);
            }
        }
        if self.hold.holding() == Holding::Dags {
            store.hold(&self.hold, &held).await?;
        }
        Ok(is_held)
    }
}
