//! Garbage collection. The store knows which blocks no pin and no hold needs, so a collection only adds the
//! roots that its caller wants to keep, and removes the rest in small steps. Pins and uploads continue meanwhile, so
//! it asks its caller again from time to time.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use ipfs_blockstore::StoreError;
use ipfs_blockstore::key::Key;
use ipfs_blockstore::store::{Collected, Cutoff, OpenHold, Rescued};
use pinfold_base::worker::Run;
use pinfold_base::{Cid, PinMode};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Inner;
use crate::{GcEvent, Keeps, NodeError, Result};

/// Seconds after the last attempt for which an unfinished pin protects its blocks. The pins of the cluster do not depend
/// on this, because the tracker names them as roots of each collection.
const UNFINISHED_PIN_EXPIRY: i64 = 7 * 24 * 3600;
const ROOTS_AT_ONCE: usize = 1000;
/// Number of blocks that are removed in one transaction. A full disk has space only for small ones.
const BLOCKS_AT_ONCE: u32 = 2048;
const BLOCKS_ON_FULL_DISK: u32 = 16;
/// A disk with less free space counts as full.
const MIN_FREE_BYTES: u64 = 1024 * 1024;
const CONVERSION_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum time for which a collection works before it asks again what to keep.
const MIN_ASK_INTERVAL: Duration = Duration::from_secs(1);
/// It works at least this many times as long as asking took.
const ASK_INTERVAL_FACTOR: u32 = 4;

type Events = mpsc::Sender<Result<GcEvent>>;

/// What a collection removes.
#[derive(Clone, Debug)]
pub enum Goal {
    /// All garbage, and the cache.
    Everything,
    /// Garbage that is older than the configured retention, and the oldest of the rest if space is short.
    Due,
    /// The garbage below `roots`, unless it also belongs to one of the `spared` pins.
    Purge { roots: Vec<Cid>, spared: Vec<(Cid, PinMode)> },
}

/// `extra` is added to the configured time.
fn retention(inner: &Inner, extra: Duration) -> Cutoff {
    Cutoff::Age(inner.config.retention.map_or(u64::MAX, |time| time.saturating_add(extra).as_secs()))
}

/// Whether [`Goal::Due`] would remove something.
pub async fn is_due(inner: &Inner) -> Result<bool> {
    let store = &inner.store;
    store.release_dropped().await?;
    if store.adoption().is_some() {
        return Ok(false);
    }
    if store.shortage() > 0 {
        return Ok(store.has_garbage(Cutoff::Age(0), Rescued::Release).await?);
    }
    Ok(store.has_garbage(retention(inner, Duration::ZERO), Rescued::Expire).await?)
}

/// Runs a garbage collection, and sends the results to `events`.
pub async fn collect(inner: &Inner, keeps: Keeps, goal: Goal, events: Events) -> Result<()> {
    let busy = |_| NodeError::Refused("embedded node: another gc is running".into());
    let _only = match goal {
        Goal::Everything => Some(inner.collecting.try_lock().map_err(busy)?),
        Goal::Due | Goal::Purge { .. } => None,
    };
    let mut run = inner.collection.try_begin().map_err(|error| NodeError::Refused(error.message))?;

    // On a full disk, even the preparation needs the reserve.
    if inner.store.usage().disk.is_some_and(|disk| disk.free_bytes < MIN_FREE_BYTES) {
        inner.store.use_reserve();
    }
    let is_purge = matches!(goal, Goal::Purge { .. });
    let mut collected = remove(inner, keeps, goal, &events, &mut run).await;
    if collected.is_ok() {
        let freed = free_space(inner).await;
        // The store warns of what it could not erase, and keeps trying. Repeating a purge would hold up the next ones.
        if !is_purge {
            collected = freed;
        }
    }
    inner.store.renew_reserve();
    run.finish(&collected);
    collected
}

/// Finishes the erasing, also that of an earlier collection that was interrupted.
async fn free_space(inner: &Inner) -> Result<()> {
    let erased = inner.store.erase_removed().await;
    compact(inner).await?;
    Ok(erased.map(drop)?)
}

/// Without holes, only compaction frees space. While its worker is paused, the space stays in use.
async fn compact(inner: &Inner) -> Result<()> {
    let Ok(mut run) = inner.compacting.try_begin() else { return Ok(()) };
    let tidied = inner.store.tidy_packs(&mut run).await;
    run.finish(&tidied);
    Ok(tidied?)
}

async fn remove(inner: &Inner, keeps: Keeps, goal: Goal, events: &Events, run: &mut Run) -> Result<()> {
    let store = &inner.store;
    if matches!(goal, Goal::Everything) {
        store.clear_cache().await;
    }
    wait_for_conversion(inner).await?;
    remove_abandoned_pins(inner).await?;
    store.tidy_uploads().await?;
    store.release_dropped().await?;
    if let Goal::Purge { roots, spared } = &goal {
        store.purge(roots, spared).await?;
    }
    store.settle().await?;
    if !store.has_garbage(Cutoff::Age(0), Rescued::Release).await? && !store.has_rescued().await? {
        return Ok(());
    }

    let mut protection = Protection {
        keeps: keeps.fuse().boxed(),
        hold: store.open_hold(),
        rescued: Rescued::Keep,
        asked_at: Instant::now(),
        valid_until: Instant::now(),
    };
    protection.renew(inner).await?;
    store.audit().await?;
    let is_urgent = !matches!(goal, Goal::Due) || store.shortage() > 0;
    if is_urgent && protection.rescued == Rescued::Release && !store.keeps_inherited().await? {
        store.give_up_unreadable(run).await?;
    }

    let swept = sweep(inner, &goal, &mut protection, events, run).await;
    drop(protection);
    swept?;
    Ok(store.release_dropped().await?)
}

/// Holds what the caller of a collection wants to keep.
struct Protection {
    keeps: Keeps,
    hold: Arc<OpenHold>,
    rescued: Rescued,
    /// When the caller was last asked. It has not decided about garbage that has become due since.
    asked_at: Instant,
    valid_until: Instant,
}

impl Protection {
    async fn renew(&mut self, inner: &Inner) -> Result<()> {
        self.asked_at = Instant::now();
        if let Some(keep) = self.keeps.next().await.transpose()? {
            self.rescued = keep.rescued;
            let mut roots = keep.roots.ready_chunks(ROOTS_AT_ONCE);
            while let Some(some) = roots.next().await {
                let some: Vec<Cid> = some.into_iter().collect::<Result<_>>()?;
                inner.store.hold(&self.hold, &some).await?;
            }
        }
        self.valid_until = Instant::now() + MIN_ASK_INTERVAL.max(self.asked_at.elapsed() * ASK_INTERVAL_FACTOR);
        Ok(())
    }
}

async fn remove_abandoned_pins(inner: &Inner) -> Result<()> {
    for row in inner.store.abandoned_pins(inner.store.running_time() - UNFINISHED_PIN_EXPIRY).await? {
        if !inner.is_running(&row.cid) {
            tracing::info!(cid = %row.cid, "removing an unfinished pin after a week without an attempt");
            inner.store.pin_removed(&row.cid).await?;
        }
    }
    Ok(())
}

/// Removes garbage in steps until the goal is reached.
async fn sweep(inner: &Inner, goal: &Goal, protection: &mut Protection, events: &Events, run: &mut Run) -> Result<()> {
    let store = &inner.store;
    let mut limit = BLOCKS_AT_ONCE;
    loop {
        if protection.valid_until <= Instant::now() {
            protection.renew(inner).await?;
        }
        let (cutoff, max_bytes) = match (goal, store.shortage()) {
            (Goal::Everything, _) => (Cutoff::Age(0), u64::MAX),
            (Goal::Purge { .. }, _) => (Cutoff::Purged, u64::MAX),
            (Goal::Due, 0) => (retention(inner, protection.asked_at.elapsed()), u64::MAX),
            (Goal::Due, shortage) => (Cutoff::Age(0), shortage),
        };
        // Rescued blocks may belong to recent removals, so they go early only where those do.
        let rescued = match protection.rescued {
            Rescued::Release if cutoff != Cutoff::Age(0) => Rescued::Expire,
            rescued => rescued,
        };
        let Collected { removed, failures } = match store.collect(cutoff, rescued, limit, max_bytes).await {
            Err(StoreError::DiskFull(_)) if store.use_reserve() || limit > BLOCKS_ON_FULL_DISK => {
                limit = BLOCKS_ON_FULL_DISK;
                continue;
            }
            collected => collected?,
        };
        if removed.is_empty() {
            return Ok(());
        }

        let removals = removed.iter().filter_map(Key::to_cid).map(GcEvent::Removed);
        for event in removals.chain(failures.into_iter().map(GcEvent::Failed)) {
            // The collection continues even if nobody reads the events.
            let _ = events.send(Ok(event)).await;
        }
        run.step(removed.len() as u64).await;
        if matches!(goal, Goal::Due) && store.shortage() > 0 {
            compact(inner).await?;
        }
    }
}

/// Until the conversion has ended, it is not known what the pins need.
async fn wait_for_conversion(inner: &Inner) -> Result<()> {
    while inner.store.adoption().is_some() {
        let status = inner.converting.status();
        let has_failed = status.running.is_none() && status.last_run.as_ref().is_some_and(|run| run.error.is_some());
        if status.pause().is_some() || has_failed {
            let why =
                "embedded node: gc: removed nothing, because the conversion of the store is held up; see `ctl workers`";
            return Err(NodeError::Refused(why.to_owned()));
        }
        tokio::time::sleep(CONVERSION_POLL_INTERVAL).await;
    }
    Ok(())
}
