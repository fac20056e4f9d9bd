//! Takes over a store of format 1, which had a file for every block, a journal for the small ones, and its pins in
//! `index.db`. Only what cannot wait happens here; `adoption` does the rest in the background.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ipfs_unixfs::Verified;
use ipfs_unixfs::car::CarReader;
use pinfold_base::files::sync_folder;
use pinfold_sqlite::Durability;
use sqlx::{ConnectOptions as _, Connection as _, SqliteConnection};

use super::arrivals::Origin;
use super::{Adoption, Shared, Store};
use crate::Result;
use crate::database::{is_damage_of_unchecked, set, setting};
use crate::files::{BLOCKS, BlockFiles, has_entries, present};
use crate::graph::RESCUED_AT;
use crate::key::Key;

/// The file stays, with nothing but a format that makes older releases refuse the folder.
const INDEX: &str = "index.db";
const NOTICE: &str =
    "CREATE TABLE meta (key TEXT PRIMARY KEY, value INTEGER NOT NULL); INSERT INTO meta VALUES ('schema', 2)";
/// Set in `meta` as soon as it has been decided whether the folder has blocks that the database does not know.
const IS_SET_UP: &str = "is_set_up";
/// Number of blocks of a journal that are stored together.
const GROUP_BLOCKS: usize = 256;
/// Size of the page cache for [`INDEX`].
const CACHE_KIB: u32 = 64;

/// Brings the pins of format 1 into the database, or notices that the database has been lost. Can be repeated after a
/// crash at any point.
pub(super) async fn take_over(shared: &Arc<Shared>) -> Result<()> {
    let work = async {
        let folder = shared.options.folder.clone();
        let mut connection = shared.database.writer.acquire().await?;
        let format = format(&folder.join(INDEX)).await?;
        let is_imported = format == Some(1) && import(shared, &mut connection, &folder.join(INDEX)).await?;
        if !is_imported && (format == Some(1) || setting(&mut connection, IS_SET_UP).await? == 0) {
            let has_old_database = !shared.old_databases.lock().is_empty();
            let has_blocks = shared.packs.has_listed() || shared.has_orphans() || has_entries(&folder.join(BLOCKS))?;
            if format.is_some() || has_old_database || has_blocks {
                tracing::error!(
                    "the index of the embedded node is lost or damaged; rebuilding it from what is on the disk"
                );
                shared.hold_rescued(&mut connection).await?;
                let rebuild = Adoption { released_at: RESCUED_AT, is_rebuild: true, blocks: 0, bytes: 0 };
                rebuild.save(&mut connection).await?;
            }
            set(&mut connection, IS_SET_UP, 1).await?;
        }

        drop(connection);
        if format != Some(2) {
            shared.database.sync().await?;
            let old = folder.clone();
            shared.in_thread(move |_| tidy(&old)).await?;
            leave_notice(&folder).await?;
        }
        Ok(())
    };
    shared.run("convert the block store", work).await
}

/// Returns `None` if the file is absent or unusable.
pub(super) async fn format(path: &Path) -> sqlx::Result<Option<i64>> {
    if !path.exists() {
        return Ok(None);
    }
    let read = async {
        let mut connection = pinfold_sqlite::options(path, CACHE_KIB).connect().await?;
        // A sum has no declared type. sqlx panics if damage has made that of a column invalid UTF-8.
        let query = sqlx::query_scalar("SELECT value + 0 FROM meta WHERE key = 'schema'");
        let format = query.fetch_optional(&mut connection).await;
        connection.close().await.and(format)
    };
    match read.await {
        Err(error) if is_damage_of_unchecked(&error) => Ok(None),
        format => format,
    }
}

/// Returns false if the old index is damaged.
async fn import(shared: &Shared, connection: &mut SqliteConnection, path: &Path) -> sqlx::Result<bool> {
    sqlx::query("ATTACH ? AS old").bind(path.to_string_lossy().into_owned()).execute(&mut *connection).await?;
    let copy = async {
        let mut writing = connection.begin().await?;
        let pins = "INSERT INTO main.pins (cid, mode, pinning, touched_at, legacy) SELECT cid, mode, pinning, touched_at, 2 FROM old.pins
            WHERE true ON CONFLICT DO NOTHING";
        sqlx::query(pins).execute(&mut *writing).await?;

        let totals = "SELECT max(value * (key = 'blocks')), max(value * (key = 'bytes')), max(value * (key = 'held_until')) FROM old.meta";
        let (blocks, bytes, held_until): (u64, u64, i64) = sqlx::query_as(totals).fetch_one(&mut *writing).await?;
        let released_at = shared.clock.stamp(&mut writing).await?.max(held_until);
        Adoption { released_at, is_rebuild: false, blocks, bytes }.save(&mut writing).await?;
        set(&mut writing, IS_SET_UP, 1).await?;
        writing.commit().await
    };

    let copied = copy.await;
    sqlx::query("DETACH old").execute(connection).await?;
    match copied {
        Err(error) if is_damage_of_unchecked(&error) => Ok(false),
        copied => copied.map(|()| true),
    }
}

/// Puts the files back that format 1 had moved aside as damaged: the disk may be able to read them again.
fn tidy(folder: &Path) -> io::Result<()> {
    let files = BlockFiles::of(folder);
    let damaged = folder.join("damaged");
    for entry in present(fs::read_dir(&damaged))?.into_iter().flatten() {
        let entry = entry?;
        let Some(key) = entry.file_name().to_str().and_then(Key::from_name) else { continue };
        let path = files.path(&key);
        if !path.exists() && entry.metadata().is_ok_and(|file| file.len() > 0) {
            if let Some(parent) = path.parent() {
                fs::create_dir_all(parent)?;
            }
            fs::rename(entry.path(), path)?;
        }
    }

    present(fs::remove_dir_all(damaged))?;
    present(fs::remove_file(folder.join("closed")))?;
    Ok(())
}

async fn leave_notice(folder: &Path) -> sqlx::Result<()> {
    let new = folder.join("index.new");
    present(fs::remove_file(&new))?;
    let options = pinfold_sqlite::writer(&new, CACHE_KIB, Durability::AtCommit)
        .journal_mode(sqlx::sqlite::SqliteJournalMode::Off);
    let mut connection = options.connect().await?;
    sqlx::raw_sql(NOTICE).execute(&mut connection).await?;
    connection.close().await?;

    present(fs::remove_file(folder.join(format!("{INDEX}-wal"))))?;
    fs::rename(new, folder.join(INDEX))?;
    Ok(sync_folder(folder)?)
}

impl Store {
    /// Stores the blocks in the journals that a crash has left. Their files may be incomplete.
    pub(super) async fn replay_journals(&self) -> Result<()> {
        let folder = self.shared.options.folder.join("journal");
        let origin = Origin::Adopted(self.adopted_at());
        for path in self.shared.run("list journals", async { Ok(list_journals(&folder)?) }).await? {
            let blocks = self.shared.run("read a journal", self.shared.in_thread(|_| read_journal(path))).await?;
            let mut queued = Vec::new();
            for group in blocks.chunks(GROUP_BLOCKS) {
                queued.push(self.enqueue_from(group.to_vec(), origin.clone()).await?);
            }
            for group in queued {
                group.on_disk().await?;
            }
        }

        let delete = async {
            present(fs::remove_dir_all(&folder))?;
            Ok(())
        };
        self.shared.run("delete journals", delete).await
    }
}

fn list_journals(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let Some(entries) = present(fs::read_dir(folder))? else { return Ok(Vec::new()) };
    entries.map(|entry| Ok(entry?.path())).collect()
}

/// A journal is a CAR file of about 128 MiB at most. If its end is incomplete, those blocks were never acknowledged.
fn read_journal(path: PathBuf) -> io::Result<Vec<Verified>> {
    let mut reader = CarReader::default();
    reader.feed(&fs::read(path)?);
    let mut blocks = Vec::new();
    while let Ok(Some(block)) = reader.next_block() {
        blocks.push(Verified::unchanged(block.cid, block.data));
    }
    Ok(blocks)
}
