//! Knows which blocks a target has, and which of them a walk has reached. It is a temporary database, so that memory
//! does not grow with the number of blocks.

use std::collections::HashSet;

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use pinfold_common::{Error, Result};
use pinfold_sqlite::lists::pieces;
use prost::Message as _;
use sqlx::{AssertSqlSafe, Connection as _, Row as _, SqliteConnection};

use crate::pack::{Entry, INDEXES, Index, PACKS, index_path, pack_path};
use crate::target::Target;

const CACHE_KIB: u32 = 32 * 1024;
const PARALLEL_READS: usize = 8;

/// - `blocks`: `pack` is a position in [`Catalog::packs`], and `entry` an encoded [`Entry`].
/// - `reached`: each block that a walk has reached, in the order of the walk. A block that is first reached by a direct
///   pin and later by a recursive one has two rows.
const TABLES: &str = "
    CREATE TABLE blocks (cid BLOB NOT NULL UNIQUE, pack INTEGER NOT NULL, start INTEGER NOT NULL, length INTEGER NOT NULL, entry BLOB NOT NULL);
    CREATE TABLE reached (id INTEGER PRIMARY KEY, cid BLOB NOT NULL, deep INTEGER NOT NULL, pin BLOB NOT NULL, peer BLOB NOT NULL, UNIQUE (cid, deep));
    BEGIN;
";

pub struct Pack {
    pub name: String,
    pub bytes: u64,
    /// The size of the blocks in its index.
    pub block_bytes: u64,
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
    pub packs: Vec<Pack>,
    /// Indexes whose packs do not exist.
    pub stray_indexes: Vec<String>,
    /// The last row of `reached` that [`Catalog::next`] has returned.
    position: i64,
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

        let name = |file: &object_store::ObjectMeta| file.location.filename().unwrap_or_default().to_owned();
        let mut indexes: HashSet<String> = target.list(INDEXES).await?.iter().map(name).collect();
        let pack = |file: &object_store::ObjectMeta| {
            Some(Pack { name: name(file).strip_suffix(".car")?.to_owned(), bytes: file.size, block_bytes: 0 })
        };
        let packs: Vec<Pack> = target.list(PACKS).await?.iter().filter_map(pack).collect();
        for pack in &packs {
            indexes.remove(&pack.name);
        }
        let names: Vec<String> = packs.iter().map(|pack| pack.name.clone()).collect();
        let mut catalog =
            Catalog { connection, packs, stray_indexes: indexes.into_iter().collect(), position: 0, _file: file };

        let reads = stream::iter(names).map(|name| read_index(target.clone(), name, access));
        let mut indexes = reads.buffered(PARALLEL_READS).enumerate();
        while let Some((number, index)) = indexes.next().await {
            catalog.add(number, index?).await?;
        }
        Ok(catalog)
    }

    async fn add(&mut self, number: usize, mut index: Index) -> Result<()> {
        let pack = &mut self.packs[number];
        index.entries.retain(|entry| entry.offset.saturating_add(entry.length) <= pack.bytes);
        pack.block_bytes = index.entries.iter().map(|entry| entry.length).sum();
        for (_, piece) in pieces(&index.entries) {
            let sql = format!("INSERT OR IGNORE INTO blocks VALUES {}", vec!["(?,?,?,?,?)"; piece.len()].join(","));
            let mut query = sqlx::query(AssertSqlSafe(sql));
            for entry in piece {
                query = query
                    .bind(entry.cid.as_slice())
                    .bind(number as i64)
                    .bind(entry.offset as i64)
                    .bind(entry.length as i64)
                    .bind(entry.encode_to_vec());
            }
            query.execute(&mut self.connection).await.map_err(failed)?;
        }
        Ok(())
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
            query.execute(&mut self.connection).await.map_err(failed)?;
        }
        Ok(())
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

    /// Begins a new walk.
    pub async fn forget_reached(&mut self) -> Result<()> {
        self.position = 0;
        sqlx::query("DELETE FROM reached").execute(&mut self.connection).await.map_err(failed)?;
        Ok(())
    }

    /// The entries of the reached blocks, each with the number of its pack, in the order in which they are stored.
    pub fn reached(&mut self) -> BoxStream<'_, Result<(usize, Entry)>> {
        let sql = "SELECT pack, entry FROM blocks WHERE cid IN (SELECT cid FROM reached) ORDER BY pack, start";
        let rows = sqlx::query(sql).fetch(&mut self.connection).map_err(failed);
        rows.and_then(async |row| {
            let pack = row.get::<i64, _>(0) as usize;
            let entry = Entry::decode(row.get::<&[u8], _>(1)).map_err(failed)?;
            Ok((pack, entry))
        })
        .boxed()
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
}

async fn read_index(target: Target, name: String, access: Access) -> Result<Index> {
    if let Some(index) = target.get(&index_path(&name)).await?.and_then(|file| Index::from_file(&file)) {
        return Ok(index);
    }

    let index = Index::from_pack(&target.get(&pack_path(&name)).await?.unwrap_or_default());
    if access == Access::Write {
        target.put(&index_path(&name), index.to_file()).await?;
    }
    Ok(index)
}
