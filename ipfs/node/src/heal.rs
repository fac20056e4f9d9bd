//! Replaces needed blocks that the store has found damaged, unreadable or missing.
//!
//! Blocks are replaced one after the other. If many are damaged, there is a pause before each fetch, so a failing disk
//! causes little traffic. Pins do not wait for this task: they fetch the blocks that they need themselves.
//!
//! If no source has an intact copy, the attempts become less frequent.
//! They end only when no pin needs the block.

use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use ipfs_network::exchange::Want;
use pinfold_base::backoff::Backoff;
use pinfold_base::worker::{FULL_SPEED, Run, Worker};
use pinfold_base::{Cid, PinMode};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Inner;
use crate::{NodeError, Result};

/// Time until the second attempt if no source has an intact copy. It doubles with each further attempt.
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(600);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Timeout for fetching one block.
pub const BLOCK_DEADLINE: Duration = Duration::from_secs(60);
/// Pause before each fetch while the whole disk may be failing.
const FETCH_PAUSE: Duration = Duration::from_secs(1);
/// How soon the pause of the worker is noticed while blocks wait for their replacement.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of damaged blocks that are listed at a time.
const BLOCKS_AT_ONCE: u32 = 100;
/// The same for the blocks that an upload has lost with a disk.
const REFILLED_AT_ONCE: u32 = 4096;

/// Minimum interval between two searches for blocks whose files have vanished.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after such a search is at least this many times as long as the search.
const SEARCH_PAUSE_FACTOR: u32 = 200;

/// Searches for blocks whose files have vanished, for as long as the node exists.
pub async fn search_missing(inner: Weak<Inner>, worker: Worker) {
    loop {
        let mut run = worker.begin().await;
        let mut after = 0;
        let searched = loop {
            let Some(node) = inner.upgrade() else { return };
            let (last, files) = match node.store.find_missing_after(after).await {
                Ok(Some(part)) => part,
                Ok(None) => break Ok(()),
                Err(error) => {
                    tracing::error!(%error, "cannot compare the index with the files of the blocks");
                    node.lasting_damage.notify_one();
                    break Err(error);
                }
            };
            drop(node);
            after = last;
            run.step(files).await;
        };
        let pause = SEARCH_INTERVAL.max(run.worked() * SEARCH_PAUSE_FACTOR);
        run.finish(&searched);
        worker.sleep(pause).await;
    }
}

/// Replaces damaged blocks for as long as the node exists. `found` signals that another damaged block was found.
pub async fn run(inner: Weak<Inner>, worker: Worker, found: Arc<Notify>) {
    let mut backoff = Backoff::new(MIN_RETRY_INTERVAL, MAX_RETRY_INTERVAL);
    // Whether there may be damage that the tracker has not heard of.
    let mut is_new = true;
    loop {
        let replacing = async {
            let mut run = worker.begin().await;
            let replaced = replace_all(&inner, &mut run, is_new).await?;
            run.finish(&replaced);
            Some(replaced)
        };
        let mut found_more = false;
        let replaced = tokio::select! {
            replaced = replacing => replaced,
            never = report_while_held_up(&inner, &worker, &found, is_new, &mut found_more) => match never {},
        };
        let Some(replaced) = replaced else { return };

        // The next attempt starts after a signal, or at the end of the interval.
        let interval = backoff.pause();
        if replaced.is_err() {
            worker.expect_run_in(interval);
        }
        is_new = found_more || timeout(interval, found.notified()).await.is_ok();
        if is_new {
            backoff.reset();
        }
    }
}

/// A paused or throttled worker may replace nothing for a long time, so the copies that need a damaged block must stop
/// counting as complete. Sets `found_more` for each signal that it takes from `found`.
async fn report_while_held_up(
    inner: &Weak<Inner>,
    worker: &Worker,
    found: &Notify,
    mut is_new: bool,
    found_more: &mut bool,
) -> Infallible {
    loop {
        if timeout(PAUSE_CHECK_INTERVAL, found.notified()).await.is_ok() {
            is_new = true;
            *found_more = true;
        }
        let status = worker.status();
        if is_new
            && let Some(node) = inner.upgrade()
            && (status.pause().is_some() || status.throttle != Some(FULL_SPEED) || node.store.has_much_damage())
        {
            node.lasting_damage.notify_one();
            is_new = false;
        }
    }
}

/// Tries to replace each damaged block, and returns the last error. The first failure is always reported, because a
/// copy may have come to count since the last run.
/// Returns `None` if the node no longer exists.
async fn replace_all(inner: &Weak<Inner>, run: &mut Run, is_new: bool) -> Option<Result<()>> {
    let mut after = 0;
    let mut outcome = Ok(());
    loop {
        let node = inner.upgrade()?;
        // So many blocks are replaced only slowly, and unrecorded ones not at all.
        if is_new && (node.store.has_much_damage() || node.store.has_unrecorded_damage()) {
            node.lasting_damage.notify_one();
        }
        let blocks = match node.store.damaged_after(after, BLOCKS_AT_ONCE).await {
            Ok(blocks) if blocks.is_empty() => break,
            Ok(blocks) => blocks,
            Err(error) => {
                tracing::error!(%error, "cannot replace damaged blocks");
                return Some(Err(NodeError::from(error)));
            }
        };
        drop(node);

        for (position, cid) in blocks {
            let node = inner.upgrade()?;
            match replace(&node, cid).await {
                Ok(()) => tracing::info!(%cid, "replaced a damaged block"),
                Err(error) => {
                    tracing::error!(%cid, %error, "no intact copy of a damaged block found");
                    if outcome.is_ok() {
                        node.lasting_damage.notify_one();
                    }
                    outcome = Err(error);
                }
            }
            drop(node);
            after = position;
            run.step(1).await;
        }
    }
    Some(outcome.and(refill_uploads(inner, run).await?))
}

/// Fetches the blocks that uploads without a pin have lost with a disk. The owner of the node does that for pins.
async fn refill_uploads(inner: &Weak<Inner>, run: &mut Run) -> Option<Result<()>> {
    let mut after = 0;
    let mut outcome = Ok(());
    loop {
        let node = inner.upgrade()?;
        if !node.store.may_have_away() {
            return Some(outcome);
        }
        let roots = match node.store.broken_uploads(after, BLOCKS_AT_ONCE).await {
            Ok(roots) if roots.is_empty() => return Some(outcome),
            Ok(roots) => roots,
            Err(error) => return Some(Err(error.into())),
        };
        for (position, root) in roots {
            outcome = outcome.and(refill(&node, root, run).await);
            after = position;
        }
    }
}

async fn refill(inner: &Inner, root: Cid, run: &mut Run) -> Result<()> {
    while inner.store.awaited_disk(&root, PinMode::Recursive).await?.is_none() {
        let cids = inner.store.away_below(&root, REFILLED_AT_ONCE).await?;
        if cids.is_empty() {
            break;
        }
        let count = cids.len() as u64;
        let replace = |cid| async move {
            let block = inner.refetch(Want { cid, root }, BLOCK_DEADLINE).await?;
            Ok(inner.store.enqueue_for(vec![block], &root).await?.on_disk().await?)
        };
        let replacing = stream::iter(cids).map(replace).buffer_unordered(inner.config.fetch_parallel.max(1));
        replacing.try_collect::<()>().await.map_err(|error: NodeError| error.context(format!("refill {root}")))?;
        run.step(count).await;
    }
    Ok(())
}

/// Returns once an intact copy of the block is on disk.
async fn replace(inner: &Inner, cid: Cid) -> Result<()> {
    // A pin or an upload may have replaced the block, or the disk had only a temporary problem.
    let enqueued = match inner.store.get(&cid).await? {
        Some(block) => inner.store.confirm(vec![block]).await?,
        None => {
            if inner.store.has_much_damage() {
                sleep(FETCH_PAUSE).await;
            }
            let block = inner.refetch(Want { cid, root: cid }, BLOCK_DEADLINE).await?;
            inner.store.enqueue(vec![block], None).await?
        }
    };
    enqueued.on_disk().await?;
    // The links of the block may have been unknown, and may lead to further gaps.
    Ok(inner.store.audit().await?)
}
