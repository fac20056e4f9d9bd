//! The servers that have answered, with which look-ups begin. They are saved, so that the node finds the network even
//! if its bootstrap nodes are gone.

use std::collections::BTreeMap;
use std::net::IpAddr;

use multiaddr::{Multiaddr, Protocol};
use pinfold_base::PeerId;
use pinfold_base::address::is_public;

use super::CLOSEST;
use super::position::{Position, common_bits, position_of};
use crate::swarm::{Contact, ip_of};

/// Maximum number of servers in one public range of addresses, so that one operator cannot fill the table.
const MAX_PER_RANGE: usize = 3;

/// Number of servers with which a look-up begins.
const SEEDS: usize = 3 * CLOSEST;

pub struct Table {
    own: Position,
    servers: BTreeMap<Position, Contact>,
    has_changed: bool,
}

impl Table {
    pub fn new(own: &PeerId) -> Table {
        Table { own: position_of(own), servers: BTreeMap::new(), has_changed: false }
    }

    pub fn size(&self) -> usize {
        self.servers.len()
    }

    /// Servers that have been known for longer keep their places. `server` has the one address that has worked.
    pub fn add(&mut self, server: Contact) {
        let at = position_of(&server.peer);
        let range = range_of(&server);
        let others = || self.servers.iter().filter(|(other, _)| **other != at);
        let bucket = common_bits(self.own, at);
        let in_bucket = others().filter(|(other, _)| common_bits(self.own, **other) == bucket).count();
        let in_range = others().filter(|(_, other)| range.is_some() && range_of(other) == range).count();
        if in_bucket >= CLOSEST || in_range >= MAX_PER_RANGE || server.addresses.is_empty() {
            return;
        }
        let previous = self.servers.insert(at, server.clone());
        if previous != Some(server) {
            self.has_changed = true;
        }
    }

    pub fn remove(&mut self, server: &PeerId) {
        self.has_changed |= self.servers.remove(&position_of(server)).is_some();
    }

    /// Returns more than a look-up needs, because some may be gone.
    pub fn closest(&self, target: Position) -> Vec<Contact> {
        let mut servers: Vec<_> = self.servers.iter().collect();
        servers.sort_unstable_by_key(|(at, _)| *at ^ target);
        servers.into_iter().take(SEEDS).map(|(_, server)| server.clone()).collect()
    }

    /// The addresses of all servers, if they have changed since the last call.
    pub fn take_changed(&mut self) -> Option<Vec<Multiaddr>> {
        if !self.has_changed {
            return None;
        }
        self.has_changed = false;
        let address_of = |server: &Contact| Some(server.addresses.first()?.clone().with(Protocol::P2p(server.peer)));
        Some(self.servers.values().filter_map(address_of).collect())
    }
}

/// The /16 network of a public IPv4 address, or the /32 network of a public IPv6 address.
fn range_of(server: &Contact) -> Option<u32> {
    let ip = ip_of(server.addresses.first()?)?;
    if !is_public(ip) {
        return None;
    }
    match ip {
        IpAddr::V4(ip) => Some(ip.to_bits() >> 16),
        IpAddr::V6(ip) => u32::try_from(ip.to_bits() >> 96).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swarm::Trust;

    #[test]
    fn neither_one_range_of_addresses_nor_one_distance_fills_the_table() {
        let mut table = Table::new(&PeerId::random());
        let mut add = |ip: String| {
            table.add(Contact::new(
                PeerId::random(),
                [format!("/ip4/{ip}/tcp/1").parse().unwrap()],
                Trust::AlsoPrivate,
            ));
            table.size()
        };
        assert_eq!((0..100).map(|host| add(format!("11.1.{host}.1"))).max(), Some(MAX_PER_RANGE));
        let size = (0..2000).map(|_| add("10.0.0.1".to_owned())).max().unwrap();
        assert!((100..300).contains(&size), "{size}");
        assert_eq!(table.take_changed().map(|addresses| addresses.len()), Some(size));
        assert_eq!(table.take_changed(), None);
    }
}
