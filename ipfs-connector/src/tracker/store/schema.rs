//! The schema of the database, its migrations, and how connections are opened.

use std::path::Path;
use std::time::Duration;

use pinfold_common::model::status::TrackerStatus;
use pinfold_common::{Code, Error};
use pinfold_proto::consensus::Cursor;
use pinfold_sqlite::{Durability, IN_HEADER, Prepared, Schema, SchemaError, Step};
use prost::Message as _;
use sqlx::{Connection as _, Row as _, SqliteConnection, SqlitePool};

use super::{Counts, store_error};
use crate::error::{ConnectorError, Result};

const SCHEMA: Schema = Schema {
    version: 6,
    version_query: IN_HEADER,
    tables: TABLES,
    steps: &[
        Step { from: 1, statements: FROM_1 },
        Step { from: 2, statements: FROM_2 },
        Step { from: 3, statements: FROM_3_OR_4 },
        Step { from: 4, statements: FROM_3_OR_4 },
        Step { from: 5, statements: FROM_5 },
    ],
};
/// Maximum time that a query waits for a free connection.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(30);
/// Size of the WAL, in pages, that triggers a checkpoint. A large WAL saves work, because a checkpoint copies a page
/// only once, however often it has changed.
const CHECKPOINT_PAGES: &str = "8000";
/// Size of the writer's page cache. The cache is small, because the kernel caches the file too.
const WRITER_CACHE_KIB: u32 = 4096;
/// Maximum number of rows that a query reads in advance.
const ROW_BUFFER: usize = 256;

/// The column `next_try` is set only while an operation is scheduled. This keeps the index `items_planned` small. The
/// primary key is not the CID, so that new rows are appended to the file. The column `class` stores an `Assignment`,
/// and `lane` stores a `PriorityClass`.
///
/// The index `items_in_error` contains the rows that a manual retry may change: failed operations (status mask
/// 4108), and failed unpins of content that has moved to other peers (mask 2304). It uses masks instead of `IN`,
/// because SQLite would build a temporary table for the list each time it writes a row.
const TABLES: &str = "
CREATE TABLE items (
    id INTEGER PRIMARY KEY,
    cid BLOB NOT NULL UNIQUE,
    revision INTEGER NOT NULL,
    class INTEGER NOT NULL,
    status INTEGER NOT NULL,
    todo INTEGER NOT NULL,
    ownership INTEGER NOT NULL,
    hold INTEGER NOT NULL,
    direct INTEGER NOT NULL,
    lane INTEGER NOT NULL,
    next_try INTEGER,
    attempts INTEGER NOT NULL,
    reason INTEGER NOT NULL,
    error TEXT NOT NULL,
    changed INTEGER NOT NULL,
    pin BLOB NOT NULL,
    blocks INTEGER NOT NULL DEFAULT 0,
    bytes INTEGER NOT NULL DEFAULT 0,
    last_block INTEGER
) STRICT;
CREATE INDEX items_planned ON items (lane, next_try) WHERE next_try IS NOT NULL;
CREATE INDEX items_in_error ON items (cid)
    WHERE status & 4108 <> 0 OR (status & 2304 <> 0 AND error <> '' AND hold = 0);
CREATE INDEX items_held ON items (hold, cid) WHERE hold > 0;
CREATE TABLE meta (key TEXT PRIMARY KEY, value BLOB NOT NULL) STRICT, WITHOUT ROWID;
CREATE TABLE exposures (id INTEGER PRIMARY KEY AUTOINCREMENT, cid BLOB NOT NULL UNIQUE, exposure INTEGER NOT NULL) STRICT;
PRAGMA user_version = 6;
";

/// Migration from version 1: stores the progress of attempts, and sorts the unpin operations on hold by CID.
const FROM_1: &str = "
DROP INDEX items_held;
CREATE INDEX items_held ON items (hold, cid) WHERE hold > 0;
ALTER TABLE items ADD COLUMN blocks INTEGER NOT NULL DEFAULT 0;
ALTER TABLE items ADD COLUMN bytes INTEGER NOT NULL DEFAULT 0;
ALTER TABLE items ADD COLUMN last_block INTEGER;
PRAGMA user_version = 2;
";

/// Migration from version 2: failed pins get their own priority class. Only scheduled rows are updated, because an
/// index finds them quickly. The others are updated when they are scheduled again.
const FROM_2: &str = "
UPDATE items SET lane = 4 WHERE lane = 0 AND next_try IS NOT NULL AND attempts > 0;
PRAGMA user_version = 3;
";

/// Migration from version 3 or 4, in which the index of failed rows has another condition.
const FROM_3_OR_4: &str = "
DROP INDEX items_in_error;
CREATE INDEX items_in_error ON items (cid)
    WHERE status & 4108 <> 0 OR (status & 2304 <> 0 AND error <> '' AND hold = 0);
PRAGMA user_version = 5;
";

const FROM_5: &str = "
CREATE TABLE exposures (id INTEGER PRIMARY KEY AUTOINCREMENT, cid BLOB NOT NULL UNIQUE, exposure INTEGER NOT NULL) STRICT;
PRAGMA user_version = 6;
";

pub(super) const CURSOR_KEY: &str = "cursor";
pub(super) const REBUILT_KEY: &str = "rebuilt_index";
/// Key for the peer ID of the IPFS node whose pins the table describes.
pub(super) const NODE_KEY: &str = "node";

/// The state found when the database was opened.
pub(super) struct Opened {
    pub cursor: Option<Cursor>,
    pub rebuilt_index: u64,
    pub node: Option<Vec<u8>>,
    pub counts: Counts,
}

/// Opens the writer's connection.
pub(super) async fn connect(path: &Path) -> Result<SqliteConnection> {
    let options = pinfold_sqlite::writer(path, WRITER_CACHE_KIB, Durability::AtCheckpoint)
        .row_buffer_size(ROW_BUFFER)
        .pragma("wal_autocheckpoint", CHECKPOINT_PAGES);
    SqliteConnection::connect_with(&options).await.map_err(store_error("open tracker.db"))
}

pub(super) fn readers(path: &Path, count: u32) -> SqlitePool {
    pinfold_sqlite::pool(pinfold_sqlite::reader(path).row_buffer_size(ROW_BUFFER), count, ACQUIRE_TIMEOUT)
}

/// Creates or migrates the tables, and reads the stored state.
pub(super) async fn prepare(connection: &mut SqliteConnection) -> Result<Opened> {
    match SCHEMA.prepare(connection).await {
        // If this database replaces a lost one, this peer may have created any of the pins that the node already has.
        Ok(Prepared::Created) => set_meta(connection, REBUILT_KEY, &i64::MAX.to_be_bytes()).await?,
        Ok(Prepared::Migrated | Prepared::Current) => {}
        Err(error @ SchemaError::Newer { .. }) => {
            let advice = "install that version again, or delete the folder tracker/ so that this one rebuilds it";
            return Err(Error::new(Code::Incompatible, format!("tracker/tracker.db {error}; {advice}")).into());
        }
        Err(SchemaError::Unknown(version)) => {
            return Err(ConnectorError::Corrupt { what: format!("unknown schema version {version}") });
        }
        Err(SchemaError::Sqlite(error)) => return Err(store_error("change the tables")(error)),
    }
    let cursor = meta(connection, CURSOR_KEY)
        .await?
        .map(|bytes| Cursor::decode(bytes.as_slice()))
        .transpose()
        .map_err(|error| ConnectorError::Corrupt { what: format!("the cursor: {error}") })?;
    let rebuilt = meta(connection, REBUILT_KEY).await?.and_then(|bytes| <[u8; 8]>::try_from(bytes).ok());
    let node = meta(connection, NODE_KEY).await?;
    let counts = Counts::default();
    let rows = sqlx::query("SELECT status, count(*) FROM items GROUP BY status")
        .fetch_all(connection)
        .await
        .map_err(store_error("count the rows"))?;
    for row in rows {
        let status: i64 = row.get(0);
        counts.add(TrackerStatus::from_bit(u32::try_from(status).unwrap_or(0)), row.get(1));
    }
    Ok(Opened { cursor, rebuilt_index: rebuilt.map_or(0, u64::from_be_bytes), node, counts })
}

async fn meta(connection: &mut SqliteConnection, key: &'static str) -> Result<Option<Vec<u8>>> {
    sqlx::query_scalar("SELECT value FROM meta WHERE key = ?")
        .bind(key)
        .fetch_optional(connection)
        .await
        .map_err(store_error("read the metadata"))
}

pub(super) async fn set_meta(connection: &mut SqliteConnection, key: &'static str, value: &[u8]) -> Result<()> {
    sqlx::query("INSERT INTO meta (key, value) VALUES (?, ?) ON CONFLICT (key) DO UPDATE SET value = excluded.value")
        .bind(key)
        .bind(value)
        .execute(connection)
        .await
        .map(|_| ())
        .map_err(store_error("write the metadata"))
}
