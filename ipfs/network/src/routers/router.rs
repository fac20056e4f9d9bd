//! Sends requests to one delegated router. If it refuses one as too many, all requests to it pause, and then go on more
//! slowly.

use std::time::Duration;

use parking_lot::Mutex;
use pinfold_base::backoff::Backoff;
use pinfold_base::error::root_cause;
use reqwest::{Client, RequestBuilder, Response, Url};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::busy::busy_pause;
use crate::{FetchError, Result};

/// Timeout for the answer of a router, which may search the DHT for 25 seconds.
const ANSWER_DEADLINE: Duration = Duration::from_secs(30);

/// Maximum time for which a request waits for the end of pauses.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// The pause doubles up to the maximum while the router refuses one request after the other.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// Interval between requests to a router that has refused one lately, and for how long it applies.
const SLOW_INTERVAL: Duration = Duration::from_millis(250);
const SLOW_TIME: Duration = Duration::from_secs(120);

/// Maximum number of look-ups of providers that run at the same time. Further look-ups wait.
const PARALLEL_LOOK_UPS: usize = 16;

const TOO_MANY: &str = "too many requests";

#[derive(Debug)]
pub struct Router {
    base: Url,
    client: Client,
    pace: Mutex<Pace>,
    /// Lets waiting requests go in the order of their arrival.
    queue: tokio::sync::Mutex<()>,
    pub(super) look_ups: Semaphore,
}

#[derive(Debug)]
struct Pace {
    /// The router gets no request before this time.
    next_at: Instant,
    /// The end of the last pause.
    paused_until: Instant,
    refused_at: Option<Instant>,
    backoff: Backoff,
}

impl Pace {
    fn new(now: Instant) -> Pace {
        Pace { next_at: now, paused_until: now, refused_at: None, backoff: Backoff::new(FIRST_PAUSE, MAX_PAUSE) }
    }

    /// Counts a request, or fails with the time of the next turn.
    fn take_turn(&mut self, now: Instant) -> Result<(), Instant> {
        if now < self.next_at {
            return Err(self.next_at);
        }
        if self.refused_at.is_some_and(|at| now - at < SLOW_TIME) {
            self.next_at = now + SLOW_INTERVAL;
        }
        Ok(())
    }

    /// Records the refusal of a request. Requests that were already on their way do not double the pause.
    fn refused(&mut self, sent_at: Instant, asked: Duration, now: Instant) {
        let mut pause = asked;
        if self.refused_at.is_none_or(|at| at < sent_at) {
            pause = pause.max(self.backoff.pause());
            self.refused_at = Some(now);
        }
        self.paused_until = self.paused_until.max(now + pause);
        self.next_at = self.next_at.max(self.paused_until);
    }
}

impl Router {
    pub(super) fn new(base: Url, client: Client) -> Router {
        Router {
            base,
            client,
            pace: Mutex::new(Pace::new(Instant::now())),
            queue: tokio::sync::Mutex::default(),
            look_ups: Semaphore::new(PARALLEL_LOOK_UPS),
        }
    }

    pub fn host(&self) -> &str {
        self.base.host_str().unwrap_or_default()
    }

    /// The URL of a path below `/routing/v1/`.
    pub fn url(&self, path: &str) -> Url {
        let mut url = self.base.clone();
        url.set_path(&format!("{}/routing/v1/{path}", self.base.path().trim_end_matches('/')));
        url
    }

    /// Says for how long the router gets no requests, if it has asked for a pause.
    pub(super) fn pause(&self) -> Option<String> {
        let left = self.pace.lock().paused_until.checked_duration_since(Instant::now())?;
        Some(format!("{TOO_MANY}; waiting for {} s", left.as_secs() + 1))
    }

    /// Sends a request, and repeats it after each pause that the router asks for. Fails with `Busy` if that takes too long.
    pub async fn send(&self, request: impl Fn(&Client) -> RequestBuilder) -> Result<Response> {
        let deadline = Instant::now() + MAX_WAIT;
        loop {
            if !self.wait_for_turn(deadline).await {
                return Err(FetchError::Busy(self.pause().unwrap_or_else(|| TOO_MANY.to_owned())));
            }
            let sent_at = Instant::now();
            let response = request(&self.client).timeout(ANSWER_DEADLINE).send().await.map_err(failure)?;
            let mut pace = self.pace.lock();
            let Some(pause) = busy_pause(response.status(), response.headers()) else {
                pace.backoff.reset();
                return Ok(response);
            };
            pace.refused(sent_at, pause, Instant::now());
        }
    }

    /// Returns `false` as soon as it is clear that there is no turn before the deadline.
    async fn wait_for_turn(&self, deadline: Instant) -> bool {
        let Ok(_first) = timeout_at(deadline, self.queue.lock()).await else { return false };
        loop {
            let turn = self.pace.lock().take_turn(Instant::now());
            match turn {
                Ok(()) => return true,
                Err(next_at) if next_at > deadline => return false,
                Err(next_at) => sleep_until(next_at).await,
            }
        }
    }
}

/// Says why a request, or the reading of its answer, has failed.
pub fn failure(error: reqwest::Error) -> FetchError {
    if error.is_timeout() && !error.is_connect() {
        return FetchError::Timeout(format!("no complete answer within {ANSWER_DEADLINE:?}"));
    }
    FetchError::Down(root_cause(&error).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_in_a_row_double_the_pause_and_requests_then_keep_their_distance() {
        let start = Instant::now();
        let at = |milliseconds| start + Duration::from_millis(milliseconds);
        let mut pace = Pace::new(start);
        assert_eq!([pace.take_turn(at(0)), pace.take_turn(at(0))], [Ok(()), Ok(())]);
        pace.refused(at(0), FIRST_PAUSE, at(10));
        pace.refused(at(0), FIRST_PAUSE, at(20));
        assert_eq!(pace.take_turn(at(30)), Err(at(1020)));
        assert_eq!([pace.take_turn(at(1020)), pace.take_turn(at(1020))], [Ok(()), Err(at(1270))]);
        pace.refused(at(1020), FIRST_PAUSE, at(1030));
        assert_eq!(pace.take_turn(at(1270)), Err(at(3030)));

        let later = at(1030) + SLOW_TIME;
        assert_eq!([pace.take_turn(later), pace.take_turn(later)], [Ok(()), Ok(())]);
    }
}
