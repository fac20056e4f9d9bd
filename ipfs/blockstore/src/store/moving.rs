//! Copies blocks into the open pack of a disk, and gives up their old homes. A block that has moved or gone meanwhile
//! stays as it is.

use std::io;
use std::sync::Arc;

use super::homes::{Home, HomeReader, Suspect};
use super::{Shared, Store, checksums};
use crate::Result;
use crate::database::contradiction;
use crate::disks::{DataDisk, Status};
use crate::files::Found;
use crate::graph::{Damage, for_list, list};
use crate::key::{Checksum, Key};
use crate::packs::{NewRecord, Place};
use crate::places::{self, Record};

/// Approximate limits on the records that move in one transaction. On a nearly full disk, they must fit into the
/// reserve.
const MOVED_BYTES: u64 = 8 * 1024 * 1024;
const MOVED_BYTES_ON_FULL_DISK: u64 = 512 * 1024;
pub(super) const MOVED_RECORDS: usize = 2048;

/// A block that has to move.
pub(super) struct Moving {
    id: i64,
    key: Key,
    pub size: u64,
    pub is_damaged: bool,
    home: Home,
    /// The ID of its row in the table `small`.
    small: Option<i64>,
    checksum: Option<Checksum>,
}

impl Moving {
    /// Leaves out the blocks that the store does not have.
    pub async fn of_blocks(shared: &Shared, ids: &[i64]) -> sqlx::Result<Vec<Moving>> {
        type Blob = Option<Vec<u8>>;
        type Columns = (i64, Vec<u8>, u64, bool, Option<i64>, Option<i64>, Blob, Blob);
        let query = "SELECT b.id, b.hash, b.size, b.damaged, b.place, b.small, s.data, CAST(b.checksum AS BLOB)
            FROM json_each(?) j CROSS JOIN blocks b ON b.id = j.value LEFT JOIN small s ON s.id = b.small
            WHERE b.size IS NOT NULL ORDER BY j.key";
        let rows: Vec<Columns> = sqlx::query_as(query).bind(list(ids)).fetch_all(&shared.database.writer).await?;
        let moving = |(id, hash, size, is_damaged, place, small, data, checksum): Columns| {
            let key = Key::from_bytes(hash);
            key.to_cid().ok_or_else(|| contradiction("a block has an invalid hash"))?;
            let (home, checksum) = (Home::of(place, Some(size), data), checksums::of_column(checksum));
            Ok(Moving { id, key, size, is_damaged, home, small, checksum })
        };
        rows.into_iter().map(moving).collect()
    }

    /// The blocks that still have these records.
    pub async fn of_records(shared: &Shared, records: &[Record]) -> sqlx::Result<Vec<Moving>> {
        let query = "SELECT EXISTS (SELECT 1 FROM json_each(?) j CROSS JOIN records r ON r.place = j.value
            LEFT JOIN blocks b ON b.id = r.block WHERE b.place IS NOT r.place OR b.size IS NULL)";
        let places: Vec<i64> = records.iter().map(|record| record.place.number()).collect();
        if sqlx::query_scalar(query).bind(list(&places)).fetch_one(&shared.database.writer).await? {
            return Err(contradiction("a record and its block disagree"));
        }
        let mut blocks = Moving::of_blocks(shared, &Vec::from_iter(records.iter().map(|record| record.block))).await?;
        blocks.retain(|block| block.home.place().is_some_and(|place| places.contains(&place.number())));
        Ok(blocks)
    }

    pub fn is_file(&self) -> bool {
        matches!(self.home, Home::File) && self.small.is_none()
    }

    pub fn is_row(&self) -> bool {
        matches!(self.home, Home::Row(_))
    }
}

impl Shared {
    /// How many of the first records may move in one transaction.
    pub(super) fn movable(&self, disk: &DataDisk, records: &[Record]) -> usize {
        let is_tight =
            self.database.is_nearly_full() || disk.get(|status| status.takes_blocks() && status.is_nearly_full());
        let max_bytes = if is_tight { MOVED_BYTES_ON_FULL_DISK } else { MOVED_BYTES };
        let mut bytes: u64 = 0;
        let fits = |record: &&Record| {
            let is_below = bytes < max_bytes;
            bytes = bytes.saturating_add(record.length);
            is_below
        };
        records.iter().take(MOVED_RECORDS).take_while(fits).count()
    }
}

impl Store {
    /// Returns how many of the blocks are intact, and have moved. Must not be cancelled.
    pub(super) async fn move_to(&self, blocks: Vec<Moving>, target: &Arc<DataDisk>) -> Result<u64> {
        let shared = &self.shared;
        let is_elsewhere = |block: &Moving| shared.disk_at(&block.home).is_some_and(|disk| disk.id != target.id);
        let changes_disk = blocks.iter().any(is_elsewhere);
        let read = |reader: &mut HomeReader<'_>, block: Moving| {
            let cid = block.key.to_cid().ok_or(io::ErrorKind::InvalidData)?;
            let checksum = block.checksum.filter(|_| !block.is_damaged);
            Ok((Found::of(&cid, reader.read(&block.key, block.home.clone()), checksum)?, block))
        };
        let found = shared.run("read blocks", shared.read_each(blocks, |block| &block.home, read)).await?;

        let mut old = Vec::new();
        let mut copies = Vec::new();
        let mut suspects = Vec::new();
        for (found, block) in found.into_iter().flatten() {
            let key = block.key.clone();
            let reason = match found {
                Found::Intact(intact) => {
                    old.push(block);
                    copies.push(NewRecord { checksum: key.checksum(intact.data()), key, data: intact.into_data() });
                    continue;
                }
                Found::Absent => "its data has vanished".to_owned(),
                Found::Damaged(reason) => reason,
            };
            suspects.push(Suspect { key, place: block.home.place(), reason });
        }
        self.mark_damaged(self.without_moved(suspects).await?).await?;
        if old.is_empty() {
            return Ok(0);
        }
        let moved = shared.run("move blocks", write_copies(shared, target, old, copies, changes_disk)).await?;

        let files: Vec<Key> = moved.iter().filter(|block| block.is_file()).map(|block| block.key.clone()).collect();
        if !files.is_empty() {
            shared.run("move blocks", shared.database.sync()).await?;
            shared.remove_files(files).await;
        }
        Ok(moved.len() as u64)
    }
}

/// Returns the blocks that have moved.
async fn write_copies(
    shared: &Arc<Shared>,
    target: &Arc<DataDisk>,
    old: Vec<Moving>,
    copies: Vec<NewRecord>,
    must_read_back: bool,
) -> sqlx::Result<Vec<Moving>> {
    let mut placing = shared.placing(target).await;
    let sizes: Vec<u64> = copies.iter().map(|copy| copy.data.len() as u64).collect();
    let mut appended = placing.begin();
    placing.append(&mut appended, copies, Vec::new()).await?;
    let Some(end) = appended.end() else { return Ok(Vec::new()) };
    if must_read_back {
        let keys = old.iter().map(|block| block.key.clone());
        let written = keys.zip(&appended.records).zip(&sizes).map(|((key, (place, _)), size)| (key, *place, *size));
        let (shared, written) = (shared.clone(), written.collect::<Vec<_>>());
        target.run(move |_| read_back(&shared, end.pack, &written)).await?;
    }

    let mut writing = shared.begin().await?;
    if !target.get(Status::is_readable) {
        return Err(target.get(Status::error).into());
    }
    writing.load(old.iter().map(|block| block.id)).await?;
    // IDs are used again, so a file is known only by its key.
    let ids = writing.find(&Vec::from_iter(old.iter().map(|block| &block.key))).await?;
    let mut records = Vec::new();
    let mut unneeded = Vec::new();
    let mut moved = Vec::new();
    for (((block, id), &(place, length)), size) in old.into_iter().zip(ids).zip(&appended.records).zip(sizes) {
        let now = writing.block(block.id).filter(|now| now.size.is_some() && id == Some(block.id));
        if now.is_none_or(|now| (now.place, now.small) != (block.home.place().map(Place::number), block.small)) {
            unneeded.push(place.offset..place.offset + length);
            continue;
        }
        records.push(Record { place, length, block: block.id });
        writing.change_block(block.id, |row| {
            row.size = Some(size);
            row.place = Some(place.number());
            row.small = None;
        });
        if now.is_some_and(|now| now.damage != Damage::None) {
            writing.change_data(block.id, |row| row.damage = Damage::None);
        }
        moved.push(block);
    }
    places::doom(&mut writing, &Vec::from_iter(moved.iter().filter_map(|block| block.home.place()))).await?;
    places::add(&mut writing, &shared.packs, end.pack, &records, Some(end.offset)).await?;
    if !unneeded.is_empty() {
        places::doom_ranges(&mut writing, end.pack, &unneeded).await?;
        shared.untidy.notify_one();
    }
    let rows: Vec<i64> = moved.iter().filter_map(|block| block.small).collect();
    if !rows.is_empty() {
        for_list(&mut writing, "DELETE FROM small WHERE id IN (SELECT value FROM json_each(?))", &list(&rows)).await?;
    }
    shared.commit_unsynced(writing).await?;
    placing.go_on_after(appended);
    Ok(moved)
}

/// Fails unless the disk, and not its cache, returns each block with the right hash.
fn read_back(shared: &Shared, pack: u32, written: &[(Key, Place, u64)]) -> io::Result<()> {
    let file = shared.packs.for_reading(pack)?.ok_or(io::ErrorKind::NotFound)?;
    file.forget_cached(written.first().map_or(0, |(_, place, _)| place.offset));
    for (key, place, size) in written {
        let cid = key.to_cid().ok_or(io::ErrorKind::InvalidData)?;
        if !matches!(Found::of(&cid, file.read(place.offset, key, *size), None)?, Found::Intact(_)) {
            return Err(io::Error::other("the new copy of a block is damaged; check the disk that has got it"));
        }
    }
    Ok(())
}
