//! The failure domains and the disks of the peers, as a monitor has reported them. Contains only pure functions.

use std::collections::{BTreeMap, HashMap};

use pinfold_common::spread::{Crowding, crowding};
use pinfold_proto::types::{Disk, Pin, Site};

use super::{Holders, factors};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sites {
    sites: BTreeMap<Vec<u8>, Site>,
    /// The domains of each peer as numbers, which are faster to compare.
    domains: BTreeMap<Vec<u8>, Vec<u32>>,
}

impl FromIterator<Site> for Sites {
    fn from_iter<T: IntoIterator<Item = Site>>(sites: T) -> Sites {
        let sites: BTreeMap<Vec<u8>, Site> = sites.into_iter().map(|site| (site.peer_id.clone(), site)).collect();
        let mut numbers: HashMap<String, u32> = HashMap::new();
        let mut number = |name: &String| {
            let next = numbers.len() as u32;
            *numbers.entry(name.clone()).or_insert(next)
        };
        let domains =
            sites.iter().map(|(peer, site)| (peer.clone(), site.domains.iter().map(&mut number).collect())).collect();
        Sites { sites, domains }
    }
}

impl Sites {
    pub fn is_empty(&self) -> bool {
        self.sites.is_empty()
    }

    pub fn disk(&self, peer: &[u8]) -> Option<Disk> {
        self.sites.get(peer)?.disk
    }

    /// The free space of a peer. Unlimited if it is unknown.
    pub fn free_bytes(&self, peer: &[u8]) -> u64 {
        self.disk(peer).map_or(u64::MAX, |disk| disk.capacity_bytes.saturating_sub(disk.used_bytes))
    }

    pub fn takes_pins(&self, peer: &[u8]) -> bool {
        self.sites.get(peer).is_some_and(|site| site.takes_pins)
    }

    pub fn domains(&self, peer: &[u8]) -> &[u32] {
        self.domains.get(peer).map_or(&[], Vec::as_slice)
    }

    pub fn has_same_domains(&self, other: &Sites) -> bool {
        self.domains == other.domains
    }

    /// Whether it matters which peers hold a pin: some of them share a domain that others are not in.
    pub fn has_domains(&self) -> bool {
        let mut pairs = self.domains.values().enumerate().flat_map(|(at, one)| {
            self.domains.values().skip(at + 1).map(move |other| crowding(one, [other.as_slice()]))
        });
        pairs.next().is_some_and(|first| pairs.any(|other| other != first))
    }

    /// How crowded the domains of `peer` are with the copies on `holders`, apart from that on `without`.
    pub fn crowding(&self, peer: &[u8], holders: &[Vec<u8>], without: &[u8]) -> Crowding {
        let others = holders.iter().filter(|holder| *holder != without).map(|holder| self.domains(holder));
        crowding(self.domains(peer), others)
    }

    /// Whether one of the pin's copies would share fewer domains with the others on another available peer.
    pub fn is_badly_spread(&self, pin: &Pin, holders: &Holders) -> bool {
        let could_improve = |holder: &Vec<u8>| {
            let now = self.crowding(holder, &pin.allocations, holder);
            let mut free =
                holders.live().filter(|peer| !pin.allocations.contains(peer) && self.domains.contains_key(*peer));
            now != Crowding::default() && free.any(|peer| self.crowding(peer, &pin.allocations, holder) < now)
        };
        factors(pin).is_some() && pin.allocations.iter().any(could_improve)
    }
}
