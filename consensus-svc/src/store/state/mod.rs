//! The replicated state in `state.db`. It contains the pinset and the peerset after all log entries that this peer has
//! applied.
//!
//! One task writes changes in batches ([`State::apply`]). Reads use separate connections. Lists contain pins exactly as
//! they are stored, as encoded `types.v1.Pin`.
//!
//! # Reading the whole pinset while writes go on
//!
//! A client that follows the pinset, and is far behind, reads all pins page by page. One long read transaction would
//! give a consistent view, but SQLite could not restart the WAL until that transaction ends. Instead, the client
//! combines pages with recent changes:
//!
//! 1. Let S be [`State::applied_index`] before the first page. Every page contains all changes up to S, and perhaps
//!    some later ones.
//! 2. After the last page, the client receives all changes after S, from `recent()` or from the log.
//! 3. Some of these changes may already be in a page. Applying them again is harmless, because the newest revision of a
//!    pin comes last.
//!
//! If the log no longer has all changes after S, the client starts again.

mod batching;
mod bulk_writer;
mod census;
mod columns;
mod files;
mod links;
mod names;
mod object_search;
mod object_tables;
mod objects;
mod ops;
mod read;
mod removals;
mod reservations;
mod rows;
mod scratch_copy;
mod secrets;
mod snapshot;
mod tallies;
#[cfg(test)]
mod tests;
mod unpinned;
mod verify;
mod writer;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use pinfold_proto::consensus::ended_holds_reply::Ended;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::UploaderPin;
use pinfold_proto::types;
use sqlx::Connection as _;
use sqlx::sqlite::SqliteConnection;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::activity::Activity;
use super::checkpointer::{Checkpointer, STATE_WAL_BYTES};
use super::error::{Error, Failure, Result};
use super::readers::Readers;
use super::recent_changes::RecentChanges;
use super::record::{LogId, Membership, Record};
use super::sqlite::{self, BatchStatement, Purpose};
use crate::pinset::census::Census;
use crate::pinset::names::Names;
use crate::pinset::privacy;
use crate::pinset::reservations::Reservations;
use crate::pinset::tally::Tallies;
use crate::pinset::unpinned::{HoldOfPeer, Sums};
use crate::pinset::{Outcome, PeerTable, View};
pub use bulk_writer::BulkWriter;
pub use files::{INITIAL as INITIAL_FILE, Replaced, replace};
pub use ops::Applied;
use ops::{Batch, Op};
pub use read::{Chunk, Digest, Holding};
use rows::{Mode, Rows, Statements};
pub use scratch_copy::ScratchCopy;
pub use secrets::rescue as rescue_secrets;
pub use snapshot::{IncomingSnapshot, Reading, ReplacedState, StateSnapshot};
pub use tallies::ObjectUsers;
use writer::Writer;

/// Maximum number of queued operations.
const MAX_QUEUED_OPS: usize = 1024;
/// Maximum total size of queued commands. Each log entry counts as at least [`MIN_RECORD_BYTES`].
const MAX_QUEUED_BYTES: usize = 8 << 20;
/// Minimum size with which a log entry counts towards [`MAX_QUEUED_BYTES`].
const MIN_RECORD_BYTES: usize = 256;
const MAX_READERS: usize = 4;

/// The last applied entry and the latest membership.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Meta {
    pub applied: Option<LogId>,
    /// How many of the applied entries were not on this peer's disk yet when they were applied.
    pub unlogged: u64,
    pub membership: Membership,
}

/// The part of the state that is small enough to stay in memory.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Facts {
    /// The ID of the cluster. Empty until the first command of the cluster is applied.
    pub cluster_id: Vec<u8>,
    pub lineage: u64,
    pub peers: PeerTable,
    pub settings: BTreeMap<String, String>,
    pub accounts: Arc<types::Accounts>,
    pub names: Arc<Names>,
    pub reservations: Arc<Reservations>,
    /// Whether there are private requests or names.
    pub has_private: bool,
}

impl Facts {
    /// Whether this node's admission has been applied, or its founding of the cluster. A new member applies the log from
    /// the start. Until it reaches its admission, its state may be years old.
    pub fn has_admitted(&self, node_id: u64) -> bool {
        self.peers.node(node_id).is_some()
    }

    fn of(view: &View, tallies: &Tallies) -> Facts {
        Facts {
            has_private: privacy::exists(view, tallies),
            cluster_id: view.cluster_id.clone(),
            lineage: view.lineage,
            peers: view.peers.clone(),
            settings: view.settings.clone(),
            accounts: view.accounts.clone(),
            names: view.names.clone(),
            reservations: view.reservations.clone(),
        }
    }
}

/// Creates the tables, or migrates them from an older format, and then verifies the file. Large files are verified
/// later in the background, but immediately in a dry run.
async fn prepare(connection: &mut SqliteConnection, path: &Path, mode: Mode) -> Result<()> {
    let found = sqlite::prepare(connection, path, &rows::SCHEMA).await?;
    if mode == Mode::DryRun || found < rows::VERSION {
        execute(connection, "BEGIN IMMEDIATE").await?;
        rows::SCHEMA.migrate(connection).await.map_err(sqlite::schema_error(path))?;
        if mode == Mode::Commit {
            execute(connection, "COMMIT").await?;
        }
    }
    match mode {
        Mode::Commit if sqlite::is_large(path) => Ok(()),
        Mode::Commit | Mode::DryRun => verify::verify_in_transaction(connection).await,
    }
}

async fn execute(connection: &mut SqliteConnection, sql: &'static str) -> Result<()> {
    sqlx::raw_sql(sql).execute(connection).await.map_err(Error::sqlite("migrate the state"))?;
    Ok(())
}

/// A handle to the state. Clones share it.
#[derive(Clone)]
pub struct State {
    shared: Arc<Shared>,
    queue: mpsc::Sender<Op>,
    queue_bytes: Arc<Semaphore>,
}

struct Shared {
    folder: PathBuf,
    /// Replaced when a snapshot is installed.
    generation: RwLock<Arc<Generation>>,
    meta: Mutex<Meta>,
    pin_count: AtomicU64,
    tallies: Mutex<Arc<Tallies>>,
    unpinned_sums: Mutex<Arc<Sums>>,
    census: Mutex<Arc<Census>>,
    applied: watch::Sender<u64>,

    /// Number of callers in [`State::wait_applied`].
    waiters: watch::Sender<usize>,
    facts: watch::Sender<Arc<Facts>>,
    recent: RecentChanges,
    failure: Failure,
    activity: Activity,
    /// Whether the current file still has to be verified.
    unverified: watch::Sender<bool>,
    pins_by_cid: BatchStatement,
    /// Locked while a digest is computed. Each digest needs one of the few read connections for some seconds.
    digests: tokio::sync::Mutex<()>,
    /// Locked while the state is copied. Several copies at once could need more disk space than there is.
    copies: tokio::sync::Mutex<()>,
}

/// Counts as one waiting caller until it is dropped.
struct Waiter<'a>(&'a watch::Sender<usize>);

impl Waiter<'_> {
    fn begin(waiters: &watch::Sender<usize>) -> Waiter<'_> {
        waiters.send_modify(|waiters| *waiters += 1);
        Waiter(waiters)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|waiters| *waiters -= 1);
    }
}

/// A state file and the connections that read it. There is a new generation for each snapshot that is installed.
struct Generation {
    path: PathBuf,
    readers: Readers,
}

impl Generation {
    fn open(path: &Path) -> Generation {
        Generation { path: path.to_owned(), readers: Readers::new(path, MAX_READERS) }
    }
}

impl State {
    pub(super) async fn open(folder: &Path, failure: Failure) -> Result<State> {
        let (mut connection, path) = State::connect(folder).await?;
        prepare(&mut connection, &path, Mode::Commit).await.map_err(|error| error.in_file(&path))?;
        // Sync the state. After a crash, the newest commits may be only in the kernel's memory, and the log could be
        // purged up to the index that is read here.
        sqlite::sync(&mut connection, &path).await.map_err(|error| error.in_file(&path))?;
        State::start(folder, failure, connection, path, Mode::Commit).await
    }

    /// Opens the state for a dry run. Entries can be applied, and their result can be read with
    /// [`State::list_dry_run`]. Closing the state undoes all changes.
    pub(super) async fn open_dry_run(folder: &Path, failure: Failure) -> Result<State> {
        let (mut connection, path) = State::connect(folder).await?;
        prepare(&mut connection, &path, Mode::DryRun).await.map_err(|error| error.in_file(&path))?;
        State::start(folder, failure, connection, path, Mode::DryRun).await
    }

    pub(super) async fn is_of_older_format(folder: &Path) -> Result<bool> {
        if !files::is_in(folder)? {
            return Ok(false);
        }
        sqlite::is_older(&files::current(folder)?, rows::VERSION).await
    }

    /// Opens a state without a log, such as a backup, and leaves its files exactly as they are. A state of an older
    /// format is migrated in a copy in the folder `scratch`. The caller must keep this copy until it closes the state.
    pub(super) async fn open_read_only(
        folder: &Path,
        scratch: &Path,
        failure: Failure,
    ) -> Result<(State, Option<ScratchCopy>)> {
        let path = files::find(folder)?;
        let mut connection = sqlite::open_reader(&path).await.map_err(|error| error.in_file(&path))?;
        let found = sqlite::user_version(&mut connection).await.map_err(|error| error.in_file(&path))?;
        sqlite::refuse_newer(&path, found, rows::VERSION)?;
        if found < 1 {
            return Err(Error::Refused(format!("{} has no format version, so it is not a state", path.display())));
        }
        if found < rows::VERSION {
            connection.close().await.map_err(Error::sqlite("close a database"))?;
            let copy = ScratchCopy::create(path, scratch).await?;
            return Ok((State::open_dry_run(copy.folder(), failure).await?, Some(copy)));
        }
        sqlx::query("BEGIN").execute(&mut connection).await.map_err(Error::sqlite("read a state"))?;
        verify::verify_in_transaction(&mut connection).await.map_err(|error| error.in_file(&path))?;
        Ok((State::start(folder, failure, connection, path, Mode::DryRun).await?, None))
    }

    /// Whether there is a state in the folder.
    pub(super) fn is_in(folder: &Path) -> Result<bool> {
        files::is_in(folder)
    }

    async fn connect(folder: &Path) -> Result<(SqliteConnection, PathBuf)> {
        let path = files::current(folder)?;
        let connection = sqlite::open_writer(&path, Purpose::State).await.map_err(|error| error.in_file(&path))?;
        Ok((connection, path))
    }

    /// Reads the whole state and verifies its checksums. This takes one or two seconds per million pins.
    pub async fn verify(&self) -> Result<()> {
        let path = self.generation().path.clone();
        let mut connection = sqlite::open_reader(&path).await?;
        let verified = verify::verify(&mut connection).await;
        connection.close().await.map_err(Error::sqlite("close a database"))?;
        verified.map_err(|error| error.in_file(&path))?;
        let is_current = self.generation().path == path;
        self.shared.unverified.send_if_modified(|unverified| is_current && std::mem::take(unverified));
        Ok(())
    }

    /// Whether [`State::verify`] must still be called. Large files are not verified when they are opened.
    pub fn unverified(&self) -> watch::Receiver<bool> {
        self.shared.unverified.subscribe()
    }

    async fn start(
        folder: &Path,
        failure: Failure,
        mut connection: SqliteConnection,
        path: PathBuf,
        mode: Mode,
    ) -> Result<State> {
        let (mut view, meta) = rows::load_status(&mut connection).await.map_err(|error| error.in_file(&path))?;
        view.unpinned_sums =
            Arc::new(unpinned::load_sums(&mut connection).await.map_err(|error| error.in_file(&path))?);
        let checkpointer = Checkpointer::background(&path, &failure, STATE_WAL_BYTES)?;
        let rows = Rows::open(connection, Arc::new(Statements::new()), checkpointer).await;
        let mut rows = rows.map_err(|error| error.in_file(&path))?;
        let mut tallies = Tallies::default();
        match mode {
            Mode::Commit => {
                rows.split_whole_removals().await.map_err(|error| error.in_file(&path))?;
                tallies = rows.load_tallies(view.pin_count).await.map_err(|error| error.in_file(&path))?;
            }
            Mode::DryRun => rows.start_dry_run(),
        }
        let applied = meta.applied.map_or(0, |id| id.index);
        let (queue, ops) = mpsc::channel(MAX_QUEUED_OPS);
        let facts = Facts::of(&view, &tallies);
        let shared = Arc::new(Shared {
            folder: folder.to_owned(),
            generation: RwLock::new(Arc::new(Generation::open(&path))),
            meta: Mutex::new(meta.clone()),
            pin_count: AtomicU64::new(view.pin_count),
            tallies: Mutex::new(Arc::new(tallies)),
            unpinned_sums: Mutex::new(view.unpinned_sums.clone()),
            census: Mutex::new(Arc::new(Census::begin(applied))),
            applied: watch::Sender::new(applied),

            waiters: watch::Sender::new(0),
            facts: watch::Sender::new(Arc::new(facts)),
            recent: RecentChanges::starting_at(applied),
            failure,
            activity: Activity::default(),
            unverified: watch::Sender::new(sqlite::is_large(&path)),
            pins_by_cid: BatchStatement::new("SELECT v, sum FROM pins WHERE cid IN (", "?", ")"),
            digests: tokio::sync::Mutex::default(),
            copies: tokio::sync::Mutex::default(),
        });
        tokio::spawn(Writer { rows, view, meta, path, shared: shared.clone() }.run(ops));
        Ok(State { shared, queue, queue_bytes: Arc::new(Semaphore::new(MAX_QUEUED_BYTES)) })
    }

    /// Lists pins whose CID is above `after`, including the changes of a dry run.
    pub(super) async fn list_dry_run(&self, after: &[u8], limit: usize) -> Result<Chunk> {
        let (done, listed) = oneshot::channel();
        self.send(Op::List { after: after.to_owned(), limit, done }).await?;
        listed.await.map_err(|_| self.closed())?
    }

    /// Lists pin objects whose ID is above `after`, oldest first, including the changes of a dry run.
    pub(super) async fn list_objects_dry_run(&self, after: i64, limit: usize) -> Result<Vec<types::PinObject>> {
        let (done, listed) = oneshot::channel();
        self.send(Op::ListObjects { after, limit, done }).await?;
        listed.await.map_err(|_| self.closed())?
    }

    pub(super) async fn list_removals_dry_run(&self, after: i64) -> Result<Vec<(i64, types::Removal)>> {
        let (done, listed) = oneshot::channel();
        self.send(Op::ListRemovals { after, done }).await?;
        listed.await.map_err(|_| self.closed())?
    }

    pub(super) async fn list_records_dry_run(&self, after: Option<u64>) -> Result<Vec<types::Reservation>> {
        let (done, listed) = oneshot::channel();
        self.send(Op::ListRecords { after, done }).await?;
        listed.await.map_err(|_| self.closed())?
    }

    pub(super) async fn list_ended_holds_dry_run(&self, after: HoldOfPeer) -> Result<Vec<(PeerBytes, Ended)>> {
        let (done, listed) = oneshot::channel();
        self.send(Op::ListEndedHolds { after, done }).await?;
        listed.await.map_err(|_| self.closed())?
    }

    pub(super) async fn list_uploader_pins_dry_run(&self, after: Option<UploaderPin>) -> Result<Vec<UploaderPin>> {
        let (done, listed) = oneshot::channel();
        self.send(Op::ListUploaderPins { after, done }).await?;
        listed.await.map_err(|_| self.closed())?
    }

    /// Whether this state began with a snapshot. Otherwise, it was built only from the log.
    pub(super) fn is_from_snapshot(&self) -> bool {
        self.generation().path.file_name().is_none_or(|name| name != files::INITIAL)
    }

    /// Applies committed entries in one transaction. Returns the outcome of each command, and `None` for entries
    /// without a command. The caller must limit the size of the batch.
    pub async fn apply(&self, records: Vec<Record>) -> Result<Vec<Option<Outcome>>> {
        let (done, applied) = oneshot::channel();
        let done = Box::new(|outcomes| {
            // It does not matter if the caller has stopped waiting. The changes stay valid.
            let _ = done.send(outcomes);
        });
        self.queue(records, 0, Some(done)).await?;
        applied.await.map_err(|_| self.closed())?
    }

    /// Queues committed entries. Waits while the queue is full, but does not wait until the entries are applied.
    /// `unlogged` is the number of entries at the end of the batch that are not on disk in the log yet. After an error,
    /// all later batches are rejected.
    pub async fn queue(&self, records: Vec<Record>, unlogged: u64, done: Option<Applied>) -> Result<()> {
        let bytes: usize = records.iter().map(|record| record.size_bytes().max(MIN_RECORD_BYTES)).sum();
        let bytes = u32::try_from(bytes.clamp(1, MAX_QUEUED_BYTES)).unwrap_or(u32::MAX);
        let permit = self.queue_bytes.clone().acquire_many_owned(bytes).await.map_err(|_| self.closed())?;
        self.send(Op::Apply(Batch { records, unlogged, done, permit })).await
    }

    /// Waits until all queued changes are committed.
    pub async fn flush(&self) -> Result<()> {
        self.apply(Vec::new()).await.map(drop)
    }

    /// Makes sure that all applied entries are on disk. The log may then be purged up to the returned index.
    pub async fn checkpoint(&self) -> Result<Meta> {
        let (done, checkpointed) = oneshot::channel();
        self.send(Op::Checkpoint { done }).await?;
        checkpointed.await.map_err(|_| self.closed())?
    }

    pub fn meta(&self) -> Meta {
        self.shared.meta.lock().clone()
    }

    /// Returns the index of the last applied entry, or 0 if there is none.
    pub fn applied_index(&self) -> u64 {
        *self.shared.applied.borrow()
    }

    /// Watches the index of the last applied entry. All changes up to this index can already be read.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.shared.applied.subscribe()
    }

    /// Waits until the entry `index` is applied. During this time, batches are applied without delay. The caller must
    /// set a timeout.
    pub async fn wait_applied(&self, index: u64) {
        let mut applied = self.applied();
        let is_reached = |applied: &u64| *applied >= index;
        if is_reached(&applied.borrow()) {
            return;
        }
        let _waiter = Waiter::begin(&self.shared.waiters);
        // This cannot fail, because the state owns the sender.
        let _ = applied.wait_for(is_reached).await;
    }

    /// Number of pins in the pinset.
    pub fn pin_count(&self) -> u64 {
        self.shared.pin_count.load(Ordering::Acquire)
    }

    /// Returns the current peerset, settings and accounts.
    pub fn facts(&self) -> Arc<Facts> {
        self.shared.facts.borrow().clone()
    }

    /// Watches the peerset, the settings and the accounts.
    pub fn watch_facts(&self) -> watch::Receiver<Arc<Facts>> {
        self.shared.facts.subscribe()
    }

    /// Returns the newest changes, for clients that follow the pinset.
    pub fn recent(&self) -> &RecentChanges {
        &self.shared.recent
    }

    /// How long the oldest read or write that has not ended has been running.
    pub fn longest_operation(&self) -> Duration {
        self.shared.activity.longest()
    }

    pub fn failure(&self) -> &Failure {
        &self.shared.failure
    }

    /// Makes a checkpoint and closes the state. Later reads and writes fail. Idempotent.
    pub(super) async fn close(&self) {
        // Close the writer last. SQLite removes the WAL when the last connection closes, which must be a writable one.
        self.generation().readers.close().await;
        let (done, closed) = oneshot::channel();
        if self.queue.send(Op::Close { done }).await.is_ok() {
            // An error means that the writer has already ended.
            let _ = closed.await;
        }
    }

    fn generation(&self) -> Arc<Generation> {
        self.shared.generation.read().clone()
    }

    async fn send(&self, op: Op) -> Result<()> {
        self.queue.send(op).await.map_err(|_| self.closed())
    }

    fn closed(&self) -> Error {
        self.shared.failure.get().unwrap_or(Error::Closed)
    }
}
