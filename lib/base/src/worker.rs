//! Maintenance in the background that operators can see, slow down and pause.
//!
//! A task owns a [`Worker`]. It calls [`Worker::begin`] for each run, [`Run::step`] after each small part of the work,
//! and [`Run::finish`] with the result. `begin` and `step` are the only places where the task is held up, so it must
//! hold nothing there that requests wait for. Pauses and throttles end with the process.

use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{Error, Result};

/// Every pause ends by itself, so that nobody can forget to resume a backup or a repair.
pub const MAX_PAUSE: Duration = Duration::from_secs(7 * 24 * 3600);
/// The throttle with which a worker never rests.
pub const FULL_SPEED: u32 = 100;
/// Shorter rests are added up, because timers are not precise enough for them.
const MIN_REST: Duration = Duration::from_millis(10);
/// Pause before a task that has panicked begins again.
const RESTART_PAUSE: Duration = Duration::from_secs(60);

/// One kind of maintenance. All clones refer to the same worker.
#[derive(Clone, Debug)]
pub struct Worker(Arc<watch::Sender<Status>>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub name: &'static str,
    /// What the worker counts, in the singular, such as "block".
    pub unit: &'static str,
    /// The percentage of its time that a run may work. `None` if the worker cannot rest during a run.
    pub throttle: Option<u32>,
    pub paused_until: Option<Instant>,
    /// Number of items that the current run has handled. `None` between runs.
    pub running: Option<u64>,
    pub last_run: Option<LastRun>,
    /// `None` if the worker waits for an event or a request.
    pub next_run: Option<Instant>,
    /// Whether an operator waits for a new run. `None` if they cannot ask for one.
    pub is_requested: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastRun {
    pub ended: Instant,
    pub duration: Duration,
    pub items: u64,
    /// Number of items that were found damaged.
    pub damaged: u64,
    pub error: Option<String>,
}

/// What an operator can do with a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Pause(Duration),
    Resume,
    Throttle(u32),
    /// Begin a new run now.
    Start,
}

impl Status {
    /// Returns the end of the current pause.
    pub fn pause(&self) -> Option<Instant> {
        self.paused_until.filter(|until| *until > Instant::now())
    }
}

impl Worker {
    /// Creates a worker that calls [`Run::step`], and can therefore be throttled and paused during a run.
    pub fn in_steps(name: &'static str, unit: &'static str) -> Worker {
        Worker::new(name, unit, Some(FULL_SPEED))
    }

    /// Creates a worker whose runs cannot be held up once they have begun.
    pub fn in_one_step(name: &'static str, unit: &'static str) -> Worker {
        Worker::new(name, unit, None)
    }

    /// Lets operators start runs. The task must wait with [`Worker::sleep_unless_requested`].
    pub fn startable(self) -> Worker {
        self.0.send_modify(|status| status.is_requested = Some(false));
        self
    }

    fn new(name: &'static str, unit: &'static str, throttle: Option<u32>) -> Worker {
        let status = Status {
            name,
            unit,
            throttle,
            paused_until: None,
            running: None,
            last_run: None,
            next_run: None,
            is_requested: None,
        };
        Worker(Arc::new(watch::Sender::new(status)))
    }

    pub fn name(&self) -> &'static str {
        self.0.borrow().name
    }

    pub fn status(&self) -> Status {
        self.0.borrow().clone()
    }

    pub fn change(&self, change: Change) -> Result<()> {
        let status = self.status();
        let Status { name, throttle, .. } = status;
        match change {
            Change::Start if status.is_requested.is_none() => {
                return Err(Error::rejected(format!("{name} cannot be started by hand")));
            }
            Change::Start if status.pause().is_some() => return Err(paused(name)),
            Change::Start => self.0.send_modify(|status| {
                status.is_requested = Some(true);
                status.next_run = Some(Instant::now());
            }),
            Change::Pause(duration) if duration.is_zero() || duration > MAX_PAUSE => {
                return Err(Error::invalid("a pause must be longer than 0 and at most 168h"));
            }
            Change::Throttle(percent) if !(1..=FULL_SPEED).contains(&percent) => {
                return Err(Error::invalid(format!("the throttle must be between 1 and {FULL_SPEED} percent")));
            }
            Change::Throttle(_) if throttle.is_none() => {
                return Err(Error::rejected(format!("{name} cannot rest during a run; pause it instead")));
            }
            Change::Pause(duration) => {
                self.0.send_modify(|status| status.paused_until = Some(Instant::now() + duration))
            }
            Change::Resume => self.0.send_modify(|status| status.paused_until = None),
            Change::Throttle(percent) => self.0.send_modify(|status| status.throttle = Some(percent)),
        }
        tracing::info!(worker = name, ?change, "an operator has changed a worker");
        Ok(())
    }

    /// Announces when the next run is due.
    pub fn expect_run_in(&self, time: Duration) {
        self.0.send_modify(|status| status.next_run = Instant::now().checked_add(time));
    }

    /// Waits until the next run is due.
    pub async fn sleep(&self, time: Duration) {
        self.expect_run_in(time);
        sleep(time).await;
    }

    /// Like [`Worker::sleep`]. Returns true as soon as an operator starts a run.
    pub async fn sleep_unless_requested(&self, time: Duration) -> bool {
        if !self.is_requested() {
            self.expect_run_in(time);
        }
        let mut changes = self.0.subscribe();
        tokio::time::timeout(time, changes.wait_for(|status| status.is_requested == Some(true))).await.is_ok()
    }

    pub fn is_requested(&self) -> bool {
        self.0.borrow().is_requested == Some(true)
    }

    /// Begins a run as soon as the worker is not paused.
    pub async fn begin(&self) -> Run {
        self.wait_while_paused().await;
        self.start()
    }

    /// Begins a run that somebody has requested. Fails while the worker is paused.
    pub fn try_begin(&self) -> Result<Run> {
        let name = self.name();
        if self.status().pause().is_some() {
            return Err(paused(name));
        }
        Ok(self.start())
    }

    /// Reports that the work could not even begin.
    pub fn fail(&self, error: impl Display) {
        self.start().finish(&Err::<(), _>(error));
    }

    /// Runs the task of this worker, and begins it again after a panic. A service is useful without its maintenance, so
    /// a defect there must not end it.
    pub async fn supervise<F: Future>(&self, task: impl Fn() -> F) -> F::Output {
        loop {
            // Unwind safety does not matter: the task keeps its progress on disk or begins anew.
            if let Ok(outcome) = AssertUnwindSafe(task()).catch_unwind().await {
                return outcome;
            }
            self.fail("a defect has ended the run; see the log, and please report it");
            self.sleep_unless_requested(RESTART_PAUSE).await;
        }
    }

    fn start(&self) -> Run {
        self.0.send_modify(|status| {
            status.running = Some(0);
            status.next_run = None;
            if status.is_requested.is_some() {
                status.is_requested = Some(false);
            }
        });
        let now = Instant::now();
        let error = Some("the run was interrupted".to_owned());
        Run { worker: self.clone(), started: now, step_started: now, worked: Duration::ZERO, error, damaged: 0 }
    }

    async fn wait_while_paused(&self) {
        let mut changes = self.0.subscribe();
        loop {
            let Some(until) = changes.borrow_and_update().pause() else { return };
            // Both a change and the end of the pause lead to a new look at the status.
            let _ = timeout_at(until, changes.changed()).await;
        }
    }
}

fn paused(name: &str) -> Error {
    Error::rejected(format!("{name} is paused; to continue, run `ctl workers resume {name}`"))
}

/// One run of a worker. If it is dropped without [`Run::finish`], it counts as interrupted.
#[derive(Debug)]
pub struct Run {
    worker: Worker,
    started: Instant,
    /// Since when the run has worked without a rest.
    step_started: Instant,
    /// How long the run worked before that.
    worked: Duration,
    error: Option<String>,
    damaged: u64,
}

impl Run {
    /// Counts items without holding up the run.
    pub fn count(&self, items: u64) {
        self.worker.0.send_if_modified(|status| {
            status.running = status.running.map(|before| before.saturating_add(items));
            false
        });
    }

    pub fn count_damaged(&mut self, items: u64) {
        self.damaged += items;
    }

    /// Counts items, rests as long as the throttle demands, and waits while the worker is paused.
    pub async fn step(&mut self, items: u64) {
        self.count(items);
        let mut changes = self.worker.0.subscribe();
        let (throttle, is_paused) = {
            let status = changes.borrow();
            (status.throttle, status.pause().is_some())
        };
        let Some(percent) = throttle else { return };

        let busy = self.step_started.elapsed();
        let rest = busy * (FULL_SPEED - percent) / percent;
        if !rest.is_zero() && rest < MIN_REST && !is_paused {
            return;
        }
        if !rest.is_zero() {
            // A new throttle ends the rest early.
            let _ = tokio::time::timeout(rest, changes.wait_for(|status| status.throttle != throttle)).await;
        }
        self.worker.wait_while_paused().await;
        self.worked += busy;
        self.step_started = Instant::now();
    }

    /// The number of items that this run has counted.
    pub fn items(&self) -> u64 {
        self.worker.0.borrow().running.unwrap_or(0)
    }

    /// How long the run has worked, without rests and pauses.
    pub fn worked(&self) -> Duration {
        self.worked + self.step_started.elapsed()
    }

    pub fn finish<T>(mut self, result: &Result<T, impl Display>) {
        self.error = result.as_ref().err().map(ToString::to_string);
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let ended = Instant::now();
        let duration = self.started.elapsed();
        let error = self.error.take();
        self.worker.0.send_modify(|status| {
            let items = status.running.take().unwrap_or(0);
            status.last_run = Some(LastRun { ended, duration, items, damaged: self.damaged, error });
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Code;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn the_status_shows_the_progress_and_the_end_of_each_run() {
        let worker = Worker::in_steps("test", "block");
        let mut run = worker.begin().await;
        run.step(2).await;
        run.step(3).await;
        assert_eq!(worker.status().running, Some(5));
        run.finish(&Err::<(), _>("no disk"));
        let Status { running, last_run, .. } = worker.status();
        assert_eq!((running, last_run.map(|run| (run.items, run.error))), (None, Some((5, Some("no disk".into())))));
        worker.begin().await.finish(&Ok::<_, Error>(()));
        assert_eq!(worker.status().last_run.unwrap().error, None);
        drop(worker.begin().await);
        assert!(worker.status().last_run.unwrap().error.unwrap().contains("interrupted"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_throttled_run_works_only_for_its_share_of_the_time_even_in_tiny_steps() {
        for (step, steps) in [(SECOND, 10), (Duration::from_millis(1), 10_000)] {
            let worker = Worker::in_steps("test", "block");
            worker.change(Change::Throttle(25)).unwrap();
            let (mut run, started) = (worker.begin().await, Instant::now());
            for _ in 0..steps {
                sleep(step).await;
                run.step(1).await;
            }
            assert_eq!((run.worked(), started.elapsed()), (10 * SECOND, 40 * SECOND));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_holds_up_runs_until_it_ends_or_is_lifted() {
        let worker = Worker::in_steps("test", "block");
        let started = Instant::now();
        worker.change(Change::Pause(60 * SECOND)).unwrap();
        assert_eq!(worker.try_begin().unwrap_err().code, Code::Rejected);
        let mut run = worker.begin().await;
        assert_eq!(started.elapsed(), 60 * SECOND);
        worker.change(Change::Pause(MAX_PAUSE)).unwrap();
        let resume = async {
            sleep(5 * SECOND).await;
            worker.change(Change::Resume).unwrap();
        };
        tokio::join!(run.step(1), resume);
        assert_eq!((started.elapsed(), run.worked()), (65 * SECOND, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_panics_shows_as_failed_and_begins_again() {
        let worker = Worker::in_steps("test", "block");
        let task = || async { worker.status().last_run.expect("a defect").error };
        assert!(worker.supervise(task).await.unwrap().contains("defect"));
    }

    #[test]
    fn impossible_changes_are_refused() {
        let worker = Worker::in_steps("test", "block");
        for change in [Change::Throttle(0), Change::Throttle(101), Change::Pause(MAX_PAUSE + SECOND)] {
            assert_eq!(worker.change(change).unwrap_err().code, Code::InvalidArgument);
        }
        let error = Worker::in_one_step("test", "block").change(Change::Throttle(50)).unwrap_err();
        assert_eq!(error.code, Code::Rejected);
    }
}
