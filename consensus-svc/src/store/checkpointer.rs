//! Copies the WAL of a database into the database file (a checkpoint). SQLite could do this automatically, but it would
//! hide disk errors. Here, a disk error stops the process, as after a failed commit.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sqlx::sqlite::SqliteConnection;
use sqlx::{Connection as _, Row as _};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::error::{Error, Failure, Result};
use super::sqlite::{LOG_PAGE_BYTES, STATE_PAGE_BYTES, open_checkpointer, sync_wal};

/// The log's WAL is checkpointed when it has this many pages. The limit is low, because new log entries must wait
/// during a checkpoint.
pub const LOG_PAGES: u64 = 1024;
/// The state's WAL is checkpointed when it has this size. The limit is high, because a checkpoint copies each page only
/// once, even if the page was written many times.
pub const STATE_WAL_BYTES: u64 = 128 << 20;
/// If the WAL has grown to this many times its limit, the writer waits until the running checkpoint is complete.
const MAX_OVERRUN: u64 = 2;
/// The writer stops writing and copies the remaining pages itself when fewer than `limit / INLINE_FRACTION` are left.
/// This is necessary because SQLite restarts the WAL only when no page is left.
const INLINE_FRACTION: u64 = 256;
/// If a database is this many times larger than the limit of its WAL, it is checkpointed in small steps. One large sync
/// would block other files on the same disk for up to a second.
const LARGE_FACTOR: u64 = 4;
/// The next small step of a checkpoint begins when this many pages are in the WAL.
const STEP_PAGES: u64 = 512;
/// Minimum time between two small steps of a checkpoint, because each step opens a connection.
const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// The WAL is synced in the background when about this many pages are not synced. Frequent small syncs block other
/// files on the same disk, such as the log, only briefly.
const SYNC_PAGES: u64 = 1024;
/// Interval at which the database file is synced during a background checkpoint.
const SYNC_INTERVAL: Duration = Duration::from_millis(5);

/// Checkpoints the WAL of one writer before it grows too large.
pub struct Checkpointer {
    /// Estimated number of pages that are in the WAL but not in the database file yet. The estimate is usually too
    /// high.
    pending: u64,
    /// Estimated number of pages that were written since SQLite could last restart the WAL.
    since_restart: u64,
    /// Number of pages after which SQLite should be able to restart the WAL.
    limit: u64,
    /// Number of pages that the last checkpoint left in the WAL, because a reader still needed their older versions.
    blocked: u64,
    /// The next checkpoint begins after this many further pages.
    step: u64,
    background: Option<Background>,
}

/// Makes checkpoints on a second connection, so that the writer does not wait for the disk.
struct Background {
    path: PathBuf,
    failure: Failure,
    /// A database above this size counts as large.
    large_bytes: u64,
    /// Start time of the last checkpoint.
    started_at: Option<Instant>,
    /// The database file, used to sync copied pages early. Closing this file would drop SQLite's locks, so it must stay
    /// open as long as the writer's connection.
    file: Arc<File>,
    running: Option<JoinHandle<Result<Finished>>>,
    /// Estimated number of pages in the WAL that are not synced yet.
    unsynced: u64,
    syncing: Option<JoinHandle<()>>,
}

/// Result of a background checkpoint.
struct Finished {
    /// Number of pages that were left to copy when the checkpoint started.
    before: u64,
    /// Number of pages that the checkpoint left in the WAL, because a reader still needed their older versions.
    blocked: u64,
}

impl Checkpointer {
    /// Makes checkpoints on the writer's connection, every `limit` pages. The first commit also checks the size of the
    /// WAL, which may be large after a crash.
    pub fn inline(limit: u64) -> Checkpointer {
        Checkpointer { pending: limit, since_restart: limit, limit, blocked: 0, step: limit, background: None }
    }

    /// Makes checkpoints on a second connection while the writer of `path` keeps writing. The checkpointer must be
    /// dropped after the writer's connection.
    pub fn background(path: &Path, failure: &Failure, limit_bytes: u64) -> Result<Checkpointer> {
        let file = File::open(path).map(Arc::new).map_err(Error::io("open a database to sync it"))?;
        let limit = limit_bytes / page_bytes(&file);
        let path = path.to_owned();
        let failure = failure.clone();
        let large_bytes = LARGE_FACTOR * limit_bytes;
        let background = Background {
            path,
            failure,
            large_bytes,
            started_at: None,
            file,
            running: None,
            unsynced: 0,
            syncing: None,
        };
        Ok(Checkpointer { background: Some(background), ..Checkpointer::inline(limit) })
    }

    /// Makes the next call of [`Checkpointer::run_if_needed`] check the real size of the WAL.
    pub fn check_size_next(&mut self) {
        (self.pending, self.since_restart) = (self.limit, self.limit);
    }

    /// Records that `rows` rows were written. `bytes` is the total size of values that do not fit into one page.
    pub fn wrote(&mut self, rows: usize, bytes: usize) {
        /// A row changes one leaf page in the table, and one in each of its two indexes.
        const PAGES_OF_A_ROW: usize = 3;
        let pages = (rows * PAGES_OF_A_ROW + bytes / LOG_PAGE_BYTES as usize) as u64;
        self.pending = self.pending.saturating_add(pages);
        self.since_restart = self.since_restart.saturating_add(pages);
        if let Some(background) = &mut self.background {
            background.unsynced = background.unsynced.saturating_add(pages);
        }
    }

    /// If a checkpoint is due, starts it in the background or carries it out. `connection` is the writer's connection,
    /// and must not be in a transaction.
    pub async fn run_if_needed(&mut self, connection: &mut SqliteConnection) -> Result<()> {
        if let Some(background) = &mut self.background {
            background.sync_wal_if_needed();
        }
        if self.is_running() && self.since_restart < MAX_OVERRUN * self.limit {
            return Ok(());
        }
        let finished = self.finish_running().await?;
        if finished.is_none() && !self.is_step_due() && !self.is_full() {
            return Ok(());
        }
        let pages = wal_pages(connection).await?;
        self.pending = pages.pending;
        self.since_restart = self.since_restart.min(pages.all);
        self.step = self.background.as_ref().map_or(Ok(self.limit), |background| background.step_pages(self.limit))?;
        // Continue in the background if the last checkpoint has at least halved the number of pages to copy. Otherwise,
        // the writer copies the remaining pages itself.
        let is_much_pending =
            self.pending >= self.limit / INLINE_FRACTION && finished.is_none_or(|last| self.pending < last.before / 2);
        let is_full = self.is_full();
        let is_step_due = self.is_step_due();
        match &mut self.background {
            Some(background) if is_full && is_much_pending || !is_full && is_step_due => background.start(self.pending),
            Some(_) | None if is_full => {
                self.pending = checkpoint(connection).await?.pending;
                (self.blocked, self.since_restart) = (self.pending, 0);
            }
            Some(_) | None => {}
        }
        Ok(())
    }

    /// Whether the WAL is so large that SQLite should restart it.
    fn is_full(&self) -> bool {
        self.since_restart >= self.limit
    }

    fn is_step_due(&self) -> bool {
        let started_at = self.background.as_ref().and_then(|background| background.started_at);
        self.pending >= self.blocked.saturating_add(self.step)
            && started_at.is_none_or(|at| at.elapsed() >= STEP_INTERVAL)
    }

    fn is_running(&self) -> bool {
        let running = self.background.as_ref().and_then(|background| background.running.as_ref());
        running.is_some_and(|running| !running.is_finished())
    }

    /// Waits until background checkpoints and syncs have ended.
    pub async fn wait_idle(&mut self) -> Result<()> {
        self.finish_running().await?;
        let Some(syncing) = self.background.as_mut().and_then(|background| background.syncing.take()) else {
            return Ok(());
        };
        syncing.await.map_err(|_| Error::Closed)
    }

    /// Waits for a running background checkpoint and returns its result. `None` if no checkpoint is running.
    async fn finish_running(&mut self) -> Result<Option<Finished>> {
        let Some(running) = self.background.as_mut().and_then(|background| background.running.take()) else {
            return Ok(None);
        };
        let finished = running.await.map_err(|_| Error::Closed)??;
        self.blocked = finished.blocked;
        Ok(Some(finished))
    }
}

impl Background {
    /// Starts a checkpoint. `before` is the number of pages to copy.
    fn start(&mut self, before: u64) {
        self.started_at = Some(Instant::now());
        let path = self.path.clone();
        let file = self.file.clone();
        let failure = self.failure.clone();
        self.running = Some(tokio::spawn(async move {
            let blocked = checkpoint_in_background(&path, &file).await.map_err(|error| error.in_file(&path));
            // Report the error now, because the writer may be idle for a long time.
            blocked.inspect_err(|error| failure.set(error)).map(|blocked| Finished { before, blocked })
        }));
    }

    /// Returns the number of pages in the WAL after which the next checkpoint begins.
    fn step_pages(&self, limit: u64) -> Result<u64> {
        let bytes = self.file.metadata().map_err(Error::io("read the size of a database"))?.len();
        Ok(if bytes > self.large_bytes { STEP_PAGES.min(limit) } else { limit })
    }

    /// Syncs the WAL in the background if enough pages are not synced yet and no sync is running.
    fn sync_wal_if_needed(&mut self) {
        let is_syncing = self.syncing.as_ref().is_some_and(|syncing| !syncing.is_finished());
        if self.unsynced < SYNC_PAGES || is_syncing {
            return;
        }
        self.unsynced = 0;
        let path = self.path.clone();
        let failure = self.failure.clone();
        self.syncing = Some(tokio::task::spawn_blocking(move || {
            if let Err(error) = sync_wal(&path) {
                failure.set(&error.in_file(&path));
            }
        }));
    }
}

/// Reads the page size from the header of a state file. If the file is empty, returns the size that it will get.
fn page_bytes(file: &File) -> u64 {
    let mut header = [0; 2];
    match file.read_exact_at(&mut header, 16).map(|()| u16::from_be_bytes(header)) {
        // SQLite stores 65,536 as 1.
        Ok(1) => 1 << 16,
        Ok(bytes) if bytes.is_power_of_two() => u64::from(bytes),
        // If the header is damaged, SQLite reports an error when it opens the file.
        Ok(_) | Err(_) => u64::from(STATE_PAGE_BYTES),
    }
}

/// Copies all pages from the WAL to the database file, and regularly syncs the file. Returns the number of pages that
/// had to stay in the WAL.
async fn checkpoint_in_background(path: &Path, file: &Arc<File>) -> Result<u64> {
    let mut connection = open_checkpointer(path).await?;
    let pages = {
        let mut checkpoint = pin!(checkpoint(&mut connection));
        loop {
            match timeout(SYNC_INTERVAL, &mut checkpoint).await {
                Ok(pages) => break pages,
                Err(_) => sync(file).await?,
            }
        }
    };
    connection.close().await.map_err(Error::sqlite("close a database"))?;
    let blocked = pages?.pending;
    sync(file).await?;
    Ok(blocked)
}

async fn sync(file: &Arc<File>) -> Result<()> {
    let file = file.clone();
    let synced = tokio::task::spawn_blocking(move || file.sync_data()).await.map_err(|_| Error::Closed)?;
    synced.map_err(Error::io("sync a database"))
}

/// Number of pages in a WAL.
struct Pages {
    all: u64,
    /// Pages that are not in the database file yet.
    pending: u64,
}

async fn wal_pages(connection: &mut SqliteConnection) -> Result<Pages> {
    run_checkpoint(connection, "PRAGMA wal_checkpoint(NOOP)").await
}

/// Copies all pages except those of which a reader still needs older versions.
async fn checkpoint(connection: &mut SqliteConnection) -> Result<Pages> {
    run_checkpoint(connection, "PRAGMA wal_checkpoint(PASSIVE)").await
}

async fn run_checkpoint(connection: &mut SqliteConnection, pragma: &'static str) -> Result<Pages> {
    let row = sqlx::query(pragma).fetch_one(connection).await.map_err(Error::sqlite("checkpoint a WAL"))?;
    let (all, checkpointed): (i64, i64) = (row.get(1), row.get(2));
    Ok(Pages { all: all.max(0) as u64, pending: all.saturating_sub(checkpointed).max(0) as u64 })
}

#[cfg(test)]
mod tests {
    use sqlx::ConnectOptions as _;
    use sqlx::sqlite::SqliteConnectOptions;

    use super::*;
    use crate::store::sqlite::{Purpose, open_writer};

    const LIMIT: u64 = 64;
    const PAGE_BYTES: u64 = STATE_PAGE_BYTES as u64;

    async fn database(path: &Path) -> SqliteConnection {
        let mut connection = open_writer(path, Purpose::State).await.unwrap();
        sqlx::raw_sql("CREATE TABLE t (id INTEGER PRIMARY KEY, v BLOB)").execute(&mut connection).await.unwrap();
        connection
    }

    async fn write(connection: &mut SqliteConnection, checkpointer: &mut Checkpointer) {
        sqlx::query("INSERT INTO t (v) VALUES (zeroblob(1900))").execute(connection).await.unwrap();
        checkpointer.wrote(1, 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn background_checkpoints_keep_the_wal_small() {
        const ROWS: u64 = 5000;
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("t.db");
        let mut connection = database(&path).await;
        let mut checkpointer = Checkpointer::background(&path, &Failure::default(), LIMIT * PAGE_BYTES).unwrap();
        let mut background_runs = 0;
        for _ in 0..ROWS {
            write(&mut connection, &mut checkpointer).await;
            checkpointer.run_if_needed(&mut connection).await.unwrap();
            background_runs += u64::from(checkpointer.is_running());
        }
        assert!(background_runs > 0);
        checkpointer.wait_idle().await.unwrap();
        let size = std::fs::metadata(folder.path().join("t.db-wal")).unwrap().len();
        assert!(size < 4 * MAX_OVERRUN * LIMIT * PAGE_BYTES, "the WAL has {size} bytes");
        connection.close().await.unwrap();
        let mut connection = open_checkpointer(&path).await.unwrap();
        let rows: i64 = sqlx::query_scalar("SELECT count(*) FROM t").fetch_one(&mut connection).await.unwrap();
        assert_eq!(rows as u64, ROWS);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn large_databases_are_checkpointed_in_small_steps() {
        const LIMIT: u64 = 8 * STEP_PAGES;
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("t.db");
        let mut connection = database(&path).await;
        for is_large in [false, true] {
            let mut checkpointer = Checkpointer::background(&path, &Failure::default(), LIMIT * PAGE_BYTES).unwrap();
            for _ in 0..LIMIT / 4 {
                write(&mut connection, &mut checkpointer).await;
                checkpointer.run_if_needed(&mut connection).await.unwrap();
            }
            // The next step copies the pages that were written during the last one.
            checkpointer.wait_idle().await.unwrap();
            tokio::time::sleep(2 * STEP_INTERVAL).await;
            write(&mut connection, &mut checkpointer).await;
            checkpointer.run_if_needed(&mut connection).await.unwrap();
            checkpointer.wait_idle().await.unwrap();
            let pending = wal_pages(&mut connection).await.unwrap().pending;
            let expected = if is_large { 0..STEP_PAGES } else { LIMIT / 4..LIMIT };
            assert!(expected.contains(&pending), "{pending} pending pages, large: {is_large}");
            for _ in 0..LARGE_FACTOR * LIMIT {
                write(&mut connection, &mut checkpointer).await;
            }
            checkpoint(&mut connection).await.unwrap();
        }
    }

    #[tokio::test]
    async fn the_page_size_is_read_from_the_file() {
        let folder = tempfile::tempdir().unwrap();
        for bytes in [512_u32, 4096, 65_536] {
            let path = folder.path().join(format!("{bytes}.db"));
            let options = SqliteConnectOptions::new().filename(&path).create_if_missing(true).page_size(bytes);
            let mut connection = options.connect().await.unwrap();
            sqlx::raw_sql("CREATE TABLE t (v BLOB)").execute(&mut connection).await.unwrap();
            connection.close().await.unwrap();
            assert_eq!(page_bytes(&File::open(&path).unwrap()), u64::from(bytes));
        }
        let empty = folder.path().join("empty.db");
        std::fs::write(&empty, "").unwrap();
        assert_eq!(page_bytes(&File::open(&empty).unwrap()), PAGE_BYTES);
    }

    /// An error in the background is reported even if the writer never writes again.
    #[tokio::test(flavor = "multi_thread")]
    async fn background_errors_are_reported() {
        let folder = tempfile::tempdir().unwrap();
        let mut connection = database(&folder.path().join("t.db")).await;
        let gone = folder.path().join("gone.db");
        std::fs::write(&gone, "").unwrap();
        let failure = Failure::default();
        let mut checkpointer = Checkpointer::background(&gone, &failure, LIMIT * PAGE_BYTES).unwrap();
        std::fs::remove_file(&gone).unwrap();
        for _ in 0..2 * LIMIT {
            write(&mut connection, &mut checkpointer).await;
        }
        checkpointer.run_if_needed(&mut connection).await.unwrap();
        let error = tokio::time::timeout(Duration::from_secs(60), failure.occurred()).await.unwrap();
        assert!(error.to_string().contains("gone.db"), "{error}");
        assert!(checkpointer.wait_idle().await.is_err());
    }
}
