//! The only task that writes the state. It applies committed entries, makes checkpoints and installs snapshots.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{storage, types};
use sqlx::Connection;
use tokio::sync::{mpsc, oneshot};

use super::batching::Batcher;
use super::ops::{Batch, Op, commands, rows_named_by};
use super::rows::{self, Allocation, ExistingRow, Mode, PinRow, Rows};
use super::tallies::Recount;
use super::{Facts, Generation, Meta, Shared, files, objects, read, unpinned};
use crate::pinset::census::Census;
use crate::pinset::privacy;
use crate::pinset::tally::Tallies;
use crate::pinset::{self, Dirty, Halt, Outcome, View};
use crate::store::checkpointer::{Checkpointer, STATE_WAL_BYTES};
use crate::store::error::{Error, Result};
use crate::store::record::{Membership, Payload, Record};
use crate::store::sqlite::{self, Purpose};

/// Time for which a replaced file can still be read. It is longer than the time for which a reader waits for a
/// connection.
const RETIRE_AFTER: Duration = Duration::from_secs(15);

pub struct Writer {
    pub rows: Rows,
    pub view: View,

    pub meta: Meta,
    pub path: PathBuf,
    pub shared: Arc<Shared>,
}

/// What a transaction changes in memory once it is committed.
struct Written {
    /// The sums that have changed.
    tallies: Tallies,
    pins: Vec<ChangedPin>,
}

struct ChangedPin {
    before: Option<Arc<types::Pin>>,
    after: Option<Arc<types::Pin>>,
}

impl Writer {
    pub async fn run(mut self, mut ops: mpsc::Receiver<Op>) {
        let mut next = None;
        let mut batcher = Batcher::new(self.shared.waiters.subscribe());
        loop {
            let op = match next.take() {
                Some(op) => Some(op),
                None => ops.recv().await,
            };
            let Some(op) = op else { break };
            let _running = self.shared.activity.begin();
            let ended = match op {
                Op::Apply(first) => {
                    let Ok(other) = self.collect(&mut batcher, first, &mut ops).await else { return };
                    next = other;
                    self.apply_batches(batcher.take()).await || self.checkpoint_if_needed().await
                }

                Op::List { after, limit, done } => {
                    let index = self.applied();
                    let result = read::chunk(&mut self.rows.connection, &after, limit, index).await;
                    self.answer(done, result)
                }
                Op::ListObjects { after, limit, done } => {
                    let result = objects::objects_after(&mut self.rows.connection, after, limit).await;
                    self.answer(done, result)
                }
                Op::ListRemovals { after, done } => {
                    let result = self.rows.removals_after(after).await;
                    self.answer(done, result)
                }
                Op::ListRecords { after, done } => {
                    let result = self.rows.records_by_id(after).await;
                    self.answer(done, result)
                }
                Op::ListEndedHolds { after, done } => {
                    let result = self.rows.ended_holds_after(after).await;
                    self.answer(done, result)
                }
                Op::ListUploaderPins { after, done } => {
                    let result = self.rows.uploader_pins(after.as_ref()).await;
                    self.answer(done, result)
                }
                Op::Count { done } => {
                    let result = self.count_next_pins().await;
                    self.answer(done, result)
                }
                Op::Checkpoint { done } => {
                    let result = self.checkpoint().await;
                    self.answer(done, result)
                }
                Op::Install { file, is_verified, done } => match self.install(file, is_verified).await {
                    Ok(writer) => {
                        self = writer;
                        let meta = self.meta.clone();
                        self.answer(done, Ok(meta))
                    }
                    Err((shared, error)) => {
                        shared.failure.set(&error);
                        let _ = done.send(Err(error));
                        return;
                    }
                },
                Op::Close { done } => {
                    self.close().await;
                    let _ = done.send(());
                    return;
                }
            };
            if ended {
                return;
            }
        }
        self.close().await;
    }

    /// Sends the result to the caller. Returns true if the result is an error. The writer must then end, because the
    /// state of its transaction is unknown.
    fn answer<T>(&self, done: oneshot::Sender<Result<T>>, result: Result<T>) -> bool {
        let result = self.report_error(result);
        let failed = result.is_err();
        // It does not matter if the caller has stopped waiting. The changes stay valid.
        let _ = done.send(result);
        failed
    }

    /// Adds the path of the file to an error, and reports the error as fatal.
    fn report_error<T>(&self, result: Result<T>) -> Result<T> {
        result.map_err(|error| error.in_file(&self.path)).inspect_err(|error| self.shared.failure.set(error))
    }

    /// Adds `first` and further batches to `batcher` until the transaction must start. If an operation of another kind
    /// arrives first, returns it, and the caller must run it after the transaction.
    async fn collect(
        &mut self,
        batcher: &mut Batcher,
        first: Batch,
        ops: &mut mpsc::Receiver<Op>,
    ) -> Result<Option<Op>> {
        let mut next = Some(Op::Apply(first));
        loop {
            match next {
                Some(Op::Apply(batch)) => {
                    let last = batcher.last_index().or(self.meta.applied.map(|id| id.index));
                    self.report_error(check_order(last, &batch.records).and_then(|()| check_fields(&batch.records)))?;
                    batcher.add(batch);
                }
                other => return Ok(other),
            }
            next = batcher.next(ops).await;
        }
    }

    /// Applies all batches in one transaction. Returns true if the writer must end.
    async fn apply_batches(&mut self, batches: Vec<Batch>) -> bool {
        let mut records = Vec::new();
        let mut callers = Vec::new();
        let mut unlogged = 0;
        for batch in batches {
            callers.push((batch.records.len(), batch.done, batch.permit));
            if !batch.records.is_empty() {
                unlogged = batch.unlogged;
                records.extend(batch.records);
            }
        }
        let result = self.apply(&records, unlogged).await;
        match self.report_error(result) {
            Ok(outcomes) => {
                let mut outcomes = outcomes.into_iter();
                for (count, done, _permit) in callers {
                    let own = outcomes.by_ref().take(count).collect();
                    if let Some(done) = done {
                        done(Ok(own));
                    }
                }
                false
            }
            Err(error) => {
                callers.into_iter().filter_map(|(_, done, _)| done).for_each(|done| done(Err(error.clone())));
                true
            }
        }
    }

    /// Makes a checkpoint if necessary. Returns true if the writer must end.
    async fn checkpoint_if_needed(&mut self) -> bool {
        let Err(error) = self.rows.checkpoint_if_needed().await else { return false };
        self.shared.failure.set(&error.in_file(&self.path));
        true
    }

    /// Applies the entries in one transaction: loads the rows that they need, applies one entry after the other, and
    /// writes the changes.
    async fn apply(&mut self, records: &[Record], unlogged: u64) -> Result<Vec<Option<Outcome>>> {
        let Some(last) = records.last().map(|record| record.id) else { return Ok(Vec::new()) };
        let mut next = Meta { applied: Some(last), unlogged, membership: self.meta.membership.clone() };
        if let Some(outcomes) = self.apply_inserts(records, &next).await? {
            return Ok(outcomes);
        }
        let mut loaded = HashMap::new();
        let (cids, keys) = rows_named_by(&commands(records).collect::<Vec<_>>());
        self.rows.load_pins(&mut self.view, &mut loaded, cids).await?;
        self.rows.load_keys(&mut self.view, keys).await?;
        self.rows.load_unpinned(&mut self.view, commands(records).flat_map(pinset::unpinned::ids_of).collect()).await?;
        let (outcomes, membership) = self.apply_each(records)?;
        let dirty = self.view.take_dirty();
        self.rows.begin().await?;
        let written = self.write(&dirty, loaded).await?;
        next.membership = membership.unwrap_or(next.membership);
        self.rows.commit(&next, &self.view).await?;
        self.committed(next, dirty, written);
        Ok(outcomes)
    }

    /// A faster way to apply batches that only create pins. It inserts the rows without checking first whether the CIDs
    /// exist. If a CID exists, or if the batch contains other changes, it changes nothing and returns `None`.
    async fn apply_inserts(&mut self, records: &[Record], next: &Meta) -> Result<Option<Vec<Option<Outcome>>>> {
        if self.rows.mode() == Mode::DryRun || !records.iter().all(only_creates_pins) {
            return Ok(None);
        }
        let View { pin_count, pruned_minute, last_object, .. } = self.view;
        let counters = self.rows.save_counters();
        for cid in commands(records).flat_map(pinset::cids_of) {
            self.view.pins.insert(cid.clone(), None);
        }
        let count = self.view.pins.len();
        let (outcomes, _) = self.apply_each(records)?;
        let dirty = self.view.take_dirty();
        let is_row = |cid: &CidBytes| self.view.pins.get(cid).is_some_and(Option::is_some);
        if dirty.pins.len() == count && dirty.pins.iter().all(is_row) {
            let writing = async {
                self.rows.begin().await?;
                let written = self.write(&dirty, HashMap::new()).await?;
                self.rows.commit(next, &self.view).await.map(|()| written)
            };
            match writing.await {
                Ok(written) => {
                    self.committed(next.clone(), dirty, written);
                    return Ok(Some(outcomes));
                }
                Err(error) if error.is_unique_violation() => self.rows.roll_back().await?,
                Err(error) => return Err(error),
            }
        }
        self.rows.restore_counters(counters);
        (self.view.pin_count, self.view.pruned_minute) = (pin_count, pruned_minute);
        self.view.last_object = last_object;
        self.view.forget_rows();
        Ok(None)
    }

    /// Applies the entries to the loaded rows. Returns the outcomes, and the latest membership if an entry contains
    /// one.
    fn apply_each(&mut self, records: &[Record]) -> Result<(Vec<Option<Outcome>>, Option<Membership>)> {
        let mut outcomes = Vec::with_capacity(records.len());
        let mut membership = None;
        for record in records {
            let index = record.id.index;
            outcomes.push(match &record.payload {
                Payload::Blank => None,
                Payload::Command(proposal) => Some(pinset::apply(&mut self.view, index, &proposal.command)?),
                Payload::Membership(made) => {
                    let voters: BTreeSet<u64> = made.configs.iter().flat_map(|set| set.ids.iter().copied()).collect();
                    pinset::apply_membership(&mut self.view, index, &voters);
                    membership = Some(Membership { log_id: Some(record.id), membership: made.clone() });
                    None
                }
            });
        }
        Ok((outcomes, membership))
    }

    fn committed(&mut self, next: Meta, dirty: Dirty, written: Written) {
        Arc::make_mut(&mut self.shared.tallies.lock()).0.extend(written.tallies.0);
        self.meta = next;
        if !written.pins.is_empty() {
            let mut shared = self.shared.census.lock();
            let census = Arc::make_mut(&mut shared);
            census.index = self.applied();
            for pin in &written.pins {
                census.change(pin.before.as_deref(), pin.after.as_deref());
            }
        }
        self.view.forget_rows();
        self.publish(dirty);
    }

    async fn write(&mut self, dirty: &Dirty, mut loaded: HashMap<CidBytes, ExistingRow>) -> Result<Written> {
        let recount = Recount::begin(&mut self.rows, dirty, &loaded).await?;
        let mut pins = Vec::with_capacity(dirty.pins.len());
        let mut inserts = Vec::new();
        let mut updates = Vec::new();
        let mut deletes = Vec::new();
        let mut removed: Vec<(Allocation, i64)> = Vec::new();
        let mut added: Vec<(Allocation, i64)> = Vec::new();
        for cid in &dirty.pins {
            let now = self.view.pins.get(cid).cloned().flatten();
            let before = loaded.remove(cid);
            pins.push(ChangedPin { before: before.as_ref().map(|row| row.pin.clone()), after: now.clone() });
            if let Some(row) = &before {
                self.rows.subtract_checksum(row);
            }
            let old_allocations = before.as_ref().map_or(&[] as &[Allocation], |row| &row.allocations);
            let (id, allocations) = match (&now, &before) {
                (None, None) => continue,
                (None, Some(row)) => {
                    deletes.push(row.id);
                    (row.id, Vec::new())
                }
                (Some(pin), row) => {
                    let (id, puts) = match row {
                        Some(row) => (row.id, &mut updates),
                        None => (self.rows.next_id(), &mut inserts),
                    };
                    puts.push(PinRow::new(id, pin.clone()));
                    (id, self.rows.allocations(pin).await?)
                }
            };
            removed.extend(old_allocations.iter().filter(|row| !allocations.contains(row)).map(|row| (*row, id)));
            added.extend(allocations.iter().filter(|row| !old_allocations.contains(row)).map(|row| (*row, id)));
        }
        // Sort the rows by primary key, so that neighbouring rows are written to the same pages.
        removed.sort_unstable();
        added.sort_unstable();
        self.rows.delete_allocations(&removed).await?;
        self.rows.delete_pins(&deletes).await?;
        self.rows.update_pins(&updates).await?;
        self.rows.insert_pins(&inserts).await?;
        self.rows.put_allocations(&added).await?;
        self.write_others(dirty).await?;
        let before = self.shared.tallies.lock().clone();
        let tallies = recount.finish(&mut self.rows, dirty, &self.view, &before).await?;
        Ok(Written { tallies, pins })
    }

    async fn write_others(&mut self, dirty: &Dirty) -> Result<()> {
        self.rows.put_objects(dirty.objects.values().flatten()).await?;
        let removed = dirty.objects.iter().filter(|(_, object)| object.is_none());
        self.rows.delete_objects(&removed.map(|(id, _)| *id).collect::<Vec<i64>>()).await?;
        self.rows.put_removals(&dirty.removals, &self.view.accounts).await?;
        for range in &dirty.prune_keys {
            self.rows.prune_keys(*range).await?;
        }
        let known = |key| self.view.keys.get(key).and_then(Option::as_ref);
        let written: Vec<_> = dirty.keys.iter().filter_map(|key| known(key).map(|stored| (key, stored))).collect();
        let gone: Vec<_> = dirty.keys.iter().filter(|key| known(*key).is_none()).collect();
        self.rows.put_keys(&written).await?;
        self.rows.delete_keys(&gone).await?;
        for row in dirty.peers.iter().filter_map(|node| self.view.peers.rows.get(node)) {
            self.rows.put_peer(row).await?;
        }
        for name in &dirty.settings {
            self.rows.put_setting(name, self.view.settings.get(name).map(String::as_str)).await?;
        }
        for name in &dirty.names {
            self.rows.put_name(name, self.view.names.get(name)).await?;
        }
        for id in &dirty.reservations {
            self.rows.put_reservation(*id, &self.view.reservations).await?;
        }
        self.rows.write_unpinned(&dirty.unpinned, &self.view).await?;
        for change in &dirty.links {
            self.rows.change_links(change).await?;
        }
        if dirty.accounts {
            self.rows.put_accounts(&self.view.accounts).await?;
        }
        Ok(())
    }

    /// Makes committed changes visible to readers. The applied index must come last, because all changes up to this
    /// index must already be visible.
    fn publish(&self, dirty: Dirty) {
        let applied = self.meta.applied.map_or(0, |id| id.index);
        let facts = self.shared.facts.borrow().clone();
        let tallies = self.shared.tallies.lock().clone();
        let has_facts = facts.has_private != privacy::exists(&self.view, &tallies)
            || !dirty.peers.is_empty()
            || !dirty.settings.is_empty()
            || dirty.accounts
            || !dirty.names.is_empty()
            || !dirty.reservations.is_empty()
            || facts.cluster_id != self.view.cluster_id
            || facts.lineage != self.view.lineage
            || facts.peers.index != self.view.peers.index;
        if has_facts {
            self.shared.facts.send_replace(Arc::new(Facts::of(&self.view, &tallies)));
        }
        *self.shared.unpinned_sums.lock() = self.view.unpinned_sums.clone();
        *self.shared.meta.lock() = self.meta.clone();
        self.shared.pin_count.store(self.view.pin_count, Ordering::Release);
        self.shared.recent.advance(dirty.changes, applied);
        metrics::gauge!("pinfold_consensus_applied_index").set(applied as f64);
        self.shared.applied.send_replace(applied);
    }

    /// Makes sure that all applied entries are on disk. Only then may they be purged from the log.
    async fn checkpoint(&mut self) -> Result<Meta> {
        sqlite::sync(&mut self.rows.connection, &self.path).await?;
        Ok(self.meta.clone())
    }

    async fn install(self, file: PathBuf, is_verified: bool) -> Result<Writer, (Arc<Shared>, Error)> {
        let shared = self.shared.clone();
        self.replace(file, is_verified).await.map_err(|error| (shared, error))
    }

    async fn replace(self, file: PathBuf, is_verified: bool) -> Result<Writer> {
        let Writer { mut rows, path: old, shared, .. } = self;
        rows.wait_idle().await?;
        let Rows { connection, statements, .. } = rows;
        connection.close().await.map_err(Error::sqlite("close the old state"))?;
        let folder = shared.folder.clone();
        let previous = old.clone();
        let activated = tokio::task::spawn_blocking(move || files::activate(&folder, &previous, &file));
        let path = activated.await.map_err(|_| Error::Closed)??;

        let mut connection = sqlite::open_writer(&path, Purpose::State).await?;
        sqlite::prepare(&mut connection, &path, &rows::SCHEMA).await?;
        let (mut view, meta) = rows::load_status(&mut connection).await?;
        view.unpinned_sums = Arc::new(unpinned::load_sums(&mut connection).await?);
        let checkpointer = Checkpointer::background(&path, &shared.failure, STATE_WAL_BYTES)?;
        let mut rows = Rows::open(connection, statements, checkpointer).await?;
        rows.split_whole_removals().await?;
        let tallies = rows.load_tallies(view.pin_count).await?;
        *shared.tallies.lock() = Arc::new(tallies);
        let before = std::mem::replace(&mut *shared.generation.write(), Arc::new(Generation::open(&path)));
        tokio::spawn(async move {
            // Wait, because a reader may be about to open the old file.
            tokio::time::sleep(RETIRE_AFTER).await;
            before.readers.close().await;
            let _ = tokio::task::spawn_blocking(move || files::remove(&old)).await;
        });
        let applied = meta.applied.map_or(0, |id| id.index);
        *shared.census.lock() = Arc::new(Census::begin(applied));
        *shared.unpinned_sums.lock() = view.unpinned_sums.clone();
        *shared.meta.lock() = meta.clone();
        shared.pin_count.store(view.pin_count, Ordering::Release);
        shared.recent.restart(applied);
        let tallies = shared.tallies.lock().clone();
        shared.facts.send_replace(Arc::new(Facts::of(&view, &tallies)));
        shared.applied.send_replace(applied);
        shared.unverified.send_replace(!is_verified);
        Ok(Writer { rows, view, meta, path, shared })
    }

    fn applied(&self) -> u64 {
        self.meta.applied.map_or(0, |id| id.index)
    }

    async fn close(mut self) {
        let idle = self.rows.wait_idle().await;
        let ended = match self.rows.mode() {
            Mode::Commit => self.checkpoint().await.map(drop),
            Mode::DryRun => self.rows.end_dry_run().await,
        };
        if let Err(error) = idle.and(ended) {
            tracing::warn!(%error, "could not sync the state; the next start restores lost changes from the log");
        }
        if let Err(error) = self.rows.connection.close().await {
            tracing::warn!(%error, "could not close the state");
        }
    }
}

/// Ensures that each entry is applied once and in order. `last` is the index of the previous entry.
fn check_order(mut last: Option<u64>, records: &[Record]) -> Result<()> {
    for record in records {
        if last.is_some_and(|last| record.id.index <= last) {
            return Err(Error::damaged(format!("apply entry {}: already applied", record.id.index)));
        }
        last = Some(record.id.index);
    }
    Ok(())
}

/// Rejects commands with fields that only later releases know. If this peer ignored these fields, its state would
/// differ from that of the other peers.
fn check_fields(records: &[Record]) -> Result<()> {
    let has_unknown = |record: &&Record| match &record.payload {
        Payload::Command(proposal) => proposal.has_unknown_fields,
        Payload::Blank | Payload::Membership(_) => false,
    };
    match records.iter().find(has_unknown) {
        Some(record) => Err(Halt::UnknownCommand { index: record.id.index }.into()),
        None => Ok(()),
    }
}

/// Whether the entry only creates pins and has no request key.
fn only_creates_pins(record: &Record) -> bool {
    let Payload::Command(proposal) = &record.payload else { return false };
    let command = &proposal.command;
    let is_new = |put: &storage::Put| {
        let changes_more = put.replaced.is_some() || put.ends_reservation != 0 || put.uses_link.is_some();
        put.expected_revision == 0 && put.request_key.is_empty() && !changes_more
    };
    match &command.command {
        Some(Kind::PutMany(many) | Kind::PutObjects(many)) => many.puts.iter().all(is_new),
        Some(_) | None => false,
    }
}
