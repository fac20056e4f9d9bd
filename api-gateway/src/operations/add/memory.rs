//! Limits the memory of uploads.
//!
//! An upload keeps the names of its files and directories in memory until it ends. If they exceed the limit for one
//! upload, the upload fails at once, because waiting would not help. If all uploads together reach the common limit, an
//! upload that needs more memory waits, and fails after a timeout. The same limits apply to files that the IPFS proxy
//! turns into single blocks. Blocks have a separate limit, because they leave memory as soon as the destinations have
//! received them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use pinfold_base::cgroup;
use pinfold_common::memory::held;
use pinfold_common::{Code, Error, Result};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Memory is reserved in multiples of this size.
const STEP_BYTES: usize = 64 * 1024;

#[derive(Clone, Copy, Debug)]
pub struct MemoryLimits {
    /// Maximum memory of one upload, without its blocks. This is enough for about a million files.
    pub upload_bytes: usize,
    /// Maximum memory of all uploads, without their blocks.
    pub total_bytes: usize,
    /// Maximum size of all blocks that have not been sent to every destination.
    pub block_bytes: usize,
    /// Maximum time to wait for memory that other uploads use.
    pub wait: Duration,
}

impl Default for MemoryLimits {
    fn default() -> MemoryLimits {
        let total_bytes = cgroup::budget(768 << 20);
        MemoryLimits {
            upload_bytes: total_bytes.min(256 << 20),
            total_bytes,
            block_bytes: cgroup::budget(256 << 20),
            wait: Duration::from_secs(60),
        }
    }
}

/// The memory of one upload.
#[derive(Clone, Debug)]
pub struct Budget {
    limits: MemoryLimits,
    /// Memory that all uploads together can still reserve, in bytes.
    free: Arc<Semaphore>,
    /// Memory that the blocks of all uploads together can still use, in bytes.
    free_for_blocks: Arc<Semaphore>,
    /// What this upload has reserved, without its blocks.
    used_bytes: Arc<AtomicUsize>,
}

impl Budget {
    pub fn new(limits: MemoryLimits) -> Budget {
        Budget {
            limits,
            free: Arc::new(Semaphore::new(limits.total_bytes)),
            free_for_blocks: Arc::new(Semaphore::new(limits.block_bytes)),
            used_bytes: Arc::default(),
        }
    }

    /// Creates the budget of another upload. The limits for all uploads apply to both budgets together.
    pub fn of_next_upload(&self) -> Budget {
        Budget { used_bytes: Arc::default(), ..self.clone() }
    }

    /// Whether all uploads together have reserved more than half of their memory.
    pub fn is_scarce(&self) -> bool {
        self.free.available_permits() < self.limits.total_bytes / 2
    }

    /// Starts a reservation of 0 bytes.
    pub fn reservation(&self) -> Reservation {
        Reservation { budget: self.clone(), bytes: 0 }
    }

    /// Counts a block as used memory until the last reference to it is dropped. Waits if there is too little memory.
    pub async fn hold(&self, data: Bytes) -> Result<Bytes> {
        let acquired = self.free_for_blocks.clone().acquire_many_owned(permits(data.len()));
        match timeout(self.limits.wait, acquired).await {
            Ok(Ok(permit)) => Ok(held(data, permit)),
            Ok(Err(_)) | Err(_) => Err(exhausted(self.limits.wait)),
        }
    }

    /// Like [`hold`](Budget::hold), but returns the block if there is too little memory.
    pub fn try_hold(&self, data: Bytes) -> Result<Bytes, Bytes> {
        match self.free_for_blocks.clone().try_acquire_many_owned(permits(data.len())) {
            Ok(permit) => Ok(held(data, permit)),
            Err(_) => Err(data),
        }
    }
}

fn permits(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

fn exhausted(waited: Duration) -> Error {
    let waited = waited.as_secs();
    let message = format!("add: waited {waited}s for memory that other uploads use");
    Error::new(Code::Exhausted, format!("{message}; try again later"))
}

/// Memory that is reserved until this value is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: Budget,
    bytes: usize,
}

impl Reservation {
    /// Changes the size of the reservation. After an error, the upload must end.
    pub async fn resize(&mut self, bytes: usize) -> Result<()> {
        let needed = bytes.next_multiple_of(STEP_BYTES);
        let Budget { limits, free, used_bytes, .. } = &self.budget;
        if needed <= self.bytes {
            let surplus = self.bytes - needed;
            free.add_permits(surplus);
            used_bytes.fetch_sub(surplus, Ordering::Relaxed);
            self.bytes = needed;
            return Ok(());
        }
        let missing = needed - self.bytes;
        if used_bytes.fetch_add(missing, Ordering::Relaxed) + missing > limits.upload_bytes {
            let limit = limits.upload_bytes >> 20;
            let message = format!("add: more than {limit} MiB of memory needed for the names in this upload; split it");
            return Err(Error::invalid(message));
        }
        match timeout(limits.wait, free.acquire_many(permits(missing))).await {
            Ok(Ok(permit)) => permit.forget(),
            Ok(Err(_)) | Err(_) => return Err(exhausted(limits.wait)),
        }
        self.bytes = needed;
        Ok(())
    }

    /// Keeps the reservation until the last reference to `data` is dropped.
    pub fn for_data(self, data: Bytes) -> Bytes {
        held(data, self)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.free.add_permits(self.bytes);
        self.budget.used_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: usize = STEP_BYTES;

    fn budget() -> Budget {
        let wait = Duration::from_millis(50);
        Budget::new(MemoryLimits { upload_bytes: 4 * STEP, total_bytes: 6 * STEP, block_bytes: 1000, wait })
    }

    #[tokio::test]
    async fn an_upload_is_refused_above_its_own_limit_and_waits_at_the_limit_of_all_uploads() {
        let first = budget();
        let (mut names, mut answer) = (first.reservation(), first.reservation());
        names.resize(3 * STEP).await.unwrap();
        answer.resize(1).await.unwrap();
        assert_eq!(answer.resize(STEP + 1).await.unwrap_err().code, Code::InvalidArgument);

        let mut other = first.of_next_upload().reservation();
        other.resize(2 * STEP).await.unwrap();
        assert_eq!(other.resize(2 * STEP + 1).await.unwrap_err().code, Code::Exhausted);
        let mut third = first.of_next_upload().reservation();
        let (grown, ()) = tokio::join!(third.resize(STEP), async { drop(names) });
        grown.unwrap();
    }

    #[tokio::test]
    async fn a_smaller_or_dropped_reservation_returns_its_memory() {
        let first = budget();
        let mut names = first.reservation();
        for _ in 0..10 {
            names.resize(4 * STEP).await.unwrap();
            names.resize(0).await.unwrap();
            let mut dropped = first.reservation();
            dropped.resize(4 * STEP).await.unwrap();
        }
        let (mut one, mut two) = (first.of_next_upload().reservation(), first.of_next_upload().reservation());
        one.resize(4 * STEP).await.unwrap();
        two.resize(2 * STEP).await.unwrap();
    }

    #[tokio::test]
    async fn a_block_counts_until_its_last_reference_is_dropped() {
        let budget = budget();
        let block = budget.hold(Bytes::from(vec![7; 600])).await.unwrap();
        assert_eq!(block, vec![7; 600]);
        let copy = block.slice(..1);
        drop(block);
        let next = budget.try_hold(Bytes::from(vec![8; 600])).unwrap_err();
        assert_eq!(budget.hold(next.clone()).await.unwrap_err().code, Code::Exhausted);
        drop(copy);
        budget.try_hold(next).unwrap();
    }
}
