//! The SQLite index of the embedded node: the sizes of its blocks, their temporary protection from garbage collection,
//! and its pins.
//!
//! A block exists if its file exists, even without a row in the index. A row is written after the file, and removed
//! before the file. The counters therefore never include missing blocks.
//!
//! A single task writes all changes, and combines waiting changes into one transaction. A call returns once its change
//! is on disk, and parallel calls share a flush.

mod lookup;
mod writer;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pinfold_base::ids::cid_from_bytes;
use pinfold_base::shutdown::Shutdown;
use pinfold_base::tasks::finite;
use pinfold_base::{Cid, PinMode};
use pinfold_sqlite::{Durability, Schema, SchemaError};
use sqlx::SqliteConnection;
use sqlx::{ConnectOptions as _, Row as _, SqlitePool};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use self::lookup::Lookup;
use self::writer::{BlockChange, Change, PinChange};
use super::key::Key;
use crate::{PinState, Result, StoreError};

const FILE: &str = "index.db";
const READERS: u32 = 4;
/// Maximum number of changes that wait for the writer. When the queue is full, callers wait.
const QUEUED_CHANGES: usize = 256;
/// Maximum number of lookups that wait for the reader. When the queue is full, callers wait.
const QUEUED_LOOKUPS: usize = 1024;
const WRITER_CACHE_KIB: u32 = 2048;
/// Maximum time that a listing waits for a free connection.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(30);
/// The version also describes the block files and the journal.
const SCHEMA: Schema =
    Schema { version: 1, version_query: "SELECT value FROM meta WHERE key = 'schema'", tables: TABLES, steps: &[] };

const TABLES: &str = "
CREATE TABLE IF NOT EXISTS meta (key TEXT PRIMARY KEY, value INTEGER NOT NULL) WITHOUT ROWID;
-- held_until: the block is safe from garbage collection until this time (Unix seconds)
CREATE TABLE IF NOT EXISTS blocks (multihash BLOB PRIMARY KEY, size INTEGER NOT NULL, held_until INTEGER NOT NULL)
    WITHOUT ROWID;
-- mode: of the finished pin; pinning: of the unfinished one. 0: none, 1: direct, 2: recursive
CREATE TABLE IF NOT EXISTS pins (cid BLOB PRIMARY KEY, mode INTEGER NOT NULL, pinning INTEGER NOT NULL,
    touched_at INTEGER NOT NULL) WITHOUT ROWID;
INSERT OR IGNORE INTO meta VALUES ('schema', 1), ('blocks', 0), ('bytes', 0), ('held_until', 0);
";

/// A row of `pins`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PinRow {
    pub cid: Cid,
    /// The mode of the finished pin.
    pub pinned: Option<PinMode>,
    /// The mode of the unfinished pin.
    pub pinning: Option<PinMode>,
    /// When the pin was last started or finished, in Unix seconds.
    pub touched_at: i64,
}

impl PinRow {
    pub fn state(&self) -> PinState {
        match self.pinned {
            None => PinState::NotPinned,
            Some(PinMode::Direct) => PinState::Direct,
            Some(PinMode::Recursive) => PinState::Recursive,
        }
    }
}

/// A row of `blocks`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockRow {
    pub key: Key,
    pub size_bytes: u64,
    pub held_until: i64,
}

/// Totals of the index, which are stored with every change.
#[derive(Debug, Default)]
struct Counters {
    blocks: AtomicU64,
    bytes: AtomicU64,
    /// Time at which the last temporary protection ends.
    held_until: AtomicI64,
}

/// The index. Changes go through the writer task, and queries run in parallel with it.
pub struct Index {
    changes: mpsc::Sender<Change>,
    lookups: mpsc::Sender<Lookup>,
    closing: CancellationToken,
    /// Connections for listings.
    readers: SqlitePool,
    counters: Arc<Counters>,
}

impl Index {
    /// Opens the database. This writes nothing to an existing one, so that it succeeds on a full disk. If a task of the
    /// index panics, it triggers `shutdown`.
    pub async fn open(folder: &Path, shutdown: &Shutdown) -> Result<Index> {
        let path = folder.join(FILE);
        let writing = pinfold_sqlite::writer(&path, WRITER_CACHE_KIB, Durability::AtCommit);
        let mut connection = writing.connect().await.map_err(failed("open the database"))?;
        prepare(&mut connection).await?;
        let rows = sqlx::query("SELECT key, value FROM meta")
            .fetch_all(&mut connection)
            .await
            .map_err(failed("read the settings"))?;
        let meta =
            |key: &str| rows.iter().find(|row| row.get::<&str, _>(0) == key).map_or(0, |row| row.get::<i64, _>(1));

        let counters = Arc::new(Counters {
            blocks: AtomicU64::new(unsigned(meta("blocks"))),
            bytes: AtomicU64::new(unsigned(meta("bytes"))),
            held_until: AtomicI64::new(meta("held_until")),
        });
        let lookup_connection = pinfold_sqlite::reader(&path).connect().await.map_err(failed("open the database"))?;
        let readers = pinfold_sqlite::pool(pinfold_sqlite::reader(&path), READERS, ACQUIRE_TIMEOUT);
        let (lookups, queue) = mpsc::channel(QUEUED_LOOKUPS);
        let closing = CancellationToken::new();
        let looking_up = lookup::run(lookup_connection, queue, closing.clone());
        tokio::spawn(finite("the reader of the embedded node's index", looking_up, shutdown.clone()));
        let (changes, queue) = mpsc::channel(QUEUED_CHANGES);
        let writing = writer::run(connection, queue, counters.clone());
        tokio::spawn(finite("the writer of the embedded node's index", writing, shutdown.clone()));
        Ok(Index { changes, lookups, closing, readers, counters })
    }

    pub fn blocks(&self) -> u64 {
        self.counters.blocks.load(Ordering::Relaxed)
    }

    pub fn size_bytes(&self) -> u64 {
        self.counters.bytes.load(Ordering::Relaxed)
    }

    /// Whether any block may still have temporary protection.
    pub fn has_protected(&self) -> bool {
        self.counters.held_until.load(Ordering::Relaxed) > now()
    }

    /// Adds rows for blocks whose files have been written. If a row already exists, it keeps the later `held_until`.
    pub async fn stored(&self, rows: Vec<BlockRow>) -> Result<()> {
        self.change(|answer| Change::Blocks(BlockChange::Stored(rows, answer))).await
    }

    /// Removes the rows of blocks that are no longer protected, and returns the keys of these blocks.
    pub async fn removed(&self, keys: Vec<Key>) -> Result<Vec<Key>> {
        self.change(|answer| Change::Blocks(BlockChange::Removed(keys, answer))).await
    }

    /// Removes the rows of blocks whose files are missing.
    pub async fn lost(&self, keys: Vec<Key>) -> Result<()> {
        self.change(|answer| Change::Blocks(BlockChange::Lost(keys, answer))).await
    }

    /// Ends the temporary protection of blocks that now belong to a pin. Does not wait until the change is written,
    /// because a delay does no harm.
    pub async fn release(&self, keys: Vec<Key>) {
        if self.changes.send(Change::Blocks(BlockChange::Released(keys))).await.is_err() {
            tracing::debug!("cannot end the protection of blocks: the index is closed");
        }
    }

    /// Records an unfinished pin. From now on, garbage collection keeps its blocks.
    pub async fn pin_started(&self, cid: &Cid, mode: PinMode) -> Result<()> {
        self.change(|answer| Change::Pin(PinChange::Started(*cid, mode, answer))).await
    }

    /// Marks a pin as finished. Returns false if the pin was removed in the meantime.
    pub async fn pin_done(&self, cid: &Cid, mode: PinMode) -> Result<bool> {
        self.change(|answer| Change::Pin(PinChange::Done(*cid, mode, answer))).await
    }

    /// Records a finished pin that needed no blocks.
    pub async fn pinned(&self, cid: &Cid, mode: PinMode) -> Result<()> {
        self.change(|answer| Change::Pin(PinChange::Pinned(*cid, mode, answer))).await
    }

    /// Removes a finished or unfinished pin. Succeeds even if the pin does not exist.
    pub async fn pin_removed(&self, cid: &Cid) -> Result<()> {
        self.change(|answer| Change::Pin(PinChange::Removed(*cid, answer))).await
    }

    /// Writes the pending changes and closes the database.
    pub async fn close(&self) -> Result<()> {
        self.readers.close().await;
        self.closing.cancel();
        self.lookups.closed().await;
        self.change(Change::Close).await
    }

    pub async fn pin(&self, cid: &Cid) -> Result<Option<PinRow>> {
        let closed = || StoreError::Closed("embedded node: the index is closed".into());
        let (answer, answered) = oneshot::channel();
        self.lookups.send(Lookup { cid: *cid, answer }).await.map_err(|_| closed())?;
        answered.await.map_err(|_| closed())?
    }

    /// Returns at most `limit` pins that follow the CID `after`, ordered by the binary form of the CID.
    pub async fn pins_after(&self, after: Option<&Cid>, limit: u32) -> Result<Vec<PinRow>> {
        sqlx::query("SELECT cid, mode, pinning, touched_at FROM pins WHERE cid > ? ORDER BY cid LIMIT +?")
            .bind(after.map(Cid::to_bytes).unwrap_or_default())
            .bind(limit)
            .fetch_all(&self.readers)
            .await
            .map_err(failed("list pins"))?
            .iter()
            .map(pin_row)
            .collect()
    }

    /// Returns at most `limit` blocks that follow the key `after`, ordered by key.
    pub async fn blocks_after(&self, after: Option<&Key>, limit: u32) -> Result<Vec<BlockRow>> {
        let rows = sqlx::query(
            "SELECT multihash, size, held_until FROM blocks WHERE multihash > ? ORDER BY multihash LIMIT +?",
        )
        .bind(after.map(|key| key.as_bytes().to_vec()).unwrap_or_default())
        .bind(limit)
        .fetch_all(&self.readers)
        .await
        .map_err(failed("list blocks"))?;
        Ok(rows
            .iter()
            .map(|row| BlockRow {
                key: Key::from_bytes(row.get(0)),
                size_bytes: unsigned(row.get(1)),
                held_until: row.get(2),
            })
            .collect())
    }

    /// Whether the index contains the block.
    pub async fn knows(&self, key: &Key) -> Result<bool> {
        sqlx::query("SELECT 1 FROM blocks WHERE multihash = ?")
            .bind(key.as_bytes().to_vec())
            .fetch_optional(&self.readers)
            .await
            .map(|row| row.is_some())
            .map_err(failed("read a block"))
    }

    /// Sends a change to the writer and waits until it is on disk.
    async fn change<T>(&self, make: impl FnOnce(oneshot::Sender<Result<T>>) -> Change) -> Result<T> {
        let closed = || StoreError::Closed("embedded node: the index is closed".into());
        let (answer, answered) = oneshot::channel();
        self.changes.send(make(answer)).await.map_err(|_| closed())?;
        // The writer dropped the sender: it has stopped, or another change made the transaction fail.
        answered.await.map_err(|_| StoreError::Other("embedded node: index: the change was not written".into()))?
    }
}

async fn prepare(connection: &mut SqliteConnection) -> Result<()> {
    // Earlier releases created the tables one by one, so a crash at the first start may have left only some of them.
    let found = sqlx::query(SCHEMA.version_query).fetch_optional(&mut *connection).await;
    if matches!(found, Ok(None)) {
        sqlx::raw_sql(TABLES).execute(&mut *connection).await.map_err(failed("create the tables"))?;
    }
    match SCHEMA.prepare(connection).await {
        Ok(_) => Ok(()),
        Err(SchemaError::Sqlite(error)) => Err(failed("create the tables")(error)),
        Err(error @ (SchemaError::Newer { .. } | SchemaError::Unknown(_))) => Err(StoreError::Refused(format!(
            "embedded node: ipfs/index.db {error}; install that version again, or replace the folder ipfs/ with a copy \
             from before the upgrade (`ctl backup` does not include it)"
        ))),
    }
}

fn pin_row(row: &sqlx::sqlite::SqliteRow) -> Result<PinRow> {
    let cid = cid_from_bytes(row.get(0)).map_err(|error| StoreError::Other(format!("embedded node: pins: {error}")))?;
    Ok(PinRow { cid, pinned: mode_of(row.get(1)), pinning: mode_of(row.get(2)), touched_at: row.get(3) })
}

fn mode_of(number: i64) -> Option<PinMode> {
    match number {
        1 => Some(PinMode::Direct),
        2 => Some(PinMode::Recursive),
        _ => None,
    }
}

fn number_of(mode: PinMode) -> i64 {
    match mode {
        PinMode::Direct => 1,
        PinMode::Recursive => 2,
    }
}

/// The current Unix time in seconds.
pub fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn failed(doing: &'static str) -> impl Fn(sqlx::Error) -> StoreError {
    move |error| {
        let text = format!("embedded node: index: cannot {doing}");
        match &error {
            // SQLITE_FULL: add the operating system's text, so that the message for a full disk is always the same.
            sqlx::Error::Database(inner) if inner.code().as_deref() == Some("13") => {
                StoreError::DiskFull(format!("{text}: No space left on device: {error}"))
            }
            _ => StoreError::Other(format!("{text}: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// SQLite must not map files into memory, because writing to a mapped file on a full disk kills the process.
    #[tokio::test]
    async fn the_index_has_no_mapped_file() {
        let folder = tempfile::tempdir().unwrap();
        let index = Index::open(folder.path(), &Shutdown::new()).await.unwrap();
        assert!(index.pins_after(None, 1).await.unwrap().is_empty());
        assert!(folder.path().join(format!("{FILE}-wal")).exists());
        assert!(!folder.path().join(format!("{FILE}-shm")).exists());
    }

    #[tokio::test]
    async fn a_later_format_is_refused_with_the_way_back() {
        let folder = tempfile::tempdir().unwrap();
        let options =
            sqlx::sqlite::SqliteConnectOptions::new().filename(folder.path().join(FILE)).create_if_missing(true);
        let mut later = options.connect().await.unwrap();
        sqlx::raw_sql(TABLES).execute(&mut later).await.unwrap();
        sqlx::raw_sql("UPDATE meta SET value = 900 WHERE key = 'schema'").execute(&mut later).await.unwrap();
        sqlx::Connection::close(later).await.unwrap();
        let Err(StoreError::Refused(message)) = Index::open(folder.path(), &Shutdown::new()).await else {
            panic!("the index was not refused");
        };
        assert!(message.contains("format 900") && message.contains("folder ipfs/"), "{message}");
    }

    /// After a panic of the writer, every later change fails, so the service must stop. In this test, the total size of
    /// the blocks overflows, which causes a panic in debug builds.
    #[cfg(debug_assertions)]
    #[tokio::test]
    async fn a_panic_of_the_writer_stops_the_service() {
        let folder = tempfile::tempdir().unwrap();
        let shutdown = Shutdown::new();
        let index = Index::open(folder.path(), &shutdown).await.unwrap();
        let row = |key| BlockRow { key: Key::from_bytes(vec![key]), size_bytes: u64::MAX, held_until: 0 };
        assert!(index.stored(vec![row(1), row(2)]).await.is_err());
        assert_eq!(
            shutdown.failed().await.message,
            "the writer of the embedded node's index panicked; see the log above"
        );
    }
}
