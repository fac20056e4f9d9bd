//! Removes old backups, and the blocks that only they needed.

use futures::TryStreamExt as _;
use pinfold_common::{Error, Result};

use crate::Progress;
use crate::catalog::{Access, Catalog};
use crate::lock::locked;
use crate::pack::{Packer, index_path, pack_path};
use crate::snapshot::{Manifest, Snapshot, delete_others, snapshots};
use crate::target::Target;
use crate::walk::{read_reached, walk};

/// A pack that is still needed is written again when this share of it is not. A lower share would make each small change
/// rewrite most of the packs.
const WASTE: f64 = 0.25;

pub struct Retention {
    /// Number of backups to keep. Incomplete ones do not displace complete ones, because a schedule repeats them often.
    pub keep: usize,
    /// Only backups of this cluster expire. `None`: those of all clusters count together.
    pub cluster_id: Option<String>,
    /// Delete every block that is not needed, even if no backup expires. Otherwise the newest backup with the keys of
    /// the names stays too, because scheduled backups never have them.
    pub thorough: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    pub backups: usize,
    pub freed_bytes: u64,
}

impl Retention {
    /// `manifests` are sorted by age, the oldest first.
    fn kept(&self, manifests: &[Manifest]) -> Vec<Manifest> {
        let counts = |manifest: &&Manifest| self.cluster_id.as_ref().is_none_or(|id| *id == manifest.cluster_id);
        let newest = || manifests.iter().rev().filter(counts);
        let kept: Vec<&Manifest> = newest()
            .take(self.keep.max(1))
            .chain(newest().filter(|manifest| manifest.is_complete()).take(self.keep.max(1)))
            .chain(newest().find(|manifest| manifest.with_keys && !self.thorough))
            .collect();
        manifests.iter().filter(|manifest| !counts(manifest) || kept.contains(manifest)).cloned().collect()
    }
}

pub async fn prune(target: &Target, retention: &Retention, progress: &Progress) -> Result<Pruned> {
    locked(target, expire(target, retention, progress)).await
}

/// The caller must hold the lock.
pub(crate) async fn expire(target: &Target, retention: &Retention, progress: &Progress) -> Result<Pruned> {
    let (manifests, damaged) = snapshots(target).await?;
    if let Some(file) = damaged.first() {
        return Err(Error::rejected(format!(
            "{target}: nothing is removed, because {file} is damaged; delete this file"
        )));
    }
    let kept = retention.kept(&manifests);
    if kept.len() == manifests.len() && !retention.thorough {
        return Ok(Pruned::default());
    }
    let mut catalog = Catalog::load(target, Access::Write).await?;
    for manifest in kept.iter().rev() {
        let gaps = walk(&mut catalog, Snapshot::fetch(target, manifest.clone()).await?.pins()?).await?;
        // The blocks below a missing one would look unused, although a later backup may mend the gap.
        if gaps.blocks > manifest.missing_blocks + manifest.unfinished_blocks {
            let name = &manifest.name;
            return Err(Error::rejected(format!(
                "{target}: nothing is removed, because backup {name} has lost blocks; see `ctl backup verify`"
            )));
        }
    }
    delete_others(target, &kept).await?;

    let needed = catalog.reached_bytes().await?;
    let waste = if retention.thorough { 0.0 } else { WASTE };
    let is_wasteful = |(pack, needed): (&crate::catalog::Pack, &Option<u64>)| {
        needed.is_none_or(|needed| (needed as f64) < pack.block_bytes as f64 * (1.0 - waste))
    };
    let mut doomed: Vec<bool> = catalog.packs.iter().zip(&needed).map(is_wasteful).collect();
    let mut packer = Packer::new(target);
    let selected = doomed.clone();
    let mut runs = read_reached(target, &mut catalog, move |pack| selected[pack]);
    while let Some(run) = runs.try_next().await? {
        for (_, block) in run.blocks {
            // A damaged block stays where it is, for `ctl backup verify` to report.
            let Some(block) = block else {
                doomed[run.pack] = false;
                continue;
            };
            progress.add(block.data().len());
            packer.add(&block).await?;
        }
    }
    drop(runs);
    let written_bytes = packer.finish().await?;

    let mut deleted_bytes = 0;
    for (pack, _) in catalog.packs.iter().zip(doomed).filter(|(_, is_doomed)| *is_doomed) {
        target.delete(&pack_path(&pack.name)).await?;
        target.delete(&index_path(&pack.name)).await?;
        deleted_bytes += pack.bytes;
    }
    for name in &catalog.stray_indexes {
        target.delete(&index_path(name)).await?;
    }
    Ok(Pruned { backups: manifests.len() - kept.len(), freed_bytes: deleted_bytes.saturating_sub(written_bytes) })
}
