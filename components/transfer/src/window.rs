//! Decides how many bytes may be in flight from one peer: twice what the line carries in a round trip. While the line
//! has room, this doubles with each measurement. When it is full, more would only wait in its buffer. Pure functions.

use std::time::{Duration, Instant};

const FIRST_BYTES: u64 = 1024 * 1024;
const MIN_BYTES: u64 = 256 * 1024;
const MAX_BYTES: u64 = 16 * 1024 * 1024;
/// Time for which the peer may read its disk, in addition to the round trip.
const DISK_TIME: Duration = Duration::from_millis(50);
/// Minimum duration of a measurement of the rate.
const MIN_SAMPLE_TIME: Duration = Duration::from_millis(200);
/// After this time, the line must run empty once, because only then can its round trip be measured.
const ROUND_TRIP_LIFETIME: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub struct Window {
    bytes: u64,
    /// The fastest answer since the line was empty. `None` before the first one.
    round_trip: Option<Duration>,
    emptied_at: Instant,
    sample: Sample,
}

#[derive(Debug)]
struct Sample {
    began: Instant,
    bytes: u64,
    /// Whether a request has had to wait. Otherwise, the rate may be lower than that of the line.
    was_full: bool,
}

impl Sample {
    fn at(now: Instant) -> Sample {
        Sample { began: now, bytes: 0, was_full: false }
    }
}

impl Window {
    pub fn new(now: Instant) -> Window {
        Window { bytes: FIRST_BYTES, round_trip: None, emptied_at: now, sample: Sample::at(now) }
    }

    /// The time of the fastest recent answer.
    pub fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether no request should begin until all others have ended.
    pub fn must_drain(&self, now: Instant) -> bool {
        now.duration_since(self.emptied_at) > ROUND_TRIP_LIFETIME
    }

    /// A request begins while no other one is running.
    pub fn start_on_empty_line(&mut self, now: Instant) {
        self.round_trip = None;
        self.emptied_at = now;
        self.sample = Sample::at(now);
    }

    pub fn answered(&mut self, after: Duration) {
        self.round_trip = Some(self.round_trip.map_or(after, |fastest| fastest.min(after)));
    }

    pub fn held_back(&mut self) {
        self.sample.was_full = true;
    }

    /// Returns whether the window has grown.
    pub fn received(&mut self, bytes: u64, now: Instant) -> bool {
        self.sample.bytes += bytes;
        let Some(round_trip) = self.round_trip else { return false };
        let elapsed = now.duration_since(self.sample.began);
        if elapsed < MIN_SAMPLE_TIME.max(2 * round_trip) {
            return false;
        }

        let sample = std::mem::replace(&mut self.sample, Sample::at(now));
        let carried = sample.bytes as f64 * (round_trip + DISK_TIME).div_duration_f64(elapsed);
        let needed = ((2.0 * carried) as u64).clamp(MIN_BYTES, MAX_BYTES);
        let before = self.bytes;
        if needed > before {
            self.bytes = needed;
        } else if sample.was_full {
            // One lost packet stops all data for a moment.
            self.bytes = needed.max(before / 2);
        }
        self.bytes > before
    }

    pub fn timed_out(&mut self) {
        self.bytes = MIN_BYTES;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(10);

    /// Keeps a line busy for five seconds, and returns the part of its rate that is used in the end.
    fn run(window: &mut Window, now: &mut Instant, bytes_per_second: f64, round_trip: Duration) -> f64 {
        window.start_on_empty_line(*now);
        let mut rate = 0.0;
        for _ in 0..500 {
            *now += STEP;
            rate = bytes_per_second.min(window.bytes() as f64 / round_trip.as_secs_f64());
            window.answered(round_trip.max(Duration::from_secs_f64(window.bytes() as f64 / bytes_per_second)));
            window.answered(round_trip);
            window.held_back();
            window.received((rate * STEP.as_secs_f64()) as u64, *now);
        }
        rate / bytes_per_second
    }

    #[test]
    fn the_window_fills_a_long_line_and_shrinks_when_it_gets_slow() {
        let mut now = Instant::now();
        let mut window = Window::new(now);
        assert_eq!(run(&mut window, &mut now, 30e6, Duration::from_millis(200)), 1.0);
        assert_eq!(run(&mut window, &mut now, 625e3, Duration::from_millis(30)), 1.0);
        assert_eq!(window.bytes(), MIN_BYTES);
    }

    #[test]
    fn a_line_that_is_hardly_used_keeps_its_window() {
        let now = Instant::now();
        let mut window = Window::new(now);
        window.answered(STEP);
        window.received(100, now + Duration::from_secs(1));
        assert_eq!(window.bytes(), FIRST_BYTES);
        assert!(!window.must_drain(now + STEP) && window.must_drain(now + 2 * ROUND_TRIP_LIFETIME));
    }
}
