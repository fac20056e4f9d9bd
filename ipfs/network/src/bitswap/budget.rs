//! Limits how fast strangers read, all together.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Time for which the node counts as busy after it has moved blocks for the cluster.
const BUSY_TIME: Duration = Duration::from_secs(1);

pub struct Budget {
    /// In bytes per second.
    limit: Option<u64>,
    busy_limit: Option<u64>,
    busy_until: Mutex<Instant>,
    /// Those who wait for the lock have spent nothing, so giving up costs others no time.
    spent_until: tokio::sync::Mutex<Instant>,
}

impl Budget {
    pub fn new(limit: Option<u64>, busy_limit: Option<u64>) -> Budget {
        Budget {
            limit,
            busy_limit,
            busy_until: Mutex::new(Instant::now()),
            spent_until: tokio::sync::Mutex::new(Instant::now()),
        }
    }

    pub fn set_busy(&self) {
        *self.busy_until.lock() = Instant::now() + BUSY_TIME;
    }

    /// Waits until the earlier bytes have been paid for. Callers take turns.
    pub async fn spend(&self, bytes: u64) {
        let mut spent_until = self.spent_until.lock().await;
        let start = Instant::now().max(*spent_until);
        if start > Instant::now() {
            sleep_until(start).await;
        }
        if let Some(limit) = self.limit_at(start) {
            *spent_until = start + Duration::from_secs_f64(bytes as f64 / limit.max(1) as f64);
        }
    }

    fn limit_at(&self, time: Instant) -> Option<u64> {
        if let Some(busy_limit) = self.busy_limit
            && time < *self.busy_until.lock()
        {
            return Some(self.limit.map_or(busy_limit, |limit| limit.min(busy_limit)));
        }
        self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn strangers_are_slowed_down_only_while_the_node_is_busy() {
        let budget = Budget::new(None, Some(1000));
        for (is_busy, seconds) in [(false, 0), (true, 9)] {
            let started = Instant::now();
            for _ in 0..19 {
                if is_busy {
                    budget.set_busy();
                }
                budget.spend(500).await;
            }
            assert_eq!(started.elapsed().as_secs(), seconds);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stranger_who_gives_up_spends_nothing() {
        let (budget, started) = (Budget::new(Some(1000), None), Instant::now());
        for _ in 0..100 {
            futures::FutureExt::now_or_never(budget.spend(1000));
        }
        budget.spend(1).await;
        assert_eq!(started.elapsed().as_secs(), 1);
    }
}
