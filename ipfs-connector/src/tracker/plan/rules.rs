//! The conditions under which the next state of a pin is computed, and the back-off between its attempts.

use std::time::Duration;

use pinfold_common::backoff::Backoff;
use pinfold_proto::types::Reason;

/// Maximum back-off after a failure caused by the node, such as a full disk or a timeout. The maximum is short, so that
/// pins are retried soon after the node has recovered.
pub const MAX_NODE_BACKOFF_MS: i64 = 10 * 60_000;

/// The configuration and the current conditions that determine the next state of an item.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub now_ms: i64,
    pub priority_max_age_ms: i64,
    pub priority_max_retries: u32,
    /// Back-off after the first failure. The back-off doubles with each further failure.
    pub first_backoff_ms: i64,
    /// Maximum back-off.
    pub last_backoff_ms: i64,
    /// Number of failed attempts after which a pin waits for a manual retry; 0 for no limit.
    pub max_attempts: u32,
    /// False if the number of queued pins has reached its limit.
    pub queue_has_capacity: bool,
    /// Whether a full comparison with the pinset is running. New unpin operations stay on hold until it ends.
    pub comparing: bool,
    /// Whether that comparison is the first one with a pinset that was imported or restored.
    pub is_pinset_replaced: bool,
}

impl Rules {
    pub(super) fn is_priority(&self, created_s: i64, attempts: u32) -> bool {
        attempts <= self.priority_max_retries && self.now_ms - created_s.saturating_mul(1000) < self.priority_max_age_ms
    }

    /// Returns an exponential back-off with a maximum. `jitter`, from 0 to 1, changes the back-off by up to 25 % in
    /// either direction.
    pub(super) fn backoff_ms(&self, attempts: u32, reason: Reason, jitter: f64) -> i64 {
        let longest = if is_caused_by_node(reason) { MAX_NODE_BACKOFF_MS } else { i64::MAX };
        let limited = |ms: i64| Duration::from_millis(ms.min(longest).unsigned_abs());
        let first = limited(self.first_backoff_ms);
        let last = limited(self.last_backoff_ms);
        let pause = Backoff::new(first, last.max(first)).after(attempts.max(1));
        (pause.as_millis() as f64 * (0.75 + 0.5 * jitter.clamp(0.0, 1.0))) as i64
    }
}

/// Whether a failure was caused by the node and not by the content.
pub(super) fn is_caused_by_node(reason: Reason) -> bool {
    match reason {
        Reason::NodeDown | Reason::NodeTimeout | Reason::DiskFull => true,
        Reason::None
        | Reason::NoProviders
        | Reason::Stalled
        | Reason::QueueFull
        | Reason::Refused
        | Reason::Damaged
        | Reason::OverQuota => false,
    }
}
