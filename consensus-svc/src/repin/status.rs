//! The status of re-pinning for operators: its phase, its counts, and the pins that cannot get enough copies. The
//! status is only in the leader's memory, so a new leader starts with an empty one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types::repin_status_reply::Phase;

use super::plan::gate::Gate;

/// Maximum length of the list of pins that cannot get enough copies. Further pins are only counted.
const MAX_LISTED: usize = 10_000;

/// Maximum number of missing peers to name in a message.
const MAX_NAMED: usize = 3;

/// Time for which a peer that could not complete a copy gets none merely to spread a pin.
const STUCK_MEMORY: Duration = Duration::from_secs(3600);

/// Why a pin has too few copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unsatisfied {
    pub live: usize,
    pub needed: usize,
    pub candidates: usize,
    pub reason: String,
}

/// Pins that cannot get enough copies, by CID, as found by one scan.
#[derive(Clone, Debug, Default)]
pub(super) struct UnsatisfiedPins {
    pub listed: BTreeMap<CidBytes, Unsatisfied>,
    pub total: u64,
}

impl UnsatisfiedPins {
    pub fn add(&mut self, cid: CidBytes, why: Unsatisfied) {
        self.total += 1;
        if self.listed.len() < MAX_LISTED {
            self.listed.insert(cid, why);
        }
    }
}

/// Pins that were moved to a peer, and whose content it has not confirmed yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Incoming {
    pub pins: u64,
    pub bytes: u64,
}

impl Incoming {
    pub fn add(&mut self, pins: u64, bytes: u64) {
        self.pins += pins;
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

/// The status of re-pinning on the leader.
#[derive(Debug, Default)]
pub(super) struct Status {
    pub gate: Option<Gate>,
    pub is_moving: bool,
    pub under_replicated: u64,
    pub lost: u64,
    pub unsatisfied: UnsatisfiedPins,
    /// For each new holder, the pins whose content it had not confirmed in the last round of the settling
    /// loop.
    pub unconfirmed: BTreeMap<PeerBytes, Incoming>,
    /// For each new holder, the pins that were moved to it since that round began.
    pub unconfirmed_since: BTreeMap<PeerBytes, Incoming>,
    /// Number of pins whose former holders may still have copies. The real number can be lower.
    pub leaving: u64,
    /// Number of pins moved since the settling loop began its current round.
    moved_since: u64,
    pub moved: u64,
    /// Number of pins whose former holders were allowed to delete their copies.
    pub settled: u64,
    /// Number of pins whose moves were ended because no peer has the content.
    pub missing: u64,
    /// Number of pins that `ctl rebalance` has moved, and number of pins that it still has to move.
    pub rebalanced: u64,
    pub left_to_balance: u64,
    pub rebalanced_bytes: u64,
    /// When each peer was last replaced as a holder, because it could not complete a copy.
    pub stuck_at: BTreeMap<PeerBytes, Instant>,
}

impl Status {
    pub fn phase(&self) -> (Phase, String) {
        match &self.gate {
            None => (Phase::Unspecified, String::new()),
            Some(Gate::Disabled) => {
                (Phase::Disabled, "the leader has cluster.disable_repinning or cluster.follower_mode set".to_owned())
            }
            Some(Gate::Paused) => {
                (Phase::Paused, "an operator has paused re-pinning; to continue: ctl repin resume".to_owned())
            }
            Some(Gate::Stopped(why)) => {
                (Phase::Stopped, format!("{why}; re-pinning continues when they return, or with ctl repin resume"))
            }
            Some(Gate::Incomplete(missing)) => {
                let more = match missing.len() {
                    0..=MAX_NAMED => String::new(),
                    count => format!(" and {} more", count - MAX_NAMED),
                };
                let named = missing.iter().take(MAX_NAMED).map(String::as_str).collect::<Vec<_>>().join(", ");
                let what = "peers of the migrated cluster that have not joined yet";
                (Phase::Waiting, format!("{what}: {named}{more}; to continue without them: ctl repin resume"))
            }
            Some(Gate::Waiting(count)) => (Phase::Waiting, format!("more peers may have failed: {count}")),
            Some(Gate::Replacing) => (Phase::Waiting, "a peer is taking the place of another one".to_owned()),
            Some(Gate::Open) if self.is_moving => (Phase::Moving, String::new()),
            Some(Gate::Open) => (Phase::Idle, String::new()),
        }
    }

    pub fn incoming(&self) -> BTreeMap<PeerBytes, Incoming> {
        let mut all = self.unconfirmed.clone();
        for (peer, more) in &self.unconfirmed_since {
            all.entry(peer.clone()).or_default().add(more.pins, more.bytes);
        }
        all
    }

    /// Returns the peers that have reached one of these limits. They get no further pins until they have confirmed some.
    pub fn saturated(&self, most: Incoming) -> Vec<PeerBytes> {
        let is_saturated =
            |(_, incoming): &(PeerBytes, Incoming)| incoming.pins >= most.pins || incoming.bytes >= most.bytes;
        self.incoming().into_iter().filter(is_saturated).map(|(peer, _)| peer).collect()
    }

    pub fn recently_stuck(&mut self, now: Instant) -> Vec<PeerBytes> {
        self.stuck_at.retain(|_, at| now.saturating_duration_since(*at) < STUCK_MEMORY);
        self.stuck_at.keys().cloned().collect()
    }

    /// Records that the settling loop has begun a round. Pins that are moved from now on may not be part of this round.
    pub fn begin_round(&mut self) {
        self.unconfirmed_since.clear();
        self.moved_since = 0;
    }

    /// Stores the numbers that the settling loop has counted in one round.
    pub fn end_round(&mut self, unconfirmed: BTreeMap<PeerBytes, Incoming>, leaving: u64) {
        self.unconfirmed = unconfirmed;
        self.leaving = leaving + self.moved_since;
        self.report();
    }

    /// Records that a number of pins was moved, and the new copies with their sizes.
    pub fn moved_to(&mut self, items: usize, copies: Vec<(PeerBytes, u64)>) {
        self.leaving += items as u64;
        self.moved_since += items as u64;
        for (peer, bytes) in copies {
            self.unconfirmed_since.entry(peer).or_default().add(1, bytes);
        }
    }

    /// Updates the metrics.
    pub fn report(&self) {
        metrics::gauge!("pinfold_consensus_repin_unconfirmed").set(self.leaving as f64);
        metrics::gauge!("pinfold_consensus_repin_unsatisfied").set(self.unsatisfied.total as f64);
        let stopped = matches!(self.gate, Some(Gate::Stopped(_)));
        metrics::gauge!("pinfold_consensus_repin_stopped").set(f64::from(u8::from(stopped)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If pins that are moved during a round were not counted, `leaving` could be zero while former holders still have
    /// copies.
    #[test]
    fn items_moved_during_a_round_are_counted() {
        let mut status = Status::default();
        let holder = b"peer".to_vec();
        status.moved_to(2, vec![(holder.clone().into(), 1)]);
        assert_eq!(status.leaving, 2, "before any round");
        status.begin_round();
        status.moved_to(3, vec![(holder.clone().into(), 1)]);
        status.end_round(BTreeMap::new(), 2);
        assert_eq!(status.leaving, 5);
        status.begin_round();
        status.end_round(BTreeMap::new(), 0);
        assert_eq!(status.leaving, 0);
    }
}
