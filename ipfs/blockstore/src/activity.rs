//! What the disks of this process have done, for whoever judges their health.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

static DISK_ERRORS: Notify = Notify::const_new();
static COMMITS: AtomicU64 = AtomicU64::new(0);

/// Wakes one task after each error that may come from a disk.
pub fn disk_errors() -> &'static Notify {
    &DISK_ERRORS
}

/// The number of transactions that have reached a disk.
pub fn commits() -> u64 {
    COMMITS.load(Ordering::Relaxed)
}

pub(crate) fn count_commit() {
    COMMITS.fetch_add(1, Ordering::Relaxed);
}
