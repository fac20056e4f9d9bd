//! Erases the records that no block names any more. The records that share pages with them move first, so no page with
//! a needed record is ever written, and no byte of a removed block stays.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::appending::Placing;
use super::moving::{MOVED_RECORDS, Moving};
use super::{Shared, Store, homes, to_the_end};
use crate::database::contradiction;
use crate::disks::{DataDisk, Status};
use crate::packs::record::Entry;
use crate::packs::{CELL_BYTES, PAGE_BYTES, Place};
use crate::places::{self, Record};
use crate::{Result, StoreError, reserve};

/// Maximum number of times that ranges grow by the pages of their neighbours. A cell has fewer pages.
const MAX_WIDENINGS: u64 = 2 * CELL_BYTES / PAGE_BYTES + 2;

/// What erasing has done.
#[derive(Debug, Default)]
pub struct Erased {
    pub moved: u64,
    /// Not 0 if damaged blocks have kept pages from being erased. They stay where they are until they are replaced.
    pub in_the_way: usize,
}

impl Store {
    /// Erases what has been removed, also before a crash. When this returns, that is on disk. If a pack fails, this
    /// goes on with the others. What stays causes a [`warning`](Store::warning).
    pub async fn erase_removed(&self) -> Result<Erased> {
        self.shared.unerased_blocks.store(0, Ordering::Relaxed);
        let mut total = Erased::default();
        let mut outcome = Ok(());
        let mut after = i64::MIN;
        let mut waiting = None;
        // A rebuild does not know all neighbours yet.
        while !self.is_rebuilding() {
            let work = async { places::doomed_after(&mut *self.shared.database.writer.acquire().await?, after).await };
            let Some(doomed) = self.shared.run("list removed blocks", work).await? else { break };
            after = doomed.last;
            if let Some(failure) = self.shared.packs.disk(doomed.pack).and_then(|disk| disk.status().failure) {
                after = Place { pack: doomed.pack, offset: Place::MAX_OFFSET }.number().max(after);
                waiting = Some(failure.folder);
                continue;
            }
            match self.erase_or_compact(doomed).await {
                Ok(erased) => {
                    total.moved += erased.moved;
                    total.in_the_way += erased.in_the_way;
                }
                Err(error @ StoreError::Closed(_)) => return Err(error),
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }

        *self.shared.unerased.lock() = match &outcome {
            Err(error) => Some(format!("check the disk, and then run `ctl ipfs gc` ({error})")),
            Ok(()) if total.in_the_way > 0 => {
                Some("they go when the damaged blocks beside them are repaired, or unpinned and collected".to_owned())
            }
            Ok(()) => waiting.map(|folder| format!("they go when the disk with {} works again", folder.display())),
        };
        outcome.map(|()| total)
    }

    /// Erases pages of a pack, after their blocks have moved.
    pub(super) async fn erase(&self, pack: u32, ranges: Vec<Range<u64>>) -> Result<Erased> {
        let Some(disk) = self.shared.packs.disk(pack) else {
            // Its disk has been removed.
            let work =
                async { places::erased(&mut *self.shared.database.writer.acquire().await?, pack, &ranges).await };
            return self.shared.run("erase blocks", work).await.map(|()| Erased::default());
        };
        let store = self.clone();
        to_the_end(async move {
            let _turn = disk.erasing.lock().await;
            loop {
                let mut has_freed = false;
                match store.erase_once(&disk, pack, ranges.clone(), &mut has_freed).await {
                    Err(StoreError::DiskFull(_)) if has_freed || free_reserve(&disk).await || store.use_reserve() => {}
                    erased => return erased,
                }
            }
        })
        .await
    }

    /// Sets `has_freed` if a further attempt would have more room and less to do.
    async fn erase_once(
        &self,
        disk: &Arc<DataDisk>,
        pack: u32,
        ranges: Vec<Range<u64>>,
        has_freed: &mut bool,
    ) -> Result<Erased> {
        let shared = &self.shared;
        let work = async {
            if self.has_damage() {
                let (pages, _) = widen(shared, pack, ranges.clone()).await?;
                shared.take_spares(disk, pack, &entries_in(shared, disk, pack, &pages).await?).await?;
            }
            widen(shared, pack, ranges).await
        };
        let (ranges, neighbours) = shared.run("look up a pack", work).await?;
        let mut erased = Erased::default();
        let mut moving = Ok(());
        let mut left = neighbours.as_slice();
        while moving.is_ok() && !left.is_empty() {
            let (some, rest) = left.split_at(shared.movable(disk, left));
            left = rest;
            moving = self.move_neighbours(disk, some).await.map(|moved| erased.moved += moved);
        }

        // Even after a failure, some pages may be free.
        let work = async {
            let mut placing = shared.placing(disk).await;
            let staying = places::overlapping(&mut *shared.database.writer.acquire().await?, pack, &ranges).await?;
            erased.in_the_way = staying.len();
            erase_free(shared, disk, &mut placing, pack, places::without(&ranges, &staying)).await
        };
        shared.run("erase blocks", work).await?;
        *has_freed = erased.moved > 0;
        moving.map(|()| erased)
    }

    /// They stay on their disk, unless that is leaving. Damaged blocks do not move.
    async fn move_neighbours(&self, disk: &Arc<DataDisk>, records: &[Record]) -> Result<u64> {
        let mut blocks = self.shared.run("look up blocks", Moving::of_records(&self.shared, records)).await?;
        blocks.retain(|block| !block.is_damaged);
        if disk.get(Status::takes_blocks) {
            return self.move_to(blocks, disk).await;
        }
        let other = self.shared.disk_for_moved(blocks.iter().map(|block| block.size).sum(), None)?;
        self.move_to(blocks, &other).await
    }
}

/// Returns whether the disk had a reserve.
async fn free_reserve(disk: &Arc<DataDisk>) -> bool {
    disk.run(|disk| Ok(reserve::free(&disk.folder()))).await.unwrap_or(false)
}

/// Returns the records that have bytes in the ranges, and the ranges with all their pages.
async fn widen(
    shared: &Shared,
    pack: u32,
    mut ranges: Vec<Range<u64>>,
) -> sqlx::Result<(Vec<Range<u64>>, Vec<Record>)> {
    let mut connection = shared.database.writer.acquire().await?;
    let mut records = Vec::new();
    for _ in 0..MAX_WIDENINGS {
        records = places::overlapping(&mut connection, pack, &ranges).await?;
        let wider = places::merged(ranges.iter().cloned().chain(records.iter().map(Record::pages)).collect());
        if wider == ranges {
            break;
        }
        ranges = wider;
    }
    Ok((ranges, records))
}

/// Erases pages in which the table `records` has nothing.
async fn erase_free(
    shared: &Arc<Shared>,
    disk: &Arc<DataDisk>,
    placing: &mut Placing<'_>,
    pack: u32,
    ranges: Vec<Range<u64>>,
) -> sqlx::Result<()> {
    if ranges.is_empty() {
        return Ok(());
    }
    check_unnamed(shared, disk, pack, &ranges).await?;
    // After a power cut, the index must not name these pages either.
    shared.database.sync().await?;

    let open = placing.open.take_if(|open| open.end().pack == pack);
    let pages = ranges.clone();
    let owner = shared.clone();
    let erasing = disk.run(move |disk| {
        let open = match open {
            Some(mut open) => open.erase(&pages, &disk.has_holes).map(|()| Some(open))?,
            None => {
                if let Some(closed) = owner.packs.for_erasing(pack)? {
                    closed.erase_closed(&pages, &disk.has_holes)?;
                }
                None
            }
        };
        disk.measure();
        Ok(open)
    });
    if let Some(open) = erasing.await? {
        *placing.open = Some(open);
    }

    let mut writing = shared.begin().await?;
    places::erased(&mut writing, pack, &ranges).await?;
    writing.commit().await
}

/// SQLite has no checksums, so the pack itself is asked too: fails if a block names one of its records in the ranges.
async fn check_unnamed(
    shared: &Arc<Shared>,
    disk: &Arc<DataDisk>,
    pack: u32,
    ranges: &[Range<u64>],
) -> sqlx::Result<()> {
    for entries in entries_in(shared, disk, pack, ranges).await?.chunks(MOVED_RECORDS) {
        let mut connection = shared.database.writer.acquire().await?;
        let named = homes::places_of(&mut connection, entries.iter().map(|entry| &entry.header.key)).await?;
        if entries.iter().zip(named).any(|(entry, place)| place == Some(Place { pack, offset: entry.offset })) {
            return Err(contradiction("a needed record counts as removed"));
        }
    }
    Ok(())
}

/// Reads from the pack which records have bytes in the ranges.
async fn entries_in(
    shared: &Arc<Shared>,
    disk: &Arc<DataDisk>,
    pack: u32,
    ranges: &[Range<u64>],
) -> io::Result<Vec<Entry>> {
    let (owner, ranges) = (shared.clone(), ranges.to_vec());
    let scanning = disk.run(move |_| {
        let Some(file) = owner.packs.for_reading(pack)? else { return Ok(Vec::new()) };
        let mut entries = Vec::new();
        for range in ranges {
            // A small record may begin in an earlier page of its cell.
            let scanned = file.scan(range.start.saturating_sub(CELL_BYTES)..range.end)?;
            entries.extend(scanned.blocks.into_iter().filter(|entry| entry.end() > range.start));
        }
        Ok(entries)
    });
    scanning.await
}
