//! Queries on the state. Each one is a short read transaction.

use std::collections::HashMap;

use bytes::Bytes;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::{storage, types};
use sqlx::sqlite::{SqliteConnection, SqliteRow};
use sqlx::{Connection as _, Row};

use super::State;
use super::columns::{JoinedNumbers, mismatch};
use super::rows::{decode, outcome_in, pin_in};
use crate::store::checksum;
use crate::store::error::{Error, Result};
use crate::store::readers::Reader;
use crate::store::sqlite::{MAX_ROWS, field};

const READING: &str = "read the state";
/// Maximum number of rows in one chunk of a list.
pub const CHUNK_ROWS: usize = 1000;

/// Consecutive pins in CID order.
#[derive(Clone, Debug, Default)]
pub struct Chunk {
    /// Each pin as an encoded `types.v1.Pin`.
    pub pins: Vec<Bytes>,
    /// Pass this as `after` to get the next chunk. `None` if this is the last one.
    pub next: Option<Vec<u8>>,
    /// The chunk contains all changes up to this log index, and perhaps some later ones.
    pub index: u64,
}

/// A digest of the pinset. If two peers have the same digest, they have the same pinset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest {
    pub index: u64,
    pub lineage: u64,
    pub pins: u64,
    pub sha256: Vec<u8>,
}

/// A pin on one peer. To list further pins on the same peer, pass the `row` of the last one as `after`.
#[derive(Clone, Debug)]
pub struct Holding {
    pub row: i64,
    pub pin: types::Pin,
}

/// Returns many pins as one row, because it is slow to pass a row from SQLite's thread to the caller. The values are
/// concatenated in the order of the inner query. `?1` is a bit mask of the pin types to return.
const CONCATENATED_PINS: &str = "
    SELECT count(*), max(cid),
        CAST(group_concat(v, '') FILTER (WHERE (1 << kind) & ?1) AS BLOB),
        group_concat(length(v)) FILTER (WHERE (1 << kind) & ?1),
        group_concat(coalesce(sum, '')) FILTER (WHERE (1 << kind) & ?1)
    FROM (SELECT cid, kind, v, sum FROM pins WHERE cid > ?2 ORDER BY cid LIMIT +?3)";
const ALL_TYPES: i64 = -1;

/// Reads at most `limit` pins whose CID is above `after`, on the given connection.
pub async fn chunk(connection: &mut SqliteConnection, after: &[u8], limit: usize, index: u64) -> Result<Chunk> {
    let row = concatenated_pins(connection, ALL_TYPES, after, limit).await.map_err(Error::sqlite(READING))?;
    chunk_in(&row, limit, index)
}

async fn concatenated_pins(
    connection: &mut SqliteConnection,
    types: i64,
    after: &[u8],
    limit: usize,
) -> std::result::Result<SqliteRow, sqlx::Error> {
    sqlx::query(CONCATENATED_PINS).bind(types).bind(after).bind(limit as i64).fetch_one(connection).await
}

/// Splits a row of concatenated values into pins, and verifies their checksums.
fn chunk_in(row: &SqliteRow, limit: usize, index: u64) -> Result<Chunk> {
    let next = if field::<i64>(row, 0)? == limit as i64 { field(row, 1)? } else { None };
    let mut values: Bytes = field::<Option<Vec<u8>>>(row, 2)?.unwrap_or_default().into();
    let mut sizes = JoinedNumbers::new(row, 3)?;
    let mut sums = JoinedNumbers::new(row, 4)?;
    let mut pins = Vec::with_capacity(limit);
    while let Some(size) = sizes.next()? {
        let size = usize::try_from(size).ok().filter(|size| *size <= values.len()).ok_or_else(mismatch)?;
        let pin = values.split_to(size);
        checksum::check(&[&pin], sums.optional()?, "a pin")?;
        pins.push(pin);
    }
    if !values.is_empty() || sums.next()?.is_some() {
        return Err(mismatch());
    }
    Ok(Chunk { pins, next, index })
}

impl State {
    pub async fn get(&self, cid: &[u8]) -> Result<Option<types::Pin>> {
        let mut reader = self.reader().await?;
        let row = sqlx::query("SELECT v, sum FROM pins WHERE cid = ?")
            .bind(cid)
            .fetch_optional(&mut *reader)
            .await
            .map_err(|error| self.unreadable(error))?;
        row.as_ref().map(pin_in).transpose()
    }

    /// Returns the pins with these CIDs, by CID. CIDs that are not pinned are left out.
    pub async fn get_many(&self, cids: &[CidBytes]) -> Result<HashMap<CidBytes, types::Pin>> {
        if cids.is_empty() {
            return Ok(HashMap::new());
        }
        let mut pins = HashMap::with_capacity(cids.len());
        let mut reader = self.reader().await?;
        for chunk in cids.chunks(MAX_ROWS) {
            let mut query = sqlx::query(self.shared.pins_by_cid.rows(chunk.len()));
            for cid in chunk {
                query = query.bind(cid.as_slice());
            }
            let rows = query.fetch_all(&mut *reader).await.map_err(|error| self.unreadable(error))?;
            for row in &rows {
                let pin = pin_in(row)?;
                pins.insert(pin.cid().clone(), pin);
            }
        }
        Ok(pins)
    }

    /// Lists pins whose CID is above `after`, in CID order. An empty `after` starts with the first pin, and empty
    /// `types` selects every type. Reads at most `limit` rows, and never more than [`CHUNK_ROWS`], and then filters
    /// them by type. A chunk may therefore be empty even if more pins follow.
    pub async fn list(&self, after: &[u8], limit: usize, types: &[i32]) -> Result<Chunk> {
        let limit = limit.min(CHUNK_ROWS);
        let index = self.applied_index();
        let wanted = match types {
            [] => ALL_TYPES,
            [..] => types.iter().filter(|kind| (0..63).contains(*kind)).fold(0, |mask, kind| mask | 1 << kind),
        };
        let mut reader = self.reader().await?;
        let row = concatenated_pins(&mut reader, wanted, after, limit).await.map_err(|error| self.unreadable(error))?;
        chunk_in(&row, limit, index)
    }

    /// Returns the stored outcome of the command with this request key. The caller must check whether the key is still
    /// valid.
    pub async fn outcome_of(&self, key: &[u8]) -> Result<Option<storage::StoredOutcome>> {
        let mut reader = self.reader().await?;
        let row = sqlx::query("SELECT v, sum FROM keys WHERE name = ?")
            .bind(key)
            .fetch_optional(&mut *reader)
            .await
            .map_err(|error| self.unreadable(error))?;
        row.as_ref().map(outcome_in).transpose()
    }

    /// Returns the size of the stored outcome for this request key, and the timestamp of the latest command with the
    /// key.
    pub async fn outcome_size(&self, key: &[u8]) -> Result<Option<(u64, i64)>> {
        let mut reader = self.reader().await?;
        let row = sqlx::query("SELECT length(v), at_seconds FROM keys WHERE name = ?")
            .bind(key)
            .fetch_optional(&mut *reader)
            .await
            .map_err(|error| self.unreadable(error))?;
        Ok(row.map(|row| (row.get::<i64, _>(0).max(0) as u64, row.get(1))))
    }

    /// Returns pins with a request that expires at `until_seconds` or earlier, ordered by expiry time.
    pub async fn expiring(&self, until_seconds: i64, limit: usize) -> Result<Vec<types::Pin>> {
        let mut reader = self.reader().await?;
        let rows = sqlx::query("SELECT v, sum FROM pins WHERE expire_at <= ? ORDER BY expire_at LIMIT +?")
            .bind(until_seconds)
            .bind(limit as i64)
            .fetch_all(&mut *reader)
            .await
            .map_err(|error| self.unreadable(error))?;
        rows.iter().map(pin_in).collect()
    }

    /// Returns the Unix time at which the next request expires.
    pub async fn next_expiry(&self) -> Result<Option<i64>> {
        let mut reader = self.reader().await?;
        let row = sqlx::query("SELECT min(expire_at) FROM pins WHERE expire_at IS NOT NULL")
            .fetch_one(&mut *reader)
            .await
            .map_err(|error| self.unreadable(error))?;
        Ok(row.get(0))
    }

    /// Returns pins allocated to `peer`, after row `after` (0 to start).
    pub async fn allocated_to(&self, peer: &[u8], after: i64, limit: usize) -> Result<Vec<Holding>> {
        let sql = "SELECT a.pin, p.v, p.sum FROM allocations a JOIN pins p ON p.id = a.pin WHERE a.leaving = 0 \
                   AND a.holder = (SELECT slot FROM holders WHERE peer = ?) AND a.pin > ? ORDER BY a.pin LIMIT +?";
        self.holdings(sql, peer, after, limit).await
    }

    /// Returns the number of pins that are allocated to `peer`, and the number of pins of which it is a former holder.
    pub async fn count_held_by(&self, peer: &[u8]) -> Result<(u64, u64)> {
        let sql = "SELECT leaving, count(*) FROM allocations WHERE leaving IN (0, 1) \
                   AND holder = (SELECT slot FROM holders WHERE peer = ?) GROUP BY leaving";
        let mut reader = self.reader().await?;
        let rows = sqlx::query(sql).bind(peer).fetch_all(&mut *reader).await.map_err(|error| self.unreadable(error))?;
        let count = |leaving: i64| {
            let row = rows.iter().find(|row| row.get::<i64, _>(0) == leaving);
            row.map_or(0, |row| row.get::<i64, _>(1) as u64)
        };
        Ok((count(0), count(1)))
    }

    /// Whether `peer` is neither a holder nor a former holder of any pin.
    pub async fn holds_nothing(&self, peer: &[u8]) -> Result<bool> {
        let sql = "SELECT 1 FROM allocations WHERE leaving IN (0, 1) \
                   AND holder = (SELECT slot FROM holders WHERE peer = ?) LIMIT 1";
        let mut reader = self.reader().await?;
        let row =
            sqlx::query(sql).bind(peer).fetch_optional(&mut *reader).await.map_err(|error| self.unreadable(error))?;
        Ok(row.is_none())
    }

    /// Returns every peer that has ever held a pin, including former members.
    pub async fn holders(&self) -> Result<Vec<PeerBytes>> {
        let mut reader = self.reader().await?;
        let rows = sqlx::query("SELECT peer FROM holders ORDER BY slot").fetch_all(&mut *reader).await;
        rows.map_err(|error| self.unreadable(error))?
            .iter()
            .map(|row| field::<Vec<u8>>(row, 0).map(PeerBytes::from))
            .collect()
    }

    /// Returns the CIDs of at most `limit` pins that are not allocated to any of `peers`. Leaves out pins that belong
    /// on every peer.
    pub async fn held_by_others(&self, peers: &[Vec<u8>], limit: usize) -> Result<Vec<Vec<u8>>> {
        let sql = "WITH known AS MATERIALIZED (\
                       SELECT slot, peer IN (SELECT unhex(value) FROM json_each(?)) AS is_given FROM holders\
                   ) \
                   SELECT DISTINCT cid FROM known k CROSS JOIN allocations a ON a.leaving = 0 AND a.holder = k.slot \
                   CROSS JOIN pins ON id = a.pin WHERE NOT k.is_given AND NOT EXISTS (\
                       SELECT 1 FROM known g CROSS JOIN allocations b \
                       ON b.leaving = 0 AND b.holder = g.slot AND b.pin = a.pin WHERE g.is_given\
                   ) LIMIT +?";
        let texts: Vec<String> = peers.iter().map(|peer| format!("\"{}\"", hex::encode(peer))).collect();
        let mut reader = self.reader().await?;
        let rows = sqlx::query(sql)
            .bind(format!("[{}]", texts.join(",")))
            .bind(limit as i64)
            .fetch_all(&mut *reader)
            .await
            .map_err(|error| self.unreadable(error))?;
        rows.iter().map(|row| field(row, 0)).collect()
    }

    /// Returns pins of which `peer` is a former holder, after row `after` (0 to start).
    pub async fn leaving(&self, peer: &[u8], after: i64, limit: usize) -> Result<Vec<Holding>> {
        let sql = "SELECT a.pin, p.v, p.sum FROM allocations a JOIN pins p ON p.id = a.pin WHERE a.leaving = 1 \
                   AND a.holder = (SELECT slot FROM holders WHERE peer = ?) AND a.pin > ? ORDER BY a.pin LIMIT +?";
        self.holdings(sql, peer, after, limit).await
    }

    async fn holdings(&self, sql: &'static str, peer: &[u8], after: i64, limit: usize) -> Result<Vec<Holding>> {
        let mut reader = self.reader().await?;
        let rows = sqlx::query(sql)
            .bind(peer)
            .bind(after)
            .bind(limit as i64)
            .fetch_all(&mut *reader)
            .await
            .map_err(|error| self.unreadable(error))?;
        rows.iter().map(|row| Ok(Holding { row: field(row, 0)?, pin: pin_in(row)? })).collect()
    }

    /// Hashes the pinset in CID order, in one read transaction. Reads it in chunks, to limit the use of memory and to
    /// let the thread run other tasks in between. Only one digest is computed at a time.
    pub async fn digest(&self) -> Result<Digest> {
        let _turn = self.shared.digests.lock().await;
        let mut reader = self.reader_for_scan().await?;
        let mut snapshot = reader.begin().await.map_err(|error| self.unreadable(error))?;
        let row = sqlx::query("SELECT applied, lineage, pin_count FROM status").fetch_one(&mut *snapshot).await;
        let row = row.map_err(|error| self.unreadable(error))?;
        let applied = field::<Option<&[u8]>>(&row, 0)?.map(|bytes| decode::<storage::LogId>(bytes, "a log ID"));
        let index = applied.transpose()?.map_or(0, |applied| applied.index);
        let lineage = field::<i64>(&row, 1)? as u64;
        let pins = field::<i64>(&row, 2)? as u64;
        let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
        let mut after = Some(Vec::new());
        while let Some(from) = after {
            let row = concatenated_pins(&mut snapshot, ALL_TYPES, &from, CHUNK_ROWS).await;
            let chunk = chunk_in(&row.map_err(|error| self.unreadable(error))?, CHUNK_ROWS, index)?;
            for pin in &chunk.pins {
                hash.update(&(pin.len() as u64).to_be_bytes());
                hash.update(pin);
            }
            after = chunk.next;
        }
        Ok(Digest { index, lineage, pins, sha256: hash.finish().as_ref().to_vec() })
    }

    /// Returns a connection to the current file. If a snapshot replaces the file, the old one can be read for a few
    /// more seconds.
    pub(super) async fn reader(&self) -> Result<Reader> {
        Ok(self.reader_for_scan().await?.counted_in(&self.shared.activity))
    }

    /// Like [`State::reader`], for work that takes longer with more pins. It does not count in
    /// [`State::longest_operation`].
    pub(super) async fn reader_for_scan(&self) -> Result<Reader> {
        let generation = self.generation();
        generation.readers.acquire().await.inspect_err(|error| self.failure().set_if_fatal(error, &generation.path))
    }

    /// Converts a read error. If the disk has caused the error, the process stops.
    pub(super) fn unreadable(&self, error: sqlx::Error) -> Error {
        let error = Error::sqlite(READING)(error);
        self.failure().set_if_fatal(&error, &self.generation().path);
        error
    }
}
