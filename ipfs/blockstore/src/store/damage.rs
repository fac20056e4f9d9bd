//! Records which blocks are damaged or have vanished. Their data stays until an intact copy replaces it: it may be the
//! only copy, and the disk may be able to read it again. Their links stay too, and keep the blocks below them.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use pinfold_base::Cid;
use pinfold_base::ids::cid_from_bytes;
use tokio::sync::Notify;

use super::homes::{Home, HomeReader, Suspect};
use super::{Store, consistency};
use crate::Result;
use crate::disks::Status;
use crate::graph::{Damage, Node};
use crate::key::Key;

/// Maximum number of damaged blocks on a working disk. If there are more, the whole disk may be failing.
const MAX_DAMAGED: u64 = 100;
const MAX_LISTED_PINS: usize = 100_000;
/// Maximum number of blocks whose unrecorded damage is remembered. Further ones are found again by the next read.
const MAX_SUSPECTS: usize = 100_000;
/// Number of rows that are compared with the files at a time.
const ROWS_AT_ONCE: i64 = 2000;

impl Store {
    /// `blocks` contains the reason for each block. Returns how many of them the store still has.
    pub(super) async fn mark_damaged(&self, blocks: Vec<(Key, String)>) -> Result<u64> {
        let Some((first, reason)) = blocks.first() else { return Ok(0) };
        crate::disk_errors().notify_one();
        let keys: Vec<Key> = blocks.iter().map(|(key, _)| key.clone()).collect();
        let work = async {
            let mut writing = self.shared.begin().await?;
            consistency::check_places(&mut writing, &keys).await?;
            let ids: BTreeSet<i64> = writing.find(&Vec::from_iter(&keys)).await?.into_iter().flatten().collect();
            let mut stored = 0;
            let mut needed = 0;
            for id in ids {
                let Some(block) = writing.block(id).filter(|block| block.size.is_some()) else { continue };
                let disk = self.shared.disk_with(&block);
                // The failure of a whole disk says nothing about its blocks.
                let is_readable = disk.as_ref().is_some_and(|disk| disk.get(Status::is_readable));
                if !is_readable && (block.damage == Damage::Away || self.shared.note_if_away(&block)) {
                    if block.damage == Damage::None {
                        writing.change_data(id, |block| block.damage = Damage::Away);
                    }
                    continue;
                }
                stored += 1;
                if block.damage != Damage::Found {
                    needed += u64::from(block.holds > 0);
                    disk.inspect(|disk| disk.change(|status| status.saved.errors += 1));
                }
                writing.change_data(id, |block| block.damage = Damage::Found);
            }
            self.shared.commit(writing).await?;
            Ok((stored, needed))
        };
        let (stored, needed) =
            self.shared.run("record damage", work).await.inspect_err(|_| self.remember_suspects(&blocks))?;
        if needed > 0 {
            tracing::error!(
                blocks = needed,
                first = first.name(),
                reason,
                "blocks on disk are damaged or unreadable; fetching them again"
            );
            self.report_damage(needed);
        }
        Ok(stored)
    }

    /// Keeps blocks in memory whose damage could not be recorded.
    fn remember_suspects(&self, blocks: &[(Key, String)]) {
        let mut suspects = self.shared.suspects.lock();
        let free_slots = MAX_SUSPECTS.saturating_sub(suspects.len());
        suspects.extend(blocks.iter().take(free_slots).map(|(key, _)| key.clone()));
        self.report_unrecorded_damage();
    }

    pub(super) fn report_damage(&self, blocks: u64) {
        metrics::counter!("pinfold_blocks_damaged_total").increment(blocks);
        self.shared.found_damage.notify_one();
    }

    fn report_unrecorded_damage(&self) {
        self.shared.has_unrecorded_damage.store(true, Ordering::Relaxed);
        self.shared.found_damage.notify_one();
    }

    /// Signals that a needed block was found to be damaged or missing.
    pub fn found_damage(&self) -> Arc<Notify> {
        self.shared.found_damage.clone()
    }

    /// Whether damage was found that could not be recorded, for example on a full disk.
    pub fn has_unrecorded_damage(&self) -> bool {
        self.shared.has_unrecorded_damage.load(Ordering::Relaxed)
    }

    /// Whether any block is known to be damaged, or may have lost its disk.
    pub fn has_damage(&self) -> bool {
        self.shared.totals.lock().damaged > 0 || self.shared.may_have_away()
    }

    /// Whether so many blocks are damaged that the whole disk may be failing.
    pub fn has_much_damage(&self) -> bool {
        self.shared.totals.lock().damaged > MAX_DAMAGED
    }

    /// Describes a problem that operators should know of, although blocks can still be stored.
    pub fn warning(&self) -> Option<String> {
        if self.has_much_damage() {
            return Some(format!(
                "more than {MAX_DAMAGED} blocks are damaged or cannot be read; check the disk; these blocks are read from \
                 other peers, and replaced slowly"
            ));
        }
        if self.is_rebuilding() {
            let warning = "the index of the blocks was lost or damaged, and is being rebuilt; check the disk; blocks that cannot be \
             saved come from other peers";
            return Some(warning.to_owned());
        }
        if self.shared.has_purged_rows.load(Ordering::Relaxed) {
            let warning = "some bytes of purged blocks may still be in the index, where an earlier release has stored small \
                blocks; the worker `compaction` erases them, see `ctl workers`";
            return Some(warning.to_owned());
        }
        let unerased = self.shared.unerased.lock();
        unerased.as_ref().map(|advice| format!("some bytes of removed blocks are still on the disk; {advice}"))
    }

    /// Returns at most `limit` needed blocks that are damaged, with their positions. They follow the position `after`.
    pub async fn damaged_after(&self, after: i64, limit: u32) -> Result<Vec<(i64, Cid)>> {
        let query = "SELECT b.id, max(n.id), hash FROM blocks b INDEXED BY damage CROSS JOIN nodes n ON n.id BETWEEN b.id * 8 AND b.id * 8 + 7
            WHERE damaged AND damaged != 2 AND b.id > ? AND n.needed GROUP BY b.id ORDER BY b.id LIMIT +?";
        let query = sqlx::query_as(query).bind(after).bind(limit).fetch_all(&self.shared.database.readers);
        let rows: Vec<(i64, i64, Vec<u8>)> = self.shared.run("list damaged blocks", query).await?;
        Ok(rows.into_iter().filter_map(|(block, node, hash)| Some((block, Node::cid(node, hash)?))).collect())
    }

    /// Returns the finished pins that need a damaged block. This reads no content. Returns `None` if there are too many,
    /// or if some damage has not been recorded.
    pub async fn damaged_pins(&self) -> Result<Option<Vec<Cid>>> {
        if self.shared.has_unrecorded_damage.swap(false, Ordering::Relaxed) {
            return Ok(None);
        }
        let pins = self.recorded_damaged_pins().await?;
        Ok(if pins.len() < MAX_LISTED_PINS { Some(pins) } else { None })
    }

    /// Like [`damaged_pins`](Store::damaged_pins), but returns those that it can name in any case.
    pub async fn recorded_damaged_pins(&self) -> Result<Vec<Cid>> {
        if self.shared.totals.lock().damaged == 0 {
            return Ok(Vec::new());
        }
        let query = "WITH RECURSIVE above (id) AS (
                SELECT n.id FROM blocks b INDEXED BY damage CROSS JOIN nodes n ON n.id BETWEEN b.id * 8 AND b.id * 8 + 7
                    WHERE damaged AND damaged != 2 AND needed
                UNION SELECT parent FROM above CROSS JOIN links ON child = above.id)
            SELECT cid FROM above CROSS JOIN pins ON pins.id = -above.id WHERE mode > 0 LIMIT +?";
        let query = sqlx::query_scalar(query).bind(MAX_LISTED_PINS as i64).fetch_all(&self.shared.database.readers);
        let cids: Vec<Vec<u8>> = self.shared.run("list damaged pins", query).await?;
        Ok(cids.iter().filter_map(|cid| cid_from_bytes(cid).ok()).collect())
    }

    /// Looks for vanished files and packs among some of the blocks that follow the position `after`. Returns the
    /// position to continue from and the number of files, or `None` at the end.
    pub async fn find_missing_after(&self, after: i64) -> Result<Option<(i64, u64)>> {
        let searched = self.shared.run("look for missing files", self.search_files(after)).await;
        let Some(searched) = searched.inspect_err(|_| self.report_unrecorded_damage())? else { return Ok(None) };
        self.mark_damaged(self.without_moved(searched.missing).await?).await?;
        Ok(Some((searched.last_id, searched.files)))
    }

    async fn search_files(&self, after: i64) -> sqlx::Result<Option<Searched>> {
        let readers = &self.shared.database.readers;
        let next = sqlx::query_scalar("SELECT min(id) FROM blocks WHERE id > ?").bind(after);
        let first_id: Option<i64> = next.fetch_one(readers).await?;
        let Some(first_id) = first_id else { return Ok(None) };
        let last_id = first_id + ROWS_AT_ONCE;

        let query = "SELECT hash, place, size FROM blocks
            WHERE id BETWEEN ? AND ? AND size IS NOT NULL AND small IS NULL AND NOT damaged";
        let rows: Vec<Columns> = sqlx::query_as(query).bind(first_id).bind(last_id).fetch_all(readers).await?;
        let count = rows.len() as u64;
        let blocks = rows.into_iter().map(|(hash, place, size)| (Key::from_bytes(hash), Home::of(place, size, None)));
        let missing = self.shared.read_each(blocks.collect(), |(_, home)| home, missing_file).await?;
        let missing = missing.into_iter().flatten().flatten().collect();
        Ok(Some(Searched { last_id, files: count, missing }))
    }
}

/// The result of comparing a range of rows with the files.
struct Searched {
    last_id: i64,
    files: u64,
    missing: Vec<Suspect>,
}

/// The hash, the place and the size of a block.
type Columns = (Vec<u8>, Option<i64>, Option<u64>);

fn missing_file(reader: &mut HomeReader<'_>, (key, home): (Key, Home)) -> io::Result<Option<Suspect>> {
    let is_missing = !reader.has(&key, &home)?;
    Ok(is_missing.then(|| Suspect { key, place: home.place(), reason: "its file has vanished".to_owned() }))
}
