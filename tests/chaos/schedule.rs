//! Chooses random combinations of faults. The same seed always leads to the same faults in the same order.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::fault::{Fault, TargetRole};
use crate::network::Direction;
use crate::trace::Effect;

/// All faults that can be drawn.
pub const FAULTS: [Fault; 14] = [
    Fault::Kill(TargetRole::Leader),
    Fault::Kill(TargetRole::Follower),
    Fault::KillTwoPeers,
    Fault::Pause(TargetRole::Leader),
    Fault::Pause(TargetRole::Follower),
    Fault::Isolate(TargetRole::Leader, Direction::Both),
    Fault::Isolate(TargetRole::Leader, Direction::In),
    Fault::Isolate(TargetRole::Leader, Direction::Out),
    Fault::Isolate(TargetRole::Follower, Direction::Both),
    Fault::CutPair(TargetRole::Leader),
    Fault::CutPair(TargetRole::Follower),
    Fault::DiskError(TargetRole::Leader, "fdatasync", Effect::Fail("EIO")),
    Fault::DiskError(TargetRole::Follower, "pwrite64", Effect::Fail("ENOSPC")),
    Fault::DiskError(TargetRole::Leader, "pwrite64", Effect::Fail("EIO")),
];

const SHORTEST_MS: u64 = 1_000;
const LONGEST_MS: u64 = 6_000;

/// Faults that overlap. Each has the time until the next fault is injected, or until the faults end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    pub faults: Vec<(Fault, Duration)>,
    /// Whether the fault that was injected first is also the first to end. Otherwise, the last one ends first.
    pub first_in_first_out: bool,
}

pub fn rounds(seed: u64, count: usize, possible: impl Fn(&Fault) -> bool) -> Vec<Round> {
    let faults: Vec<Fault> = FAULTS.into_iter().filter(|fault| possible(fault)).collect();
    let mut random = StdRng::seed_from_u64(seed);
    (0..count)
        .map(|_| {
            let overlapping = random.random_range(1..=2);
            let mut chosen: Vec<Fault> = faults.sample(&mut random, overlapping).copied().collect();
            // Do not combine a disk error with other faults. It takes effect only during a write, and with another
            // fault, the cluster may have no majority and accept no writes.
            if let Some(error) = chosen.iter().copied().find(|fault| matches!(fault, Fault::DiskError(..))) {
                chosen = vec![error];
            }
            let faults = chosen
                .into_iter()
                .map(|fault| (fault, Duration::from_millis(random.random_range(SHORTEST_MS..LONGEST_MS))))
                .collect();
            Round { faults, first_in_first_out: random.random() }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_draws_the_same_possible_faults() {
        let all = |seed| rounds(seed, 20, |_| true);
        assert_eq!(all(7), all(7));
        assert_ne!(all(7), all(8));
        let kills = rounds(7, 20, |fault| matches!(fault, Fault::Kill(_)));
        assert!(kills.iter().flat_map(|round| &round.faults).all(|(fault, _)| matches!(fault, Fault::Kill(_))));
    }
}
