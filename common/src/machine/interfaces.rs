//! The IP addresses of this machine, from which a peer guesses the one to announce.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// An address that is reserved for documentation, so that only the default route leads there.
const ELSEWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);

/// The addresses at which other machines may reach this one, IPv4 first.
pub fn addresses() -> Vec<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let usable = interfaces.iter().filter(|interface| !interface.is_loopback() && !interface.is_link_local());
    let mut addresses: Vec<IpAddr> = usable.map(if_addrs::Interface::ip).collect();
    addresses.sort_by_key(IpAddr::is_ipv6);
    addresses
}

/// The address from which this machine sends to `target`.
pub fn source_towards(target: SocketAddr) -> Option<IpAddr> {
    let any = if target.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    // Connecting a UDP socket selects a route but sends no packet.
    socket.connect(target).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}

/// Guesses the address at which other machines reach this one: the `earlier` guess while the machine has it, the source
/// address of the default route, or any other one. Without a network, returns the loopback address.
pub fn guess(earlier: Option<IpAddr>) -> IpAddr {
    let own = addresses();
    let kept = earlier.filter(|earlier| own.contains(earlier));
    kept.or_else(|| source_towards(ELSEWHERE)).or(own.first().copied()).unwrap_or(Ipv4Addr::LOCALHOST.into())
}
