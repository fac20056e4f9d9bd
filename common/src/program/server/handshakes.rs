//! Limits the number of unfinished TLS handshakes.
//!
//! A client that connects and then stays silent must not keep others out. New connections are therefore always
//! accepted. If there are too many unfinished handshakes, the oldest one is cancelled, because a client that uses TLS
//! finishes its handshake within milliseconds.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;

use crate::address::client_network;

/// Maximum number of unfinished handshakes.
pub const MAX_HANDSHAKES: usize = 512;
/// Maximum number of unfinished handshakes of one address. IPv6 addresses count per /64 network, because one host
/// usually has such a network.
pub const MAX_HANDSHAKES_PER_ADDRESS: usize = 256;

/// The unfinished handshakes, oldest first. The caller uses a value of type `T` to cancel a handshake.
#[derive(Debug)]
pub struct Handshakes<T> {
    unfinished: VecDeque<Handshake<T>>,
    next_id: u64,
}

#[derive(Debug)]
struct Handshake<T> {
    id: u64,
    network: IpAddr,
    cancel: T,
}

impl<T> Default for Handshakes<T> {
    fn default() -> Handshakes<T> {
        Handshakes { unfinished: VecDeque::new(), next_id: 0 }
    }
}

impl<T> Handshakes<T> {
    /// Adds a handshake, and returns its ID. If an older handshake must be cancelled to make room, also returns the
    /// value that cancels the older one.
    pub fn begin(&mut self, address: IpAddr, cancel: T) -> (u64, Option<T>) {
        let network = client_network(address);
        let of_network = |network: IpAddr| move |handshake: &Handshake<T>| handshake.network == network;
        let from_here = self.unfinished.iter().filter(|handshake| handshake.network == network).count();
        let crowded = if from_here >= MAX_HANDSHAKES_PER_ADDRESS {
            Some(network)
        } else if self.unfinished.len() >= MAX_HANDSHAKES {
            self.busiest()
        } else {
            None
        };
        let oldest = crowded.and_then(|network| self.unfinished.iter().position(of_network(network)));
        let cancelled = oldest.and_then(|oldest| self.unfinished.remove(oldest)).map(|handshake| handshake.cancel);
        let id = self.next_id;
        self.next_id += 1;
        self.unfinished.push_back(Handshake { id, network, cancel });
        (id, cancelled)
    }

    /// Removes a handshake that has succeeded or failed.
    pub fn end(&mut self, id: u64) {
        self.unfinished.retain(|handshake| handshake.id != id);
    }

    /// Returns the network with the most unfinished handshakes.
    fn busiest(&self) -> Option<IpAddr> {
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for handshake in &self.unfinished {
            *counts.entry(handshake.network).or_default() += 1;
        }
        counts.into_iter().max_by_key(|(network, count)| (*count, *network)).map(|(network, _)| network)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    /// If there are too many handshakes, the newest are kept, so a client that starts TLS right away always gets
    /// through.
    #[test]
    fn silent_connections_give_way_to_new_ones() {
        let mut handshakes = Handshakes::default();
        let stranger = address("10.0.0.1");
        for number in 0..MAX_HANDSHAKES_PER_ADDRESS {
            assert_eq!(handshakes.begin(stranger, number).1, None);
        }
        assert_eq!(handshakes.begin(address("10.0.0.2"), 7).1, None, "each address has its own limit");
        assert_eq!(handshakes.begin(stranger, 8).1, Some(0));
        let (id, cancelled) = handshakes.begin(stranger, 9);
        assert_eq!(cancelled, Some(1));
        handshakes.end(id);
        assert_eq!(handshakes.begin(stranger, 10).1, None, "after a handshake has finished, another one can begin");
    }

    #[test]
    fn the_busiest_network_gives_way_when_the_total_is_reached() {
        let mut handshakes = Handshakes::default();
        let quiet = address("10.0.0.9");
        handshakes.begin(quiet, "quiet");
        for number in 1..MAX_HANDSHAKES {
            // Two networks with many addresses each.
            let text = format!("2001:db8:{}::{number:x}", number % 2);
            assert_eq!(handshakes.begin(address(&text), "busy").1, None);
        }
        for _ in 0..100 {
            assert_eq!(handshakes.begin(address("10.0.0.3"), "new").1, Some("busy"));
        }
    }
}
