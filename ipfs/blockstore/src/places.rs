//! What the index knows about the packs. All functions run in the caller's transaction.
//!
//! A block names its place, and the table `records` names the block at each place, so that one wrong value cannot make
//! the store erase a block. The table `doomed` has the ranges that must still be erased.

use std::ops::Range;

use sqlx::SqliteConnection;

use crate::catalog::Packs;
use crate::graph::{for_list, from_json, list, to_json};
use crate::packs::{PAGE_BYTES, Place, page_down, page_up};

/// The numbers are stored, and the SQL statements contain them. There are two more: 0 for a pack that may have records
/// beyond the offset `indexed`, and 2 for one that needs no compaction until something in it is erased.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackState {
    /// The index has all its records. It may be sparse.
    Changed = 1,
    /// It may have blocks that could not be read, so it stays until no pin lacks a block.
    Unreadable = 3,
}

/// A record that a block names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    pub place: Place,
    pub length: u64,
    pub block: i64,
}

impl Record {
    fn of((place, length, block): (i64, i64, i64)) -> Record {
        Record { place: Place::of_number(place), length: length.max(1).cast_unsigned(), block }
    }

    /// The pages in which it has bytes.
    pub fn pages(&self) -> Range<u64> {
        pages(self.place.offset, self.length)
    }
}

fn pages(offset: u64, length: u64) -> Range<u64> {
    page_down(offset)..page_up(offset.saturating_add(length).min(Place::MAX_OFFSET))
}

fn number(pack: u32, offset: u64) -> i64 {
    Place { pack, offset }.number()
}

/// Adds records of a pack. The index has all its records before the offset `indexed`, which is `None` for a pack that it
/// has not seen being written.
pub async fn add(
    connection: &mut SqliteConnection,
    packs: &Packs,
    pack: u32,
    records: &[Record],
    indexed: Option<u64>,
) -> sqlx::Result<()> {
    let rows: Vec<_> = records.iter().map(|record| (record.place.number(), record.length, record.block)).collect();
    let insert = "INSERT INTO records SELECT value ->> 0, value ->> 1, value ->> 2 FROM jsonb_each(?);
        INSERT INTO packs VALUES (?, ?, ?, 0, ?, ?)
            ON CONFLICT DO UPDATE SET indexed = ifnull(excluded.indexed, indexed), bytes = bytes + excluded.bytes";
    let marker = packs.marker(pack).unwrap_or_default().cast_signed();
    let disk = packs.disk(pack).map_or(0, |disk| disk.id);
    let bytes: u64 = records.iter().map(|record| record.length).sum();
    let query = sqlx::query(insert).bind(to_json(&rows)).bind(pack).bind(marker).bind(indexed.map(u64::cast_signed));
    query.bind(disk).bind(bytes.cast_signed()).execute(connection).await?;
    Ok(())
}

/// Says that no block names these places any more.
pub async fn doom(connection: &mut SqliteConnection, places: &[Place]) -> sqlx::Result<()> {
    if places.is_empty() {
        return Ok(());
    }
    let places = list(&Vec::from_iter(places.iter().map(|place| place.number())));
    let doom = "INSERT INTO doomed SELECT place, length FROM records WHERE place IN (SELECT value FROM json_each(?))
            ON CONFLICT DO UPDATE SET length = max(length, excluded.length);
        UPDATE packs SET bytes = max(0, bytes - gone.length) FROM (
            SELECT place >> 32 AS pack, CAST(total(length) AS INTEGER) AS length FROM records
            WHERE place IN (SELECT value FROM json_each(?)) GROUP BY 1) gone WHERE id = gone.pack;
        DELETE FROM records WHERE place IN (SELECT value FROM json_each(?))";
    sqlx::query(doom).bind(&places).bind(&places).bind(&places).execute(connection).await?;
    Ok(())
}

/// The same for bytes that the index has never known.
pub async fn doom_ranges(connection: &mut SqliteConnection, pack: u32, ranges: &[Range<u64>]) -> sqlx::Result<()> {
    let rows: Vec<_> = ranges.iter().map(|range| (number(pack, range.start), range.end - range.start)).collect();
    let doom = "INSERT OR REPLACE INTO doomed SELECT value ->> 0, value ->> 1 FROM json_each(?)";
    for_list(connection, doom, &to_json(&rows)).await?;
    Ok(())
}

/// Some doomed ranges of one pack.
pub struct Doomed {
    pub pack: u32,
    /// Their pages, in order.
    pub ranges: Vec<Range<u64>>,
    /// The number of the last one's place.
    pub last: i64,
}

/// Returns the first of the doomed ranges that follow the place with the number `after`.
pub async fn doomed_after(connection: &mut SqliteConnection, after: i64) -> sqlx::Result<Option<Doomed>> {
    let query = "SELECT json_group_array(json_array(place, length + 0, 0) ORDER BY place)
        FROM (SELECT * FROM doomed WHERE place > ?1 AND place <= (SELECT min(place) | 0xffffffff FROM doomed WHERE place > ?1)
            ORDER BY place LIMIT 16384)";
    let rows: String = sqlx::query_scalar(query).bind(after).fetch_one(connection).await?;
    let rows: Vec<Record> = from_json::<Vec<_>>(&rows)?.into_iter().map(Record::of).collect();
    let Some(pack) = rows.first().map(|first| first.place.pack) else { return Ok(None) };
    let rows: Vec<&Record> = rows.iter().take_while(|row| row.place.pack == pack).collect();
    let last = rows.iter().map(|row| row.place.number()).fold(after + 1, i64::max);
    Ok(Some(Doomed { pack, ranges: merged(rows.iter().map(|row| row.pages()).collect()), last }))
}

/// Forgets the doomed ranges within these, which have been erased.
pub async fn erased(connection: &mut SqliteConnection, pack: u32, ranges: &[Range<u64>]) -> sqlx::Result<()> {
    let rows: Vec<_> = ranges.iter().map(|range| (number(pack, range.start), number(pack, range.end))).collect();
    let forget = "DELETE FROM doomed WHERE place IN (SELECT d.place FROM json_each(?) j CROSS JOIN doomed d
            ON d.place >= j.value ->> 0 AND d.place < j.value ->> 1 WHERE min(d.place + d.length, ?) <= j.value ->> 1);
        UPDATE packs SET state = 1 WHERE id = ? AND state = 2";
    let query = sqlx::query(forget).bind(to_json(&rows)).bind(number(pack, Place::MAX_OFFSET));
    query.bind(pack).execute(connection).await?;
    Ok(())
}

/// Returns the records that have bytes in these ranges, in order. The ranges are in order too.
pub async fn overlapping(
    connection: &mut SqliteConnection,
    pack: u32,
    ranges: &[Range<u64>],
) -> sqlx::Result<Vec<Record>> {
    let rows: Vec<_> = ranges.iter().map(|range| (number(pack, range.start), number(pack, range.end))).collect();
    let query = "SELECT DISTINCT r.place, r.length, r.block FROM json_each(?) j CROSS JOIN records r
        ON r.place >= ifnull((SELECT max(place) FROM records WHERE place BETWEEN ? AND j.value ->> 0), j.value ->> 0)
            AND r.place < j.value ->> 1
        WHERE r.place + max(r.length, 1) > j.value ->> 0 ORDER BY r.place";
    let query = sqlx::query_as(query).bind(to_json(&rows)).bind(number(pack, 0));
    Ok(query.fetch_all(connection).await?.into_iter().map(Record::of).collect())
}

/// Returns at most `limit` records of a pack, the last one first.
pub async fn last_records(connection: &mut SqliteConnection, pack: u32, limit: u32) -> sqlx::Result<Vec<Record>> {
    let query = sqlx::query_as("SELECT * FROM records WHERE place BETWEEN ? AND ? ORDER BY place DESC LIMIT +?");
    let query = query.bind(number(pack, 0)).bind(number(pack, Place::MAX_OFFSET)).bind(limit);
    Ok(query.fetch_all(connection).await?.into_iter().map(Record::of).collect())
}

/// Returns at most `limit` records of a pack that begin at `start` or later, in order.
pub async fn records_from(connection: &mut SqliteConnection, start: Place, limit: u32) -> sqlx::Result<Vec<Record>> {
    let query = sqlx::query_as("SELECT * FROM records WHERE place BETWEEN ? AND ? ORDER BY place LIMIT +?");
    let query = query.bind(start.number()).bind(number(start.pack, Place::MAX_OFFSET)).bind(limit);
    Ok(query.fetch_all(connection).await?.into_iter().map(Record::of).collect())
}

/// The offset at which the pages of the last damaged block of a pack end, or 0.
pub async fn end_of_damage(connection: &mut SqliteConnection, pack: u32) -> sqlx::Result<u64> {
    let query = "SELECT r.* FROM records r CROSS JOIN blocks b ON b.id = r.block
        WHERE r.place BETWEEN ? AND ? AND b.damaged ORDER BY r.place DESC LIMIT 1";
    let query = sqlx::query_as(query).bind(number(pack, 0)).bind(number(pack, Place::MAX_OFFSET));
    Ok(query.fetch_optional(connection).await?.map_or(0, |row| Record::of(row).pages().end))
}

/// The length of all records of a pack.
pub async fn live_bytes(connection: &mut SqliteConnection, pack: u32) -> sqlx::Result<u64> {
    let query =
        sqlx::query_scalar("SELECT CAST(total(max(length, 1)) AS INTEGER) FROM records WHERE place BETWEEN ? AND ?");
    query.bind(number(pack, 0)).bind(number(pack, Place::MAX_OFFSET)).fetch_one(connection).await
}

pub async fn set_state(connection: &mut SqliteConnection, pack: u32, state: PackState) -> sqlx::Result<()> {
    let update = sqlx::query("UPDATE packs SET state = ? WHERE id = ?");
    update.bind(state as u8).bind(pack).execute(connection).await?;
    Ok(())
}

pub async fn packs_in(connection: &mut SqliteConnection, state: PackState) -> sqlx::Result<Vec<u32>> {
    sqlx::query_scalar("SELECT id FROM packs WHERE state = ? ORDER BY id").bind(state as u8).fetch_all(connection).await
}

/// Sorts ranges, and joins those that touch.
pub fn merged(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.sort_by_key(|range| range.start);
    let mut merged: Vec<Range<u64>> = Vec::new();
    for range in ranges.into_iter().filter(|range| !range.is_empty()) {
        match merged.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            Some(_) | None => merged.push(range),
        }
    }
    merged
}

/// The parts of `ranges` that have no page of one of the records. Both are in order.
pub fn without(ranges: &[Range<u64>], records: &[Record]) -> Vec<Range<u64>> {
    let taken = merged(records.iter().map(Record::pages).collect());
    let mut free = Vec::new();
    for range in ranges {
        let mut start = range.start;
        let first = taken.partition_point(|pages| pages.end <= range.start);
        for pages in taken[first..].iter().take_while(|pages| pages.start < range.end) {
            free.push(start..pages.start);
            start = pages.end;
        }
        free.push(start..range.end);
    }
    free.retain(|range| range.end >= range.start + PAGE_BYTES);
    free
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_with_one_byte_of_a_record_is_not_free() {
        let page = |number: u64| number * PAGE_BYTES;
        let record = |offset, length| Record { place: Place { pack: 1, offset }, length, block: 0 };
        let records = [record(page(1) - 1, 2), record(page(4), PAGE_BYTES), record(page(7) + 5, page(3))];
        let ranges = [page(1)..page(8), page(9)..page(12)];
        assert_eq!(without(&ranges, &records), [page(2)..page(4), page(5)..page(7), page(11)..page(12)]);
    }
}
