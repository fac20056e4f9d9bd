//! Makes the commits of the index durable. SQLite only appends them to its WAL, so that a transaction never waits for
//! the disk, and those whose content is in a pack need no sync at all. A power cut loses only the newest commits.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sqlx::SqlitePool;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use crate::files::present;

/// A disk is slow if a sync takes this long.
const SLOW_SYNC: Duration = Duration::from_millis(2);
/// On a slow disk, work that can wait lets up to this many small uploads pass, as long as each follows within this many
/// times the duration of a sync.
const PASSING_UPLOADS: usize = 8;
const GAP_FACTOR: u32 = 4;
const MAX_GAP: Duration = Duration::from_millis(100);

pub struct Syncing {
    wal: PathBuf,
    turn: Arc<tokio::sync::Mutex<Turn>>,
    pace: Mutex<Pace>,
}

#[derive(Clone, Copy, Default)]
struct Pace {
    /// When the last successful sync began, and how long it took.
    began: Option<Instant>,
    took: Duration,
    /// Number of small uploads since then, and when the last one was stored.
    uploads: usize,
    uploaded_at: Option<Instant>,
}

#[derive(Default)]
struct Turn {
    /// It stays open, because the kernel reports a failed write only to the files that were open at the time.
    wal: Option<File>,
    /// When the last successful sync began.
    began: Option<Instant>,
    /// After a failed sync, the disk may lack a part of the WAL, and no later sync would write that part.
    may_have_gap: bool,
}

impl Syncing {
    pub fn new(wal: PathBuf) -> Syncing {
        Syncing { wal, turn: Arc::default(), pace: Mutex::default() }
    }

    /// Returns when all commits before `since` are on disk. Callers share a sync. They must not hold the connection of
    /// `writer`.
    pub async fn sync(&self, since: Instant, writer: &SqlitePool) -> sqlx::Result<()> {
        let mut turn = self.turn.clone().lock_owned().await;
        if turn.began.is_some_and(|began| began > since) {
            return Ok(());
        }
        let began = Instant::now();
        if turn.may_have_gap {
            empty_wal(writer).await?;
        }
        let path = self.wal.clone();
        // The thread records the result, because the caller may be gone by then.
        let syncing = spawn_blocking(move || {
            turn.may_have_gap = true;
            let (file, took) = sync_file(&path, turn.wal.take())?;
            *turn = Turn { wal: file, began: Some(began), may_have_gap: false };
            io::Result::Ok(took)
        });
        let took = syncing.await.map_err(io::Error::from)??;
        let mut pace = self.pace.lock();
        *pace = Pace { began: Some(began), took, uploads: 0, ..*pace };
        Ok(())
    }

    /// Records that small uploads have been stored without a sync of the index.
    pub fn count_uploads(&self, uploads: usize) {
        if uploads > 0 {
            let mut pace = self.pace.lock();
            pace.uploads += uploads;
            pace.uploaded_at = Some(Instant::now());
        }
    }

    /// Waits while small uploads keep a slow disk busy, so that the commits before `since` share a sync with their pins.
    pub async fn let_uploads_pass(&self, since: Instant) {
        loop {
            let Pace { began, took, uploads, uploaded_at } = *self.pace.lock();
            let until = uploaded_at.map_or(since, |time| time + (took * GAP_FACTOR).min(MAX_GAP));
            if took < SLOW_SYNC || uploads >= PASSING_UPLOADS || began > Some(since) || until <= Instant::now() {
                return;
            }
            sleep_until(until).await;
        }
    }

    pub async fn close(&self) {
        self.turn.lock().await.wal = None;
    }
}

/// Copies the WAL into the database, syncs that, and truncates the WAL.
pub async fn empty_wal(writer: &SqlitePool) -> sqlx::Result<()> {
    let is_busy: bool = sqlx::query_scalar("PRAGMA wal_checkpoint(TRUNCATE)").fetch_one(writer).await?;
    if is_busy { Err(sqlx::Error::PoolTimedOut) } else { Ok(()) }
}

/// Returns the file, and how long its sync took. SQLite deletes the WAL when its last connection closes.
fn sync_file(path: &Path, open: Option<File>) -> io::Result<(Option<File>, Duration)> {
    let Some(named) = present(path.metadata())? else { return Ok((None, Duration::ZERO)) };
    let file = match open {
        Some(file) if file.metadata()?.ino() == named.ino() => file,
        Some(_) | None => File::options().write(true).open(path)?,
    };
    let began = std::time::Instant::now();
    file.sync_data()?;
    Ok((Some(file), began.elapsed()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_sync_waits_only_on_a_slow_disk_and_only_for_a_few_uploads() {
        let waited_ms = async |took_ms: u64, further_uploads: usize| {
            let syncing = Syncing::new(PathBuf::new());
            syncing.pace.lock().took = Duration::from_millis(took_ms);
            syncing.count_uploads(1);
            let uploading = async {
                for _ in 0..further_uploads {
                    tokio::time::sleep(Duration::from_millis(27)).await;
                    syncing.count_uploads(1);
                }
            };
            let waiting = async {
                let began = Instant::now();
                syncing.let_uploads_pass(began).await;
                began.elapsed().as_millis()
            };
            tokio::join!(waiting, uploading).0
        };
        assert_eq!([waited_ms(1, 100).await, waited_ms(10, 0).await, waited_ms(10, 100).await], [0, 40, 202]);
    }
}
