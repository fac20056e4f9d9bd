//! Free ports that are used again after their peer is gone. A process never gives back what [`Ports::free`] has
//! reserved, and the fault tests create more peers than there are ports.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use ctl::local::ports::Ports;

/// Returned ports rest until this many others have been returned, so that the processes that used them have ended.
const RESTING: usize = 50;

static RETURNED: Mutex<VecDeque<Ports>> = Mutex::new(VecDeque::new());

/// Returns its ports when it is dropped.
pub struct PortLease(pub Ports);

impl PortLease {
    pub fn take() -> PortLease {
        let mut returned = RETURNED.lock().unwrap_or_else(PoisonError::into_inner);
        let rested = if returned.len() > RESTING { returned.pop_front() } else { None };
        PortLease(rested.unwrap_or_else(|| Ports::free().expect("free ports")))
    }
}

impl Drop for PortLease {
    fn drop(&mut self) {
        RETURNED.lock().unwrap_or_else(PoisonError::into_inner).push_back(self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_never_run_out_and_those_in_use_are_not_given_away() {
        let kept = PortLease::take();
        for _ in 0..10_000 {
            assert_ne!(PortLease::take().0, kept.0);
        }
    }
}
