//! Reads blocks. A block that the database does not contain is looked for among the files, even if it has no row. A
//! store therefore serves its files before they have been adopted.

use std::io;

use ipfs_unixfs::Verified;
use pinfold_base::{Cid, PinMode};
use serde_json::json;

use super::Store;
use crate::Result;
use crate::files::{BlockFiles, Found};
use crate::graph::{Node, RESCUED_AT, hex_list};
use crate::key::Key;

/// Limits on the blocks that are read together. The size is approximate.
const RUN_BLOCKS: usize = 128;
const RUN_BYTES: usize = 2 * 1024 * 1024;

/// Who gets the blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    Member,
    /// Does not get the blocks of removed pins.
    Stranger,
}

/// What the index knows about a block and the DAG below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Absent,
    Damaged,
    /// It has to be read and [confirmed](Store::confirm) before it counts.
    Unchecked,
    /// It counts, but something below it does not.
    Intact,
    /// Every block of the DAG has been hashed, and has been needed ever since.
    Whole,
}

/// How much of a DAG the store has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remainder {
    All,
    /// A block is absent or known to be damaged.
    Incomplete,
    /// The DAG is too large for a quick answer, or the index does not know all of its links.
    Unknown,
}

/// What the index says about a block that is to be read: whether it is stored, whether it belongs only to removed pins,
/// and its data if it is small.
type Row = (bool, bool, Option<Vec<u8>>);

impl Store {
    /// Reads a block. A damaged or unreadable block counts as missing, and is reported.
    pub async fn get(&self, cid: &Cid) -> Result<Option<Verified>> {
        Ok(self.get_run(std::slice::from_ref(cid), Reader::Member).await?.pop().flatten())
    }

    /// Like [`get`](Store::get), for the first blocks of a list. Returns at least one result, unless the list is empty.
    pub async fn get_run(&self, cids: &[Cid], reader: Reader) -> Result<Vec<Option<Verified>>> {
        let cids = cids[..cids.len().min(RUN_BLOCKS)].to_vec();
        // A rebuild does not know which blocks were removed, so all count as removed until a pin needs them again.
        let is_rebuilding = self.adoption().is_some_and(|adoption| adoption.is_rebuild) || self.is_moving_blocks();
        let query = "SELECT b.size IS NOT NULL, ifnull(b.holds, 0) = 0 AND (?2 OR b.removed IS 1 OR b.released_at IS ?3), s.data
            FROM json_each(?1) j LEFT JOIN blocks b ON b.hash = unhex(j.value) LEFT JOIN small s ON s.id = b.small";
        let hashes = hex_list(cids.iter().map(|cid| cid.hash().to_bytes()));
        let work = async {
            let old = self.shared.read_old(&cids).await;
            let query = sqlx::query_as(query).bind(hashes).bind(is_rebuilding).bind(RESCUED_AT);
            let mut rows: Vec<Row> = query.fetch_all(&self.shared.database.readers).await?;
            for ((_, _, data), old) in rows.iter_mut().zip(old) {
                if data.is_none() {
                    *data = old.map(|block| block.into_data().into());
                }
            }
            // All blocks are read on one blocking thread, because switching threads for each would be slower.
            self.shared.blocking(move |files| read_run(files, cids, rows, reader)).await
        };

        let mut blocks = Vec::new();
        let mut damaged = Vec::new();
        for (cid, found) in self.shared.run("read blocks", work).await? {
            match found {
                Found::Intact(block) => blocks.push(Some(block)),
                Found::Absent => blocks.push(None),
                Found::Damaged(reason) => {
                    damaged.push((Key::of(&cid), reason));
                    blocks.push(None);
                }
            }
        }

        // Only log an error, because the reader can get the block from another source.
        if let Err(error) = self.mark_damaged(damaged).await {
            tracing::error!(%error, "cannot record that a block is damaged");
        }
        Ok(blocks)
    }

    /// Whether the data of a block exists, and is not known to be damaged. This hashes it only after damage that could
    /// not be recorded.
    pub async fn contains(&self, cid: &Cid) -> Result<bool> {
        if self.is_moving_blocks() {
            return Ok(self.get(cid).await?.is_some());
        }
        let key = Key::of(cid);
        if self.shared.suspects.lock().contains(&key) {
            if self.get(cid).await?.is_none() {
                return Ok(false);
            }
            self.shared.suspects.lock().remove(&key);
        }

        let work = async {
            let query = sqlx::query_as("SELECT damaged, small IS NOT NULL FROM blocks WHERE hash = ?")
                .bind(key.as_bytes().to_vec());
            let row: Option<(bool, bool)> = query.fetch_optional(&self.shared.database.readers).await?;
            let (is_damaged, is_small) = row.unwrap_or((false, false));
            if is_damaged {
                return Ok(false);
            }
            if is_small {
                return Ok(true);
            }
            self.shared.blocking(move |files| Ok(files.size(&key)?.is_some())).await
        };
        self.shared.run("look up a block", work).await
    }

    /// Says for each block whether a pin or a temporary pin needs it, and if so, its size unless it is absent or
    /// damaged. This does not read the blocks.
    pub async fn needed(&self, cids: &[Cid]) -> Result<Vec<(bool, Option<u64>)>> {
        let query = "SELECT b.id IS NOT NULL, iif(b.damaged, NULL, b.size) FROM json_each(?) j
            LEFT JOIN blocks b ON b.hash = unhex(j.value) AND b.holds > 0";
        let query = sqlx::query_as(query).bind(hex_list(cids.iter().map(|cid| cid.hash().to_bytes())));
        self.shared.run("look up blocks", query.fetch_all(&self.shared.database.readers)).await
    }

    /// Says whether a pin of this CID would find all of its blocks, even if they are garbage. This reads no content, and
    /// at most `max_rows` rows.
    pub async fn remainder(&self, root: &Cid, mode: PinMode, max_rows: u32) -> Result<Remainder> {
        if self.adoption().is_some() {
            return Ok(Remainder::Unknown);
        }
        let roots = Node::roots(root, mode);
        let roots: Vec<_> = roots.iter().map(|node| json!([hex::encode(node.key.as_bytes()), node.codec])).collect();
        // A root without a row gets the ID 0, which no node has.
        let query = "WITH RECURSIVE below (id) AS (
                SELECT ifnull(b.id * 8 + (j.value ->> 1), 0) FROM json_each(?1) j LEFT JOIN blocks b ON b.hash = unhex(j.value ->> 0)
                UNION SELECT child FROM below CROSS JOIN links ON parent = below.id LIMIT +?2)
            SELECT count(*), ifnull(max(b.size IS NULL OR b.damaged), 0), ifnull(max(below.id % 8 > 0 AND n.parsed IS NOT 1), 0)
            FROM below LEFT JOIN blocks b ON b.id = below.id / 8 LEFT JOIN nodes n ON n.id = below.id";
        let query = sqlx::query_as(query).bind(json!(roots).to_string()).bind(max_rows);
        let (rows, is_lacking, has_unknown_links): (u32, bool, bool) =
            self.shared.run("look up a DAG", query.fetch_one(&self.shared.database.readers)).await?;
        if is_lacking {
            return Ok(Remainder::Incomplete);
        }
        Ok(if has_unknown_links || rows >= max_rows { Remainder::Unknown } else { Remainder::All })
    }

    /// Looks up nodes in the index, without reading them.
    pub async fn presence(&self, cids: &[Cid]) -> Result<Vec<Presence>> {
        let nodes = cids.iter().map(Node::of).map(|node| json!([hex::encode(node.key.as_bytes()), node.codec]));
        let query = "SELECT json_group_array(CASE WHEN n.state = 2 THEN 2 + (n.whole AND n.lacks = 0 AND n.needed)
                WHEN b.damaged THEN 4 ELSE b.size IS NOT NULL END ORDER BY j.key)
            FROM json_each(?) j LEFT JOIN blocks b ON b.hash = unhex(j.value ->> 0)
            LEFT JOIN nodes n ON n.id = b.id * 8 + (j.value ->> 1)";
        let query = sqlx::query_scalar(query).bind(json!(nodes.collect::<Vec<_>>()).to_string());
        let found: String = self.shared.run("look up blocks", query.fetch_one(&self.shared.database.readers)).await?;

        // Files that are not adopted yet have no rows.
        let unknown = if self.adoption().is_some() { Presence::Unchecked } else { Presence::Absent };
        // The result is a JSON array with one digit for each node.
        let presence = |character: u8| match character {
            b'0' => Some(unknown),
            b'1' => Some(Presence::Unchecked),
            b'2' => Some(Presence::Intact),
            b'3' => Some(Presence::Whole),
            b'4' => Some(Presence::Damaged),
            _ => None,
        };
        Ok(found.bytes().filter_map(presence).collect())
    }
}

/// Reads and hashes blocks until about [`RUN_BYTES`] are reached.
fn read_run(files: &BlockFiles, cids: Vec<Cid>, rows: Vec<Row>, reader: Reader) -> io::Result<Vec<(Cid, Found)>> {
    let mut run = Vec::with_capacity(rows.len());
    let mut bytes = 0;
    for (cid, (is_stored, is_removed, data)) in cids.into_iter().zip(rows) {
        let found = if is_removed && reader == Reader::Stranger {
            Found::Absent
        } else if let Some(data) = data {
            Found::check(&cid, data.into())
        } else if bytes >= RUN_BYTES {
            break;
        } else {
            match files.read(&cid, true) {
                Ok(Found::Absent) if is_stored => Found::Damaged("its data has vanished".to_owned()),
                Ok(found) => found,
                Err(error) if run.is_empty() => return Err(error),
                // The next call begins with the block that has failed.
                Err(_) => break,
            }
        };

        if let Found::Intact(block) = &found {
            bytes += block.data().len();
        }
        run.push((cid, found));
    }
    Ok(run)
}
