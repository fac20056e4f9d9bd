//! `announce.db`: the pins that this node announces, and their keys in the order of the DHT. Everything in it can be
//! found out again, so a file that cannot be opened is replaced.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use pinfold_base::{Cid, PinMode};
use pinfold_sqlite::{Durability, IN_HEADER, Schema, SchemaError};
use serde_json::json;
use sqlx::{Result, SqlitePool};

use crate::Strategy;
use crate::dht::{Position, Region, position};

const SCHEMA: Schema = Schema { version: 1, version_query: IN_HEADER, tables: TABLES, steps: &[] };

/// The keys of a removed pin stay until the sweep passes them, so IDs are not used again.
const TABLES: &str = "
CREATE TABLE meta (strategy INTEGER NOT NULL, slot INTEGER NOT NULL);
INSERT INTO meta VALUES (-1, 0);
CREATE TABLE pins (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    cid BLOB NOT NULL UNIQUE,
    direct INTEGER NOT NULL,
    new INTEGER NOT NULL,                      -- whether somebody may be waiting for the root
    stage INTEGER NOT NULL DEFAULT 0,
    failures INTEGER NOT NULL DEFAULT 0,
    retry_at INTEGER NOT NULL DEFAULT 0);
CREATE INDEX unlisted ON pins (stage, retry_at) WHERE stage < 2;
CREATE TABLE keys (
    position BLOB,
    pin INTEGER,
    cid BLOB NOT NULL,
    due INTEGER NOT NULL,                      -- 0, or a lane
    announced_at INTEGER NOT NULL,
    PRIMARY KEY (position, pin)) WITHOUT ROWID;
CREATE INDEX due ON keys (due, position) WHERE due > 0;
PRAGMA user_version = 1;
";

const CACHE_KIB: u32 = 8 * 1024;
const ACQUIRE_DEADLINE: Duration = Duration::from_secs(60);

const READERS: u32 = 2;

/// Maximum number of keys that one statement inserts.
const KEYS_PER_INSERT: usize = 4096;

/// Seconds for which an announcement makes another one of the same key unnecessary.
const FRESH_SECONDS: i64 = 3600;

/// How much of a pin has been listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Nothing = 0,
    Root = 1,
    All = 2,
}

/// The roots of new pins do not wait behind other keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lane {
    Sweep = 1,
    Roots = 2,
}

#[derive(Clone, Copy, Debug)]
pub struct Pin {
    pub id: i64,
    pub cid: Cid,
    pub is_direct: bool,
    pub is_new: bool,
}

#[derive(Clone)]
pub struct Store {
    writer: SqlitePool,
    reader: SqlitePool,
}

pub fn position_of_block(cid: &Cid) -> Position {
    position(&cid.hash().to_bytes())
}

fn blob(position: Position) -> Vec<u8> {
    position.to_be_bytes().to_vec()
}

fn position_hex(cid: &Cid) -> String {
    hex::encode(blob(position_of_block(cid)))
}

fn cid_of(bytes: &[u8]) -> Result<Cid> {
    Cid::try_from(bytes).map_err(|error| sqlx::Error::Decode(error.into()))
}

fn json_array<T: serde::Serialize>(items: impl Iterator<Item = T>) -> String {
    json!(items.collect::<Vec<_>>()).to_string()
}

impl Store {
    pub async fn open(path: &Path, strategy: Strategy) -> Result<Store, SchemaError> {
        match Store::connect(path, strategy).await {
            Ok(store) => return Ok(store),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot open the list of announced content; it is made again")
            }
        }
        for suffix in ["-wal", ""] {
            // If the file stays, the second attempt reports the problem.
            let _ = std::fs::remove_file(format!("{}{suffix}", path.display()));
        }
        Store::connect(path, strategy).await
    }

    async fn connect(path: &Path, strategy: Strategy) -> Result<Store, SchemaError> {
        let options = pinfold_sqlite::writer(path, CACHE_KIB, Durability::AtCheckpoint);
        let writer = pinfold_sqlite::pool(options, 1, ACQUIRE_DEADLINE);
        let preparing = async {
            SCHEMA.prepare(&mut *writer.acquire().await?).await?;
            let mut writing = writer.begin().await?;
            let change = sqlx::query("UPDATE meta SET strategy = ?1 WHERE strategy != ?1").bind(strategy as i64);
            if change.execute(&mut *writing).await?.rows_affected() > 0 {
                sqlx::query("DELETE FROM pins; DELETE FROM keys").execute(&mut *writing).await?;
            }
            Ok(writing.commit().await?)
        };
        if let Err(error) = preparing.await {
            writer.close().await;
            return Err(error);
        }

        let reader = pinfold_sqlite::pool(pinfold_sqlite::reader(path), READERS, ACQUIRE_DEADLINE);
        Ok(Store { writer, reader })
    }

    pub async fn close(&self) {
        self.reader.close().await;
        self.writer.close().await;
    }

    /// Adds pins, and removes those without a mode. New pins are listed before others. Returns whether a pin has to be
    /// listed.
    pub async fn set(&self, pins: &[(Cid, Option<PinMode>)], is_new: bool) -> Result<bool> {
        let rows = json_array(pins.iter().map(|(cid, mode)| {
            let is_direct = mode.map(|mode| mode == PinMode::Direct);
            (hex::encode(cid.to_bytes()), is_direct)
        }));
        let mut writing = self.writer.begin().await?;

        let remove = "DELETE FROM pins WHERE id IN (SELECT p.id FROM json_each(?) j CROSS JOIN pins p
            ON cid = unhex(j.value ->> 0) WHERE direct IS NOT j.value ->> 1)";
        sqlx::query(remove).bind(&rows).execute(&mut *writing).await?;

        let add = "INSERT INTO pins (cid, direct, new, retry_at) SELECT unhex(value ->> 0), value ->> 1, ?2, -?2 FROM json_each(?1)
            WHERE value ->> 1 IS NOT NULL AND NOT EXISTS (SELECT 1 FROM pins WHERE cid = unhex(value ->> 0) AND (stage = 2 OR NOT ?2))
            ON CONFLICT DO UPDATE SET retry_at = excluded.retry_at";
        let added = sqlx::query(add).bind(&rows).bind(is_new).execute(&mut *writing).await?.rows_affected();
        writing.commit().await?;
        Ok(added > 0)
    }

    pub async fn pins_after(&self, after: &[u8], limit: u32) -> Result<Vec<Vec<u8>>> {
        sqlx::query_scalar("SELECT cid FROM pins WHERE cid > ? ORDER BY cid LIMIT +?")
            .bind(after)
            .bind(limit)
            .fetch_all(&self.reader)
            .await
    }

    /// Returns pins in a stage whose next attempt is due.
    pub async fn unlisted(&self, stage: Stage, now: i64, limit: u32) -> Result<Vec<Pin>> {
        let query = "SELECT id, cid, direct, new FROM pins WHERE stage < 2 AND stage = ? AND retry_at <= ? ORDER BY retry_at LIMIT +?";
        let rows: Vec<(i64, Vec<u8>, bool, bool)> =
            sqlx::query_as(query).bind(stage as i64).bind(now).bind(limit).fetch_all(&self.reader).await?;
        rows.into_iter()
            .map(|(id, cid, is_direct, is_new)| Ok(Pin { id, cid: cid_of(&cid)?, is_direct, is_new }))
            .collect()
    }

    /// Adds keys with the IDs of their pins, and moves pins to new stages. A pin without a stage is tried again later.
    pub async fn add(&self, keys: &[(i64, Cid)], lane: Lane, pins: &[(i64, Option<Stage>)], now: i64) -> Result<()> {
        let mut keys: Vec<_> = keys.iter().map(|(pin, cid)| (position_of_block(cid), pin, cid)).collect();
        keys.sort_unstable_by_key(|(at, ..)| *at);
        let mut writing = self.writer.begin().await?;

        // The sweep repeats the keys that a new version shares with an earlier one.
        let add = "INSERT OR IGNORE INTO keys SELECT position, pin, cid, iif(time > ?3, 0, ?2), time FROM (
            SELECT unhex(value ->> 0) AS position, value ->> 1 AS pin, unhex(value ->> 2) AS cid,
                ifnull((SELECT announced_at FROM keys WHERE position = unhex(value ->> 0) LIMIT 1), 0) AS time
            FROM json_each(?1))";
        for part in keys.chunks(KEYS_PER_INSERT) {
            let rows = json_array(
                part.iter().map(|(at, pin, cid)| (hex::encode(blob(*at)), pin, hex::encode(cid.to_bytes()))),
            );
            sqlx::query(add)
                .bind(rows)
                .bind(lane as i64)
                .bind(now - super::CYCLE_SECONDS)
                .execute(&mut *writing)
                .await?;
        }

        let advance =
            "UPDATE pins SET stage = ifnull(j.value ->> 1, stage), failures = iif(j.value ->> 1, 0, failures + 1),
                retry_at = iif(j.value ->> 1, 0, ?2 + (1 << min(failures, 7)))
            FROM json_each(?1) j WHERE pins.id = j.value ->> 0";
        let rows = json_array(pins.iter().map(|(pin, stage)| (pin, stage.map(|stage| stage as i64))));
        sqlx::query(advance).bind(rows).bind(now).execute(&mut *writing).await?;
        writing.commit().await
    }

    /// The last slot of time whose keys were made due.
    pub async fn slot(&self) -> Result<i64> {
        sqlx::query_scalar("SELECT slot FROM meta").fetch_one(&self.reader).await
    }

    /// Makes the keys of a region due, and forgets those of removed pins. Keys that were announced a short time ago are
    /// left out, unless there is no `slot`.
    pub async fn renew(&self, region: Region, slot: Option<i64>, now: i64) -> Result<()> {
        let first = blob(*region.range().start());
        let last = blob(*region.range().end());
        let mut writing = self.writer.begin().await?;

        let forget =
            "DELETE FROM keys WHERE position BETWEEN ? AND ? AND NOT EXISTS (SELECT 1 FROM pins WHERE id = pin)";
        sqlx::query(forget).bind(&first).bind(&last).execute(&mut *writing).await?;

        let renew =
            "UPDATE keys SET due = 1 WHERE position BETWEEN ? AND ? AND due = 0 AND announced_at NOT BETWEEN ? AND ?";
        let fresh_since = if slot.is_some() { now - FRESH_SECONDS } else { i64::MAX };
        sqlx::query(renew).bind(&first).bind(&last).bind(fresh_since).bind(now).execute(&mut *writing).await?;

        sqlx::query("UPDATE meta SET slot = ifnull(?, slot)").bind(slot).execute(&mut *writing).await?;
        writing.commit().await
    }

    /// Forgets the due keys of removed pins, which each search for due keys has to pass.
    pub async fn forget_removed(&self) -> Result<()> {
        let query = "DELETE FROM keys INDEXED BY due WHERE due > 0 AND NOT EXISTS (SELECT 1 FROM pins WHERE id = pin)";
        sqlx::query(query).execute(&self.writer).await?;
        Ok(())
    }

    pub async fn has_due(&self) -> Result<bool> {
        let query = "SELECT EXISTS (SELECT 1 FROM keys INDEXED BY due CROSS JOIN pins ON id = pin WHERE due > 0)";
        sqlx::query_scalar(query).fetch_one(&self.reader).await
    }

    /// Counts the due keys that were last announced before a Unix time, among a limited number.
    pub async fn overdue(&self, before: i64) -> Result<u64> {
        let query = "SELECT count(*) FROM (SELECT announced_at FROM keys INDEXED BY due CROSS JOIN pins ON id = pin
            WHERE due > 0 LIMIT 200000) WHERE announced_at BETWEEN 1 AND ?";
        sqlx::query_scalar(query).bind(before).fetch_one(&self.reader).await
    }

    /// The first keys in a range that are due, in the order of their positions.
    pub async fn due(&self, lane: Lane, range: RangeInclusive<Position>, limit: u32) -> Result<Vec<Cid>> {
        let query = "SELECT keys.cid FROM keys INDEXED BY due CROSS JOIN pins ON id = pin
            WHERE due > 0 AND due = ? AND position BETWEEN ? AND ? GROUP BY position ORDER BY position LIMIT +?";
        let query =
            sqlx::query_scalar(query).bind(lane as i64).bind(blob(*range.start())).bind(blob(*range.end())).bind(limit);
        let rows: Vec<Vec<u8>> = query.fetch_all(&self.reader).await?;
        rows.iter().map(|cid| cid_of(cid)).collect()
    }

    /// Marks keys as no longer due. Without a time, they were skipped.
    pub async fn done(&self, keys: &[Cid], announced_at: Option<i64>) -> Result<()> {
        let query = "UPDATE keys SET due = 0, announced_at = ifnull(?2, announced_at) WHERE position IN (SELECT unhex(value) FROM json_each(?1))";
        let positions = json_array(keys.iter().map(position_hex));
        sqlx::query(query).bind(positions).bind(announced_at).execute(&self.writer).await?;
        Ok(())
    }

    pub async fn announced_at(&self, cid: &Cid) -> Result<Option<i64>> {
        let query = sqlx::query_scalar("SELECT nullif(max(announced_at), 0) FROM keys WHERE position = ?");
        query.bind(blob(position_of_block(cid))).fetch_one(&self.reader).await
    }

    /// Returns a pin for each block that is a key.
    pub async fn roots_of(&self, cids: &[Cid]) -> Result<Vec<Option<Cid>>> {
        let query = "SELECT (SELECT pins.cid FROM keys CROSS JOIN pins ON pins.id = pin WHERE position = unhex(j.value) LIMIT 1)
            FROM json_each(?) j ORDER BY j.key";
        let positions = json_array(cids.iter().map(position_hex));
        let rows: Vec<Option<Vec<u8>>> = sqlx::query_scalar(query).bind(positions).fetch_all(&self.reader).await?;
        rows.iter().map(|root| root.as_deref().map(cid_of).transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::block;

    const NOW: i64 = 1_800_000_000;
    const ALL: Region = Region { first: 0, bits: 0 };

    async fn pin(store: &Store, root: Cid, keys: &[Cid]) {
        assert!(store.set(&[(root, Some(PinMode::Recursive))], true).await.unwrap());
        let id = store.unlisted(Stage::Nothing, NOW, 1).await.unwrap()[0].id;
        let keys: Vec<_> = keys.iter().map(|key| (id, *key)).collect();
        store.add(&keys, Lane::Sweep, &[(id, Some(Stage::All))], NOW).await.unwrap();
    }

    #[tokio::test]
    async fn keys_are_due_once_per_cycle_for_as_long_as_a_pin_has_them() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("announce.db");
        std::fs::write(&path, "not a database, but long enough to be taken for one".repeat(100)).unwrap();
        let store = Store::open(&path, Strategy::Files).await.unwrap();
        let [old, new, shared] = [1, 2, 3].map(|number| *block(number, 4).cid());
        let due = async |store: &Store| store.due(Lane::Sweep, ALL.range(), 10).await.unwrap();
        pin(&store, old, &[old, shared]).await;
        store.done(&due(&store).await, Some(NOW)).await.unwrap();
        pin(&store, new, &[new, shared]).await;
        assert_eq!(due(&store).await, [new]);
        assert_eq!(store.announced_at(&new).await.unwrap(), None);
        store.done(&[new], Some(NOW)).await.unwrap();
        store.renew(ALL, Some(6), NOW + 60).await.unwrap();
        assert!(!store.has_due().await.unwrap());

        assert!(!store.set(&[(old, None), (new, Some(PinMode::Recursive))], true).await.unwrap());
        assert_eq!(store.roots_of(&[old, shared]).await.unwrap(), [None, Some(new)]);
        store.renew(ALL, Some(7), NOW + 2 * FRESH_SECONDS).await.unwrap();
        store.close().await;
        let store = Store::open(&path, Strategy::Files).await.unwrap();
        let mut expected = [new, shared];
        expected.sort_by_key(position_of_block);
        assert_eq!((store.slot().await.unwrap(), due(&store).await), (7, expected.to_vec()));
        assert_eq!([store.overdue(NOW - 1).await.unwrap(), store.overdue(NOW).await.unwrap()], [0, 2]);
        store.close().await;
        assert!(!Store::open(&path, Strategy::Roots).await.unwrap().has_due().await.unwrap());
    }
}
