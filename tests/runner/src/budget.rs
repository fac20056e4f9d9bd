//! Decides how many tests run at a time. Some tests keep all processors busy, and others wait for timers, so the
//! budget follows the idle time of the machine.

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

/// Minimum time over which idle time is measured. Each measurement admits at most one more test.
pub const WINDOW: Duration = Duration::from_millis(150);
/// Idle processors that admit one more test.
const MIN_IDLE_PROCESSORS: f64 = 0.25;
/// Maximum number of tests per processor. It limits the load when all waiting tests wake up together.
const MAX_TESTS_PER_PROCESSOR: usize = 4;
/// Maximum number of tests on any machine. Their clusters share the disk and a range of ports.
const MAX_TESTS: usize = 32;
/// The unit of the processor times in `/proc`.
pub const TICK: Duration = Duration::from_millis(10);

pub struct Budget {
    /// Number of tests that run even on a busy machine.
    min_tests: usize,
    max_tests: usize,
    /// Processors of the machine that the tests may not use, as in a container. Their idle time does not count.
    foreign_processors: usize,
    idle_time: Duration,
    measured_at: Instant,
}

impl Budget {
    pub fn new(max_tests: Option<NonZeroUsize>) -> Budget {
        let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let max_tests = max_tests.map_or(MAX_TESTS.min(processors * MAX_TESTS_PER_PROCESSOR), NonZeroUsize::get);
        let min_tests = max_tests.min(processors + 1);
        let foreign_processors = processors_of_machine().saturating_sub(processors);
        let idle_time = idle_time().unwrap_or_default();
        Budget { min_tests, max_tests, foreign_processors, idle_time, measured_at: Instant::now() }
    }

    /// Returns how many tests may run now, if `running` tests do.
    pub fn limit(&mut self, running: usize) -> usize {
        self.limit_at(running, Instant::now(), idle_time().unwrap_or_default())
    }

    fn limit_at(&mut self, running: usize, now: Instant, idle_time: Duration) -> usize {
        let window = now - self.measured_at;
        if window < WINDOW {
            return self.min_tests;
        }
        let idle_processors = idle_time.saturating_sub(self.idle_time).div_duration_f64(window);
        self.idle_time = idle_time;
        self.measured_at = now;
        if idle_processors < self.foreign_processors as f64 + MIN_IDLE_PROCESSORS {
            return self.min_tests;
        }
        (running + 1).clamp(self.min_tests, self.max_tests)
    }
}

/// The idle time of all processors since the machine started. Time in which they wait for a disk does not count.
fn idle_time() -> Option<Duration> {
    let times = std::fs::read_to_string("/proc/stat").ok()?;
    let ticks: f64 = times.split_whitespace().nth(4)?.parse().ok()?;
    Some(TICK.mul_f64(ticks))
}

fn processors_of_machine() -> usize {
    let times = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    // The first line has the sums.
    times.lines().skip(1).take_while(|line| line.starts_with("cpu")).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(foreign_processors: usize, start: Instant) -> Budget {
        Budget { min_tests: 3, max_tests: 5, foreign_processors, idle_time: Duration::ZERO, measured_at: start }
    }

    #[test]
    fn idle_processors_outside_of_a_container_admit_no_test() {
        let start = Instant::now();
        let mut budget = budget(6, start);
        assert_eq!(budget.limit_at(3, start + WINDOW, 6 * WINDOW), 3);
        assert_eq!(budget.limit_at(3, start + 2 * WINDOW, 13 * WINDOW), 4);
    }

    #[test]
    fn only_idle_time_admits_further_tests() {
        let start = Instant::now();
        let mut budget = budget(0, start);
        assert_eq!(budget.limit_at(3, start + WINDOW, Duration::ZERO), 3);
        assert_eq!(budget.limit_at(3, start + 2 * WINDOW, WINDOW), 4);
        assert_eq!(budget.limit_at(4, start + 2 * WINDOW, WINDOW), 3, "that idle time has been used");
        assert_eq!(budget.limit_at(5, start + 3 * WINDOW, 2 * WINDOW), 5);
    }
}
