//! Counts the copies of a pin, and says whether they are enough. Contains only pure functions.

use crate::model::status::TrackerStatus;

/// What the copies must be enough for. This matters only for a pin on all peers, which names no number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Health has nothing to report, and no repair is due. Every working peer needs its copy.
    Protection,
    /// A waiting client is told that the content is pinned. Half of the peers suffice, so that a slow one holds up nobody.
    Acknowledgement,
    /// The pin takes the place of an earlier pin, version or upload. It must survive the loss of one peer.
    Succession,
}

/// What is known about the copy on one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyState {
    Complete,
    Incomplete,
    /// The peer has not answered, or its IPFS node does not work.
    Unknown,
}

impl CopyState {
    pub fn of(status: TrackerStatus) -> CopyState {
        match status {
            TrackerStatus::Pinned => CopyState::Complete,
            TrackerStatus::ClusterError | TrackerStatus::Undefined => CopyState::Unknown,
            TrackerStatus::PinError
            | TrackerStatus::UnpinError
            | TrackerStatus::Pinning
            | TrackerStatus::Unpinning
            | TrackerStatus::Unpinned
            | TrackerStatus::Remote
            | TrackerStatus::PinQueued
            | TrackerStatus::UnpinQueued
            | TrackerStatus::Sharded
            | TrackerStatus::UnexpectedlyUnpinned => CopyState::Incomplete,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count {
    pub complete: usize,
    pub unknown: usize,
    pub needed: usize,
}

impl Count {
    /// `copies` has one entry for each holder. `min_factor` is the pin's minimum number of copies, or not positive for a
    /// pin on all peers.
    pub fn of(min_factor: i32, purpose: Purpose, copies: impl IntoIterator<Item = CopyState>) -> Count {
        let mut count = Count { complete: 0, unknown: 0, needed: 0 };
        let mut peers: usize = 0;
        for copy in copies {
            peers += 1;
            match copy {
                CopyState::Complete => count.complete += 1,
                CopyState::Unknown => count.unknown += 1,
                CopyState::Incomplete => {}
            }
        }
        count.needed = match (usize::try_from(min_factor), purpose) {
            (Ok(minimum @ 1..), _) => minimum,
            (_, Purpose::Protection) => peers,
            (_, Purpose::Acknowledgement) => peers.div_ceil(2),
            (_, Purpose::Succession) => peers.clamp(1, 2),
        };
        count
    }

    pub fn is_enough(self) -> bool {
        self.complete >= self.needed
    }

    /// Whether there are too few copies even if the unknown ones are complete.
    pub fn is_short(self) -> bool {
        self.complete + self.unknown < self.needed
    }
}

/// The minimum number of copies of a pin, or -1 for a pin on all peers.
pub fn min_factor(pin: &pinfold_proto::types::Pin) -> i32 {
    pin.options.as_ref().map_or(-1, |options| options.replication_factor_min)
}

#[cfg(test)]
mod tests {
    use super::CopyState::{Complete, Incomplete, Unknown};
    use super::*;

    #[test]
    fn only_a_pin_on_all_peers_needs_different_numbers() {
        let needed = |min_factor, peers| {
            [Purpose::Protection, Purpose::Acknowledgement, Purpose::Succession]
                .map(|purpose| Count::of(min_factor, purpose, vec![Incomplete; peers]).needed)
        };
        assert_eq!([needed(3, 7), needed(-1, 7), needed(-1, 1)], [[3; 3], [7, 4, 2], [1; 3]]);
    }

    #[test]
    fn an_unknown_copy_is_neither_enough_nor_missing() {
        let judge = |second| {
            let count = Count::of(2, Purpose::Protection, [Complete, second]);
            (count.is_enough(), count.is_short())
        };
        assert_eq!([Complete, Unknown, Incomplete].map(judge), [(true, false), (false, false), (false, true)]);
    }
}
