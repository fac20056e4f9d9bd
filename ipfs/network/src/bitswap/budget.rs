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
    state: Mutex<State>,
}

struct State {
    spent_until: Instant,
    busy_until: Instant,
}

impl Budget {
    pub fn new(limit: Option<u64>, busy_limit: Option<u64>) -> Budget {
        Budget {
            limit,
            busy_limit,
            state: Mutex::new(State { spent_until: Instant::now(), busy_until: Instant::now() }),
        }
    }

    pub fn set_busy(&self) {
        self.state.lock().busy_until = Instant::now() + BUSY_TIME;
    }

    /// Waits until the earlier bytes have been paid for. Callers take turns.
    pub async fn spend(&self, bytes: u64) {
        let start = {
            let (mut state, now) = (self.state.lock(), Instant::now());
            let busy_limit = self.busy_limit.filter(|_| now < state.busy_until);
            let Some(limit) = self.limit.into_iter().chain(busy_limit).min() else { return };
            let start = state.spent_until.max(now);
            state.spent_until = start + Duration::from_secs_f64(bytes as f64 / limit.max(1) as f64);
            if start == now {
                return;
            }
            start
        };
        sleep_until(start).await;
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
}
