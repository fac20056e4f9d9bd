//! The addresses at which this node can be reached.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use multiaddr::{Multiaddr, Protocol};
use parking_lot::Mutex;
use pinfold_base::address::is_public;
use tokio::time::Instant;

use super::address::tcp_address;
use super::outside::Outside;
use super::{Connection, Trust, ip_of};

/// Time after which the addresses of the network interfaces are read again.
const INTERFACES_TTL: Duration = Duration::from_secs(30);

pub struct Addresses {
    /// The open ports.
    pub listening: Vec<SocketAddr>,
    /// Why a port is not open.
    pub problem: Option<String>,
    pub(super) configured: Vec<Multiaddr>,
    interfaces: Mutex<Option<(Instant, Vec<Multiaddr>)>>,
    pub(crate) outside: Mutex<Outside>,
    /// The address from which this node seems to come. Nobody has checked that it leads back.
    guessed: Mutex<Option<IpAddr>>,
    /// The port that the router forwards on request.
    mapped_port: Mutex<Option<u16>>,
    relayed: Mutex<Vec<Multiaddr>>,
    /// The HTTPS addresses of the gateway, or the reason why there are none.
    web: Mutex<Result<Vec<Multiaddr>, String>>,
}

impl Addresses {
    pub(super) fn new(listening: Vec<SocketAddr>, problem: Option<String>, configured: Vec<Multiaddr>) -> Addresses {
        Addresses {
            listening,
            problem,
            configured,
            interfaces: Mutex::default(),
            outside: Mutex::default(),
            guessed: Mutex::default(),
            mapped_port: Mutex::default(),
            relayed: Mutex::default(),
            web: Mutex::new(Ok(Vec::new())),
        }
    }

    /// The addresses of the node's own port, the public ones first.
    fn direct(&self) -> Vec<Multiaddr> {
        if !self.configured.is_empty() {
            return self.configured.clone();
        }
        let mut all = self.of_interfaces();
        for socket in self.outside.lock().sockets() {
            let address = tcp_address(socket.ip(), socket.port());
            if !all.contains(&address) {
                all.push(address);
            }
        }
        all.sort_by_key(scope);
        all
    }

    /// All addresses for libp2p, the public ones first.
    pub fn all(&self) -> Vec<Multiaddr> {
        let mut all = [self.direct(), self.relayed()].concat();
        all.sort_by_key(scope);
        all
    }

    /// The public addresses of the node's own port.
    pub fn public(&self) -> Vec<Multiaddr> {
        self.direct().into_iter().filter(|address| scope(address) == Scope::Internet).collect()
    }

    /// The addresses through relays at which the node has a reservation.
    pub fn relayed(&self) -> Vec<Multiaddr> {
        self.relayed.lock().clone()
    }

    pub(crate) fn set_relayed(&self, addresses: Vec<Multiaddr>) {
        *self.relayed.lock() = addresses;
    }

    /// The announced HTTPS addresses of the node's gateway.
    pub fn web(&self) -> Vec<Multiaddr> {
        self.web.lock().clone().unwrap_or_default()
    }

    pub fn web_problem(&self) -> Option<String> {
        self.web.lock().clone().err()
    }

    pub fn set_web(&self, addresses: Result<Vec<Multiaddr>, String>) {
        *self.web.lock() = addresses;
    }

    pub fn mapped_port(&self) -> Option<u16> {
        *self.mapped_port.lock()
    }

    pub(crate) fn set_mapped_port(&self, port: Option<u16>) {
        *self.mapped_port.lock() = port;
    }

    pub(super) fn guess(&self, ip: IpAddr) {
        *self.guessed.lock() = Some(ip);
    }

    /// The port at which strangers are expected. A NAT may forward a configured one to another port.
    pub fn outside_port(&self) -> Option<u16> {
        for address in self.configured.iter().filter(|address| scope(address) == Scope::Internet) {
            for part in address {
                if let Protocol::Tcp(port) = part {
                    return Some(port);
                }
            }
        }
        self.mapped_port().or(self.listening.first().map(SocketAddr::port))
    }

    /// Whether connections from other machines can arrive, directly or through a proxy at a configured address.
    pub fn has_outside_port(&self) -> bool {
        !self.configured.is_empty() || self.listening.iter().any(|socket| !socket.ip().is_loopback())
    }

    /// Everything that strangers are told.
    pub fn announced(&self) -> Vec<Multiaddr> {
        self.up_to(Scope::Internet)
    }

    fn up_to(&self, farthest: Scope) -> Vec<Multiaddr> {
        let mut addresses = [self.web(), self.all()].concat();
        addresses.retain(|address| scope(address) <= farthest);
        addresses
    }

    /// The addresses that are of use to the node at the other end of a connection.
    pub fn seen_from(&self, connection: &Connection) -> Vec<Multiaddr> {
        let mut addresses = self.up_to(scope(&connection.address));
        // A node behind a relay tries this address before it punches a hole, which costs seconds if the port is closed.
        if connection.is_relayed()
            && self.has_outside_port()
            && !self.is_cut_off()
            && let Some((ip, port)) = self.guessed.lock().zip(self.outside_port())
        {
            addresses.push(tcp_address(ip, port));
        }
        addresses
    }

    /// Whether the node's own port can be reached from the internet, by the latest evidence. `None` if there is none.
    pub fn is_reachable(&self) -> Option<bool> {
        self.outside.lock().is_reachable()
    }

    /// Whether the last check of the port has succeeded, over IPv4 and over IPv6. One failure does not make a node unreachable.
    pub fn confirmed(&self) -> [bool; 2] {
        self.outside.lock().confirmed()
    }

    /// Whether the only evidence is that the node has reached itself.
    pub fn is_only_self_checked(&self) -> bool {
        self.outside.lock().is_only_self_checked()
    }

    /// Whether it is certain that strangers cannot connect to the node's own port.
    pub fn is_cut_off(&self) -> bool {
        self.listening.is_empty() || self.is_reachable() == Some(false)
    }

    /// Whether a router or relays would let more strangers connect.
    pub(crate) fn needs_help(&self) -> bool {
        self.is_cut_off() || self.outside.lock().is_cut_off_over_ipv4()
    }

    fn of_interfaces(&self) -> Vec<Multiaddr> {
        let mut cached = self.interfaces.lock();
        cached.take_if(|(at, _)| at.elapsed() > INTERFACES_TTL);
        let (_, addresses) = cached.get_or_insert_with(|| {
            let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
            let addresses = self.listening.iter().flat_map(|socket| addresses_of_socket(*socket, &interfaces));
            (Instant::now(), addresses.collect())
        });
        addresses.clone()
    }
}

/// A socket without a specific IP address listens on all interfaces.
fn addresses_of_socket(socket: SocketAddr, interfaces: &[if_addrs::Interface]) -> Vec<Multiaddr> {
    if !socket.ip().is_unspecified() {
        return vec![tcp_address(socket.ip(), socket.port())];
    }
    let is_usable = |ip: &IpAddr| ip.is_ipv4() == socket.is_ipv4() && Trust::AlsoPrivate.permits(*ip);
    let ips = interfaces.iter().map(if_addrs::Interface::ip).filter(is_usable);
    ips.map(|ip| tcp_address(ip, socket.port())).collect()
}

/// From how far away an address can be used.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Internet,
    Site,
    Machine,
}

fn scope(address: &Multiaddr) -> Scope {
    match ip_of(address) {
        Some(ip) if ip.is_loopback() => Scope::Machine,
        Some(ip) if !is_public(ip) => Scope::Site,
        Some(_) | None => Scope::Internet,
    }
}
