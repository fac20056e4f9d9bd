//! The links between blocks, and from pins and holds to blocks. All functions run in the caller's transaction.
//!
//! Lists are passed to SQLite as JSON, so that one prepared statement serves every length. Each call is a trip to
//! another thread, so some have several statements. These must take their parameters in order, without numbers.

use bytes::Bytes;
use ipfs_unixfs::{codec, inline_data, is_leaf, stored_links};
use pinfold_base::{Cid, PinMode};
use serde_json::json;
use sqlx::SqliteConnection;

use crate::key::Key;
use crate::lookup::{insert_blocks, number_blocks};
use crate::running_clock::RunningClock;

/// The codecs by their numbers in the IDs of nodes. `RAW` stands for all codecs without links, and the last one for all
/// unknown codecs.
const CODECS: [u64; 8] =
    [codec::RAW, codec::DAG_PB, codec::DAG_CBOR, codec::DAG_JSON, codec::DAG_JOSE, codec::GIT_RAW, 0, 0];
/// The ID of a node is the ID of its block times this number, plus the number of its codec. The SQL statements contain
/// it as a literal.
pub const NODES_PER_BLOCK: i64 = CODECS.len() as i64;
/// Number of entries at the start of [`CODECS`] that are in use.
const KNOWN_CODECS: usize = 6;
const LEAF_CODEC: i64 = 0;
const UNKNOWN_CODEC: i64 = NODES_PER_BLOCK - 1;
/// The value of `released_at` for purged blocks.
pub const PURGED_AT: i64 = -1;
/// The value of `released_at` for blocks that a rebuild has found, until a pin has needed and released them.
pub const RESCUED_AT: i64 = 1;
/// Approximate number of rows that one transaction changes to settle nodes, in each direction.
pub const SETTLED_AT_ONCE: u64 = 16 * 1024;
/// Number of statements after which a transaction begins to count the rows.
const UNCOUNTED_STATEMENTS: u64 = 3;

/// A block as one codec reads it. The same bytes have different links in different codecs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub key: Key,
    pub codec: i64,
}

impl Node {
    pub fn of(cid: &Cid) -> Node {
        let codec = if is_leaf(cid) {
            LEAF_CODEC
        } else {
            let known = CODECS[..KNOWN_CODECS].iter().position(|codec| *codec == cid.codec());
            known.map_or(UNKNOWN_CODEC, |number| number as i64)
        };
        Node { key: Key::of(cid), codec }
    }

    /// The same block, read as if it had no links.
    pub fn without_links(&self) -> Node {
        Node { key: self.key.clone(), codec: LEAF_CODEC }
    }

    /// Returns a CID for the node with this ID and hash.
    pub fn cid(id: i64, hash: Vec<u8>) -> Option<Cid> {
        let codec = CODECS[(id % NODES_PER_BLOCK) as usize];
        let raw = Key::from_bytes(hash).to_cid()?;
        Some(Cid::new_v1(codec, *raw.hash()))
    }

    /// The nodes that a pin of this CID needs directly.
    pub fn roots(cid: &Cid, mode: PinMode) -> Vec<Node> {
        match (inline_data(cid), mode) {
            (None, PinMode::Recursive) => vec![Node::of(cid)],
            (None, PinMode::Direct) => vec![Node { key: Key::of(cid), codec: LEAF_CODEC }],
            (Some(data), PinMode::Recursive) => Node::children(cid, &Bytes::copy_from_slice(data)).unwrap_or_default(),
            (Some(_), PinMode::Direct) => Vec::new(),
        }
    }

    /// Returns `None` if the links of the block cannot be read.
    pub fn children(cid: &Cid, data: &Bytes) -> Option<Vec<Node>> {
        Some(stored_links(cid, data).ok()?.iter().map(Node::of).collect())
    }
}

/// Why a pin or a hold no longer keeps its blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Nobody will want the blocks back, and strangers do not get them.
    Unwanted,
    /// They stay for the retention time, and strangers still get them.
    Expired,
    /// The same, but strangers do not get them.
    Unpinned,
    Purged,
}

pub fn list(ids: &[i64]) -> String {
    json!(ids).to_string()
}

/// A list for `unhex(value)`.
pub fn hex_list<T: AsRef<[u8]>>(values: impl IntoIterator<Item = T>) -> String {
    json!(values.into_iter().map(hex::encode).collect::<Vec<_>>()).to_string()
}

/// Runs a statement whose only parameter is a list. Returns the number of changed rows.
pub async fn for_list(connection: &mut SqliteConnection, statement: &'static str, list: &str) -> sqlx::Result<u64> {
    Ok(sqlx::query(statement).bind(list).execute(connection).await?.rows_affected())
}

/// Returns the IDs of nodes, and creates the rows that do not exist. The caller must store or link these nodes.
pub async fn node_ids(connection: &mut SqliteConnection, nodes: &[&Node]) -> sqlx::Result<Vec<i64>> {
    if nodes.is_empty() {
        return Ok(Vec::new());
    }
    let (blocks, new_blocks) =
        number_blocks(connection, &nodes.iter().map(|node| &node.key).collect::<Vec<_>>()).await?;
    let ids: Vec<i64> = blocks.iter().zip(nodes).map(|(block, node)| block * NODES_PER_BLOCK + node.codec).collect();
    let create = concat!(
        insert_blocks!(),
        "INSERT OR IGNORE INTO nodes (id, state, parsed)
        SELECT value, b.size IS NOT NULL AND NOT b.damaged, value % 8 = 0 FROM json_each(?) CROSS JOIN blocks b ON b.id = value / 8"
    );
    sqlx::query(create).bind(new_blocks).bind(list(&ids)).execute(connection).await?;
    Ok(ids)
}

/// Adds links from parents, which are given by their IDs. Returns the IDs of the children.
pub async fn link(connection: &mut SqliteConnection, links: &[(i64, &Node)]) -> sqlx::Result<Vec<i64>> {
    let nodes: Vec<&Node> = links.iter().map(|(_, child)| *child).collect();
    let children = node_ids(connection, &nodes).await?;
    let pairs: Vec<[i64; 2]> = links.iter().zip(&children).map(|((parent, _), child)| [*parent, *child]).collect();
    if !pairs.is_empty() {
        let insert = "INSERT OR IGNORE INTO links SELECT value ->> 0, value ->> 1 FROM json_each(?)";
        for_list(connection, insert, &json!(pairs).to_string()).await?;
    }
    Ok(children)
}

/// Removes all links of pins, which are given by their positive IDs.
pub async fn release(
    connection: &mut SqliteConnection,
    holders: &[i64],
    why: Release,
    clock: &RunningClock,
) -> sqlx::Result<()> {
    if holders.is_empty() {
        return Ok(());
    }
    let holders = list(holders);
    if why != Release::Unwanted {
        let mark = "UPDATE blocks SET released_at = ?2, removed = max(removed, ?3)
            WHERE id IN (SELECT child / 8 FROM json_each(?1) j CROSS JOIN links ON links.parent = -j.value)";
        let time = if why == Release::Purged { PURGED_AT } else { clock.stamp(connection).await? };
        let is_removed = why != Release::Expired;
        sqlx::query(mark).bind(&holders).bind(time).bind(is_removed).execute(&mut *connection).await?;
    }
    for_list(connection, "DELETE FROM links WHERE parent IN (SELECT -value FROM json_each(?))", &holders).await?;
    Ok(())
}

/// The same for holds. They leave no mark on the blocks that others still need, and do not undo a purge.
pub async fn release_holds(
    connection: &mut SqliteConnection,
    holds: &[i64],
    why: Release,
    clock: &RunningClock,
) -> sqlx::Result<()> {
    let time = if why == Release::Unwanted { None } else { Some(clock.stamp(connection).await?) };
    let release = "UPDATE blocks SET released_at = iif(released_at < 0, released_at, ifnull(?, released_at)),
            removed = max(removed, ?)
        WHERE id IN (SELECT child / 8 FROM json_each(?) j CROSS JOIN links ON links.parent = -j.value
            GROUP BY child HAVING count(*) >= (SELECT refs FROM nodes WHERE id = child));
        DELETE FROM links WHERE parent IN (SELECT -value FROM json_each(?))";
    let release = sqlx::query(release).bind(time).bind(why != Release::Expired).bind(list(holds)).bind(list(holds));
    release.execute(connection).await?;
    Ok(())
}

/// A statement that changes some of the nodes in a partial index. The triggers follow the links in which such a node is
/// the `$end`, so the statement takes only as many nodes as have about 4096 of them.
macro_rules! settle_some {
    ($change:literal, $index:literal, $end:literal) => {
        concat!(
            "WITH some AS MATERIALIZED (SELECT id, (SELECT count(*) FROM links WHERE ",
            $end,
            " = nodes.id) AS links FROM nodes INDEXED BY ",
            $index,
            " LIMIT 512) UPDATE nodes SET ",
            $change,
            " WHERE id IN (SELECT id FROM (SELECT id, sum(links) OVER (ROWS UNBOUNDED PRECEDING) - links AS earlier FROM some)
                WHERE earlier < 4096)"
        )
    };
}

macro_rules! acquire_some {
    () => {
        settle_some!("needed = 1", "to_acquire WHERE refs > 0 AND NOT needed", "parent")
    };
}

macro_rules! judge_some {
    () => {
        settle_some!(
            "whole = (state = 2 AND lacks = 0)",
            "to_judge WHERE whole != (state = 2 AND lacks = 0) ORDER BY id DESC",
            "child"
        )
    };
}

/// The first steps of [`settle`] in one call, which are all that a small upload or pin needs. Returns whether nothing is
/// left.
async fn settle_quickly(connection: &mut SqliteConnection) -> sqlx::Result<bool> {
    let steps = concat!(
        acquire_some!(),
        ";",
        judge_some!(),
        "; SELECT NOT EXISTS (SELECT 1 FROM nodes INDEXED BY to_acquire WHERE refs > 0 AND NOT needed)
            AND NOT EXISTS (SELECT 1 FROM nodes INDEXED BY to_release WHERE refs = 0 AND needed)
            AND NOT EXISTS (SELECT 1 FROM nodes INDEXED BY to_judge WHERE whole != (state = 2 AND lacks = 0))"
    );
    sqlx::query_scalar(steps).fetch_one(connection).await
}

/// Passes changes on through the DAGs: downwards which nodes are needed, and upwards which are whole. Returns false if
/// some work remains for another transaction.
///
/// Nothing is released before everything has been acquired, so a block that passes from one holder to another is never
/// garbage in between. Each direction has its own limit, and the newest nodes are judged first, so that a large removal
/// does not hold up new pins.
pub async fn settle(connection: &mut SqliteConnection, max_rows: u64) -> sqlx::Result<bool> {
    const DOWNWARDS: [&str; 2] = [
        acquire_some!(),
        // Garbage must be hashed again before it can be part of a complete copy.
        settle_some!("needed = 0, state = iif(state = 2, 1, state)", "to_release WHERE refs = 0 AND needed", "parent"),
    ];
    const UPWARDS: [&str; 1] = [judge_some!()];

    if settle_quickly(connection).await? {
        return Ok(true);
    }

    let is_settled_downwards = repeat_each(connection, &DOWNWARDS, max_rows).await?;
    let is_settled_upwards = repeat_each(connection, &UPWARDS, max_rows).await?;
    Ok(is_settled_downwards && is_settled_upwards)
}

/// Repeats each statement until it changes nothing. Returns false if they reach `max_rows` before.
async fn repeat_each(connection: &mut SqliteConnection, steps: &[&'static str], max_rows: u64) -> sqlx::Result<bool> {
    /// The cost of a statement, in rows. It limits the time for a DAG that is one long chain.
    const STATEMENT_COST: u64 = 16;

    let mut statements = 0;
    let mut first_total = None;
    for step in steps {
        while sqlx::query(*step).execute(&mut *connection).await?.rows_affected() > 0 {
            statements += 1;
            if statements < UNCOUNTED_STATEMENTS {
                continue;
            }
            // This includes what the triggers have changed.
            let total: u64 = sqlx::query_scalar("SELECT total_changes()").fetch_one(&mut *connection).await?;
            let rows = total - *first_total.get_or_insert(total);
            if rows + statements * STATEMENT_COST > max_rows {
                return Ok(false);
            }
        }
    }
    Ok(true)
}
