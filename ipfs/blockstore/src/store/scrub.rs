//! Reads all blocks the way in which readers find them, hashes them, and checks their rows. It follows the order of the
//! rows, and remembers how far it has got.

use std::io;

use bytes::Bytes;
use ipfs_unixfs::{MAX_BLOCK_BYTES, Verified};
use pinfold_base::Cid;
use sqlx::FromRow as _;

use super::homes::{Home, HomeReader, Suspect};
use super::{Shared, Store, checksums, consistency};
use crate::Result;
use crate::database::{contradiction, set, setting};
use crate::files::{MAX_SMALL_BYTES, in_parallel, is_shortage};
use crate::key::{Checksum, Key, function_number};
use crate::lookup::block_id;

/// Limits of one step. The size is approximate.
const STEP_BLOCKS: u32 = 256;
const STEP_BYTES: u64 = 32 * MAX_BLOCK_BYTES as u64;
/// Number of large blocks that are read one after the other, and then hashed in parallel.
const HASHED_AT_ONCE: usize = 16;

// The keys of the state in the table `meta`.
const DUE_AT: &str = "scrub_due";
const BEGAN_AT: &str = "scrub_began";
const POSITION: &str = "scrub_position";
const VERIFIED_AT: &str = "scrub_verified";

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
    /// The last row of the store.
    pub end: i64,
    pub blocks: u64,
    /// How many of these blocks are damaged.
    pub damaged: u64,
}

/// A block, as a look-up by its hash finds it.
struct Row {
    id: i64,
    cid: Cid,
    /// `None` if only links to the block are known.
    size: Option<u64>,
    is_marked: bool,
    lacks_header: bool,
    home: Home,
    /// The function in its row of the table `small`.
    function: Option<i64>,
    checksum: Option<Checksum>,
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
        let rows = self.shared.run("check the index", self.checked_rows(position)).await?;
        let Some(last_id) = rows.last().map(|row| row.id) else { return Ok(None) };
        let queue = self.checksums.clone();
        let hashing = self.shared.in_thread(move |shared| hash_rows(shared, rows, &queue));
        let hashed = self.shared.run("hash blocks", hashing).await?;

        // The pass goes on even if the disk refuses these writes.
        let mut damaged = hashed.missing;
        let unreadable = self.without_moved(hashed.damaged).await?;
        let found = unreadable.len() as u64;
        damaged += self.mark_damaged(unreadable).await.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot record that a block is damaged");
            found
        });
        if !hashed.misdescribed.is_empty()
            && let Err(error) = self.confirm(hashed.misdescribed).await?.on_disk().await
        {
            tracing::error!(%error, "cannot correct the rows of intact blocks");
        }
        let end = sqlx::query_scalar("SELECT ifnull(max(id), 0) FROM blocks").fetch_one(&self.shared.database.readers);
        let end = self.shared.run("check the index", end).await?;
        Ok(Some(ScrubStep { position: last_id, end, blocks: hashed.blocks, damaged }))
    }

    /// Returns the rows of one step. Fails if the index contradicts itself about them.
    async fn checked_rows(&self, position: i64) -> sqlx::Result<Vec<Row>> {
        type Blob = Option<Vec<u8>>;
        type Columns =
            (i64, Vec<u8>, Blob, Option<i64>, Option<u64>, Option<bool>, Option<i64>, Blob, Blob, Option<i64>);
        let query = concat!(
            "SELECT t.id, t.hash, t.short_key, b.id, b.size, b.damaged, s.function, s.data, CAST(b.checksum AS BLOB), b.place
            FROM blocks t LEFT JOIN blocks b ON b.id = ",
            block_id!("hex(ifnull(t.short_key, zeroblob(6))) || hex(t.hash)"),
            " LEFT JOIN small s ON s.id = b.small WHERE t.id > ? ORDER BY t.id LIMIT +?"
        );
        let mut connection = self.shared.database.readers.acquire().await?;
        let found = sqlx::query(query).bind(position).bind(STEP_BLOCKS).fetch_all(&mut *connection).await?;

        let mut rows = Vec::new();
        let mut last_id = position;
        let mut bytes = 0_u64;
        for columns in &found {
            let (id, hash, short_key, found_id, size, is_marked, function, data, checksum, place) =
                Columns::from_row(columns)?;
            let key = Key::from_bytes(hash);
            if id <= last_id || found_id != Some(id) || short_key.is_some_and(|short| short != key.short()) {
                return Err(contradiction("a block cannot be found by its hash"));
            }
            let cid = key.to_cid().ok_or_else(|| contradiction("a block has an invalid hash"))?;
            let checksum = checksums::of_column(checksum);
            rows.push(Row {
                id,
                cid,
                size,
                is_marked: is_marked == Some(true),
                lacks_header: false,
                home: Home::of(place, size, data),
                function,
                checksum,
            });
            last_id = id;
            bytes = bytes.saturating_add(size.unwrap_or(0));
            if bytes >= STEP_BYTES {
                break;
            }
        }
        consistency::check_counts(&mut connection, position, if rows.is_empty() { i64::MAX } else { last_id }).await?;
        Ok(rows)
    }
}

#[derive(Default)]
struct Hashed {
    blocks: u64,
    /// Number of blocks that a complete pin has had, and that are known to be gone.
    missing: u64,
    damaged: Vec<Suspect>,
    /// Intact blocks whose rows or headers are wrong about them.
    misdescribed: Vec<Verified>,
}

fn hash_rows(shared: &Shared, mut rows: Vec<Row>, new_checksums: &checksums::Queue) -> io::Result<Hashed> {
    let missing = rows.iter().filter(|row| row.size.is_none() && row.is_marked).count() as u64;
    rows.retain(|row| row.size.is_some());
    // One reader that follows the order of the disk makes no seeks.
    rows.sort_by_key(|row| row.home.place());
    let mut reader = HomeReader::new(shared);
    let mut verdicts = Vec::new();
    let mut large = Vec::new();
    let count = rows.len();
    for (at, mut row) in rows.into_iter().enumerate() {
        let key = Key::of(&row.cid);
        row.lacks_header = reader.lacks_header(&key, row.home.place())?;
        let data = match reader.read(&key, row.home.clone()) {
            Ok(data) => data.map(Bytes::from).ok_or_else(|| "its data has vanished".to_owned()),
            Err(error) if is_shortage(&error) => return Err(error),
            // Readers do not get this block either.
            Err(error) => Err(error.to_string()),
        };
        if row.size > Some(MAX_SMALL_BYTES as u64) {
            large.push((row, data));
        } else {
            verdicts.push(verdict(&row, data, new_checksums));
        }
        if large.len() == HASHED_AT_ONCE || at + 1 == count {
            verdicts.extend(in_parallel(&large, |(row, data)| Ok(verdict(row, data.clone(), new_checksums)))?);
            large.clear();
        }
    }

    let mut hashed = Hashed { blocks: verdicts.len() as u64 + missing, missing, ..Hashed::default() };
    for verdict in verdicts {
        match verdict {
            Verdict::Intact => {}
            Verdict::Misdescribed(block) => hashed.misdescribed.push(block),
            Verdict::Damaged(suspect) => hashed.damaged.push(suspect),
        }
    }
    Ok(hashed)
}

enum Verdict {
    Intact,
    Misdescribed(Verified),
    Damaged(Suspect),
}

/// `data` has the reason if the block could not be read.
fn verdict(row: &Row, data: Result<Bytes, String>, new_checksums: &checksums::Queue) -> Verdict {
    match data.and_then(|data| Verified::check(row.cid, data).map_err(|error| error.to_string())) {
        Err(reason) => Verdict::Damaged(Suspect { key: Key::of(&row.cid), place: row.home.place(), reason }),
        Ok(block) => {
            checksums::correct(new_checksums, &block, row.checksum);
            let has_function = row.function.is_none_or(|function| function == function_number(&row.cid));
            let has_size = row.size == Some(block.data().len() as u64);
            let is_described = has_function && has_size && !row.is_marked && !row.lacks_header;
            if is_described { Verdict::Intact } else { Verdict::Misdescribed(block) }
        }
    }
}
