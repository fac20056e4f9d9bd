//! Hashes all blocks regularly, each disk at its own pace. A pass continues after a restart.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use ipfs_blockstore::store::{Lane, ScrubState, ScrubStep, Store};
use ipfs_blockstore::{Result, StoreError, now};
use pinfold_base::worker::{Run, Worker};
use tokio::task::JoinSet;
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

/// Hashes all blocks regularly. `due_at` receives the Unix time at which the next or the running pass was due.
pub async fn run(store: Store, worker: Worker, due_at: Arc<AtomicI64>) {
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
        save(store, state).await;
    }
    due_at.store(state.due_at, Ordering::Relaxed);

    let wait = if state.began_at == 0 { u64::try_from(state.due_at - now()).unwrap_or(0) } else { 0 };
    let is_requested = is_requested || worker.sleep_unless_requested(Duration::from_secs(wait)).await;
    // A pass would miss the blocks that are not in the index yet.
    while store.adoption().is_some() {
        sleep(CONVERSION_POLL_INTERVAL).await;
    }

    let mut run = worker.begin().await;
    if is_requested && state.began_at != 0 {
        state.began_at = 0;
        save(store, state).await;
    }
    let passed = pass(store, worker, state, is_requested, &mut run).await;
    run.finish(&passed);
    passed
}

/// How far one lane has got.
struct Progress {
    lane: Lane,
    position: i64,
    saved: Instant,
    /// The Unix time since which the rows after the saved position have been hashed.
    hashed_since: i64,
}

impl Progress {
    /// `deadline` is the Unix time at which a regular pass should be complete.
    async fn step(&mut self, store: &Store, deadline: Option<i64>) -> Result<Option<ScrubStep>> {
        let began = Instant::now();
        let step = store.scrub_after(self.lane, self.position).await?;
        if let Some(step) = step.filter(|step| !step.has_gap) {
            if let Some(deadline) = deadline {
                sleep(rest(self.position, step, began.elapsed(), deadline - now())).await;
            }
            self.position = step.position;
        }
        if step.is_none() || self.saved.elapsed() >= SAVE_INTERVAL {
            match store.save_scrub_position(self.lane, self.position, self.hashed_since).await {
                Ok(()) => self.hashed_since = now(),
                Err(error) => tracing::debug!(%error, "cannot save the state of scrubbing"),
            }
            self.saved = Instant::now();
        }
        Ok(step)
    }
}

/// Ends early if an operator asks for a new pass.
async fn pass(store: &Store, worker: &Worker, mut state: ScrubState, is_urgent: bool, run: &mut Run) -> Result<()> {
    let is_resumed = state.began_at != 0;
    if !is_resumed {
        state.began_at = now();
    }
    save(store, state).await;
    let deadline = (!is_urgent).then_some(state.due_at.min(state.began_at) + PASS_TIME);
    // The steps are tasks, because a paused worker must not keep a connection of the store.
    let step = |mut progress: Progress| {
        let store = store.clone();
        async move { (progress.step(&store, deadline).await, progress) }
    };
    let mut steps = JoinSet::new();
    for lane in store.scrub_lanes() {
        let position = if is_resumed { store.scrub_position(lane).await? } else { 0 };
        steps.spawn(step(Progress { lane, position, saved: Instant::now(), hashed_since: now() }));
    }

    let mut has_gap = false;
    while let Some(ended) = steps.join_next().await {
        let (outcome, progress) = ended.map_err(|error| StoreError::Other(error.to_string()))?;
        let Some(done) = outcome? else {
            if let Err(error) = store.finish_lane(progress.lane, state.began_at).await {
                tracing::debug!(%error, "cannot save the state of scrubbing");
            }
            continue;
        };
        run.count_damaged(done.damaged);
        run.step(done.blocks).await;
        if worker.is_requested() {
            return Ok(());
        }
        has_gap |= done.has_gap;
        if !done.has_gap {
            steps.spawn(step(progress));
        }
    }

    // Files whose transaction a crash has interrupted would otherwise stay for ever.
    let adopted = store.adopt_files(run).await;
    let searched = store.search_remains(run).await;
    let verified_at = if has_gap { state.verified_at } else { state.began_at };
    store.save_scrub_state(ScrubState { due_at: state.began_at + SCRUB_INTERVAL, began_at: 0, verified_at }).await?;
    adopted.and(searched)
}

/// The rest after a step that began at the row `start`. Each remaining row gets an equal part of the remaining time.
fn rest(start: i64, step: ScrubStep, worked: Duration, seconds_left: i64) -> Duration {
    let part = (step.position - start) as f64 / (step.end.max(step.position) - start) as f64;
    let allowed = Duration::try_from_secs_f64(part * seconds_left as f64).unwrap_or_default();
    allowed.saturating_sub(worked).min(worked * MAX_REST_FACTOR)
}

/// A pass goes on without this, because a full or read-only disk needs it most.
async fn save(store: &Store, state: ScrubState) {
    if let Err(error) = store.save_scrub_state(state).await {
        tracing::debug!(%error, "cannot save the state of scrubbing");
    }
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
            let step = ScrubStep { position: start + 256, end, blocks: 256, damaged: 0, has_gap: false };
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
