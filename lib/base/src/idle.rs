//! Lets the periodic loops of a process wake up together. An idle peer spends most of its processor time on waking up.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

/// The lengths of the beats, in milliseconds. Tokio wakes up twice for most timers, but only once for those that end at
/// a multiple of 64 ms after its start.
const BEATS_MS: [u64; 3] = [1024, 512, 256];

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Call this right before the runtime is built.
pub fn start() {
    LazyLock::force(&START);
}

/// Sleeps for about this time. It may differ by half, but at most by about half a second.
pub async fn doze(time: Duration) {
    match end_of(START.elapsed(), time) {
        Some(end) => sleep_until(*START + end).await,
        None => sleep(time).await,
    }
}

/// The nearest beat, as a time since the start. `None` if the time is too short or too long for that.
fn end_of(now: Duration, time: Duration) -> Option<Duration> {
    let beat = BEATS_MS.into_iter().find(|beat| time.as_millis() + u128::from(beat / 40) >= u128::from(*beat))?;
    let wanted = u64::try_from(now.checked_add(time)?.as_millis()).ok()?;
    Some(Duration::from_millis(wanted.checked_add(beat / 2)? / beat * beat))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loops_with_different_periods_meet_at_the_beats() {
        let end =
            |now, time| end_of(Duration::from_millis(now), Duration::from_millis(time)).map(|end| end.as_millis());
        assert_eq!([end(1800, 250), end(1400, 500), end(900, 1000), end(30, 2000)], [Some(2048); 4]);
        assert_eq!([end(2049, 250), end(2049, 1000), end(2049, 100)], [Some(2304), Some(3072), None]);
    }
}
