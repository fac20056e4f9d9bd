//! Erases the records that no block names any more. The records that share pages with them move first, so no page with
//! a needed record is ever written, and no byte of a removed block stays.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::appending::Placing;
use super::homes::{self, Home, HomeReader};
use super::{Shared, Store, checksums, to_the_end};
use crate::database::contradiction;
use crate::files::Found;
use crate::graph::list;
use crate::key::{Checksum, Key};
use crate::packs::{CELL_BYTES, NewRecord, PAGE_BYTES, Place};
use crate::places::{self, Record};
use crate::{Result, StoreError};

/// Approximate limits on the records that move in one transaction. On a nearly full disk, they must fit into the
/// reserve.
const MOVED_BYTES: u64 = 8 * 1024 * 1024;
const MOVED_BYTES_ON_FULL_DISK: u64 = 512 * 1024;
pub(super) const MOVED_RECORDS: usize = 2048;
/// Maximum number of times that ranges grow by the pages of their neighbours. A cell has fewer pages.
const MAX_WIDENINGS: u64 = 2 * CELL_BYTES / PAGE_BYTES + 2;

/// What erasing has done.
#[derive(Debug, Default)]
pub struct Erased {
    pub moved: u64,
    /// Not 0 if damaged blocks have kept pages from being erased. They stay where they are until they are replaced.
    pub in_the_way: usize,
}

/// A block that has to move.
struct Neighbour {
    record: Record,
    key: Key,
    size: u64,
    checksum: Option<Checksum>,
}

impl Store {
    /// Erases what has been removed, also before a crash. When this returns, that is on disk. If a pack fails, this
    /// goes on with the others. What stays causes a [`warning`](Store::warning).
    pub async fn erase_removed(&self) -> Result<Erased> {
        self.shared.unerased_blocks.store(0, Ordering::Relaxed);
        let mut total = Erased::default();
        let mut outcome = Ok(());
        let mut after = i64::MIN;
        // A rebuild does not know all neighbours yet.
        while !self.is_rebuilding() {
            let work = async { places::doomed_after(&mut *self.shared.database.writer.acquire().await?, after).await };
            let Some(doomed) = self.shared.run("list removed blocks", work).await? else { break };
            after = doomed.last;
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
            Ok(()) => None,
        };
        outcome.map(|()| total)
    }

    /// Erases pages of a pack, after their blocks have moved.
    pub(super) async fn erase(&self, pack: u32, ranges: Vec<Range<u64>>) -> Result<Erased> {
        let store = self.clone();
        to_the_end(async move {
            let mut placing = store.shared.placing().await;
            loop {
                let mut has_freed = false;
                match store.erase_once(&mut placing, pack, ranges.clone(), &mut has_freed).await {
                    Err(StoreError::DiskFull(_)) if has_freed || store.use_reserve() => {}
                    erased => return erased,
                }
            }
        })
        .await
    }

    /// Sets `has_freed` if a further attempt would have more room and less to do.
    async fn erase_once(
        &self,
        placing: &mut Placing<'_>,
        pack: u32,
        ranges: Vec<Range<u64>>,
        has_freed: &mut bool,
    ) -> Result<Erased> {
        let shared = &self.shared;
        let (ranges, neighbours) = shared.run("look up a pack", widen(shared, pack, ranges)).await?;
        let mut erased = Erased::default();
        let mut moving = Ok(());
        let mut left = neighbours.as_slice();
        while moving.is_ok() && !left.is_empty() {
            let (some, rest) = left.split_at(shared.movable(left));
            left = rest;
            moving = self.move_records(placing, some).await.map(|moved| erased.moved += moved);
        }

        // Even after a failure, some pages may be free.
        let work = async {
            let staying = places::overlapping(&mut *shared.database.writer.acquire().await?, pack, &ranges).await?;
            erased.in_the_way = staying.len();
            erase_free(shared, placing, pack, places::without(&ranges, &staying)).await
        };
        shared.run("erase blocks", work).await?;
        *has_freed = erased.moved > 0;
        moving.map(|()| erased)
    }

    /// Returns how many of the blocks are intact, and have moved.
    async fn move_records(&self, placing: &mut Placing<'_>, records: &[Record]) -> Result<u64> {
        let shared = &self.shared;
        let neighbours = shared.run("look up blocks", neighbours(shared, records)).await?;
        let reading = shared.in_thread(move |shared| {
            let mut reader = HomeReader::new(shared);
            let read = |neighbour: Neighbour| {
                let cid = neighbour.key.to_cid().ok_or(std::io::ErrorKind::InvalidData)?;
                let data =
                    reader.read(&neighbour.key, Home::Pack { place: neighbour.record.place, size: neighbour.size });
                Ok((Found::of(&cid, data, neighbour.checksum)?, neighbour))
            };
            neighbours.into_iter().map(read).collect::<std::io::Result<Vec<_>>>()
        });

        let mut old = Vec::new();
        let mut copies = Vec::new();
        let mut damaged = Vec::new();
        for (found, Neighbour { record, key, .. }) in shared.run("read blocks", reading).await? {
            match found {
                Found::Intact(block) => {
                    old.push(record);
                    copies.push(NewRecord { checksum: key.checksum(block.data()), key, data: block.into_data() });
                }
                Found::Absent => damaged.push((key, "its data has vanished".to_owned())),
                Found::Damaged(reason) => damaged.push((key, reason)),
            }
        }
        self.mark_damaged(damaged).await?;
        shared.run("move blocks", write_copies(shared, placing, &old, copies)).await?;
        Ok(old.len() as u64)
    }
}

impl Shared {
    /// How many of the first records may move in one transaction.
    pub(super) fn movable(&self, records: &[Record]) -> usize {
        let max_bytes = if self.database.is_nearly_full() { MOVED_BYTES_ON_FULL_DISK } else { MOVED_BYTES };
        let mut bytes: u64 = 0;
        let fits = |record: &&Record| {
            let is_below = bytes < max_bytes;
            bytes = bytes.saturating_add(record.length);
            is_below
        };
        records.iter().take(MOVED_RECORDS).take_while(fits).count()
    }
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

/// Leaves out the blocks that are known to be damaged.
async fn neighbours(shared: &Shared, records: &[Record]) -> sqlx::Result<Vec<Neighbour>> {
    type Columns = (Option<i64>, Vec<u8>, Option<u64>, bool, Option<Vec<u8>>);
    let query = "SELECT b.place, b.hash, b.size, b.damaged, CAST(b.checksum AS BLOB)
        FROM json_each(?) j CROSS JOIN blocks b ON b.id = j.value ORDER BY j.key";
    let ids = list(&Vec::from_iter(records.iter().map(|record| record.block)));
    let rows: Vec<Columns> = sqlx::query_as(query).bind(ids).fetch_all(&shared.database.writer).await?;
    if rows.len() != records.len() {
        return Err(contradiction("a record has no block"));
    }

    let mut neighbours = Vec::new();
    for (record, (place, hash, size, is_damaged, checksum)) in records.iter().zip(rows) {
        let key = Key::from_bytes(hash);
        let size = size.filter(|_| place == Some(record.place.number()) && key.to_cid().is_some());
        let size = size.ok_or_else(|| contradiction("a record and its block disagree"))?;
        if !is_damaged {
            neighbours.push(Neighbour { record: *record, key, size, checksum: checksums::of_column(checksum) });
        }
    }
    Ok(neighbours)
}

async fn write_copies(
    shared: &Shared,
    placing: &mut Placing<'_>,
    old: &[Record],
    copies: Vec<NewRecord>,
) -> sqlx::Result<()> {
    let appended = placing.append(copies, Vec::new()).await?;
    let Some(end) = appended.end() else { return Ok(()) };
    let moved = |(old, (place, length)): (&Record, &(Place, u64))| Record { place: *place, length: *length, ..*old };
    let new: Vec<Record> = old.iter().zip(&appended.records).map(moved).collect();

    let mut writing = shared.begin().await?;
    places::doom(&mut writing, &Vec::from_iter(old.iter().map(|record| record.place))).await?;
    places::add(&mut writing, &shared.packs, end.pack, &new, Some(end.offset)).await?;
    writing.load(Vec::from_iter(new.iter().map(|record| record.block))).await?;
    for record in &new {
        writing.change_block(record.block, |block| block.place = Some(record.place.number()));
    }
    shared.commit_unsynced(writing).await?;
    placing.go_on_after(appended);
    Ok(())
}

/// Erases pages in which the table `records` has nothing.
async fn erase_free(
    shared: &Arc<Shared>,
    placing: &mut Placing<'_>,
    pack: u32,
    ranges: Vec<Range<u64>>,
) -> sqlx::Result<()> {
    if ranges.is_empty() {
        return Ok(());
    }
    check_unnamed(shared, pack, &ranges).await?;
    // After a power cut, the index must not name these pages either.
    shared.database.sync().await?;

    let open = placing.open.take_if(|open| open.end().pack == pack);
    let pages = ranges.clone();
    let erasing = shared.in_thread(move |shared| match open {
        Some(mut open) => {
            open.erase(&pages, &shared.packs.has_holes)?;
            Ok(Some(open))
        }
        None => {
            if let Some(closed) = shared.packs.for_erasing(pack)? {
                closed.erase_closed(&pages, &shared.packs.has_holes)?;
            }
            Ok(None)
        }
    });
    if let Some(open) = erasing.await? {
        *placing.open = Some(open);
    }

    let mut writing = shared.begin().await?;
    places::erased(&mut writing, pack, &ranges).await?;
    writing.commit().await
}

/// SQLite has no checksums, so the pack itself is asked too: fails if a block names one of its records in the ranges.
async fn check_unnamed(shared: &Arc<Shared>, pack: u32, ranges: &[Range<u64>]) -> sqlx::Result<()> {
    let ranges = ranges.to_vec();
    let scanning = shared.in_thread(move |shared| {
        let Some(file) = shared.packs.for_reading(pack)? else { return Ok(Vec::new()) };
        let mut entries = Vec::new();
        for range in ranges {
            // A small record may begin in an earlier page of its cell.
            let scanned = file.scan(range.start.saturating_sub(CELL_BYTES)..range.end)?;
            entries.extend(scanned.blocks.into_iter().filter(|entry| entry.end() > range.start));
        }
        Ok(entries)
    });
    for entries in scanning.await?.chunks(MOVED_RECORDS) {
        let mut connection = shared.database.writer.acquire().await?;
        let named = homes::places_of(&mut connection, entries.iter().map(|entry| &entry.header.key)).await?;
        if entries.iter().zip(named).any(|(entry, place)| place == Some(Place { pack, offset: entry.offset })) {
            return Err(contradiction("a needed record counts as removed"));
        }
    }
    Ok(())
}
