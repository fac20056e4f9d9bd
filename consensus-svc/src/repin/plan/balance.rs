//! Decides which copies move for `ctl rebalance`, and to restore the spread. Contains only pure functions.
//!
//! The *load* of a peer is the size of its pins, and its *share* is the load that it should have (see [`super::shares`]).
//! Rebalancing reads the pinset in passes, and looks at each pin alone. A copy moves if that spreads the pin over more
//! failure domains, or if it brings two peers closer to their shares. The latter never spreads a pin worse.

use std::collections::BTreeMap;

use pinfold_common::model::pin::known_size;
use pinfold_common::model::spread::Crowding;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::{self, Tally};
use pinfold_proto::types::Pin;

use super::shares::{PeerSpace, Score, shares};
use super::sites::Sites;
use super::{Holders, factors, moves};
use crate::pinset::census::is_chosen;
use crate::pinset::tally::{Subject, Tallies};

/// Peers count as balanced if none is further from its share than this part of it.
const TOLERATED_SHARE: f64 = 0.02;
/// A copy may take peers past their shares only while the errors of their fill levels are this far apart.
const TOLERATED_FILL: f64 = 0.04;
/// A pin is large if it is more than this part of the smallest capacity.
const LARGE_FILL: f64 = 0.005;
/// What each pin weighs besides its content, so that tiny pins are spread too.
const PIN_BYTES: f64 = 100.0;
/// A coarse move must shift two fill levels by less than this many times their distance. At 2, they would only swap.
const MAX_COARSE_SHIFT: f64 = 1.9;

/// Which copies may move in a pass. Large pins come first, because small ones can fill the gaps that they leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Copies of badly spread pins, except on peers that a user has chosen.
    Spread,
    /// Copies of large pins that take no peer past its share.
    Large,
    /// Any copies that take no peer past its share.
    Exact,
    /// Copies that leave a smaller difference than they remove.
    Coarse,
}

impl Phase {
    pub const ALL: [Phase; 4] = [Phase::Spread, Phase::Large, Phase::Exact, Phase::Coarse];
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Load {
    capacity: f64,
    load: f64,
    share: f64,
    /// The free space, without what has been moved to the peer. `None` if it takes no pins.
    free_bytes: Option<u64>,
}

impl Load {
    fn excess(&self) -> f64 {
        self.load - self.share
    }

    fn excess_fill(&self) -> f64 {
        self.excess() / self.capacity
    }
}

/// Whether moving a copy of this weight from one peer to another serves the phase.
fn move_helps(phase: Phase, weight: f64, from: &Load, to: &Load) -> bool {
    match phase {
        Phase::Spread => true,
        Phase::Large | Phase::Exact => {
            let fits = |load: &Load, gap: f64| weight - gap <= (weight / 2.0).min(load.capacity * LARGE_FILL);
            fits(from, from.excess()) && fits(to, -to.excess()) && from.excess() - to.excess() > weight
        }
        Phase::Coarse => {
            let largest_error = from.excess_fill().max(-to.excess_fill());
            let distance = from.excess_fill() - to.excess_fill();
            let shift = weight * (1.0 / from.capacity + 1.0 / to.capacity);
            largest_error > TOLERATED_FILL / 2.0 && shift < MAX_COARSE_SHIFT * distance
        }
    }
}

/// The peers that take part in rebalancing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Loads {
    peers: BTreeMap<PeerBytes, Load>,
    /// The assumed size of a pin that has not been measured.
    mean_bytes: f64,
    large_bytes: f64,
    has_domains: bool,
}

/// The mean size of the pins. 0 if none has been measured.
pub fn mean_bytes(all: Tally) -> u64 {
    all.bytes.checked_div(all.pins.saturating_sub(all.unmeasured)).unwrap_or(0)
}

impl Loads {
    pub fn new(peers: &[PeerBytes], sites: &Sites, tallies: &Tallies) -> Loads {
        let all = tallies.of(&Subject::All);
        let mean_bytes = mean_bytes(all) as f64;
        let weigh =
            |tally: Tally| tally.bytes as f64 + tally.pins as f64 * PIN_BYTES + tally.unmeasured as f64 * mean_bytes;

        let known: Vec<f64> = peers.iter().filter_map(|peer| Some(sites.disk(peer)?.capacity_bytes as f64)).collect();
        let mean_capacity =
            if known.is_empty() { u64::MAX as f64 } else { known.iter().sum::<f64>() / known.len() as f64 };
        let capacity =
            |peer: &PeerBytes| sites.disk(peer).map_or(mean_capacity, |disk| disk.capacity_bytes as f64).max(1.0);
        let fixed = all.everywhere_bytes as f64;
        let spaces: Vec<PeerSpace> = peers
            .iter()
            .map(|peer| PeerSpace { capacity: capacity(peer), fixed, domains: sites.domains(peer) })
            .collect();
        let classes: Vec<(usize, f64)> = tallies
            .0
            .iter()
            .filter_map(|(subject, tally)| match subject {
                Subject::Copies(copies) if tally.pins > 0 => Some((*copies as usize, weigh(*tally))),
                Subject::Copies(_) | Subject::All | Subject::User(_) | Subject::Peer(_) | Subject::Private => None,
            })
            .collect();

        let loads: Vec<f64> = peers.iter().map(|peer| weigh(tallies.of(&Subject::Peer(peer.clone())))).collect();
        let shares = shares(&spaces, &classes);
        // Copies on other peers do not move.
        let scale = loads.iter().sum::<f64>() / shares.iter().sum::<f64>().max(f64::MIN_POSITIVE);
        let entry = |(at, peer): (usize, &PeerBytes)| {
            let free_bytes = sites.takes_pins(peer).then(|| sites.free_bytes(peer));
            (peer.clone(), Load { capacity: capacity(peer), load: loads[at], share: shares[at] * scale, free_bytes })
        };
        Loads {
            peers: peers.iter().enumerate().map(entry).collect(),
            mean_bytes,
            large_bytes: peers.iter().map(capacity).fold(f64::INFINITY, f64::min) * LARGE_FILL,
            has_domains: sites.has_domains(),
        }
    }

    /// Whether a pass of this phase may find something to move.
    pub fn needs(&self, phase: Phase) -> bool {
        let fills = || self.peers.values().map(Load::excess_fill);
        match phase {
            Phase::Spread => self.has_domains,
            Phase::Large | Phase::Exact => {
                self.peers.values().any(|peer| peer.excess().abs() > peer.share * TOLERATED_SHARE)
            }
            Phase::Coarse => fills().fold(0.0, f64::max) - fills().fold(0.0, f64::min) > TOLERATED_FILL,
        }
    }

    /// How many bytes the peer holds beyond its share.
    pub fn excess(&self, peer: &PeerBytes) -> Option<f64> {
        self.peers.get(peer).map(Load::excess)
    }

    /// Whether a peer that is not in `without` could get copies in this phase.
    pub fn has_target(&self, phase: Phase, without: &[PeerBytes]) -> bool {
        let is_wanting = |load: &Load| load.free_bytes.is_some() && (phase == Phase::Spread || load.excess() < 0.0);
        self.peers.iter().any(|(peer, load)| is_wanting(load) && !without.contains(peer))
    }

    /// Subtracts the space that earlier moves still need from the free space of a peer.
    pub fn reserve(&mut self, peer: &PeerBytes, bytes: u64) {
        if let Some(load) = self.peers.get_mut(peer) {
            load.free_bytes = load.free_bytes.map(|free| free.saturating_sub(bytes));
        }
    }

    /// Gives no copies to this peer.
    pub fn exclude(&mut self, peer: &PeerBytes) {
        if let Some(load) = self.peers.get_mut(peer) {
            load.free_bytes = None;
        }
    }

    /// What a pin of the mean size weighs.
    pub fn mean_weight(&self) -> f64 {
        self.mean_bytes + PIN_BYTES
    }

    fn weight(&self, pin: &Pin) -> f64 {
        pin.size_bytes as f64 + PIN_BYTES + if known_size(pin).is_none() { self.mean_bytes } else { 0.0 }
    }

    /// Returns the command that moves copies of this pin, if any should move. Call [`Loads::record`] if it is used. A
    /// pin moves only if all its holders are available, and no former holder is.
    pub fn plan(&self, pin: &Pin, phase: Phase, sites: &Sites, holders: &Holders) -> Option<storage::Move> {
        let is_moving = pin.leaving().iter().any(|peer| holders.state_of(peer).counts())
            || phase != Phase::Spread && !pin.leaving.is_empty();
        if factors(pin).is_none() || is_moving || moves::live(pin, holders) < pin.allocations.len() {
            return None;
        }
        let weight = self.weight(pin);
        if phase == Phase::Large && weight <= self.large_bytes {
            return None;
        }

        let mut sources: Vec<(&PeerBytes, &Load)> =
            pin.allocations().iter().filter_map(|peer| self.peers.get_key_value(peer)).collect();
        sources.sort_by(|(_, a), (_, b)| b.excess_fill().total_cmp(&a.excess_fill()));
        let mut allocations = pin.allocations().to_vec();
        for (source, from) in sources {
            let crowded = sites.crowding(source, &allocations, source);
            let may_give = match phase {
                Phase::Spread => crowded != Crowding::default() && !is_chosen(pin, source),
                Phase::Large | Phase::Exact => from.excess() >= weight / 2.0,
                Phase::Coarse => true,
            };
            if !may_give {
                continue;
            }

            let candidates = self.peers.iter().filter(|(peer, to)| {
                to.free_bytes.is_some_and(|free| free >= pin.size_bytes)
                    && move_helps(phase, weight, from, to)
                    && !allocations.contains(peer)
                    && !pin.allocations().contains(peer)
            });
            let scored = candidates.map(|(peer, to)| {
                let crowding = sites.crowding(peer, &allocations, source);
                (peer, Score { crowding, fill: (to.excess() + weight) / to.capacity })
            });
            let Some((target, score)) = scored.min_by(|(_, a), (_, b)| a.compare(b)) else { continue };
            let is_spread_acceptable =
                if phase == Phase::Spread { score.crowding < crowded } else { score.crowding <= crowded };
            if is_spread_acceptable {
                allocations.retain(|peer| peer != source);
                allocations.push(target.clone());
            }
        }
        moves::to(pin, allocations, holders)
    }

    /// Updates the loads after a move.
    pub fn record(&mut self, pin: &Pin, change: &storage::Move) {
        let weight = self.weight(pin);
        for (peer, load) in &mut self.peers {
            match (pin.allocations().contains(peer), change.allocations().contains(peer)) {
                (true, false) => load.load -= weight,
                (false, true) => {
                    load.load += weight;
                    load.free_bytes = load.free_bytes.map(|free| free.saturating_sub(pin.size_bytes));
                }
                (true, true) | (false, false) => {}
            }
        }
    }

    /// Plans the moves for all these pins. Returns them with the positions of their pins.
    pub fn plan_all(&mut self, pins: &[Pin], sites: &Sites, holders: &Holders) -> BTreeMap<usize, storage::Move> {
        let mut planned = BTreeMap::new();
        for phase in Phase::ALL {
            if !self.needs(phase) {
                continue;
            }
            for (at, pin) in pins.iter().enumerate() {
                if !planned.contains_key(&at)
                    && let Some(change) = self.plan(pin, phase, sites, holders)
                {
                    self.record(pin, &change);
                    planned.insert(at, change);
                }
            }
        }
        planned
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use pinfold_proto::types::{Disk, Peer, PinOptions, Site, peer};

    use super::*;
    use crate::pinset::PeerTable;
    use crate::pinset::tally::Sign;

    /// Pins of 1,000 bytes with one copy: `counts[n]` of them on peer `n`.
    fn pins(counts: &[usize]) -> Vec<Pin> {
        let options = PinOptions { replication_factor_min: 1, replication_factor_max: 1, ..PinOptions::default() };
        let pin = Pin { size_bytes: 1000, measured: true, options: Some(options), ..Pin::default() };
        (0..)
            .zip(counts)
            .flat_map(|(peer, count)| vec![Pin { allocations: vec![vec![peer]], ..pin.clone() }; *count])
            .collect()
    }

    /// Returns the number of planned moves. Each disk has a capacity and a number of used bytes.
    fn moves(pins: &[Pin], disks: &[(u64, u64)]) -> usize {
        let peers: Vec<Vec<u8>> = (0..disks.len() as u8).map(|peer| vec![peer]).collect();
        let row = |(node_id, id): (u64, &Vec<u8>)| {
            (node_id, Peer { node_id, peer_id: id.clone(), state: peer::State::Healthy.into(), ..Peer::default() })
        };
        let table = PeerTable { rows: (1..).zip(&peers).map(row).collect(), ..PeerTable::default() };
        let site = |(id, &(capacity_bytes, used_bytes)): (&Vec<u8>, &(u64, u64))| Site {
            peer_id: id.clone(),
            disk: Some(Disk { capacity_bytes, used_bytes, ..Disk::default() }),
            takes_pins: true,
            ..Site::default()
        };
        let (sites, mut tallies): (Sites, _) = (peers.iter().zip(disks).map(site).collect(), Tallies::default());
        pins.iter().for_each(|pin| tallies.count(Sign::Add, pin, &[]));
        Loads::new(PeerBytes::of_list(&peers), &sites, &tallies)
            .plan_all(pins, &sites, &Holders::new(&table, &BTreeSet::new()))
            .len()
    }

    const EMPTY: (u64, u64) = (10_000_000, 0);

    #[test]
    fn small_differences_are_not_balanced() {
        assert_eq!(moves(&pins(&[1, 0]), &[EMPTY; 2]), 0);
        assert_eq!(moves(&pins(&[505, 495]), &[EMPTY; 2]), 0);
    }

    #[test]
    fn the_fewest_possible_moves_lead_to_shares_that_follow_the_capacities() {
        assert_eq!(moves(&pins(&[60, 30, 0]), &[EMPTY; 3]), 30);
        assert_eq!(moves(&pins(&[100, 0]), &[EMPTY, (30_000_000, 0)]), 75);
    }

    #[test]
    fn a_peer_gets_no_more_than_it_has_room_for() {
        assert_eq!(moves(&pins(&[100, 0]), &[EMPTY, (10_000_000, 9_996_500)]), 3);
    }

    #[test]
    fn a_pin_with_an_unfinished_move_stays() {
        let mut pins = pins(&[10, 0, 0]);
        pins.iter_mut().for_each(|pin| pin.leaving = vec![vec![2]]);
        assert_eq!(moves(&pins, &[EMPTY; 3]), 0);
    }
}
