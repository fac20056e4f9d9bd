//! Hashes all blocks in the order of their rows, and remembers how far it has got.

use std::io;

use ipfs_unixfs::MAX_BLOCK_BYTES;

use super::Store;
use crate::Result;
use crate::database::{set, setting};
use crate::files::{BlockFiles, Found, in_parallel};
use crate::key::Key;

/// Limits of one step. The size is approximate.
const STEP_BLOCKS: u32 = 256;
const STEP_BYTES: u64 = 32 * MAX_BLOCK_BYTES as u64;

// The keys of the state in the table `meta`.
const DUE_AT: &str = "scrub_due";
const BEGAN_AT: &str = "scrub_began";
const POSITION: &str = "scrub_position";
const VERIFIED_AT: &str = "scrub_verified";

/// The ID, the hash and the size of a block, and its data if it is small.
type Row = (i64, Vec<u8>, u64, Option<Vec<u8>>);

/// The progress of scrubbing. Times are Unix seconds, and 0 if there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubState {
    /// When the next pass is due.
    pub due_at: i64,
    /// When the running pass began.
    pub began_at: i64,
    /// The last row that the running pass has hashed.
    pub position: i64,
    /// When the last complete pass began.
    pub verified_at: i64,
}

/// The result of one step of scrubbing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubStep {
    /// The last row that has been hashed.
    pub position: i64,
    pub blocks: u64,
    /// How many of these blocks are damaged.
    pub damaged: u64,
}

impl Store {
    pub async fn scrub_state(&self) -> Result<ScrubState> {
        let work = async {
            let mut connection = self.shared.database.readers.acquire().await?;
            Ok(ScrubState {
                due_at: setting(&mut connection, DUE_AT).await?,
                began_at: setting(&mut connection, BEGAN_AT).await?,
                position: setting(&mut connection, POSITION).await?,
                verified_at: setting(&mut connection, VERIFIED_AT).await?,
            })
        };
        self.shared.run("read the state of scrubbing", work).await
    }

    /// Also records that the rows between the saved position and the new one have been hashed since `hashed_since`.
    pub async fn save_scrub_state(&self, state: ScrubState, hashed_since: i64) -> Result<()> {
        let work = async {
            let mut writing = self.shared.begin().await?;
            let update = "UPDATE blocks SET checked_at = max(checked_at, ?) WHERE id > ? AND id <= ? AND size IS NOT NULL AND NOT damaged";
            let saved = setting(&mut writing, POSITION).await?;
            sqlx::query(update).bind(hashed_since).bind(saved).bind(state.position).execute(&mut *writing).await?;

            set(&mut writing, DUE_AT, state.due_at).await?;
            set(&mut writing, BEGAN_AT, state.began_at).await?;
            set(&mut writing, POSITION, state.position).await?;
            set(&mut writing, VERIFIED_AT, state.verified_at).await?;
            writing.commit().await
        };
        self.shared.run("save the state of scrubbing", work).await
    }

    /// Hashes some blocks that follow `position`, and marks those that are damaged. Returns `None` at the end.
    pub async fn scrub_after(&self, position: i64) -> Result<Option<ScrubStep>> {
        let query = "SELECT b.id, hash, size, data FROM blocks b LEFT JOIN small s ON s.id = b.small
            WHERE b.id > ? AND size IS NOT NULL ORDER BY b.id LIMIT +?";
        let work = async {
            let query = sqlx::query_as(query).bind(position).bind(STEP_BLOCKS);
            let rows: Vec<Row> = query.fetch_all(&self.shared.database.readers).await?;
            self.shared.blocking(move |files| hash_rows(files, rows)).await
        };
        let Some(hashed) = self.shared.run("hash blocks", work).await? else { return Ok(None) };

        let step = ScrubStep { position: hashed.last_id, blocks: hashed.blocks, damaged: hashed.damaged.len() as u64 };
        self.mark_damaged(hashed.damaged).await?;
        Ok(Some(step))
    }
}

struct Hashed {
    last_id: i64,
    blocks: u64,
    /// The damaged blocks, each with the reason.
    damaged: Vec<(Key, String)>,
}

/// Hashes blocks until about [`STEP_BYTES`] are reached. Returns `None` if there are no rows.
fn hash_rows(files: &BlockFiles, rows: Vec<Row>) -> io::Result<Option<Hashed>> {
    let mut last_id = None;
    let mut bytes = 0;
    let mut checked = Vec::new();
    let mut large = Vec::new();
    for (id, hash, size, data) in rows {
        let key = Key::from_bytes(hash);
        match (key.to_cid(), data) {
            (Some(cid), Some(data)) => checked.push((key, Found::check(&cid, data.into()))),
            (Some(cid), None) => large.push((key, cid)),
            (None, _) => checked.push((key, Found::Damaged("its hash is invalid".to_owned()))),
        }
        last_id = Some(id);
        bytes += size;
        if bytes >= STEP_BYTES {
            break;
        }
    }
    let Some(last_id) = last_id else { return Ok(None) };

    let blocks = (checked.len() + large.len()) as u64;
    let mut outcomes = in_parallel(&large, |(key, cid)| Ok(damage_of(key, files.read(cid, false)?)))?;
    outcomes.extend(checked.into_iter().map(|(key, found)| damage_of(&key, found)));
    let damaged = outcomes.into_iter().flatten().collect();
    Ok(Some(Hashed { last_id, blocks, damaged }))
}

/// Returns the key and the reason, unless the block is intact.
fn damage_of(key: &Key, found: Found) -> Option<(Key, String)> {
    match found {
        Found::Intact(_) => None,
        Found::Absent => Some((key.clone(), "its data has vanished".to_owned())),
        Found::Damaged(reason) => Some((key.clone(), reason)),
    }
}
