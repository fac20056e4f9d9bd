//! An adaptive limit on concurrent pins (additive increase, multiplicative decrease). While the IPFS node is slow, the
//! limit is lower than the configured `concurrent_pins`. The speed of the node is measured with short requests. The
//! duration of a pin says little, because it depends mostly on the providers of the content.

use std::time::Duration;

use super::Latency;

/// Initial limit on concurrent pins.
const FIRST_LIMIT: usize = 8;
/// The limit is raised only after responses that are at least this fast.
const FAST: Duration = Duration::from_millis(250);
/// Latency above which a response lowers the limit.
const SLOW: Duration = Duration::from_secs(1);
/// Minimum time between two decreases, so that the first one can take effect.
const DECREASE_PAUSE: Duration = Duration::from_secs(1);

pub struct ConcurrencyLimit {
    max: usize,
    current: usize,
    /// Number of fast responses since the limit last changed.
    fast: usize,
    decreased_at: Option<Duration>,
}

impl ConcurrencyLimit {
    pub fn new(max: usize) -> ConcurrencyLimit {
        ConcurrencyLimit { max, current: max.min(FIRST_LIMIT), fast: 0, decreased_at: None }
    }

    pub fn current(&self) -> usize {
        self.current
    }

    /// Raises or lowers the limit, depending on how fast the node has answered a short request.
    pub fn observe(&mut self, latency: Latency, now: Duration) {
        match latency {
            Latency::Answered(took) if took > SLOW => self.decrease(now),
            Latency::Answered(took) if took <= FAST => self.increase(),
            Latency::Answered(_) => {}
            Latency::TimedOut => self.decrease(now),
        }
    }

    /// Raises the limit if a pin was completed quickly. A slow pin is ignored, because it says nothing about the speed
    /// of the node.
    pub fn observe_pin(&mut self, took: Duration) {
        if took <= FAST {
            self.increase();
        }
    }

    fn increase(&mut self) {
        if self.current < self.max {
            self.fast += 1;
            if self.fast >= self.current {
                self.current += 1;
                self.fast = 0;
            }
        }
    }

    fn decrease(&mut self, now: Duration) {
        self.fast = 0;
        if self.decreased_at.is_none_or(|at| now.saturating_sub(at) >= DECREASE_PAUSE) {
            self.current = (self.current / 2).max(1);
            self.decreased_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // guarantees: C12
    #[test]
    fn the_limit_rises_while_the_node_is_fast_and_halves_while_it_is_slow() {
        let answered = |milliseconds| Latency::Answered(Duration::from_millis(milliseconds));
        let mut now = Duration::from_secs(100);
        let mut limit = ConcurrencyLimit::new(20);
        assert_eq!(limit.current(), FIRST_LIMIT);
        for _ in 0..1000 {
            limit.observe(answered(3), now);
        }
        assert_eq!(limit.current(), 20);
        limit.observe(answered(2000), now);
        limit.observe(Latency::TimedOut, now);
        assert_eq!(limit.current(), 10, "the limit decreases at most once a second");
        for _ in 0..10 {
            now += DECREASE_PAUSE;
            limit.observe(Latency::TimedOut, now);
        }
        assert_eq!(limit.current(), 1);
        limit.observe(answered(500), now);
        assert_eq!(limit.current(), 1, "a medium latency changes nothing");
        limit.observe(answered(5), now);
        assert_eq!(limit.current(), 2);
        limit.observe_pin(Duration::from_secs(3600));
        assert_eq!(limit.current(), 2, "a slow pin changes nothing");
        for _ in 0..2 {
            limit.observe_pin(Duration::from_millis(5));
        }
        assert_eq!(limit.current(), 3);
    }
}
