//! Finds blocks by their hashes.
//!
//! Hashes are random, so each new one would change a page of its own in a large index. New blocks are therefore entered
//! in a small part of the table `short_keys`, under a few bytes, and are merged into the large part in the order of these.
//! The blocks of format 2 stay in the index that they had.

use std::borrow::Borrow;

use parking_lot::Mutex;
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
    let texts: Vec<String> = keys.into_iter().map(|key| key.borrow().for_lookup()).collect();
    serde_json::to_string(&texts).unwrap_or_default()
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
