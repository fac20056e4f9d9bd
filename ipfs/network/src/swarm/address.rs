//! The addresses of other nodes, as far as this one can dial them. This module does no I/O.

use std::net::{IpAddr, SocketAddr};

use multiaddr::{Multiaddr, Protocol};
use pinfold_base::PeerId;
use pinfold_base::address::peer_of;

use crate::trust::Trust;

/// Maximum number of addresses that are kept of one node.
const MAX_ADDRESSES: usize = 12;

/// Maximum number of these that lead through a relay.
const MAX_RELAYED_ADDRESSES: usize = MAX_ADDRESSES / 3;

/// Maximum number of HTTP addresses that are kept of one node.
const MAX_WEB_ADDRESSES: usize = 2;

/// Maximum size of an address in binary form.
const MAX_ADDRESS_BYTES: usize = 512;

/// Where a TCP connection goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Ip(IpAddr, u16),
    Name(String, u16),
    /// A name whose TXT records contain addresses.
    Dnsaddr(String),
}

/// What runs over the TCP connection. `host` is the name that a web server knows itself by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transport {
    Tcp,
    WebSocket { host: String },
    SecureWebSocket { host: String },
}

impl Transport {
    /// Splits the transport off the parts that follow a TCP port.
    fn split<'a, 'b>(parts: &'a [Protocol<'b>], target: &Target) -> (Transport, &'a [Protocol<'b>]) {
        let host = match target {
            Target::Ip(ip, _) => ip.to_string(),
            Target::Name(name, _) => name.clone(),
            Target::Dnsaddr(_) => return (Transport::Tcp, parts),
        };
        match parts {
            [Protocol::Ws(_), rest @ ..] => (Transport::WebSocket { host }, rest),
            [Protocol::Wss(_), rest @ ..] | [Protocol::Tls, Protocol::Ws(_), rest @ ..] => {
                (Transport::SecureWebSocket { host }, rest)
            }
            [Protocol::Tls, Protocol::Sni(name), Protocol::Ws(_), rest @ ..] => {
                (Transport::SecureWebSocket { host: name.to_string() }, rest)
            }
            _ => (Transport::Tcp, parts),
        }
    }

    /// The address of this transport at a socket.
    pub fn at(&self, socket: SocketAddr) -> Multiaddr {
        let tcp = tcp_address(socket.ip(), socket.port());
        let websocket = Protocol::Ws("/".into());
        match self {
            Transport::Tcp => tcp,
            Transport::WebSocket { .. } => tcp.with(websocket),
            Transport::SecureWebSocket { host } => {
                tcp.with(Protocol::Tls).with(Protocol::Sni(host.into())).with(websocket)
            }
        }
    }
}

/// An address with transports that this node has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub target: Target,
    pub transport: Transport,
    /// The node at `target`, if it only passes the connection on.
    pub relay: Option<PeerId>,
}

impl Route {
    pub fn of(address: &Multiaddr) -> Option<Route> {
        let parts: Vec<Protocol<'_>> = address.iter().collect();
        let (target, rest) = match parts.as_slice() {
            [Protocol::Ip4(ip), Protocol::Tcp(port), rest @ ..] => (Target::Ip((*ip).into(), *port), rest),
            [Protocol::Ip6(ip), Protocol::Tcp(port), rest @ ..] => (Target::Ip((*ip).into(), *port), rest),
            [Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name), Protocol::Tcp(port), rest @ ..] => {
                (Target::Name(name.to_string(), *port), rest)
            }
            [Protocol::Dnsaddr(name), rest @ ..] => (Target::Dnsaddr(name.to_string()), rest),
            _ => return None,
        };
        let (transport, rest) = Transport::split(rest, &target);
        let relay = match rest {
            [] | [Protocol::P2p(_)] => None,
            [Protocol::P2p(relay), Protocol::P2pCircuit]
            | [Protocol::P2p(relay), Protocol::P2pCircuit, Protocol::P2p(_)] => Some(*relay),
            _ => return None,
        };
        Some(Route { target, transport, relay })
    }
}

/// A node, with the addresses at which it may be dialed. Names are checked when they are resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    pub peer: PeerId,
    /// Those with plain TCP come first, and those through relays last.
    pub addresses: Vec<Multiaddr>,
    /// The addresses of its HTTP gateway, which have not been checked.
    pub web: Vec<Multiaddr>,
    pub trust: Trust,
    /// The node has addresses, but only with transports that this one lacks.
    pub has_only_other_transports: bool,
}

impl Contact {
    /// Leaves out the addresses that cannot or must not be dialed.
    pub fn new(peer: PeerId, addresses: impl IntoIterator<Item = Multiaddr>, trust: Trust) -> Contact {
        let mut direct = Vec::new();
        let mut over_websocket = Vec::new();
        let mut relayed = Vec::new();
        let mut web = Vec::new();
        let mut has_other_transport = false;
        let mut has_route = false;
        for mut address in addresses.into_iter().filter(|address| address.len() <= MAX_ADDRESS_BYTES) {
            let Some(route) = Route::of(&address) else {
                has_other_transport |= !matches!(address.iter().next(), Some(Protocol::P2p(_)) | None);
                let is_web = address.iter().any(|part| matches!(part, Protocol::Http | Protocol::Https));
                if is_web && web.len() < MAX_WEB_ADDRESSES {
                    web.push(address);
                }
                continue;
            };
            has_route = true;
            let list = match route {
                Route { target: Target::Ip(ip, _), .. } if !trust.permits(ip) => continue,
                Route { relay: Some(_), .. } => &mut relayed,
                Route { transport: Transport::Tcp, .. } => &mut direct,
                Route { .. } => &mut over_websocket,
            };
            if peer_of(&address).is_some() {
                address.pop();
            }
            if list.len() < MAX_ADDRESSES && !list.contains(&address) {
                list.push(address);
            }
        }

        direct.append(&mut over_websocket);
        relayed.truncate(MAX_RELAYED_ADDRESSES);
        direct.truncate(MAX_ADDRESSES - relayed.len());
        direct.append(&mut relayed);
        Contact { peer, addresses: direct, web, trust, has_only_other_transports: has_other_transport && !has_route }
    }

    /// Whether one of the addresses begins with a host that none of `known` has.
    pub fn has_other_host(&self, known: &[Multiaddr]) -> bool {
        let is_known = |address: &Multiaddr| known.iter().any(|other| other.iter().next() == address.iter().next());
        !self.addresses.iter().all(is_known)
    }

    /// Groups addresses by the peer ID at their end, and leaves out those without one.
    pub fn group(addresses: &[Multiaddr], trust: Trust) -> Vec<Contact> {
        let mut contacts: Vec<Contact> = Vec::new();
        for peer in addresses.iter().filter_map(peer_of) {
            if contacts.iter().all(|contact| contact.peer != peer) {
                let own = addresses.iter().filter(|address| peer_of(address) == Some(peer));
                contacts.push(Contact::new(peer, own.cloned(), trust));
            }
        }
        contacts
    }
}

/// The IP address with which an address begins.
pub fn ip_of(address: &Multiaddr) -> Option<IpAddr> {
    match address.iter().next()? {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    }
}

pub fn tcp_address(ip: IpAddr, port: u16) -> Multiaddr {
    Multiaddr::from(ip.to_canonical()).with(Protocol::Tcp(port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_websocket_is_dialed_by_the_rules_for_tcp() {
        let transport = |text: &str| Route::of(&text.parse().unwrap()).map(|route| route.transport);
        let host = || "a.example".to_owned();
        assert_eq!(transport("/dns4/a.example/tcp/3000/ws"), Some(Transport::WebSocket { host: host() }));
        for text in [
            "/dns/a.example/tcp/443/wss",
            "/dns6/a.example/tcp/443/tls/ws",
            "/ip4/11.0.0.1/tcp/443/tls/sni/a.example/ws",
        ] {
            let secure = Transport::SecureWebSocket { host: host() };
            assert_eq!(transport(text), Some(secure.clone()), "{text}");
            assert_eq!(transport(&secure.at("11.0.0.1:443".parse().unwrap()).to_string()), Some(secure));
        }

        let contact = |text: &str| Contact::new(PeerId::random(), [text.parse().unwrap()], Trust::OnlyPublic);
        let private = contact("/ip4/10.0.0.1/tcp/80/ws");
        assert!(private.addresses.is_empty() && !private.has_only_other_transports);
        assert!(contact("/ip4/11.0.0.1/udp/4001/quic-v1").has_only_other_transports);
    }

    #[test]
    fn a_relay_is_kept_among_many_addresses_and_is_checked_too() {
        let (peer, relay) = (PeerId::random(), PeerId::random());
        let mut texts = vec![
            format!("/ip4/10.0.0.1/tcp/4001/p2p/{relay}/p2p-circuit/p2p/{peer}"),
            format!("/ip4/11.0.0.1/tcp/4001/p2p/{relay}/p2p-circuit/p2p/{peer}"),
            format!("/ip4/11.0.0.2/udp/4001/quic-v1/p2p/{peer}"),
            format!("/dns4/a.example/tcp/443/tls/http/p2p/{peer}"),
            "/ip4/11.0.0.3/tcp/4001".to_owned(),
        ];
        texts.extend((0..20).map(|host| format!("/ip4/11.0.1.{host}/tcp/4001/p2p/{peer}")));
        let addresses: Vec<Multiaddr> = texts.iter().map(|text| text.parse().unwrap()).collect();
        let [contact] = &Contact::group(&addresses, Trust::OnlyPublic)[..] else { panic!("one node") };
        assert_eq!(contact.addresses.len(), MAX_ADDRESSES);
        assert_eq!(contact.addresses[0].to_string(), "/ip4/11.0.1.0/tcp/4001");
        assert_eq!(contact.addresses[11].to_string(), format!("/ip4/11.0.0.1/tcp/4001/p2p/{relay}/p2p-circuit"));
    }
}
