//! Turns measured round trips into the time by which Raft's timers are extended. Pure functions.

use std::time::Duration;

/// The timers get this many round trips. A line that is full delays messages by seconds, even if it is short.
const ROUND_TRIPS: u32 = 100;
pub const MAX_SLACK: Duration = Duration::from_secs(5);
/// While all measurements are higher, the estimate gets halfway to them in this time.
const HALF_LIFE: Duration = Duration::from_secs(5);

/// Returns the next estimate of a round trip. It follows the lowest of the recent measurements, so that one late answer
/// does not delay the replacement of a leader in a local network.
pub fn estimate(previous: Duration, age: Duration, measured: Duration) -> Duration {
    let weight = 0.5_f64.powf(age.div_duration_f64(HALF_LIFE));
    measured - measured.saturating_sub(previous).mul_f64(weight)
}

/// How much longer than in a local network a node waits for another one.
pub fn slack(round_trip: Duration) -> Duration {
    round_trip.saturating_mul(ROUND_TRIPS).min(MAX_SLACK)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEARTBEAT: Duration = Duration::from_millis(100);
    const NEAR: Duration = Duration::from_micros(500);

    #[test]
    fn a_line_that_fills_extends_the_timers_within_a_few_heartbeats() {
        let full = (0..3).fold(NEAR, |previous, _| estimate(previous, HEARTBEAT, Duration::from_millis(500)));
        assert!(slack(full) > Duration::from_secs(2), "{full:?}");
    }

    #[test]
    fn a_pause_is_forgotten_with_the_first_prompt_answer() {
        let paused = estimate(NEAR, Duration::from_secs(8), Duration::from_secs(8));
        assert_eq!(slack(paused), MAX_SLACK);
        assert_eq!(slack(estimate(paused, HEARTBEAT, NEAR)), Duration::from_millis(50));
    }
}
