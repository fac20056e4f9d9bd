//! Waits for a condition. A wait fails after a time without progress, so a slow machine does not fail it.

use std::collections::{HashSet, VecDeque};
use std::fmt::{self, Debug};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

/// Maximum time without progress. It is longer than the timers of the services, so that only a fault can exceed it.
const PATIENCE: Duration = Duration::from_secs(120);
/// Maximum duration of a wait. It ends a wait for a value that changes for ever.
const LIMIT: Duration = Duration::from_secs(600);
/// Minimum and maximum pause between attempts. The pause grows, so that a long wait leaves the processors to the work.
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(200);
/// Number of replies that a failed wait prints, and the maximum length of each.
const MAX_REPLIES: usize = 3;
const MAX_REPLY_BYTES: usize = 2000;

tokio::task_local! {
    static OBSERVED: Arc<Mutex<Observed>>;
}

/// What the attempts of a wait have seen.
#[derive(Default)]
struct Observed {
    /// The values of the current attempt.
    values: Vec<String>,
    /// The latest replies to clients, oldest first.
    replies: VecDeque<String>,
}

/// The result of one attempt: `true`, `Some` or `Ok` ends the wait. An `Err` counts as a value of [`progress`].
pub trait Attempt {
    type Value;

    fn value(self) -> Option<Self::Value>;
}

impl Attempt for bool {
    type Value = ();

    fn value(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> Attempt for Option<T> {
    type Value = T;

    fn value(self) -> Option<T> {
        self
    }
}

impl<T, E: Debug> Attempt for Result<T, E> {
    type Value = T;

    fn value(self) -> Option<T> {
        self.map_err(progress).ok()
    }
}

/// Shows the surrounding wait a value that its condition depends on, and returns the value. A value that the wait has
/// not seen before is progress.
pub fn progress<T: Debug>(value: T) -> T {
    // Outside of a wait, nobody needs the value.
    let _ = OBSERVED.try_with(|observed| observed.lock().values.push(format!("{value:?}")));
    value
}

/// Keeps a reply to a client, for the message of the surrounding wait. It is not progress, because replies contain times.
pub fn record_reply(request: fmt::Arguments<'_>, reply: &[u8]) {
    let _ = OBSERVED.try_with(|observed| {
        let beginning = String::from_utf8_lossy(&reply[..reply.len().min(MAX_REPLY_BYTES)]);
        let replies = &mut observed.lock().replies;
        replies.push_back(format!("{request}: {}", beginning.trim_end()));
        if replies.len() > MAX_REPLIES {
            replies.pop_front();
        }
    });
}

/// Repeats `attempt` until it succeeds, and returns its value. Panics with the last value if the wait stalls.
pub async fn eventually<A: Attempt, F: Future<Output = A>>(what: &str, attempt: impl FnMut() -> F) -> A::Value {
    Wait::new(what).until(attempt).await.unwrap_or_else(|failure| panic!("{failure}"))
}

/// The state of [`eventually`]. Programs that need other times, or must not panic, use it directly.
pub struct Wait {
    what: String,
    patience: Duration,
    limit: Duration,
    pause: Duration,
    max_pause: Duration,
    started_at: Instant,
    progressed_at: Instant,
    observed: Arc<Mutex<Observed>>,
    known_values: HashSet<String>,
    last_value: String,
}

impl Wait {
    pub fn new(what: &str) -> Wait {
        Wait {
            what: what.to_owned(),
            patience: PATIENCE,
            limit: LIMIT,
            pause: MIN_PAUSE,
            max_pause: MAX_PAUSE,
            started_at: Instant::now(),
            progressed_at: Instant::now(),
            observed: Arc::default(),
            known_values: HashSet::new(),
            last_value: String::new(),
        }
    }

    /// Lets the wait fail after this time, with or without progress.
    pub fn with_limit(self, limit: Duration) -> Wait {
        Wait { patience: limit, limit, ..self }
    }

    /// Sets a fixed pause between attempts.
    pub fn with_pause(self, pause: Duration) -> Wait {
        Wait { pause, max_pause: pause, ..self }
    }

    pub async fn until<A: Attempt, F: Future<Output = A>>(
        mut self,
        mut attempt: impl FnMut() -> F,
    ) -> Result<A::Value, String> {
        loop {
            let observed = OBSERVED.scope(self.observed.clone(), async { attempt().await.value() });
            match timeout_at(self.deadline(), observed).await {
                Ok(Some(value)) => return Ok(value),
                Ok(None) => self.look_for_progress(),
                Err(_) => return Err(self.failure()),
            }
            if Instant::now() >= self.deadline() {
                return Err(self.failure());
            }
            sleep(self.pause).await;
            self.pause = self.max_pause.min(self.pause + self.pause / 8);
        }
    }

    fn deadline(&self) -> Instant {
        let stalled_at = self.progressed_at + self.patience;
        stalled_at.min(self.started_at + self.limit)
    }

    fn look_for_progress(&mut self) {
        let values = std::mem::take(&mut self.observed.lock().values);
        if values.is_empty() {
            return;
        }
        self.last_value = values.join(", ");
        if self.known_values.insert(self.last_value.clone()) {
            self.progressed_at = Instant::now();
        }
    }

    fn failure(&self) -> String {
        let total = self.started_at.elapsed().as_secs();
        let stalled = self.progressed_at.elapsed().as_secs();
        let mut lines = vec![format!("waited {total} s, the last {stalled} s without progress, for: {}", self.what)];
        if !self.last_value.is_empty() {
            lines.push(format!("last value: {}", self.last_value));
        }
        lines.extend(self.observed.lock().replies.iter().map(|reply| format!("reply to {reply}")));
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minutes_since(start: Instant) -> u64 {
        start.elapsed().as_secs() / 60
    }

    #[tokio::test(start_paused = true)]
    async fn progress_extends_a_wait() {
        let start = Instant::now();
        eventually("slow work", || async { progress(minutes_since(start)) == 7 }).await;
        assert!(start.elapsed() > 3 * PATIENCE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_wait_fails_with_its_last_value() {
        let start = Instant::now();
        let failure = Wait::new("copies").until(|| async { Err::<(), _>(minutes_since(start).min(3)) }).await;
        assert_eq!(failure.unwrap_err(), "waited 300 s, the last 120 s without progress, for: copies\nlast value: 3");
    }

    #[tokio::test(start_paused = true)]
    async fn values_that_alternate_and_replies_that_change_are_not_progress() {
        let start = Instant::now();
        let attempt = || async {
            let seconds = start.elapsed().as_secs();
            record_reply(format_args!("GET /time"), seconds.to_string().as_bytes());
            progress(seconds % 2) == 2
        };
        let failure = Wait::new("two").until(attempt).await.unwrap_err();
        assert!(failure.starts_with("waited 121 s") && failure.ends_with("reply to GET /time: 121"), "{failure}");
    }

    #[tokio::test(start_paused = true)]
    async fn endless_progress_and_an_attempt_that_hangs_end_the_wait() {
        let start = Instant::now();
        let endless = Wait::new("an end").until(|| async { Err::<(), _>(minutes_since(start)) }).await;
        assert!(endless.unwrap_err().starts_with("waited 600 s"));
        let hanging = Wait::new("a reply").until(std::future::pending::<bool>).await;
        assert!(hanging.unwrap_err().starts_with("waited 120 s"));
    }
}
