//! The size and duration of a run.

use std::time::Duration;

use crate::ledger::BATCH_PINS;

/// Time after which a pin is removed. From then on, as many pins are removed as created, so the pinset stops growing.
/// This must be longer than the timeout of a request, because the cluster refuses a pin that has already expired.
pub const LIFETIME: Duration = Duration::from_secs(120);

/// What the arguments ask for.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub seed: u64,
    pub duration: Duration,
    pub pins: u64,
    /// With such a peer, the cluster has neither private content nor edits.
    pub has_kubo_peer: bool,
}

impl Plan {
    /// Interval at which batches of pins are created.
    pub fn batch_interval(&self) -> Duration {
        let interval = self.duration.mul_f64(f64::from(BATCH_PINS) / self.pins as f64);
        interval.max(Duration::from_millis(1))
    }
}
