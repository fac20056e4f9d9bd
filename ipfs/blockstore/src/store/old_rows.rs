//! Finishes a purge in an index that has had the small blocks of formats 2 and 3. SQLite leaves copies of a row in the
//! unused parts of any page. So the rows move into packs, and the index is written anew, which happens once.

use std::sync::atomic::Ordering;

use pinfold_base::disk::Disk;
use pinfold_base::size::size_text;
use pinfold_base::worker::Run;
use sqlx::{AssertSqlSafe, SqliteConnection};

use super::moving::Moving;
use super::{Shared, Store, to_the_end};
use crate::database::setting;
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
        self.move_rows(run).await?;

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

    /// Moves the small blocks of formats 2 and 3 into packs. A damaged row stays.
    pub async fn move_rows(&self, run: &mut Run) -> Result<()> {
        let shared = &self.shared;
        let query = sqlx::query_scalar("SELECT EXISTS (SELECT 1 FROM small)").fetch_one(&shared.database.readers);
        if !shared.run("list old blocks", query).await? {
            return Ok(());
        }
        let mut after = 0;
        loop {
            let query = "SELECT id, small IS NOT NULL AND place IS NULL FROM blocks WHERE id > ? ORDER BY id LIMIT +?";
            let limit = if shared.database.is_nearly_full() { BLOCKS_AT_ONCE / 16 } else { BLOCKS_AT_ONCE };
            let query = sqlx::query_as(query).bind(after).bind(limit).fetch_all(&shared.database.readers);
            let rows: Vec<(i64, bool)> = shared.run("list old blocks", query).await?;
            let Some((last, _)) = rows.last() else { return Ok(()) };
            after = *last;

            let ids: Vec<i64> = rows.iter().filter(|(_, is_row)| *is_row).map(|(id, _)| *id).collect();
            let mut blocks = shared.run("read old blocks", Moving::of_blocks(shared, &ids)).await?;
            blocks.retain(Moving::is_row);
            // They stay beside the files to which they belong.
            let beside = shared.disks.with_files().map(|disk| disk.id);
            let disk = shared.disk_for_moved(blocks.iter().map(|block| block.size).sum(), beside)?;
            let store = self.clone();
            run.step(to_the_end(async move { store.move_to(blocks, &disk).await }).await?).await;
        }
    }
}

async fn rewrite(shared: &Shared) -> sqlx::Result<()> {
    let purges = shared.waiting_purges().await?;
    let writer = &shared.database.writer;
    let has_rows: bool = sqlx::query_scalar("SELECT EXISTS (SELECT 1 FROM small)").fetch_one(writer).await?;

    let scratch = shared.scratch.to_string_lossy().replace('\'', "''");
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
