//! Knows which blocks a target has, and which of them a walk has reached. It is a temporary database, so that memory
//! does not grow with the number of blocks.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use pinfold_common::{Code, Error, Result};
use pinfold_sqlite::lists::pieces;
use prost::Message as _;
use sqlx::sqlite::SqliteRow;
use sqlx::{AssertSqlSafe, Connection as _, Row as _, SqliteConnection};

use crate::layout::{self, INDEXES, PACKS};
use crate::pack::{Entry, Index, index_path, pack_path};
use crate::salvage;
use crate::target::{Target, is_withheld};

const CACHE_KIB: u32 = 32 * 1024;
const PARALLEL_READS: usize = 8;
/// Maximum number of earlier pins whose meetings are counted.
const MAX_MET_PINS: usize = 1000;

/// - `blocks`: `pack` is a position in [`Catalog::packs`], and `entry` an encoded [`Entry`].
/// - `spares`: the other places of blocks that are stored more than once.
/// - `reached`: each block that a walk has reached, in the order of the walk. A block that is first reached by a direct
///   pin and later by a recursive one has two rows.
const TABLES: &str = "
    CREATE TABLE blocks (cid BLOB NOT NULL, pack INTEGER NOT NULL, start INTEGER NOT NULL, length INTEGER NOT NULL, damaged INTEGER NOT NULL, entry BLOB NOT NULL);
    CREATE TABLE spares (id INTEGER PRIMARY KEY, cid BLOB NOT NULL, pack INTEGER NOT NULL, start INTEGER NOT NULL);
    CREATE TABLE reached (id INTEGER PRIMARY KEY, cid BLOB NOT NULL, deep INTEGER NOT NULL, pin BLOB NOT NULL, peer BLOB NOT NULL, UNIQUE (cid, deep));
    BEGIN;
";

/// Leaves one row for each block, if possible one that is not known to be damaged.
const SEPARATE_SPARES: &str = "
    CREATE INDEX blocks_by_cid ON blocks (cid, damaged);
    INSERT INTO spares SELECT rowid, cid, pack, start FROM blocks b
        WHERE rowid != (SELECT rowid FROM blocks WHERE cid = b.cid ORDER BY damaged, rowid LIMIT 1);
    DELETE FROM blocks WHERE rowid IN (SELECT id FROM spares);
    CREATE INDEX spares_by_cid ON spares (cid);
";

pub struct Pack {
    pub name: String,
    /// The latest revision of its index.
    pub revision: u16,
    /// 0 if only its index exists, or if its size cannot be read.
    pub bytes: u64,
    /// The size of the blocks in its index.
    pub block_bytes: u64,
    /// The size of its index. It can exceed that of small blocks.
    pub index_bytes: u64,
    /// False if it has no usable index and cannot be read completely, so that it may have more blocks.
    pub is_fully_known: bool,
    /// Set if the pack lacks a usable index, and the server does not hand it out. It may have any block.
    pub withheld: Option<Error>,
}

/// A reached block that is in an index.
pub struct Located {
    /// A position in [`Catalog::packs`].
    pub pack: usize,
    pub entry: Entry,
    pub spares: Vec<Spare>,
    /// The CID of a pin that needs the block.
    pub pin: Vec<u8>,
    /// Whether the backup is incomplete without it.
    pub is_required: bool,
}

/// Another place of a block.
pub struct Spare {
    pub pack: usize,
    pub offset: u64,
}

/// A block that a pin needs.
#[derive(Clone, Debug)]
pub struct Need {
    /// See [`crate::pack::key`].
    pub cid: Vec<u8>,
    /// Whether the pin also needs the blocks below it.
    pub deep: bool,
    /// The CID of the first pin that needs it, and a peer that holds this pin.
    pub pin: Vec<u8>,
    pub peer: Vec<u8>,
}

pub struct Catalog {
    connection: SqliteConnection,
    pub packs: Arc<[Pack]>,
    /// The last row of `reached` that [`Catalog::next`] has returned.
    position: i64,
    /// The last row of `reached` with a block that the backup must have.
    last_required: i64,
    /// The last row of `reached` that belongs to an earlier part of the walk: see [`Catalog::begin_part`].
    last_earlier: i64,
    /// How often this part has come to blocks of each earlier pin.
    meetings: HashMap<Vec<u8>, u64>,
    _file: tempfile::TempPath,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Read,
    /// The caller holds the lock, so missing indexes are written.
    Write,
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::internal(format!("use a temporary list of the backup's blocks: {error}"))
}

impl Catalog {
    pub async fn load(target: &Target, access: Access) -> Result<Catalog> {
        let file =
            tempfile::Builder::new().prefix("backup-").tempfile_in(&target.scratch).map_err(failed)?.into_temp_path();
        let mut connection =
            SqliteConnection::connect_with(&pinfold_sqlite::scratch(&file, CACHE_KIB)).await.map_err(failed)?;
        sqlx::raw_sql(TABLES).execute(&mut connection).await.map_err(failed)?;
        // The open database keeps working, and leaves nothing behind if the program is killed.
        std::fs::remove_file(&file).map_err(failed)?;

        // An index without its pack still has the links to the blocks in other packs.
        let mut sizes = BTreeMap::new();
        let mut revisions: HashMap<String, u16> = HashMap::new();
        for file in target.list(INDEXES).await? {
            if let Some((name, revision)) = layout::index_name(&file.name) {
                sizes.insert(name.to_owned(), Some(0));
                let latest = revisions.entry(name.to_owned()).or_default();
                *latest = revision.max(*latest);
            }
        }
        for file in target.list(PACKS).await? {
            if let Some(name) = layout::pack_name(&file.name) {
                sizes.insert(name.to_owned(), file.bytes);
            }
        }

        let mut packs = Vec::new();
        let reads = stream::iter(sizes).map(|(name, bytes)| {
            let revision = revisions.get(&name).copied().unwrap_or(0);
            read_index(target.clone(), name, revision, bytes, access)
        });
        let mut indexes = reads.buffered(PARALLEL_READS);
        while let Some((pack, index)) = indexes.try_next().await? {
            insert_entries(&mut connection, packs.len(), &index.entries).await?;
            packs.push(pack);
        }
        sqlx::raw_sql(SEPARATE_SPARES).execute(&mut connection).await.map_err(failed)?;
        Ok(Catalog {
            connection,
            packs: packs.into(),
            position: 0,
            last_required: i64::MAX,
            last_earlier: 0,
            meetings: HashMap::new(),
            _file: file,
        })
    }

    /// Adds blocks to the walk, unless it has reached them before.
    pub async fn reach(&mut self, needs: &[Need]) -> Result<()> {
        for (_, piece) in pieces(needs) {
            let sql = format!(
                "INSERT OR IGNORE INTO reached (cid, deep, pin, peer) VALUES {}",
                vec!["(?,?,?,?)"; piece.len()].join(",")
            );
            let mut query = sqlx::query(AssertSqlSafe(sql));
            for need in piece {
                query = query
                    .bind(need.cid.as_slice())
                    .bind(need.deep)
                    .bind(need.pin.as_slice())
                    .bind(need.peer.as_slice());
            }
            let added = query.execute(&mut self.connection).await.map_err(failed)?.rows_affected();
            if self.last_earlier > 0 && added < piece.len() as u64 {
                self.count_meetings(piece).await?;
            }
        }
        Ok(())
    }

    async fn count_meetings(&mut self, needs: &[Need]) -> Result<()> {
        let sql = "SELECT pin, count(*) FROM json_each(?) j CROSS JOIN reached r ON r.cid = unhex(j.value) WHERE r.id <= ? GROUP BY pin";
        let query = sqlx::query_as(sql).bind(hex_list(needs.iter().map(|need| &need.cid))).bind(self.last_earlier);
        let counts: Vec<(Vec<u8>, u64)> = query.fetch_all(&mut self.connection).await.map_err(failed)?;
        for (pin, count) in counts {
            if self.meetings.len() < MAX_MET_PINS || self.meetings.contains_key(&pin) {
                *self.meetings.entry(pin).or_default() += count;
            }
        }
        Ok(())
    }

    /// Begins another part of the walk. It neither follows nor lists the blocks that earlier parts have reached.
    pub fn begin_part(&mut self) {
        self.last_earlier = self.position;
        self.last_required = i64::MAX;
        self.meetings.clear();
    }

    /// Forgets what this part has reached, so that a later part reaches it again.
    pub async fn forget_part(&mut self) -> Result<()> {
        self.position = self.last_earlier;
        let query = sqlx::query("DELETE FROM reached WHERE id > ?").bind(self.last_earlier);
        query.execute(&mut self.connection).await.map_err(failed)?;
        Ok(())
    }

    /// The earlier pin whose blocks this part has met most often.
    pub fn closest_pin(&self) -> Option<&[u8]> {
        self.meetings.iter().max_by_key(|(_, count)| **count).map(|(pin, _)| pin.as_slice())
    }

    /// The size of the blocks that this part has reached.
    pub async fn part_bytes(&mut self) -> Result<u64> {
        let sql = "SELECT ifnull(sum(length), 0) FROM reached r CROSS JOIN blocks b ON b.cid = r.cid WHERE r.id > ?";
        sqlx::query_scalar(sql).bind(self.last_earlier).fetch_one(&mut self.connection).await.map_err(failed)
    }

    /// Returns where these blocks are, up to the first one that the target lacks.
    pub async fn locate(&mut self, cids: &[Vec<u8>]) -> Result<Vec<Located>> {
        let sql = "
            SELECT b.pack, b.entry, x'', (SELECT json_group_array(json_array(pack, start)) FROM spares WHERE cid = b.cid), true
            FROM json_each(?) j LEFT JOIN blocks b ON b.cid = unhex(j.value)";
        let rows = sqlx::query(sql).bind(hex_list(cids)).fetch_all(&mut self.connection).await.map_err(failed)?;
        rows.iter().take_while(|row| row.get::<Option<i64>, _>(0).is_some()).map(located).collect()
    }

    /// Returns the next blocks of the walk, each with its entry if the target has it. Empty at the end.
    pub async fn next(&mut self, limit: u32) -> Result<Vec<(Need, Option<Entry>)>> {
        /// Entries of wide directories are large, so fewer blocks are returned.
        const MAX_ENTRY_BYTES: usize = 8 << 20;
        let sql = "SELECT r.id, r.cid, deep, pin, peer, entry FROM reached r LEFT JOIN blocks b ON b.cid = r.cid WHERE r.id > ? ORDER BY r.id LIMIT +?";
        let mut rows = sqlx::query(sql).bind(self.position).bind(limit).fetch(&mut self.connection);
        let mut next = Vec::new();
        let mut bytes = 0;
        while bytes < MAX_ENTRY_BYTES
            && let Some(row) = rows.try_next().await.map_err(failed)?
        {
            self.position = row.get(0);
            let encoded = row.get::<Option<&[u8]>, _>(5);
            bytes += encoded.map_or(0, <[u8]>::len);
            let need = Need { cid: row.get(1), deep: row.get(2), pin: row.get(3), peer: row.get(4) };
            let entry = encoded.map(Entry::decode).transpose().map_err(failed)?;
            next.push((need, entry));
        }
        Ok(next)
    }

    /// The backup is complete without the blocks that the walk reaches from now on.
    pub fn end_required(&mut self) {
        self.last_required = self.position;
    }

    /// Begins a new walk.
    pub async fn forget_reached(&mut self) -> Result<()> {
        self.position = 0;
        self.begin_part();
        sqlx::query("DELETE FROM reached").execute(&mut self.connection).await.map_err(failed)?;
        Ok(())
    }

    /// The blocks of this part of the walk that are in an index, in the order in which they are stored.
    pub fn reached(&mut self) -> BoxStream<'_, Result<Located>> {
        // CROSS JOIN makes the work follow the number of reached blocks, and not the size of the target.
        let sql = "
            SELECT b.pack, b.entry, r.pin,
                (SELECT json_group_array(json_array(pack, start)) FROM spares WHERE cid = b.cid), min(r.id) <= ?
            FROM reached r NOT INDEXED CROSS JOIN blocks b ON b.cid = r.cid WHERE r.id > ? GROUP BY r.cid ORDER BY b.pack, b.start";
        let rows = sqlx::query(sql).bind(self.last_required).bind(self.last_earlier).fetch(&mut self.connection);
        rows.map(|row| located(&row.map_err(failed)?)).boxed()
    }

    /// Whether a reached block is marked as damaged, or its pack is gone.
    pub async fn has_reached_damage(&mut self) -> Result<bool> {
        let sql = "SELECT 1 FROM reached r CROSS JOIN blocks b ON b.cid = r.cid WHERE b.damaged LIMIT 1";
        let row = sqlx::query(sql).fetch_optional(&mut self.connection).await.map_err(failed)?;
        Ok(row.is_some())
    }

    /// The size of the reached blocks in each pack. `None` if it has none.
    pub async fn reached_bytes(&mut self) -> Result<Vec<Option<u64>>> {
        let sql = "SELECT pack, sum(length) FROM blocks WHERE cid IN (SELECT cid FROM reached) GROUP BY pack";
        let mut bytes = vec![None; self.packs.len()];
        for row in sqlx::query(sql).fetch_all(&mut self.connection).await.map_err(failed)? {
            bytes[row.get::<i64, _>(0) as usize] = Some(row.get::<i64, _>(1) as u64);
        }
        Ok(bytes)
    }

    /// The packs that have a further copy of a reached block.
    pub async fn packs_with_reached_spares(&mut self) -> Result<HashSet<usize>> {
        let sql = "SELECT DISTINCT pack FROM spares WHERE cid IN (SELECT cid FROM reached)";
        let packs: Vec<i64> = sqlx::query_scalar(sql).fetch_all(&mut self.connection).await.map_err(failed)?;
        Ok(packs.into_iter().map(|pack| pack as usize).collect())
    }
}

fn located(row: &SqliteRow) -> Result<Located> {
    let spares: Vec<(usize, u64)> = serde_json::from_str(row.get(3)).map_err(failed)?;
    Ok(Located {
        pack: row.get::<i64, _>(0) as usize,
        entry: Entry::decode(row.get::<&[u8], _>(1)).map_err(failed)?,
        spares: spares.into_iter().map(|(pack, offset)| Spare { pack, offset }).collect(),
        pin: row.get(2),
        is_required: row.get(4),
    })
}

/// A list for `unhex(value)`.
fn hex_list<'a>(values: impl IntoIterator<Item = &'a Vec<u8>>) -> String {
    serde_json::json!(values.into_iter().map(hex::encode).collect::<Vec<_>>()).to_string()
}

async fn insert_entries(connection: &mut SqliteConnection, pack: usize, entries: &[Entry]) -> Result<()> {
    for (_, piece) in pieces(entries) {
        let sql = format!("INSERT INTO blocks VALUES {}", vec!["(?,?,?,?,?,?)"; piece.len()].join(","));
        let mut query = sqlx::query(AssertSqlSafe(sql));
        for entry in piece {
            query = query
                .bind(entry.cid.as_slice())
                .bind(pack as i64)
                .bind(entry.offset as i64)
                .bind(entry.length as i64)
                .bind(entry.damaged)
                .bind(entry.encode_to_vec());
        }
        query.execute(&mut *connection).await.map_err(failed)?;
    }
    Ok(())
}

/// Reads the index of a pack, and scans the pack for what the index lacks. `size` is `None` if it cannot be read.
async fn read_index(
    target: Target,
    name: String,
    mut revision: u16,
    size: Option<u64>,
    access: Access,
) -> Result<(Pack, Index)> {
    let file = target.get(&index_path(&name, revision)).await;
    if file.is_err() {
        target.check_present().await?;
    }
    let mut index = file.as_ref().ok().and_then(|file| Index::from_file(file.as_ref()?)).unwrap_or_default();
    let bytes = size.unwrap_or(0);
    let mut is_fully_known = size.is_some();
    let mut withheld = None;

    // The index is lost, or a repair by 0.3.0 has dropped all entries behind some damage.
    if index.entries.iter().all(|entry| entry.end() < bytes) && bytes > 0 {
        let pack = salvage::read(&target, &pack_path(&name), 0..bytes).await?;
        is_fully_known = pack.error.is_none();
        withheld = pack.error.filter(is_withheld);
        // If the indexes are archived too, a backup would upload everything again.
        if let Some(error) = withheld.clone().filter(|_| access == Access::Write && file.is_err()) {
            return Err(error);
        }
        let has_grown = salvage::add_unlisted(&mut index, &pack.bytes);
        // An index that cannot be read now may know more than the scan, so it is not replaced.
        if access == Access::Write && has_grown && is_fully_known && file.is_ok() {
            match index.replace(&target, &name, revision).await {
                Ok(written) => revision = written,
                // Pruning must go on, and the next scan finds the same blocks.
                Err(error) if error.code == Code::StorageFull => {}
                Err(error) => return Err(error),
            }
        }
    }

    for entry in &mut index.entries {
        entry.damaged |= entry.end() > bytes;
    }
    let block_bytes = index.entries.iter().map(|entry| entry.length).sum();
    let index_bytes = index.encoded_len() as u64;
    Ok((Pack { name, revision, bytes, block_bytes, index_bytes, is_fully_known, withheld }, index))
}
