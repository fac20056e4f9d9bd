//! Proves that a backup is complete: reads and hashes every block that its pins need.

use std::collections::{BTreeMap, HashSet};

use futures::TryStreamExt as _;
use pinfold_common::Result;

use crate::Progress;
use crate::catalog::{Access, Catalog};
use crate::lock::locked;
use crate::pack::{Index, index_path, pack_path};
use crate::snapshot::{Manifest, Snapshot};
use crate::target::Target;
use crate::walk::{Gaps, read_reached, walk};

#[derive(Debug, Default)]
pub struct Verified {
    /// The intact blocks.
    pub blocks: u64,
    pub bytes: u64,
    /// Blocks that are not in the target.
    pub missing: Gaps,
    /// The same, for pins that the cluster had never had in full.
    pub unfinished: Gaps,
    /// The number of damaged blocks in each file that has some.
    pub damaged: BTreeMap<String, u64>,
}

impl Verified {
    pub fn is_complete(&self) -> bool {
        self.missing.blocks == 0 && self.damaged.is_empty()
    }
}

/// With `repair`, damaged blocks are struck from the indexes, so that the next backup uploads them again.
pub async fn verify(target: &Target, manifest: Manifest, repair: bool, progress: &Progress) -> Result<Verified> {
    let mut snapshot = Snapshot::fetch(target, manifest).await?;
    // Every line of the pinset must be readable.
    for entry in snapshot.entries()? {
        entry?;
    }

    let mut catalog = Catalog::load(target, Access::Read).await?;
    let mut missing = walk(&mut catalog, snapshot.pins_that(true)?).await?;
    let mut unfinished = walk(&mut catalog, snapshot.pins_that(false)?).await?;
    // The manifest also knows of lost pins that the pinset had not recorded as stored.
    if missing.blocks == 0
        && !snapshot.manifest.is_complete()
        && unfinished.blocks > snapshot.manifest.unfinished_blocks
    {
        missing = std::mem::take(&mut unfinished);
    }

    let mut verified = Verified { missing, unfinished, ..Verified::default() };
    let names: Vec<String> = catalog.packs.iter().map(|pack| pack.name.clone()).collect();
    let mut damaged = HashSet::new();
    let mut runs = read_reached(target, &mut catalog, |_| true);
    while let Some(run) = runs.try_next().await? {
        for (entry, block) in run.blocks {
            progress.add(entry.length as usize);
            if block.is_some_and(|block| entry.describes(&block)) {
                verified.blocks += 1;
                verified.bytes += entry.length;
            } else {
                *verified.damaged.entry(pack_path(&names[run.pack])).or_default() += 1;
                damaged.insert(&names[run.pack]);
            }
        }
    }

    let reindex = async {
        for name in damaged.iter().copied() {
            let index = Index::from_pack(&target.get(&pack_path(name)).await?.unwrap_or_default());
            target.put(&index_path(name), index.to_file()).await?;
        }
        Ok(())
    };
    if repair && !verified.damaged.is_empty() {
        locked(target, reindex).await?;
    }
    Ok(verified)
}
