//! Counts the pins whose copies share a failure domain without need. Contains only pure functions.

use pinfold_common::model::spread::Crowding;
use pinfold_proto::ids::PeerBytes;

use super::Holders;
use super::sites::Sites;
use crate::pinset::census::{Census, Placement};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spread {
    /// Pins of which a copy would share fewer domains with the others on another available peer.
    pub badly_spread: u64,
    /// How many of them can move there now.
    pub spreadable: u64,
}

/// Copies on peers that a user has chosen do not count, and neither do pins whose content has never arrived.
pub fn count(census: &Census, sites: &Sites, holders: &Holders) -> Spread {
    let mut spread = Spread::default();
    if !sites.has_domains() {
        return spread;
    }
    for (placement, group) in census.groups().filter(|(_, group)| group.stored_pins > 0) {
        let better = better_peers(census, placement, sites, holders);
        if better.is_empty() {
            continue;
        }
        spread.badly_spread += group.stored_pins;
        let mean_bytes = group.bytes / group.stored_pins;
        if better.iter().any(|peer| sites.takes_pins(peer) && sites.room_bytes(peer) >= mean_bytes) {
            spread.spreadable += group.stored_pins;
        }
    }
    spread
}

/// The available peers that would spread these copies better.
fn better_peers<'a>(census: &Census, placement: &Placement, sites: &Sites, holders: &'a Holders) -> Vec<&'a PeerBytes> {
    let allocations = census.ids(&placement.holders);
    let chosen = census.ids(&placement.chosen);
    let is_crowded = |holder: &PeerBytes| sites.crowding(holder, &allocations, holder) != Crowding::default();
    let movable: Vec<&PeerBytes> =
        allocations.iter().filter(|holder| !chosen.contains(holder) && is_crowded(holder)).collect();
    if movable.is_empty() {
        return Vec::new();
    }
    let others = holders.live().filter(|peer| !allocations.contains(peer));
    others.filter(|peer| movable.iter().any(|holder| sites.is_better(peer, holder, &allocations))).collect()
}
