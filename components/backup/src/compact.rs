//! Deletes the packs that no backup needs, and rewrites those that are needed only in part. A pack is deleted only after
//! each reached block in it has just been hashed, in another pack or on its way to a new one.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::TryStreamExt as _;
use pinfold_common::size::{count, size_text};
use pinfold_common::{Code, Error, Result};

use crate::catalog::{Catalog, Located, Pack};
use crate::deletable::{deletable, not_retained};
use crate::lock::Lock;
use crate::pack::{Packer, index_path, pack_path};
use crate::read::{Found, read_reached};
use crate::target::Target;
use crate::{Progress, salvage};

/// Estimate of what the rounding of the file system adds to a new pack and its index.
const EXTRA_BYTES: u64 = 1_000_000;

#[derive(Default)]
pub struct Compacted {
    pub freed_bytes: u64,
    /// Number of packs that stay because their needed blocks are archived or damaged.
    pub unreadable_packs: usize,
    /// Number of packs that stay because the bucket would not delete them.
    pub locked_packs: usize,
}

/// A pack that has both needed and unneeded blocks, or whose needed blocks are in other packs too.
struct Sparse {
    /// A position in [`Catalog::packs`].
    pack: usize,
    /// The free space that rewriting it takes.
    new_bytes: u64,
}

struct Compaction<'a> {
    target: &'a Target,
    lock: &'a Lock,
    progress: &'a Progress,
    packs: Arc<[Pack]>,
    deleted: BTreeSet<usize>,
    /// The packs with damage that their indexes do not show yet.
    damaged: BTreeSet<usize>,
    written_bytes: u64,
    unreadable_packs: usize,
}

/// Deletes the packs of which more than the share `waste` has not been reached.
pub async fn compact(
    target: &Target,
    lock: &Lock,
    catalog: &mut Catalog,
    waste: f64,
    progress: &Progress,
) -> Result<Compacted> {
    let packs = catalog.packs.clone();
    let mut compaction = Compaction {
        target,
        lock,
        progress,
        packs: packs.clone(),
        deleted: BTreeSet::new(),
        damaged: BTreeSet::new(),
        written_bytes: 0,
        unreadable_packs: 0,
    };

    let with_spares = catalog.packs_with_reached_spares().await?;
    let mut unused = Vec::new();
    let mut sparse = Vec::new();
    for (number, needed_bytes) in catalog.reached_bytes().await?.into_iter().enumerate() {
        let pack = &packs[number];
        match needed_bytes {
            Some(_) | None if !pack.is_fully_known => {}
            None if !with_spares.contains(&number) => unused.push(number),
            None => sparse.push(Sparse { pack: number, new_bytes: 0 }),
            Some(bytes) if (bytes as f64) < pack.block_bytes as f64 * (1.0 - waste) => {
                // The needed blocks may be the small ones, to which most of the CIDs and of the index belong.
                let overhead = pack.bytes.saturating_sub(pack.block_bytes) + pack.index_bytes;
                sparse.push(Sparse { pack: number, new_bytes: bytes + overhead + EXTRA_BYTES });
            }
            Some(_) => {}
        }
    }

    // Unused packs go first, because that needs no space.
    let released = not_retained(target, unused.iter().map(|number| packs[*number].name.clone()).collect()).await;
    for number in unused.iter().filter(|number| released.contains(&packs[**number].name)) {
        compaction.delete(*number).await?;
    }

    let allowed = deletable(target, sparse.iter().map(|sparse| packs[sparse.pack].name.clone()).collect()).await?;
    let locked_packs = (unused.len() - released.len()) + (sparse.len() - allowed.len());
    sparse.retain(|sparse| allowed.contains(&packs[sparse.pack].name));
    compaction.rewrite_all(catalog, sparse).await?;

    for number in compaction.damaged.difference(&compaction.deleted) {
        let pack = &packs[*number];
        salvage::mark_damage(target, &pack.name, pack.revision, pack.bytes).await?;
    }
    Ok(Compacted { freed_bytes: compaction.freed_bytes(), unreadable_packs: compaction.unreadable_packs, locked_packs })
}

/// Returns how many of the first packs can be rewritten in the free space, but at least one, because the sizes are
/// estimates.
fn fitting(sparse: &[Sparse], free_bytes: Option<u64>) -> usize {
    let Some(free_bytes) = free_bytes else { return sparse.len() };
    let sums = sparse.iter().scan(0, |sum, pack| {
        *sum += pack.new_bytes;
        Some(*sum)
    });
    sums.take_while(|sum| *sum <= free_bytes).count().max(1)
}

impl Compaction<'_> {
    /// Works in rounds if the disk is nearly full. Each round frees the space for the next.
    async fn rewrite_all(&mut self, catalog: &mut Catalog, mut sparse: Vec<Sparse>) -> Result<()> {
        sparse.sort_by_key(|pack| pack.new_bytes);
        let mut rest = sparse.as_slice();
        while !rest.is_empty() {
            let (now, later) = rest.split_at(fitting(rest, self.target.free_bytes()));
            match self.rewrite(catalog, now.iter().map(|sparse| sparse.pack).collect()).await {
                Err(error) if error.code == Code::StorageFull => return Err(self.lacks_space(rest)),
                rewritten => rewritten?,
            }
            rest = later;
        }
        Ok(())
    }

    async fn rewrite(&mut self, catalog: &mut Catalog, selected: BTreeSet<usize>) -> Result<()> {
        let loses_a_copy = |block: &Located| {
            // An earlier round has moved the blocks of the packs that it has deleted.
            !self.deleted.contains(&block.pack)
                && (selected.contains(&block.pack) || block.spares.iter().any(|spare| selected.contains(&spare.pack)))
        };
        let mut obsolete = selected.clone();
        let mut packer = Packer::new(self.target);
        let mut runs = read_reached(self.target, catalog, loses_a_copy);
        while let Some(run) = runs.try_next().await? {
            for (located, found) in run.blocks {
                if !matches!(found, Found::Intact(_)) && !located.entry.damaged {
                    self.damaged.insert(run.pack);
                }
                match found {
                    Found::Intact(_) if !selected.contains(&run.pack) => {}
                    Found::Intact(block) | Found::Spare(block) => {
                        self.progress.add(block.data().len());
                        packer.add(&block).await?;
                    }
                    // What cannot be read stays where it is.
                    Found::Damaged => {
                        obsolete.remove(&run.pack);
                        for spare in &located.spares {
                            obsolete.remove(&spare.pack);
                        }
                    }
                }
            }
        }
        drop(runs);
        self.written_bytes += packer.finish().await?;

        self.unreadable_packs += selected.len() - obsolete.len();
        for number in obsolete {
            self.delete(number).await?;
        }
        Ok(())
    }

    async fn delete(&mut self, number: usize) -> Result<()> {
        let pack = &self.packs[number];
        self.lock.delete(&pack_path(&pack.name)).await?;
        self.lock.delete(&index_path(&pack.name, 0)).await?;
        for revision in 1..=pack.revision {
            // It is younger than its pack, and may still be locked. A later expiry tries again.
            let _ = self.lock.delete(&index_path(&pack.name, revision)).await;
        }
        self.deleted.insert(number);
        Ok(())
    }

    fn freed_bytes(&self) -> u64 {
        let deleted_bytes: u64 = self.deleted.iter().map(|number| self.packs[*number].bytes).sum();
        deleted_bytes.saturating_sub(self.written_bytes)
    }

    fn lacks_space(&self, left: &[Sparse]) -> Error {
        let target = self.target;
        let needed = size_text(left[0].new_bytes.max(EXTRA_BYTES));
        let message = format!(
            "{target}: the old backups are removed and {} freed, but the disk is too full to rewrite {} with removed \
             content; free {needed} on it, and run `ctl backup prune {target}`",
            size_text(self.freed_bytes()),
            count(left.len(), "pack")
        );
        Error::new(Code::StorageFull, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_takes_the_packs_that_fit_and_at_least_one() {
        let sparse = [0, 0, 5, 7].map(|new_bytes| Sparse { pack: 0, new_bytes });
        assert_eq!([None, Some(12), Some(11), Some(0)].map(|free_bytes| fitting(&sparse, free_bytes)), [4, 4, 3, 2]);
        assert_eq!(fitting(&sparse[2..], Some(0)), 1);
    }
}
