//! Finds blocks by their hashes.
//!
//! Hashes are random, so each new one would change a page of its own in a large index. New blocks are therefore entered
//! in a small part of the table `short_keys`, under a few bytes, and are merged into the large part in the order of these.
//! The blocks of format 2 stay in the index that they had.

use std::borrow::Borrow;
use std::collections::HashMap;

use parking_lot::Mutex;
use serde_json::json;
use sqlx::SqliteConnection;

use crate::key::{Key, SHORT_BYTES};

/// Number of different short keys.
const KEY_SPACE: u64 = 1 << (8 * SHORT_BYTES);
/// Minimum number of new blocks for one step of merging.
const STEP_BLOCKS: u64 = 512;
/// Number of new blocks during which the merging goes once through all keys: at least the first number, and the second
/// one times the square root of all blocks. A longer round writes the large part less often, but the small part grows.
const MIN_ROUND_BLOCKS: u64 = 32 * 1024;
const ROUND_FACTOR: u64 = 64;

/// An SQL expression for the ID of a block, or NULL. `$key` is an expression for the result of [`Key::for_lookup`].
macro_rules! block_id {
    ($key:literal) => {
        concat!(
            "coalesce((SELECT k.block FROM short_keys k CROSS JOIN blocks found ON found.id = k.block
                WHERE k.merged IN (0, 1) AND k.short_key = unhex(substr(",
            $key,
            ", 1, 12)) AND found.hash = unhex(substr(",
            $key,
            ", 13))), (SELECT found.id FROM blocks found WHERE found.short_key IS NULL AND found.hash = unhex(substr(",
            $key,
            ", 13))))"
        )
    };
}
pub(crate) use block_id;

/// A list for [`block_id`].
pub fn key_list(keys: impl IntoIterator<Item = impl Borrow<Key>>) -> String {
    json!(keys.into_iter().map(|key| key.borrow().for_lookup()).collect::<Vec<_>>()).to_string()
}

/// A statement that creates the rows of which [`number_blocks`] has returned a list.
macro_rules! insert_blocks {
    () => {
        "INSERT INTO blocks (id, short_key, hash)
            SELECT value ->> 0, unhex(substr(value ->> 1, 1, 12)), unhex(substr(value ->> 1, 13)) FROM json_each(?);"
    };
}
pub(crate) use insert_blocks;

/// Returns the IDs of blocks, and creates the rows that do not exist. The caller must store or link these blocks.
pub async fn block_ids(connection: &mut SqliteConnection, keys: &[&Key]) -> sqlx::Result<Vec<i64>> {
    let (ids, new_rows) = number_blocks(connection, keys).await?;
    sqlx::query(insert_blocks!()).bind(new_rows).execute(connection).await?;
    Ok(ids)
}

/// Returns the IDs of blocks, and a list of the rows that do not exist yet.
pub async fn number_blocks(connection: &mut SqliteConnection, keys: &[&Key]) -> sqlx::Result<(Vec<i64>, String)> {
    let query = concat!(
        "SELECT json_group_array(",
        block_id!("j.value"),
        " ORDER BY j.key), (SELECT ifnull(max(id), 0) FROM blocks) FROM json_each(?) j"
    );
    let texts: Vec<String> = keys.iter().map(|key| key.for_lookup()).collect();
    let query = sqlx::query_as(query).bind(json!(texts).to_string());
    let (known, mut last_id): (String, i64) = query.fetch_one(&mut *connection).await?;
    let known: Vec<Option<i64>> = serde_json::from_str(&known).map_err(|error| sqlx::Error::Decode(error.into()))?;

    let mut ids = Vec::with_capacity(keys.len());
    let mut new_ids = HashMap::new();
    let mut rows = Vec::new();
    for (id, text) in known.into_iter().zip(&texts) {
        if let Some(id) = id.or_else(|| new_ids.get(text).copied()) {
            ids.push(id);
            continue;
        }
        last_id += 1;
        ids.push(last_id);
        new_ids.insert(text, last_id);
        rows.push(json!([last_id, text]));
    }
    Ok((ids, json!(rows).to_string()))
}

/// Goes round through the short keys while blocks are added. Nothing depends on its position but speed.
pub struct Merging(Mutex<Position>);

struct Position {
    next_key: u64,
    /// Number of blocks that have been added since the last step.
    added: u64,
}

impl Merging {
    /// `start` should differ between processes, so that short-lived ones do not all merge the same keys.
    pub fn new(start: u64) -> Merging {
        Merging(Mutex::new(Position { next_key: start % KEY_SPACE, added: 0 }))
    }

    /// Merges a part of the keys that corresponds to the `added` blocks. `stored` is the number of all blocks.
    pub async fn advance(&self, connection: &mut SqliteConnection, added: u64, stored: u64) -> sqlx::Result<()> {
        let (first, last) = {
            let mut position = self.0.lock();
            position.added += added;
            if position.added < STEP_BLOCKS {
                return Ok(());
            }
            let round_blocks = (ROUND_FACTOR * stored.isqrt()).max(MIN_ROUND_BLOCKS);
            let first = position.next_key;
            let end = (first + KEY_SPACE / round_blocks * position.added).min(KEY_SPACE);
            *position = Position { next_key: end % KEY_SPACE, added: 0 };
            (first, end - 1)
        };

        let bytes = |key: u64| key.to_be_bytes()[size_of::<u64>() - SHORT_BYTES..].to_vec();
        let merge = "UPDATE OR REPLACE short_keys SET merged = 1 WHERE merged = 0 AND short_key BETWEEN ? AND ?";
        sqlx::query(merge).bind(bytes(first)).bind(bytes(last)).execute(connection).await?;
        Ok(())
    }
}
