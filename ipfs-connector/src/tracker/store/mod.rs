//! The tracker's database, `tracker/tracker.db`. It has one row for each CID that is in the pinset or still pinned by
//! this peer. A cursor stores the position in the pinset's log up to which the rows are current. One task writes in
//! batches, and readers have their own connections.
//!
//! A crash of the process loses nothing. A power failure may lose the latest transactions, but rows and cursor stay
//! consistent. Lost rows are restored from the pinset. The pinset does not say who created the pin on the IPFS node, so
//! this peer never unpins the CIDs of restored rows. See `docs/reference/storage.md`.

mod empty_classes;
mod exposures;
mod numbers;
mod rows;
mod schema;
mod status_changes;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

pub use exposures::DueExposure;
use parking_lot::Mutex;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::finite;
use pinfold_common::time::Timestamp;
use pinfold_proto::consensus::Cursor;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Reason;
use sqlx::SqlitePool;
pub use status_changes::StatusChanges;
use tokio::sync::Notify;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use self::empty_classes::{Emptiness, EmptyClasses};
use self::rows::Statements;
use crate::error::{ConnectorError, Result};
use crate::tracker::plan::item::{ChangedRow, HoldReason, Item, Operation, PinsetEntry, PriorityClass};
use crate::tracker::plan::rules::Rules;

pub const DATABASE: &str = "tracker.db";
/// Maximum number of commands that wait for the writer.
const COMMAND_QUEUE: usize = 1024;
/// Maximum number of connections for reading.
const READERS: u32 = 4;
/// Number of rows that [`Store::disown_all`] changes in one transaction.
const DISOWN_CHUNK: i64 = 10_000;
/// Maximum number of rows that one call of [`Store::sweep`] processes.
pub const SWEEP_CHUNK: usize = 1000;

/// Configured limits of the queue and of retries.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    pub priority_max_age_ms: i64,
    pub priority_max_retries: u32,
    pub first_backoff_ms: i64,
    pub last_backoff_ms: i64,
    /// Maximum number of attempts for a pin; 0 for no limit.
    pub max_attempts: u32,
    /// Maximum number of queued pins; `u64::MAX` for no limit.
    pub max_queued_pins: u64,
}

#[cfg(test)]
impl Policy {
    /// A policy without a limit for the length of the queue or the number of attempts.
    pub const UNLIMITED: Policy = Policy {
        priority_max_age_ms: 86_400_000,
        priority_max_retries: 5,
        first_backoff_ms: 1_000,
        last_backoff_ms: 60_000,
        max_attempts: 0,
        max_queued_pins: u64::MAX,
    };
}

/// A change of the pinset.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Put(PinsetEntry),
    Removed { cid: CidBytes, index: u64 },
}

/// Where a batch of changes comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeOrigin {
    /// The pinset's log. A change is skipped if the row already has a later revision.
    Log,
    /// A full comparison with the pinset. Rows are replaced regardless of their revision. Unpin operations stay on hold
    /// until the comparison ends.
    Comparison,
    /// A comparison with a pinset that was imported or restored.
    Replacement,
}

/// The columns of an [`Item`] that tell why its copy is not complete.
#[derive(Debug)]
pub struct IncompleteRow {
    pub cid: CidBytes,
    pub attempts: u32,
    pub reason: Reason,
    pub blocks: u64,
    pub bytes: u64,
    pub is_scheduled: bool,
}

impl IncompleteRow {
    /// `None` unless [`Store::incomplete`] would list the item.
    pub fn of(item: &Item) -> Option<IncompleteRow> {
        let is_scheduled = item.next_try_ms.is_some();
        let is_listed =
            item.pending == Some(Operation::Pin) && (is_scheduled || item.status != TrackerStatus::PinQueued);
        is_listed.then(|| IncompleteRow {
            cid: item.cid.clone(),
            attempts: item.attempts,
            reason: item.reason,
            blocks: item.fetched.blocks,
            bytes: item.fetched.bytes,
            is_scheduled,
        })
    }
}

/// The result of one call of [`Store::sweep`].
#[derive(Debug, Default)]
pub struct SweepResult {
    pub changed_rows: Vec<ChangedRow>,
    /// CID after which the next call must continue; `None` if the whole range has been processed.
    pub next: Option<CidBytes>,
}

/// A conditional update of a row. It has no effect if the revision, the status or the pending operation of the row has
/// changed in the meantime.
#[derive(Clone, Debug)]
pub struct RowUpdate {
    revision: u64,
    pending: Option<Operation>,
    status: TrackerStatus,
    /// Whether only the ownership is written. Such an update is cheaper, because no index has to change.
    is_ownership_only: bool,
    item: Item,
}

impl RowUpdate {
    pub fn new(before: &Item, item: Item) -> RowUpdate {
        RowUpdate {
            revision: before.revision,
            pending: before.pending,
            status: before.status,
            is_ownership_only: false,
            item,
        }
    }

    /// Updates only the ownership.
    pub fn ownership(before: &Item, item: Item) -> RowUpdate {
        RowUpdate { is_ownership_only: true, ..RowUpdate::new(before, item) }
    }

    /// The row after the update.
    pub fn changed_row(&self) -> ChangedRow {
        ChangedRow::of(&self.item)
    }
}

enum Command {
    Follow {
        changes: Vec<Change>,
        cursor: Option<Cursor>,
        origin: ChangeOrigin,
        reply: Reply<Vec<ChangedRow>>,
    },
    Sweep {
        after: CidBytes,
        through: Option<CidBytes>,
        keep: Vec<CidBytes>,
        index: u64,
        reply: Reply<SweepResult>,
    },
    EndComparison {
        cursor: Cursor,
        hold: Option<String>,
        reply: Reply<()>,
    },
    /// Schedules the unpin operations that an interrupted comparison has left on hold.
    Release {
        reply: Reply<()>,
    },
    /// See [`Store::clock_was_set_back`].
    ClockWasSetBack {
        reply: Reply<()>,
    },
    RebuiltUpTo {
        index: u64,
        reply: Reply<()>,
    },
    /// Handles a part of [`Store::disown_all`]: the rows with an ID greater than `after`. Replies with the last ID
    /// examined.
    Disown {
        after: i64,
        why: String,
        reply: Reply<Option<i64>>,
    },
    ForgetExposures {
        ids: Vec<i64>,
        reply: Reply<()>,
    },
    /// Records the peer ID of the IPFS node whose pins the table describes.
    SetNode {
        node: Vec<u8>,
        reply: Reply<()>,
    },
    Update {
        updates: Vec<RowUpdate>,
        reply: Reply<Vec<bool>>,
    },
}

type Reply<T> = oneshot::Sender<Result<T>>;

/// Handle to the database, shared by all clones. Call `close` before the last clone is dropped.
#[derive(Clone)]
pub struct Store {
    commands: mpsc::Sender<Command>,
    /// Ends the writer after the commands that it has already received.
    closing: CancellationToken,
    /// Cancelled when the writer has closed the file.
    closed: CancellationToken,
    readers: SqlitePool,
    statements: Arc<Statements>,
    shared: Arc<Shared>,
    policy: Policy,
}

/// Values that can be read without a query.
struct Shared {
    cursor: Mutex<Option<Cursor>>,
    /// The log index in the cursor.
    position: watch::Sender<u64>,
    rebuilt_index: AtomicU64,
    node: Mutex<Option<Vec<u8>>>,
    counts: Counts,
    status_changes: StatusChanges,
    empty_classes: EmptyClasses,
    /// Exists only if somebody follows it.
    row_changes: OnceLock<StatusChanges>,
    new_exposures: Notify,
    /// Whether a row that existed has changed its exposure since the start.
    has_changed_exposure: AtomicBool,
}

/// Number of rows per status. Counted when the database is opened, then updated by the writer.
#[derive(Default)]
pub struct Counts([AtomicI64; TrackerStatus::ALL.len()]);

impl Counts {
    fn counter(&self, status: TrackerStatus) -> &AtomicI64 {
        let index = TrackerStatus::ALL.iter().position(|known| *known == status).unwrap_or(0);
        &self.0[index]
    }

    pub fn of(&self, status: TrackerStatus) -> u64 {
        u64::try_from(self.counter(status).load(Ordering::Relaxed)).unwrap_or(0)
    }

    fn add(&self, status: TrackerStatus, rows: i64) {
        self.counter(status).fetch_add(rows, Ordering::Relaxed);
    }
}

impl Store {
    /// Opens or creates `<folder>/tracker.db` and starts the writer. A panic of the writer triggers `shutdown`.
    pub async fn open(folder: &Path, policy: Policy, shutdown: Shutdown) -> Result<Store> {
        let path = folder.join(DATABASE);
        let mut connection = schema::connect(&path).await?;
        let opened = schema::prepare(&mut connection).await?;
        let readers = schema::readers(&path, READERS);
        let shared = Arc::new(Shared {
            empty_classes: EmptyClasses::default(),
            position: watch::Sender::new(opened.cursor.as_ref().map_or(0, |cursor| cursor.index)),
            cursor: Mutex::new(opened.cursor),
            rebuilt_index: AtomicU64::new(opened.rebuilt_index),
            node: Mutex::new(opened.node),
            counts: opened.counts,
            status_changes: StatusChanges::default(),
            row_changes: OnceLock::new(),
            new_exposures: Notify::new(),
            has_changed_exposure: AtomicBool::new(false),
        });
        let statements = Arc::new(Statements::new());
        let (commands, queue) = mpsc::channel(COMMAND_QUEUE);
        let writer = writer::Writer::new(connection, statements.clone(), shared.clone(), policy);
        let closing = CancellationToken::new();
        let closed = CancellationToken::new();
        let stop = closing.clone();
        let end = closed.clone().drop_guard();
        let writing = async move {
            writer.run(queue, stop).await;
            drop(end);
        };
        tokio::spawn(finite("the writer of the tracker's database", writing, shutdown));
        Ok(Store { commands, closing, closed, readers, statements, shared, policy })
    }

    /// Waits for all earlier writes, then closes the file. Later writes fail.
    pub async fn close(&self) {
        // Close the writer last. SQLite removes the WAL when the last connection closes, which must be a writable one.
        self.readers.close().await;
        self.closing.cancel();
        self.closed.cancelled().await;
    }

    pub fn cursor(&self) -> Option<Cursor> {
        self.shared.cursor.lock().clone()
    }

    /// Log index of the last change that the table contains.
    pub fn position(&self) -> watch::Receiver<u64> {
        self.shared.position.subscribe()
    }

    /// Highest revision of a CID that this peer may have pinned before the folder `tracker/` was lost.
    pub fn rebuilt_index(&self) -> u64 {
        self.shared.rebuilt_index.load(Ordering::Relaxed)
    }

    /// Peer ID of the IPFS node whose pins the table describes; `None` if no node has answered yet.
    pub fn node(&self) -> Option<Vec<u8>> {
        self.shared.node.lock().clone()
    }

    pub fn counts(&self) -> &Counts {
        &self.shared.counts
    }

    /// The pins whose status has changed recently.
    pub fn status_changes(&self) -> &StatusChanges {
        &self.shared.status_changes
    }

    /// Like [`Store::status_changes`], but also with the pins of other peers. The list begins with the first call.
    pub fn row_changes(&self) -> &StatusChanges {
        self.shared.row_changes.get_or_init(StatusChanges::default)
    }

    pub fn rules(&self) -> Rules {
        rules(&self.policy, &self.shared.counts)
    }

    async fn ask<T>(&self, command: impl FnOnce(Reply<T>) -> Command) -> Result<T> {
        let (reply, answer) = oneshot::channel();
        self.commands.send(command(reply)).await.map_err(|_| ConnectorError::Stopping)?;
        answer.await.map_err(|_| ConnectorError::Stopping)?
    }

    /// Applies changes and advances the cursor, in one transaction.
    pub async fn follow(
        &self,
        changes: Vec<Change>,
        cursor: Option<Cursor>,
        origin: ChangeOrigin,
    ) -> Result<Vec<ChangedRow>> {
        self.ask(|reply| Command::Follow { changes, cursor, origin, reply }).await
    }

    /// Removes CIDs that are no longer in the pinset, according to a full comparison. The range is from `after`
    /// (exclusive) to `through` (inclusive). CIDs in the sorted list `keep` stay. One call processes at most
    /// `SWEEP_CHUNK` rows.
    pub async fn sweep(
        &self,
        after: CidBytes,
        through: Option<CidBytes>,
        keep: Vec<CidBytes>,
        index: u64,
    ) -> Result<SweepResult> {
        self.ask(|reply| Command::Sweep { after, through, keep, index, reply }).await
    }

    /// Ends a full comparison and sets the cursor. Schedules the unpin operations that the comparison requires, or
    /// leaves them on hold if `hold` contains a reason.
    pub async fn end_comparison(&self, cursor: Cursor, hold: Option<String>) -> Result<()> {
        self.ask(|reply| Command::EndComparison { cursor, hold, reply }).await
    }

    /// Schedules the unpin operations that an interrupted comparison has left on hold.
    pub async fn release(&self) -> Result<()> {
        self.ask(|reply| Command::Release { reply }).await
    }

    /// Operations that were scheduled before the system clock was set back become due at once. Otherwise, they would
    /// wait until the clock reaches the time of their next attempt.
    pub async fn clock_was_set_back(&self) -> Result<()> {
        self.ask(|reply| Command::ClockWasSetBack { reply }).await
    }

    /// Sets `rebuilt_index` after a lost table was rebuilt.
    pub async fn rebuilt_up_to(&self, index: u64) -> Result<()> {
        self.ask(|reply| Command::RebuiltUpTo { index, reply }).await
    }

    /// Records that the pins on the IPFS node may belong to others, and puts pending unpin operations on hold. This is
    /// needed after the node was replaced by another one. Can be repeated after a failure.
    pub async fn disown_all(&self, why: &str) -> Result<()> {
        let mut after = i64::MIN;
        while let Some(last) = self.ask(|reply| Command::Disown { after, why: why.to_owned(), reply }).await? {
            after = last;
        }
        Ok(())
    }

    pub async fn set_node(&self, node: Vec<u8>) -> Result<()> {
        self.ask(|reply| Command::SetNode { node, reply }).await
    }

    /// Applies conditional updates, and returns for each update whether it had an effect.
    pub async fn update(&self, updates: Vec<RowUpdate>) -> Result<Vec<bool>> {
        self.ask(|reply| Command::Update { updates, reply }).await
    }

    /// Returns the rows of these CIDs. CIDs without a row are left out.
    pub async fn get(&self, cids: &[CidBytes]) -> Result<HashMap<CidBytes, Item>> {
        let mut connection = self.reader().await?;
        let items = rows::by_cids(&mut connection, &self.statements, cids).await?;
        Ok(items.into_iter().map(|item| (item.cid.clone(), item)).collect())
    }

    /// Returns the rows that follow the CID `after`, ordered by CID. `statuses` is a set of status bits; 0 selects all
    /// rows.
    pub async fn page(&self, after: &CidBytes, statuses: u32, limit: usize) -> Result<Vec<Item>> {
        let mut connection = self.reader().await?;
        rows::page(&mut connection, after, statuses, limit).await
    }

    /// Returns the failed rows that follow the CID `after`, ordered by CID. This includes pins that have moved to other
    /// peers, if unpinning them has failed.
    pub async fn in_error(&self, after: &CidBytes, limit: usize) -> Result<Vec<Item>> {
        let mut connection = self.reader().await?;
        rows::in_error(&mut connection, after, limit).await
    }

    /// Returns due operations of one class, earliest first. `after` is the position of the last row already read: the
    /// time of its next attempt, and its row ID.
    pub async fn due(&self, class: PriorityClass, now_ms: i64, after: (i64, i64), limit: usize) -> Result<Vec<Item>> {
        let empty_classes = &self.shared.empty_classes;
        let version = empty_classes.version();
        let known = empty_classes.get(class);
        if known == Some(Emptiness::NothingScheduled) {
            return Ok(Vec::new());
        }
        let mut connection = self.reader().await?;
        let due = rows::due(&mut connection, class, now_ms, after, limit).await?;
        if due.is_empty() {
            // While the table changes, a second query would be wasted.
            let is_idle = known == Some(Emptiness::NothingDue);
            let has_none = is_idle && rows::due(&mut connection, class, i64::MAX, (i64::MIN, 0), 1).await?.is_empty();
            let emptiness = if has_none { Emptiness::NothingScheduled } else { Emptiness::NothingDue };
            empty_classes.record(class, emptiness, version);
        }
        Ok(due)
    }

    /// Returns due operations of one class, latest first.
    pub async fn newest_due(&self, class: PriorityClass, now_ms: i64, limit: usize) -> Result<Vec<Item>> {
        let mut connection = self.reader().await?;
        rows::newest_due(&mut connection, class, now_ms, limit).await
    }

    /// Returns the copies that are not complete, the failed ones first.
    pub async fn incomplete(&self, limit: usize) -> Result<Vec<IncompleteRow>> {
        let mut connection = self.reader().await?;
        rows::incomplete(&mut connection, limit).await
    }

    /// Whether a copy waits for a repair.
    pub async fn has_damaged(&self) -> Result<bool> {
        let mut connection = self.reader().await?;
        rows::has_damaged(&mut connection).await
    }

    pub async fn count_held(&self, reason: HoldReason) -> Result<u64> {
        let mut connection = self.reader().await?;
        rows::count_held(&mut connection, reason).await
    }

    /// Returns the unpin operations that are on hold for the given reason and follow the CID `after`, ordered by CID.
    pub async fn held(&self, reason: HoldReason, after: &CidBytes, limit: usize) -> Result<Vec<Item>> {
        let mut connection = self.reader().await?;
        rows::held(&mut connection, reason, after, limit).await
    }

    /// Returns the pins with the ownership `Adopted` that follow the CID `after`, ordered by CID. No index has them.
    pub async fn adopted(&self, after: &CidBytes, limit: usize) -> Result<Vec<Item>> {
        let mut connection = self.reader().await?;
        rows::adopted(&mut connection, after, limit).await
    }

    async fn reader(&self) -> Result<sqlx::pool::PoolConnection<sqlx::Sqlite>> {
        self.readers.acquire().await.map_err(store_error("open a connection for reading"))
    }
}

/// The current Unix time in milliseconds.
pub fn now_ms() -> i64 {
    Timestamp::now().unix_nanos() / 1_000_000
}

fn rules(policy: &Policy, counts: &Counts) -> Rules {
    Rules {
        now_ms: now_ms(),
        priority_max_age_ms: policy.priority_max_age_ms,
        priority_max_retries: policy.priority_max_retries,
        first_backoff_ms: policy.first_backoff_ms,
        last_backoff_ms: policy.last_backoff_ms,
        max_attempts: policy.max_attempts,
        queue_has_capacity: counts.of(TrackerStatus::PinQueued) < policy.max_queued_pins,
        comparing: false,
        is_pinset_replaced: false,
    }
}

fn store_error(doing: &'static str) -> impl Fn(sqlx::Error) -> ConnectorError {
    move |error| ConnectorError::Store { doing, why: error.to_string() }
}
