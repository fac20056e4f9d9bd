//! Frees the space of sparse packs: those on a file system without holes, and those with much padding. The blocks at
//! the end of a pack move first, and the file shrinks after each step, so compaction needs hardly any free space.

use std::sync::Arc;

use pinfold_base::worker::Run;

use super::erasing::Erased;
use super::moving::MOVED_RECORDS;
use super::{Shared, Store, to_the_end};
use crate::Result;
use crate::disks::{DataDisk, Status};
use crate::packs::{CELL_BYTES, Pack, Place, page_down};
use crate::places::{self, Doomed, PackState};

/// A pack is sparse if its waste exceeds the length of its records divided by this number, plus one of these lengths.
/// The open pack has prepared zeros.
const WASTE_DIVISOR: u64 = 6;
const ALLOWED_WASTE_BYTES: u64 = 64 * 1024;
const ALLOWED_WASTE_BYTES_WHILE_OPEN: u64 = 4 * 1024 * 1024;
/// With this much free space, all blocks of a pack can move without filling the disk.
const ROOM_FOR_NEIGHBOURS_BYTES: u64 = 384 * 1024 * 1024;
/// The free space that moving neighbours must leave on a file system without holes.
const SPARE_BYTES: u64 = 8 * 1024 * 1024;

impl Store {
    /// Waits until [`tidy_packs`](Store::tidy_packs) may have work. Only one task may wait.
    pub async fn wait_until_untidy(&self) {
        self.shared.untidy.notified().await;
    }

    /// Closes the packs that take no more records, erases what has been removed, and compacts sparse packs.
    pub async fn tidy_packs(&self, run: &mut Run) -> Result<()> {
        if self.is_rebuilding() || self.shared.options.is_read_only {
            return Ok(());
        }
        let _turn = self.shared.tidying.lock().await;
        // Each step may free the space that an earlier one has lacked, and one bad pack must not hold up the others.
        let mut outcome = self.erase_removed().await.map(drop);
        outcome = outcome.and(self.finish_sparse_packs().await);
        outcome = outcome.and(self.index_packs(None).await);
        outcome = outcome.and(self.erase_removed().await.map(drop));

        let work =
            async { places::packs_in(&mut *self.shared.database.readers.acquire().await?, PackState::Changed).await };
        for pack in self.shared.run("list packs", work).await? {
            outcome = outcome.and(self.compact(pack, run).await);
        }
        for pack in self.shared.packs.detached() {
            outcome = outcome.and(self.shared.run("forget a pack", self.shared.forget_pack(pack)).await);
        }
        outcome
    }

    async fn compact(&self, pack: u32, run: &mut Run) -> Result<()> {
        let shared = &self.shared;
        let Some(disk) = shared.packs.disk(pack).filter(|disk| disk.get(Status::takes_blocks)) else { return Ok(()) };
        while self.is_sparse(pack, ALLOWED_WASTE_BYTES).await? {
            let Some(moved) = self.shorten(&disk, pack).await? else { break };
            run.step(moved).await;
        }
        let update = sqlx::query("UPDATE packs SET state = 2 WHERE id = ? AND state = 1").bind(pack);
        self.shared.run("write the index", update.execute(&self.shared.database.writer)).await?;
        Ok(())
    }

    /// Without holes, erasing frees nothing, but the neighbours need new space. If that may run out, the pack shrinks
    /// from its end instead, until the ranges are gone.
    pub(super) async fn erase_or_compact(&self, doomed: Doomed) -> Result<Erased> {
        let Doomed { pack, ranges, .. } = doomed;
        let shared = &self.shared;
        let Some(disk) = shared.packs.disk(pack) else { return self.erase(pack, ranges).await };
        let free_bytes = || disk.get(Status::free_bytes);
        let owner = shared.clone();
        let lacks_holes = async { Ok(disk.run(move |disk| owner.packs.lacks_holes(disk, pack)).await?) };
        if free_bytes() >= ROOM_FOR_NEIGHBOURS_BYTES || !shared.run("erase blocks", lacks_holes).await? {
            return self.erase(pack, ranges).await;
        }

        let (store, closed) = (self.clone(), disk.clone());
        let finish = async move {
            let mut placing = store.shared.placing(&closed).await;
            if placing.open_id() == Some(pack) {
                placing.finish_pack().await;
            }
            Ok(())
        };
        to_the_end(finish).await?;
        self.index_packs(None).await?;
        if self.unreadable_packs().await?.contains(&pack) {
            return self.erase(pack, ranges).await;
        }

        let start = ranges.first().map_or(Place::MAX_OFFSET, |range| range.start);
        let mut erased = Erased::default();
        while self.length_of(pack).await? > start {
            let Some(moved) = self.shorten(&disk, pack).await? else { break };
            erased.moved += moved;
        }

        // A damaged block keeps the pack from shrinking. Each range may have a cell of neighbours at both ends.
        let needed_bytes = ranges.len() as u64 * 4 * CELL_BYTES + SPARE_BYTES;
        if self.length_of(pack).await? > start && free_bytes() < needed_bytes {
            return Ok(Erased { in_the_way: 1, ..erased });
        }
        let rest = self.erase(pack, ranges).await?;
        Ok(Erased { moved: erased.moved + rest.moved, ..rest })
    }

    async fn length_of(&self, pack: u32) -> Result<u64> {
        self.shared.run("measure a pack", measure(&self.shared, pack, Pack::length)).await
    }

    async fn finish_sparse_packs(&self) -> Result<()> {
        let store = self.clone();
        to_the_end(async move {
            for disk in store.shared.disks.all() {
                let mut placing = store.shared.placing(&disk).await;
                if let Some(pack) = placing.open_id()
                    && store.is_sparse(pack, ALLOWED_WASTE_BYTES_WHILE_OPEN).await?
                {
                    placing.finish_pack().await;
                }
            }
            Ok(())
        })
        .await
    }

    async fn is_sparse(&self, pack: u32, allowed_bytes: u64) -> Result<bool> {
        let work = async {
            let live_bytes = places::live_bytes(&mut *self.shared.database.readers.acquire().await?, pack).await?;
            let used_bytes = measure(&self.shared, pack, Pack::used_bytes).await?;
            Ok(live_bytes == 0 || used_bytes.saturating_sub(live_bytes) > live_bytes / WASTE_DIVISOR + allowed_bytes)
        };
        self.shared.run("measure a pack", work).await
    }

    /// Moves some blocks from the end of a closed pack. Returns their number, or `None` if the pack is gone, or cannot
    /// shrink.
    async fn shorten(&self, disk: &Arc<DataDisk>, pack: u32) -> Result<Option<u64>> {
        let shared = &self.shared;
        let before = self.length_of(pack).await?;
        let work = async {
            let mut connection = shared.database.readers.acquire().await?;
            let last = places::last_records(&mut connection, pack, MOVED_RECORDS as u32 + 1).await?;
            Ok((last, places::end_of_damage(&mut connection, pack).await?))
        };
        let (last, end_of_damage) = shared.run("look up a pack", work).await?;
        let moving = shared.movable(disk, &last);
        let start = if moving == last.len() { 0 } else { page_down(last[moving - 1].place.offset) };
        // Moving the blocks before a damaged one would free nothing.
        let start = start.max(end_of_damage);

        let erased = self.erase(pack, Vec::from_iter(Some(start..Place::MAX_OFFSET))).await?;
        let after = self.length_of(pack).await?;
        if start == 0 && erased.in_the_way == 0 {
            let remove = async {
                let owner = shared.clone();
                disk.run(move |_| owner.packs.remove_file(pack)).await?;
                shared.forget_pack(pack).await
            };
            shared.run("remove a pack", remove).await?;
            return Ok(None);
        }
        Ok((after < before).then_some(erased.moved))
    }
}

impl Shared {
    /// Does nothing while a block names one of its records.
    pub(super) async fn forget_pack(&self, pack: u32) -> sqlx::Result<()> {
        let delete = "DELETE FROM packs WHERE id = ?1
            AND NOT EXISTS (SELECT 1 FROM records WHERE place BETWEEN ?1 << 32 AND (?1 << 32) + 0xffffffff)";
        let has_disk = || self.packs.disk(pack).is_some();
        let had_disk = has_disk();
        let is_deleted = sqlx::query(delete).bind(pack).execute(&self.database.writer).await?.rows_affected() > 0;
        // If its disk has just returned, the pack is indexed anew.
        if is_deleted && has_disk() == had_disk {
            self.packs.forget(pack);
        }
        Ok(())
    }
}

/// A pack that has vanished has the size 0.
async fn measure(shared: &Arc<Shared>, pack: u32, size: fn(&Pack) -> std::io::Result<u64>) -> sqlx::Result<u64> {
    let Some(disk) = shared.packs.disk(pack) else { return Ok(0) };
    let shared = shared.clone();
    Ok(disk.run(move |_| shared.packs.for_reading(pack)?.as_ref().map_or(Ok(0), size)).await?)
}
