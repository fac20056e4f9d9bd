//! The tables of the state, and how the writer loads and writes many rows at once.

use std::collections::HashMap;
use std::sync::Arc;

use pinfold_common::model::requests::Requests;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::{storage, types};
use pinfold_sqlite::{IN_HEADER, Schema, Step};
use prost::Message;
use sqlx::error::BoxDynError;
use sqlx::sqlite::{SqliteArguments, SqliteConnection, SqliteRow};
use sqlx::{Arguments as _, AssertSqlSafe, Row};

use super::Meta;
use super::object_tables::{ObjectStatements, create_pin_objects};
use crate::pinset::names::Names;
use crate::pinset::{KeyRange, PeerTable, View, versions};
use crate::store::checkpointer::Checkpointer;
use crate::store::checksum;
use crate::store::error::{Error, Result};
use crate::store::record::{LogId, Membership};
use crate::store::sqlite::{BatchStatement, MAX_ROWS, field};

pub const VERSION: i64 = 7;

macro_rules! create_removals {
    () => {
        "
    CREATE TABLE removed_requests (
        id INTEGER PRIMARY KEY,
        cid BLOB NOT NULL,
        owner TEXT NOT NULL,
        for_objects INTEGER NOT NULL,
        user TEXT NOT NULL,
        at_seconds INTEGER NOT NULL,
        purged_index INTEGER,
        v BLOB NOT NULL,
        sum INTEGER,
        UNIQUE (cid, owner, for_objects)
    );
    CREATE INDEX removed_requests_by_user ON removed_requests (user);
    CREATE INDEX removed_requests_purged ON removed_requests (purged_index) WHERE purged_index IS NOT NULL;
    PRAGMA user_version = 7;
    "
    };
}
macro_rules! create_whole_removals {
    () => {
        "
    CREATE TABLE removals (
        id INTEGER PRIMARY KEY,
        cid BLOB NOT NULL UNIQUE,
        at_seconds INTEGER NOT NULL,
        purged_index INTEGER,
        v BLOB NOT NULL,
        sum INTEGER
    );
    CREATE INDEX removals_purged ON removals (purged_index) WHERE purged_index IS NOT NULL;
    "
    };
}
macro_rules! create_tallies {
    () => {
        "
        CREATE TABLE tallies (name BLOB PRIMARY KEY, v BLOB NOT NULL, sum INTEGER) WITHOUT ROWID;
        CREATE INDEX pin_objects_by_cid_and_user ON pin_objects (cid, user);
    CREATE TABLE names (name TEXT PRIMARY KEY, v BLOB NOT NULL, sum INTEGER);
        PRAGMA user_version = 6;
        "
    };
}

/// The tables.
///
/// - `pins` is ordered by row ID, and has a separate index by CID. CIDs are random, so ordering the table by CID would
///   reduce the write rate by two thirds.
/// - `allocations` finds the pins of a peer, including those of which the peer is a former holder. `holders` maps each
///   peer to a short number.
/// - [`super::objects`] describes `pin_objects` and its indexes.
/// - [`super::removals`] describes `removed_requests`, and [`super::tallies`] `tallies`.
/// - Each row has a checksum of its contents. `pins_sum` is the sum of the checksums of all pins, so that missing rows
///   are detected.
pub const TABLES: &str = concat!(
    "
    CREATE TABLE status (
        id INTEGER PRIMARY KEY CHECK (id = 1),
        applied BLOB,
        membership BLOB,
        cluster_id BLOB NOT NULL,
        lineage INTEGER NOT NULL,
        pin_count INTEGER NOT NULL,
        pruned_minute INTEGER NOT NULL,
        peers_index INTEGER NOT NULL,
        pins_sum INTEGER NOT NULL,
        sum INTEGER,
        last_object INTEGER NOT NULL DEFAULT 0
    );
    INSERT INTO status VALUES (1, NULL, NULL, x'', 0, 0, 0, 0, 0, NULL, 0);
    CREATE TABLE pins (
        id INTEGER PRIMARY KEY,
        cid BLOB NOT NULL UNIQUE,
        kind INTEGER NOT NULL,
        expire_at INTEGER,
        v BLOB NOT NULL,
        sum INTEGER
    );
    CREATE INDEX pins_by_expiry ON pins (expire_at) WHERE expire_at IS NOT NULL;
    CREATE TABLE holders (slot INTEGER PRIMARY KEY, peer BLOB NOT NULL UNIQUE);
    CREATE TABLE allocations (
        leaving INTEGER NOT NULL,
        holder INTEGER NOT NULL,
        pin INTEGER NOT NULL,
        PRIMARY KEY (leaving, holder, pin)
    ) WITHOUT ROWID;
    CREATE TABLE peers (node_id INTEGER PRIMARY KEY, v BLOB NOT NULL, sum INTEGER);
    CREATE TABLE settings (name TEXT PRIMARY KEY, value TEXT NOT NULL, sum INTEGER) WITHOUT ROWID;
    CREATE TABLE keys (
        id INTEGER PRIMARY KEY,
        name BLOB NOT NULL UNIQUE,
        at_seconds INTEGER NOT NULL,
        v BLOB NOT NULL,
        sum INTEGER
    );
    CREATE INDEX keys_by_time ON keys (at_seconds);
    CREATE TABLE accounts (id INTEGER PRIMARY KEY CHECK (id = 1), v BLOB NOT NULL, sum INTEGER);
    ",
    create_pin_objects!(),
    create_tallies!(),
    create_removals!()
);

/// Migrates from format 1 to 2, which adds checksums. An existing row gets its checksum when it is next written.
const MIGRATE_FROM_1: &str = "
    ALTER TABLE status ADD COLUMN pins_sum INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE status ADD COLUMN sum INTEGER;
    ALTER TABLE pins ADD COLUMN sum INTEGER;
    ALTER TABLE peers ADD COLUMN sum INTEGER;
    ALTER TABLE settings ADD COLUMN sum INTEGER;
    ALTER TABLE keys ADD COLUMN sum INTEGER;
    PRAGMA user_version = 2;
";
/// Migrates from format 2 to 3, which adds users and tokens.
const MIGRATE_FROM_2: &str = "
    CREATE TABLE accounts (id INTEGER PRIMARY KEY CHECK (id = 1), v BLOB NOT NULL, sum INTEGER);
    PRAGMA user_version = 3;
";
/// Migrates from format 3 to 4, which adds pin objects. The status row gets a new checksum when it is next written.
const MIGRATE_FROM_3: &str = concat!(
    "
    ALTER TABLE status ADD COLUMN last_object INTEGER NOT NULL DEFAULT 0;
    UPDATE status SET sum = NULL;
    ",
    create_pin_objects!(),
    "
    PRAGMA user_version = 4;
"
);
/// Migrates from format 4 to 5, which remembers removed pins.
const MIGRATE_FROM_4: &str = concat!(create_whole_removals!(), "PRAGMA user_version = 5;");
/// Migrates from format 6 to 7, which charges, expires and remembers each request by itself. The rest needs the decoded
/// rows: see [`Rows::split_whole_removals`] and [`Rows::load_tallies`].
const MIGRATE_FROM_6: &str = concat!("DELETE FROM tallies;", create_removals!());
pub const SCHEMA: Schema = Schema {
    version: VERSION,
    version_query: IN_HEADER,
    tables: TABLES,
    steps: &[
        Step { from: 1, statements: MIGRATE_FROM_1 },
        Step { from: 2, statements: MIGRATE_FROM_2 },
        Step { from: 3, statements: MIGRATE_FROM_3 },
        Step { from: 4, statements: MIGRATE_FROM_4 },
        Step { from: 5, statements: create_tallies!() },
        Step { from: 6, statements: MIGRATE_FROM_6 },
    ],
};

/// Begins the names of the rows in `settings` that are [reservations](super::reservations).
pub const RESERVATION_PREFIX: &str = "reservation.";

const LOADING: &str = "load the state";
const WRITING: &str = "write the state";
const BEGIN: &str = "BEGIN IMMEDIATE";
/// Maximum number of rows in a small statement. Small statements are queued, and sent together with the next statement.
const MAX_SMALL_ROWS: usize = 8;
const MAX_PENDING_BYTES: usize = 1024;

/// A row of `allocations` without the pin: whether the peer is a former holder, and the peer's number in `holders`.
pub type Allocation = (bool, i64);

/// The row of a pin as it was before the batch.
pub struct ExistingRow {
    pub id: i64,
    pub pin: Arc<types::Pin>,
    pub allocations: Vec<Allocation>,
    /// 0 if the row has no checksum.
    pub sum: i64,
}

/// The row of a pin as it will be written.
pub struct PinRow {
    pub id: i64,
    pub pin: Arc<types::Pin>,
    pub bytes: Vec<u8>,
    pub sum: i64,
}

impl PinRow {
    pub fn new(id: i64, pin: Arc<types::Pin>) -> PinRow {
        let bytes = pin.encode_to_vec();
        let sum = checksum::of(&[&bytes]);
        PinRow { id, pin, bytes, sum }
    }
}

/// The statements of the writer. Large inserts use `OR FAIL`. This is faster, because SQLite does not prepare to undo a
/// single statement, and safe, because an error rolls back the whole transaction.
pub struct Statements {
    load_pins: BatchStatement,
    load_keys: BatchStatement,
    insert_pins: BatchStatement,
    update_pins: BatchStatement,
    delete_pins: BatchStatement,
    put_allocations: BatchStatement,
    delete_allocations: BatchStatement,
    put_keys: BatchStatement,
    delete_keys: BatchStatement,
    pub objects: ObjectStatements,
}

impl Statements {
    pub fn new() -> Statements {
        Statements {
            load_pins: BatchStatement::new("SELECT id, cid, v, sum FROM pins WHERE cid IN (", "?", ")"),
            load_keys: BatchStatement::new("SELECT name, v, sum FROM keys WHERE name IN (", "?", ")"),
            insert_pins: BatchStatement::new(
                "INSERT OR FAIL INTO pins (id, cid, kind, expire_at, v, sum) VALUES ",
                "(?,?,?,?,?,?)",
                "",
            ),
            update_pins: BatchStatement::new(
                "INSERT INTO pins (id, cid, kind, expire_at, v, sum) VALUES ",
                "(?,?,?,?,?,?)",
                " ON CONFLICT (id) DO UPDATE SET kind = excluded.kind, expire_at = excluded.expire_at, v = excluded.v, \
                 sum = excluded.sum",
            ),
            delete_pins: BatchStatement::new("DELETE FROM pins WHERE id IN (", "?", ")"),
            put_allocations: BatchStatement::new(
                "INSERT OR FAIL INTO allocations (leaving, holder, pin) VALUES ",
                "(?,?,?)",
                "",
            ),
            delete_allocations: BatchStatement::new(
                "DELETE FROM allocations WHERE (leaving, holder, pin) IN (VALUES ",
                "(?,?,?)",
                ")",
            ),
            put_keys: BatchStatement::new(
                "INSERT INTO keys (name, at_seconds, v, sum) VALUES ",
                "(?,?,?,?)",
                " ON CONFLICT (name) DO UPDATE SET at_seconds = excluded.at_seconds, v = excluded.v, sum = excluded.sum",
            ),
            delete_keys: BatchStatement::new("DELETE FROM keys WHERE name IN (", "?", ")"),
            objects: ObjectStatements::new(),
        }
    }
}

/// Whether writes are committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Each batch is committed.
    Commit,
    /// All batches share one transaction, which is rolled back at the end.
    DryRun,
}

/// Reads and writes the large tables through one connection.
pub struct Rows {
    pub connection: SqliteConnection,
    pub statements: Arc<Statements>,
    mode: Mode,
    /// The sum of the checksums of all pins, with overflow.
    pins_sum: i64,
    holder_numbers: HashMap<Vec<u8>, i64>,
    next_id: i64,
    pending: PendingStatements,
    /// Whether the tables of [`super::unpinned`] are known to exist.
    pub has_upload_tables: bool,
    checkpointer: Checkpointer,
}

/// The counters that [`Rows`] keeps in memory, as they were at the start of a transaction.
pub struct Counters {
    pins_sum: i64,
    holder_count: i64,
    next_id: i64,
}

/// Small statements that are sent to SQLite's thread in one call, because a call costs more than a small statement. A
/// large statement is joined only with the start and the end of its transaction. Otherwise, SQLite would have to
/// prepare too many different texts.
#[derive(Default)]
struct PendingStatements {
    sql: String,
    arguments: SqliteArguments,
    has_large: bool,
}

pub type Bound = std::result::Result<(), BoxDynError>;

impl Rows {
    /// Loads the data that is kept in memory: the number of each holder, and the next row ID.
    pub async fn open(
        mut connection: SqliteConnection,
        statements: Arc<Statements>,
        checkpointer: Checkpointer,
    ) -> Result<Rows> {
        let holder_numbers = holder_numbers(&mut connection).await?;
        let max = sqlx::query("SELECT coalesce(max(id), 0) FROM pins").fetch_one(&mut connection).await;
        let next_id = max.map_err(Error::sqlite(LOADING))?.get::<i64, _>(0) + 1;
        let row = sqlx::query("SELECT pins_sum FROM status").fetch_one(&mut connection).await;
        let pins_sum = row.map_err(Error::sqlite(LOADING))?.get(0);
        Ok(Rows {
            connection,
            statements,
            mode: Mode::Commit,
            pins_sum,
            holder_numbers,
            next_id,
            pending: PendingStatements::default(),
            has_upload_tables: false,
            checkpointer,
        })
    }

    /// Switches to a dry run. The caller must have begun the transaction.
    pub fn start_dry_run(&mut self) {
        self.mode = Mode::DryRun;
    }

    /// Rolls back a dry run.
    pub async fn end_dry_run(&mut self) -> Result<()> {
        match self.mode {
            Mode::Commit => Ok(()),
            Mode::DryRun => self.execute("ROLLBACK").await,
        }
    }

    pub fn mode(&self) -> Mode {
        self.mode
    }

    async fn execute(&mut self, sql: &'static str) -> Result<()> {
        sqlx::query(sql).execute(&mut self.connection).await.map_err(Error::sqlite(WRITING))?;
        Ok(())
    }

    /// Queues a statement of the current transaction. The commit sends it, if it was not sent earlier.
    pub async fn write(
        &mut self,
        sql: &str,
        rows: usize,
        bind: impl FnOnce(&mut SqliteArguments) -> Bound,
    ) -> Result<()> {
        let is_first = self.pending.sql.is_empty() || self.pending.sql == BEGIN;
        if self.pending.has_large || rows > MAX_SMALL_ROWS && !is_first {
            self.flush().await?;
        }
        self.push(sql, rows, bind)
    }

    pub async fn flush_if_long(&mut self) -> Result<()> {
        if self.pending.sql.len() < MAX_PENDING_BYTES {
            return Ok(());
        }
        self.flush().await
    }

    /// Appends a statement to the queued ones.
    fn push(&mut self, sql: &str, rows: usize, bind: impl FnOnce(&mut SqliteArguments) -> Bound) -> Result<()> {
        self.checkpointer.wrote(rows, 0);
        self.pending.has_large |= rows > MAX_SMALL_ROWS;
        if !self.pending.sql.is_empty() {
            self.pending.sql.push(';');
        }
        self.pending.sql.push_str(sql);
        bind(&mut self.pending.arguments).map_err(sqlx::Error::Encode).map_err(Error::sqlite(WRITING))
    }

    /// Waits until background checkpoints and syncs have ended.
    pub async fn wait_idle(&mut self) -> Result<()> {
        self.checkpointer.wait_idle().await
    }

    /// Makes a checkpoint if necessary. Must be called between transactions. Does nothing in a dry run.
    pub async fn checkpoint_if_needed(&mut self) -> Result<()> {
        match self.mode {
            Mode::Commit => self.checkpointer.run_if_needed(&mut self.connection).await,
            Mode::DryRun => Ok(()),
        }
    }

    pub async fn flush(&mut self) -> Result<()> {
        let PendingStatements { sql, arguments, .. } = std::mem::take(&mut self.pending);
        if sql.is_empty() {
            return Ok(());
        }
        let query = sqlx::query_with(AssertSqlSafe(sql), arguments);
        query.execute(&mut self.connection).await.map_err(Error::sqlite(WRITING))?;
        Ok(())
    }

    /// Returns the counters in memory, so that they can be restored if the transaction fails.
    pub fn save_counters(&self) -> Counters {
        Counters { pins_sum: self.pins_sum, holder_count: self.holder_numbers.len() as i64, next_id: self.next_id }
    }

    /// Rolls back the transaction.
    pub async fn roll_back(&mut self) -> Result<()> {
        self.pending = PendingStatements::default();
        self.execute("ROLLBACK").await
    }

    /// Restores the counters in memory after the transaction was rolled back.
    pub fn restore_counters(&mut self, saved: Counters) {
        self.pending = PendingStatements::default();
        self.pins_sum = saved.pins_sum;
        self.holder_numbers.retain(|_, number| *number < saved.holder_count);
        self.next_id = saved.next_id;
    }

    pub fn next_id(&mut self) -> i64 {
        self.next_id += 1;
        self.next_id - 1
    }

    /// Loads the pins with these CIDs into the view. If a CID is not pinned, the view gets `None` for it.
    pub async fn load_pins(
        &mut self,
        view: &mut View,
        loaded: &mut HashMap<CidBytes, ExistingRow>,
        cids: Vec<CidBytes>,
    ) -> Result<()> {
        for chunk in cids.chunks(MAX_ROWS) {
            let mut query = sqlx::query(self.statements.load_pins.rows(chunk.len()));
            for cid in chunk {
                query = query.bind(cid.as_slice());
            }
            for row in query.fetch_all(&mut self.connection).await.map_err(Error::sqlite(LOADING))? {
                let pin = Arc::new(pin_in(&row)?);
                let allocations = self.known_allocations(&pin)?;
                let cid = CidBytes::from(field::<Vec<u8>>(&row, 1)?);
                let sum = field::<Option<i64>>(&row, 3)?.unwrap_or(0);
                loaded.insert(cid.clone(), ExistingRow { id: field(&row, 0)?, pin: pin.clone(), allocations, sum });
                view.pins.insert(cid, Some(pin));
            }
        }
        for cid in cids {
            view.pins.entry(cid).or_insert(None);
        }
        Ok(())
    }

    pub async fn load_keys(&mut self, view: &mut View, keys: Vec<Vec<u8>>) -> Result<()> {
        for chunk in keys.chunks(MAX_ROWS) {
            let mut query = sqlx::query(self.statements.load_keys.rows(chunk.len()));
            for key in chunk {
                query = query.bind(key.as_slice());
            }
            for row in query.fetch_all(&mut self.connection).await.map_err(Error::sqlite(LOADING))? {
                let stored = outcome_in(&row)?;
                view.keys.insert(field(&row, 0)?, Some(stored));
            }
        }
        for key in keys {
            view.keys.entry(key).or_insert(None);
        }
        Ok(())
    }

    fn known_allocations(&self, pin: &types::Pin) -> Result<Vec<Allocation>> {
        let number = |peer: &Vec<u8>| {
            self.holder_numbers
                .get(peer)
                .copied()
                .ok_or_else(|| Error::damaged("state: a holder of a pin is not in the holders table"))
        };
        let allocated = pin.allocations.iter().map(|peer| Ok((false, number(peer)?)));
        let leaving = pin.leaving.iter().map(|peer| Ok((true, number(peer)?)));
        allocated.chain(leaving).collect()
    }

    /// Like [`Rows::known_allocations`], but assigns a number to each new peer.
    pub async fn allocations(&mut self, pin: &types::Pin) -> Result<Vec<Allocation>> {
        for peer in pin.allocations.iter().chain(&pin.leaving) {
            if self.holder_numbers.contains_key(peer) {
                continue;
            }
            let number = self.holder_numbers.len() as i64;
            let sql = "INSERT INTO holders (slot, peer) VALUES (?, ?)";
            self.write(sql, 1, |arguments| {
                arguments.add(number)?;
                arguments.add(peer.as_slice())
            })
            .await?;
            self.holder_numbers.insert(peer.clone(), number);
        }
        self.known_allocations(pin)
    }

    /// Inserts new pins. Fails if one of the CIDs already exists (see [`Error::is_unique_violation`]).
    pub async fn insert_pins(&mut self, pins: &[PinRow]) -> Result<()> {
        let statements = self.statements.clone();
        self.put_pins(&statements.insert_pins, pins).await
    }

    /// Overwrites existing pins.
    pub async fn update_pins(&mut self, pins: &[PinRow]) -> Result<()> {
        let statements = self.statements.clone();
        self.put_pins(&statements.update_pins, pins).await
    }

    async fn put_pins(&mut self, statement: &BatchStatement, pins: &[PinRow]) -> Result<()> {
        for chunk in pins.chunks(MAX_ROWS) {
            self.pins_sum = chunk.iter().fold(self.pins_sum, |sum, put| sum.wrapping_add(put.sum));
            self.write(statement.text(chunk.len()), chunk.len(), |arguments| {
                for PinRow { id, pin, bytes, sum } in chunk {
                    arguments.add(*id)?;
                    arguments.add(pin.cid.as_slice())?;
                    arguments.add(pin.r#type)?;
                    arguments.add(expire_at(pin))?;
                    arguments.add(bytes.as_slice())?;
                    arguments.add(*sum)?;
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Subtracts the checksum of a replaced or deleted row from the sum of all checksums.
    pub fn subtract_checksum(&mut self, row: &ExistingRow) {
        self.pins_sum = self.pins_sum.wrapping_sub(row.sum);
    }

    pub async fn delete_pins(&mut self, ids: &[i64]) -> Result<()> {
        let statements = self.statements.clone();
        for chunk in ids.chunks(MAX_ROWS) {
            self.write(statements.delete_pins.text(chunk.len()), chunk.len(), |arguments| {
                chunk.iter().try_for_each(|id| arguments.add(*id))
            })
            .await?;
        }
        Ok(())
    }

    pub async fn put_allocations(&mut self, rows: &[(Allocation, i64)]) -> Result<()> {
        let statements = self.statements.clone();
        self.change_allocations(&statements.put_allocations, rows).await
    }

    pub async fn delete_allocations(&mut self, rows: &[(Allocation, i64)]) -> Result<()> {
        let statements = self.statements.clone();
        self.change_allocations(&statements.delete_allocations, rows).await
    }

    async fn change_allocations(&mut self, statement: &BatchStatement, rows: &[(Allocation, i64)]) -> Result<()> {
        for chunk in rows.chunks(MAX_ROWS) {
            self.write(statement.text(chunk.len()), chunk.len(), |arguments| {
                for ((leaving, holder), pin) in chunk {
                    arguments.add(i64::from(*leaving))?;
                    arguments.add(*holder)?;
                    arguments.add(*pin)?;
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    pub async fn prune_keys(&mut self, range: KeyRange) -> Result<()> {
        self.write("DELETE FROM keys WHERE at_seconds < ? OR at_seconds > ?", 1, |arguments| {
            arguments.add(range.from_seconds)?;
            arguments.add(range.to_seconds)
        })
        .await
    }

    pub async fn put_keys(&mut self, keys: &[(&Vec<u8>, &storage::StoredOutcome)]) -> Result<()> {
        let statements = self.statements.clone();
        for chunk in keys.chunks(MAX_ROWS) {
            self.write(statements.put_keys.text(chunk.len()), chunk.len(), |arguments| {
                for (key, stored) in chunk {
                    let bytes = stored.encode_to_vec();
                    let sum = checksum::of(&[&bytes]);
                    arguments.add(key.as_slice())?;
                    arguments.add(stored.at_seconds)?;
                    arguments.add(bytes)?;
                    arguments.add(sum)?;
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    pub async fn delete_keys(&mut self, keys: &[&Vec<u8>]) -> Result<()> {
        let statements = self.statements.clone();
        for chunk in keys.chunks(MAX_ROWS) {
            self.write(statements.delete_keys.text(chunk.len()), chunk.len(), |arguments| {
                chunk.iter().try_for_each(|key| arguments.add(key.as_slice()))
            })
            .await?;
        }
        Ok(())
    }

    pub async fn put_peer(&mut self, row: &types::Peer) -> Result<()> {
        let sql = "INSERT INTO peers (node_id, v, sum) VALUES (?, ?, ?) \
                   ON CONFLICT (node_id) DO UPDATE SET v = excluded.v, sum = excluded.sum";
        let bytes = row.encode_to_vec();
        let sum = checksum::of(&[&bytes]);
        self.write(sql, 1, |arguments| {
            // SQLite stores signed integers, so the node IDs of joined peers become negative: their highest bit is set.
            arguments.add(row.node_id as i64)?;
            arguments.add(bytes)?;
            arguments.add(sum)
        })
        .await
    }

    pub async fn put_setting(&mut self, name: &str, value: Option<&str>) -> Result<()> {
        match value {
            Some(value) => {
                let sql = "INSERT INTO settings (name, value, sum) VALUES (?, ?, ?) \
                           ON CONFLICT (name) DO UPDATE SET value = excluded.value, sum = excluded.sum";
                let sum = checksum::of(&[name.as_bytes(), value.as_bytes()]);
                self.write(sql, 1, |arguments| {
                    arguments.add(name)?;
                    arguments.add(value)?;
                    arguments.add(sum)
                })
                .await
            }
            None => self.write("DELETE FROM settings WHERE name = ?", 1, |arguments| arguments.add(name)).await,
        }
    }

    /// Stores all users and tokens in one row, because they are few and always read together.
    pub async fn put_accounts(&mut self, accounts: &types::Accounts) -> Result<()> {
        let sql = "INSERT INTO accounts (id, v, sum) VALUES (1, ?, ?) \
                   ON CONFLICT (id) DO UPDATE SET v = excluded.v, sum = excluded.sum";
        let bytes = accounts.encode_to_vec();
        let sum = checksum::of(&[&bytes]);
        self.write(sql, 1, |arguments| {
            arguments.add(bytes)?;
            arguments.add(sum)
        })
        .await
    }

    /// Begins the transaction.
    pub async fn begin(&mut self) -> Result<()> {
        match self.mode {
            Mode::Commit => self.write(BEGIN, 0, |_| Ok(())).await,
            Mode::DryRun => Ok(()),
        }
    }

    /// Writes the status row and commits. Both go to SQLite in one call, because every batch needs both.
    pub async fn commit(&mut self, meta: &Meta, view: &View) -> Result<()> {
        let sql = "UPDATE status SET applied = ?, membership = ?, cluster_id = ?, lineage = ?, pin_count = ?, \
                   pruned_minute = ?, peers_index = ?, pins_sum = ?, last_object = ?, sum = ? WHERE id = 1";
        let applied = meta.applied.map(LogId::to_proto);
        let applied = applied.map(|storage::LogId { leader, index }| {
            storage::Applied { leader, index, unlogged: meta.unlogged }.encode_to_vec()
        });
        let stored = storage::StoredMembership {
            log_id: meta.membership.log_id.map(LogId::to_proto),
            membership: Some(meta.membership.membership.as_ref().clone()),
        };
        let membership = stored.encode_to_vec();
        let numbers = [
            view.lineage as i64,
            view.pin_count as i64,
            view.pruned_minute,
            view.peers.index as i64,
            self.pins_sum,
            view.last_object,
        ];
        let sum = status_sum(applied.as_deref().unwrap_or_default(), &membership, &view.cluster_id, &numbers);
        self.push(sql, 1, |arguments| {
            arguments.add(applied)?;
            arguments.add(membership)?;
            arguments.add(view.cluster_id.as_slice())?;
            numbers.iter().try_for_each(|number| arguments.add(*number))?;
            arguments.add(sum)
        })?;
        match self.mode {
            Mode::Commit => self.push("COMMIT", 0, |_| Ok(()))?,
            Mode::DryRun => {}
        }
        self.flush().await
    }
}

/// Returns a map from peer IDs to their numbers in `holders`.
pub async fn holder_numbers(connection: &mut SqliteConnection) -> Result<HashMap<Vec<u8>, i64>> {
    let rows = sqlx::query("SELECT slot, peer FROM holders").fetch_all(connection).await;
    rows.map_err(Error::sqlite(LOADING))?.iter().map(|row| Ok((field(row, 1)?, field(row, 0)?))).collect()
}

fn status_sum(applied: &[u8], membership: &[u8], cluster_id: &[u8], numbers: &[i64; 6]) -> i64 {
    let numbers: Vec<u8> = numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
    checksum::of(&[applied, membership, cluster_id, &numbers])
}

/// Returns the time at which the next request of a pin expires, or `None` if none does.
pub fn expire_at(pin: &types::Pin) -> Option<i64> {
    if pin.owner_options.is_empty() { last_expiry(pin) } else { Requests::without_labels(pin).first_expiry() }
}

/// What the column `expire_at` contains up to format 6.
pub fn last_expiry(pin: &types::Pin) -> Option<i64> {
    pin.options.as_ref().map(|options| options.expire_at_seconds).filter(|at| *at != 0)
}

/// Loads the last applied entry and everything that stays in memory: the peerset, the settings, the accounts and the
/// counters.
pub async fn load_status(connection: &mut SqliteConnection) -> Result<(View, Meta)> {
    let sql = "SELECT applied, membership, cluster_id, lineage, pin_count, pruned_minute, peers_index, pins_sum, \
               last_object, sum FROM status";
    let row = sqlx::query(sql).fetch_one(&mut *connection).await.map_err(Error::sqlite(LOADING))?;
    let (applied, membership): (Option<&[u8]>, Option<&[u8]>) = (field(&row, 0)?, field(&row, 1)?);
    if let Some(sum) = field::<Option<i64>>(&row, 9)? {
        let numbers =
            [field(&row, 3)?, field(&row, 4)?, field(&row, 5)?, field(&row, 6)?, field(&row, 7)?, field(&row, 8)?];
        let applied = applied.unwrap_or_default();
        let membership = membership.unwrap_or_default();
        if status_sum(applied, membership, field(&row, 2)?, &numbers) != sum {
            return Err(Error::damaged("the status row of the state is damaged: its checksum does not match"));
        }
    }
    let applied = applied.map(|bytes| decode::<storage::Applied>(bytes, "the applied index")).transpose()?;
    let membership = membership.map(|bytes| decode::<storage::StoredMembership>(bytes, "a membership")).transpose()?;
    let mut view = View {
        cluster_id: field(&row, 2)?,
        lineage: field::<i64>(&row, 3)? as u64,
        pin_count: field::<i64>(&row, 4)? as u64,
        pruned_minute: field(&row, 5)?,
        last_object: field(&row, 8)?,
        peers: PeerTable { index: field::<i64>(&row, 6)? as u64, ..PeerTable::default() },
        ..View::default()
    };
    let peers = sqlx::query("SELECT v, sum FROM peers").fetch_all(&mut *connection).await;
    for row in peers.map_err(Error::sqlite(LOADING))? {
        let peer: types::Peer = decode(value(&row, "a peer")?, "a peer")?;
        view.peers.rows.insert(peer.node_id, peer);
    }
    // This leaves out the rows of `super::links`.
    let sql = "SELECT name, value, sum FROM settings WHERE name NOT GLOB 'link.[0-9]*'";
    let settings = sqlx::query(sql).fetch_all(&mut *connection).await;
    for row in settings.map_err(Error::sqlite(LOADING))? {
        let (name, value): (String, String) = (field(&row, 0)?, field(&row, 1)?);
        checksum::check(&[name.as_bytes(), value.as_bytes()], field(&row, 2)?, "a setting")?;
        if name.starts_with(RESERVATION_PREFIX) {
            let bytes = hex::decode(value).map_err(|error| Error::damaged(format!("state: decode {name}: {error}")))?;
            let reservation: types::Reservation = decode(&bytes, "a reservation")?;
            Arc::make_mut(&mut view.reservations).insert(reservation.id, Arc::new(reservation));
        } else {
            view.settings.insert(name, value);
        }
    }
    versions::check_settings(&view.settings).map_err(Error::Newer)?;
    view.accounts = Arc::new(load_accounts(connection).await?);
    view.names = Arc::new(load_names(connection).await?);
    let membership = membership.map_or_else(Membership::default, |stored| Membership {
        log_id: stored.log_id.as_ref().map(LogId::from_proto),
        membership: Arc::new(stored.membership.unwrap_or_default()),
    });
    let unlogged = applied.as_ref().map_or(0, |applied| applied.unlogged);
    let applied =
        applied.map(|storage::Applied { leader, index, .. }| LogId::from_proto(&storage::LogId { leader, index }));
    Ok((view, Meta { applied, unlogged, membership }))
}

pub async fn load_names(connection: &mut SqliteConnection) -> Result<Names> {
    let rows = sqlx::query("SELECT v, sum FROM names").fetch_all(connection).await.map_err(Error::sqlite(LOADING))?;
    let entry = |row| {
        let name: types::Name = decode(value(row, "a name")?, "a name")?;
        Ok((name.name.clone(), Arc::new(name)))
    };
    rows.iter().map(entry).collect()
}

pub async fn load_accounts(connection: &mut SqliteConnection) -> Result<types::Accounts> {
    let what = "the accounts";
    let row = sqlx::query("SELECT v, sum FROM accounts").fetch_optional(connection).await;
    match row.map_err(Error::sqlite(LOADING))? {
        Some(row) => decode(value(&row, what)?, what),
        None => Ok(types::Accounts::default()),
    }
}

/// Returns the value of a row after verifying its checksum. The query must select the value as `v`, and its checksum as
/// `sum`.
pub fn value<'r>(row: &'r SqliteRow, what: &str) -> Result<&'r [u8]> {
    let bytes = field(row, "v")?;
    checksum::check(&[bytes], field(row, "sum")?, what)?;
    Ok(bytes)
}

pub fn pin_in(row: &SqliteRow) -> Result<types::Pin> {
    decode_pin(value(row, "a pin")?)
}

pub fn outcome_in(row: &SqliteRow) -> Result<storage::StoredOutcome> {
    let what = "an outcome";
    decode(value(row, what)?, what)
}

pub fn decode_pin(bytes: &[u8]) -> Result<types::Pin> {
    decode(bytes, "a pin")
}

pub fn decode<M: Message + Default>(bytes: &[u8], what: &str) -> Result<M> {
    M::decode(bytes).map_err(|error| Error::damaged(format!("state: decode {what}: {error}")))
}
