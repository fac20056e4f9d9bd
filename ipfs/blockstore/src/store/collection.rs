//! Removes garbage, the oldest first. Each step decides within its own transaction, so nothing else has to wait for a
//! whole collection.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use pinfold_base::Cid;
use sqlx::SqliteConnection;

use super::{Shared, Store, consistency, to_the_end};
use crate::database::{contradiction, set, setting};
use crate::disks::{DataDisk, Status};
use crate::graph::{Node, PURGED_AT, RESCUED_AT, Writing, for_list, from_json, list};
use crate::key::Key;
use crate::packs::Place;
use crate::syncing::empty_wal;
use crate::{Result, StoreError, places, reserve};

/// After the loss of the index, nothing that is found may be removed for this many seconds. The pins are lost too, and
/// their owner has to bring them back first.
const RESCUE_HOLD: i64 = 7 * 24 * 3600;
/// The key in the table `meta` of the running time at which that ends.
const HELD_UNTIL: &str = "rescued_until";
/// Number of removed blocks at which a collection erases them before it goes on.
const MAX_UNERASED_BLOCKS: usize = 16 * 1024;

/// The garbage up to the time `?1`, the oldest first. Rescued blocks, whose time is 1, are included if `?2` is true. The
/// two ranges let the index skip them.
macro_rules! garbage {
    ($columns:literal) => {
        concat!(
            "SELECT released_at, ",
            $columns,
            " FROM blocks b INDEXED BY garbage
                WHERE holds = 0 AND size IS NOT NULL AND released_at <= min(?1, ?2)
            UNION ALL SELECT released_at, ",
            $columns,
            " FROM blocks b INDEXED BY garbage
                WHERE holds = 0 AND size IS NOT NULL AND released_at > 1 AND released_at <= ?1
            ORDER BY released_at LIMIT +?3"
        )
    };
}

/// Which garbage is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cutoff {
    Purged,
    /// What has been garbage for at least this many seconds of running time, and what nobody wants back.
    Age(u64),
}

impl Cutoff {
    fn time(self, now: i64) -> i64 {
        match self {
            Cutoff::Purged => PURGED_AT,
            Cutoff::Age(seconds) => now.saturating_sub_unsigned(seconds).max(0),
        }
    }
}

/// What becomes of the blocks that a rebuild has found, and that no pin has needed since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rescued {
    /// They go like old garbage, because all pins are back.
    Release,
    /// They go after a week.
    Expire,
    /// They stay, because they may lie below a block that a pin has lost.
    Keep,
}

#[derive(Debug, Default)]
pub struct Collected {
    pub removed: Vec<Key>,
    /// A message for each file that could not be deleted or erased.
    pub failures: Vec<String>,
}

enum Step {
    Done(Collected),
    /// It is not known yet which blocks are needed.
    Unsettled,
    /// The links of this needed block are lost, so the blocks below it look like garbage.
    Blocked(Option<Cid>),
}

impl Store {
    /// Whether a collection would find something. This writes nothing.
    pub async fn has_garbage(&self, cutoff: Cutoff, rescued: Rescued) -> Result<bool> {
        let work = async {
            let mut connection = self.shared.database.readers.acquire().await?;
            let (until, has_expired) = self.shared.due_garbage(&mut connection, cutoff, rescued).await?;
            let query = sqlx::query(garbage!("id")).bind(until).bind(has_expired).bind(1);
            Ok(query.fetch_optional(&mut *connection).await?.is_some())
        };
        self.shared.run("look for garbage", work).await
    }

    /// Whether a rebuild has found blocks that no pin has needed since, or parts of packs that it cannot read.
    pub async fn has_rescued(&self) -> Result<bool> {
        let work = async { has_rescued(&mut *self.shared.database.readers.acquire().await?).await };
        self.shared.run("look for garbage", work).await
    }

    /// Lets the week begin again for which rescued blocks stay.
    pub(super) async fn hold_rescued(&self) -> Result<()> {
        let work = async { self.shared.hold_rescued(&mut *self.shared.database.writer.acquire().await?).await };
        self.shared.run("protect blocks", work).await
    }

    /// Removes up to `limit` blocks, and none after the first one with which `max_bytes` are reached. Removes nothing
    /// only if there is no such garbage.
    pub async fn collect(&self, cutoff: Cutoff, rescued: Rescued, limit: u32, max_bytes: u64) -> Result<Collected> {
        let refused =
            |why: String| Err(StoreError::Refused(format!("embedded node: gc: removed nothing, because {why}")));
        if self.adoption().is_some() {
            return refused("the store is still being converted; see `ctl workers`".to_owned());
        }
        self.replay_holds().await?;
        loop {
            let shared = self.shared.clone();
            let step =
                async move { shared.run("remove blocks", step(&shared, cutoff, rescued, limit, max_bytes)).await };
            match to_the_end(step).await? {
                Step::Done(mut collected) => {
                    if self.is_erasing_due(collected.removed.len(), limit, max_bytes)
                        && let Err(error) = self.erase_removed().await
                    {
                        collected.failures.push(error.to_string());
                        self.shared.untidy.notify_one();
                    }
                    return Ok(collected);
                }
                Step::Unsettled => self.hash_needed().await?,
                Step::Blocked(cid) => {
                    let cid = cid.map(|cid| cid.to_string()).unwrap_or_default();
                    return refused(format!(
                        "a pin is incomplete: block {cid} is not on disk, and its links are unknown"
                    ));
                }
            }
        }
    }

    /// Erasing after each step would move blocks that the next step removes. So it waits, unless space is short.
    fn is_erasing_due(&self, removed: usize, limit: u32, max_bytes: u64) -> bool {
        let unerased = self.shared.unerased_blocks.fetch_add(removed, Ordering::Relaxed) + removed;
        let is_urgent = max_bytes < u64::MAX || self.shared.is_any_disk_nearly_full();
        unerased > 0 && (is_urgent || removed < limit as usize || unerased >= MAX_UNERASED_BLOCKS)
    }

    /// Frees some space for the index on a full disk. Returns false if that has been done before.
    pub fn use_reserve(&self) -> bool {
        self.shared.database.use_reserve()
    }

    pub fn renew_reserve(&self) {
        self.shared.database.keep_reserve();
        let needs_reserve = |status: &Status| status.takes_blocks() && !status.is_with_index;
        for disk in self.shared.disks.all().into_iter().filter(|disk| disk.get(needs_reserve)) {
            let keep = |disk: &DataDisk| disk.check_presence().map(|()| reserve::keep(&disk.folder()));
            tokio::spawn(async move { disk.run(keep).await });
        }
    }
}

impl Shared {
    fn is_any_disk_nearly_full(&self) -> bool {
        let is_tight = |status: &Status| status.takes_blocks() && status.is_nearly_full();
        self.database.is_nearly_full() || self.disks.all().iter().any(|disk| disk.get(is_tight))
    }

    pub(super) async fn hold_rescued(&self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        let now = self.clock.stamp(connection).await?;
        set(connection, HELD_UNTIL, now + RESCUE_HOLD).await
    }

    /// Returns the latest time of the garbage that may go, and whether rescued blocks may go.
    async fn due_garbage(
        &self,
        connection: &mut SqliteConnection,
        cutoff: Cutoff,
        rescued: Rescued,
    ) -> sqlx::Result<(i64, bool)> {
        if self.keeps_inherited(connection).await? {
            return Ok((PURGED_AT, false));
        }
        let have_rescued_expired = match rescued {
            Rescued::Release => true,
            Rescued::Expire => setting(connection, HELD_UNTIL).await? <= self.clock.time(),
            Rescued::Keep => false,
        };
        Ok((cutoff.time(self.clock.time()), have_rescued_expired))
    }
}

pub(super) async fn has_rescued(connection: &mut SqliteConnection) -> sqlx::Result<bool> {
    let query = "SELECT EXISTS (SELECT 1 FROM blocks INDEXED BY garbage WHERE holds = 0 AND size IS NOT NULL AND released_at = ?)
        OR EXISTS (SELECT 1 FROM packs WHERE state = 3)";
    sqlx::query_scalar(query).bind(RESCUED_AT).fetch_one(connection).await
}

async fn step(
    shared: &Arc<Shared>,
    cutoff: Cutoff,
    rescued: Rescued,
    limit: u32,
    max_bytes: u64,
) -> sqlx::Result<Step> {
    type Columns = (i64, i64, String, u64, Option<i64>, u8, u8);

    // A power cut must not undo what has made a deleted file garbage.
    shared.database.sync().await?;
    let mut writing = shared.begin().await?;
    let unread = "SELECT EXISTS (SELECT 1 FROM nodes INDEXED BY to_read WHERE state = 1 AND needed AND parsed = 0)";
    let is_settled = writing.settle(shared.settled_at_once()).await?.is_settled();
    if !is_settled || sqlx::query_scalar(unread).fetch_one(&mut *writing).await? {
        shared.commit_unsynced(writing).await?;
        return Ok(Step::Unsettled);
    }

    let lost = "SELECT n.id, b.hash FROM blocks b INDEXED BY damage CROSS JOIN nodes n ON n.id BETWEEN b.id * 8 AND b.id * 8 + 7
        WHERE damaged AND needed AND parsed = 0 LIMIT 1";
    if let Some((id, hash)) = sqlx::query_as(lost).fetch_optional(&mut *writing).await? {
        return Ok(Step::Blocked(Node::cid(id, hash)));
    }

    // SQLite has no checksums, so the counts alone must not decide.
    let garbage = concat!(
        "SELECT json_group_array(json_array(released_at + 0, id, hex(hash), size + 0, place + 0, is_row, is_linked)) FROM (",
        garbage!(
            "id, hash, size, place, small IS NOT NULL AS is_row, EXISTS (SELECT 1 FROM links LEFT JOIN nodes p ON p.id = parent
                WHERE child BETWEEN b.id * 8 AND b.id * 8 + 7 AND (parent < 0 OR p.needed)) AS is_linked"
        ),
        ")"
    );
    let (until, has_expired) = shared.due_garbage(&mut writing, cutoff, rescued).await?;
    let query = sqlx::query_scalar(garbage).bind(until).bind(has_expired).bind(limit);
    let rows: String = query.fetch_one(&mut *writing).await?;

    let mut ids = Vec::new();
    let mut removed = Vec::new();
    let mut files = Vec::new();
    let mut records = Vec::new();
    let mut bytes = 0;
    let mut has_purged_rows = false;
    for (released_at, id, hash, size, place, is_row, is_linked) in from_json::<Vec<Columns>>(&rows)? {
        let is_row = is_row != 0;
        if is_linked != 0 {
            return Err(contradiction("a needed block counts as garbage"));
        }
        let key = Key::from_bytes(hex::decode(hash).unwrap_or_default());
        if !is_row && place.is_none() {
            files.push(key.clone());
        }
        has_purged_rows |= is_row && released_at == PURGED_AT;
        records.extend(place.map(Place::of_number));
        ids.push(id);
        removed.push(key);
        bytes += size;
        if bytes >= max_bytes {
            break;
        }
    }

    consistency::check_places(&mut writing, &removed).await?;

    // The files go first, because that frees space for the transaction. After a crash, their rows are garbage without
    // data, which does no harm.
    let has_files = !files.is_empty();
    shared.collections.fetch_add(1, Ordering::Relaxed);
    // Those of a failed disk become orphans, which are found when it works again.
    let is_writable = shared.disks.with_files().is_some_and(|disk| disk.get(Status::is_writable));
    let failures =
        if has_files && is_writable { shared.on_files(move |store| store.remove(&files)).await? } else { Vec::new() };
    places::doom(&mut writing, &records).await?;
    if has_purged_rows {
        shared.note_purge(&mut writing).await?;
    }
    clear_rows(&mut writing, &ids).await?;
    shared.commit_unsynced(writing).await?;
    if has_files {
        shared.database.sync().await?;
    }
    if has_purged_rows {
        // This frees the pages of the rows at once. The rest of their bytes goes later, also if this fails.
        let _ = empty_wal(&shared.database.writer).await;
    }
    Ok(Step::Done(Collected { removed, failures }))
}

/// Deletes the data and the links of the blocks with these IDs, and marks them as absent.
async fn clear_rows(writing: &mut Writing, ids: &[i64]) -> sqlx::Result<()> {
    writing.load(ids.iter().copied()).await?;
    let rows: Vec<i64> = ids.iter().filter_map(|id| writing.block(*id)?.small).collect();
    for_list(writing, "DELETE FROM small WHERE id IN (SELECT value FROM json_each(?))", &list(&rows)).await?;
    writing.clear(ids).await
}
