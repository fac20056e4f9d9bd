//! How Pinfold opens and migrates its SQLite databases. Each store adds the options that only it needs.

pub mod lists;
mod schema;

use std::path::Path;
use std::time::Duration;

use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteLockingMode, SqlitePoolOptions, SqliteSynchronous};
use sqlx::{ConnectOptions as _, SqlitePool};
use sqlx::{Connection as _, SqliteConnection};

pub use schema::{IN_HEADER, Prepared, Schema, SchemaError, Step, version};

/// SQLite VFS with which only one process can open a database. It keeps the WAL index on the heap, because writing to
/// the usual memory-mapped `-shm` file could raise SIGBUS on a full disk.
pub const VFS: &str = "unix-excl";
/// Maximum time to wait for a lock that another connection holds. Each file has a single writer, so writers never wait
/// for each other.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of a reader's page cache. It can be small, because the kernel caches the file too.
const READER_CACHE_KIB: u32 = 512;

/// When a commit is safe from a power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// As soon as it returns.
    AtCommit,
    /// After the next checkpoint. Until then, the newest commits may be undone, but the database stays consistent.
    AtCheckpoint,
}

/// The options that all connections have.
pub fn options(path: &Path, cache_kib: u32) -> SqliteConnectOptions {
    SqliteConnectOptions::new()
        .filename(path)
        .vfs(VFS)
        .busy_timeout(BUSY_TIMEOUT)
        // SQLite reads a negative number as KiB.
        .pragma("cache_size", format!("-{cache_kib}"))
        .disable_statement_logging()
}

/// The options of the only connection that writes a database. It creates the file if necessary.
pub fn writer(path: &Path, cache_kib: u32, durability: Durability) -> SqliteConnectOptions {
    let synchronous = match durability {
        Durability::AtCommit => SqliteSynchronous::Full,
        Durability::AtCheckpoint => SqliteSynchronous::Normal,
    };
    options(path, cache_kib).create_if_missing(true).journal_mode(SqliteJournalMode::Wal).synchronous(synchronous)
}

pub fn reader(path: &Path) -> SqliteConnectOptions {
    options(path, READER_CACHE_KIB).read_only(true)
}

/// The options of a reader for a database on a disk that takes no writes, and on which nothing changes therefore.
///
/// Without write access, SQLite can neither lock the file nor create a WAL or its index. It keeps the index on the heap
/// only in exclusive mode.
pub fn frozen_reader(path: &Path) -> SqliteConnectOptions {
    let mut wal = path.as_os_str().to_owned();
    wal.push("-wal");
    reader(path).vfs("unix-none").locking_mode(SqliteLockingMode::Exclusive).immutable(!Path::new(&wal).exists())
}

/// The options of a database that is thrown away after a crash, and therefore needs neither a journal nor syncs. With
/// an empty path, the file has no name, and the system deletes it when the connection ends.
pub fn scratch(path: &Path, cache_kib: u32) -> SqliteConnectOptions {
    let options = options(path, cache_kib).create_if_missing(true);
    options.journal_mode(SqliteJournalMode::Off).synchronous(SqliteSynchronous::Off)
}

/// Returns a pool that opens up to `count` connections on demand and keeps them. A query fails if no connection is free
/// within `timeout`.
pub fn pool(options: SqliteConnectOptions, count: u32, timeout: Duration) -> SqlitePool {
    SqlitePoolOptions::new()
        .max_connections(count)
        .acquire_timeout(timeout)
        .idle_timeout(None::<Duration>)
        .max_lifetime(None::<Duration>)
        // Connections to a local file do not break, so they need no test.
        .test_before_acquire(false)
        .after_release(|connection, _| Box::pin(is_reusable(connection)))
        .connect_lazy_with(options)
}

/// After an error such as a full disk, SQLite ends the transaction by itself. The rollback of sqlx then fails, and sqlx
/// takes all later transactions on this connection for nested ones, whose commits write nothing.
async fn is_reusable(connection: &mut SqliteConnection) -> sqlx::Result<bool> {
    if connection.is_in_transaction() {
        // Wait for the rollback of a transaction that was dropped.
        connection.ping().await?;
    }
    Ok(!connection.is_in_transaction())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_commit_is_durable_after_sqlite_has_ended_a_transaction_by_itself() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("test.db");
        let writer = pool(writer(&path, 64, Durability::AtCheckpoint), 1, Duration::from_secs(5));
        sqlx::query("CREATE TABLE t (n INTEGER NOT NULL)").execute(&writer).await.unwrap();
        for statement in
            ["INSERT OR ROLLBACK INTO t VALUES (NULL)", "INSERT INTO t VALUES (NULL)", "INSERT INTO t VALUES (1)"]
        {
            let mut transaction = writer.begin().await.unwrap();
            if sqlx::query(statement).execute(&mut *transaction).await.is_ok() {
                transaction.commit().await.unwrap();
            }
        }
        let reader = pool(reader(&path), 1, Duration::from_secs(5));
        assert_eq!(sqlx::query_scalar::<_, i64>("SELECT count(*) FROM t").fetch_one(&reader).await.unwrap(), 1);
    }
}
