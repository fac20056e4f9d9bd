//! Slows down work that can wait, such as updates of the search index, while the processors are busy.
//!
//! A low process priority is not enough: the work would still compete for the disk and the processors' caches, and
//! cause work in other services. Also, the kernel does not compare priorities between containers.

use std::fs;
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Added to the nice value of background work. The kernel counts the time of every positive value separately, so this
/// work does not make the processors look busy. A higher value would starve it beside any busy program.
pub const BACKGROUND_NICENESS: i32 = 1;

/// Maximum number of processed changes per second while the processors are busy. At this rate, updating an index takes
/// a few percent of one processor.
const BUSY_CHANGES_PER_SECOND: f64 = 700.0;
/// Maximum time for which an unused rate is saved up. The load may come from another program and never end, so a burst
/// of changes must not wait for its end.
const MAX_CREDIT: Duration = Duration::from_secs(10);
/// The processors count as busy if programs with at least normal priority use more than this share of the processor
/// time, and fewer than [`SPARE_PROCESSORS`] processors remain for other work.
const BUSY_SHARE: f64 = 0.125;
const SPARE_PROCESSORS: f64 = 2.0;
/// Minimum time over which processor usage is measured. While the processors are busy, [`BUSY_WINDOW`] applies, so that
/// a short gap between two requests does not count as the end of the load.
const WINDOW: Duration = Duration::from_millis(250);
const BUSY_WINDOW: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The pace of one kind of work.
#[derive(Clone)]
pub struct Pace {
    usage: Usage,
    measured_at: Instant,
    is_busy: bool,
    /// Time at which the next batch may start even if the processors are busy.
    due: Instant,
    /// The time that had been saved up at `due`.
    credit: Duration,
}

impl Default for Pace {
    fn default() -> Pace {
        let now = Instant::now();
        Pace { usage: Usage::read(), measured_at: now, is_busy: false, due: now, credit: MAX_CREDIT }
    }
}

impl Pace {
    /// Records a batch of work with this number of changes. The next [`Pace::wait`] depends on it.
    pub fn record(&mut self, changes: usize) {
        self.record_at(changes, Instant::now());
    }

    fn record_at(&mut self, changes: usize, now: Instant) {
        let credit = MAX_CREDIT.min(self.credit + now.saturating_duration_since(self.due));
        let cost = Duration::from_secs_f64(changes as f64 / BUSY_CHANGES_PER_SECOND);
        self.credit = credit.saturating_sub(cost);
        self.due = now + cost.saturating_sub(credit);
    }

    /// Waits until the next batch of work may start. Returns at once if the processors are not busy.
    pub async fn wait(&mut self) {
        while Instant::now() < self.due && self.is_busy() {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn is_busy(&mut self) -> bool {
        let window = if self.is_busy { BUSY_WINDOW } else { WINDOW };
        if self.measured_at.elapsed() >= window {
            let usage = Usage::read();
            self.is_busy = usage.is_busy_since(&self.usage);
            self.usage = usage;
            self.measured_at = Instant::now();
        }
        self.is_busy
    }
}

/// How the processors have spent their time since the machine was started.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Usage {
    /// Time that programs with at least normal priority have spent in user mode. Time in the kernel does not count,
    /// because the kernel reports it only for all priorities together.
    urgent: u64,
    /// Total time of all processors, in the same unit.
    total: u64,
    processors: u64,
}

impl Usage {
    /// Reads the current values. If this fails, the processors never count as busy.
    fn read() -> Usage {
        fs::read_to_string("/proc/stat").ok().and_then(|text| Usage::parse(&text)).unwrap_or_default()
    }

    /// Parses `/proc/stat`. Its first line contains the sums for all processors, and the next lines the values of each
    /// processor.
    fn parse(text: &str) -> Option<Usage> {
        /// Number of columns to add. The time in later columns is already included in these.
        const COLUMNS: usize = 8;
        let mut lines = text.lines().take_while(|line| line.starts_with("cpu"));
        let columns = lines.next()?.split_whitespace().skip(1).take(COLUMNS).map(str::parse::<u64>);
        let times = columns.collect::<Result<Vec<u64>, _>>().ok()?;
        Some(Usage { urgent: *times.first()?, total: times.iter().sum(), processors: lines.count() as u64 })
    }

    fn is_busy_since(&self, before: &Usage) -> bool {
        let total = self.total.saturating_sub(before.total).max(1);
        let share = self.urgent.saturating_sub(before.urgent) as f64 / total as f64;
        share > BUSY_SHARE && (1.0 - share) * (self.processors as f64) < SPARE_PROCESSORS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(urgent: u64, total: u64, processors: u64) -> Usage {
        Usage { urgent, total, processors }
    }

    #[test]
    fn a_burst_of_changes_does_not_wait_but_a_flood_does() {
        let mut pace = Pace::default();
        let start = pace.due;
        let after = |seconds| start + Duration::from_secs(seconds);
        pace.record_at(7_000, start);
        assert_eq!(pace.due, start);
        pace.record_at(700, start);
        assert_eq!(pace.due, after(1));
        pace.record_at(700, after(1));
        assert_eq!(pace.due, after(2));
        pace.record_at(7_700, after(1000));
        assert_eq!(pace.due, after(1001), "a long rest allows only one burst");
    }

    #[test]
    fn the_use_of_the_processors_is_read_from_the_kernel() {
        let text =
            "cpu  500 200 80 1000 10 1 5 4 300 0\ncpu0 250 0 0 0 0 0 0 0 0 0\ncpu1 250 0 0 0 0 0 0 0 0 0\nintr 7 8\n";
        assert_eq!(Usage::parse(text), Some(usage(500, 1800, 2)));
        for bad in ["", "cpu", "cpu x", "intr 7"] {
            assert_eq!(Usage::parse(bad), None, "{bad:?}");
        }
        assert!(Usage::read().total > 0, "Linux reports the use of the processors");
    }

    #[test]
    fn processors_are_busy_if_urgent_work_leaves_little_time_and_few_of_them() {
        let before = usage(1_000, 5_000, 2);
        for (urgent, processors, expected) in
            [(0, 2, false), (10, 2, false), (15, 2, true), (100, 2, true), (15, 1, true), (45, 4, false), (55, 4, true)]
        {
            let now = usage(1_000 + urgent, 5_100, processors);
            assert_eq!(now.is_busy_since(&before), expected, "{urgent} % of {processors} processors");
        }
        assert!(!before.is_busy_since(&before));
        assert!(!Usage::default().is_busy_since(&before), "the values can no longer be read");
    }
}
