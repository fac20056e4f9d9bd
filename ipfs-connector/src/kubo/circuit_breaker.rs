//! A circuit breaker for requests to Kubo. It opens after five failures in a row within 30 seconds. Requests then fail
//! immediately with the last error. Only health checks and about one trial request per second are still sent. Any
//! response from Kubo closes the circuit breaker.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::node::{NodeError, Result};

/// Number of consecutive failures after which the circuit breaker opens.
const FAILURES_TO_OPEN: usize = 5;
/// Maximum time between the first and the last of the failures that open the circuit breaker.
const WINDOW: Duration = Duration::from_secs(30);
/// Mean interval between trial requests while the circuit breaker is open. Each interval is chosen at random between
/// 0.5 and 1.5 times this value.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct CircuitBreaker(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Times of the latest failures since the last response.
    failures: VecDeque<Instant>,
    last_failure: String,
    /// Time of the next trial request. `None` while the circuit breaker is closed.
    next_probe: Option<Instant>,
}

impl CircuitBreaker {
    /// Returns an error if no request may be sent now.
    pub fn check(&self) -> Result<()> {
        let mut state = self.0.lock();
        let Some(next_probe) = state.next_probe else { return Ok(()) };
        if Instant::now() >= next_probe {
            state.next_probe = Some(next_probe_after(Instant::now()));
            return Ok(());
        }
        Err(NodeError::Down(format!(
            "ipfs node: request not sent, because the last {FAILURES_TO_OPEN} requests failed: {}",
            state.last_failure
        )))
    }

    /// Records a response, whatever its status.
    pub fn record_response(&self) {
        *self.0.lock() = State::default();
    }

    /// Records a request that got no response.
    pub fn record_failure(&self, why: &NodeError) {
        let now = Instant::now();
        let mut state = self.0.lock();
        state.last_failure = why.to_string();
        state.failures.push_back(now);
        if state.failures.len() > FAILURES_TO_OPEN {
            state.failures.pop_front();
        }
        let is_burst = state.failures.len() == FAILURES_TO_OPEN
            && state.failures.front().is_some_and(|first| now.duration_since(*first) <= WINDOW);
        if is_burst && state.next_probe.is_none() {
            state.next_probe = Some(next_probe_after(now));
        }
    }
}

fn next_probe_after(now: Instant) -> Instant {
    now + PROBE_INTERVAL.mul_f64(0.5 + rand::random::<f64>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn consecutive_failures_open_it_and_a_response_closes_it() {
        let breaker = CircuitBreaker::default();
        let down = NodeError::Down("connection refused".into());
        for _ in 0..FAILURES_TO_OPEN {
            assert!(breaker.check().is_ok());
            breaker.record_failure(&down);
        }
        assert!(breaker.check().unwrap_err().to_string().contains("connection refused"));
        for _ in 0..3 {
            tokio::time::advance(PROBE_INTERVAL * 2).await;
            assert!(breaker.check().is_ok(), "a trial request");
            breaker.record_failure(&down);
            assert!(breaker.check().is_err());
        }
        breaker.record_response();
        for _ in 0..100 {
            assert!(breaker.check().is_ok());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn occasional_failures_do_not_open_it() {
        let breaker = CircuitBreaker::default();
        for _ in 0..20 {
            breaker.record_failure(&NodeError::Timeout("late".into()));
            assert!(breaker.check().is_ok());
            tokio::time::advance(WINDOW / 3).await;
        }
    }
}
