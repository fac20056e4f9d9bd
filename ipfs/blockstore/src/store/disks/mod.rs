//! The disks of a store. A store has one index, and packs on any number of disks. The README of this crate explains what
//! happens when one fails.

mod attaching;
mod changing;
mod choosing;
mod evacuation;
mod inherited;
mod marking;
mod reports;
mod watching;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use sqlx::SqliteConnection;
use tokio::sync::{Notify, watch};

pub(super) use self::marking::mark_always;
pub use self::marking::{Awaited, DiskEvents};
pub use self::reports::{DiskReport, Removal};
pub(super) use self::watching::{Watchers, find_disks};
use super::Shared;
use super::put::Queue;
use crate::database::setting;
use crate::disks::{DataDisk, Failure, Leaving, Saved, Status};
use crate::files::BlockFiles;

/// The key in the table `meta` of the number that the labels of the disks have.
const STORE_ID: &str = "store_id";

/// Whom the labels name.
#[derive(Clone, Debug, Default)]
struct Owner {
    /// 0 until the store has a disk.
    store: i64,
    /// Empty while it is unknown.
    cluster: String,
    has_inherited: bool,
}

#[derive(Default)]
pub(super) struct Disks {
    known: Mutex<Vec<(Arc<DataDisk>, Arc<Queue>)>>,
    /// The configured folders, and why they have no working disk.
    slots: Mutex<BTreeMap<PathBuf, Option<Failure>>>,
    owner: Mutex<Owner>,
    /// The file system of the index.
    index_file_system: Mutex<String>,
    sources: Mutex<choosing::Sources>,
    /// Whether the index may have blocks that are marked as away.
    may_have_away: AtomicBool,
    /// Whether some of these may count again.
    is_unmarking_due: AtomicBool,
    is_unmarking: AtomicBool,
    /// The size of the blocks of removed disks, as of a few seconds ago.
    lost_bytes: Mutex<u64>,
    needs_marking: Notify,
    needs_evacuation: Notify,
    events: watch::Sender<DiskEvents>,
    /// Locked while an operator's change is carried out.
    changing: tokio::sync::Mutex<()>,
}

impl Disks {
    pub fn all(&self) -> Vec<Arc<DataDisk>> {
        self.known.lock().iter().map(|(disk, _)| disk.clone()).collect()
    }

    pub fn by_id(&self, id: i64) -> Option<Arc<DataDisk>> {
        self.all().into_iter().find(|disk| disk.id == id)
    }

    /// The IDs of the disks that meet a condition.
    fn ids(&self, condition: impl Fn(&Status) -> bool) -> Vec<i64> {
        self.all().iter().filter(|disk| disk.get(&condition)).map(|disk| disk.id).collect()
    }

    /// The disk of a store that has no other, and shares its folder with it.
    pub fn plain(&self) -> Option<Arc<DataDisk>> {
        let has_one_slot = self.slots.lock().len() <= 1;
        match self.known.lock().as_slice() {
            [(disk, _)] if has_one_slot && disk.get(|status| status.is_with_index) => Some(disk.clone()),
            _ => None,
        }
    }

    /// The disk on which the files of formats 1 to 3 are looked for.
    pub fn with_files(&self) -> Option<Arc<DataDisk>> {
        let rank = |status: &Status| (status.saved.has_files, status.is_with_index);
        self.all().into_iter().filter(|disk| disk.get(rank) != (false, false)).max_by_key(|disk| disk.get(rank))
    }

    fn files_id(&self) -> i64 {
        self.with_files().map_or(0, |disk| disk.id)
    }

    pub fn queue_of(&self, disk: &DataDisk) -> Option<Arc<Queue>> {
        self.known.lock().iter().find(|(known, _)| known.id == disk.id).map(|(_, queue)| queue.clone())
    }

    pub fn queues(&self) -> Vec<Arc<Queue>> {
        self.known.lock().iter().map(|(_, queue)| queue.clone()).collect()
    }

    fn insert(&self, disk: &Arc<DataDisk>) {
        self.known.lock().push((disk.clone(), Arc::default()));
    }

    fn in_slot(&self, slot: &Path) -> Vec<Arc<DataDisk>> {
        self.all().into_iter().filter(|disk| disk.get(|status| status.saved.slot == slot)).collect()
    }

    /// Call this after each change of a disk's condition.
    fn announce(&self) {
        self.needs_marking.notify_one();
        self.needs_evacuation.notify_one();
        self.events.send_modify(|events| events.changes += 1);
    }
}

impl Shared {
    /// Reads which disks and packs the index knows.
    async fn load_disks(&self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        type Columns = (i64, String, String, u8, bool, bool, i64, u64);
        self.disks.owner.lock().store = setting(connection, STORE_ID).await?;
        self.disks.owner.lock().has_inherited = setting(connection, inherited::INHERITED).await? != 0;
        let rows: Vec<Columns> = sqlx::query_as("SELECT * FROM disks").fetch_all(&mut *connection).await?;
        for (id, slot, mount_point, leaving, has_files, has_orphans, refill_at, errors) in rows {
            let leaving = [Leaving::WhenMoved, Leaving::InAnyCase].into_iter().find(|known| *known as u8 == leaving);
            let leaving = leaving.unwrap_or_default();
            let (slot, mount_point) = (slot.into(), mount_point.into());
            let saved = Saved { slot, mount_point, leaving, has_files, has_orphans, refill_at, errors };
            self.disks.insert(&DataDisk::new(id, saved));
        }

        let query = sqlx::query_as("SELECT id, marker, disk FROM packs");
        let packs: Vec<(u32, i64, i64)> = query.fetch_all(&mut *connection).await?;
        for (id, marker, disk) in packs {
            self.packs.expect(id, marker.cast_unsigned(), self.disks.by_id(disk));
        }
        let last_pack = sqlx::query_scalar("SELECT ifnull(max(place) >> 32, 0) FROM records");
        self.packs.reserve_id(last_pack.fetch_one(connection).await?);
        Ok(())
    }

    /// Writes nothing if the index is up to date, and does not sync.
    pub(super) async fn save_disk(&self, disk: &DataDisk) -> sqlx::Result<()> {
        let mut connection = self.database.writer.acquire().await?;
        if self.options.is_read_only || self.disks.by_id(disk.id).is_none() {
            return Ok(());
        }
        let Saved { slot, mount_point, leaving, has_files, has_orphans, refill_at, errors } = disk.status().saved;
        let save = "INSERT OR REPLACE INTO disks SELECT ?, ?, ?, ?, ?, ?, ?, ? EXCEPT SELECT * FROM disks;
            INSERT OR REPLACE INTO meta SELECT ?, ? EXCEPT SELECT * FROM meta WHERE key = 'store_id'";
        let query = sqlx::query(save).bind(disk.id).bind(slot.to_string_lossy().into_owned());
        let query = query.bind(mount_point.to_string_lossy().into_owned()).bind(leaving as u8);
        let query = query.bind(has_files).bind(has_orphans).bind(refill_at).bind(errors.cast_signed());
        let store = self.disks.owner.lock().store;
        query.bind(STORE_ID).bind(store).execute(&mut *connection).await?;
        Ok(())
    }

    /// Works on the files of formats 1 to 3, if a disk may have any.
    pub(super) async fn on_files<T, F>(&self, work: F) -> sqlx::Result<T>
    where
        T: Default + Send + 'static,
        F: FnOnce(&BlockFiles) -> std::io::Result<T> + Send + 'static,
    {
        let Some(disk) = self.disks.with_files() else { return Ok(T::default()) };
        Ok(disk.run(move |disk| work(&disk.files())).await?)
    }

    /// Whether files may exist whose blocks have been removed.
    pub(super) fn has_orphans(&self) -> bool {
        self.disks.with_files().is_some_and(|disk| disk.get(|status| status.saved.has_orphans))
    }
}
