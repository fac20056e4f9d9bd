//! How this service uses SQLite: connection options, statements for many rows, and the minimum version.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pinfold_common::files::sync_folder;
use pinfold_sqlite::{Durability, Schema, SchemaError};
use sqlx::sqlite::{Sqlite, SqliteConnectOptions, SqliteConnection, SqliteRow, SqliteSynchronous};
use sqlx::{AssertSqlSafe, ColumnIndex, ConnectOptions, Connection, Decode, Row, Type};

use super::error::{Error, Result};

/// Maximum number of rows in one statement. A statement for many rows needs only one round trip to SQLite's thread.
pub const MAX_ROWS: usize = 64;
/// Maximum number of cached statements per connection. This is enough for all statements with any number of rows.
const MAX_CACHED_STATEMENTS: usize = 1024;

/// Maximum number of rows that SQLite's thread may read before they are needed.
const ROW_BUFFER: usize = 1024;
/// The WAL file is truncated to this size after a checkpoint. Even under load, it is rarely larger.
const MAX_IDLE_WAL_BYTES: u64 = 256 << 20;
/// Page cache size of the connection that writes the state. It can be small, because the kernel usually has the other
/// pages in its own cache.
const STATE_CACHE_KIB: u32 = 4 << 10;
/// Page cache size of the connection that writes the log. It can be even smaller, because the log changes only at both
/// ends.
const LOG_CACHE_KIB: u32 = 1 << 10;
/// Page size of new state files. CIDs are random, so nearly every new pin changes a different page of the CID index.
/// With SQLite's default of 4 KiB, twice as many bytes would be written. Even smaller pages are not faster, because the
/// trees would be deeper.
pub const STATE_PAGE_BYTES: u32 = 2048;
pub const LOG_PAGE_BYTES: u32 = 4096;
const READER_CACHE_KIB: u32 = 512;
/// Page cache size of the connection that builds a new state. An import inserts CIDs in random order, which is slow
/// unless the index stays in memory.
const BUILDER_CACHE_KIB: u32 = 128 << 10;

/// The first SQLite release without the "WAL reset" bug, which can silently lose committed data.
const MIN_VERSION: (u32, u32, u32) = (3, 51, 3);

/// Maximum size of files that are checked in full when they are opened. Larger files are checked in the background.
const MAX_CHECKED_ON_OPEN_BYTES: u64 = 32 << 20;

/// Returns the path of the WAL of `database`.
pub fn wal_path(database: &Path) -> PathBuf {
    let mut name = database.as_os_str().to_owned();
    name.push("-wal");
    name.into()
}

/// Syncs the WAL of `database` to disk, if there is one. Opens only the WAL, because opening and closing the database
/// file would drop SQLite's locks.
pub fn sync_wal(database: &Path) -> Result<()> {
    match File::open(wal_path(database)) {
        Ok(file) => file.sync_data().map_err(Error::io("sync a WAL")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(Error::io("open a WAL")(error)),
    }
}

/// Makes sure that all commits of `database` are on disk, by copying the WAL into the database file. Syncing the WAL is
/// not enough: after a disk error, parts of it may be only in memory, and a second fsync would still report success.
pub async fn sync(connection: &mut SqliteConnection, database: &Path) -> Result<()> {
    let action = "checkpoint a database";
    // Every other checkpoint mode waits for readers. A long read, such as a backup, would then block all writes.
    let row = sqlx::query("PRAGMA wal_checkpoint(PASSIVE)").fetch_one(connection).await;
    let row = row.map_err(Error::sqlite(action))?;
    let (is_busy, all_pages, copied_pages): (i64, i64, i64) = (row.get(0), row.get(1), row.get(2));
    if is_busy != 0 || copied_pages < all_pages {
        // The WAL could not be copied completely, because a reader still needs an old page, or because another
        // checkpoint is running. Sync the WAL and its folder instead.
        let database = database.to_owned();
        let synced = tokio::task::spawn_blocking(move || {
            sync_wal(&database)?;
            database.parent().map_or(Ok(()), sync_folder).map_err(Error::io("sync the folder of a database"))
        });
        synced.await.map_err(|_| Error::Closed)??;
    }
    Ok(())
}

/// Returns the size that a database has without its unused pages. Includes changes that are only in the WAL.
pub async fn used_bytes(connection: &mut SqliteConnection) -> Result<u64> {
    let sql = "SELECT (page_count - freelist_count) * page_size \
               FROM pragma_page_count, pragma_freelist_count, pragma_page_size";
    let row = sqlx::query(sql).fetch_one(connection).await.map_err(Error::sqlite("read the size of a database"))?;
    Ok(row.get::<i64, _>(0).max(0) as u64)
}

/// Whether the file is too large to be checked at every start.
pub fn is_large(path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|metadata| metadata.len() > MAX_CHECKED_ON_OPEN_BYTES)
}

/// What a database is for. This determines when its commits are safe from a power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Commits are safe as soon as they return.
    Log,
    /// Commits are safe after the next checkpoint. Until then, a power failure may undo the newest ones.
    State,
}

/// Rejects SQLite versions that can lose data.
pub async fn check_version() -> Result<()> {
    let action = "read the version of SQLite";
    let mut connection = SqliteConnection::connect("sqlite::memory:").await.map_err(Error::sqlite(action))?;
    let row = sqlx::query("SELECT sqlite_version()").fetch_one(&mut connection).await.map_err(Error::sqlite(action))?;
    let text: String = row.get(0);
    connection.close().await.map_err(Error::sqlite(action))?;
    require_version(&text)
}

fn require_version(version: &str) -> Result<()> {
    let mut parts = version.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
    let mut next = || parts.next().unwrap_or(0);
    if (next(), next(), next()) >= MIN_VERSION {
        return Ok(());
    }
    let (major, minor, patch) = MIN_VERSION;
    Err(Error::Refused(format!(
        "SQLite {version} can lose committed data when its write-ahead log is reset; at least {major}.{minor}.{patch} is needed"
    )))
}

/// Opens the only connection that writes to the database at `path`. Creates the file if it does not exist.
pub async fn open_writer(path: &Path, purpose: Purpose) -> Result<SqliteConnection> {
    let (durability, cache_kib, page_bytes) = match purpose {
        Purpose::Log => (Durability::AtCommit, LOG_CACHE_KIB, LOG_PAGE_BYTES),
        Purpose::State => (Durability::AtCheckpoint, STATE_CACHE_KIB, STATE_PAGE_BYTES),
    };
    let connected =
        for_writing(pinfold_sqlite::writer(path, cache_kib, durability)).page_size(page_bytes).connect().await;
    connected.map_err(|error| Error::sqlite("open a database for writing")(error).at_first_access(path))
}

/// Opens a second writable connection. It makes checkpoints while the writer continues.
pub async fn open_checkpointer(path: &Path) -> Result<SqliteConnection> {
    let options = for_writing(pinfold_sqlite::options(path, READER_CACHE_KIB)).synchronous(SqliteSynchronous::Normal);
    options.connect().await.map_err(Error::sqlite("open a database for a checkpoint"))
}

fn for_writing(options: SqliteConnectOptions) -> SqliteConnectOptions {
    tuned(options)
        // SQLite's automatic checkpoints hide disk errors: see `checkpointer`.
        .pragma("wal_autocheckpoint", "0")
        .pragma("journal_size_limit", MAX_IDLE_WAL_BYTES.to_string())
}

/// Opens the connection that builds a new state. It uses no journal and no syncs, because an unfinished file is deleted
/// after a crash.
pub async fn open_builder(path: &Path) -> Result<SqliteConnection> {
    tuned(pinfold_sqlite::scratch(path, BUILDER_CACHE_KIB))
        .page_size(STATE_PAGE_BYTES)
        .connect()
        .await
        .map_err(Error::sqlite("create a database"))
}

/// Opens a read-only connection.
pub async fn open_reader(path: &Path) -> Result<SqliteConnection> {
    reader_options(path).connect().await.map_err(Error::sqlite("open a database for reading"))
}

/// Opens a read-only connection that does not change a damaged database. It ignores the WAL.
pub async fn open_damaged(path: &Path) -> Result<SqliteConnection> {
    reader_options(path).immutable(true).connect().await.map_err(Error::sqlite("open a damaged database"))
}

/// Opens a read-only connection that copies the database to a new file with `VACUUM INTO`. The new file is not synced,
/// because it is not needed after a crash.
pub async fn open_copier(path: &Path) -> Result<SqliteConnection> {
    let options = reader_options(path).page_size(STATE_PAGE_BYTES).synchronous(SqliteSynchronous::Off);
    options.connect().await.map_err(Error::sqlite("open a database for copying"))
}

fn reader_options(path: &Path) -> SqliteConnectOptions {
    tuned(pinfold_sqlite::reader(path))
}

fn tuned(options: SqliteConnectOptions) -> SqliteConnectOptions {
    options
        .statement_cache_capacity(MAX_CACHED_STATEMENTS)
        .row_buffer_size(ROW_BUFFER)
        .foreign_keys(false)
        .pragma("temp_store", "MEMORY")
}

/// A statement for any number of rows from 1 to [`MAX_ROWS`]. Its text is `head`, then `row` once for each row,
/// separated by commas, and then `tail`.
pub struct BatchStatement(Vec<Arc<str>>);

impl BatchStatement {
    pub fn new(head: &str, row: &str, tail: &str) -> BatchStatement {
        BatchStatement((1..=MAX_ROWS).map(|rows| format!("{head}{}{tail}", vec![row; rows].join(",")).into()).collect())
    }

    /// Returns the statement for `rows` rows, which must be between 1 and [`MAX_ROWS`].
    pub fn rows(&self, rows: usize) -> AssertSqlSafe<Arc<str>> {
        AssertSqlSafe(self.0[rows - 1].clone())
    }

    /// Returns the text of the statement for `rows` rows, so that it can be joined with other statements.
    pub fn text(&self, rows: usize) -> &str {
        &self.0[rows - 1]
    }
}

/// Returns the format version from the header of the database file.
pub async fn user_version(connection: &mut SqliteConnection) -> Result<i64> {
    pinfold_sqlite::version(connection).await.map_err(Error::sqlite("read the format version of a database"))
}

/// Whether the file exists and has an older format than `version`. No other connection may be open. Opens a writable
/// connection, because SQLite would leave a `-shm` file behind after a read-only one.
pub async fn is_older(path: &Path, version: i64) -> Result<bool> {
    if !path.exists() {
        return Ok(false);
    }
    let mut connection = open_checkpointer(path).await.map_err(|error| error.at_first_access(path))?;
    let found = user_version(&mut connection).await.map_err(|error| error.at_first_access(path))?;
    connection.close().await.map_err(Error::sqlite("close a database"))?;
    Ok(found != 0 && found < version)
}

/// Refuses a file whose format is newer than `version`.
pub fn refuse_newer(path: &Path, found: i64, version: i64) -> Result<()> {
    if found <= version {
        return Ok(());
    }
    Err(schema_error(path)(SchemaError::Newer { found, supported: version }))
}

/// Converts the failure of a migration.
pub fn schema_error(path: &Path) -> impl Fn(SchemaError) -> Error {
    move |error| match error {
        SchemaError::Newer { .. } => Error::Newer(format!("{} {error}", path.display())),
        SchemaError::Unknown(_) => Error::damaged(format!("{} {error}", path.display())),
        SchemaError::Sqlite(error) => Error::sqlite("migrate a database")(error),
    }
}

/// Creates the tables if the file is empty. Refuses a file with a newer format. Returns the format of the file.
pub async fn prepare(connection: &mut SqliteConnection, path: &Path, schema: &Schema) -> Result<i64> {
    let found = user_version(connection).await?;
    refuse_newer(path, found, schema.version)?;
    if found == 0 {
        if !schema.create_if_empty(connection).await.map_err(Error::sqlite("create tables"))? {
            return Err(Error::damaged(format!("{} has tables but no format version", path.display())));
        }
        return Ok(schema.version);
    }
    check_schema(connection, path).await?;
    Ok(found)
}

/// Rejects a file whose table definitions are not valid text, because sqlx would panic when it reads them.
async fn check_schema(connection: &mut SqliteConnection, path: &Path) -> Result<()> {
    let definitions = sqlx::query("SELECT CAST(sql AS BLOB) FROM sqlite_schema WHERE sql IS NOT NULL");
    for row in definitions.fetch_all(connection).await.map_err(Error::sqlite("read the table definitions"))? {
        if std::str::from_utf8(field(&row, 0)?).is_err() {
            return Err(Error::damaged(format!("{}: the definition of a table is damaged", path.display())));
        }
    }
    Ok(())
}

/// Checks the pages, trees and indexes of the database, but not the contents of its rows.
pub async fn check_structure(connection: &mut SqliteConnection) -> Result<()> {
    check(connection, "PRAGMA integrity_check(1)").await
}

/// Like [`check_structure`], but does not compare the indexes with the tables, which is much faster.
pub async fn check_pages(connection: &mut SqliteConnection) -> Result<()> {
    check(connection, "PRAGMA quick_check(1)").await
}

/// Like [`check_structure`], but for one table. `pragma` must be `PRAGMA integrity_check(table)`.
pub async fn check_table(connection: &mut SqliteConnection, pragma: &'static str) -> Result<()> {
    check(connection, pragma).await
}

async fn check(connection: &mut SqliteConnection, pragma: &'static str) -> Result<()> {
    let rows = sqlx::query(pragma).fetch_all(connection).await.map_err(Error::sqlite("check a database"))?;
    let verdict: Option<&str> = rows.first().map(|row| row.get(0));
    match verdict {
        Some("ok") => Ok(()),
        Some(verdict) => Err(Error::damaged(format!("the database is damaged: {verdict}"))),
        None => Err(Error::damaged("the database is damaged: the check returned no result")),
    }
}

/// Reads one column of a row. If its type is wrong, the file counts as damaged.
pub fn field<'r, T>(row: &'r SqliteRow, at: impl ColumnIndex<SqliteRow>) -> Result<T>
where
    T: Decode<'r, Sqlite> + Type<Sqlite>,
{
    row.try_get(at).map_err(|error| Error::damaged(format!("unexpected data in a row: {error}")))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn sqlite_versions_that_lose_data_are_rejected() {
        check_version().await.unwrap();
        assert!(
            require_version("3.51.3").is_ok() && require_version("3.52.0").is_ok() && require_version("4.0").is_ok()
        );
        assert!(
            require_version("3.51.2").is_err()
                && require_version("3.46.1").is_err()
                && require_version("junk").is_err()
        );
    }

    #[tokio::test]
    async fn a_damaged_column_type_is_an_error() {
        let tables = "CREATE TABLE numbers (value INTEGER); PRAGMA user_version = 1;";
        let schema = Schema { version: 1, version_query: pinfold_sqlite::IN_HEADER, tables, steps: &[] };
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log.db");
        let mut connection = open_writer(&path, Purpose::Log).await.unwrap();
        assert_eq!(prepare(&mut connection, &path, &schema).await.unwrap(), 1);
        connection.close().await.unwrap();

        let mut bytes = std::fs::read(&path).unwrap();
        let at = bytes.windows(7).position(|text| text == b"INTEGER").unwrap();
        bytes[at] |= 0x80;
        std::fs::write(&path, bytes).unwrap();
        let mut connection = open_writer(&path, Purpose::Log).await.unwrap();
        let error = prepare(&mut connection, &path, &schema).await.unwrap_err();
        assert!(error.to_string().contains("log.db: the definition of a table is damaged"), "{error}");
    }

    /// If checkpoints waited for readers, a long read, such as a backup, would block all writes.
    #[tokio::test]
    async fn a_checkpoint_does_not_wait_for_readers() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state.db");
        let mut writer = open_writer(&path, Purpose::State).await.unwrap();
        // This timeout is longer than the test, so the test fails if the checkpoint waits for the reader.
        sqlx::raw_sql("PRAGMA busy_timeout = 3600000; CREATE TABLE t (v)").execute(&mut writer).await.unwrap();
        let mut reader = open_reader(&path).await.unwrap();
        sqlx::raw_sql("BEGIN; SELECT count(*) FROM t").execute(&mut reader).await.unwrap();
        sqlx::raw_sql("INSERT INTO t VALUES (1)").execute(&mut writer).await.unwrap();
        tokio::time::timeout(Duration::from_secs(60), sync(&mut writer, &path)).await.unwrap().unwrap();
    }

    #[test]
    fn statements_have_one_group_of_placeholders_per_row() {
        let statement = BatchStatement::new("INSERT INTO t VALUES ", "(?,?)", " x");
        assert_eq!(&*statement.rows(1).0, "INSERT INTO t VALUES (?,?) x");
        assert_eq!(&*statement.rows(3).0, "INSERT INTO t VALUES (?,?),(?,?),(?,?) x");
    }
}
