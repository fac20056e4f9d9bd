//! Removes old backups, and the blocks that only they needed.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use futures::TryStreamExt as _;
use pinfold_common::{Error, Result};

use crate::catalog::{Access, Catalog, Located};
use crate::lock::Lock;
use crate::pack::{Packer, index_path, pack_path};
use crate::read::{Found, read_reached};
use crate::retention::Retention;
use crate::snapshot::{KnownGaps, Manifest, Snapshot, delete_others, snapshots};
use crate::target::Target;
use crate::walk::{walk, walk_on};
use crate::{Progress, salvage};

/// A pack that is still needed is written again when this share of it is not. A lower share would make each small change
/// rewrite most of the packs.
const WASTE: f64 = 0.25;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    pub backups: usize,
    pub freed_bytes: u64,
    /// Number of packs that keep unneeded blocks, because their needed ones are archived or damaged.
    pub unreadable_packs: usize,
    /// A backup with gaps, but without a list of them. It may have lost more than it lacked, so no block was deleted.
    pub blocks_kept_for: Option<String>,
}

pub async fn prune(target: &Target, retention: &Retention, progress: &Progress) -> Result<Pruned> {
    let lock = Lock::acquire(target).await?;
    lock.hold(expire(target, &lock, retention, progress)).await
}

pub(crate) async fn expire(target: &Target, lock: &Lock, retention: &Retention, progress: &Progress) -> Result<Pruned> {
    let (manifests, damaged) = snapshots(target).await?;
    if let Some(file) = damaged.first() {
        return Err(Error::rejected(format!(
            "{target}: nothing is removed, because {file} is damaged or cannot be read; if that lasts, delete this file"
        )));
    }
    let kept = retention.kept(&manifests);
    if kept.len() == manifests.len() && !retention.thorough {
        return Ok(Pruned::default());
    }

    let mut catalog = Catalog::load(target, Access::Write).await?;
    if let Some(newest) = kept.last()
        && kept.len() < manifests.len()
    {
        check_undamaged(target, &mut catalog, newest).await?;
    }
    let blocks_kept_for = mark_needed(target, &mut catalog, &kept).await?;
    delete_others(target, lock, &kept).await?;

    let waste = if retention.thorough { 0.0 } else { WASTE };
    let compacted = match blocks_kept_for {
        Some(_) => Pruned::default(),
        None => compact(target, lock, &mut catalog, waste, progress).await?,
    };
    Ok(Pruned { backups: manifests.len() - kept.len(), blocks_kept_for, ..compacted })
}

fn has_lost_blocks(target: &Target, catalog: &Catalog, name: &str) -> Error {
    if let Some(error) = catalog.packs.iter().find_map(|pack| pack.withheld.clone()) {
        return error.context("nothing is removed");
    }
    Error::rejected(format!(
        "{target}: nothing is removed, because backup {name} has lost blocks; see `ctl backup verify --name {name} \
         {target}`, or give it up by deleting backups/{name}.json"
    ))
}

/// Older backups must not expire in favour of one whose packs are known to be damaged or gone.
async fn check_undamaged(target: &Target, catalog: &mut Catalog, manifest: &Manifest) -> Result<()> {
    let mut snapshot = Snapshot::fetch(target, manifest.clone()).await?;
    let boundary = snapshot.gaps.as_ref().map(KnownGaps::all).unwrap_or_default();
    walk(catalog, snapshot.pins()?, &boundary).await?;
    if catalog.has_reached_damage().await? {
        return Err(has_lost_blocks(target, catalog, &manifest.name));
    }
    Ok(())
}

/// Reaches all blocks that these backups need. Fails if one of them has lost blocks, because those below them would
/// look unused. Returns the name of a backup for which that cannot be ruled out.
async fn mark_needed(target: &Target, catalog: &mut Catalog, kept: &[Manifest]) -> Result<Option<String>> {
    // A walk meets each gap only once, so backups share one only if they may lack the same blocks.
    let mut groups: BTreeMap<_, Vec<&Manifest>> = BTreeMap::new();
    for manifest in kept.iter().rev() {
        groups.entry((manifest.has_gaps(), &manifest.gaps_sha256)).or_default().push(manifest);
    }

    let mut postponed = Vec::new();
    let mut uncertain = None;
    for group in groups.values() {
        catalog.forget_reached().await?;
        for manifest in group {
            let mut snapshot = Snapshot::fetch(target, (*manifest).clone()).await?;
            let boundary = snapshot.gaps.as_ref().map(KnownGaps::all).unwrap_or_default();
            let (gaps, at_boundary) = walk(catalog, snapshot.pins()?, &boundary).await?;
            postponed.extend(at_boundary);
            if gaps.blocks == 0 {
                continue;
            }
            let name = &manifest.name;
            if snapshot.gaps.is_some() {
                return Err(has_lost_blocks(target, catalog, name));
            }
            uncertain = Some(name.clone());
        }
    }

    if groups.len() > 1 {
        catalog.forget_reached().await?;
        for manifest in kept {
            walk(catalog, Snapshot::fetch(target, manifest.clone()).await?.pins()?, &HashSet::new()).await?;
        }
    } else {
        walk_on(catalog, postponed).await?;
    }
    Ok(uncertain)
}

/// Deletes the packs of which more than the share `waste` has not been reached. Each reached block in them has then just
/// been hashed, in another pack or on its way to a new one.
async fn compact(
    target: &Target,
    lock: &Lock,
    catalog: &mut Catalog,
    waste: f64,
    progress: &Progress,
) -> Result<Pruned> {
    let packs = catalog.packs.clone();
    let mut is_obsolete = Vec::with_capacity(packs.len());
    for (pack, needed_bytes) in packs.iter().zip(catalog.reached_bytes().await?) {
        let min_bytes = pack.block_bytes as f64 * (1.0 - waste);
        is_obsolete.push(pack.is_fully_known && needed_bytes.is_none_or(|bytes| (bytes as f64) < min_bytes));
    }

    let selected = is_obsolete.clone();
    let loses_a_copy = |block: &Located| selected[block.pack] || block.spares.iter().any(|spare| selected[spare.pack]);
    let mut packer = Packer::new(target);
    let mut damaged_packs = BTreeSet::new();
    let mut runs = read_reached(target, catalog, loses_a_copy);
    while let Some(run) = runs.try_next().await? {
        for (located, found) in run.blocks {
            if !matches!(found, Found::Intact(_)) && !located.entry.damaged {
                damaged_packs.insert(run.pack);
            }
            match found {
                Found::Intact(_) if !selected[run.pack] => {}
                Found::Intact(block) | Found::Spare(block) => {
                    progress.add(block.data().len());
                    packer.add(&block).await?;
                }
                // What cannot be read stays where it is.
                Found::Damaged => {
                    is_obsolete[run.pack] = false;
                    for spare in &located.spares {
                        is_obsolete[spare.pack] = false;
                    }
                }
            }
        }
    }
    drop(runs);
    let written_bytes = packer.finish().await?;

    let mut deleted_bytes = 0;
    for (number, pack) in packs.iter().enumerate() {
        if is_obsolete[number] {
            lock.delete(&pack_path(&pack.name)).await?;
            lock.delete(&index_path(&pack.name, 0)).await?;
            for revision in 1..=pack.revision {
                // It is younger than its pack, and may still be locked. A later expiry tries again.
                let _ = lock.delete(&index_path(&pack.name, revision)).await;
            }
            deleted_bytes += pack.bytes;
        } else if damaged_packs.contains(&number) {
            salvage::mark_damage(target, &pack.name, pack.revision, pack.bytes).await?;
        }
    }
    let unreadable_packs = selected.iter().zip(&is_obsolete).filter(|(before, after)| before != after).count();
    Ok(Pruned { freed_bytes: deleted_bytes.saturating_sub(written_bytes), unreadable_packs, ..Pruned::default() })
}
