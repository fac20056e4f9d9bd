//! Finds contradictions in the index. SQLite has no checksums, so a wrong byte can hide an intact block, or make a row
//! name the data of another one. Each function fails with an error that makes the next start rebuild the index.

use ipfs_unixfs::{Verified, codec};
use pinfold_base::Cid;
use sqlx::SqliteConnection;

use super::{Presence, Store};
use crate::Result;
use crate::database::contradiction;
use crate::files::MAX_SMALL_BYTES;
use crate::graph::NODES_PER_BLOCK;
use crate::key::{Key, hash_function};
use crate::lookup::{block_id, key_list};

/// A condition on the block `b` and the record `r` at its place. A header has 38 bytes and the hash.
macro_rules! disagrees_with_record {
    () => {
        "b.place IS NOT NULL AND (r.block IS NOT b.id OR r.length IS NOT 38 + length(b.hash) + b.size)"
    };
}

/// The function and the data in the row that a block names, and the hash of the block.
type Place = (Option<i64>, Option<Vec<u8>>, Vec<u8>);

/// Fails if the data of one of these blocks is wrong because its row leads to the wrong place.
pub(super) async fn check_places(connection: &mut SqliteConnection, keys: &[Key]) -> sqlx::Result<()> {
    let query = concat!(
        "SELECT total(",
        disagrees_with_record!(),
        ") > 0, total(b.place IS NULL OR b.small IS NOT NULL) > 0 FROM json_each(?) j CROSS JOIN blocks b ON b.id = ",
        block_id!("j.value"),
        " LEFT JOIN records r ON r.place = b.place"
    );
    let (disagrees, may_have_rows) =
        sqlx::query_as(query).bind(key_list(keys.iter())).fetch_one(&mut *connection).await?;
    if disagrees {
        return Err(contradiction("a block and its record disagree"));
    }
    if may_have_rows { check_rows(connection, keys).await } else { Ok(()) }
}

/// The same for the small blocks of formats 2 and 3.
async fn check_rows(connection: &mut SqliteConnection, keys: &[Key]) -> sqlx::Result<()> {
    let query = concat!(
        "SELECT s.function, s.data, b.hash FROM json_each(?1) j CROSS JOIN blocks b ON b.id = ",
        block_id!("j.value"),
        "
        LEFT JOIN small s ON s.id = b.small WHERE b.small IS NOT NULL OR (b.place IS NULL AND b.size <= ?2 AND b.checked_at > 0)"
    );
    let query = sqlx::query_as(query).bind(key_list(keys.iter())).bind(MAX_SMALL_BYTES as i64);
    let rows: Vec<Place> = query.fetch_all(&mut *connection).await?;

    let mut others = Vec::new();
    for (function, data, hash) in rows {
        let (Some(function), Some(data)) = (function, data) else {
            return Err(contradiction("the row of a small block cannot be found"));
        };
        let cid = Key::from_bytes(hash).to_cid().ok_or_else(|| contradiction("a block has an invalid hash"))?;
        let data = bytes::Bytes::from(data);
        if Verified::check(cid, data.clone()).is_err()
            && let Some(function) = hash_function(function)
        {
            others.push(Key::of(&Cid::new_v1(codec::RAW, function.digest(&data))));
        }
    }
    if others.is_empty() {
        return Ok(());
    }

    let query = concat!(
        "SELECT EXISTS (SELECT 1 FROM json_each(?) j CROSS JOIN blocks b ON b.id = ",
        block_id!("j.value"),
        " WHERE b.size IS NOT NULL)"
    );
    let query = sqlx::query_scalar(query).bind(key_list(others.iter()));
    if query.fetch_one(connection).await? {
        return Err(contradiction("a block names the data of another one"));
    }
    Ok(())
}

/// Fails if the counts of the blocks with IDs above `after` and up to `last` contradict their links. A node without a
/// block also shows that damage has hidden rows from the caller.
pub(super) async fn check_counts(connection: &mut SqliteConnection, after: i64, last: i64) -> sqlx::Result<()> {
    let query = concat!(
        "SELECT EXISTS (SELECT 1 FROM nodes n LEFT JOIN blocks b ON b.id = n.id / 8
            WHERE n.id BETWEEN ?1 * 8 + 8 AND ?2 * 8 + 7 AND (b.id IS NULL
                OR ifnull(n.parsed + 0, -1) NOT IN (0, 1, 2)
                OR (n.state > 0) IS NOT (b.size IS NOT NULL AND NOT b.damaged)
                OR n.refs IS NOT (SELECT count(*) FROM links l LEFT JOIN nodes p ON p.id = l.parent
                    WHERE l.child = n.id AND (l.parent < 0 OR p.needed))
                OR n.private_refs IS NOT (SELECT count(*) FROM links l LEFT JOIN nodes p ON p.id = l.parent
                    WHERE l.child = n.id AND iif(l.parent < 0, l.private, p.needed AND p.private))
                OR n.lacks IS NOT (SELECT count(*) FROM links l LEFT JOIN nodes c ON c.id = l.child
                    WHERE l.parent = n.id AND c.whole IS NOT 1)))
        OR EXISTS (SELECT 1 FROM blocks b WHERE b.id > ?1 AND b.id <= ?2
            AND (holds, b.private) IS NOT (SELECT count(*), ifnull(min(n.private), b.private) FROM nodes n
                    WHERE n.id BETWEEN b.id * 8 AND b.id * 8 + 7 AND needed))
        OR EXISTS (SELECT 1 FROM blocks b LEFT JOIN records r ON r.place = b.place WHERE b.id > ?1 AND b.id <= ?2 AND ",
        disagrees_with_record!(),
        ")"
    );
    let last = last.min(i64::MAX / NODES_PER_BLOCK);
    if sqlx::query_scalar(query).bind(after).bind(last).fetch_one(connection).await? {
        return Err(contradiction("the counts of a block contradict its links, or its place its record"));
    }
    Ok(())
}

impl Store {
    /// Fails if the index says that the DAG below `root` is whole, although it does not know this block of it.
    pub async fn check_absence(&self, root: &Cid, missing: &Cid) -> Result<()> {
        if self.presence(&[*root, *missing]).await? == [Presence::Whole, Presence::Absent] {
            return Err(self.shared.database.report_damage("a block of a whole DAG cannot be found"));
        }
        Ok(())
    }
}
