//! Reads all blocks the way in which readers find them, hashes them, and checks their rows. It follows the order of the
//! rows, and remembers how far it has got. Each disk has a lane of its own, so disks are read in parallel.

use std::io;

use bytes::Bytes;
use ipfs_unixfs::{MAX_BLOCK_BYTES, Verified};
use pinfold_base::Cid;
use sqlx::FromRow as _;

use super::homes::{Home, HomeReader, Suspect};
use super::{Shared, Store, checksums, consistency};
use crate::Result;
use crate::database::{contradiction, set, setting};
use crate::disks::Status;
use crate::files::{MAX_SMALL_BYTES, in_parallel, is_shortage};
use crate::graph::Damage;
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

/// Maximum number of rows among which one step of a disk's lane looks for its blocks.
const STEP_ROWS: i64 = 64 * 1024;

/// A condition on the block `t`: it belongs to the lane of the disk `?1`, or with 0 to the rest, or with NULL to all.
macro_rules! is_in_lane {
    () => {
        "(?1 IS NULL OR ifnull((SELECT d.id FROM packs p CROSS JOIN disks d ON d.id = p.disk WHERE p.id = t.place >> 32), 0) = ?1)"
    };
}

/// A part of the blocks that is hashed in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    All,
    /// The packs of one disk.
    Disk(i64),
    /// The other blocks, and the checks of the index.
    Rest,
}

impl Lane {
    fn number(self) -> Option<i64> {
        match self {
            Lane::All => None,
            Lane::Disk(id) => Some(id),
            Lane::Rest => Some(0),
        }
    }

    fn key(self, start: &str) -> String {
        self.number().map_or_else(|| start.to_owned(), |number| format!("{start} {number}"))
    }
}

/// The progress of scrubbing. Times are Unix seconds, and 0 if there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubState {
    /// When the next pass is due.
    pub due_at: i64,
    /// When the running pass began.
    pub began_at: i64,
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
    /// Whether some were left out, because their disk has failed.
    pub has_gap: bool,
}

/// A block, as a look-up by its hash finds it.
struct Row {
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
                verified_at: setting(&mut connection, VERIFIED_AT).await?,
            })
        };
        self.shared.run("read the state of scrubbing", work).await
    }

    /// A pass that begins or ends also resets the positions of the lanes.
    pub async fn save_scrub_state(&self, state: ScrubState) -> Result<()> {
        let work = async {
            let mut writing = self.shared.begin().await?;
            if setting(&mut writing, BEGAN_AT).await? != state.began_at {
                sqlx::query("DELETE FROM meta WHERE key GLOB ? || '*'").bind(POSITION).execute(&mut *writing).await?;
            }
            set(&mut writing, DUE_AT, state.due_at).await?;
            set(&mut writing, BEGAN_AT, state.began_at).await?;
            set(&mut writing, VERIFIED_AT, state.verified_at).await?;
            writing.commit().await
        };
        self.shared.run("save the state of scrubbing", work).await
    }

    /// The lanes that cover all blocks.
    pub fn scrub_lanes(&self) -> Vec<Lane> {
        if self.is_plain() {
            return vec![Lane::All];
        }
        self.shared.disks.all().iter().map(|disk| Lane::Disk(disk.id)).chain([Lane::Rest]).collect()
    }

    /// The last row of a lane that the running pass has hashed.
    pub async fn scrub_position(&self, lane: Lane) -> Result<i64> {
        let work = async { setting(&mut *self.shared.database.readers.acquire().await?, &lane.key(POSITION)).await };
        self.shared.run("read the state of scrubbing", work).await
    }

    /// Also records that the rows between the saved position and the new one have been hashed since `hashed_since`.
    pub async fn save_scrub_position(&self, lane: Lane, position: i64, hashed_since: i64) -> Result<()> {
        let work = async {
            let mut writing = self.shared.begin().await?;
            let update = concat!(
                "UPDATE blocks AS t SET checked_at = max(checked_at, ?2)
                WHERE id > ?3 AND id <= ?4 AND size IS NOT NULL AND NOT damaged AND ",
                is_in_lane!()
            );
            let saved = setting(&mut writing, &lane.key(POSITION)).await?;
            let query = sqlx::query(update).bind(lane.number()).bind(hashed_since).bind(saved).bind(position);
            query.execute(&mut *writing).await?;
            set(&mut writing, &lane.key(POSITION), position).await?;
            writing.commit().await
        };
        self.shared.run("save the state of scrubbing", work).await
    }

    /// Records that a pass which began at this Unix time has hashed all blocks of a lane.
    pub async fn finish_lane(&self, lane: Lane, began_at: i64) -> Result<()> {
        let lane = self.shared.disks.plain().map_or(lane, |disk| Lane::Disk(disk.id));
        let work =
            async { set(&mut *self.shared.database.writer.acquire().await?, &lane.key(VERIFIED_AT), began_at).await };
        self.shared.run("save the state of scrubbing", work).await
    }

    /// When the last pass began that has hashed a whole disk. 0 if there was none.
    pub(super) async fn scrubbed_at(&self, lane: Lane) -> Result<i64> {
        let of_all = if self.is_plain() { self.scrub_state().await?.verified_at } else { 0 };
        let work = async { setting(&mut *self.shared.database.readers.acquire().await?, &lane.key(VERIFIED_AT)).await };
        Ok(self.shared.run("read the state of scrubbing", work).await?.max(of_all))
    }

    /// Hashes some blocks of a lane that follow `position`, and marks those that are damaged. Returns `None` at the end.
    pub async fn scrub_after(&self, lane: Lane, position: i64) -> Result<Option<ScrubStep>> {
        let end = sqlx::query_scalar("SELECT ifnull(max(id), 0) FROM blocks").fetch_one(&self.shared.database.readers);
        let end = self.shared.run("check the index", end).await?;
        let (rows, last_id) = self.shared.run("check the index", self.checked_rows(lane, position)).await?;
        let Some(last_id) = last_id else { return Ok(None) };

        let mut hashed = Hashed::default();
        let is_readable = |id| self.shared.disks.by_id(id).is_some_and(|disk| disk.get(Status::counts));
        let mut has_gap = matches!(lane, Lane::Disk(id) if !is_readable(id));
        for (disk, rows) in self.shared.by_disk(rows, |row| &row.home) {
            let queue = self.checksums.clone();
            let hashing = self.shared.on_disk(disk.as_ref(), move |shared| hash_rows(shared, rows, &queue));
            match self.shared.run("hash blocks", hashing).await? {
                Some(more) => hashed.add(more),
                None => has_gap = true,
            }
        }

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
        Ok(Some(ScrubStep { position: last_id, end, blocks: hashed.blocks, damaged, has_gap }))
    }

    /// Returns the rows to hash in one step, and the last ID of that step. Fails if the index contradicts itself.
    async fn checked_rows(&self, lane: Lane, position: i64) -> sqlx::Result<(Vec<Row>, Option<i64>)> {
        type Blob = Option<Vec<u8>>;
        type Columns =
            (i64, Vec<u8>, Blob, Option<i64>, Option<u64>, Option<i64>, Option<i64>, Blob, Blob, Option<i64>, bool);
        let query = concat!(
            "SELECT t.id, t.hash, t.short_key, b.id, b.size, b.damaged, s.function, s.data, CAST(b.checksum AS BLOB), b.place, ",
            is_in_lane!(),
            " FROM blocks t LEFT JOIN blocks b ON b.id = ",
            block_id!("hex(ifnull(t.short_key, zeroblob(6))) || hex(t.hash)"),
            " LEFT JOIN small s ON s.id = b.small WHERE t.id > ?2 AND t.id <= ?3 AND (?1 = 0 OR ",
            is_in_lane!(),
            ") ORDER BY t.id LIMIT +?4"
        );
        let mut connection = self.shared.database.readers.acquire().await?;
        let mut limit = None;
        if let Lane::Disk(_) = lane {
            let next = sqlx::query_scalar("SELECT min(id) FROM blocks WHERE id > ?").bind(position);
            let Some::<i64>(first) = next.fetch_one(&mut *connection).await? else { return Ok((Vec::new(), None)) };
            limit = Some(first.saturating_add(STEP_ROWS));
        }
        let query = sqlx::query(query).bind(lane.number()).bind(position).bind(limit.unwrap_or(i64::MAX));
        let found = query.bind(STEP_BLOCKS).fetch_all(&mut *connection).await?;

        let mut rows = Vec::new();
        let mut last_id = position;
        let mut bytes = 0_u64;
        for columns in &found {
            let (id, hash, short_key, found_id, size, damage, function, data, checksum, place, is_in_lane) =
                Columns::from_row(columns)?;
            let key = Key::from_bytes(hash);
            if id <= last_id || found_id != Some(id) || short_key.is_some_and(|short| short != key.short()) {
                return Err(contradiction("a block cannot be found by its hash"));
            }
            let cid = key.to_cid().ok_or_else(|| contradiction("a block has an invalid hash"))?;
            last_id = id;
            if !is_in_lane || damage == Some(Damage::Away as i64) {
                continue;
            }
            let checksum = checksums::of_column(checksum);
            rows.push(Row {
                cid,
                size,
                is_marked: damage.is_some_and(|damage| damage != 0),
                lacks_header: false,
                home: Home::of(place, size, data),
                function,
                checksum,
            });
            bytes = bytes.saturating_add(size.unwrap_or(0));
            if bytes >= STEP_BYTES {
                break;
            }
        }
        let last_id = if found.is_empty() { limit } else { Some(last_id) };
        if limit.is_none() {
            consistency::check_counts(&mut connection, position, last_id.unwrap_or(i64::MAX)).await?;
        }
        Ok((rows, last_id))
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

impl Hashed {
    fn add(&mut self, more: Hashed) {
        self.blocks += more.blocks;
        self.missing += more.missing;
        self.damaged.extend(more.damaged);
        self.misdescribed.extend(more.misdescribed);
    }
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
