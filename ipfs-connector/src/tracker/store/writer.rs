//! The only task that writes to the database. It combines waiting commands into one transaction, and replies after the
//! commit.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::consensus::Cursor;
use pinfold_proto::ids::CidBytes;
use prost::Message as _;
use sqlx::{Connection as _, SqliteConnection};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::exposures;
use super::rows::{self, Statements};
use super::{
    Change, ChangeOrigin, Command, DISOWN_CHUNK, Policy, Reply, RowUpdate, SWEEP_CHUNK, Shared, SweepResult, now_ms,
    rules, schema, store_error,
};
use crate::error::{ConnectorError, Result};
use crate::tracker::plan::item::{Assignment, ChangedRow, Item};
use crate::tracker::plan::operation;
use crate::tracker::plan::rules::Rules;

/// Maximum number of commands per transaction.
const MAX_COMMANDS: usize = 512;
/// Minimum interval between the starts of two transactions. Commands that arrive in between share a transaction. An
/// idle writer starts at once.
const MIN_INTERVAL: Duration = Duration::from_millis(5);
/// Minimum interval between the starts of two transactions if the first one has at least `BUSY_COMMANDS` commands.
const BUSY_INTERVAL: Duration = Duration::from_millis(20);
const BUSY_COMMANDS: usize = 4;

pub(super) struct Writer {
    connection: SqliteConnection,
    statements: Arc<Statements>,
    shared: Arc<Shared>,
    policy: Policy,
    effects: Effects,
}

/// Changes to the shared values that take effect after the commit.
#[derive(Default)]
struct Effects {
    counts: HashMap<TrackerStatus, i64>,
    cursor: Option<Cursor>,
    rebuilt_index: Option<u64>,
    node: Option<Vec<u8>>,
    /// CIDs whose status has changed.
    changed: Vec<CidBytes>,
    /// CIDs of other peers whose rows have changed.
    changed_elsewhere: Vec<CidBytes>,
    /// Whether an update has changed rows whose CIDs are not in `changed`.
    changed_many: bool,
    has_new_exposures: bool,
}

impl Effects {
    fn status_changed(&mut self, from: Option<TrackerStatus>, to: Option<TrackerStatus>) {
        if from == to {
            return;
        }
        if let Some(status) = from {
            *self.counts.entry(status).or_default() -= 1;
        }
        if let Some(status) = to {
            *self.counts.entry(status).or_default() += 1;
        }
    }
}

/// A reply that is sent after the commit.
enum PendingReply {
    ChangedRows(Reply<Vec<ChangedRow>>, Vec<ChangedRow>),
    Swept(Reply<SweepResult>, SweepResult),
    Updated(Reply<Vec<bool>>, Vec<bool>),
    Disowned(Reply<Option<i64>>, Option<i64>),
    Done(Reply<()>),
}

impl PendingReply {
    fn send(self, failure: Option<&ConnectorError>) {
        // Ignore errors, which only mean that the caller no longer waits for the reply.
        match self {
            PendingReply::ChangedRows(reply, changed_rows) => {
                drop(reply.send(failure.map_or(Ok(changed_rows), |error| Err(error.clone()))))
            }
            PendingReply::Swept(reply, swept) => {
                drop(reply.send(failure.map_or(Ok(swept), |error| Err(error.clone()))))
            }
            PendingReply::Updated(reply, done) => {
                drop(reply.send(failure.map_or(Ok(done), |error| Err(error.clone()))))
            }
            PendingReply::Disowned(reply, last) => {
                drop(reply.send(failure.map_or(Ok(last), |error| Err(error.clone()))))
            }
            PendingReply::Done(reply) => drop(reply.send(failure.map_or(Ok(()), |error| Err(error.clone())))),
        }
    }
}

impl Writer {
    pub fn new(
        connection: SqliteConnection,
        statements: Arc<Statements>,
        shared: Arc<Shared>,
        policy: Policy,
    ) -> Writer {
        Writer { connection, statements, shared, policy, effects: Effects::default() }
    }

    /// Runs until `closing` is cancelled or all senders of commands are dropped, and then closes the file.
    pub async fn run(mut self, mut queue: mpsc::Receiver<Command>, closing: CancellationToken) {
        let mut group = Vec::with_capacity(MAX_COMMANDS);
        let mut next = Instant::now();
        while receive(&mut queue, &mut group, &closing).await > 0 {
            if next > Instant::now() {
                tokio::time::sleep_until(next).await;
                while group.len() < MAX_COMMANDS
                    && let Ok(more) = queue.try_recv()
                {
                    group.push(more);
                }
            }
            next = Instant::now() + if group.len() < BUSY_COMMANDS { MIN_INTERVAL } else { BUSY_INTERVAL };
            let mut replies = Vec::new();
            let written = self.write(std::mem::take(&mut group), &mut replies).await;
            self.shared.empty_classes.forget();
            let effects = std::mem::take(&mut self.effects);
            match &written {
                Ok(()) => self.publish(effects),
                Err(error) => {
                    tracing::error!(%error, "failed to write to the tracker's database; the work will be repeated");
                }
            }
            for reply in replies {
                reply.send(written.as_ref().err());
            }
        }
        if let Err(error) = self.connection.close().await {
            tracing::warn!(%error, "failed to close the tracker's database");
        }
    }

    fn publish(&self, effects: Effects) {
        for (status, change) in effects.counts {
            self.shared.counts.add(status, change);
        }
        if let Some(index) = effects.rebuilt_index {
            self.shared.rebuilt_index.store(index, Ordering::Relaxed);
        }
        if let Some(node) = effects.node {
            *self.shared.node.lock() = Some(node);
        }
        if let Some(changes) = self.shared.row_changes.get() {
            changes.record(effects.changed_elsewhere.into_iter().chain(effects.changed.iter().cloned()));
        }
        match effects.changed_many {
            true => self.shared.status_changes.forget(),
            false => self.shared.status_changes.record(effects.changed),
        }
        if effects.has_new_exposures {
            self.shared.new_exposures.notify_one();
        }
        if let Some(cursor) = effects.cursor {
            let index = cursor.index;
            *self.shared.cursor.lock() = Some(cursor);
            self.shared.position.send_replace(index);
        }
    }

    async fn write(&mut self, group: Vec<Command>, replies: &mut Vec<PendingReply>) -> Result<()> {
        let batches = into_batches(group);
        // A single update needs no explicit transaction. Any other group of commands needs one, because `self.effects`
        // is published only if all commands succeed.
        let in_transaction = !matches!(batches.as_slice(), [Batch::Updates { updates, .. }] if updates.len() == 1);
        let mut written =
            if in_transaction { self.run_sql("BEGIN IMMEDIATE", "begin a transaction").await } else { Ok(()) };
        for batch in batches {
            // After a failure, the remaining commands do not run, but their callers still get a reply.
            written = self.run_batch(batch, written, replies).await;
        }
        match written {
            Ok(()) if in_transaction => self.run_sql("COMMIT", "commit a transaction").await,
            Ok(()) => Ok(()),
            Err(error) => {
                if in_transaction {
                    // The rollback fails if SQLite has already rolled back. This does no harm.
                    let _ = self.run_sql("ROLLBACK", "roll back a transaction").await;
                }
                Err(error)
            }
        }
    }

    async fn run_sql(&mut self, text: &'static str, doing: &'static str) -> Result<()> {
        sqlx::query(text).execute(&mut self.connection).await.map(|_| ()).map_err(store_error(doing))
    }

    /// Runs one batch, unless an earlier batch has failed.
    async fn run_batch(&mut self, batch: Batch, before: Result<()>, pending: &mut Vec<PendingReply>) -> Result<()> {
        match batch {
            Batch::Updates { updates, replies } => {
                let updated = match before {
                    Ok(()) => self.update(&updates).await,
                    Err(error) => Err(error),
                };
                let (done, result) = split(updated);
                for (reply, range) in replies {
                    pending.push(PendingReply::Updated(reply, done.get(range).unwrap_or_default().to_vec()));
                }
                result
            }
            Batch::Single(Command::Follow { changes, cursor, origin, reply }) => {
                let followed = match before {
                    Ok(()) => self.follow(changes, cursor, origin).await,
                    Err(error) => Err(error),
                };
                let (changed_rows, result) = split(followed);
                pending.push(PendingReply::ChangedRows(reply, changed_rows));
                result
            }
            Batch::Single(Command::Sweep { after, through, keep, index, reply }) => {
                let swept = match before {
                    Ok(()) => self.sweep(&after, through.as_ref(), &keep, index).await,
                    Err(error) => Err(error),
                };
                let (swept, result) = split(swept);
                pending.push(PendingReply::Swept(reply, swept));
                result
            }
            Batch::Single(Command::EndComparison { cursor, hold, reply }) => {
                pending.push(PendingReply::Done(reply));
                before?;
                match hold {
                    Some(why) => self.hold(&why).await?,
                    None => self.release().await?,
                }
                self.set_cursor(cursor).await
            }
            Batch::Single(Command::Release { reply }) => {
                pending.push(PendingReply::Done(reply));
                before?;
                self.release().await
            }
            Batch::Single(Command::ClockWasSetBack { reply }) => {
                pending.push(PendingReply::Done(reply));
                before?;
                rows::reschedule(&mut self.connection, now_ms()).await
            }
            Batch::Single(Command::RebuiltUpTo { index, reply }) => {
                pending.push(PendingReply::Done(reply));
                before?;
                schema::set_meta(&mut self.connection, schema::REBUILT_KEY, &index.to_be_bytes()).await?;
                self.effects.rebuilt_index = Some(index);
                Ok(())
            }
            Batch::Single(Command::Disown { after, why, reply }) => {
                let disowned = match before {
                    Ok(()) => rows::disown(&mut self.connection, after, DISOWN_CHUNK, &why).await,
                    Err(error) => Err(error),
                };
                self.effects.changed_many = true;
                let (last, result) = split(disowned);
                pending.push(PendingReply::Disowned(reply, last));
                result
            }
            Batch::Single(Command::ForgetExposures { ids, reply }) => {
                pending.push(PendingReply::Done(reply));
                before?;
                exposures::remove(&mut self.connection, &ids).await
            }
            Batch::Single(Command::SetNode { node, reply }) => {
                pending.push(PendingReply::Done(reply));
                before?;
                schema::set_meta(&mut self.connection, schema::NODE_KEY, &node).await?;
                self.effects.node = Some(node);
                Ok(())
            }
            Batch::Single(Command::Update { .. }) => unreachable!("updates are combined above"),
        }
    }

    async fn hold(&mut self, why: &str) -> Result<()> {
        sqlx::query("UPDATE items SET hold = 2, next_try = NULL, error = ? WHERE hold = 1 AND hold > 0")
            .bind(why)
            .execute(&mut self.connection)
            .await
            .map_err(store_error("put unpin operations on hold"))?;
        self.effects.changed_many = true;
        Ok(())
    }

    async fn release(&mut self) -> Result<()> {
        let released = sqlx::query("UPDATE items SET hold = 0, next_try = ? WHERE hold = 1 AND hold > 0")
            .bind(now_ms())
            .execute(&mut self.connection)
            .await
            .map_err(store_error("release unpin operations"))?;
        self.effects.changed_many |= released.rows_affected() > 0;
        Ok(())
    }

    async fn set_cursor(&mut self, cursor: Cursor) -> Result<()> {
        schema::set_meta(&mut self.connection, schema::CURSOR_KEY, &cursor.encode_to_vec()).await?;
        self.effects.cursor = Some(cursor);
        Ok(())
    }

    /// Returns the rules for the next state of an item. They reflect the uncommitted changes of this transaction.
    fn rules(&self, comparing: bool) -> Rules {
        let mut rules = rules(&self.policy, &self.shared.counts);
        rules.queue_has_capacity = self.has_queue_capacity(0);
        rules.comparing = comparing;
        rules
    }

    async fn follow(
        &mut self,
        changes: Vec<Change>,
        cursor: Option<Cursor>,
        origin: ChangeOrigin,
    ) -> Result<Vec<ChangedRow>> {
        let cids: Vec<CidBytes> = changes.iter().map(|change| change.cid().clone()).collect();
        let found = rows::by_cids(&mut self.connection, &self.statements, &cids).await?;
        let mut existing: HashMap<CidBytes, Item> = found.into_iter().map(|item| (item.cid.clone(), item)).collect();
        let mut row_changes: Vec<RowChange> = Vec::with_capacity(changes.len());
        let mut positions: HashMap<CidBytes, usize> = HashMap::with_capacity(changes.len());
        let mut rules = self.rules(origin != ChangeOrigin::Log);
        rules.is_pinset_replaced = origin == ChangeOrigin::Replacement;
        let mut queued = 0_i64;
        for (cid, change) in cids.into_iter().zip(changes) {
            rules.queue_has_capacity = self.has_queue_capacity(queued);
            let position = *positions.entry(cid).or_insert_with_key(|cid| {
                let before = existing.remove(cid);
                row_changes.push(RowChange { now: before.clone(), before, changed: false });
                row_changes.len() - 1
            });
            let row = &mut row_changes[position];
            let status_before = row.now.as_ref().map(|item| item.status);
            row.apply(change, origin, &rules);
            let status = row.now.as_ref().map(|item| item.status);
            queued += i64::from(status == Some(TrackerStatus::PinQueued))
                - i64::from(status_before == Some(TrackerStatus::PinQueued));
        }
        self.record_exposures(&row_changes).await?;
        let changed_rows = self.write_rows(row_changes).await?;
        if let Some(cursor) = cursor {
            self.set_cursor(cursor).await?;
        }
        Ok(changed_rows)
    }

    async fn record_exposures(&mut self, rows: &[RowChange]) -> Result<()> {
        let mut changes = Vec::new();
        for RowChange { before, now, .. } in rows {
            if let Some(now) = now
                && let Some(exposure) = exposures::change_of(before.as_ref(), now)
            {
                changes.push((hex::encode(now.cid.as_slice()), exposure as u8));
                self.shared.has_changed_exposure.fetch_or(before.is_some(), Ordering::Release);
            }
        }
        if changes.is_empty() {
            return Ok(());
        }
        self.effects.has_new_exposures = true;
        exposures::add(&mut self.connection, &changes).await
    }

    /// Whether the queue has space for another pin. `added` is the number of pins that the current batch has queued.
    /// The counters do not include them yet.
    fn has_queue_capacity(&self, added: i64) -> bool {
        let queued = self.shared.counts.of(TrackerStatus::PinQueued) as i64
            + self.effects.counts.get(&TrackerStatus::PinQueued).copied().unwrap_or(0);
        queued.saturating_add(added) < i64::try_from(self.policy.max_queued_pins).unwrap_or(i64::MAX)
    }

    async fn sweep(
        &mut self,
        after: &CidBytes,
        through: Option<&CidBytes>,
        keep: &[CidBytes],
        index: u64,
    ) -> Result<SweepResult> {
        let items = rows::range(&mut self.connection, after, through, SWEEP_CHUNK).await?;
        let next = (items.len() == SWEEP_CHUNK).then(|| items.last().map(|item| item.cid.clone())).flatten();
        let rules = self.rules(true);
        let changes = items
            .into_iter()
            .filter(|item| keep.binary_search(&item.cid).is_err())
            .filter_map(|item| swept(&item, index, &rules).map(|now| (item, now)))
            .map(|(item, now)| RowChange { before: Some(item), now: Some(now), changed: true })
            .collect();
        Ok(SweepResult { changed_rows: self.write_rows(changes).await?, next })
    }

    async fn write_rows(&mut self, changes: Vec<RowChange>) -> Result<Vec<ChangedRow>> {
        let mut upserts = Vec::with_capacity(changes.len());
        let mut deletes = Vec::new();
        let mut changed_rows = Vec::new();
        for row in changes.iter().filter(|row| row.changed) {
            let kept = row.now.as_ref().filter(|item| !operation::is_obsolete(item));
            self.effects.status_changed(row.before.as_ref().map(|item| item.status), kept.map(|item| item.status));
            if is_visible(row.before.as_ref()) || is_visible(kept) {
                self.effects.changed.extend(row.now.as_ref().map(|item| item.cid.clone()));
            } else {
                self.effects.changed_elsewhere.extend(row.now.as_ref().map(|item| item.cid.clone()));
            }
            match (kept, &row.before) {
                (Some(item), _) => upserts.push(item),
                (None, Some(before)) => deletes.push(before.id),
                (None, None) => {}
            }
            if let (Some(_), Some(item)) = (&row.before, &row.now) {
                changed_rows.push(ChangedRow::of(item));
            }
        }
        rows::upsert(&mut self.connection, &self.statements, &upserts).await?;
        rows::delete(&mut self.connection, &self.statements, &deletes).await?;
        Ok(changed_rows)
    }

    async fn update(&mut self, updates: &[RowUpdate]) -> Result<Vec<bool>> {
        let (deletes, writes): (Vec<&RowUpdate>, Vec<&RowUpdate>) =
            updates.iter().partition(|update| operation::is_obsolete(&update.item));
        let mut written: HashSet<i64> =
            rows::update(&mut self.connection, &self.statements, &writes).await?.into_iter().collect();
        written.extend(rows::delete_if_unchanged(&mut self.connection, &self.statements, &deletes).await?);
        let done = updates.iter().map(|update| written.contains(&update.item.id)).collect();
        for RowUpdate { status, item, .. } in updates.iter().filter(|of| written.contains(&of.item.id)) {
            self.effects.status_changed(Some(*status), (!operation::is_obsolete(item)).then_some(item.status));
        }
        let reported = updates.iter().filter(|of| !of.is_ownership_only && written.contains(&of.item.id));
        self.effects.changed.extend(reported.map(|update| update.item.cid.clone()));
        Ok(done)
    }
}

/// Whether clients that follow the statuses receive this pin. They receive only pins that this peer has or needs.
fn is_visible(item: Option<&Item>) -> bool {
    item.is_some_and(|item| item.status != TrackerStatus::Remote)
}

/// Marks an item as removed from the pinset, after a full comparison. Returns `None` if the removal is already known.
/// The revision may decrease, because a restored pinset may have a lower log index.
fn swept(item: &Item, index: u64, rules: &Rules) -> Option<Item> {
    match item.assignment {
        Assignment::Removed if item.revision <= index => None,
        Assignment::Removed => Some(Item { revision: index, ..item.clone() }),
        Assignment::Local | Assignment::Leaving | Assignment::Remote | Assignment::Meta => {
            Some(operation::apply_removal(item, index, rules))
        }
    }
}

/// A row before and after a list of changes.
struct RowChange {
    before: Option<Item>,
    now: Option<Item>,
    changed: bool,
}

impl RowChange {
    fn apply(&mut self, change: Change, origin: ChangeOrigin, rules: &Rules) {
        // An obsolete row counts as missing.
        let current = self.now.as_ref().filter(|item| !operation::is_obsolete(item));
        let stale = |revision| origin == ChangeOrigin::Log && current.is_some_and(|item| item.revision > revision);
        let next = match change {
            Change::Put(entry) if !stale(entry.revision) => operation::apply_entry(current, entry, rules),
            Change::Removed { index, .. } if !stale(index) => {
                current.map(|item| operation::apply_removal(item, index, rules))
            }
            Change::Put(_) | Change::Removed { .. } => None,
        };
        if let Some(mut item) = next {
            item.id = self.before.as_ref().map_or(0, |before| before.id);
            self.now = Some(item);
            self.changed = true;
        }
    }
}

/// Commands that are run together.
enum Batch {
    Updates { updates: Vec<RowUpdate>, replies: Vec<(Reply<Vec<bool>>, Range<usize>)> },
    Single(Command),
}

/// Waits for commands, adds them to `group`, and returns their number. Once `closing` is cancelled, the queue takes no
/// new commands. Returns 0 when the queue is closed and empty.
async fn receive(queue: &mut mpsc::Receiver<Command>, group: &mut Vec<Command>, closing: &CancellationToken) -> usize {
    if let Some(received) = closing.run_until_cancelled(queue.recv_many(group, MAX_COMMANDS)).await {
        return received;
    }
    queue.close();
    queue.recv_many(group, MAX_COMMANDS).await
}

/// Combines consecutive conditional updates into one batch, as long as they are for different rows.
fn into_batches(group: Vec<Command>) -> Vec<Batch> {
    let mut batches = Vec::new();
    let mut seen = HashSet::new();
    for command in group {
        let Command::Update { updates: more, reply } = command else {
            batches.push(Batch::Single(command));
            continue;
        };
        let repeated = more.iter().any(|update| seen.contains(&update.item.id));
        if repeated || !matches!(batches.last(), Some(Batch::Updates { .. })) {
            seen.clear();
            batches.push(Batch::Updates { updates: Vec::new(), replies: Vec::new() });
        }
        seen.extend(more.iter().map(|update| update.item.id));
        if let Some(Batch::Updates { updates, replies }) = batches.last_mut() {
            let start = updates.len();
            updates.extend(more);
            replies.push((reply, start..updates.len()));
        }
    }
    batches
}

fn split<T: Default>(result: Result<T>) -> (T, Result<()>) {
    match result {
        Ok(value) => (value, Ok(())),
        Err(error) => (T::default(), Err(error)),
    }
}

impl Change {
    fn cid(&self) -> &CidBytes {
        match self {
            Change::Put(entry) => &entry.cid,
            Change::Removed { cid, .. } => cid,
        }
    }
}
