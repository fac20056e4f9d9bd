//! Connects `store::State` to `openraft`: applies committed entries and provides snapshots.
//!
//! When openraft requests a snapshot, this module only checkpoints the state, so that the log can be purged. It creates
//! the snapshot file later, when a peer needs it ([`SnapshotData::Live`]). The file may therefore contain newer entries
//! than the requested snapshot.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder, Snapshot};
use parking_lot::Mutex;

use super::types::{
    LogId, Reply, SnapshotMeta, StoredMembership, Types, io_error, log_id_from_store, record_of, snapshot_meta,
    stored_membership,
};
use crate::pinset::Outcome;
use crate::store::{self, Log, Record, State, StateSnapshot};

/// Maximum number of entries to apply in one batch, and maximum total size of their commands.
const MAX_BATCH_ENTRIES: usize = 2048;
const MAX_BATCH_BYTES: usize = 4 << 20;
/// Maximum time for which a snapshot transfer can delay purges of the log. They are delayed because the receiver needs
/// the log entries that follow the snapshot.
const MAX_PURGE_HOLD: Duration = Duration::from_secs(600);

/// `openraft` with this state machine.
pub type Raft = openraft::Raft<Types, StateMachine>;

/// The contents of a snapshot.
#[derive(Debug)]
pub enum SnapshotData {
    /// This peer's current state. It is copied to a file when the snapshot is sent.
    Live(LiveState),
    /// Another peer's state, verified and on disk.
    Received(StateSnapshot),
}

#[derive(Clone)]
pub struct LiveState(pub State);

impl std::fmt::Debug for LiveState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LiveState")
    }
}

/// Counts the snapshots that are being sent.
#[derive(Clone, Default)]
pub struct Transfers(Arc<TransferCount>);

#[derive(Default)]
struct TransferCount {
    running: AtomicUsize,
    held_since: Mutex<Option<Instant>>,
}

/// A running transfer. Counts as ended when this value is dropped.
pub struct Transfer(Transfers);

impl Transfers {
    pub fn begin(&self) -> Transfer {
        self.0.running.fetch_add(1, Ordering::AcqRel);
        Transfer(self.clone())
    }

    /// Whether to delay a purge of the log because of a running transfer.
    fn hold_purge(&self) -> bool {
        let mut held_since = self.0.held_since.lock();
        if self.0.running.load(Ordering::Acquire) == 0 {
            *held_since = None;
            return false;
        }
        held_since.get_or_insert_with(Instant::now).elapsed() < MAX_PURGE_HOLD
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.0.0.running.fetch_sub(1, Ordering::AcqRel);
    }
}

pub struct StateMachine {
    state: State,
    log: Log,
    transfers: Transfers,
    /// The newest snapshot, or `None` if this process has not built one yet.
    built: Arc<Mutex<Option<SnapshotMeta>>>,
}

impl StateMachine {
    pub fn new(state: State, log: Log, transfers: Transfers) -> StateMachine {
        StateMachine { state, log, transfers, built: Arc::default() }
    }

    fn snapshot(&self, meta: SnapshotMeta) -> RaftSnapshot {
        Snapshot { meta, snapshot: SnapshotData::Live(LiveState(self.state.clone())) }
    }
}

pub type RaftSnapshot = openraft::alias::SnapshotOf<Types, SnapshotData>;

pub struct SnapshotBuilder {
    state: State,
    built: Arc<Mutex<Option<SnapshotMeta>>>,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let meta = self.state.checkpoint().await.map_err(io_error)?;
        let meta = snapshot_meta(&meta).map_err(io_error)?;
        *self.built.lock() = Some(meta.clone());
        Ok(Snapshot { meta, snapshot: SnapshotData::Live(LiveState(self.state.clone())) })
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.state.flush().await.map_err(io_error)?;
        let meta = self.state.meta();
        let membership = stored_membership(&meta.membership).map_err(io_error)?;
        Ok((meta.applied.map(log_id_from_store), membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut records: Vec<Record> = Vec::new();
        let mut responders = Vec::new();
        let mut bytes = 0;
        while let Some((entry, responder)) = entries.try_next().await? {
            let record = record_of(&entry);
            bytes += record.size_bytes();
            records.push(record);
            responders.push(responder);
            if records.len() >= MAX_BATCH_ENTRIES || bytes >= MAX_BATCH_BYTES {
                self.apply_batch(std::mem::take(&mut records), std::mem::take(&mut responders)).await?;
                bytes = 0;
            }
        }
        self.apply_batch(records, responders).await
    }

    /// openraft sets `force` if a follower needs the snapshot. Otherwise, the snapshot only allows a purge of the log,
    /// which can wait until running transfers have ended.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        if !force && self.transfers.hold_purge() {
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { state: self.state.clone(), built: self.built.clone() }
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let copy = match snapshot {
            SnapshotData::Received(copy) => copy,
            // This happens only in openraft's own test suite, where one process sends a snapshot to itself.
            SnapshotData::Live(LiveState(state)) => state.copy().await.map_err(io_error)?,
        };
        let meta = self.state.install(copy).await.map_err(io_error)?;
        *self.built.lock() = Some(snapshot_meta(&meta).map_err(io_error)?);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let built = self.built.lock().clone();
        Ok(built.map(|meta| self.snapshot(meta)))
    }
}

impl StateMachine {
    /// Queues entries for the state, and does not wait until they are applied. The answers to the proposals follow when
    /// the state has written them.
    async fn apply_batch(
        &mut self,
        records: Vec<Record>,
        responders: Vec<Option<openraft::storage::ApplyResponder<Types>>>,
    ) -> io::Result<()> {
        let Some(last) = records.last() else { return Ok(()) };
        // There is no need to wait until these entries are on this peer's disk, because a majority of the peers has
        // them on disk.
        let unlogged = self.log.unlogged(last.id.index);
        let is_awaited = responders.iter().any(Option::is_some);
        let answer = Box::new(move |outcomes: store::Result<Vec<Option<Outcome>>>| {
            // After an error, the process stops without answering, so the outcome of the entries is unknown.
            for (outcome, responder) in outcomes.into_iter().flatten().zip(responders) {
                if let Some(responder) = responder {
                    responder.send(Reply(outcome));
                }
            }
        });
        self.state.queue(records, unlogged, is_awaited.then_some(answer)).await.map_err(io_error)
    }
}
