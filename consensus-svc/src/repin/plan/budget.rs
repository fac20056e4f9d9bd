//! Limits the rate of moves with a token bucket. Also limits the unconfirmed pins on each peer: pins that were moved
//! there, but whose content the peer has not confirmed yet. Contains only pure functions.

use std::time::{Duration, Instant};

/// Unused tokens accumulate for at most this time.
const MAX_BURST: Duration = Duration::from_millis(500);

/// Maximum number of pins moved by one command.
pub const MAX_BATCH: usize = 256;

/// A token bucket. Each move costs one token.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    tokens: f64,
    filled: Instant,
}

impl Budget {
    /// An empty bucket.
    pub fn new(now: Instant) -> Budget {
        Budget { tokens: 0.0, filled: now }
    }

    /// Returns how many moves are allowed now, at a rate of `per_second`. Does not spend any tokens.
    pub fn available(&mut self, per_second: u32, now: Instant) -> usize {
        let rate = f64::from(per_second);
        let grown = now.saturating_duration_since(self.filled).as_secs_f64() * rate;
        self.filled = self.filled.max(now);
        // Even at a slow rate, the bucket can hold one token.
        self.tokens = (self.tokens + grown).min((rate * MAX_BURST.as_secs_f64()).max(1.0));
        self.tokens as usize
    }

    pub fn spend(&mut self, moves: usize) {
        self.tokens = (self.tokens - moves as f64).max(0.0);
    }
}

/// What may move in one batch. The first pin may have any size.
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    pub pins: usize,
    pub bytes: u64,
}

impl Allowance {
    /// `bytes_per_second` is 0 if there is no limit. A batch has at most `max_bytes`, because all of its pins may go to the
    /// same peer.
    pub fn new(pins: usize, bytes_per_second: u64, max_bytes: u64) -> Allowance {
        let burst = (bytes_per_second as f64 * MAX_BURST.as_secs_f64()) as u64;
        let bytes = if bytes_per_second == 0 { max_bytes } else { burst.min(max_bytes) };
        Allowance { pins, bytes: bytes.max(1) }
    }

    pub fn is_left(&self) -> bool {
        self.pins > 0 && self.bytes > 0
    }

    pub fn spend(&mut self, bytes: u64) {
        self.pins = self.pins.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// Returns the maximum number of pins to move with one command. This is at most `most_per_peer`, because all of these
/// pins may go to the same peer.
pub fn batch_size(most_per_peer: u64) -> usize {
    usize::try_from(most_per_peer).unwrap_or(MAX_BATCH).min(MAX_BATCH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_limit_holds_and_unused_tokens_allow_no_large_burst() {
        let start = Instant::now();
        let mut budget = Budget::new(start);
        let mut moved = 0;
        for step in 1..=1000 {
            let now = start + Duration::from_millis(step * 10);
            let available = budget.available(50, now);
            budget.spend(available);
            moved += available;
        }
        assert!((499..=500).contains(&moved), "{moved} in 10 s");
        assert_eq!(budget.available(50, start + Duration::from_secs(3600)), 25);
        let mut slow = Budget::new(start);
        assert_eq!(slow.available(1, start + Duration::from_millis(999)), 0);
        assert_eq!(slow.available(1, start + Duration::from_millis(1001)), 1);
    }

    #[test]
    fn a_batch_ends_at_the_limit_in_bytes_but_has_room_for_one_pin_of_any_size() {
        let mut allowance = Allowance::new(10, 1000, u64::MAX);
        allowance.spend(499);
        assert!(allowance.is_left());
        allowance.spend(1);
        assert!(!allowance.is_left());
        assert_eq!(Allowance::new(10, 0, 77).bytes, 77);
        assert!(Allowance::new(1, 1, 0).is_left());
    }
}
