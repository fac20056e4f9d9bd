//! Makes the commits of the index durable. SQLite only appends them to its WAL, so that a transaction never waits for
//! the disk, and those whose content is in a pack need no sync at all. A power cut loses only the newest commits.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sqlx::SqlitePool;
use tokio::task::spawn_blocking;

use crate::files::present;

/// Work that can wait leaves the disk alone for this many times as long as the last sync took, within these limits.
const REST_FACTOR: u32 = 4;
const MIN_REST: Duration = Duration::from_millis(8);
const MAX_REST: Duration = Duration::from_millis(200);

pub struct Syncing {
    wal: PathBuf,
    turn: Arc<tokio::sync::Mutex<Turn>>,
    rest_until: Mutex<Instant>,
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
        Syncing { wal, turn: Arc::default(), rest_until: Mutex::new(Instant::now()) }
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

        let rest = (took * REST_FACTOR).min(MAX_REST);
        if rest >= MIN_REST {
            *self.rest_until.lock() = Instant::now() + rest;
        }
        Ok(())
    }

    /// Waits until a slow disk has had time for other work.
    pub async fn rest(&self) {
        let until = *self.rest_until.lock();
        if until > Instant::now() {
            tokio::time::sleep(until.saturating_duration_since(Instant::now())).await;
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
    let began = Instant::now();
    file.sync_data()?;
    Ok((Some(file), began.elapsed()))
}
