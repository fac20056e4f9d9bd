//! Removes old backups, and the blocks that only they needed.

use std::collections::{BTreeMap, HashSet};

use pinfold_common::{Error, Result};

use crate::catalog::{Access, Catalog};
use crate::compact::{Compacted, compact};
use crate::lock::Lock;
use crate::retention::Retention;
use crate::snapshot::{KnownGaps, Manifest, Snapshot, delete_others, snapshots};
use crate::target::Target;
use crate::walk::{walk, walk_on};
use crate::{Progress, reserve};

/// A pack that is still needed is written again when this share of it is not. A lower share would make each small change
/// rewrite most of the packs.
const WASTE: f64 = 0.25;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    pub backups: usize,
    pub freed_bytes: u64,
    /// Number of packs that keep unneeded blocks, because their needed ones are archived or damaged.
    pub unreadable_packs: usize,
    /// Number of packs that keep unneeded blocks, because the bucket does not let them be deleted now.
    pub locked_packs: usize,
    /// A backup with gaps, but without a list of them. It may have lost more than it lacked, so no block was deleted.
    pub blocks_kept_for: Option<String>,
}

pub async fn prune(target: &Target, retention: &Retention, progress: &Progress) -> Result<Pruned> {
    let lock = reserve::acquire_lock(target).await?;
    let work = async {
        target.remove_unfinished_packs();
        let pruned = expire(target, &lock, retention, progress).await;
        reserve::keep(target).await;
        pruned
    };
    lock.hold(work).await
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
    let Compacted { freed_bytes, unreadable_packs, locked_packs } = match blocks_kept_for {
        Some(_) => Compacted::default(),
        None => compact(target, lock, &mut catalog, waste, progress).await?,
    };
    Ok(Pruned { backups: manifests.len() - kept.len(), freed_bytes, unreadable_packs, locked_packs, blocks_kept_for })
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
