//! The tables of the index, and how connections are opened.

use std::path::Path;
use std::time::Duration;

use pinfold_sqlite::{Durability, IN_HEADER, Schema, SchemaError};
use sqlx::sqlite::SqliteAutoVacuum;
use sqlx::{Connection as _, SqliteConnection, SqlitePool};

use super::Failure;

/// Version of the tables and of `IndexedPin`. An index with another version is rebuilt.
const SCHEMA: Schema = Schema { version: 5, version_query: IN_HEADER, tables: TABLES, steps: &[] };
/// Replaces the version while an index is being built.
const UNFINISHED: i64 = -1;

/// Maximum time that a search waits for a free database connection.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of database connections for searches.
const READERS: u32 = 4;
/// Size of the WAL in pages that triggers a checkpoint.
const CHECKPOINT_PAGES: &str = "8000";
/// Size to which the WAL is truncated after a checkpoint.
const MAX_IDLE_WAL_BYTES: &str = "67108864";
/// Size of the writer's page cache. It is small, because the kernel also caches the file.
const WRITER_CACHE_KIB: u32 = 4096;
/// Number of collected rows that are read ahead while the index is written.
const ROWS_AHEAD: usize = 1_000;

/// - `pins` is sorted by the time at which a user last changed the pin, see `Writer::new_id`. `change` is the number of
///   the last change, so that events can be read in order.
/// - `terms` finds pins by metadata and status, see `query`.
/// - `names` finds pins by parts of their names. It stores neither the names nor the positions of the parts.
/// - `own_pins` finds the pins of a user, in the orders that this user sees.
/// - `removed` contains the most recently deleted pins, and those that a user has left.
/// - `runs` contains, for each earlier run of the writer, the number of the last change that reached the disk.
const TABLES: &str = "
CREATE TABLE pins (
    id INTEGER PRIMARY KEY, cid BLOB NOT NULL, change INTEGER NOT NULL, v BLOB NOT NULL,
    size INTEGER NOT NULL, owner TEXT NOT NULL
) STRICT;
CREATE UNIQUE INDEX pins_by_cid ON pins (cid);
CREATE INDEX pins_by_change ON pins (change);
CREATE INDEX pins_by_size ON pins (size, id);
CREATE INDEX pins_by_owner ON pins (owner, id);
CREATE TABLE terms (term INTEGER NOT NULL, pin INTEGER NOT NULL, PRIMARY KEY (term, pin)) STRICT, WITHOUT ROWID;
CREATE VIRTUAL TABLE names USING fts5 (name, content = '', contentless_delete = 1, detail = none, tokenize = 'trigram');
CREATE TABLE own_pins (
    user TEXT NOT NULL, cid BLOB NOT NULL, time INTEGER NOT NULL, size INTEGER NOT NULL, PRIMARY KEY (user, cid)
) STRICT, WITHOUT ROWID;
CREATE INDEX own_pins_by_time ON own_pins (user, time, cid);
CREATE TABLE removed (change INTEGER PRIMARY KEY, v BLOB NOT NULL) STRICT;
CREATE TABLE runs (run INTEGER PRIMARY KEY, last INTEGER NOT NULL) STRICT;
CREATE TABLE peers (peer BLOB PRIMARY KEY, run INTEGER NOT NULL, change INTEGER NOT NULL) STRICT, WITHOUT ROWID;
CREATE TABLE status (
    id INTEGER PRIMARY KEY CHECK (id = 1),
    name INTEGER NOT NULL,
    run INTEGER NOT NULL,
    forgotten INTEGER NOT NULL,
    cursor BLOB
) STRICT;
INSERT INTO status VALUES (1, abs(random() % 4294967296), 0, 0, NULL);
PRAGMA user_version = 5;
";

/// Prepares an empty index for many pins, which are then inserted in the order of their IDs. Their terms and CIDs have
/// other orders, and inserting these directly would write most pages of the file again and again. So [`SORT_KEYS`] adds
/// them at the end. Until then, temporary tables hide `terms` and `own_pins`, and receive their new rows.
pub const START_BUILDING: &str = "
BEGIN IMMEDIATE;
PRAGMA user_version = -1;
DELETE FROM peers;
DROP INDEX pins_by_cid;
DROP INDEX pins_by_size;
DROP INDEX pins_by_owner;
DROP INDEX own_pins_by_time;
COMMIT;
CREATE TEMP TABLE terms (term INTEGER NOT NULL, pin INTEGER NOT NULL) STRICT;
CREATE TEMP TABLE own_pins (user TEXT NOT NULL, cid BLOB NOT NULL, time INTEGER NOT NULL, size INTEGER NOT NULL) STRICT;
";
/// Fills these tables in sorted order, and indexes the CIDs. Changing `temp_store` deletes the temporary tables with
/// their file.
pub const SORT_KEYS: &str = "
INSERT INTO main.terms SELECT term, pin FROM temp.terms ORDER BY term, pin;
INSERT INTO main.own_pins SELECT * FROM temp.own_pins ORDER BY user, cid;
PRAGMA temp_store = FILE;
CREATE INDEX own_pins_by_time ON own_pins (user, time, cid);
CREATE INDEX pins_by_size ON pins (size, id);
CREATE INDEX pins_by_owner ON pins (owner, id);
CREATE UNIQUE INDEX pins_by_cid ON pins (cid);
";
pub const FINISH_BUILDING: &str = "PRAGMA user_version = 5";

/// The lists from which an index is built: the pinset, and the statuses on each peer. `time` is when a user last
/// changed the pin. Statuses have no time, and their revision is 0.
const LISTS: &str = "
CREATE TABLE lists (
    source INTEGER NOT NULL,
    cid BLOB NOT NULL,
    revision INTEGER NOT NULL,
    time INTEGER,
    queued INTEGER NOT NULL,
    v BLOB NOT NULL,
    PRIMARY KEY (source, cid)
) STRICT, WITHOUT ROWID;
";

/// Opens the connection for writing, and creates the tables if the file is new.
pub async fn open(path: &Path) -> Result<SqliteConnection, Failure> {
    const OPENING: &str = "open the index";
    // SQLite sorts many rows in temporary files. Put these files beside the index, because by default, they could be on
    // a small disk or in memory. This setting applies to the whole process.
    let folder = path.parent().unwrap_or(path).display().to_string().replace('\'', "''");
    let options = pinfold_sqlite::writer(path, WRITER_CACHE_KIB, Durability::AtCheckpoint)
        .auto_vacuum(SqliteAutoVacuum::Incremental)
        .pragma("temp_store_directory", format!("'{folder}'"))
        .pragma("wal_autocheckpoint", CHECKPOINT_PAGES)
        .pragma("journal_size_limit", MAX_IDLE_WAL_BYTES);
    let mut connection = SqliteConnection::connect_with(&options).await.map_err(Failure::of(OPENING))?;
    match prepare(&mut connection).await {
        Ok(()) => Ok(connection),
        Err(failure) => {
            // Close the file, because the caller may delete it.
            connection.close().await.map_err(Failure::of(OPENING))?;
            Err(failure)
        }
    }
}

async fn prepare(connection: &mut SqliteConnection) -> Result<(), Failure> {
    match SCHEMA.prepare(connection).await {
        Ok(_) => Ok(()),
        Err(SchemaError::Sqlite(error)) => Err(Failure::of("create the index")(error)),
        Err(SchemaError::Unknown(UNFINISHED)) => Err(Failure::Damaged("the index was not built completely".to_owned())),
        Err(SchemaError::Unknown(found) | SchemaError::Newer { found, .. }) => {
            Err(Failure::Damaged(format!("the index has format {found}")))
        }
    }
}

/// Creates an anonymous file for the lists from which an index is built. The system deletes the file when the
/// connection is closed, even after a crash.
pub async fn create_lists() -> Result<SqliteConnection, Failure> {
    let failed = Failure::of("create a temporary file for the index");
    let options = pinfold_sqlite::scratch(Path::new(""), WRITER_CACHE_KIB).row_buffer_size(ROWS_AHEAD);
    let mut connection = SqliteConnection::connect_with(&options).await.map_err(&failed)?;
    sqlx::raw_sql(LISTS).execute(&mut connection).await.map_err(failed)?;
    Ok(connection)
}

/// Returns the connection pool for searches, which opens connections on demand.
pub fn readers(path: &Path) -> SqlitePool {
    pinfold_sqlite::pool(pinfold_sqlite::reader(path), READERS, ACQUIRE_TIMEOUT)
}
