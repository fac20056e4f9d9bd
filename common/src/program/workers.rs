//! The workers of a service, as the APIs show and change them.

use std::time::Duration;

use pinfold_base::worker::{FULL_SPEED, Status};
use pinfold_proto::types::{self, WorkerChange, worker_change};
use tokio::time::Instant;

use crate::model::phrases::{count, relative_text};
use crate::{Error, Result};

pub use pinfold_base::worker::{Change, Run, Worker};

/// Applies `change` if it names one of the workers, and describes all of them.
pub fn change_and_list(workers: &[Worker], change: Option<&WorkerChange>) -> Result<Vec<types::Worker>> {
    if let Some(WorkerChange { name, change }) = change
        && let Some(worker) = workers.iter().find(|worker| worker.name() == name)
    {
        worker.change(match change {
            Some(worker_change::Change::PauseSeconds(seconds)) => Change::Pause(Duration::from_secs(*seconds)),
            Some(worker_change::Change::Resume(_)) => Change::Resume,
            Some(worker_change::Change::ThrottlePercent(percent)) => Change::Throttle(*percent),
            Some(worker_change::Change::Start(_)) => Change::Start,
            None => return Err(Error::invalid("change: set pause_seconds, resume, throttle_percent or start")),
        })?;
    }
    Ok(workers.iter().map(|worker| to_proto(worker.status())).collect())
}

fn to_proto(status: Status) -> types::Worker {
    let milliseconds = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let until = |at: Instant| milliseconds(at.saturating_duration_since(Instant::now()));
    types::Worker {
        name: status.name.to_owned(),
        unit: status.unit.to_owned(),
        throttle_percent: status.throttle,
        paused_for_ms: status.pause().map(until),
        running_items: status.running,
        next_run_in_ms: status.next_run.map(until),
        last_run: status.last_run.map(|run| types::WorkerRun {
            ended_ago_ms: milliseconds(run.ended.elapsed()),
            duration_ms: milliseconds(run.duration),
            items: run.items,
            damaged: run.damaged,
            error: run.error.unwrap_or_default(),
        }),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Idle,
    Running,
    Paused,
    /// The last run has failed, and the next one has not begun.
    Failed,
}

impl State {
    pub fn of(worker: &types::Worker) -> State {
        match worker {
            types::Worker { paused_for_ms: Some(_), .. } => State::Paused,
            types::Worker { running_items: Some(_), .. } => State::Running,
            types::Worker { last_run: Some(run), .. } if !run.error.is_empty() => State::Failed,
            _ => State::Idle,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            State::Idle => "idle",
            State::Running => "running",
            State::Paused => "paused",
            State::Failed => "failed",
        }
    }
}

/// Says what a worker is doing and has done, such as "last run 2 hours ago, 12 blocks; next run 22 hours from now".
pub fn details(worker: &types::Worker) -> String {
    let offset = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    let items = |number| count(number, &worker.unit);

    let mut parts = Vec::new();
    if let Some(ms) = worker.paused_for_ms {
        parts.push(format!("continues {}", relative_text(offset(ms))));
    }
    if let Some(percent) = worker.throttle_percent
        && percent < FULL_SPEED
    {
        parts.push(format!("throttled to {percent}%"));
    }
    if let Some(number) = worker.running_items {
        parts.push(format!("{} so far", items(number)));
    } else if let Some(run) = &worker.last_run {
        let when = relative_text(-offset(run.ended_ago_ms));
        parts.push(match run.error.as_str() {
            "" if run.damaged > 0 => format!("last run {when}, {}, {} damaged", items(run.items), run.damaged),
            "" => format!("last run {when}, {}", items(run.items)),
            error => format!("last run {when}: {error}"),
        });
    }
    if let Some(ms) = worker.next_run_in_ms
        && worker.paused_for_ms.is_none()
    {
        parts.push(format!("next run {}", relative_text(offset(ms))));
    }

    if parts.is_empty() { "has not run since the start".to_owned() } else { parts.join("; ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn people_read_what_a_worker_is_doing() {
        let workers = [Worker::in_steps("healing", "block")];
        let read = |change: Option<worker_change::Change>| {
            let change = change.map(|change| WorkerChange { name: "healing".to_owned(), change: Some(change) });
            let listed = change_and_list(&workers, change.as_ref()).unwrap();
            format!("{}: {}", State::of(&listed[0]).name(), details(&listed[0]))
        };
        assert_eq!(read(None), "idle: has not run since the start");
        let run = workers[0].begin().await;
        run.count(1200);
        assert_eq!(read(None), "running: 1,200 blocks so far");
        run.finish(&Err::<(), _>("no source"));
        tokio::time::sleep(Duration::from_secs(60)).await;
        workers[0].expect_run_in(Duration::from_secs(600));
        assert_eq!(read(None), "failed: last run 1 minute ago: no source; next run 10 minutes from now");
        read(Some(worker_change::Change::ThrottlePercent(10)));
        let paused = read(Some(worker_change::Change::PauseSeconds(3600)));
        assert_eq!(paused, "paused: continues 1 hour from now; throttled to 10%; last run 1 minute ago: no source");
    }
}
