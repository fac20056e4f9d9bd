//! How much the store holds, and how much more fits.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use pinfold_base::disk::Disk;
use sqlx::SqliteConnection;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::{Shared, Store};
use crate::graph::Totals;

/// Without a configured limit, the store may use this percentage of the space that other files leave on its disk.
pub(super) const DISK_SHARE_PERCENT: u64 = 90;
/// Garbage has to go early if less than this percentage of the limit is free.
const HEADROOM_PERCENT: u64 = 5;
/// Maximum time for which new blocks wait until a collection has freed space for them.
const RECLAIM_DEADLINE: Duration = Duration::from_secs(20);
const RECLAIM_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn read_totals(connection: &mut SqliteConnection) -> sqlx::Result<Totals> {
    let query = sqlx::query_as("SELECT blocks, bytes, file_bytes, garbage_bytes, damaged FROM totals");
    let (blocks, bytes, file_bytes, garbage_bytes, damaged) = query.fetch_one(connection).await?;
    Ok(Totals { blocks, bytes, file_bytes, garbage_bytes, damaged })
}

/// Connects the writers that lack space with the task that collects garbage.
#[derive(Default)]
pub(super) struct Reclaiming {
    /// Whether somebody removes garbage when [`Store::wait_for_shortage`] returns.
    is_enabled: AtomicBool,
    /// Whether the garbage stays anyway; see [`Store::keeps_inherited`].
    pub keeps_inherited: AtomicBool,
    is_needed: Notify,
    /// The space that waiting blocks need.
    wanted_bytes: AtomicU64,
}

impl Reclaiming {
    fn is_running(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed) && !self.keeps_inherited.load(Ordering::Relaxed)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    pub blocks: u64,
    /// Total size of all blocks.
    pub bytes: u64,
    pub max_bytes: u64,
    /// The part of `bytes` that no pin and no hold needs.
    pub garbage_bytes: u64,
    /// The garbage, if it goes by itself when its space is needed.
    pub reclaimable_bytes: u64,
    /// `None` if the file system cannot be queried. The cache counts as free space.
    pub disk: Option<Disk>,
}

impl Usage {
    fn headroom(&self) -> u64 {
        self.max_bytes.min(self.bytes.saturating_add(self.free_bytes())) / 100 * HEADROOM_PERCENT
    }

    fn free_bytes(&self) -> u64 {
        self.max_bytes.saturating_sub(self.bytes).min(self.disk.map_or(u64::MAX, |disk| disk.free_bytes))
    }
}

impl Store {
    pub fn usage(&self) -> Usage {
        self.shared.usage()
    }

    /// Says whether the caller collects garbage when [`wait_for_shortage`](Store::wait_for_shortage) returns.
    pub fn set_reclaiming(&self, is_enabled: bool) {
        self.shared.reclaiming.is_enabled.store(is_enabled, Ordering::Relaxed);
    }

    /// Waits until new blocks cause a [`shortage`](Store::shortage). Only one task may wait.
    pub async fn wait_for_shortage(&self) {
        self.shared.reclaiming.is_needed.notified().await;
    }

    /// The number of bytes that should be freed, even if that ends the retention of garbage early.
    pub fn shortage(&self) -> u64 {
        self.shared.shortage(&self.usage())
    }

    /// The space that new blocks of this size would lack even if all garbage were gone. `None` if garbage does not go by
    /// itself now.
    pub fn lack(&self, bytes: u64) -> Option<u64> {
        let usage = self.usage();
        let is_reclaiming = self.shared.reclaiming.is_running();
        is_reclaiming.then(|| bytes.saturating_sub(usage.free_bytes().saturating_add(usage.garbage_bytes)))
    }
}

impl Shared {
    /// This needs no blocking thread, because its system calls do not wait for the disk.
    pub(super) fn usage(&self) -> Usage {
        let totals = *self.totals.lock();
        let adoption = *self.adoption.lock();
        let blocks = totals.blocks.max(adoption.map_or(0, |adoption| adoption.blocks));
        let mut bytes = totals.bytes.max(adoption.map_or(0, |adoption| adoption.bytes));

        let (disk, share_bytes) = if self.disks.plain().is_some() {
            let disk = self.index_disk();
            let used = totals.file_bytes + self.database.file_bytes() + (bytes - totals.bytes);
            let share = used.saturating_add(disk.map_or(0, |disk| disk.free_bytes)) / 100 * DISK_SHARE_PERCENT;
            // The limit is in bytes of content, so the space for the index does not count.
            (disk, (share + bytes).saturating_sub(used))
        } else {
            let space = self.space_of(|_, status| status.takes_blocks());
            // The sizes of the disks are some seconds old, so the garbage among those that are away may be gone.
            bytes = bytes.saturating_sub(space.away_bytes).max(bytes.min(space.present_bytes));
            (Some(space.disk), bytes + space.allowed_bytes)
        };
        let max_bytes = self.options.storage_max_bytes.unwrap_or(share_bytes);

        let garbage_bytes = if adoption.is_some() { 0 } else { totals.garbage_bytes.min(bytes) };
        let reclaimable_bytes = if self.reclaiming.is_running() { garbage_bytes } else { 0 };
        Usage { blocks, bytes, max_bytes, garbage_bytes, reclaimable_bytes, disk }
    }

    /// The cache counts as free space.
    fn index_disk(&self) -> Option<Disk> {
        let disk = Disk::of(&self.options.folder).ok()?;
        Some(Disk { free_bytes: disk.free_bytes.saturating_add(self.cache.bytes()), ..disk })
    }

    fn shortage(&self, usage: &Usage) -> u64 {
        let wanted = self.reclaiming.wanted_bytes.load(Ordering::Relaxed);
        usage.headroom().max(wanted).saturating_sub(usage.free_bytes())
    }

    /// Must be read before the usage. Otherwise, blocks that are written in between count in neither.
    fn queued_bytes(&self) -> u64 {
        self.disks.queues().iter().map(|queue| queue.bytes()).sum()
    }

    /// The size that the cache may have now.
    pub(super) fn room_for_cache(&self) -> u64 {
        // The blocks need space for their rows and their padding too.
        let queued = 2 * self.queued_bytes();
        let usage = self.usage();
        let room = usage.free_bytes().saturating_sub(usage.headroom() + queued).min(self.options.cache_bytes);
        if self.disks.plain().is_some() {
            return room;
        }
        // The cache is beside the index, which must be able to grow.
        let beside_index =
            |disk: Disk| disk.free_bytes.saturating_sub(disk.size_bytes / 100 * (100 - DISK_SHARE_PERCENT));
        room.min(self.index_disk().map_or(0, beside_index).saturating_sub(queued))
    }

    /// Whether the queued blocks do not fit.
    pub(super) fn is_out_of_space(&self) -> bool {
        self.queued_bytes() > self.usage().free_bytes()
    }

    /// Waits until the queued blocks fit, as long as a collection can free space for them.
    pub(super) async fn wait_for_space(&self) {
        let began = Instant::now();
        loop {
            let queued = self.queued_bytes();
            let usage = self.usage();
            let can_reclaim = self.reclaiming.is_running() && usage.garbage_bytes > 0;
            let has_to_wait = can_reclaim && usage.free_bytes() < queued && began.elapsed() < RECLAIM_DEADLINE;
            self.reclaiming.wanted_bytes.store(if has_to_wait { queued } else { 0 }, Ordering::Relaxed);
            if can_reclaim && self.shortage(&usage) > 0 {
                self.reclaiming.is_needed.notify_one();
            }
            if !has_to_wait {
                return;
            }
            sleep(RECLAIM_POLL_INTERVAL).await;
        }
    }
}
