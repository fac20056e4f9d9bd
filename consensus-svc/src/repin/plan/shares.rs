//! Computes how much each peer should hold. Contains only pure functions.
//!
//! Equal fill levels are not always possible: a peer holds only one copy of a pin, and copies are spread over failure
//! domains. So the pins are thought of as many slices, which are placed by the same rule as real pins.

use std::cmp::Ordering;

use pinfold_common::model::spread::{Crowding, crowding};

/// A slice is this part of the rest, for each peer. So the slices shrink, and small ones correct the errors of large ones.
const PARTS_PER_PEER: usize = 16;
/// The size of the smallest slice, as the number of such slices in all and for each peer.
const MIN_SLICES: usize = 4000;
const SLICES_PER_PEER: usize = 100;
/// Limits the time for very large clusters.
const MAX_STEPS: usize = 10_000_000;

/// How well a peer suits a new copy. Lower is better, and `crowding` counts first.
pub struct Score {
    pub crowding: Crowding,
    /// The fill level that the peer would have with the copy.
    pub fill: f64,
}

impl Score {
    pub fn compare(&self, other: &Score) -> Ordering {
        self.crowding.cmp(&other.crowding).then(self.fill.total_cmp(&other.fill))
    }
}

pub struct PeerSpace<'a> {
    pub capacity: f64,
    /// What the peer holds in any case.
    pub fixed: f64,
    pub domains: &'a [u32],
}

/// Returns what each peer should hold besides `fixed`. `classes` contains numbers of copies, each with the total size of
/// the pins that have so many.
pub fn shares(spaces: &[PeerSpace], classes: &[(usize, f64)]) -> Vec<f64> {
    let copies: usize = classes.iter().map(|(copies, _)| (*copies).min(spaces.len())).sum();
    let affordable = MAX_STEPS / (spaces.len() * copies).max(1);
    let slices = MIN_SLICES.max(SLICES_PER_PEER * spaces.len()).min(affordable).max(1);

    let parts = (PARTS_PER_PEER * spaces.len()).clamp(1, slices);
    let mut held = vec![0.0; spaces.len()];
    let mut classes = classes.to_vec();
    // Pins with many copies have the fewest choices, so they come first.
    classes.sort_by_key(|(copies, _)| std::cmp::Reverse(*copies));
    let mut picks: Vec<usize> = Vec::new();
    for (copies, bytes) in classes {
        let min_slice = bytes / slices as f64;
        let mut rest = bytes;
        while rest > 0.0 {
            let slice = (rest / parts as f64).max(min_slice).min(rest);
            rest -= slice;
            picks.clear();
            for _ in 0..copies {
                let score = |at: usize| {
                    let PeerSpace { capacity, fixed, domains } = spaces[at];
                    let others = picks.iter().map(|pick| spaces[*pick].domains);
                    Score { crowding: crowding(domains, others), fill: (fixed + held[at] + slice) / capacity }
                };
                let free = (0..spaces.len()).filter(|at| !picks.contains(at));
                let scored = free.map(|at| (at, score(at)));
                let Some((best, _)) = scored.min_by(|(_, a), (_, b)| a.compare(b)) else { break };
                held[best] += slice;
                picks.push(best);
            }
        }
    }
    held
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounded(peers: &[(f64, [u32; 2])], classes: &[(usize, f64)]) -> Vec<f64> {
        let spaces: Vec<PeerSpace> =
            peers.iter().map(|(capacity, domains)| PeerSpace { capacity: *capacity, fixed: 0.0, domains }).collect();
        shares(&spaces, classes).into_iter().map(f64::round).collect()
    }

    #[test]
    fn shares_follow_the_capacities_as_far_as_copies_and_domains_allow() {
        let one_region = [(100.0, [0, 1]), (100.0, [0, 2]), (800.0, [0, 3])];
        assert_eq!(rounded(&one_region, &[(1, 100.0)]), [10.0, 10.0, 80.0]);
        assert_eq!(rounded(&one_region, &[(2, 100.0)]), [50.0, 50.0, 100.0]);
        let two_regions = [(100.0, [0, 1]), (300.0, [0, 2]), (100.0, [4, 3])];
        assert_eq!(rounded(&two_regions, &[(2, 80.0)]), [20.0, 60.0, 80.0]);
    }
}
