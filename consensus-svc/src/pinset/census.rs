//! Sums of the pins for each set of holders. Questions about all pins, such as what a failure would cost, then take one
//! step for each set instead of one for each pin. Contains only pure functions.
//!
//! The census is only in memory. After a start, the pins are counted in CID order, while changes go on.

use std::collections::HashMap;

use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types::Pin;

/// Number of CIDs that a group remembers as examples.
const MAX_EXAMPLES: usize = 3;

/// A peer, as its position in [`Census::peers`].
pub type PeerNumber = u32;

/// What the pins of a group have in common. The lists are sorted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Placement {
    /// Minimum number of copies. 0: the pin is on all peers, and has no allocations.
    pub min_copies: u32,
    pub holders: Box<[PeerNumber]>,
    /// The holders that a user has named.
    pub chosen: Box<[PeerNumber]>,
    /// See `Pin.leaving`.
    pub former_holders: Box<[PeerNumber]>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    pub pins: u64,
    /// How many of them the cluster has ever had completely.
    pub stored_pins: u64,
    pub bytes: u64,
    /// Some of the CIDs. May be empty after pins have left the group.
    pub examples: Vec<CidBytes>,
}

#[derive(Clone, Debug)]
pub struct Census {
    peers: Vec<PeerBytes>,
    numbers: HashMap<PeerBytes, PeerNumber>,
    groups: HashMap<Placement, Group>,
    /// The pins after this CID have not been counted yet. `None`: all have been counted.
    uncounted_after: Option<CidBytes>,
    /// Log index of the last change that the sums contain.
    pub index: u64,
}

/// Whether a user has named this peer as a holder of the pin.
pub fn is_chosen(pin: &Pin, peer: &PeerBytes) -> bool {
    pin.owner_options.iter().any(|request| request.chosen_peers().contains(peer))
}

impl Census {
    /// A census that has not counted any pin of the state at `index` yet.
    pub fn begin(index: u64) -> Census {
        Census {
            peers: Vec::new(),
            numbers: HashMap::new(),
            groups: HashMap::new(),
            uncounted_after: Some(CidBytes::default()),
            index,
        }
    }

    /// Where counting continues, or `None` if the census is complete.
    pub fn uncounted_after(&self) -> Option<&CidBytes> {
        self.uncounted_after.as_ref()
    }

    /// Counts the pins that follow [`Census::uncounted_after`]. `next` is the last of their CIDs, or `None` at the end.
    pub fn count<'a>(&mut self, pins: impl IntoIterator<Item = &'a Pin>, next: Option<CidBytes>) {
        for pin in pins {
            self.add(pin);
        }
        self.uncounted_after = next;
    }

    /// Records that a pin was added, changed or removed.
    pub fn change(&mut self, before: Option<&Pin>, after: Option<&Pin>) {
        let Some(pin) = before.or(after) else { return };
        if self.uncounted_after.as_ref().is_some_and(|counted| pin.cid() > counted) {
            return;
        }
        if let Some(pin) = before {
            self.subtract(pin);
        }
        if let Some(pin) = after {
            self.add(pin);
        }
    }

    /// The IDs of all peers that pins have named, including former members.
    pub fn peers(&self) -> &[PeerBytes] {
        &self.peers
    }

    pub fn groups(&self) -> impl Iterator<Item = (&Placement, &Group)> {
        self.groups.iter()
    }

    pub fn ids(&self, numbers: &[PeerNumber]) -> Vec<PeerBytes> {
        numbers.iter().map(|number| self.peers[*number as usize].clone()).collect()
    }

    fn add(&mut self, pin: &Pin) {
        let placement = self.placement(pin);
        let group = self.groups.entry(placement).or_default();
        group.pins += 1;
        group.stored_pins += u64::from(pin.stored);
        group.bytes = group.bytes.saturating_add(pin.size_bytes);
        if group.examples.len() < MAX_EXAMPLES {
            group.examples.push(pin.cid().clone());
        }
    }

    fn subtract(&mut self, pin: &Pin) {
        let placement = self.placement(pin);
        let Some(group) = self.groups.get_mut(&placement) else { return };
        group.pins -= 1;
        group.stored_pins = group.stored_pins.saturating_sub(u64::from(pin.stored));
        group.bytes = group.bytes.saturating_sub(pin.size_bytes);
        group.examples.retain(|cid| *cid != pin.cid);
        if group.pins == 0 {
            self.groups.remove(&placement);
        }
    }

    fn placement(&mut self, pin: &Pin) -> Placement {
        let min_copies = pin.options.as_ref().map_or(0, |options| options.replication_factor_min);
        Placement {
            min_copies: u32::try_from(min_copies).unwrap_or(0),
            holders: self.sorted_numbers(pin.allocations().iter()),
            chosen: self.sorted_numbers(pin.allocations().iter().filter(|peer| is_chosen(pin, peer))),
            former_holders: self.sorted_numbers(pin.leaving().iter()),
        }
    }

    fn sorted_numbers<'a>(&mut self, peers: impl Iterator<Item = &'a PeerBytes>) -> Box<[PeerNumber]> {
        let mut numbers: Box<[PeerNumber]> = peers.map(|peer| self.number(peer)).collect();
        numbers.sort_unstable();
        numbers
    }

    fn number(&mut self, peer: &PeerBytes) -> PeerNumber {
        if let Some(number) = self.numbers.get(peer) {
            return *number;
        }
        let number = self.peers.len() as PeerNumber;
        self.peers.push(peer.clone());
        self.numbers.insert(peer.clone(), number);
        number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pin(cid: u8, holders: &[u8]) -> Pin {
        let allocations = holders.iter().map(|peer| vec![*peer]).collect();
        Pin { cid: vec![cid], allocations, size_bytes: 10, ..Pin::default() }
    }

    /// The holders of each group, with its pins and bytes.
    fn sums(census: &Census) -> Vec<(Vec<u8>, u64, u64)> {
        let sum = |(placement, group): (&Placement, &Group)| {
            let mut holders = PeerBytes::into_list(census.ids(&placement.holders)).concat();
            holders.sort_unstable();
            (holders, group.pins, group.bytes)
        };
        let mut sums: Vec<_> = census.groups().map(sum).collect();
        sums.sort();
        sums
    }

    #[test]
    fn each_pin_is_counted_once_although_pins_change_during_the_count() {
        let mut census = Census::begin(0);
        census.count(&[pin(1, &[1, 2]), pin(2, &[2, 1])], Some(vec![2].into()));
        census.change(Some(&pin(2, &[2, 1])), Some(&pin(2, &[2, 3])));
        census.change(None, Some(&pin(3, &[1, 2])));
        census.change(Some(&pin(4, &[1, 2])), None);
        assert_eq!(census.uncounted_after(), Some(&vec![2].into()));

        census.count(&[pin(3, &[1, 2])], None);
        assert_eq!(sums(&census), [(vec![1, 2], 2, 20), (vec![2, 3], 1, 10)]);
        census.change(Some(&pin(2, &[2, 3])), None);
        assert_eq!(sums(&census), [(vec![1, 2], 2, 20)], "empty groups take no memory");
    }
}
