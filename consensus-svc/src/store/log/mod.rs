//! The Raft log and the vote, stored in `log.db`.
//!
//! The newest entries are read from a cache of at most [`MAX_CACHE_BYTES`], and older ones from the file. An entry
//! leaves the cache only after it is on disk. Any number of callers may read, but only one may call `append`,
//! `truncate_after`, `purge` and `save_vote`.

mod cache;
#[cfg(test)]
mod tests;
mod writer;

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use pinfold_sqlite::{IN_HEADER, Schema, Step};
use sqlx::sqlite::SqliteConnection;
use tokio::sync::{mpsc, oneshot};

use super::error::{Error, Failure, Result};
use super::readers::Readers;
use super::record::{LogId, Record, Vote, split_group};
use super::sqlite::{self, Purpose};
use super::wal;
use cache::{Cache, CachedEntry};
use writer::{Op, Writer};

/// Maximum size of the entry cache, as estimated by [`CachedEntry::size_bytes`].
pub const MAX_CACHE_BYTES: usize = 4 << 20;
/// Maximum number of queued writes. `openraft` waits while the queue is full.
const MAX_QUEUED_WRITES: usize = 1024;
/// Maximum number of rows to read in one query. Each row is a group of entries, with a total size of at most about a
/// megabyte.
const GROUPS_PER_READ: i64 = 16;
const MAX_READERS: usize = 2;
const VERSION: i64 = 2;
const SCHEMA: Schema = Schema {
    version: VERSION,
    version_query: IN_HEADER,
    tables: TABLES,
    steps: &[Step { from: 1, statements: MIGRATE_FROM_1 }],
};
const TABLES: &str = "
    CREATE TABLE groups (
        first INTEGER PRIMARY KEY,
        last INTEGER NOT NULL,
        committed BLOB,
        entries BLOB NOT NULL,
        sum INTEGER
    );
    CREATE TABLE facts (name TEXT PRIMARY KEY, value BLOB NOT NULL, sum INTEGER) WITHOUT ROWID;
    PRAGMA user_version = 2;
";
/// Migrates from format 1 to 2, which adds checksums.
const MIGRATE_FROM_1: &str = "
    ALTER TABLE groups ADD COLUMN sum INTEGER;
    ALTER TABLE facts ADD COLUMN sum INTEGER;
    PRAGMA user_version = 2;
";

/// Selects every column that the checksum covers. The table has no index on `last`, so the subquery finds the first
/// group of the range.
const READ_GROUPS: &str = "SELECT first, last, committed, entries, sum FROM groups \
                           WHERE first >= coalesce((SELECT max(first) FROM groups WHERE first <= ?2), 0) \
                           AND first < ?1 AND last >= ?2 ORDER BY first LIMIT +?3";

/// This is called once, when the entries are on disk or the write has failed.
pub type AppendCallback = Box<dyn FnOnce(Result<()>) + Send>;

/// A handle to the log. Clones share it.
#[derive(Clone)]
pub struct Log(Arc<Shared>);

struct Shared {
    cache: Mutex<Cache>,
    queue: mpsc::Sender<Op>,
    readers: Readers,
    failure: Failure,
}

/// The range of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStatus {
    pub purged: Option<LogId>,
    /// The newest entry. If the log is empty, the last purged one.
    pub last: Option<LogId>,
}

impl Log {
    pub(super) async fn open(folder: &Path, failure: Failure) -> Result<Log> {
        Log::open_bounded(folder, failure, MAX_CACHE_BYTES).await
    }

    async fn open_bounded(folder: &Path, failure: Failure, cache_bytes: usize) -> Result<Log> {
        let path = folder.join(super::LOG_FILE);
        // Look for damage in the WAL before SQLite opens the database. SQLite would silently discard everything after a
        // damaged frame.
        wal::check(&path)?;
        let (connection, cache) = Log::load(&path, cache_bytes).await.map_err(|error| error.in_file(&path))?;
        let (queue, ops) = mpsc::channel(MAX_QUEUED_WRITES);
        let readers = Readers::new(&path, MAX_READERS);
        let shared = Arc::new(Shared { cache: Mutex::new(cache), queue, readers, failure });
        tokio::spawn(Writer::new(connection, Arc::downgrade(&shared), shared.failure.clone()).run(ops));
        Ok(Log(shared))
    }

    async fn load(path: &Path, cache_bytes: usize) -> Result<(SqliteConnection, Cache)> {
        let mut connection = sqlite::open_writer(path, Purpose::Log).await?;
        if sqlite::prepare(&mut connection, path, &SCHEMA).await? < VERSION {
            SCHEMA.prepare(&mut connection).await.map_err(sqlite::schema_error(path))?;
        }
        if !sqlite::is_large(path) {
            sqlite::check_structure(&mut connection).await?;
        }
        // Make sure that the entries are on disk, because other nodes rely on that.
        sqlite::sync(&mut connection, path).await?;
        let cache = writer::load(&mut connection, cache_bytes).await?;
        Ok((connection, cache))
    }

    pub(super) async fn is_of_older_format(folder: &Path) -> Result<bool> {
        let path = folder.join(super::LOG_FILE);
        wal::check(&path)?;
        sqlite::is_older(&path, VERSION).await
    }

    /// Creates an empty log that starts after `purged`.
    pub(super) async fn create_after(folder: &Path, purged: LogId, vote: Vote) -> Result<()> {
        let log = Log::open(folder, Failure::default()).await?;
        log.save_vote(vote).await?;
        log.purge(purged).await?;
        log.close().await;
        Ok(())
    }

    pub fn status(&self) -> LogStatus {
        let cache = self.0.cache.lock();
        LogStatus { purged: cache.purged, last: cache.last.or(cache.purged) }
    }

    /// The vote that is on disk.
    pub fn vote(&self) -> Option<Vote> {
        self.0.cache.lock().vote
    }

    /// Saves the vote. Returns when it is on disk.
    pub async fn save_vote(&self, vote: Vote) -> Result<()> {
        let (done, written) = oneshot::channel();
        self.send(Op::Vote { vote, done }).await?;
        written.await.map_err(|_| Error::Closed)?
    }

    /// Returns how many times a process has started with this log.
    pub fn starts(&self) -> u64 {
        self.0.cache.lock().starts
    }

    /// Returns the ID of the node that last used this log.
    pub fn node(&self) -> Option<u64> {
        self.0.cache.lock().node
    }

    /// Saves the number of starts and the ID of the node. Returns when both are on disk.
    pub async fn save_starts(&self, starts: u64, node: u64) -> Result<()> {
        let (done, written) = oneshot::channel();
        self.send(Op::Starts { starts, node, done }).await?;
        written.await.map_err(|_| Error::Closed)?
    }

    pub fn committed(&self) -> Option<LogId> {
        self.0.cache.lock().committed
    }

    /// Keeps the commit index in memory until the next entries are written. After a crash, the stored index may be too
    /// low, but never too high.
    pub fn save_committed(&self, committed: Option<LogId>) {
        self.0.cache.lock().committed = committed;
    }

    /// Appends entries, which can be read as soon as this function returns. `done` is called when they are on disk.
    pub async fn append(&self, records: Vec<Record>, done: AppendCallback) -> Result<()> {
        if records.is_empty() {
            done(Ok(()));
            return Ok(());
        }
        let entries: Vec<CachedEntry> = records.into_iter().map(CachedEntry::new).collect();
        let encoded = entries.iter().map(|entry| (entry.record.id.index, entry.encoded.clone())).collect();
        let epoch = self.0.cache.lock().append(entries)?;
        self.send(Op::Append { entries: encoded, epoch, done }).await
    }

    /// Returns how many of the entries up to `index` are not on this peer's disk yet. A majority of the other peers may
    /// already have them.
    pub fn unlogged(&self, index: u64) -> u64 {
        self.0.cache.lock().unlogged(index)
    }

    /// Removes every entry after `keep`, or all entries if `keep` is `None`. Returns when the change is on disk.
    pub async fn truncate_after(&self, keep: Option<LogId>) -> Result<()> {
        self.0.cache.lock().truncate_after(keep);
        let (done, written) = oneshot::channel();
        self.send(Op::Truncate { keep: keep.map(|id| id.index), done }).await?;
        written.await.map_err(|_| Error::Closed)?
    }

    /// Removes all entries up to and including `upto`, even if the log ends before it. Returns when the change is on
    /// disk.
    pub async fn purge(&self, upto: LogId) -> Result<()> {
        self.0.cache.lock().purge(upto);
        let (done, written) = oneshot::channel();
        self.send(Op::Purge { upto, done }).await?;
        written.await.map_err(|_| Error::Closed)?
    }

    /// Reads entries with `start <= index < end`, in order and without gaps. Leaves out purged entries. Returns at most
    /// `max_bytes`, but at least one entry if there are any.
    pub async fn read(&self, start: u64, end: u64, max_bytes: usize) -> Result<Vec<Record>> {
        let mut found: Vec<Record> = Vec::new();
        let mut bytes = 0;
        let mut next = start;
        while next < end && bytes <= max_bytes {
            let cached_from = {
                let cache = self.0.cache.lock();
                if next < cache.oldest() {
                    // This entry and all earlier ones have been purged. Start again with the oldest one that is left.
                    (next, bytes) = (cache.oldest(), 0);
                    found.clear();
                    continue;
                }
                if cache.covers(next) {
                    cache.read(next, end, max_bytes, &mut bytes, &mut found);
                    return Ok(found);
                }
                cache.first()
            };
            let records = self.read_file(next, end.min(cached_from), max_bytes - bytes).await?;
            if records.first().is_none_or(|(record, _)| record.id.index != next) {
                // The entry may have been purged or truncated in the meantime.
                let cache = self.0.cache.lock();
                if cache.covers(next) || cache.oldest() > next {
                    continue;
                }
                return Err(Error::damaged(format!("log entry {next} is missing")));
            }
            for (record, size) in records {
                if record.id.index != next {
                    return Err(Error::damaged(format!("log entry {next} is missing")));
                }
                if !found.is_empty() && bytes + size > max_bytes {
                    return Ok(found);
                }
                bytes += size;
                found.push(record);
                next += 1;
            }
        }
        Ok(found)
    }

    /// Reads the entries in the range from the file. Reads at most [`GROUPS_PER_READ`] rows, and decodes no further
    /// ones when the entries exceed `max_bytes`.
    async fn read_file(&self, start: u64, end: u64, max_bytes: usize) -> Result<Vec<(Record, usize)>> {
        let mut reader = self.0.readers.acquire().await?;
        let rows = sqlx::query(READ_GROUPS)
            .bind(end as i64)
            .bind(start as i64)
            .bind(GROUPS_PER_READ)
            .fetch_all(&mut *reader)
            .await
            .map_err(Error::sqlite("read log entries"))
            .inspect_err(|error| self.0.failure.set_if_fatal(error, self.0.readers.path()))?;
        let mut records = Vec::new();
        let mut bytes = 0;
        for row in rows {
            if bytes > max_bytes {
                break;
            }
            for entry in split_group(writer::checked_entries(&row)?)? {
                let size = entry.len();
                let record = Record::decode(entry)?;
                if (start..end).contains(&record.id.index) {
                    bytes += size;
                    records.push((record, size));
                }
            }
        }
        Ok(records)
    }

    /// Writes queued changes and closes the file. Idempotent.
    pub(super) async fn close(&self) {
        // Close the writer last. SQLite removes the WAL when the last connection closes, which must be a writable one.
        self.0.readers.close().await;
        let (done, closed) = oneshot::channel();
        if self.0.queue.send(Op::Close { done }).await.is_ok() {
            // An error means that the writer has already ended.
            let _ = closed.await;
        }
    }

    async fn send(&self, op: Op) -> Result<()> {
        self.0.queue.send(op).await.map_err(|_| self.0.failure.get().unwrap_or(Error::Closed))
    }
}
