//! Hashes all blocks in the order of their rows, and remembers how far it has got.

use ipfs_unixfs::MAX_BLOCK_BYTES;

use super::Store;
use crate::Result;
use crate::database::{set, setting};
use crate::files::{Found, in_parallel};
use crate::key::Key;

/// Limits of one step. The size is approximate.
const STEP_BLOCKS: u32 = 256;
const STEP_BYTES: u64 = 32 * MAX_BLOCK_BYTES as u64;
const KEYS: [&str; 4] = ["scrub_due", "scrub_began", "scrub_position", "scrub_verified"];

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

impl Store {
    pub async fn scrub_state(&self) -> Result<ScrubState> {
        let work = async {
            let mut connection = self.shared.database.readers.acquire().await?;
            let mut values = [0; KEYS.len()];
            for (value, key) in values.iter_mut().zip(KEYS) {
                *value = setting(&mut connection, key).await?;
            }
            let [due_at, began_at, position, verified_at] = values;
            Ok(ScrubState { due_at, began_at, position, verified_at })
        };
        self.shared.run("read the state of scrubbing", work).await
    }

    /// Also records that the rows between the saved position and the new one have been hashed since `hashed_since`.
    pub async fn save_scrub_state(&self, state: ScrubState, hashed_since: i64) -> Result<()> {
        let work = async {
            let mut writing = self.shared.begin().await?;
            let update = "UPDATE blocks SET checked_at = max(checked_at, ?) WHERE id > ? AND id <= ? AND size IS NOT NULL AND NOT damaged";
            let saved = setting(&mut writing, KEYS[2]).await?;
            sqlx::query(update).bind(hashed_since).bind(saved).bind(state.position).execute(&mut *writing).await?;
            for (key, value) in KEYS.into_iter().zip([state.due_at, state.began_at, state.position, state.verified_at])
            {
                set(&mut writing, key, value).await?;
            }
            writing.commit().await
        };
        self.shared.run("save the state of scrubbing", work).await
    }

    /// Hashes some blocks that follow `position`, and marks those that are damaged. Returns the new position, the number
    /// of blocks and how many of them are damaged, or `None` at the end.
    pub async fn scrub_after(&self, position: i64) -> Result<Option<(i64, u64, u64)>> {
        let query = "SELECT b.id, hash, size, data FROM blocks b LEFT JOIN small s ON s.id = b.small
            WHERE b.id > ? AND size IS NOT NULL ORDER BY b.id LIMIT +?";
        let work = async {
            let query = sqlx::query_as(query).bind(position).bind(STEP_BLOCKS);
            let rows: Vec<Row> = query.fetch_all(&self.shared.database.readers).await?;
            self.shared
                .blocking(move |files| {
                    let mut last = None;
                    let mut bytes = 0;
                    let mut small = Vec::new();
                    let mut large = Vec::new();
                    for (id, hash, size, data) in rows {
                        let key = Key::from_bytes(hash);
                        match (key.to_cid(), data) {
                            (Some(cid), Some(data)) => small.push((key, Found::check(&cid, data.into()))),
                            (Some(cid), None) => large.push((key, cid)),
                            (None, _) => small.push((key, Found::Damaged("its hash is invalid".to_owned()))),
                        }
                        (last, bytes) = (Some(id), bytes + size);
                        if bytes >= STEP_BYTES {
                            break;
                        }
                    }
                    let problem = |key: &Key, found| match found {
                        Found::Intact(_) => None,
                        Found::Absent => Some((key.clone(), "its data has vanished".to_owned())),
                        Found::Damaged(reason) => Some((key.clone(), reason)),
                    };
                    let count = (small.len() + large.len()) as u64;
                    let mut problems = in_parallel(&large, |(key, cid)| Ok(problem(key, files.read(cid, false)?)))?;
                    problems.extend(small.into_iter().map(|(key, found)| problem(&key, found)));
                    Ok(last.map(|last| (last, count, problems.into_iter().flatten().collect::<Vec<_>>())))
                })
                .await
        };
        let Some((last, count, damaged)) = self.shared.run("hash blocks", work).await? else { return Ok(None) };
        let found = damaged.len() as u64;
        self.mark_damaged(damaged).await?;
        Ok(Some((last, count, found)))
    }
}
