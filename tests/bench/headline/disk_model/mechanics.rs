//! What reads and writes cost a hard disk. Contains only pure functions.

use std::ops::Range;
use std::time::Duration;

pub const BYTES_PER_SECOND: f64 = 150e6;
const SEEK_TIME: Duration = Duration::from_millis(10);
/// A longer jump is a seek. During a shorter one forwards, the disk only turns.
const NEAR_BYTES: u64 = 1024 * 1024;
const WRITE_CACHE_BYTES: u64 = 64 * 1024 * 1024;

#[derive(Clone, Copy, Default)]
pub struct Costs {
    pub seeks: u64,
    pub busy: Duration,
}

#[derive(Default)]
pub struct Mechanics {
    pub costs: Costs,
    /// Where the last transfer has ended.
    head: Option<u64>,
    cached: Vec<Range<u64>>,
    cached_bytes: u64,
}

impl Mechanics {
    pub fn read(&mut self, range: Range<u64>) {
        let mut passed_bytes = range.end - range.start;
        match self.head.replace(range.end).filter(|head| head.abs_diff(range.start) <= NEAR_BYTES) {
            Some(head) => passed_bytes += range.start.saturating_sub(head),
            None => {
                self.costs.seeks += 1;
                self.costs.busy += SEEK_TIME;
            }
        }
        self.costs.busy += Duration::from_secs_f64(passed_bytes as f64 / BYTES_PER_SECOND);
    }

    pub fn write(&mut self, range: Range<u64>) {
        self.cached_bytes += range.end - range.start;
        self.cached.push(range);
        if self.cached_bytes >= WRITE_CACHE_BYTES {
            self.flush();
        }
    }

    /// Writes the cache in the order of the disk. Waiting for its first sector counts as a seek.
    pub fn flush(&mut self) {
        let mut cached = std::mem::take(&mut self.cached);
        self.cached_bytes = 0;
        cached.sort_by_key(|range| range.start);
        if !cached.is_empty() {
            self.head = None;
        }
        for range in cached {
            self.read(range);
        }
    }
}
