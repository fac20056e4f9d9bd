//! Lets the tracker and the uploads ask the informers for new metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// Counts events that may have changed the metrics. Every `interval`-th event publishes all metrics at once. Clones
/// share the count.
#[derive(Clone, Default)]
pub struct Trigger {
    interval: u64,
    count: Arc<AtomicU64>,
    pub fired: Arc<Notify>,
}

impl Trigger {
    /// An interval of 0 disables the trigger.
    pub fn every(interval: u64) -> Trigger {
        Trigger { interval, ..Trigger::default() }
    }

    pub fn hit(&self) {
        if self.interval > 0 && (self.count.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(self.interval) {
            self.fired.notify_one();
        }
    }
}
