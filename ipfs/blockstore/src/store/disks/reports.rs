//! Describes the disks, and adds up their space.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::time::Duration;

use pinfold_base::disk::Disk;

use crate::Result;
use crate::disks::{Failure, Leaving, Status};
use crate::store::scrub::Lane;
use crate::store::space::DISK_SHARE_PERCENT;
use crate::store::{Shared, Store};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskReport {
    /// 0 for a configured folder that has never had a disk.
    pub id: i64,
    pub folder: PathBuf,
    pub failure: Option<Failure>,
    /// Of its file system. `None` while it cannot be read.
    pub space: Option<Disk>,
    /// The size of its blocks, with garbage.
    pub used_bytes: u64,
    /// Number of I/O errors and damaged blocks so far.
    pub errors: u64,
    /// The Unix time at which its last complete scrub began; 0 if there was none.
    pub scrubbed_at: i64,
    /// An earlier disk on the same file system.
    pub shares_with: Option<PathBuf>,
    /// Whether the index is on the same file system.
    pub has_index: bool,
    /// The time until its blocks are fetched again.
    pub grace_left: Duration,
    pub removal: Option<Removal>,
    /// Why its blocks do not move to the other disks.
    pub obstacle: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    Running,
    /// It waits for [`Store::drop_disk`].
    Done,
}

/// The space of a store that is not [plain](super::Disks::plain).
pub struct Space {
    /// The sum over the file systems that take blocks, less what is still to be moved there.
    pub disk: Disk,
    /// The part of the free space that the store may use without a configured limit.
    pub allowed_bytes: u64,
    /// The size of the blocks on disks that do not count.
    pub away_bytes: u64,
    /// The same for the disks that take blocks.
    pub present_bytes: u64,
}

impl Shared {
    pub(super) async fn count_used_bytes(&self) -> Result<()> {
        let query = sqlx::query_as("SELECT disk, CAST(total(bytes) AS INTEGER) FROM packs GROUP BY disk");
        let sums: Vec<(i64, u64)> = self.run("add up the packs", query.fetch_all(&self.database.readers)).await?;
        let mut sums = HashMap::<i64, u64>::from_iter(sums);
        // The headers of the records make this a little too small.
        let in_files = self.totals.lock().file_bytes.saturating_sub(sums.values().sum());
        *sums.entry(self.disks.files_id()).or_default() += in_files;
        for disk in self.disks.all() {
            disk.change(|status| status.used_bytes = sums.remove(&disk.id).unwrap_or(0));
        }
        *self.disks.lost_bytes.lock() = sums.values().sum();
        Ok(())
    }

    /// `takes_blocks` chooses the disks whose free space counts. Folders on one file system count once.
    pub(in crate::store) fn space_of(&self, takes_blocks: impl Fn(i64, &Status) -> bool) -> Space {
        let mut systems = BTreeMap::<String, (Disk, u64)>::new();
        let mut moving_bytes = 0;
        let mut away_bytes = *self.disks.lost_bytes.lock();
        let mut left_behind = Vec::new();
        for disk in self.disks.all() {
            let status = disk.status();
            match status.space().filter(|_| takes_blocks(disk.id, &status)) {
                Some(space) => {
                    let (known, used_bytes) = systems.entry(status.file_system).or_insert((space, 0));
                    known.free_bytes = known.free_bytes.min(space.free_bytes);
                    *used_bytes += status.used_bytes;
                }
                None if status.counts() => left_behind.push(status),
                None => away_bytes += status.used_bytes,
            }
        }
        // Moving within a file system frees as much as it takes.
        for status in left_behind.iter().filter(|status| !systems.contains_key(&status.file_system)) {
            moving_bytes += status.used_bytes;
        }
        if let Some((space, _)) = systems.get_mut(&*self.disks.index_file_system.lock()) {
            space.free_bytes += self.cache.bytes();
        }

        let allowed =
            |(space, used): &(Disk, u64)| ((used + space.free_bytes) / 100 * DISK_SHARE_PERCENT).saturating_sub(*used);
        let free_bytes: u64 = systems.values().map(|(space, _)| space.free_bytes).sum();
        let size_bytes = systems.values().map(|(space, _)| space.size_bytes).sum();
        Space {
            disk: Disk { free_bytes: free_bytes.saturating_sub(moving_bytes), size_bytes, inodes: None },
            allowed_bytes: systems.values().map(allowed).sum::<u64>().saturating_sub(moving_bytes),
            away_bytes,
            present_bytes: systems.values().map(|(_, used_bytes)| used_bytes).sum(),
        }
    }
}

impl Store {
    /// Whether the index and the blocks are in one folder, and there is no other disk.
    pub fn is_plain(&self) -> bool {
        self.shared.disks.plain().is_some()
    }

    /// Whether each configured folder has a disk that works.
    pub fn has_all_disks(&self) -> bool {
        self.has_working_disk() && self.shared.disks.slots.lock().values().all(Option::is_none)
    }

    /// Whether any disk can take new blocks.
    pub fn has_working_disk(&self) -> bool {
        !self.shared.disks.ids(Status::takes_blocks).is_empty()
    }

    /// Sorted by folder.
    pub async fn disk_reports(&self) -> Result<Vec<DiskReport>> {
        let shared = &self.shared;
        shared.count_used_bytes().await?;
        let mut disks = shared.disks.all();
        disks.sort_by_cached_key(|disk| disk.get(|status| status.saved.slot.clone()));

        let mut reports = Vec::new();
        let mut first_folders = HashMap::new();
        for disk in disks {
            let status = disk.status();
            let folder = status.saved.slot.clone();
            let is_readable = status.is_readable();
            let first = is_readable.then(|| first_folders.entry(status.file_system.clone()).or_insert(folder.clone()));
            let shares_with = first.filter(|first| **first != folder).cloned();
            let removal = if status.is_emptied { Removal::Done } else { Removal::Running };
            let seconds_left = u64::try_from(status.saved.refill_at - shared.clock.time()).unwrap_or(0);
            reports.push(DiskReport {
                id: disk.id,
                space: status.space().filter(|_| is_readable),
                used_bytes: status.used_bytes,
                errors: status.saved.errors,
                scrubbed_at: self.scrubbed_at(Lane::Disk(disk.id)).await?,
                shares_with,
                has_index: is_readable && status.file_system == *shared.disks.index_file_system.lock(),
                grace_left: Duration::from_secs(seconds_left),
                removal: (status.saved.leaving != Leaving::No).then_some(removal),
                obstacle: status.obstacle,
                failure: status.failure.map(|failure| Failure { folder: folder.clone(), ..failure }),
                folder,
            });
        }
        for (folder, failure) in shared.disks.slots.lock().clone() {
            if failure.is_some() && reports.iter().all(|report| report.folder != folder) {
                reports.push(DiskReport { folder, failure, ..DiskReport::default() });
            }
        }
        reports.sort_by(|one, other| one.folder.cmp(&other.folder));
        Ok(reports)
    }
}
