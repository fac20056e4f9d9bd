//! Reads blocks. A block that the database does not contain is looked for among the files, even if it has no row. A
//! store therefore serves its files before they have been adopted.

use std::io;

use ipfs_unixfs::Verified;
use pinfold_base::{Cid, PinMode};
use serde_json::json;

use super::homes::{Home, HomeReader, Suspect};
use super::{Store, checksums};
use crate::files::Found;
use crate::graph::{Node, RESCUED_AT};
use crate::key::{Checksum, Key};
use crate::lookup::{block_id, key_list};
use crate::{Result, StoreError};

/// Limits on the blocks that are read together. The size is approximate.
const RUN_BLOCKS: usize = 128;
pub(super) const RUN_BYTES: usize = 2 * 1024 * 1024;
/// The assumed size of a file that has no row.
const UNKNOWN_BYTES: u64 = 256 * 1024;
/// Maximum number of attempts to read blocks that are being moved.
const MAX_ATTEMPTS: usize = 16;

/// Who gets the blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    Member,
    /// Gets only public blocks, and none of removed pins.
    Stranger,
    /// Gets public blocks until they are collected.
    LateStranger,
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

/// What the index says about a block that is to be read.
struct Row {
    cid: Cid,
    /// `None` unless the index has its data.
    size: Option<u64>,
    /// Whether it belongs only to removed pins.
    is_removed: bool,
    is_private: bool,
    home: Home,
    checksum: Option<Checksum>,
}

/// What shows that a large block is intact. Small ones are always hashed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Proof {
    Hash,
    ChecksumOrHash,
}

impl Store {
    /// Reads a block, and checks its hash. A damaged or unreadable block counts as missing, and is reported.
    pub async fn get(&self, cid: &Cid) -> Result<Option<Verified>> {
        Ok(self.hash_run(std::slice::from_ref(cid)).await?.pop().flatten())
    }

    /// Like [`get`](Store::get), for the first blocks of a list. Returns at least one result, unless the list is empty.
    pub async fn hash_run(&self, cids: &[Cid]) -> Result<Vec<Option<Verified>>> {
        self.read_run(cids, Reader::Member, Proof::Hash).await
    }

    /// The same for serving the blocks. A checksum is enough for this, but not for counting a copy as complete.
    pub async fn get_run(&self, cids: &[Cid], reader: Reader) -> Result<Vec<Option<Verified>>> {
        self.read_run(cids, reader, Proof::ChecksumOrHash).await
    }

    async fn read_run(&self, cids: &[Cid], reader: Reader, proof: Proof) -> Result<Vec<Option<Verified>>> {
        let cids = &cids[..cids.len().min(RUN_BLOCKS)];
        for _ in 0..MAX_ATTEMPTS {
            let work = async { self.verify_run(self.rows(cids).await?, reader, proof).await };
            let (blocks, suspects) = self.shared.run("read blocks", work).await?;
            let suspected = suspects.len();
            let damaged = self.without_moved(suspects).await?;
            let has_moved = damaged.len() < suspected;
            // Only log an error, because the reader can get the block from another source.
            if let Err(error) = self.mark_damaged(damaged).await {
                tracing::error!(%error, "cannot record that a block is damaged");
            }
            if !has_moved {
                return Ok(blocks);
            }
        }
        Err(StoreError::Timeout("embedded node: cannot read blocks: they keep moving; try again".to_owned()))
    }

    async fn rows(&self, cids: &[Cid]) -> sqlx::Result<Vec<Row>> {
        type Columns = (Option<u64>, bool, Option<bool>, Option<i64>, Option<Vec<u8>>, Option<Vec<u8>>);
        // A rebuild does not know which blocks were removed, so all count as removed until a pin needs them again.
        let is_rebuilding = self.is_rebuilding() || self.is_moving_blocks() || self.shared.has_orphans();
        let query = concat!(
            "SELECT b.size, ifnull(b.holds, 0) = 0 AND (?2 OR b.removed IS 1 OR b.released_at IS ?3),
                b.private, b.place, s.data, CAST(b.checksum AS BLOB)
            FROM json_each(?1) j LEFT JOIN blocks b ON b.id = ",
            block_id!("j.value"),
            " LEFT JOIN small s ON s.id = b.small"
        );
        let old = self.shared.read_old(cids).await;
        let query = sqlx::query_as(query).bind(key_list(cids.iter().map(Key::of))).bind(is_rebuilding).bind(RESCUED_AT);
        let found: Vec<Columns> = query.fetch_all(&self.shared.database.readers).await?;
        let is_converting = self.shared.is_converting();
        let row = |((cid, old), (size, is_removed, is_private, place, data, checksum)): (
            (&Cid, Option<Verified>),
            Columns,
        )| {
            let data = data.or(old.map(|block| block.into_data().into()));
            if size.is_none() {
                let (key, replay) = (Key::of(cid), self.shared.replay.lock());
                if let Some(home) = replay.home(&key) {
                    let is_private = !replay.is_public(&key);
                    return Row { cid: *cid, size: None, is_removed: false, is_private, home, checksum: None };
                }
            }
            let (home, checksum) = (Home::of(place, size, data), checksums::of_column(checksum));
            let is_private = is_private.unwrap_or(true) && !(is_converting && size.is_none());
            let is_private = is_private && !self.shared.replay.lock().is_public(&Key::of(cid));
            Row { cid: *cid, size, is_removed, is_private, home, checksum }
        };
        Ok(cids.iter().zip(old).zip(found).map(row).collect())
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

        let query = concat!("SELECT damaged, place, size, small IS NOT NULL FROM blocks WHERE id = ", block_id!("?1"));
        let query = sqlx::query_as(query).bind(key.for_lookup()).fetch_optional(&self.shared.database.readers);
        let row: Option<(bool, Option<i64>, Option<u64>, bool)> = self.shared.run("look up a block", query).await?;
        let (is_damaged, place, size, is_small) = row.unwrap_or_default();
        if is_damaged || is_small {
            return Ok(!is_damaged);
        }
        let has = |reader: &mut HomeReader<'_>, (key, home): (Key, Home)| reader.has(&key, &home);
        let looking = self.shared.read_each(vec![(key, Home::of(place, size, None))], |(_, home)| home, has);
        // The block may have moved meanwhile.
        let is_there = self.shared.run("look up a block", looking).await? == [Some(true)];
        Ok(is_there || (place.is_some() && self.get(cid).await?.is_some()))
    }

    /// Says for each block whether a pin or a hold needs it that counts for this reader, and if so, its size unless
    /// it is absent or damaged. This does not read the blocks.
    pub async fn needed(&self, cids: &[Cid], reader: Reader) -> Result<Vec<(bool, Option<u64>)>> {
        let query = concat!(
            "SELECT b.id IS NOT NULL, iif(b.damaged, NULL, b.size) FROM json_each(?) j
            LEFT JOIN blocks b ON b.id = ",
            block_id!("j.value"),
            " AND b.holds > 0 AND (? OR NOT b.private)"
        );
        let query = sqlx::query_as(query).bind(key_list(cids.iter().map(Key::of))).bind(reader == Reader::Member);
        self.shared.run("look up blocks", query.fetch_all(&self.shared.database.readers)).await
    }

    /// Says whether a pin of this CID would find all of its blocks, even if they are garbage. This reads no content, and
    /// at most `max_rows` rows.
    pub async fn remainder(&self, root: &Cid, mode: PinMode, max_rows: u32) -> Result<Remainder> {
        if self.adoption().is_some() {
            return Ok(Remainder::Unknown);
        }
        let roots = Node::roots(root, mode);
        let roots: Vec<_> = roots.iter().map(|node| json!([node.key.for_lookup(), node.codec])).collect();
        // A root without a row gets the ID 0, which no node has.
        let query = concat!("WITH RECURSIVE below (id) AS (
                SELECT ifnull(b.id * 8 + (j.value ->> 1), 0) FROM json_each(?1) j LEFT JOIN blocks b ON b.id = ", block_id!("j.value ->> 0"), "
                UNION SELECT child FROM below CROSS JOIN links ON parent = below.id LIMIT +?2)
            SELECT count(*), ifnull(max(b.size IS NULL OR b.damaged), 0), ifnull(max(below.id % 8 > 0 AND n.parsed IS NOT 1), 0)
            FROM below LEFT JOIN blocks b ON b.id = below.id / 8 LEFT JOIN nodes n ON n.id = below.id");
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
        let nodes = cids.iter().map(Node::of).map(|node| json!([node.key.for_lookup(), node.codec]));
        let query = concat!(
            "SELECT json_group_array(CASE WHEN n.state = 2 THEN 2 + (n.whole AND n.lacks = 0 AND n.needed)
                WHEN b.damaged THEN 4 ELSE b.size IS NOT NULL END ORDER BY j.key)
            FROM json_each(?) j LEFT JOIN blocks b ON b.id = ",
            block_id!("j.value ->> 0"),
            "
            LEFT JOIN nodes n ON n.id = b.id * 8 + (j.value ->> 1)"
        );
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

    /// Reads and verifies the first blocks, up to about [`RUN_BYTES`]. Those of one disk share a thread, because switching
    /// threads for each would be slower.
    async fn verify_run(
        &self,
        mut rows: Vec<Row>,
        reader: Reader,
        proof: Proof,
    ) -> sqlx::Result<(Vec<Option<Verified>>, Vec<Suspect>)> {
        let is_hidden = move |row: &Row| match reader {
            Reader::Member => false,
            Reader::Stranger => row.is_private || row.is_removed,
            Reader::LateStranger => row.is_private,
        };
        let unknown_size = if self.adoption().is_some() || self.shared.has_orphans() { UNKNOWN_BYTES } else { 0 };
        let mut bytes = 0_u64;
        let fits = |row: &&Row| {
            let is_below = bytes < RUN_BYTES as u64;
            let size = if let Home::Pack { size, .. } = row.home { size } else { row.size.unwrap_or(unknown_size) };
            bytes = bytes.saturating_add(if is_hidden(row) { 0 } else { size });
            is_below
        };
        rows.truncate(rows.iter().take_while(fits).count());

        let new_checksums = self.checksums.clone();
        let verify = move |homes: &mut HomeReader<'_>, row: Row| {
            Ok(if is_hidden(&row) { Ok((None, None)) } else { verify(homes, row, proof, &new_checksums) })
        };
        let mut run = Vec::new();
        let mut suspects = Vec::new();
        for verified in self.shared.read_each(rows, |row| &row.home, verify).await? {
            match verified.unwrap_or(Ok((None, None))) {
                Ok((block, suspect)) => {
                    run.push(block);
                    suspects.extend(suspect);
                }
                Err(error) if run.is_empty() => return Err(error.into()),
                // The next call begins with the block that has failed.
                Err(_) => break,
            }
        }
        Ok((run, suspects))
    }
}

fn verify(
    homes: &mut HomeReader<'_>,
    row: Row,
    proof: Proof,
    new_checksums: &checksums::Queue,
) -> io::Result<(Option<Verified>, Option<Suspect>)> {
    let Row { cid, size, home, checksum, .. } = row;
    let (key, place) = (Key::of(&cid), home.place());
    let reason = match Found::of(&cid, homes.read(&key, home), checksum.filter(|_| proof == Proof::ChecksumOrHash))? {
        Found::Intact(block) => {
            if size.is_some() && checksum.is_none() {
                checksums::correct(new_checksums, &block, None);
            }
            return Ok((Some(block), None));
        }
        Found::Absent => size.map(|_| "its data has vanished".to_owned()),
        Found::Damaged(reason) => Some(reason),
    };
    Ok((None, reason.map(|reason| Suspect { key, place, reason })))
}
