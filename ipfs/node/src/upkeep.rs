//! The regular work on the store: converting it, compacting it, scrubbing it, and ending its temporary pins. All of it
//! continues after a restart.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use ipfs_blockstore::store::{ScrubState, ScrubStep, Store};
use ipfs_blockstore::{Result, now};
use pinfold_base::idle::doze;
use pinfold_base::worker::{Run, Worker};
use tokio::time::{Instant, sleep};

const DAY: i64 = 24 * 3600;
/// Seconds between the beginnings of two passes. A pass may then take five days, and every block is still hashed once
/// in 30 days.
const SCRUB_INTERVAL: i64 = 25 * DAY;
/// Seconds after which a pass should be complete. This leaves a day for slow rows at its end.
const PASS_TIME: i64 = 4 * DAY;
/// A regular pass rests at most this many times as long as it works, and less if it would otherwise be late.
const MAX_REST_FACTOR: u32 = 4;
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
const CONVERSION_POLL_INTERVAL: Duration = Duration::from_millis(200);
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

/// Hashes all blocks regularly. `due_at` receives the Unix time at which the next or the running pass was due.
pub async fn scrub(store: Store, worker: Worker, due_at: Arc<AtomicI64>) {
    let mut is_requested = false;
    loop {
        let began = Instant::now();
        if let Err(error) = scrub_once(&store, &worker, &due_at, is_requested).await {
            tracing::error!(%error, "cannot scrub the blocks; retrying");
            if worker.is_requested() && worker.status().last_run.is_none_or(|run| run.ended < began) {
                worker.fail(error);
            }
            is_requested = worker.sleep_unless_requested(RETRY_INTERVAL).await;
        } else {
            is_requested = false;
        }
    }
}

async fn scrub_once(store: &Store, worker: &Worker, due_at: &AtomicI64, is_requested: bool) -> Result<()> {
    let mut state = store.scrub_state().await?;
    // The second condition holds if the clock has been set back.
    if state.due_at == 0 || state.due_at > now() + SCRUB_INTERVAL {
        // Peers that were set up together must not be slow on the same days.
        let random = RandomState::new().hash_one(());
        let jitter = random % (SCRUB_INTERVAL - DAY) as u64;
        state.due_at = now() + DAY + jitter as i64;
        save(store, state, 0).await;
    }
    due_at.store(state.due_at, Ordering::Relaxed);

    let wait = if state.began_at == 0 { u64::try_from(state.due_at - now()).unwrap_or(0) } else { 0 };
    let is_requested = is_requested || worker.sleep_unless_requested(Duration::from_secs(wait)).await;
    // A pass would miss the blocks that are not in the index yet.
    while store.adoption().is_some() {
        sleep(CONVERSION_POLL_INTERVAL).await;
    }

    let mut run = worker.begin().await;
    if is_requested || state.began_at == 0 {
        state = ScrubState { began_at: now(), position: 0, ..state };
    }
    let passed = pass(store, worker, state, is_requested, &mut run).await;
    run.finish(&passed);
    passed
}

/// Ends early if an operator asks for a new pass.
async fn pass(store: &Store, worker: &Worker, mut state: ScrubState, is_urgent: bool, run: &mut Run) -> Result<()> {
    save(store, state, 0).await;
    let mut saved = Instant::now();
    let mut hashed_since = now();
    loop {
        let began = Instant::now();
        let Some(step) = store.scrub_after(state.position).await? else { break };
        run.count_damaged(step.damaged);
        if !is_urgent {
            let seconds_left = state.due_at.min(state.began_at) + PASS_TIME - now();
            sleep(rest(state.position, step, began.elapsed(), seconds_left)).await;
        }
        state.position = step.position;
        run.step(step.blocks).await;
        if worker.is_requested() {
            return Ok(());
        }

        if saved.elapsed() >= SAVE_INTERVAL {
            if save(store, state, hashed_since).await {
                hashed_since = now();
            }
            saved = Instant::now();
        }
    }
    save(store, state, hashed_since).await;

    // Files whose transaction a crash has interrupted would otherwise stay for ever.
    let adopted = store.adopt_files(run).await;
    let searched = store.search_remains(run).await;
    let next =
        ScrubState { due_at: state.began_at + SCRUB_INTERVAL, began_at: 0, position: 0, verified_at: state.began_at };
    store.save_scrub_state(next, 0).await?;
    adopted.and(searched)
}

/// The rest after a step that began at the row `start`. Each remaining row gets an equal part of the remaining time.
fn rest(start: i64, step: ScrubStep, worked: Duration, seconds_left: i64) -> Duration {
    let part = (step.position - start) as f64 / (step.end.max(step.position) - start) as f64;
    let allowed = Duration::try_from_secs_f64(part * seconds_left as f64).unwrap_or_default();
    allowed.saturating_sub(worked).min(worked * MAX_REST_FACTOR)
}

/// Returns whether the state is saved. A pass goes on without that, because a full or read-only disk needs it most.
async fn save(store: &Store, state: ScrubState, hashed_since: i64) -> bool {
    let saved = store.save_scrub_state(state, hashed_since).await;
    saved.inspect_err(|error| tracing::debug!(%error, "cannot save the state of scrubbing")).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the days that a pass takes with blocks of 256 KiB and 100 seeks per second.
    fn days_for(terabytes: f64) -> f64 {
        let end = (terabytes * 1e12 / 262_144.0) as i64;
        let worked = Duration::from_millis(2560);
        let mut time = Duration::ZERO;
        for start in (0..end).step_by(256) {
            let step = ScrubStep { position: start + 256, end, blocks: 256, damaged: 0 };
            time += worked + rest(start, step, worked, PASS_TIME - time.as_secs() as i64);
        }
        time.as_secs_f64() / DAY as f64
    }

    #[test]
    fn a_pass_rests_only_as_long_as_its_deadline_allows() {
        assert!((2.1..2.3).contains(&days_for(1.0)));
        assert!((3.9..4.1).contains(&days_for(6.0)));
        assert!((8.7..8.9).contains(&days_for(20.0)));
    }
}
