//! Estimates the remaining time of a task from its progress so far. Does no I/O.

/// Minimum duration of the task before its end is estimated.
const MIN_SECONDS: i64 = 3;

#[derive(Debug, Default)]
pub struct Progress {
    /// The Unix time at which the task began, and how much work was left then.
    start: Option<(i64, u64)>,
}

impl Progress {
    /// Records how much work is left at this Unix time. Returns the estimated number of seconds until the end, if there
    /// is an estimate.
    pub fn observe(&mut self, now: i64, left: u64) -> Option<u64> {
        let begin = (now, left);
        let (since, all) = match self.start {
            _ if left == 0 => {
                self.start = None;
                return None;
            }
            // The amount of work has increased, so start a new estimate.
            Some((_, before)) if left > before => *self.start.insert(begin),
            Some(start) => start,
            None => *self.start.insert(begin),
        };
        let elapsed = now.saturating_sub(since);
        let done = all - left;
        if elapsed < MIN_SECONDS || done == 0 {
            return None;
        }
        u64::try_from(i128::from(elapsed) * i128::from(left) / i128::from(done)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_is_estimated_from_the_pace_since_the_last_increase() {
        let mut progress = Progress::default();
        assert_eq!(progress.observe(100, 1000), None);
        assert_eq!(progress.observe(110, 900), Some(90));
        assert_eq!(progress.observe(111, 2000), None, "more work has come");
        assert_eq!(progress.observe(121, 1000), Some(10));
        assert_eq!(progress.observe(122, 0), None);
        assert_eq!(progress.observe(200, 10), None, "new work");
        assert_eq!(progress.observe(260, 10), None, "nothing has been done yet");
    }
}
