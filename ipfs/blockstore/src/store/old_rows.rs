//! Finishes a purge in an index that has had the small blocks of formats 2 and 3. SQLite leaves copies of a row in the
//! unused parts of any page. So the rows move into packs, and the index is written anew, which happens once.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ipfs_unixfs::Verified;
use pinfold_base::disk::Disk;
use pinfold_base::size::size_text;
use pinfold_base::worker::Run;
use sqlx::{AssertSqlSafe, SqliteConnection};

use super::{Shared, Store, to_the_end};
use crate::database::setting;
use crate::graph::{for_list, list};
use crate::key::Key;
use crate::packs::NewRecord;
use crate::places::{self, Record};
use crate::syncing::empty_wal;
use crate::{Result, StoreError};

/// The key in the table `meta` of the number of purges that wait for this.
pub(super) const WAITING_PURGES: &str = "purges_of_rows";
/// Number of blocks that are looked at in one transaction.
const BLOCKS_AT_ONCE: u32 = 256;

impl Shared {
    /// Records that bytes of purged blocks may be in the index, if it has ever had a row of the table `small`.
    pub(super) async fn note_purge(&self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        let note = "INSERT INTO meta SELECT ?, 1 FROM sqlite_sequence WHERE name = 'small'
            ON CONFLICT DO UPDATE SET value = value + 1";
        if sqlx::query(note).bind(WAITING_PURGES).execute(connection).await?.rows_affected() > 0 {
            self.has_purged_rows.store(true, Ordering::Relaxed);
            self.untidy.notify_one();
        }
        Ok(())
    }

    async fn waiting_purges(&self) -> sqlx::Result<i64> {
        setting(&mut *self.database.writer.acquire().await?, WAITING_PURGES).await
    }
}

impl Store {
    /// Does nothing unless a purge waits for it. Other writes wait while the index is written.
    pub async fn erase_purged_rows(&self, run: &mut Run) -> Result<()> {
        let shared = &self.shared;
        if !shared.has_purged_rows.load(Ordering::Relaxed) || self.adoption().is_some() || shared.options.is_read_only {
            return Ok(());
        }
        let mut after = 0;
        loop {
            let shared = shared.clone();
            let moving = async move { shared.run("move old blocks into packs", move_rows(&shared, after)).await };
            let Some((last, moved)) = to_the_end(moving).await? else { break };
            after = last;
            run.step(moved).await;
        }

        // SQLite writes a temporary copy, and then all of it into the WAL.
        let needed_bytes = 2 * shared.database.file_bytes();
        if Disk::of(&shared.options.folder).is_ok_and(|disk| disk.free_bytes < needed_bytes) {
            let needed = size_text(needed_bytes);
            let why =
                format!("embedded node: cannot erase purged blocks from the index, which needs {needed} of free space");
            return Err(StoreError::DiskFull(why));
        }
        let shared = shared.clone();
        to_the_end(async move { shared.run("erase purged blocks from the index", rewrite(&shared)).await }).await
    }
}

/// Moves the rows of some blocks that follow the ID `after`. A damaged row stays. Returns the last ID and the number of
/// moved rows, or `None` at the end.
async fn move_rows(shared: &Arc<Shared>, after: i64) -> sqlx::Result<Option<(i64, u64)>> {
    type Columns = (i64, Vec<u8>, Option<i64>, Option<Vec<u8>>);
    let mut placing = shared.placing().await;
    let query = "SELECT b.id, hash, s.id, s.data FROM blocks b LEFT JOIN small s ON s.id = b.small AND b.place IS NULL
        WHERE b.id > ? ORDER BY b.id LIMIT +?";
    let limit = if shared.database.is_nearly_full() { BLOCKS_AT_ONCE / 16 } else { BLOCKS_AT_ONCE };
    let rows: Vec<Columns> = sqlx::query_as(query).bind(after).bind(limit).fetch_all(&shared.database.writer).await?;
    let Some(last) = rows.last().map(|row| row.0) else { return Ok(None) };

    let intact = |(block, hash, row, data): Columns| {
        let key = Key::from_bytes(hash);
        let data = Verified::check(key.to_cid()?, data?.into()).ok()?.into_data();
        Some(((block, row?), NewRecord { checksum: key.checksum(&data), key, data }))
    };
    let (ids, copies): (Vec<(i64, i64)>, Vec<NewRecord>) =
        shared.in_thread(move |_| Ok(rows.into_iter().filter_map(intact).unzip())).await?;
    let sizes: Vec<u64> = copies.iter().map(|copy| copy.data.len() as u64).collect();
    let appended = placing.append(copies, Vec::new()).await?;
    let Some(end) = appended.end() else { return Ok(Some((last, 0))) };

    let (blocks, rows): (Vec<i64>, Vec<i64>) = ids.into_iter().unzip();
    let mut writing = shared.begin().await?;
    writing.load(blocks.iter().copied()).await?;
    let mut records = Vec::new();
    for ((&block, &(place, length)), size) in blocks.iter().zip(&appended.records).zip(sizes) {
        records.push(Record { place, length, block });
        writing.change_block(block, |row| {
            row.size = Some(size);
            row.place = Some(place.number());
            row.small = None;
        });
    }
    places::add(&mut writing, &shared.packs, end.pack, &records, Some(end.offset)).await?;
    for_list(&mut writing, "DELETE FROM small WHERE id IN (SELECT value FROM json_each(?))", &list(&rows)).await?;
    shared.commit_unsynced(writing).await?;
    placing.go_on_after(appended);
    Ok(Some((last, records.len() as u64)))
}

async fn rewrite(shared: &Shared) -> sqlx::Result<()> {
    let purges = shared.waiting_purges().await?;
    let writer = &shared.database.writer;
    let has_rows: bool = sqlx::query_scalar("SELECT EXISTS (SELECT 1 FROM small)").fetch_one(writer).await?;

    let scratch = shared.files.scratch().to_string_lossy().replace('\'', "''");
    let vacuum = format!("PRAGMA temp_store_directory = '{scratch}'; PRAGMA temp_store = FILE; VACUUM");
    let vacuumed = sqlx::raw_sql(AssertSqlSafe(vacuum)).execute(writer).await;
    sqlx::raw_sql("PRAGMA temp_store = MEMORY; PRAGMA temp_store_directory = ''").execute(writer).await?;
    vacuumed?;
    empty_wal(writer).await?;

    // Only a damaged row stays, and a later purge may concern it.
    let finish =
        "DELETE FROM sqlite_sequence WHERE name = 'small' AND NOT ?; DELETE FROM meta WHERE key = ? AND value = ?";
    let mut connection = writer.acquire().await?;
    sqlx::query(finish).bind(has_rows).bind(WAITING_PURGES).bind(purges).execute(&mut *connection).await?;
    shared.has_purged_rows.store(setting(&mut connection, WAITING_PURGES).await? > 0, Ordering::Relaxed);
    Ok(())
}
