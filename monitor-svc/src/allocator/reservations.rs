//! Reservations: recent allocations that are not visible in the peers' metrics yet. The caller passes in the current
//! time.
//!
//! The reservations on a peer consist of two values, which expire differently:
//!
//! * **Items** are the number of recent allocations. This number halves every minute, and a new metric does not reset
//!   it. Otherwise, the first peer to report during a burst would look unused, and would get the rest of the burst.
//! * **Bytes** are the total size of the allocated items. An item stops counting when the second metric after its
//!   allocation arrives, because the first one may have been measured before the transfer began. If the size of an item
//!   is unknown, the mean size of all pinned items is used.
//!
//! Reserved bytes affect the ranking, and whether a pin of known size fits. A peer counts as full only if its own
//! metrics say so.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use pinfold_common::PeerId;

/// Time in which the number of reserved items halves.
pub const HALF_LIFE: Duration = Duration::from_secs(60);
/// The number of reserved items is set to zero when it falls below this value.
const MIN_ITEMS: f64 = 1.0 / 1024.0;

/// The reservations on one peer.
#[derive(Clone, Copy, Debug, Default)]
struct PeerReservations {
    items: f64,
    /// Bytes reserved since the peer's last metric about its disk space.
    recent_bytes: f64,
    /// Bytes reserved between the peer's last two metrics about its disk space.
    older_bytes: f64,
}

/// Size of a peer's repository, according to its last metric.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RepoUsage {
    pub bytes: u64,
    pub items: u64,
}

/// The reservations on all peers, and the sizes of their repositories.
#[derive(Debug)]
pub struct Reservations {
    peers: HashMap<PeerId, PeerReservations>,
    usages: HashMap<PeerId, RepoUsage>,
    mean_item_bytes: f64,
    decayed_until: Instant,
}

impl Reservations {
    pub fn new(now: Instant) -> Reservations {
        Reservations { peers: HashMap::new(), usages: HashMap::new(), mean_item_bytes: 0.0, decayed_until: now }
    }

    /// Reduces the numbers of reserved items according to the time that has passed. Call this function before reading
    /// the numbers.
    pub fn decay(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.decayed_until);
        self.decayed_until = self.decayed_until.max(now);
        let factor = 0.5_f64.powf(passed.as_secs_f64() / HALF_LIFE.as_secs_f64());
        self.peers.retain(|_, reserved| {
            reserved.items *= factor;
            if reserved.items < MIN_ITEMS {
                reserved.items = 0.0;
            }
            reserved.items > 0.0 || reserved.recent_bytes + reserved.older_bytes > 0.0
        });
    }

    pub fn add(&mut self, peer: PeerId, bytes: f64) {
        let reserved = self.peers.entry(peer).or_default();
        reserved.items += 1.0;
        reserved.recent_bytes += bytes;
    }

    /// Updates the reservations on a peer when a new metric about its disk space arrives.
    pub fn update_usage(&mut self, peer: &PeerId, usage: RepoUsage) {
        if self.usages.insert(*peer, usage) != Some(usage) {
            self.update_mean();
        }
        if let Some(reserved) = self.peers.get_mut(peer) {
            reserved.older_bytes = std::mem::take(&mut reserved.recent_bytes);
        }
    }

    /// Mean size of a pinned item in bytes: the total size of all repositories, divided by the number of pinned items.
    /// Returns 0 if there is no data. The result is too large if the repositories also hold content that is not pinned.
    pub fn mean_item_bytes(&self) -> f64 {
        self.mean_item_bytes
    }

    /// Recomputes the mean size.
    fn update_mean(&mut self) {
        let holders = || self.usages.values().filter(|usage| usage.items > 0);
        let bytes: f64 = holders().map(|usage| usage.bytes as f64).sum();
        let items: f64 = holders().map(|usage| usage.items as f64).sum();
        self.mean_item_bytes = if items > 0.0 { bytes / items } else { 0.0 };
    }

    pub fn items(&self, peer: &PeerId) -> f64 {
        self.peers.get(peer).map_or(0.0, |reserved| reserved.items)
    }

    pub fn bytes(&self, peer: &PeerId) -> f64 {
        self.peers.get(peer).map_or(0.0, |reserved| reserved.recent_bytes + reserved.older_bytes)
    }

    pub fn retain(&mut self, is_member: impl Fn(&PeerId) -> bool) {
        self.peers.retain(|peer, _| is_member(peer));
        let known = self.usages.len();
        self.usages.retain(|peer, _| is_member(peer));
        if self.usages.len() < known {
            self.update_mean();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_decay_and_bytes_end_with_the_second_metric() {
        let now = Instant::now();
        let (mut reservations, a, b) = (Reservations::new(now), PeerId::random(), PeerId::random());
        for _ in 0..4 {
            reservations.add(a, 100.0);
        }
        reservations.add(b, 100.0);
        reservations.update_usage(&a, RepoUsage::default());
        assert_eq!((reservations.items(&a), reservations.bytes(&a)), (4.0, 400.0));
        reservations.add(a, 7.0);
        reservations.update_usage(&a, RepoUsage::default());
        assert_eq!(reservations.bytes(&a), 7.0);
        reservations.update_usage(&a, RepoUsage::default());
        assert_eq!(reservations.bytes(&a), 0.0);
        reservations.decay(now + HALF_LIFE);
        assert_eq!((reservations.items(&a), reservations.items(&b)), (2.5, 0.5));
        reservations.update_usage(&b, RepoUsage::default());
        reservations.update_usage(&b, RepoUsage::default());
        reservations.decay(now + HALF_LIFE * 30);
        assert!(reservations.peers.is_empty());
    }

    /// The mean size must not include former members, or peers without items.
    #[test]
    fn the_mean_size_covers_the_items_of_all_members() {
        let (mut reservations, a, b) = (Reservations::new(Instant::now()), PeerId::random(), PeerId::random());
        assert_eq!(reservations.mean_item_bytes(), 0.0);
        reservations.update_usage(&a, RepoUsage { bytes: 5000, items: 0 });
        assert_eq!(reservations.mean_item_bytes(), 0.0);
        reservations.update_usage(&a, RepoUsage { bytes: 8000, items: 8 });
        assert_eq!(reservations.mean_item_bytes(), 1000.0);
        reservations.update_usage(&b, RepoUsage { bytes: 1000, items: 1 });
        reservations.update_usage(&b, RepoUsage { bytes: 10_000, items: 2 });
        assert_eq!(reservations.mean_item_bytes(), 1800.0);
        reservations.retain(|peer| *peer == b);
        assert_eq!(reservations.mean_item_bytes(), 5000.0);
    }
}
