//! Tells work that advances from work that has stalled. Contains only pure functions.

use std::time::{Duration, Instant};

/// Work has stalled if it has not advanced for this time. It is longer than the default grace period, for which repairs
/// may wait on purpose.
pub const STALL: Duration = Duration::from_secs(15 * 60);

/// When some work has last advanced.
#[derive(Clone, Copy, Debug, Default)]
struct Advance(Option<Instant>);

impl Advance {
    fn observe(&mut self, has_advanced: bool, now: Instant) {
        if has_advanced || self.0.is_none() {
            self.0 = Some(now);
        }
    }

    fn has_stalled(&self, now: Instant) -> bool {
        self.0.is_some_and(|at| now.saturating_duration_since(at) >= STALL)
    }
}

/// Pins that wait until the leader moves them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    pins: u64,
    advance: Advance,
}

impl Backlog {
    /// Returns whether the backlog has stalled. It has not while copies are on their way, because further moves wait
    /// for these.
    pub fn observe(&mut self, pins: u64, copies_on_their_way: u64, now: Instant) -> bool {
        self.advance.observe(self.pins == 0 || pins < self.pins || copies_on_their_way > 0, now);
        self.pins = pins;
        self.advance.has_stalled(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_stalls_if_it_does_not_shrink_while_nothing_is_being_copied() {
        let start = Instant::now();
        let mut backlog = Backlog::default();
        let mut observe = |pins, on_their_way, stalls: u32| backlog.observe(pins, on_their_way, start + STALL * stalls);
        assert_eq!([observe(0, 0, 0), observe(9, 0, 1), observe(8, 0, 2), observe(8, 1, 3)], [false; 4]);
        assert_eq!([observe(8, 0, 4), observe(12, 0, 5), observe(0, 0, 6)], [true, true, false]);
    }
}
