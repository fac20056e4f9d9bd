//! Stores the Raft log and the replicated state in SQLite. Only this module uses `sqlx`. It does not depend on
//! `openraft`: the module `raft` converts between the types of both.
//!
//! - [`Log`] is `raft/log.db` (WAL mode, `synchronous=FULL`). It contains the log entries, the vote and the index up to
//!   which the log was purged. A write is acknowledged only when it is on disk.
//! - [`State`] is `raft/state.db` (WAL mode, `synchronous=NORMAL`). It contains the pinset, the peerset, settings and
//!   request keys. Each transaction also stores the index of the last applied entry. After a power failure, the newest
//!   transactions may be missing. Their entries are then applied again from the log, which is purged only up to a
//!   synced checkpoint ([`State::checkpoint`]).
//!
//! The state may also be ahead of this peer's log: an entry is applied as soon as a majority has it on disk, even if
//! this peer's disk is slower. [`Meta::unlogged`] counts such entries.
//!
//! Each file has one writer task, which takes changes from a bounded queue and writes many of them in one transaction.
//! Reads use separate connections. The files are not memory-mapped, because that would need gigabytes of memory for
//! little gain.
//!
//! After a disk error, the process stops, because it cannot know what is on disk ([`Failure`]).
//!
//! `docs/reference/storage.md` describes these files in more detail.

mod activity;
mod checkpointer;
mod checksum;
mod disk_space;
mod error;
mod log;
mod offline_state;
mod readers;
mod recent_changes;
mod record;
mod sqlite;
mod state;
mod state_builder;
mod wal;

use std::path::{Path, PathBuf};

use pinfold_common::files::{create_private_folder, sync_folder};

pub use disk_space::require_disk_space;
pub use error::{Error, Failure, Result};
pub use log::{AppendCallback, Log, LogStatus};
pub use offline_state::OfflineState;
pub use recent_changes::RecentChanges;
pub use record::{LogId, Membership, Payload, Proposal, Record, Vote};
pub use state::{
    Chunk, Digest, Facts, Holding, IncomingSnapshot, Meta, ObjectUsers, Reading, ReplacedState, State, StateSnapshot,
};
pub use state_builder::{InitialState, StateBuilder};

/// The database with the Raft log and the vote.
pub const LOG_FILE: &str = "log.db";

/// The open log and state of one peer.
#[derive(Clone)]
pub struct Stores {
    pub log: Log,
    pub state: State,
}

impl Stores {
    /// Opens or creates both databases in `folder` (`<peer>/raft`). The caller must hold the lock of the folder. Fails
    /// if SQLite is older than 3.51.3, if a file has a newer format or is damaged, and after disk errors.
    pub async fn open(folder: &Path) -> Result<Stores> {
        sqlite::check_version().await?;
        create_private_folder(folder).map_err(Error::io("create the raft folder"))?;
        let failure = Failure::default();
        let log = Log::open(folder, failure.clone()).await?;
        let state = State::open(folder, failure).await?;
        // SQLite syncs the folder of a new WAL, but ignores errors. Sync it again to notice them.
        let synced = sync_folder(folder).map_err(Error::io("sync the raft folder"));
        if let Err(error) = synced.and_then(|()| check_log_matches_state(folder, &log, &state)) {
            state.close().await;
            log.close().await;
            return Err(error);
        }
        Ok(Stores { log, state })
    }

    /// Whether opening the databases would migrate them to a newer format.
    pub async fn is_of_older_format(folder: &Path) -> Result<bool> {
        Ok(Log::is_of_older_format(folder).await? || State::is_of_older_format(folder).await?)
    }

    /// If only the state is damaged, returns the status of the log. `None` if the log is damaged or the state is
    /// intact.
    pub async fn log_if_only_state_is_damaged(folder: &Path) -> Result<Option<LogStatus>> {
        let Ok(log) = Log::open(folder, Failure::default()).await else { return Ok(None) };
        let status = log.status();
        log.close().await;
        match State::open_dry_run(folder, Failure::default()).await {
            Err(Error::Damaged(_)) => Ok(Some(status)),
            Err(error) => Err(error),
            Ok(state) => {
                state.close().await;
                Ok(None)
            }
        }
    }

    /// Replaces the state with a copy of `file`, or with an empty state. Returns the new path of the old database. Both
    /// databases must be closed.
    pub async fn replace_state(folder: &Path, file: Option<&Path>) -> Result<PathBuf> {
        let folder = folder.to_owned();
        let file = file.map(Path::to_owned);
        let replaced = tokio::task::spawn_blocking(move || state::replace(&folder, file.as_deref()));
        let state::Replaced { damaged, state: earlier } = replaced.await.map_err(|_| Error::Closed)??;
        if let Some(earlier) = earlier
            && let Err(error) = state::rescue_secrets(&damaged, &earlier).await
        {
            tracing::warn!(%error, "lost the key that signs tokens: users may have to log in again");
        }
        Ok(damaged)
    }

    /// Returns the first disk error. If there is one, the process must stop.
    pub fn failure(&self) -> &Failure {
        self.state.failure()
    }

    /// Writes queued changes, checkpoints and closes both databases. Idempotent.
    pub async fn close(&self) {
        self.state.close().await;
        self.log.close().await;
    }
}

/// Checks that the log continues where the state ends. The state may be ahead of the log by [`Meta::unlogged`] entries,
/// and by any number after a snapshot was installed.
fn check_log_matches_state(folder: &Path, log: &Log, state: &State) -> Result<()> {
    let LogStatus { purged, last } = log.status();
    let purged = purged.map(|id| id.index);
    let last = last.map(|id| id.index);
    let meta = state.meta();
    let applied = meta.applied.map(|id| id.index);
    let count = |index: Option<u64>| index.map_or(0, |index| index + 1);
    let text = |index: Option<u64>| index.map_or_else(|| "no entry".to_owned(), |index| format!("entry {index}"));
    if purged > applied {
        return Err(Error::damaged(format!(
            "{}: the state ends at {}, but the log was purged up to {}: part of the state is missing",
            folder.join("state.db").display(),
            text(applied),
            text(purged)
        )));
    }
    if count(last) + meta.unlogged < count(applied) && !state.is_from_snapshot() {
        return Err(Error::damaged(format!(
            "{}: the log ends at {}, but the state has applied {}: part of the log is missing",
            folder.join(LOG_FILE).display(),
            text(last),
            text(applied)
        )));
    }
    if last < applied {
        tracing::info!(
            log = text(last),
            state = text(applied),
            "the state is ahead of this peer's log, because it applied entries before they were on this disk"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;
    use tokio::sync::oneshot;

    use super::*;

    fn records(indexes: std::ops::Range<u64>) -> Vec<Record> {
        indexes.map(|index| Record { id: LogId { term: 1, node: 1, index }, payload: Payload::Blank }).collect()
    }

    /// Databases must not be memory-mapped. On a full disk, access to mapped memory would kill the process with a
    /// signal.
    #[tokio::test]
    async fn databases_use_no_mapped_files() {
        let folder = TempDir::new().unwrap();
        for _ in 0..2 {
            assert!(!Stores::is_of_older_format(folder.path()).await.unwrap());
            let stores = Stores::open(folder.path()).await.unwrap();
            stores.state.verify().await.unwrap();
            stores.state.checkpoint().await.unwrap();
            let names = std::fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name());
            let names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
            assert!(names.iter().any(|name| name.ends_with("-wal")), "{names:?}");
            assert!(!names.iter().any(|name| name.ends_with("-shm")), "{names:?}");
            stores.close().await;
        }
    }

    #[tokio::test]
    async fn a_log_that_lost_entries_is_refused() {
        const LOGGED: u64 = 3;
        const APPLIED: u64 = 5;
        for (unlogged, is_whole) in [(APPLIED - LOGGED, true), (APPLIED - LOGGED - 1, false), (0, false)] {
            let folder = TempDir::new().unwrap();
            let stores = Stores::open(folder.path()).await.unwrap();
            let (done, written) = oneshot::channel();
            stores.log.append(records(0..LOGGED), Box::new(move |result| drop(done.send(result)))).await.unwrap();
            written.await.unwrap().unwrap();
            // Each transaction stores the number of entries that are not in the log yet. The second transaction must
            // replace the number that the first one has stored.
            for (range, unlogged) in [(0..LOGGED, LOGGED), (LOGGED..APPLIED, unlogged)] {
                let (done, applied) = oneshot::channel();
                let done: state::Applied = Box::new(move |result| drop(done.send(result)));
                stores.state.queue(records(range), unlogged, Some(done)).await.unwrap();
                applied.await.unwrap().unwrap();
            }
            stores.close().await;
            let offline = OfflineState::open(folder.path(), &folder.path().join("scratch")).await;
            assert_eq!(offline.map(drop).is_ok(), is_whole, "{unlogged} unlogged entries");
            match Stores::open(folder.path()).await {
                Ok(stores) => {
                    assert!(is_whole, "{unlogged} unlogged entries");
                    assert_eq!(stores.state.applied_index(), APPLIED - 1);
                }
                Err(error) => {
                    assert!(!is_whole, "{error}");
                    assert!(error.to_string().contains("log.db: the log ends at entry 2, but the state"), "{error}");
                }
            }
        }
    }
}
