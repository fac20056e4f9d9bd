//! Brings the records into the index that it lacks: those at the end of a pack after a crash or a failed write, and all
//! of them in a rebuild. Their blocks are garbage until a pin needs them, and are hashed before they count.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use pinfold_base::Cid;
use pinfold_base::worker::Run;
use serde_json::json;

use super::{Shared, Store, holds};
use crate::disks::{DataDisk, Status};
use crate::files::{Found, MAX_SMALL_BYTES, is_shortage, is_unreadable};
use crate::graph::{Damage, RESCUED_AT};
use crate::key::Key;
use crate::lookup::block_id;
use crate::packs::record::{Entry, HoldRecord};
use crate::packs::{Pack, Place, page_up};
use crate::places::{self, PackState, Record};
use crate::{Result, StoreError};

/// Number of records in one transaction.
const AT_ONCE: usize = 2048;

/// Which part of a pack is read, and how.
#[derive(Clone, Copy, Debug)]
enum Part {
    /// The records from this offset on were never acknowledged, or their commits are lost. They may be torn.
    Tail(u64),
    /// The index has been lost, or the pack has been copied in. Only the headers are read, and nothing is given up.
    All,
}

#[derive(Default)]
struct Contents {
    blocks: Vec<Entry>,
    /// Each with its root.
    holds: Vec<(HoldRecord, Cid)>,
    /// What must be erased.
    waste: Vec<Range<u64>>,
    has_unreadable: bool,
}

impl Store {
    /// Indexes and closes all packs that take no more records.
    pub(super) async fn index_packs(&self, mut run: Option<&mut Run>) -> Result<()> {
        let _turn = self.shared.indexing.lock().await;
        let mut outcome = Ok(());
        let packs = self.shared.run("list packs", self.unclosed_packs()).await?;
        let has_unknown = packs.values().any(Option::is_none);
        for (pack, indexed) in packs {
            let indexed = self.index_pack(pack, indexed.map_or(Part::All, Part::Tail), run.as_deref_mut()).await;
            // One bad disk must not hold up the others.
            if self.is_plain() || matches!(indexed, Err(StoreError::Closed(_))) {
                indexed?;
            } else {
                outcome = outcome.and(indexed);
            }
        }
        if has_unknown && !self.is_rebuilding() {
            self.shared.end_wait();
        }
        outcome?;
        self.shared.has_unindexed_packs.store(false, Ordering::Relaxed);
        self.shared.replay.lock().finish();
        Ok(())
    }

    /// Reads the packs again that had unreadable parts, because the disk may have recovered.
    pub(super) async fn index_unreadable_packs(&self, packs: &[u32], run: &mut Run) -> Result<()> {
        let _turn = self.shared.indexing.lock().await;
        for pack in packs {
            self.index_pack(*pack, Part::All, Some(run)).await?;
        }
        Ok(())
    }

    /// Each pack comes with the offset up to which it is indexed, if this index has seen it being written. Those of a disk
    /// that cannot be read wait for its return.
    pub(super) async fn unclosed_packs(&self) -> sqlx::Result<BTreeMap<u32, Option<u64>>> {
        let mut packs = BTreeMap::new();
        for disk in self.shared.disks.all().iter().filter(|disk| disk.get(Status::is_readable)) {
            let placing = self.shared.placing(disk).await;
            packs.extend(self.shared.packs.listed_on(disk).into_iter().map(|id| (id, None)));
            let query = sqlx::query_as("SELECT id, indexed, state FROM packs WHERE disk = ?").bind(disk.id);
            let rows: Vec<(u32, Option<u64>, u8)> = query.fetch_all(&self.shared.database.writer).await?;
            for (id, indexed, state) in rows {
                if state == 0 {
                    packs.insert(id, indexed);
                } else {
                    packs.remove(&id);
                }
            }
            packs.retain(|id, _| Some(*id) != placing.open_id());
        }
        Ok(packs)
    }

    async fn index_pack(&self, pack: u32, part: Part, mut run: Option<&mut Run>) -> Result<()> {
        let Some(disk) = self.shared.packs.disk(pack) else { return Ok(()) };
        let reading = async {
            let owner = self.shared.clone();
            match disk.run(move |disk| read_contents(&owner, disk, pack, part)).await {
                Err(error) if is_unreadable(&error) => {
                    disk.wait_for_trial().await;
                    let is_readable = disk.get(Status::is_readable);
                    Ok(is_readable.then(|| Contents { has_unreadable: true, ..Contents::default() }))
                }
                Err(_) if !disk.get(Status::is_readable) => Ok(None),
                read => Ok(Some(read?)),
            }
        };
        let Some(mut contents) = self.shared.run("read a pack", reading).await? else { return Ok(()) };
        for entries in contents.blocks.chunks(AT_ONCE) {
            for twin in self.shared.run("index a pack", self.add_rows(&disk, pack, entries, part)).await? {
                if self.is_spare(pack, &twin).await? {
                    contents.waste.push(twin.offset..twin.end());
                } else {
                    contents.has_unreadable = true;
                }
            }
            if let Some(run) = &mut run {
                run.step(entries.len() as u64).await;
            }
        }

        let close = async {
            let mut writing = self.shared.begin().await?;
            places::add(&mut writing, &self.shared.packs, pack, &[], None).await?;
            places::doom_ranges(&mut writing, pack, &contents.waste).await?;
            let state = if contents.has_unreadable { PackState::Unreadable } else { PackState::Changed };
            places::set_state(&mut writing, pack, state).await?;
            for (hold, root) in &contents.holds {
                holds::save_waiting(&self.shared, &mut writing, hold.id, root, hold.privacy).await?;
            }
            self.shared.commit_unsynced(writing).await.map(drop)
        };
        self.shared.run("close a pack", close).await
    }

    /// Returns the entries whose blocks the store has elsewhere.
    async fn add_rows(
        &self,
        disk: &Arc<DataDisk>,
        pack: u32,
        entries: &[Entry],
        part: Part,
    ) -> sqlx::Result<Vec<Entry>> {
        let place_of = |entry: &Entry| Place { pack, offset: entry.offset };
        let _placing = self.shared.placing(disk).await;
        let mut writing = self.shared.begin().await?;
        if !disk.get(Status::counts) {
            return Err(disk.get(Status::error).into());
        }
        let query = concat!(
            "SELECT b.size IS NOT NULL, EXISTS (SELECT 1 FROM records WHERE place = j.value ->> 1)
                OR EXISTS (SELECT 1 FROM doomed WHERE place = j.value ->> 1)
            FROM json_each(?) j LEFT JOIN blocks b ON b.id = ",
            block_id!("j.value ->> 0"),
            " ORDER BY j.key"
        );
        let asked: Vec<_> =
            entries.iter().map(|entry| (entry.header.key.for_lookup(), place_of(entry).number())).collect();
        let found: Vec<(bool, bool)> =
            sqlx::query_as(query).bind(json!(asked).to_string()).fetch_all(&mut *writing).await?;

        let mut new = Vec::new();
        let mut twins = Vec::new();
        let mut seen = HashSet::new();
        for (entry, (is_stored, is_known)) in entries.iter().zip(found) {
            if is_known {
                continue;
            }
            if !is_stored && seen.insert(&entry.header.key) {
                new.push(entry);
            } else {
                twins.push(entry.clone());
            }
        }

        let keys: Vec<&Key> = new.iter().map(|entry| &entry.header.key).collect();
        let ids = writing.block_ids(&keys).await?;
        self.shared.merging.advance(&mut writing, ids.len() as u64, self.shared.usage().blocks).await?;
        // Strangers get neither rescued blocks nor removed ones.
        let (released_at, is_removed) = match part {
            Part::Tail(_) if !self.is_rebuilding() => (self.shared.clock.stamp(&mut writing).await?, true),
            Part::Tail(_) | Part::All => (RESCUED_AT, false),
        };
        let mut records = Vec::new();
        for (entry, id) in new.into_iter().zip(ids) {
            let Entry { header, .. } = entry;
            writing.change_data(id, |block| {
                block.size = Some(header.data_bytes.into());
                block.place = Some(place_of(entry).number());
                block.checksum = (header.data_bytes as usize > MAX_SMALL_BYTES).then_some(header.checksum);
                block.damage = Damage::None;
                block.released_at = if block.holds == 0 { released_at } else { 0 };
                block.is_removed = block.holds == 0 && is_removed;
            });
            records.push(Record { place: place_of(entry), length: header.record_bytes(), block: id });
        }
        if released_at == RESCUED_AT && !records.is_empty() && !self.is_rebuilding() {
            self.shared.hold_rescued(&mut writing).await?;
        }
        places::add(&mut writing, &self.shared.packs, pack, &records, None).await?;
        self.shared.commit_unsynced(writing).await?;
        Ok(twins)
    }

    /// Whether a second record of a block can go, because the store has an intact copy, or has just got one from it.
    async fn is_spare(&self, pack: u32, twin: &Entry) -> Result<bool> {
        let Some(cid) = twin.header.key.to_cid() else { return Ok(false) };
        if self.get(&cid).await?.is_some() {
            return Ok(true);
        }
        let (twin, disk) = (twin.clone(), self.shared.packs.disk(pack));
        let reading = self.shared.on_disk(disk.as_ref(), move |shared| {
            let data = shared.packs.for_reading(pack)?.map_or(Ok(None), |file| read_data(&file, &twin));
            Found::of(&cid, data, None)
        });
        let Some(Found::Intact(block)) = self.shared.run("read a block", reading).await? else { return Ok(false) };
        match self.confirm(vec![block]).await?.on_disk().await {
            Err(StoreError::DiskFull(_)) => Ok(false),
            stored => stored.map(|()| true),
        }
    }
}

fn read_data(file: &Pack, entry: &Entry) -> io::Result<Option<Vec<u8>>> {
    file.read(entry.offset, &entry.header.key, entry.header.data_bytes.into())
}

fn read_contents(shared: &Shared, disk: &DataDisk, pack: u32, part: Part) -> io::Result<Contents> {
    let Some(file) = shared.packs.for_reading(pack)? else {
        return disk.check_presence().map(|()| Contents::default());
    };
    let start = match part {
        Part::Tail(start) => start,
        Part::All => 0,
    };
    // The index never names bytes that are not on disk.
    if disk.get(Status::is_writable) {
        file.forget_unwritten(start)?;
    } else {
        file.forget_cached(start);
    }
    if let Part::All = part
        && let Some(blocks) = file.table()?
    {
        return Ok(Contents { blocks, ..Contents::default() });
    }

    let scanned = file.scan(start..Place::MAX_OFFSET)?;
    let mut contents = Contents { has_unreadable: scanned.has_unreadable, ..Contents::default() };
    if let Part::All = part {
        // Junk may be a block whose header is damaged.
        contents.has_unreadable |= !scanned.junk.is_empty();
        return Ok(Contents { blocks: scanned.blocks, ..contents });
    }

    let mut waste = scanned.junk;
    // The prepared zeros.
    waste.push(page_up(scanned.end)..file.length()?);
    for entry in scanned.blocks {
        match read_data(&file, &entry) {
            Ok(Some(data)) if entry.header.key.checksum(&data) == entry.header.checksum => contents.blocks.push(entry),
            Ok(_) => waste.push(entry.offset..entry.end()),
            Err(error) if is_shortage(&error) => return Err(error),
            Err(_) => contents.has_unreadable = true,
        }
    }
    if pack <= shared.replay.lock().last_pack {
        let with_root = |hold: &HoldRecord| Some((*hold, hold.root(&contents.blocks)?));
        contents.holds = scanned.holds.iter().filter_map(with_root).collect();
    }
    if !contents.has_unreadable {
        contents.waste = places::merged(waste);
    }
    Ok(contents)
}
