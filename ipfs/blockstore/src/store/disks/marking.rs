//! Marks the blocks of a failed or absent disk as away, so that no copy that needs them counts, and takes the marks back
//! when the disk returns. This reads no content.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pinfold_base::ids::cid_from_bytes;
use pinfold_base::{Cid, PinMode};
use serde_json::json;
use sqlx::SqliteConnection;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::disks::{DataDisk, Status};
use crate::graph::{BlockRow, Damage, Node, Writing, list};
use crate::lookup::block_id;
use crate::packs::Place;
use crate::store::{Shared, Store};
use crate::{Result, StoreError};

/// Number of blocks in one transaction.
pub(super) const AT_ONCE: u32 = 2048;
/// Maximum number of blocks of one DAG that are marked ahead of their turn. One is enough to show that it is not whole.
const MAX_MARKED_BELOW: u32 = 256 * 1024;
/// Pause after the index has refused a change.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Time for which a copy waits while the marks of a returned disk are taken back. The end of that wakes it earlier.
const UNMARKING_WAIT: Duration = Duration::from_secs(60);

/// A condition on the block `b`: its data is on one of the disks in the list `?1`. `?2` is the disk with the files.
macro_rules! is_on_disks {
    () => {
        "b.size IS NOT NULL AND b.small IS NULL
        AND iif(b.place IS NULL, ?2, (SELECT disk FROM packs WHERE id = b.place >> 32)) IN (SELECT value FROM json_each(?1))"
    };
}

/// The blocks `b` below the roots `?3` that meet a condition, up to the limit `?5`. Whole DAGs are skipped unless `?4`.
macro_rules! below {
    ($columns:literal, $($condition:expr),+) => {
        concat!(
            "WITH RECURSIVE below (id) AS (SELECT ",
            block_id!("j.value ->> 0"),
            " * 8 + (j.value ->> 1) FROM json_each(?3) j
                UNION SELECT child FROM below CROSS JOIN links ON parent = below.id CROSS JOIN nodes n ON n.id = child
                    WHERE ?4 OR NOT n.whole)
            SELECT ",
            $columns,
            " FROM below CROSS JOIN blocks b ON b.id = below.id / 8 WHERE ",
            $($condition,)+
            " LIMIT +?5"
        )
    };
}

/// Each number counts the events of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskEvents {
    /// The condition of a disk has changed.
    pub changes: u64,
    /// Further blocks have stopped counting.
    pub losses: u64,
    /// Blocks count again, or their disk is no longer waited for.
    pub returns: u64,
}

/// A disk that may come back with blocks of a pin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Awaited {
    pub folder: PathBuf,
    pub time_left: Duration,
}

/// How far a walk over the blocks of a disk has got. The newest blocks come first, because uploads may still need them.
#[derive(Clone, Copy)]
enum Position {
    BeforePlace(i64),
    AfterFile(i64),
}

/// Runs until the store is closed.
pub async fn mark_always(shared: Arc<Shared>) {
    let mut positions = HashMap::new();
    let mut unmarked = 0;
    loop {
        match step(&shared, &mut positions, &mut unmarked).await {
            Ok(true) => continue,
            Ok(false) => {}
            Err(StoreError::Closed(_)) => return,
            Err(error) => {
                tracing::warn!(%error, "cannot record which blocks are on a failed disk; retrying");
                sleep(RETRY_PAUSE).await;
                continue;
            }
        }
        let first_refill = shared.awaited().into_iter().map(|(_, awaited)| awaited.time_left).min();
        if timeout(first_refill.unwrap_or(Duration::MAX), shared.disks.needs_marking.notified()).await.is_err() {
            shared.end_wait();
        }
    }
}

/// Does one transaction for each disk. Returns whether there was work.
async fn step(shared: &Shared, positions: &mut HashMap<(i64, u64), Position>, unmarked: &mut i64) -> Result<bool> {
    let disks = &shared.disks;
    let due: Vec<Arc<DataDisk>> = disks.all().into_iter().filter(|disk| disk.get(Status::needs_marking)).collect();
    if due.is_empty() {
        positions.clear();
    }
    for disk in &due {
        let outage = disk.get(|status| status.outages);
        let position = positions.get(&(disk.id, outage)).copied().unwrap_or(Position::BeforePlace(i64::MAX));
        match shared.run("mark blocks", mark_some(shared, disk, position)).await? {
            Some(next) => drop(positions.insert((disk.id, outage), next)),
            None => {
                shared.settle().await?;
                disk.change(|status| status.marked_outage = outage);
                disks.needs_evacuation.notify_one();
                shared.found_damage.notify_one();
            }
        }
        disks.events.send_modify(|events| events.losses += 1);
    }

    if disks.is_unmarking_due.load(Ordering::Relaxed) {
        disks.is_unmarking.store(disks.may_have_away.load(Ordering::Relaxed), Ordering::Relaxed);
        disks.is_unmarking_due.store(false, Ordering::Relaxed);
        *unmarked = 0;
    }
    if !disks.is_unmarking.load(Ordering::Relaxed) {
        return Ok(!due.is_empty());
    }
    match shared.run("unmark blocks", unmark_some(shared, *unmarked)).await? {
        Some(last) => *unmarked = last,
        None => {
            shared.settle().await?;
            disks.is_unmarking.store(false, Ordering::Relaxed);
            shared.end_wait();
            // A power cut may have cost the tracker its knowledge of the marks that stay.
            disks.events.send_modify(|events| events.losses += 1);
        }
    }
    Ok(true)
}

async fn mark_some(shared: &Shared, disk: &DataDisk, position: Position) -> sqlx::Result<Option<Position>> {
    let mut writing = shared.begin().await?;
    let (ids, next) = match position {
        Position::BeforePlace(place) => {
            let query = "SELECT r.place, r.block FROM packs p CROSS JOIN records r
                ON r.place BETWEEN p.id << 32 AND min(?2 - 1, (p.id << 32) + 0xffffffff)
                WHERE p.id <= ?2 >> 32 AND disk = ?1 ORDER BY p.id DESC, r.place DESC LIMIT +?3";
            let query = sqlx::query_as(query).bind(disk.id).bind(place).bind(AT_ONCE);
            let rows: Vec<(i64, i64)> = query.fetch_all(&mut *writing).await?;
            let files = disk.get(|status| status.saved.has_files).then_some(Position::AfterFile(0));
            let next = rows.last().map(|(place, _)| Position::BeforePlace(*place)).or(files);
            (rows.into_iter().map(|(_, block)| block).collect(), next)
        }
        Position::AfterFile(after) => {
            let (ids, last) = files_after(&mut writing, after).await?;
            (ids, last.map(Position::AfterFile))
        }
    };
    shared.mark_away(writing, &ids).await?;
    Ok(next)
}

/// Returns those of the next blocks that are files, and the last ID that it has looked at.
pub(super) async fn files_after(
    connection: &mut SqliteConnection,
    after: i64,
) -> sqlx::Result<(Vec<i64>, Option<i64>)> {
    let query =
        "SELECT id, size IS NOT NULL AND place IS NULL AND small IS NULL FROM blocks WHERE id > ? ORDER BY id LIMIT +?";
    let rows: Vec<(i64, bool)> = sqlx::query_as(query).bind(after).bind(AT_ONCE).fetch_all(connection).await?;
    Ok((rows.iter().filter(|(_, is_file)| *is_file).map(|(id, _)| *id).collect(), rows.last().map(|(id, _)| *id)))
}

/// Returns the last ID that it has looked at.
async fn unmark_some(shared: &Shared, after: i64) -> sqlx::Result<Option<i64>> {
    let mut writing = shared.begin().await?;
    let query = "SELECT id FROM blocks INDEXED BY damage WHERE damaged AND id > ? ORDER BY id LIMIT +?";
    let ids: Vec<i64> = sqlx::query_scalar(query).bind(after).bind(AT_ONCE).fetch_all(&mut *writing).await?;
    writing.load(ids.iter().copied()).await?;
    for id in &ids {
        let Some(block) = writing.block(*id).filter(|block| block.damage == Damage::Away) else { continue };
        let pack = block.place.map(|place| Place::of_number(place).pack);
        let is_back = |status: &Status| status.counts() && (pack.is_some() || status.saved.has_files);
        if shared.disk_with(&block).is_some_and(|disk| disk.get(is_back)) {
            let is_there = pack.is_none_or(|pack| shared.packs.is_listed(pack));
            writing.change_data(*id, |block| block.damage = if is_there { Damage::None } else { Damage::Found });
        }
    }
    shared.commit_unsynced(writing).await?;
    Ok(ids.last().copied())
}

fn roots_list(roots: &[Cid], mode: PinMode) -> String {
    let nodes = roots.iter().flat_map(|root| Node::roots(root, mode));
    json!(Vec::from_iter(nodes.map(|node| json!([node.key.for_lookup(), node.codec])))).to_string()
}

impl Shared {
    pub(super) async fn has_marked_blocks(&self) -> Result<bool> {
        let query = "SELECT EXISTS (SELECT 1 FROM blocks INDEXED BY damage WHERE damaged AND damaged = 2)";
        self.run("look for marked blocks", sqlx::query_scalar(query).fetch_one(&self.database.readers)).await
    }

    /// Whether some blocks may not count because of their disks.
    pub(in crate::store) fn may_have_away(&self) -> bool {
        self.disks.may_have_away.load(Ordering::Relaxed) || !self.disks.ids(|status| !status.counts()).is_empty()
    }

    /// Marks those of the blocks whose disks still do not count, and commits.
    async fn mark_away(&self, mut writing: Writing, ids: &[i64]) -> sqlx::Result<()> {
        writing.load(ids.iter().copied()).await?;
        for id in ids {
            if writing.block(*id).is_some_and(|block| block.damage == Damage::None && self.note_if_away(&block)) {
                writing.change_data(*id, |block| block.damage = Damage::Away);
            }
        }
        self.commit_unsynced(writing).await.map(drop)
    }

    /// Whether the disk of a block does not count. The caller then marks the block, in the same transaction.
    pub(in crate::store) fn note_if_away(&self, block: &BlockRow) -> bool {
        let is_away = block.size.is_some() && self.disk_with(block).is_some_and(|disk| !disk.get(Status::counts));
        self.disks.may_have_away.fetch_or(is_away, Ordering::Relaxed);
        is_away
    }

    /// The disks whose blocks are not fetched again yet.
    fn awaited(&self) -> Vec<(i64, Awaited)> {
        let is_unmarking = self.is_unmarking();
        let awaited = |disk: Arc<DataDisk>| {
            let status = disk.status();
            let time_left = if status.counts() {
                is_unmarking.then_some(UNMARKING_WAIT)?
            } else {
                let seconds = u64::try_from(status.saved.refill_at - self.clock.time()).ok();
                Duration::from_secs(seconds.filter(|seconds| *seconds > 0)?)
            };
            Some((disk.id, Awaited { folder: status.saved.slot, time_left }))
        };
        self.disks.all().into_iter().filter_map(awaited).collect()
    }

    #[cfg(test)]
    pub(in crate::store) fn are_marks_right(&self) -> bool {
        !self.is_unmarking() && self.disks.ids(Status::needs_marking).is_empty()
    }

    fn is_unmarking(&self) -> bool {
        self.disks.is_unmarking_due.load(Ordering::Relaxed) || self.disks.is_unmarking.load(Ordering::Relaxed)
    }

    /// Wakes the work that has waited for a disk.
    pub(in crate::store) fn end_wait(&self) {
        self.found_damage.notify_one();
        self.disks.events.send_modify(|events| events.returns += 1);
    }
}

impl Store {
    pub fn disk_events(&self) -> watch::Receiver<DiskEvents> {
        self.shared.disks.events.subscribe()
    }

    /// Whether some blocks may not count because their disk has failed, is absent or has been removed.
    pub fn may_have_away(&self) -> bool {
        self.shared.may_have_away()
    }

    /// Whether the blocks of a disk do not count now.
    pub fn has_lost_disk(&self) -> bool {
        !self.shared.disks.ids(|status| !status.counts()).is_empty()
    }

    /// Marking a large disk takes minutes. Call this before relying on what the index says about these DAGs.
    pub async fn mark_below(&self, roots: &[Cid]) -> Result<()> {
        let shared = &self.shared;
        let due = shared.disks.ids(Status::needs_marking);
        if due.is_empty() {
            return Ok(());
        }
        let work = async {
            let query = sqlx::query_scalar(below!("b.id", "NOT b.damaged AND ", is_on_disks!()));
            let query =
                query.bind(list(&due)).bind(shared.disks.files_id()).bind(roots_list(roots, PinMode::Recursive));
            let ids: Vec<i64> = query.bind(true).bind(MAX_MARKED_BELOW).fetch_all(&shared.database.readers).await?;
            for ids in ids.chunks(AT_ONCE as usize) {
                shared.mark_away(shared.begin().await?, ids).await?;
            }
            Ok(())
        };
        shared.run("mark blocks", work).await?;
        self.settle().await
    }

    /// The disk for which the repair of a DAG should wait.
    pub async fn awaited_disk(&self, root: &Cid, mode: PinMode) -> Result<Option<Awaited>> {
        let shared = &self.shared;
        if !shared.may_have_away() {
            return Ok(None);
        }
        self.mark_below(&[*root]).await?;
        for (disk, awaited) in shared.awaited() {
            let query = sqlx::query(below!("1", "b.damaged = 2 AND ", is_on_disks!())).bind(list(&[disk]));
            let query = query.bind(shared.disks.files_id()).bind(roots_list(&[*root], mode)).bind(false).bind(1);
            if shared.run("look up a DAG", query.fetch_optional(&shared.database.readers)).await?.is_some() {
                return Ok(Some(awaited));
            }
        }
        Ok(None)
    }

    /// Whether a DAG has a block on this disk.
    pub async fn needs_disk(&self, root: &Cid, mode: PinMode, disk: i64) -> Result<bool> {
        let shared = &self.shared;
        let query = sqlx::query(below!("1", is_on_disks!())).bind(list(&[disk])).bind(shared.disks.files_id());
        let query = query.bind(roots_list(&[*root], mode)).bind(true).bind(1);
        Ok(shared.run("look up a DAG", query.fetch_optional(&shared.database.readers)).await?.is_some())
    }

    /// Looks at `limit` pins that follow `after`. Returns those that are finished but not whole, and the last of all.
    pub async fn broken_pins(&self, after: Option<&Cid>, limit: u32) -> Result<(Vec<Cid>, Option<Cid>)> {
        let query = "SELECT cid, mode > 0 AND EXISTS
                (SELECT 1 FROM links CROSS JOIN nodes n ON n.id = child WHERE parent = -pins.id AND NOT n.whole)
            FROM pins WHERE cid > ? ORDER BY cid LIMIT +?";
        let query = sqlx::query_as(query).bind(after.map(Cid::to_bytes).unwrap_or_default()).bind(limit);
        let rows: Vec<(Vec<u8>, bool)> =
            self.shared.run("list pins", query.fetch_all(&self.shared.database.readers)).await?;
        let pins = rows.iter().filter_map(|(cid, is_broken)| Some((cid_from_bytes(cid).ok()?, *is_broken)));
        let pins: Vec<(Cid, bool)> = pins.collect();
        let broken = pins.iter().filter(|(_, is_broken)| *is_broken).map(|(cid, _)| *cid).collect();
        Ok((broken, pins.last().map(|(cid, _)| *cid)))
    }

    /// Returns at most `limit` roots of uploads without a pin that are not whole, with their positions. They follow the
    /// position `after`.
    pub async fn broken_uploads(&self, after: i64, limit: u32) -> Result<Vec<(i64, Cid)>> {
        let query = "SELECT DISTINCT n.id, b.hash FROM holds h CROSS JOIN links ON parent = -h.id
            CROSS JOIN nodes n ON n.id = child CROSS JOIN blocks b ON b.id = n.id / 8
            WHERE h.stage > 0 AND NOT n.whole AND n.id > ? ORDER BY n.id LIMIT +?";
        let query = sqlx::query_as(query).bind(after).bind(limit).fetch_all(&self.shared.database.readers);
        let rows: Vec<(i64, Vec<u8>)> = self.shared.run("list uploads", query).await?;
        Ok(rows.into_iter().filter_map(|(node, hash)| Some((node, Node::cid(node, hash)?))).collect())
    }

    /// Returns at most `limit` blocks of a DAG that are marked as away.
    pub async fn away_below(&self, root: &Cid, limit: u32) -> Result<Vec<Cid>> {
        let query = sqlx::query_as(below!("below.id, b.hash", "b.damaged = 2")).bind(0).bind(0);
        let query = query.bind(roots_list(&[*root], PinMode::Recursive)).bind(false).bind(limit);
        let rows: Vec<(i64, Vec<u8>)> =
            self.shared.run("look up a DAG", query.fetch_all(&self.shared.database.readers)).await?;
        Ok(rows.into_iter().filter_map(|(node, hash)| Node::cid(node, hash)).collect())
    }
}
