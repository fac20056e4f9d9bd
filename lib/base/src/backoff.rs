//! Pauses that double after each failure.

use std::time::Duration;

/// The pauses between the attempts of one task.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    failures: u32,
}

impl Backoff {
    pub const fn new(first: Duration, longest: Duration) -> Backoff {
        Backoff { first, longest, failures: 0 }
    }

    /// Returns the pause after this number of failures in a row, for callers that count failures themselves.
    pub fn after(&self, failures: u32) -> Duration {
        let Some(doublings) = failures.checked_sub(1) else { return Duration::ZERO };
        self.first.saturating_mul(2_u32.saturating_pow(doublings)).min(self.longest)
    }

    /// Counts a failure, and returns the pause before the next attempt.
    pub fn pause(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.after(self.failures)
    }

    /// Like [`Backoff::pause`], but up to 50% shorter or longer, so that peers do not all retry at the same time.
    pub fn random_pause(&mut self) -> Duration {
        self.pause().mul_f64(rand::random_range(0.5..1.5))
    }

    /// Starts again with the shortest pause.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_and_start_again_after_a_success() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([(); 5].map(|()| backoff.pause().as_secs()), [1, 2, 4, 5, 5]);
        backoff.reset();
        assert!((500..1500).contains(&backoff.random_pause().as_millis()));
        assert_eq!([0, 2, u32::MAX].map(|failures| backoff.after(failures).as_secs()), [0, 2, 5]);
    }
}
