//! Limits transfers to a number of bytes per second. The limit can change at any time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Maximum time until a waiting transfer notices a new limit.
const RECHECK: Duration = Duration::from_millis(100);

/// Bytes that were transferred ahead of the limit. A transfer of any size may start when they have been paid off.
#[derive(Clone, Copy, Debug)]
pub struct ByteDebt {
    bytes: f64,
    paid_until: Instant,
}

impl ByteDebt {
    pub fn new(now: Instant) -> ByteDebt {
        ByteDebt { bytes: 0.0, paid_until: now }
    }

    pub fn add(&mut self, bytes: u64) {
        self.bytes += bytes as f64;
    }

    /// Returns how long the next transfer must wait. A limit of 0 means none.
    pub fn wait(&mut self, per_second: u64, now: Instant) -> Duration {
        let paid = now.saturating_duration_since(self.paid_until).as_secs_f64() * per_second as f64;
        self.paid_until = self.paid_until.max(now);
        self.bytes = if per_second == 0 { 0.0 } else { (self.bytes - paid).max(0.0) };
        Duration::try_from_secs_f64(self.bytes / per_second.max(1) as f64).unwrap_or(Duration::MAX)
    }
}

/// One limit for several transfers. Clones share it.
#[derive(Clone, Debug)]
pub struct ByteRate(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    per_second: u64,
    debt: ByteDebt,
}

impl Default for ByteRate {
    fn default() -> ByteRate {
        let state = State { per_second: 0, debt: ByteDebt::new(Instant::now()) };
        ByteRate(Arc::new(Mutex::new(state)))
    }
}

impl ByteRate {
    /// 0 removes the limit.
    pub fn set(&self, per_second: u64) {
        self.0.lock().per_second = per_second;
    }

    /// Waits until the earlier transfers are within the limit, and then counts this one.
    pub async fn take(&self, bytes: u64) {
        loop {
            let wait = {
                let State { per_second, debt } = &mut *self.0.lock();
                let wait = debt.wait(*per_second, Instant::now());
                if wait.is_zero() {
                    debt.add(bytes);
                    return;
                }
                wait
            };
            tokio::time::sleep(wait.min(RECHECK)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_transfer_delays_the_next_one_until_it_is_paid_off_at_the_present_limit() {
        let start = Instant::now();
        let mut debt = ByteDebt::new(start);
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(debt.wait(100, at(60)), Duration::ZERO);
        debt.add(1000);
        assert_eq!(debt.wait(100, at(62)), Duration::from_secs(8), "idle time is not saved up");
        assert_eq!(debt.wait(400, at(62)), Duration::from_secs(2));
        assert_eq!(debt.wait(0, at(62)), Duration::ZERO);
    }
}
