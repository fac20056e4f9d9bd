//! The only task that writes to the index.

mod build;
mod lists;
mod own_pins;
mod patience;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range as IdRange;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_common::model::peerset::PeersHandle;
use pinfold_common::pace::Pace;
use pinfold_common::program::workers::Worker;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::connector::StatusCursor;
use pinfold_proto::consensus::Cursor;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::storage::IndexedPin;
use pinfold_proto::storage::indexed_pin::Membership;
use pinfold_proto::types::PinInfo;
use pinfold_sqlite::lists::pieces;
use prost::Message as _;
use sqlx::query::Query;
use sqlx::sqlite::{Sqlite, SqliteArguments};
use sqlx::{AssertSqlSafe, Connection as _, Row as _, SqliteConnection};
use tokio::sync::{mpsc, watch};

use self::own_pins::OwnPins;
use super::{Failure, PinsetChange, Positions, Progress, Range, Request, Shared, Stage, Update, cid_in, decode};
use crate::index::entry;
use crate::index::query::{SortKeys, indexed_name, sort_keys, terms_of, terms_of_peer};

/// Maximum number of updates per transaction.
const MAX_UPDATES: usize = 64;
/// Time that a transaction waits for further updates after the first one. Most of them concern the same pins, because
/// all peers report a new pin at about the same time.
const COLLECTING_TIME: Duration = Duration::from_millis(20);
/// Number of rows that are read and changed at once.
const CHUNK: usize = 1_000;
/// Number of rows that can be read in the time it takes to write one change.
const ROWS_PER_CHANGE: usize = 8;
/// Maximum number of rows in memory.
const MAX_ROWS: usize = 4 * CHUNK;
/// Number of deleted pins that the index remembers. It forgets older ones every `PRUNE_INTERVAL` deletions.
const MAX_REMOVED: i64 = 100_000;
const PRUNE_INTERVAL: usize = 10_000;
/// Number of unused pages that stay in the file for new pins, and maximum number of pages to release at once.
const SPARE_PAGES: i64 = 1_000;
const MAX_RELEASED_PAGES: i64 = 8_000;
/// Each start begins a new range of numbers for changes. It is large enough for a trillion changes.
pub const CHANGES_PER_RUN_BITS: u32 = 40;
/// Maximum number of rows in the table `runs`.
const MAX_RUNS: i64 = 1_000;
/// Number of lower bits in a pin's ID. They distinguish pins that were changed in the same second.
const ID_BITS: u32 = 24;
/// Number of entries at which [`Writer::next_ids`] is emptied.
const MAX_KNOWN_SECONDS: usize = 4_096;
/// Higher than every CID.
const LAST_CID: [u8; 1] = [0xff];
const WRITING: &str = "write to the index";

/// Builds a statement for several rows. Call this with few different values of `rows`, so that prepared statements can
/// be reused.
pub fn statement(head: &str, row: &str, tail: &str, rows: usize) -> AssertSqlSafe<String> {
    AssertSqlSafe(format!("{head}{}{tail}", vec![row; rows].join(",")))
}

/// The IDs of pins that a user last changed in this second. Later pins have higher IDs.
pub fn id_range(seconds: i64) -> IdRange<i64> {
    let seconds = seconds.clamp(0, (i64::MAX >> ID_BITS) - 1);
    seconds << ID_BITS..(seconds + 1) << ID_BITS
}

/// An entry before and after an update.
#[derive(Default)]
struct Row {
    id: i64,
    before: Option<IndexedPin>,
    now: Option<IndexedPin>,
}

type BoundQuery<'q> = Query<'q, Sqlite, SqliteArguments>;

/// Rows by CID. They are boxed, because they are large, and the tree often moves its elements.
type Rows = BTreeMap<CidBytes, Box<Row>>;

/// A row of the table `pins`.
struct PinRow {
    id: i64,
    cid: CidBytes,
    /// The number of the last change.
    change: i64,
    /// The encoded entry.
    value: Vec<u8>,
    sort_keys: SortKeys,
}

/// Rows to delete and to insert in each table because entries have changed.
#[derive(Default)]
struct Changes {
    deleted_pins: Vec<i64>,
    deleted_names: Vec<i64>,
    deleted_terms: Vec<(i64, i64)>,
    pins: Vec<PinRow>,
    names: Vec<(i64, String)>,
    terms: Vec<(i64, i64)>,
    removed: Vec<(i64, Vec<u8>)>,
    own_pins: OwnPins,
}

pub struct Writer {
    connection: SqliteConnection,
    requests: mpsc::Receiver<Request>,
    shared: Arc<Shared>,
    peers: PeersHandle,
    /// Rows that the current transaction has read or changed, but not written yet.
    rows: Rows,
    /// Number of the last change.
    change: i64,
    /// Number of rows looked up for the current group of updates.
    rows_read: usize,
    /// The next free ID for each second.
    next_ids: HashMap<i64, i64>,
    removed_since_pruning: usize,
}

impl Writer {
    pub(super) async fn start(
        mut connection: SqliteConnection,
        requests: mpsc::Receiver<Request>,
        peers: PeersHandle,
        closing: Shutdown,
    ) -> Result<(Writer, Arc<Shared>), Failure> {
        let failed = Failure::of("open the index");
        begin_run(&mut connection).await.map_err(&failed)?;
        let sql = "SELECT name, run, forgotten, cursor, EXISTS (SELECT 1 FROM pins) FROM status";
        let status = sqlx::query(sql).fetch_one(&mut connection).await.map_err(&failed)?;
        let peer_rows = sqlx::query("SELECT peer, run, change FROM peers").fetch_all(&mut connection).await;
        let cursors = peer_rows.map_err(&failed)?.into_iter().map(|row| {
            let run = row.get::<i64, _>(1) as u64;
            let change = row.get::<i64, _>(2) as u64;
            (row.get::<Vec<u8>, _>(0).into(), StatusCursor { run, change })
        });
        let pinset = status.get::<Option<Vec<u8>>, _>(3).and_then(|bytes| Cursor::decode(bytes.as_slice()).ok());
        let has_pins = status.get::<i64, _>(4) != 0;
        let (positions, stage) = if has_pins {
            (Positions { pinset, peers: cursors.collect() }, Stage::Built)
        } else {
            // Without positions, all services send their complete lists.
            (Positions::default(), Stage::Building { pins: 0, written: None })
        };
        let log_index = positions.pinset.as_ref().map_or(0, |cursor| cursor.index);
        let change = status.get::<i64, _>(1) << CHANGES_PER_RUN_BITS;
        let shared = Arc::new(Shared {
            name: status.get::<i64, _>(0) as u32,
            change: watch::Sender::new(change),
            forgotten: AtomicI64::new(status.get(2)),
            positions: Mutex::new(positions),
            progress: watch::Sender::new(Progress { log_index, caught_up: false }),
            stage: watch::Sender::new(stage),
            wanted: watch::Sender::new(0),
            contacts: Mutex::default(),
            closing,
        });
        let writer = Writer {
            connection,
            requests,
            shared: shared.clone(),
            peers,
            rows: Rows::new(),
            change,
            rows_read: 0,
            next_ids: HashMap::new(),
            removed_since_pruning: PRUNE_INTERVAL,
        };
        Ok((writer, shared))
    }

    /// Builds the index if it has no pins yet, and then writes updates until a write fails. Dropping this future is
    /// safe: the database keeps only whole transactions, and an unfinished index is built again.
    pub async fn run(&mut self, worker: &Worker) -> Failure {
        match self.build(worker).await {
            Ok(()) => self.write_updates(worker).await,
            Err(failure) => failure,
        }
    }

    /// Writes updates until a write fails.
    pub(super) async fn write_updates(&mut self, worker: &Worker) -> Failure {
        let mut pace = Pace::default();
        let mut group = Vec::with_capacity(MAX_UPDATES);
        loop {
            // While this task waits, the senders of updates wait too, and merge their changes.
            pace.wait().await;
            // This returns at least one update, because the channel stays open while the caller has a handle.
            self.requests.recv_many(&mut group, MAX_UPDATES).await;
            tokio::time::sleep(COLLECTING_TIME).await;
            while group.len() < MAX_UPDATES
                && let Ok(request) = self.requests.try_recv()
            {
                group.push(request);
            }
            let mut run = worker.begin().await;
            self.rows_read = 0;
            let last_change = self.change;
            let mut callers = Vec::with_capacity(group.len());
            let mut updates = Vec::with_capacity(group.len());
            for Request { update, done } in group.drain(..) {
                callers.push(done);
                updates.push(update);
            }
            if let Err(failure) = self.write(updates).await {
                return failure;
            }
            // Unit tests must not wait for other tests that keep the processors busy.
            if !cfg!(test) {
                let changes = self.rows_read / ROWS_PER_CHANGE + (self.change - last_change) as usize;
                pace.record(changes.min(MAX_ROWS));
            }
            // Ignore the error: it means that the caller no longer waits.
            for done in callers {
                let _ = done.send(());
            }
            run.step((self.change - last_change).unsigned_abs()).await;
            run.finish(&Ok::<_, Failure>(()));
        }
    }

    pub async fn close(self) {
        if let Err(error) = self.connection.close().await {
            tracing::warn!(%error, "could not close the index");
        }
    }

    async fn write(&mut self, updates: Vec<Update>) -> Result<(), Failure> {
        let before = self.change;
        let mut positions = Positions::default();
        let mut left = Vec::new();
        self.execute("BEGIN IMMEDIATE").await?;
        for update in updates {
            record_position(&update, &mut positions, &mut left);
            self.apply(update).await?;
        }
        self.write_loaded().await?;
        self.store_positions(&positions, &left).await?;
        if self.removed_since_pruning >= PRUNE_INTERVAL {
            self.prune().await?;
            self.shrink().await?;
        }
        self.execute("COMMIT").await?;
        self.publish_positions(positions, &left);
        if self.change != before {
            self.shared.change.send_replace(self.change);
        }
        Ok(())
    }

    /// Publishes how far the index has followed its services. `left` contains the peers that have left the cluster.
    fn publish_positions(&self, positions: Positions, left: &[PeerBytes]) {
        let mut known = self.shared.positions.lock();
        known.peers.retain(|peer, _| !left.contains(peer));
        known.peers.extend(positions.peers);
        if let Some(cursor) = positions.pinset {
            if known.pinset.as_ref().is_some_and(|before| before.lineage != cursor.lineage) {
                // The log indexes start again after an import or a restore.
                self.shared.wanted.send_replace(0);
            }
            self.shared.progress.send_modify(|progress| progress.log_index = cursor.index);
            known.pinset = Some(cursor);
        }
        drop(known);
        self.shared.contacts.lock().retain(|peer, _| !left.contains(peer));
    }

    async fn execute(&mut self, sql: &'static str) -> Result<(), Failure> {
        sqlx::query(sql).execute(&mut self.connection).await.map(drop).map_err(Failure::of(WRITING))
    }

    async fn apply(&mut self, update: Update) -> Result<(), Failure> {
        match update {
            Update::Pinset { changes, .. } => self.change_pinset(changes).await,
            Update::WholePinset { pins, range, .. } => {
                let members = self.members();
                let pins = pins.into_iter().map(|pin| (pin.cid().clone(), pin)).collect();
                self.compare(range, pins, |before, _, pin| match (before, pin) {
                    (before, Some(pin)) => Some(entry::put(before, pin, &members)),
                    // A peer has reported this pin, but consensus-svc has not. Keep it, because it may be newer than
                    // this list.
                    (Some(before), None) if before.membership() == Membership::Unconfirmed => Some(before.clone()),
                    (before, None) => before.and_then(entry::remove),
                })
                .await
            }
            Update::Statuses { peer, infos, .. } => {
                for infos in chunks(infos) {
                    self.load(infos.iter().map(|info| info.cid())).await?;
                    for info in infos {
                        let cid = info.cid().clone();
                        let row = self.rows.entry(cid.clone()).or_default();
                        let current = row.now.take().or_else(|| row.before.as_ref().and_then(entry::deleted));
                        row.now = entry::report(current.as_ref(), &cid, &peer, Some(info));
                    }
                }
                Ok(())
            }
            Update::AllStatuses { peer, infos, range, .. } => {
                let infos = infos.into_iter().map(|info| (info.cid().clone(), info)).collect();
                let report = |before: Option<&IndexedPin>, cid: &CidBytes, info: Option<PinInfo>| {
                    entry::report(before, cid, &peer, info)
                };
                self.compare(range, infos, report).await
            }
            Update::PeerLeft { peer } => self.forget_peer(&peer).await,
            Update::Damaged(why) => Err(Failure::Damaged(why)),
        }
    }

    fn members(&self) -> Vec<PeerBytes> {
        self.peers.current().peerset.storing().map(|peer| peer.peer_id.into()).collect()
    }

    async fn change_pinset(&mut self, changes: Vec<PinsetChange>) -> Result<(), Failure> {
        let members = self.members();
        for changes in chunks(changes) {
            let cids = changes.iter().map(|change| match change {
                PinsetChange::Put(pin) => pin.cid(),
                PinsetChange::Removed { cid, .. } => cid,
            });
            self.load(cids).await?;
            for change in changes {
                let (cid, index) = match &change {
                    PinsetChange::Put(pin) => (pin.cid().clone(), pin.revision),
                    PinsetChange::Removed { cid, index } => (cid.clone(), *index),
                };
                let row = self.rows.entry(cid).or_default();
                // An index that was far behind first receives the latest version of a pin, and then some earlier
                // changes. Skip these, because they would tell clients that the pin was removed, although it exists.
                if row.now.as_ref().is_some_and(|entry| entry::is_newer(entry, index)) {
                    continue;
                }
                row.now = match change {
                    PinsetChange::Put(pin) => Some(entry::put(row.now.as_ref(), *pin, &members)),
                    PinsetChange::Removed { .. } => row.now.as_ref().and_then(entry::remove),
                };
            }
        }
        Ok(())
    }

    /// Replaces a range of the index: applies `change` to each entry in the range and to each CID in `given`.
    async fn compare<T>(
        &mut self,
        range: Range,
        mut given: HashMap<CidBytes, T>,
        change: impl Fn(Option<&IndexedPin>, &CidBytes, Option<T>) -> Option<IndexedPin>,
    ) -> Result<(), Failure> {
        self.write_loaded().await?;
        let last = if range.last.is_empty() { LAST_CID.to_vec() } else { range.last.into() };
        let mut after = range.after;
        loop {
            let sql = "SELECT id, cid, v FROM pins WHERE cid > ? AND cid <= ? ORDER BY cid LIMIT +?";
            let query = sqlx::query(sql).bind(after.as_slice()).bind(last.as_slice()).bind(CHUNK as i64);
            let found = query.fetch_all(&mut self.connection).await.map_err(Failure::of(WRITING))?;
            self.rows_read += found.len();
            let mut rows = Rows::new();
            for row in &found {
                let (cid, before): (CidBytes, IndexedPin) = (cid_in(row, 1), decode(row.get(2))?);
                let now = change(Some(&before), &cid, given.remove(&cid));
                after.clone_from(&cid);
                rows.insert(cid, Box::new(Row { id: row.get(0), before: Some(before), now }));
            }
            let is_end = found.len() < CHUNK;
            if is_end {
                for (cid, new) in given.drain() {
                    let now = change(None, &cid, Some(new));
                    rows.insert(cid, Box::new(Row { now, ..Row::default() }));
                }
            }
            self.write_rows(rows).await?;
            if is_end {
                return Ok(());
            }
            self.commit_part().await?;
        }
    }

    async fn forget_peer(&mut self, peer: &PeerBytes) -> Result<(), Failure> {
        self.write_loaded().await?;
        for term in terms_of_peer(peer) {
            loop {
                let sql = "SELECT p.id, p.cid, p.v FROM terms t JOIN pins p ON p.id = t.pin WHERE t.term = ? LIMIT +?";
                let found = sqlx::query(sql).bind(term).bind(CHUNK as i64).fetch_all(&mut self.connection).await;
                let mut rows = Rows::new();
                for row in found.map_err(Failure::of(WRITING))? {
                    let before = decode(row.get(2))?;
                    let now = entry::forget_peer(&before, peer);
                    rows.insert(cid_in(&row, 1), Box::new(Row { id: row.get(0), before: Some(before), now }));
                }
                if rows.is_empty() {
                    break;
                }
                if rows.values().all(|row| row.before == row.now) {
                    return Err(Failure::Damaged("the index lists pins for a peer that has no status".to_owned()));
                }
                self.write_rows(rows).await?;
                self.commit_part().await?;
            }
        }
        Ok(())
    }

    /// Commits a part of a long update, so that the WAL does not grow with the pinset. This is safe, because the new
    /// cursor is stored last: after a failure, the index receives the whole update again.
    async fn commit_part(&mut self) -> Result<(), Failure> {
        self.execute("COMMIT").await?;
        self.execute("BEGIN IMMEDIATE").await
    }

    /// Reads the entries of these CIDs into `rows`.
    async fn load(&mut self, cids: impl Iterator<Item = &CidBytes>) -> Result<(), Failure> {
        let cids: BTreeSet<&CidBytes> = cids.collect();
        if self.rows.len() + cids.len() > MAX_ROWS {
            self.write_loaded().await?;
        }
        let missing: Vec<&CidBytes> = cids.into_iter().filter(|cid| !self.rows.contains_key(*cid)).collect();
        self.rows_read += missing.len();
        for (_, piece) in pieces(&missing) {
            let sql = statement("SELECT id, cid, v FROM pins WHERE cid IN (", "?", ")", piece.len());
            let query = piece.iter().fold(sqlx::query(sql), |query, cid| query.bind(cid.as_slice()));
            for row in query.fetch_all(&mut self.connection).await.map_err(Failure::of(WRITING))? {
                let before: IndexedPin = decode(row.get(2))?;
                let row = (cid_in(&row, 1), Row { id: row.get(0), now: Some(before.clone()), before: Some(before) });
                self.rows.insert(row.0, Box::new(row.1));
            }
        }
        Ok(())
    }

    async fn write_loaded(&mut self) -> Result<(), Failure> {
        let rows = std::mem::take(&mut self.rows);
        self.write_rows(rows).await
    }

    /// Writes the entries that have changed.
    async fn write_rows(&mut self, rows: Rows) -> Result<(), Failure> {
        // Empty `next_ids` only here, before new IDs are assigned. Until the new IDs are in the database, nothing else
        // shows that they are taken.
        if self.next_ids.len() >= MAX_KNOWN_SECONDS {
            self.next_ids.clear();
        }
        // Within a second, new IDs follow the order of the log.
        let mut rows = Vec::from_iter(rows);
        rows.sort_by_key(|(_, row)| row.now.as_ref().and_then(|now| now.pin.as_ref()).map(|pin| pin.revision));

        let mut changes = Changes::default();
        for (cid, row) in rows {
            let Row { id, before, now } = *row;
            if before == now {
                continue;
            }
            for gone in changes.own_pins.record(&cid, before.as_ref(), now.as_ref()) {
                self.change += 1;
                changes.removed.push((self.change, gone.encode_to_vec()));
            }
            // Clients are not notified of the deletion of an entry that never belonged to a pin.
            let is_told =
                now.is_some() || before.as_ref().is_some_and(|pin| pin.membership() != Membership::Unconfirmed);
            self.change += i64::from(is_told);
            let now = now.map(|now| entry::numbered(now, self.change as u64));
            let is_moved = match (&before, &now) {
                (Some(before), Some(now)) => entry::changed_at(before) != entry::changed_at(now),
                (Some(_), None) | (None, _) => true,
            };
            let (old_name, old_terms) = match &before {
                Some(before) => (indexed_name(before), terms_of(before)),
                None => Default::default(),
            };
            let (name, terms) = match &now {
                Some(now) => (indexed_name(now), terms_of(now)),
                None => Default::default(),
            };
            let new_id = match &now {
                Some(now) if is_moved => self.new_id(entry::changed_at(now)).await?,
                Some(_) | None => id,
            };
            if is_moved && before.is_some() {
                changes.deleted_pins.push(id);
            }
            if !old_name.is_empty() && (is_moved || old_name != name) {
                changes.deleted_names.push(id);
            }
            if !name.is_empty() && (is_moved || old_name != name) {
                changes.names.push((new_id, name));
            }
            let is_kept = |term: i64, other: &BTreeSet<i64>| !is_moved && other.contains(&term);
            let dropped = old_terms.iter().copied().filter(|term| !is_kept(*term, &terms));
            changes.deleted_terms.extend(dropped.map(|term| (term, id)));
            let added = terms.iter().copied().filter(|term| !is_kept(*term, &old_terms));
            changes.terms.extend(added.map(|term| (term, new_id)));
            match (before, now) {
                (_, Some(now)) => changes.pins.push(PinRow {
                    id: new_id,
                    cid,
                    change: self.change,
                    value: now.encode_to_vec(),
                    sort_keys: sort_keys(&now),
                }),
                (Some(before), None) if is_told => {
                    let gone = entry::gone(&before, self.change as u64);
                    changes.removed.push((self.change, gone.encode_to_vec()));
                }
                (Some(_) | None, None) => {}
            }
        }
        self.write_changes(changes).await
    }

    async fn write_changes(&mut self, mut changes: Changes) -> Result<(), Failure> {
        self.removed_since_pruning += changes.removed.len();
        // Sort the rows, so that neighbouring ones share pages. The full-text index also requires this order.
        changes.pins.sort_unstable_by_key(|row| row.id);
        changes.names.sort_unstable();
        changes.terms.sort_unstable();
        self.run_each("DELETE FROM names WHERE rowid IN (", "?", ")", &changes.deleted_names, |query, id| {
            query.bind(*id)
        })
        .await?;
        let sql = "DELETE FROM terms WHERE (term, pin) IN (VALUES ";
        self.run_each(sql, "(?,?)", ")", &changes.deleted_terms, |query, (term, pin)| query.bind(*term).bind(*pin))
            .await?;
        self.run_each("DELETE FROM pins WHERE id IN (", "?", ")", &changes.deleted_pins, |query, id| query.bind(*id))
            .await?;
        let tail = " ON CONFLICT (id) DO UPDATE SET change = excluded.change, v = excluded.v, \
            size = excluded.size, owner = excluded.owner";
        self.run_each("INSERT INTO pins VALUES ", "(?,?,?,?,?,?)", tail, &changes.pins, |query, row| {
            query
                .bind(row.id)
                .bind(row.cid.as_slice())
                .bind(row.change)
                .bind(row.value.as_slice())
                .bind(row.sort_keys.size)
                .bind(row.sort_keys.owner.as_str())
        })
        .await?;
        self.run_each("INSERT INTO terms VALUES ", "(?,?)", "", &changes.terms, |query, (term, pin)| {
            query.bind(*term).bind(*pin)
        })
        .await?;
        self.run_each("INSERT INTO names (rowid, name) VALUES ", "(?,?)", "", &changes.names, |query, (id, name)| {
            query.bind(*id).bind(name.as_str())
        })
        .await?;
        self.write_own_pins(changes.own_pins).await?;
        self.run_each("INSERT INTO removed VALUES ", "(?,?)", "", &changes.removed, |query, (change, value)| {
            query.bind(*change).bind(value.as_slice())
        })
        .await
    }

    /// Runs a statement for a list of rows.
    async fn run_each<T>(
        &mut self,
        head: &str,
        row: &str,
        tail: &str,
        rows: &[T],
        bind: for<'q> fn(BoundQuery<'q>, &'q T) -> BoundQuery<'q>,
    ) -> Result<(), Failure> {
        for (_, piece) in pieces(rows) {
            let query = piece.iter().fold(sqlx::query(statement(head, row, tail, piece.len())), bind);
            query.execute(&mut self.connection).await.map_err(Failure::of(WRITING))?;
        }
        Ok(())
    }

    /// Returns a free ID. IDs begin with the time at which a user last changed the pin, so that searches return the
    /// newest pins first.
    async fn new_id(&mut self, seconds: i64) -> Result<i64, Failure> {
        let range = id_range(seconds);
        let next = match self.next_ids.get(&range.start) {
            Some(next) => *next,
            None => {
                let sql = "SELECT coalesce(max(id) + 1, ?1) FROM pins WHERE id >= ?1 AND id < ?2";
                let query = sqlx::query(sql).bind(range.start).bind(range.end).fetch_one(&mut self.connection);
                query.await.map_err(Failure::of(WRITING))?.get(0)
            }
        };
        self.next_ids.insert(range.start, next + 1);
        Ok(next)
    }

    async fn store_positions(&mut self, positions: &Positions, left: &[PeerBytes]) -> Result<(), Failure> {
        let failed = Failure::of(WRITING);
        if let Some(cursor) = &positions.pinset {
            let query = sqlx::query("UPDATE status SET cursor = ? WHERE id = 1").bind(cursor.encode_to_vec());
            query.execute(&mut self.connection).await.map_err(&failed)?;
        }
        for (peer, StatusCursor { run, change }) in &positions.peers {
            let sql = "INSERT INTO peers VALUES (?, ?, ?) \
                       ON CONFLICT (peer) DO UPDATE SET run = excluded.run, change = excluded.change";
            let query = sqlx::query(sql).bind(peer.as_slice()).bind(*run as i64).bind(*change as i64);
            query.execute(&mut self.connection).await.map_err(&failed)?;
        }
        for peer in left {
            let query = sqlx::query("DELETE FROM peers WHERE peer = ?").bind(peer.as_slice());
            query.execute(&mut self.connection).await.map_err(&failed)?;
        }
        Ok(())
    }

    /// Forgets the oldest deleted pins.
    async fn prune(&mut self) -> Result<(), Failure> {
        let failed = Failure::of(WRITING);
        self.removed_since_pruning = 0;
        let sql = "SELECT change FROM removed ORDER BY change DESC LIMIT 1 OFFSET ?";
        let row = sqlx::query(sql).bind(MAX_REMOVED).fetch_optional(&mut self.connection).await.map_err(&failed)?;
        let Some(last) = row.map(|row| row.get::<i64, _>(0)) else { return Ok(()) };
        // Publish the number before deleting the rows, so that readers notice that changes are missing.
        self.shared.forgotten.store(last, Ordering::Release);
        for sql in ["DELETE FROM removed WHERE change <= ?", "UPDATE status SET forgotten = ? WHERE id = 1"] {
            sqlx::query(sql).bind(last).execute(&mut self.connection).await.map_err(&failed)?;
        }
        Ok(())
    }

    /// Returns unused pages to the file system. Otherwise, the file would keep the largest size that it has ever had.
    async fn shrink(&mut self) -> Result<(), Failure> {
        let failed = Failure::of(WRITING);
        let unused = sqlx::query("PRAGMA freelist_count").fetch_one(&mut self.connection).await.map_err(&failed)?;
        let pages = (unused.get::<i64, _>(0) - SPARE_PAGES).min(MAX_RELEASED_PAGES);
        if pages > 0 {
            let sql = AssertSqlSafe(format!("PRAGMA incremental_vacuum({pages})"));
            sqlx::raw_sql(sql).execute(&mut self.connection).await.map_err(failed)?;
        }
        Ok(())
    }
}

/// Records the cursor of an update. If a peer has left the cluster, removes its cursor and adds the peer to `left`.
fn record_position(update: &Update, positions: &mut Positions, left: &mut Vec<PeerBytes>) {
    match update {
        Update::Pinset { cursor, .. } | Update::WholePinset { cursor, .. } => {
            positions.pinset = cursor.clone().or(positions.pinset.take());
        }
        Update::Statuses { peer, cursor, .. } | Update::AllStatuses { peer, cursor, .. } => {
            positions.peers.extend(cursor.map(|cursor| (peer.clone(), cursor)));
        }
        Update::PeerLeft { peer } => {
            positions.peers.remove(peer);
            left.push(peer.clone());
        }
        Update::Damaged(_) => {}
    }
}

/// Begins a new range of numbers for changes, and records the last number of the previous range. Both must survive a
/// power failure. Otherwise, a number could be used twice.
async fn begin_run(connection: &mut SqliteConnection) -> sqlx::Result<()> {
    const RECORD_LAST: &str = "INSERT INTO runs SELECT run, max(run << ?, (SELECT coalesce(max(change), 0) FROM pins), \
        (SELECT coalesce(max(change), 0) FROM removed)) FROM status";
    sqlx::query("PRAGMA synchronous = FULL").execute(&mut *connection).await?;
    let mut transaction = connection.begin().await?;
    sqlx::query(RECORD_LAST).bind(CHANGES_PER_RUN_BITS).execute(&mut *transaction).await?;
    let forget = "DELETE FROM runs WHERE run < (SELECT run FROM status) - ?";
    sqlx::query(forget).bind(MAX_RUNS).execute(&mut *transaction).await?;
    sqlx::query("UPDATE status SET run = run + 1 WHERE id = 1").execute(&mut *transaction).await?;
    transaction.commit().await?;
    sqlx::query("PRAGMA synchronous = NORMAL").execute(connection).await.map(drop)
}

/// Splits a list into parts of at most [`CHUNK`] elements.
fn chunks<T>(list: Vec<T>) -> impl Iterator<Item = Vec<T>> {
    let mut rest = list.into_iter();
    std::iter::from_fn(move || Some(rest.by_ref().take(CHUNK).collect::<Vec<T>>()).filter(|part| !part.is_empty()))
}
