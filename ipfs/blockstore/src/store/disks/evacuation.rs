//! Moves the blocks of a disk that is leaving or read-only to the other disks. A block is deleted only after its new copy
//! has been synced, read back and hashed. All of it continues after a crash.

use std::sync::Arc;

use pinfold_base::worker::Run;

use super::marking::files_after;
use crate::disks::{DataDisk, Leaving, Status};
use crate::graph::RESCUED_AT;
use crate::packs::Place;
use crate::places::{self, PackState};
use crate::store::moving::{MOVED_RECORDS, Moving};
use crate::store::{Store, to_the_end};
use crate::{Result, StoreError};

/// The blocks go to one disk until they have filled this part of it. Few pins are then split, and the disks fill evenly.
const SHARE_DIVISOR: u64 = 50;
/// Number of files that move together.
const FILES_AT_ONCE: usize = 8;

/// The disk that gets the blocks, and how many more bytes it should get.
#[derive(Default)]
struct Target {
    disk: Option<i64>,
    bytes_left: u64,
}

impl Store {
    /// Waits until [`evacuate`](Store::evacuate) may have work. Only one task may wait.
    pub async fn wait_for_evacuation(&self) {
        self.shared.disks.needs_evacuation.notified().await;
    }

    /// Goes on with the other disks if one fails.
    pub async fn evacuate(&self, run: &mut Run) -> Result<()> {
        if self.shared.options.is_read_only {
            return Ok(());
        }
        let mut outcome = Ok(());
        for disk in self.shared.disks.all() {
            let evacuated = self.evacuate_one(&disk, run).await;
            let obstacle = evacuated.as_ref().err().map(ToString::to_string).unwrap_or_default();
            let lacks_room = matches!(evacuated, Err(StoreError::DiskFull(_)));
            let before = disk.status();
            disk.change(|status| {
                status.obstacle = obstacle.trim_start_matches("embedded node: ").to_owned();
                status.is_stranded |= lacks_room && status.is_readable() && !status.is_writable();
                status.is_emptied &= status.saved.leaving != Leaving::No;
            });
            if disk.get(|now| (now.is_stranded, now.is_emptied)) != (before.is_stranded, false) {
                self.shared.disks.needs_marking.notify_one();
                self.shared.disks.events.send_modify(|events| events.changes += 1);
            }
            outcome = outcome.and(evacuated);
        }
        outcome
    }

    async fn evacuate_one(&self, disk: &Arc<DataDisk>, run: &mut Run) -> Result<()> {
        let status = disk.status();
        let leaving = status.saved.leaving;
        if status.takes_blocks() && !status.saved.has_orphans {
            return Ok(());
        }
        if self.adoption().is_some() {
            return Err(StoreError::Refused("the index is still being built; see `ctl workers`".to_owned()));
        }
        if !status.is_readable() {
            let is_done = leaving == Leaving::InAnyCase && !status.needs_marking();
            disk.change(|now| now.is_emptied = is_done && !now.is_readable() && now.saved.leaving == leaving);
            return Ok(());
        }

        if status.is_writable() && status.saved.has_files {
            self.adopt_orphans(disk, run).await?;
        }
        if status.takes_blocks() {
            return Ok(());
        }
        let (store, closed) = (self.clone(), disk.clone());
        to_the_end(async move {
            store.shared.placing(&closed).await.finish_pack().await;
            Ok(())
        })
        .await?;
        self.index_packs(Some(run)).await?;
        if !status.is_writable() {
            self.search_spares(disk, run).await?;
        }

        let mut target = Target::default();
        let mut staying = self.move_packs(disk, &mut target, run).await?;
        if self.shared.disks.files_id() == disk.id {
            staying += self.move_files(disk, &mut target, run).await?;
        }
        if staying > 0 && leaving != Leaving::InAnyCase {
            return Err(StoreError::Other(format!(
                "{staying} of its blocks cannot be read, and stay until another peer replaces them"
            )));
        }
        if status.is_stranded {
            self.shared.end_wait();
        }
        // A disk that has left and returned meanwhile may have got blocks, or shown others.
        let is_unchanged = |now: &Status| (now.outages, now.saved.leaving) == (status.outages, leaving);
        disk.change(|now| now.is_emptied = leaving != Leaving::No && is_unchanged(now));
        Ok(())
    }

    /// Finds the files that have stayed while their disk took no writes. Strangers do not get them.
    async fn adopt_orphans(&self, disk: &DataDisk, run: &mut Run) -> Result<()> {
        let outages = disk.get(|status| status.outages);
        self.hold_rescued().await?;
        self.adopt_files_as(RESCUED_AT, run).await?;
        disk.change(|status| status.saved.has_orphans = status.outages != outages || !status.is_writable());
        self.shared.run("record the state of a disk", self.shared.save_disk(disk)).await
    }

    /// Returns the number of needed blocks that stay.
    async fn move_packs(&self, disk: &Arc<DataDisk>, target: &mut Target, run: &mut Run) -> Result<u64> {
        let shared = &self.shared;
        let query = sqlx::query_as("SELECT id, state FROM packs WHERE disk = ? ORDER BY id").bind(disk.id);
        let packs: Vec<(u32, u8)> = shared.run("list packs", query.fetch_all(&shared.database.readers)).await?;
        let mut staying = 0;
        for (pack, state) in packs {
            let mut start = 0;
            loop {
                let work = async {
                    let mut connection = shared.database.readers.acquire().await?;
                    places::records_from(&mut connection, Place { pack, offset: start }, MOVED_RECORDS as u32).await
                };
                let mut records = shared.run("look up a pack", work).await?;
                records.truncate(shared.movable(disk, &records));
                let Some(last) = records.last() else { break };
                start = last.place.offset + 1;
                let blocks = shared.run("look up blocks", Moving::of_records(shared, &records)).await?;
                self.move_some(disk, blocks, target, run).await?;
            }

            let query = "SELECT count(*) FROM records r CROSS JOIN blocks b ON b.id = r.block
                WHERE r.place BETWEEN ?1 << 32 AND (?1 << 32) + 0xffffffff AND (b.holds > 0 OR b.damaged != 1)";
            let counting = sqlx::query_scalar(query).bind(pack).fetch_one(&shared.database.writer);
            let left: u64 = shared.run("look up a pack", counting).await?;
            staying += left;
            if !disk.get(Status::is_writable) {
                continue;
            }
            if left == 0 && state != PackState::Unreadable as u8 {
                self.delete_pack(disk, pack).await?;
            } else {
                self.erase_removed().await?;
            }
        }
        Ok(staying)
    }

    async fn move_files(&self, disk: &Arc<DataDisk>, target: &mut Target, run: &mut Run) -> Result<u64> {
        let shared = &self.shared;
        let mut after = 0;
        loop {
            let work = async { files_after(&mut *shared.database.readers.acquire().await?, after).await };
            let (ids, Some(last)) = shared.run("list blocks", work).await? else { break };
            after = last;
            for ids in ids.chunks(FILES_AT_ONCE) {
                let mut blocks = shared.run("look up blocks", Moving::of_blocks(shared, ids)).await?;
                blocks.retain(Moving::is_file);
                self.move_some(disk, blocks, target, run).await?;
            }
        }
        let query = "SELECT count(*) FROM blocks
            WHERE size IS NOT NULL AND place IS NULL AND small IS NULL AND (holds > 0 OR damaged != 1)";
        shared.run("list blocks", sqlx::query_scalar(query).fetch_one(&shared.database.readers)).await
    }

    async fn move_some(&self, from: &DataDisk, blocks: Vec<Moving>, target: &mut Target, run: &mut Run) -> Result<()> {
        let status = from.status();
        if status.takes_blocks() || !status.is_readable() {
            return Err(StoreError::Refused("the state of the disk has changed".to_owned()));
        }
        let bytes: u64 = blocks.iter().map(|block| block.size).sum();
        let disk = self.shared.disk_for_moved(bytes, target.disk.filter(|_| target.bytes_left > 0))?;
        let room = self.shared.candidates(Status::takes_blocks).into_iter().find(|known| known.id == disk.id);
        let Some(room) = room.filter(|room| room.room() > bytes) else {
            return Err(StoreError::DiskFull("the other disks have no room for its blocks".to_owned()));
        };
        if target.disk != Some(disk.id) || target.bytes_left == 0 {
            *target = Target { disk: Some(disk.id), bytes_left: room.size_bytes / SHARE_DIVISOR };
        }
        target.bytes_left = target.bytes_left.saturating_sub(bytes);

        let store = self.clone();
        let moved = to_the_end(async move { store.move_to(blocks, &disk).await }).await?;
        run.step(moved).await;
        Ok(())
    }

    /// Deletes a pack that has no records but those of damaged garbage.
    async fn delete_pack(&self, disk: &Arc<DataDisk>, pack: u32) -> Result<()> {
        let shared = &self.shared;
        self.erase(pack, vec![Place::WHOLE_PACK]).await?;
        let (owner, _turn) = (shared.clone(), disk.erasing.lock().await);
        let work = async {
            shared.database.sync().await?;
            let mut connection = shared.database.writer.acquire().await?;
            let is_empty = places::last_records(&mut connection, pack, 1).await?.is_empty();
            drop(connection);
            let remove = move |_: &DataDisk| owner.packs.remove_file(pack);
            disk.run(remove).await?;
            if is_empty { shared.forget_pack(pack).await } else { Ok(()) }
        };
        shared.run("remove a pack", work).await
    }
}
