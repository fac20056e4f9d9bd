//! The regular work on the store: converting it, compacting it, emptying its disks, and ending its temporary pins. All of
//! it continues after a restart.

use std::time::Duration;

use ipfs_blockstore::store::Store;
use pinfold_base::idle::doze;
use pinfold_base::worker::Worker;
use tokio::time::{Instant, timeout};

const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The same for moving blocks, for which an operator may wait.
const EVACUATION_RETRY_INTERVAL: Duration = Duration::from_secs(10);
const TIDY_INTERVAL: Duration = Duration::from_secs(10);
/// Holds that are dropped within this time share a transaction.
const RELEASE_DELAY: Duration = Duration::from_millis(100);
/// Interval at which the running time is saved while there is garbage. A crash prolongs the retention by up to this.
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);

/// Converts a store of an earlier release, or rebuilds a lost index.
pub async fn convert(store: Store, worker: Worker) {
    while store.adoption().is_some() {
        let mut run = worker.begin().await;
        let adopted = store.adopt(&mut run).await;
        run.finish(&adopted);
        match adopted {
            Ok(()) => tracing::info!("the index of the embedded node is complete"),
            Err(error) => {
                tracing::error!(%error, "cannot convert the block store; retrying");
                worker.sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Erases what repairs and crashes have left in the packs and purges in the index, and compacts sparse packs.
pub async fn compact(store: Store, worker: Worker) {
    loop {
        let mut run = worker.begin().await;
        let tidied = store.tidy_packs(&mut run).await.and(store.erase_purged_rows(&mut run).await);
        run.finish(&tidied);
        store.renew_reserve();
        match tidied {
            Ok(()) => store.wait_until_untidy().await,
            Err(error) => {
                tracing::warn!(%error, "cannot compact the packs; retrying");
                worker.sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Releases the blocks of failed uploads, and lets garbage and the cache grow old.
pub async fn keep_time(store: Store) {
    let mut saved = Instant::now();
    loop {
        if let Err(error) = store.tidy_uploads().await {
            tracing::debug!(%error, "cannot tidy the unfinished uploads; retrying");
        }
        if let Err(error) = store.release_dropped().await {
            tracing::debug!(%error, "cannot release the blocks of failed uploads; retrying");
        }
        if store.usage().garbage_bytes > 0 && saved.elapsed() >= CLOCK_INTERVAL {
            saved = Instant::now();
            if let Err(error) = store.save_running_time().await {
                tracing::debug!(%error, "cannot save the running time; retrying");
            }
        }
        store.tidy_cache().await;
        tokio::select! {
            () = doze(TIDY_INTERVAL) => {}
            () = store.wait_for_dropped() => tokio::time::sleep(RELEASE_DELAY).await,
        }
    }
}

/// Moves the blocks of disks that are leaving or read-only.
pub async fn evacuate(store: Store, worker: Worker) {
    loop {
        let mut run = worker.begin().await;
        let evacuated = store.evacuate(&mut run).await;
        run.finish(&evacuated);
        if let Err(error) = &evacuated {
            tracing::warn!(%error, "cannot move the blocks of a disk; retrying");
        }
        let pause = if evacuated.is_ok() { Duration::MAX } else { EVACUATION_RETRY_INTERVAL };
        let _ = timeout(pause, store.wait_for_evacuation()).await;
    }
}
