//! Proves that a backup is complete: reads and hashes every block that its pins need.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt as _;
use pinfold_common::Result;

use crate::catalog::{Access, Catalog};
use crate::lock::Lock;
use crate::pack::pack_path;
use crate::read::{Found, read_reached};
use crate::snapshot::{Manifest, Snapshot};
use crate::target::Target;
use crate::walk::{Gaps, walk, walk_on};
use crate::{Progress, salvage};

#[derive(Debug, Default)]
pub struct Verified {
    /// The intact blocks.
    pub blocks: u64,
    pub bytes: u64,
    /// Blocks that are not in the target, or that an earlier repair has marked as damaged.
    pub missing: Gaps,
    /// The same, for pins that the cluster had never had in full.
    pub unfinished: Gaps,
    /// See [`Snapshot::knows_its_gaps`].
    pub knows_its_gaps: bool,
    /// The number of damaged blocks in each file that has some.
    pub damaged: BTreeMap<String, u64>,
    /// The files that cannot be read completely, each with the error.
    pub unreadable: BTreeMap<String, String>,
    /// Blocks that could not be checked, because the server does not hand out their pack.
    pub withheld_blocks: u64,
    /// The damaged files of the snapshot whose spares are intact.
    pub replaced: Vec<String>,
}

impl Verified {
    pub fn is_complete(&self) -> bool {
        self.missing.blocks == 0 && self.damaged.is_empty() && self.withheld_blocks == 0
    }
}

/// With `repair`, damaged blocks are marked in the indexes, so that the next backup uploads them again.
pub async fn verify(target: &Target, manifest: Manifest, repair: bool, progress: &Progress) -> Result<Verified> {
    let mut snapshot = Snapshot::fetch(target, manifest).await?;
    // Every line of the pinset must be readable.
    for entry in snapshot.entries()? {
        entry?;
    }

    let mut catalog = Catalog::load(target, Access::Read).await?;
    let boundary = snapshot.unfinished();
    let (missing, postponed) = walk(&mut catalog, snapshot.pins()?, &boundary).await?;
    let unfinished = walk_on(&mut catalog, postponed).await?;

    let knows_its_gaps = snapshot.knows_its_gaps();
    let mut verified =
        Verified { missing, unfinished, knows_its_gaps, replaced: snapshot.replaced, ..Verified::default() };
    let packs = catalog.packs.clone();
    let has_gaps = verified.missing.blocks > 0;
    for pack in packs.iter().filter(|_| has_gaps) {
        let Some(error) = &pack.withheld else { continue };
        verified.withheld_blocks += std::mem::take(&mut verified.missing).blocks;
        verified.unreadable.insert(pack_path(&pack.name), error.message.clone());
    }
    let mut outdated_indexes = BTreeSet::new();
    let mut runs = read_reached(target, &mut catalog, |_| true);
    while let Some(run) = runs.try_next().await? {
        let file = pack_path(&packs[run.pack].name);
        let is_withheld = run.withheld().is_some();
        if let Some(error) = run.error {
            verified.unreadable.insert(file.clone(), error.message);
        }
        for (located, found) in run.blocks {
            let entry = &located.entry;
            progress.add(entry.length as usize);
            if is_withheld && matches!(found, Found::Damaged) {
                verified.withheld_blocks += 1;
                continue;
            }
            let is_index_right = match &found {
                Found::Intact(block) => !entry.damaged && entry.has_links_of(block),
                Found::Spare(_) | Found::Damaged => entry.damaged,
            };
            if !is_index_right {
                outdated_indexes.insert(run.pack);
            }

            match found.into_block() {
                Some(block) if entry.has_links_of(&block) => {
                    verified.blocks += 1;
                    verified.bytes += entry.length;
                }
                None if entry.damaged && !located.is_required => verified.unfinished.add(&located.pin),
                None if entry.damaged => verified.missing.add(&located.pin),
                Some(_) | None => *verified.damaged.entry(file.clone()).or_default() += 1,
            }
        }
    }

    if repair && !outdated_indexes.is_empty() {
        let marking = async {
            for number in outdated_indexes {
                let pack = &packs[number];
                salvage::mark_damage(target, &pack.name, pack.revision, pack.bytes).await?;
            }
            Ok(())
        };
        Lock::acquire(target).await?.hold(marking).await?;
    }
    Ok(verified)
}
