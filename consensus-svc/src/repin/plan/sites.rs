//! The failure domains and the disks of the peers, as a monitor has reported them. Contains only pure functions.

use std::collections::{BTreeMap, HashMap};

use pinfold_common::model::spread::{Crowding, crowding};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::{Disk, Pin, Site};

use crate::pinset::census::is_chosen;

/// A disk counts as full when this share of it is left, but at most these bytes, unless `informer.disk.watermark` is set.
const RESERVE_PERCENT: u64 = 15;
const MAX_RESERVE_BYTES: u64 = 10 << 30;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sites {
    sites: BTreeMap<PeerBytes, Site>,
    /// The domains of each peer as numbers, which are faster to compare.
    domains: BTreeMap<PeerBytes, Vec<u32>>,
}

impl FromIterator<Site> for Sites {
    fn from_iter<T: IntoIterator<Item = Site>>(sites: T) -> Sites {
        let sites: BTreeMap<PeerBytes, Site> = sites.into_iter().map(|site| (site.peer_id().clone(), site)).collect();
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

    pub fn disk(&self, peer: &PeerBytes) -> Option<Disk> {
        self.sites.get(peer)?.disk
    }

    /// The free space of a peer. Unlimited if it is unknown.
    pub fn free_bytes(&self, peer: &PeerBytes) -> u64 {
        self.disk(peer).map_or(u64::MAX, |disk| disk.capacity_bytes.saturating_sub(disk.used_bytes))
    }

    /// The free space that a peer can use before it counts as full. Unlimited if it is unknown.
    pub fn room_bytes(&self, peer: &PeerBytes) -> u64 {
        match self.disk(peer) {
            None => u64::MAX,
            Some(disk) if disk.full => 0,
            Some(disk) => {
                let reserve = (disk.capacity_bytes / 100 * RESERVE_PERCENT).min(MAX_RESERVE_BYTES);
                self.free_bytes(peer).saturating_sub(reserve)
            }
        }
    }

    pub fn takes_pins(&self, peer: &PeerBytes) -> bool {
        self.sites.get(peer).is_some_and(|site| site.takes_pins)
    }

    pub fn domains(&self, peer: &PeerBytes) -> &[u32] {
        self.domains.get(peer).map_or(&[], Vec::as_slice)
    }

    /// Whether it matters which peers hold a pin: some of them share a domain that others are not in.
    pub fn has_domains(&self) -> bool {
        let mut pairs = self.domains.values().enumerate().flat_map(|(at, one)| {
            self.domains.values().skip(at + 1).map(move |other| crowding(one, [other.as_slice()]))
        });
        pairs.next().is_some_and(|first| pairs.any(|other| other != first))
    }

    /// How crowded the domains of `peer` are with the copies on `holders`, apart from that on `without`.
    pub fn crowding(&self, peer: &PeerBytes, holders: &[PeerBytes], without: &PeerBytes) -> Crowding {
        let others = holders.iter().filter(|holder| *holder != without).map(|holder| self.domains(holder));
        crowding(self.domains(peer), others)
    }

    /// Whether the copy on `holder` would share fewer domains with the others if it were on `peer`.
    pub fn is_better(&self, peer: &PeerBytes, holder: &PeerBytes, holders: &[PeerBytes]) -> bool {
        self.domains.contains_key(peer) && self.crowding(peer, holders, holder) < self.crowding(holder, holders, holder)
    }

    /// The holders that `peer` could replace to spread the pin better. Holders that a user has chosen stay.
    pub fn replaceable<'a>(
        &self,
        pin: &Pin,
        holders: &'a [PeerBytes],
        peer: &PeerBytes,
    ) -> impl Iterator<Item = &'a PeerBytes> {
        holders.iter().filter(move |holder| !is_chosen(pin, holder) && self.is_better(peer, holder, holders))
    }
}
