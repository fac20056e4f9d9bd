//! The tables of the store. [`crate::graph`] keeps their counts right.

use std::collections::HashSet;

use pinfold_sqlite::{IN_HEADER, Schema, Step};
use sqlx::{Connection as _, SqliteConnection};

/// The version also describes the files of the blocks. Format 1 had its index in another file: see `store::legacy`.
pub const SCHEMA: Schema = Schema {
    version: 4,
    version_query: IN_HEADER,
    tables: TABLES,
    steps: &[Step { from: 2, statements: FROM_2 }, Step { from: 3, statements: FROM_3 }],
};

/// Whether a database has all tables and indexes as [`SCHEMA`] defines them, each in its own place, and no trigger. They
/// are stored as text, in which a wrong byte can have a meaning too.
pub async fn is_intact(connection: &mut SqliteConnection) -> sqlx::Result<bool> {
    let mut fresh = SqliteConnection::connect("sqlite::memory:").await?;
    sqlx::raw_sql(TABLES).execute(&mut fresh).await?;
    let expected = definitions(&mut fresh).await?;
    fresh.close().await?;

    let query =
        "SELECT count(*) = count(DISTINCT rootpage) AND NOT EXISTS (SELECT 1 FROM sqlite_schema WHERE type = 'trigger')
        FROM sqlite_schema WHERE rootpage > 0";
    let has_own_pages: bool = sqlx::query_scalar(query).fetch_one(&mut *connection).await?;
    Ok(has_own_pages && expected.is_subset(&definitions(connection).await?))
}

/// The words of each definition, without comments.
async fn definitions(connection: &mut SqliteConnection) -> sqlx::Result<HashSet<Vec<String>>> {
    let query = sqlx::query_scalar("SELECT CAST(concat_ws(' ', type, name, tbl_name, sql) AS BLOB) FROM sqlite_schema");
    let texts: Vec<Vec<u8>> = query.fetch_all(connection).await?;
    let words = |text: &Vec<u8>| {
        let text = String::from_utf8_lossy(text);
        let code = text.lines().filter_map(|line| line.split("--").next());
        code.flat_map(str::split_whitespace).map(str::to_owned).collect()
    };
    Ok(texts.iter().map(words).collect())
}

/// `$more` has the columns that format 3 lacks.
macro_rules! blocks_table {
    ($more:literal) => {
        concat!(
            "CREATE TABLE blocks (
  id INTEGER PRIMARY KEY,
  hash BLOB NOT NULL,
  size INTEGER,                              -- NULL: only links to the block are known
  small INTEGER,                             -- NULL: the data is in a pack, or without a place in a file
  damaged INTEGER NOT NULL DEFAULT 0,        -- 1: it could not be read; 2: its disk does not count
  checked_at INTEGER NOT NULL DEFAULT 0,     -- when it was last hashed
  holds INTEGER NOT NULL DEFAULT 0,          -- how many of its nodes are needed
  released_at INTEGER NOT NULL DEFAULT 0,    -- since when it is garbage; 0: nobody wants it back; -1: purged
  removed INTEGER NOT NULL DEFAULT 0,        -- whether it became garbage because a pin was removed
  short_key BLOB,                            -- NULL: the row is from format 2
  checksum BLOB",
            $more,
            ")"
        )
    };
}

macro_rules! old_hashes_index {
    () => {
        "CREATE UNIQUE INDEX old_hashes ON blocks (hash) WHERE short_key IS NULL"
    };
}

/// See [`crate::lookup`].
macro_rules! short_keys_table {
    () => {
        "
CREATE TABLE short_keys (merged INTEGER, short_key BLOB, block INTEGER, PRIMARY KEY (merged, short_key, block)) WITHOUT ROWID;
PRAGMA user_version = 3;
"
    };
}

/// See [`crate::store::Hold`].
macro_rules! holds_table {
    () => {
        "
CREATE TABLE holds (
  id INTEGER PRIMARY KEY,
  stage INTEGER NOT NULL,
  since INTEGER NOT NULL,
  is_kept INTEGER NOT NULL,
  is_closed INTEGER NOT NULL,
  user TEXT NOT NULL,
  bytes INTEGER NOT NULL,
  number INTEGER NOT NULL,
  note BLOB NOT NULL);
CREATE INDEX holds_by_stage ON holds (stage);
PRAGMA user_version = 4;
"
    };
}

/// The index of the nodes whose privacy must change. It is empty in a store of format 3.
macro_rules! privacy_index {
    () => {
        "CREATE INDEX to_change_privacy ON nodes (id) WHERE needed AND refs > 0 AND private != (private_refs = refs)"
    };
}

/// See [`crate::places`] and [`crate::disks::Saved`].
macro_rules! packs_tables {
    () => {
        "
CREATE TABLE disks (
  id INTEGER PRIMARY KEY,
  slot TEXT NOT NULL,
  mount_point TEXT NOT NULL,
  leaving INTEGER NOT NULL,
  has_files INTEGER NOT NULL,
  has_orphans INTEGER NOT NULL,
  refill_at INTEGER NOT NULL,
  errors INTEGER NOT NULL);
CREATE TABLE packs (
  id INTEGER PRIMARY KEY,
  marker INTEGER NOT NULL,
  indexed INTEGER,
  state INTEGER NOT NULL,
  disk INTEGER NOT NULL,
  bytes INTEGER NOT NULL);
CREATE TABLE records (place INTEGER PRIMARY KEY, length INTEGER NOT NULL, block INTEGER NOT NULL);
CREATE TABLE doomed (place INTEGER PRIMARY KEY, length INTEGER NOT NULL);
"
    };
}

/// Makes holds of the kept uploads and the unfinished uploads of format 3. They keep their IDs, and so their links. A
/// kept upload counts as begun when its tops were last hashed, which is not before it has. An
/// unfinished upload without a reservation belongs to nobody, and ends. The mark tells the connector that no hold is
/// missing, which is not so during a rebuild. The new index is made for an empty table, so that no node is read.
const FROM_3: &str = concat!(
    "DROP TRIGGER IF EXISTS key_added; DROP TRIGGER IF EXISTS key_deleted; DROP TRIGGER IF EXISTS block_changed;
    DROP TRIGGER IF EXISTS block_counted; DROP TRIGGER IF EXISTS block_unused; DROP TRIGGER IF EXISTS block_deleted;
    DROP TRIGGER IF EXISTS link_added; DROP TRIGGER IF EXISTS link_deleted; DROP TRIGGER IF EXISTS node_acquired;
    DROP TRIGGER IF EXISTS node_released; DROP TRIGGER IF EXISTS children_counted; DROP TRIGGER IF EXISTS node_judged;
    ALTER TABLE blocks ADD COLUMN place INTEGER;
    ALTER TABLE blocks ADD COLUMN private INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE blocks ADD COLUMN was_public INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE nodes ADD COLUMN private_refs INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE nodes ADD COLUMN private INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE links ADD COLUMN private INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE pins ADD COLUMN exposure INTEGER NOT NULL DEFAULT 0;
    CREATE TABLE no_nodes (id INTEGER PRIMARY KEY);
    CREATE INDEX to_change_privacy ON no_nodes (id);
    PRAGMA writable_schema = ON;
    UPDATE sqlite_schema SET tbl_name = 'nodes', sql = '",
    privacy_index!(),
    "' WHERE name = 'to_change_privacy';
    PRAGMA writable_schema = RESET;
    DROP TABLE no_nodes;",
    packs_tables!(),
    holds_table!(),
    "CREATE TABLE IF NOT EXISTS unpinned (id, user, is_charged, bytes);
    INSERT INTO holds SELECT id, 3, ifnull((SELECT value FROM meta WHERE key = 'clock'), unixepoch()) - unixepoch()
        + ifnull((SELECT max(checked_at) FROM links JOIN blocks b ON b.id = child / 8 WHERE parent = -u.id), unixepoch()),
        1, is_charged, user, bytes, is_charged, x'' FROM unpinned u;
    DROP TABLE unpinned;
    INSERT INTO holds SELECT p.value, 0, u.value, 0, 0, '', 0, r.value, unhex(substr(p.key, 12)) FROM meta p
        CROSS JOIN meta u ON u.key = replace(p.key, 'upload_pin ', 'upload_used ')
        CROSS JOIN meta r ON r.key = replace(p.key, 'upload_pin ', 'upload_reservation ')
        WHERE p.key GLOB 'upload_pin *' AND r.value != 0 AND EXISTS (SELECT 1 FROM links WHERE parent = -p.value);
    DELETE FROM meta WHERE key GLOB 'upload_*';
    INSERT INTO meta SELECT 'holds_of_log', 1
        WHERE (SELECT count(*) FROM meta WHERE key IN ('adopting', 'is_rebuild') AND value) < 2;"
);

/// Changes only definitions, so it takes neither time nor space. Rows without the new columns have NULL in them. The
/// index of the former `UNIQUE` constraint therefore has exactly the entries of the index `old_hashes`.
const FROM_2: &str = concat!(
    "PRAGMA writable_schema = ON;
    UPDATE sqlite_schema SET sql = '",
    blocks_table!(""),
    "' WHERE name = 'blocks';
    UPDATE sqlite_schema SET name = 'old_hashes', sql = '",
    old_hashes_index!(),
    "' WHERE name = 'sqlite_autoindex_blocks_1';
    PRAGMA writable_schema = RESET;",
    short_keys_table!()
);

/// In these tables, "lease" means a hold. `released_at` and `touched_at` are times of the running clock.
const TABLES: &str = concat!(
    blocks_table!(", place INTEGER, private INTEGER NOT NULL DEFAULT 0, was_public INTEGER NOT NULL DEFAULT 0"),
    ";",
    old_hashes_index!(),
    ";",
    short_keys_table!(),
    holds_table!(),
    packs_tables!(),
    "
CREATE TABLE meta (key TEXT PRIMARY KEY, value INTEGER NOT NULL) WITHOUT ROWID;

CREATE TABLE totals (blocks, bytes, file_bytes, garbage_bytes, damaged);
INSERT INTO totals VALUES (0, 0, 0, 0, 0);

-- The small blocks of formats 2 and 3.
-- function: the code of the hash function, so that a row can be used even if all other tables are damaged
-- IDs are not used again, because a block may still name a row that the disk has lost.
CREATE TABLE small (id INTEGER PRIMARY KEY AUTOINCREMENT, function INTEGER NOT NULL, data BLOB NOT NULL);

CREATE INDEX garbage ON blocks (released_at) WHERE holds = 0 AND size IS NOT NULL;
CREATE INDEX damage ON blocks (id) WHERE damaged;

-- A block as one codec reads it.
CREATE TABLE nodes (
  id INTEGER PRIMARY KEY,                    -- 8 * the ID of the block + the number of the codec
  state INTEGER NOT NULL,                    -- 0: absent or damaged, 1: must be hashed, 2: intact, 3: invalid
  parsed INTEGER NOT NULL,                   -- 0: its links are unknown, 1: they are known, 2: they are invalid
  refs INTEGER NOT NULL DEFAULT 0,           -- links from pins, leases and needed nodes
  needed INTEGER NOT NULL DEFAULT 0,         -- follows refs > 0
  lacks INTEGER NOT NULL DEFAULT 0,          -- children that are not whole
  whole INTEGER NOT NULL DEFAULT 0,          -- follows state = 2 AND lacks = 0
  lease INTEGER,                             -- the last lease under which it arrived
  private_refs INTEGER NOT NULL DEFAULT 0,   -- those of the refs that are private, or come from private nodes
  private INTEGER NOT NULL DEFAULT 0);       -- while it is needed: follows private_refs = refs
CREATE INDEX to_acquire ON nodes (id) WHERE refs > 0 AND NOT needed;
CREATE INDEX to_release ON nodes (id) WHERE refs = 0 AND needed;
CREATE INDEX to_judge ON nodes (id) WHERE whole != (state = 2 AND lacks = 0);
CREATE INDEX to_read ON nodes (parsed) WHERE state = 1 AND needed;

-- parent: a node, or the negated ID of a pin or a lease. Only the links of these can be private.
CREATE TABLE links (parent INTEGER, child INTEGER, private INTEGER NOT NULL DEFAULT 0, PRIMARY KEY (parent, child)) WITHOUT ROWID;
CREATE INDEX parents ON links (child);

CREATE TABLE pins (
  id INTEGER PRIMARY KEY,
  cid BLOB NOT NULL UNIQUE,
  mode INTEGER NOT NULL,                     -- of the finished pin; 0: none, 1: direct, 2: recursive
  pinning INTEGER NOT NULL,                  -- of the unfinished pin
  touched_at INTEGER NOT NULL,
  verified_at INTEGER NOT NULL DEFAULT 0,    -- when all of its blocks were last hashed together
  legacy INTEGER NOT NULL DEFAULT 0,         -- a pin of format 1. 2: without links, 1: not yet seen to be whole
  exposure INTEGER NOT NULL DEFAULT 0);      -- its public blocks; 0: all, 1: the root, 2: none
CREATE INDEX unfinished ON pins (touched_at) WHERE mode = 0;
CREATE INDEX legacy ON pins (legacy) WHERE legacy > 0;
",
    privacy_index!()
);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::graph::Writing;
    use crate::key::Key;

    const WITHOUT_PRIVACY: &str = "; DROP INDEX to_change_privacy; ALTER TABLE nodes DROP COLUMN private_refs;
        ALTER TABLE nodes DROP COLUMN private; ALTER TABLE links DROP COLUMN private; ALTER TABLE pins DROP COLUMN exposure;";

    /// Also removes the comments, over which SQLite stumbles when it drops a column.
    fn without_privacy(tables: &str) -> String {
        tables.lines().map(|line| line.split("-- ").next().unwrap()).collect::<Vec<_>>().join("\n") + WITHOUT_PRIVACY
    }

    #[tokio::test]
    async fn format_2_keeps_its_rows_and_its_index() {
        let new_parts = concat!(
            blocks_table!(", place INTEGER, private INTEGER NOT NULL DEFAULT 0, was_public INTEGER NOT NULL DEFAULT 0"),
            ";",
            old_hashes_index!(),
            ";",
            short_keys_table!(),
            holds_table!(),
            packs_tables!()
        );
        let old_parts =
            "CREATE TABLE blocks (id INTEGER PRIMARY KEY, hash BLOB NOT NULL UNIQUE, size INTEGER, small INTEGER,
            damaged INTEGER NOT NULL DEFAULT 0, checked_at INTEGER NOT NULL DEFAULT 0, holds INTEGER NOT NULL DEFAULT 0,
            released_at INTEGER NOT NULL DEFAULT 0, removed INTEGER NOT NULL DEFAULT 0);
            INSERT INTO blocks (id, hash) VALUES (7, x'01'), (8, x'02');
            PRAGMA user_version = 2;";
        let pool = sqlx::sqlite::SqlitePoolOptions::new().max_connections(1).connect("sqlite::memory:").await.unwrap();
        let format_2 = without_privacy(&TABLES.replace(new_parts, old_parts));
        sqlx::raw_sql(sqlx::AssertSqlSafe(format_2)).execute(&pool).await.unwrap();
        let mut connection = Writing::new(pool.begin().await.unwrap());

        SCHEMA.prepare(&mut connection).await.unwrap();

        assert!(is_intact(&mut connection).await.unwrap());
        let [old, new] = [1, 3].map(|byte| Key::from_bytes(vec![byte]));
        for _ in 0..2 {
            assert_eq!(connection.block_ids(&[&new, &old, &new]).await.unwrap(), [9, 7, 9]);
            for id in [7, 9] {
                connection.change_data(id, |block| block.size = Some(1));
            }
            connection.flush().await.unwrap();
        }
        sqlx::query("DELETE FROM blocks WHERE id = 8").execute(&mut *connection).await.unwrap();
        let verdict: String = sqlx::query_scalar("PRAGMA integrity_check").fetch_one(&mut *connection).await.unwrap();
        assert_eq!(verdict, "ok");
    }

    #[tokio::test]
    async fn the_uploads_of_format_3_become_holds() {
        let old_parts = "CREATE TABLE unpinned
              (id INTEGER PRIMARY KEY AUTOINCREMENT, user TEXT NOT NULL, is_charged INTEGER NOT NULL, bytes INTEGER NOT NULL);
            PRAGMA user_version = 3;";
        let rows = "INSERT INTO unpinned VALUES (50, 'bob', 1, 1000);
            INSERT INTO blocks (id, hash, checked_at) VALUES (1, x'01', unixepoch() - 600);
            INSERT INTO meta VALUES ('clock', 5000);
            INSERT INTO links (parent, child) VALUES (-50, 8), (-51, 16), (-52, 24);
            INSERT INTO meta VALUES ('upload_pin 0a', 51), ('upload_used 0a', 77), ('upload_reservation 0a', -2),
              ('upload_pin 0b', 52), ('upload_used 0b', 78);";
        let mut connection = SqliteConnection::connect("sqlite::memory:").await.unwrap();
        let tables = TABLES
            .replace(", place INTEGER, private INTEGER NOT NULL DEFAULT 0, was_public INTEGER NOT NULL DEFAULT 0)", ")")
            .replace(packs_tables!(), "");
        let format_3 = without_privacy(&tables.replace(holds_table!(), old_parts)) + rows;
        sqlx::raw_sql(sqlx::AssertSqlSafe(format_3)).execute(&mut connection).await.unwrap();

        SCHEMA.prepare(&mut connection).await.unwrap();

        assert!(is_intact(&mut connection).await.unwrap());
        let holds = "SELECT format('%d %d %d %s %d %d %s', id, stage, (since + 5) / 10, user, bytes, number, hex(note))
            FROM holds ORDER BY id";
        let holds: Vec<String> = sqlx::query_scalar(holds).fetch_all(&mut connection).await.unwrap();
        assert_eq!(holds, ["50 3 440 bob 1000 1 ", "51 0 8  0 -2 0A"]);
    }
}
