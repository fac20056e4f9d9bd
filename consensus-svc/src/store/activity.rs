//! Records since when reads and writes have been running. A disk that hangs reports no error, so it can only be
//! recognized by an operation that does not end.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The start times of the running operations. There is at most one per connection. Clones share the list.
#[derive(Clone, Default)]
pub struct Activity(Arc<Mutex<Vec<Instant>>>);

/// Counts as a running operation until it is dropped.
pub struct Operation {
    activity: Activity,
    started: Instant,
}

impl Activity {
    pub fn begin(&self) -> Operation {
        let started = Instant::now();
        self.0.lock().push(started);
        Operation { activity: self.clone(), started }
    }

    /// How long the oldest operation has been running. Zero if there is none.
    pub fn longest(&self) -> Duration {
        self.0.lock().iter().min().map_or(Duration::ZERO, Instant::elapsed)
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        let mut running = self.activity.0.lock();
        if let Some(position) = running.iter().position(|started| *started == self.started) {
            running.swap_remove(position);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_that_end_do_not_hide_one_that_hangs() {
        const HANGING: Duration = Duration::from_millis(20);
        let activity = Activity::default();
        let hanging = activity.begin();
        std::thread::sleep(HANGING);
        drop(activity.begin());
        let recent = activity.begin();
        assert!(activity.longest() >= HANGING);
        drop((hanging, recent));
        assert_eq!(activity.longest(), Duration::ZERO);
    }
}
