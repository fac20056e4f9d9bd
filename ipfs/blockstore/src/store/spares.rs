//! A block that has moved or was fetched again leaves its old record behind until that disk can erase it. If the new
//! record is lost meanwhile, the old one may be the last copy, and the block gets it back.

use std::io;
use std::sync::Arc;

use pinfold_base::worker::Run;

use super::moving::MOVED_RECORDS;
use super::{Shared, Store};
use crate::Result;
use crate::disks::{DataDisk, Status};
use crate::files::Found;
use crate::graph::{BlockRow, Damage, Writing};
use crate::packs::Place;
use crate::packs::record::Entry;
use crate::places::{self, Record};

impl Store {
    /// Searches a read-only disk, once after each loss of another disk.
    pub(super) async fn search_spares(&self, disk: &Arc<DataDisk>, run: &mut Run) -> Result<()> {
        let losses = self.disk_events().borrow().losses;
        if !self.has_damage() || disk.get(|status| status.searched_at_losses == Some(losses)) {
            return Ok(());
        }
        let shared = &self.shared;
        for pack in shared.packs.listed_on(disk) {
            let _turn = disk.erasing.lock().await;
            let work = async {
                let owner = shared.clone();
                let entries = disk.run(move |_| all_entries(&owner, pack)).await?;
                shared.take_spares(disk, pack, &entries).await
            };
            shared.run("look for old copies of blocks", work).await?;
            run.step(0).await;
        }
        disk.change(|status| status.searched_at_losses = Some(losses));
        Ok(())
    }
}

impl Shared {
    /// Gives the intact ones of these records to the blocks that lack theirs. Call this with `disk.erasing` locked. The
    /// records stay doomed, so their blocks move on when the pack is erased.
    pub(super) async fn take_spares(
        self: &Arc<Self>,
        disk: &Arc<DataDisk>,
        pack: u32,
        entries: &[Entry],
    ) -> sqlx::Result<()> {
        for entries in entries.chunks(MOVED_RECORDS) {
            let mut writing = self.begin().await?;
            let wanted = self.wanted(&mut writing, pack, entries).await?;
            self.commit_unsynced(writing).await?;

            let mut intact = Vec::new();
            for (_, entry) in wanted {
                let owner = self.clone();
                intact.extend(disk.run(move |_| Ok(is_intact(&owner, pack, &entry)?.then_some(entry))).await?);
            }
            if !intact.is_empty() {
                self.use_records(pack, &intact).await?;
                self.end_wait();
            }
        }
        Ok(())
    }

    /// Returns the entries whose blocks are damaged or away in another place, with the IDs of these blocks.
    async fn wanted(&self, writing: &mut Writing, pack: u32, entries: &[Entry]) -> sqlx::Result<Vec<(i64, Entry)>> {
        let ids = writing.find(&Vec::from_iter(entries.iter().map(|entry| &entry.header.key))).await?;
        let is_lost = |block: &BlockRow| {
            block.damage != Damage::None || self.disk_with(block).is_some_and(|disk| !disk.get(Status::is_readable))
        };
        let mut wanted: Vec<(i64, Entry)> = Vec::new();
        for (id, entry) in ids.into_iter().zip(entries) {
            let here = Place { pack, offset: entry.offset }.number();
            if let Some(id) = id
                && let Some(block) = writing.block(id)
                && block.size.is_some()
                && block.place.is_some_and(|place| place != here)
                && is_lost(&block)
            {
                wanted.push((id, entry.clone()));
            }
        }
        Ok(wanted)
    }

    async fn use_records(&self, pack: u32, entries: &[Entry]) -> sqlx::Result<()> {
        let mut writing = self.begin().await?;
        let mut wanted = self.wanted(&mut writing, pack, entries).await?;
        wanted.sort_by_key(|(id, _)| *id);
        wanted.dedup_by_key(|(id, _)| *id);

        let mut lost = Vec::new();
        let mut records = Vec::new();
        for (id, entry) in wanted {
            let place = Place { pack, offset: entry.offset };
            lost.extend(writing.block(id).and_then(|block| block.place).map(Place::of_number));
            writing.change_block(id, |block| block.place = Some(place.number()));
            let is_away = writing.block(id).is_some_and(|block| self.note_if_away(&block));
            writing.change_data(id, |block| block.damage = if is_away { Damage::Away } else { Damage::None });
            records.push(Record { place, length: entry.header.record_bytes(), block: id });
        }
        places::doom(&mut writing, &lost).await?;
        places::add(&mut writing, &self.packs, pack, &records, None).await?;
        self.commit_unsynced(writing).await.map(drop)
    }
}

fn all_entries(shared: &Shared, pack: u32) -> io::Result<Vec<Entry>> {
    let Some(file) = shared.packs.for_reading(pack)? else { return Ok(Vec::new()) };
    match file.table()? {
        Some(entries) => Ok(entries),
        None => Ok(file.scan(Place::WHOLE_PACK)?.blocks),
    }
}

fn is_intact(shared: &Shared, pack: u32, entry: &Entry) -> io::Result<bool> {
    let (Some(cid), Some(file)) = (entry.header.key.to_cid(), shared.packs.for_reading(pack)?) else {
        return Ok(false);
    };
    let data = file.read(entry.offset, &entry.header.key, entry.header.data_bytes.into());
    Ok(matches!(Found::of(&cid, data, None)?, Found::Intact(_)))
}
