//! The database of the store. There is one connection for writing, whose commits are not synced.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use pinfold_base::disk::Disk;
use pinfold_base::files::sync_folder;
use pinfold_base::shutdown::Shutdown;
use pinfold_sqlite::{Durability, SchemaError};
use sqlx::sqlite::SqliteAutoVacuum;
use sqlx::{Sqlite, SqliteConnection, SqlitePool, Transaction};
use tokio::time::Instant;

use crate::clock::{now, unix_seconds};
use crate::files::{is_unreadable, present};
use crate::salvage::PAGE_BYTES;
use crate::schema::{self, SCHEMA};
use crate::syncing::Syncing;
use crate::{Result, StoreError, reserve};

pub const FILE: &str = "store.db";
/// The existence of this file makes the next start replace the database.
const IS_DAMAGED: &str = "store.db.is-damaged";
/// Beginning of the names of replaced databases.
pub const DAMAGED_PREFIX: &str = "damaged-";
/// Unless the disk is nearly full, only an unusual transaction makes the WAL shrink. Overwriting it costs a hard disk
/// fewer seeks than letting it grow.
const MAX_WAL_BYTES: u64 = 64 * 1024 * 1024;
/// How every database of the store begins: the name of the format, and the size of a page.
const HEADER_START: &[u8] = b"SQLite format 3\0\x40\x00";
/// A higher format in the header comes from damage, and not from a later release.
const MAX_PLAUSIBLE_FORMAT: i64 = 99;
const WRITER_CACHE_KIB: u32 = 32 * 1024;
const READERS: u32 = 4;
/// Maximum time to wait for a connection.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(120);

pub struct Database {
    folder: PathBuf,
    pub writer: SqlitePool,
    pub readers: SqlitePool,
    /// `None` on a disk that takes no writes.
    syncing: Option<Syncing>,
    shutdown: Shutdown,
}

impl Database {
    /// Opens the database, or replaces it with an empty one if it is damaged. Writes nothing to an intact one of the
    /// current format, so that this succeeds on a full disk.
    pub async fn open(folder: &Path, shutdown: &Shutdown) -> Result<Database> {
        if !folder.join(IS_DAMAGED).exists() && !has_damaged_header(&folder.join(FILE)) {
            let database = Database::new(folder, shutdown);
            match database.prepare().await {
                Err(error) if shows_damage(&error) => database.close().await,
                prepared => return database.opened(prepared),
            }
        }
        set_aside(folder).map_err(|error| StoreError::of_disk("embedded node: cannot replace the index", &error))?;
        let database = Database::new(folder, shutdown);
        let prepared = database.prepare().await;
        database.opened(prepared)
    }

    /// Opens an intact database of the current format on a disk that takes no writes.
    pub async fn open_read_only(folder: &Path, shutdown: &Shutdown) -> Result<Database> {
        let pool =
            |count| pinfold_sqlite::pool(pinfold_sqlite::frozen_reader(&folder.join(FILE)), count, ACQUIRE_TIMEOUT);
        let database =
            Database { writer: pool(1), readers: pool(READERS), syncing: None, ..Database::new(folder, shutdown) };
        let prepared = database.prepare().await;
        database.opened(prepared)
    }

    fn new(folder: &Path, shutdown: &Shutdown) -> Database {
        let path = folder.join(FILE);
        let mut writing = pinfold_sqlite::writer(&path, WRITER_CACHE_KIB, Durability::AtCheckpoint)
            .pragma("journal_size_limit", MAX_WAL_BYTES.to_string())
            .pragma("temp_store", "memory");
        if is_nearly_full(folder) {
            writing = writing.pragma("journal_size_limit", reserve::BYTES.to_string());
        }
        // Setting these options writes to the file.
        if !path.metadata().is_ok_and(|file| file.len() > 0) {
            writing = writing.page_size(PAGE_BYTES as u32).auto_vacuum(SqliteAutoVacuum::Full);
        }
        Database {
            folder: folder.to_owned(),
            writer: pinfold_sqlite::pool(writing, 1, ACQUIRE_TIMEOUT),
            readers: pinfold_sqlite::pool(pinfold_sqlite::reader(&path), READERS, ACQUIRE_TIMEOUT),
            syncing: Some(Syncing::new(folder.join(format!("{FILE}-wal")))),
            shutdown: shutdown.clone(),
        }
    }

    async fn prepare(&self) -> Result<(), SchemaError> {
        let mut connection = self.writer.acquire().await?;
        match SCHEMA.prepare(&mut connection).await {
            // A migration writes a few pages.
            Err(SchemaError::Sqlite(error))
                if code(&error) == Some(libsqlite3_sys::SQLITE_FULL) && self.use_reserve() =>
            {
                drop(connection);
                connection = self.writer.acquire().await?;
                SCHEMA.prepare(&mut connection).await?
            }
            prepared => prepared?,
        };
        if !schema::is_intact(&mut connection).await? {
            return Err(contradiction("the definitions of the tables have changed").into());
        }
        Ok(())
    }

    fn opened(self, prepared: Result<(), SchemaError>) -> Result<Database> {
        match prepared {
            Ok(()) => {
                self.keep_reserve();
                Ok(self)
            }
            Err(SchemaError::Sqlite(error)) if code(&error) == Some(libsqlite3_sys::SQLITE_FULL) => {
                Err(self.failure("create or convert the index, which needs 1 MB of free space", &error))
            }
            Err(SchemaError::Sqlite(error)) => Err(self.failure("open the index", &error)),
            Err(error @ (SchemaError::Newer { .. } | SchemaError::Unknown(_))) => Err(StoreError::Refused(format!(
                "embedded node: ipfs/{FILE} {error}; install that version again, or replace the folder ipfs/ with a copy \
                 from before the upgrade (`ctl backup` does not include it)"
            ))),
        }
    }

    /// Converts the error of some work.
    pub async fn run<T>(&self, doing: &'static str, work: impl Future<Output = sqlx::Result<T>>) -> Result<T> {
        work.await.map_err(|error| self.failure(doing, &error))
    }

    fn failure(&self, doing: &str, error: &sqlx::Error) -> StoreError {
        crate::disk_errors().notify_one();
        let text = format!("embedded node: cannot {doing}");
        match error {
            sqlx::Error::Io(error) => StoreError::of_disk(&text, error),
            sqlx::Error::PoolClosed => StoreError::Closed("embedded node: the block store is closed".into()),
            sqlx::Error::PoolTimedOut => StoreError::Timeout(format!("{text}: the store is too busy")),
            other => {
                if code(other) == Some(libsqlite3_sys::SQLITE_FULL) {
                    // Add the operating system's text, so that the message for a full disk is always the same.
                    StoreError::DiskFull(format!("{text}: No space left on device: {other}"))
                } else if is_damage(other) {
                    self.report_damage(&format!("{text}: {other}"))
                } else {
                    StoreError::Other(format!("{text}: {other}"))
                }
            }
        }
    }

    /// Whether [`report_damage`](Database::report_damage) has been called.
    pub fn is_damaged(&self) -> bool {
        self.folder.join(IS_DAMAGED).exists()
    }

    /// Stops the process, whose next start builds a new index.
    pub fn report_damage(&self, what: &str) -> StoreError {
        let message = match File::create(self.folder.join(IS_DAMAGED)) {
            Ok(_) => format!("{what}; ipfs/{FILE} is damaged, and is rebuilt when the connector starts again"),
            Err(error) => {
                format!("{what}; check the disk of {}, which takes no writes: {error}", self.folder.display())
            }
        };
        self.shutdown.fail(pinfold_base::Error::internal(message.clone()));
        StoreError::Closed(message)
    }

    pub fn is_nearly_full(&self) -> bool {
        is_nearly_full(&self.folder)
    }

    /// On a nearly full disk, each transaction overwrites the WAL from its start.
    pub async fn begin(&self) -> sqlx::Result<Transaction<'static, Sqlite>> {
        if self.is_nearly_full() {
            // Without the space for this, the transaction may still fit.
            let _ = sqlx::query("PRAGMA wal_checkpoint(PASSIVE)").execute(&self.writer).await;
        }
        self.writer.begin().await
    }

    /// Returns when all commits so far are on disk. The caller must not hold the connection for writing.
    pub async fn sync(&self) -> sqlx::Result<()> {
        let Some(syncing) = &self.syncing else { return Ok(()) };
        syncing.sync(Instant::now(), &self.writer).await
    }

    /// The same for work that no upload waits for. It leaves the sync to others for the time `delay`. See also
    /// [`Syncing::let_uploads_pass`].
    pub async fn sync_soon(&self, delay: Duration) -> sqlx::Result<()> {
        let Some(syncing) = &self.syncing else { return Ok(()) };
        let since = Instant::now();
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        syncing.let_uploads_pass(since).await;
        syncing.sync(since, &self.writer).await
    }

    pub fn count_uploads(&self, uploads: usize) {
        if let Some(syncing) = &self.syncing {
            syncing.count_uploads(uploads);
        }
    }

    pub fn keep_reserve(&self) {
        reserve::keep(&self.folder);
    }

    /// Returns whether there was a reserve.
    pub fn use_reserve(&self) -> bool {
        reserve::free(&self.folder)
    }

    pub fn file_bytes(&self) -> u64 {
        self.folder.join(FILE).metadata().map_or(0, |file| file.len())
    }

    pub fn wal_bytes(&self) -> u64 {
        self.folder.join(format!("{FILE}-wal")).metadata().map_or(0, |file| file.len())
    }

    pub async fn close(&self) {
        self.readers.close().await;
        self.writer.close().await;
        if let Some(syncing) = &self.syncing {
            syncing.close().await;
        }
    }
}

fn is_nearly_full(folder: &Path) -> bool {
    Disk::of(folder).is_ok_and(|disk| disk.free_bytes < reserve::NEARLY_FULL_BYTES)
}

fn extended_code(error: &sqlx::Error) -> Option<i32> {
    error.as_database_error()?.code()?.parse().ok()
}

/// The primary result code of SQLite, which is the lowest byte of the extended one.
fn code(error: &sqlx::Error) -> Option<i32> {
    Some(extended_code(error)? & 0xff)
}

/// The error for rows that cannot all be right.
pub fn contradiction(what: &str) -> sqlx::Error {
    sqlx::Error::Decode(what.into())
}

pub fn is_damage(error: &sqlx::Error) -> bool {
    /// The disk cannot read a page.
    const UNREADABLE: i32 = libsqlite3_sys::SQLITE_IOERR | (33 << 8);

    matches!(error, sqlx::Error::Decode(_) | sqlx::Error::ColumnDecode { .. } | sqlx::Error::RowNotFound)
        || matches!(code(error), Some(libsqlite3_sys::SQLITE_CORRUPT | libsqlite3_sys::SQLITE_NOTADB))
        || matches!(extended_code(error), Some(UNREADABLE | libsqlite3_sys::SQLITE_CONSTRAINT_NOTNULL))
        // A new row gets the ID after the last one, which is in use only if the rows are out of order.
        || extended_code(error) == Some(libsqlite3_sys::SQLITE_CONSTRAINT_PRIMARYKEY)
}

/// [`is_damage`] for a file whose table definitions have not been checked. A wrong byte in its header or its schema can
/// cause any complaint about the statements.
pub fn is_damage_of_unchecked(error: &sqlx::Error) -> bool {
    is_damage(error) || code(error) == Some(libsqlite3_sys::SQLITE_ERROR)
}

/// Whether the file is to blame that it cannot be opened.
fn shows_damage(error: &SchemaError) -> bool {
    match error {
        SchemaError::Sqlite(error) => is_damage_of_unchecked(error),
        SchemaError::Newer { found, .. } => *found > MAX_PLAUSIBLE_FORMAT,
        SchemaError::Unknown(_) => true,
    }
}

/// With other values in these fields, SQLite would misread the file, or refuse to write it.
fn has_damaged_header(path: &Path) -> bool {
    let mut header = [0; HEADER_START.len() + 3];
    match File::open(path).and_then(|mut file| file.read_exact(&mut header)) {
        // The start is followed by the journal mode for writing and for reading, and the unused bytes of a page.
        Ok(()) => !matches!(header.strip_prefix(HEADER_START), Some([1, 1, 0] | [2, 2, 0])),
        Err(error) => is_unreadable(&error),
    }
}

/// Renames a damaged database, so that its small blocks can be saved.
fn set_aside(folder: &Path) -> io::Result<()> {
    let mut names = (0..).map(|number| format!("{DAMAGED_PREFIX}{number}.db"));
    let name = names.find(|name| !folder.join(name).exists()).unwrap_or_default();
    // The new database needs some space.
    present(fs::remove_file(folder.join(reserve::FILE)))?;
    for suffix in ["-wal", ""] {
        present(fs::rename(folder.join(format!("{FILE}{suffix}")), folder.join(format!("{name}{suffix}"))))?;
    }
    sync_folder(folder)?;
    present(fs::remove_file(folder.join(IS_DAMAGED)))?;
    sync_folder(folder)
}

/// The Unix time of the last change to the database in a folder. The current time if there is none.
pub fn written_at(folder: &Path) -> i64 {
    let modified = folder.join(FILE).metadata().and_then(|file| file.modified());
    modified.map_or_else(|_| now(), unix_seconds)
}

/// Reads a value of the table `meta`. 0 if there is none.
pub async fn setting(connection: &mut SqliteConnection, key: &str) -> sqlx::Result<i64> {
    sqlx::query_scalar("SELECT ifnull((SELECT value FROM meta WHERE key = ?), 0)").bind(key).fetch_one(connection).await
}

pub async fn set(connection: &mut SqliteConnection, key: &str, value: i64) -> sqlx::Result<()> {
    sqlx::query("INSERT OR REPLACE INTO meta VALUES (?, ?)").bind(key).bind(value).execute(connection).await?;
    Ok(())
}
