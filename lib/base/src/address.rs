//! Converts between multiaddresses and `host:port`. The configuration and the peerset use multiaddresses; sockets need
//! `host:port`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use multiaddr::{Multiaddr, Protocol};

use crate::ids::shorten;
use crate::{Error, PeerId, Result};

/// Maximum length of a multiaddress in text form.
pub const MAX_MULTIADDRESS_TEXT_BYTES: usize = 1024;

/// Converts a multiaddress to `host:port`: `/ip4/1.2.3.4/tcp/9096` becomes `1.2.3.4:9096`, and `/dns4/a.example/tcp/80`
/// becomes `a.example:80`. Everything after the port, such as a peer ID, is ignored.
pub fn host_port(address: &Multiaddr) -> Result<String> {
    let mut parts = address.iter();
    let host = match parts.next() {
        Some(Protocol::Ip4(ip)) => ip.to_string(),
        Some(Protocol::Ip6(ip)) => format!("[{ip}]"),
        Some(Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name)) => name.into_owned(),
        Some(_) | None => {
            return Err(Error::invalid(format!(
                "multiaddress {address}: must start with /ip4, /ip6, /dns, /dns4 or /dns6"
            )));
        }
    };
    match parts.next() {
        Some(Protocol::Tcp(port)) => Ok(format!("{host}:{port}")),
        Some(_) | None => Err(Error::invalid(format!("multiaddress {address}: has no /tcp/<port> after the host"))),
    }
}

/// Whether only programs on the same machine can reach an address of the form `host:port`.
pub fn is_loopback(host_port: &str) -> bool {
    let host = host_port.rsplit_once(':').map_or(host_port, |(host, _)| host);
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    ip.map_or(host == "localhost", |ip| ip.is_loopback())
}

/// Whether only programs on the same machine can reach a multiaddress.
pub fn is_local(address: &Multiaddr) -> bool {
    match address.iter().next() {
        Some(Protocol::Ip4(ip)) => ip.is_loopback(),
        Some(Protocol::Ip6(ip)) => ip.is_loopback(),
        Some(Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name)) => name == "localhost",
        Some(_) | None => false,
    }
}

/// Whether an IP address belongs to the public internet. Loopback, private and special-purpose addresses do not.
pub fn is_public(ip: IpAddr) -> bool {
    let ip = match ip {
        IpAddr::V4(ip) => return is_public_v4(ip),
        IpAddr::V6(ip) => ip,
    };
    match ip.segments() {
        // IPv6 addresses that contain an IPv4 address: IPv4-mapped and NAT64 addresses.
        [0, 0, 0, 0, 0, 0xffff, high, low] | [0x64, 0xff9b, 0, 0, 0, 0, high, low] => {
            is_public_v4(Ipv4Addr::from((u32::from(high) << 16) | u32::from(low)))
        }
        // These ranges are reserved for Teredo and other protocols, for documentation, and for 6to4.
        [0x2001, 0..=0x1ff, ..] | [0x2001, 0xdb8, ..] | [0x2002, ..] => false,
        [first, ..] => first & 0xe000 == 0x2000,
    }
}

fn is_public_v4(ip: Ipv4Addr) -> bool {
    match ip.octets() {
        // These ranges are reserved for the local network, private networks, loopback, multicast and future use.
        [0 | 10 | 127 | 224..=255, ..] | [172, 16..=31, ..] | [192, 168, ..] => false,
        // These ranges are reserved for carrier-grade NAT, link-local addresses and benchmarks.
        [100, 64..=127, ..] | [169, 254, ..] | [198, 18 | 19, ..] => false,
        // These ranges are reserved for protocols and documentation.
        [192, 0, 0 | 2, _] | [198, 51, 100, _] | [203, 0, 113, _] => false,
        _ => true,
    }
}

/// Whether an address of an IPFS node begins with a public IP address or a DNS name. The rest of the address is
/// ignored, because it can contain unknown protocols.
pub fn has_public_host(multiaddress: &str) -> bool {
    let mut parts = multiaddress.strip_prefix('/').unwrap_or_default().split('/');
    match (parts.next(), parts.next()) {
        (Some("ip4" | "ip6"), Some(ip)) => ip.parse().is_ok_and(is_public),
        (Some("dns" | "dns4" | "dns6" | "dnsaddr"), Some(name)) => !name.is_empty(),
        _ => false,
    }
}

/// Returns the address that identifies a client for per-client limits. For IPv6, this is the /64 network, because a
/// client can usually choose any address in it.
pub fn client_network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX))),
    }
}

/// Returns the peer ID of a multiaddress that ends in `/p2p/<peer ID>`.
pub fn peer_of(address: &Multiaddr) -> Option<PeerId> {
    match address.iter().last() {
        Some(Protocol::P2p(peer)) => Some(peer),
        Some(_) | None => None,
    }
}

/// Whether the address is that of an HTTP server, not of a libp2p node.
pub fn is_http(address: &Multiaddr) -> bool {
    address.iter().any(|part| matches!(part, Protocol::Http | Protocol::Https))
}

/// Adds the transport to an address that has none: `/ip4/1.2.3.4/tcp/8080` becomes `/ip4/1.2.3.4/tcp/8080/http`, and with
/// TLS `…/tls/http`.
pub fn with_transport(address: Multiaddr, scheme: &str) -> Multiaddr {
    if is_http(&address) {
        address
    } else if scheme == "https" {
        address.with(Protocol::Tls).with(Protocol::Http)
    } else {
        address.with(Protocol::Http)
    }
}

/// Converts `host:port` to a multiaddress.
pub fn multiaddr_of(host_port: &str) -> Result<Multiaddr> {
    if let Ok(socket) = host_port.parse::<SocketAddr>() {
        return Ok(Multiaddr::from(socket.ip()).with(Protocol::Tcp(socket.port())));
    }
    let refused = || Error::invalid(format!("address {:?}: not host:port", shorten(host_port)));
    let (host, port) = host_port.rsplit_once(':').ok_or_else(refused)?;
    if host.is_empty() || host.contains(['/', ':', '[', ']']) {
        return Err(refused());
    }
    let port = port.parse::<u16>().map_err(|_| refused())?;
    Ok(Multiaddr::empty().with(Protocol::Dns(host.into())).with(Protocol::Tcp(port)))
}

/// Parses a multiaddress. Accepts `/ipfs/<peer ID>` as the old form of `/p2p/<peer ID>`. Everything after `/unix/` is
/// one path, as in Go; the `multiaddr` crate would parse only its first component.
pub fn parse_multiaddr(text: &str) -> Result<Multiaddr> {
    if text.len() > MAX_MULTIADDRESS_TEXT_BYTES {
        return Err(Error::invalid(format!("multiaddress: longer than {MAX_MULTIADDRESS_TEXT_BYTES} characters")));
    }
    if let Some(path) = text.strip_prefix("/unix/").filter(|path| !path.is_empty()) {
        return Ok(Multiaddr::empty().with(Protocol::Unix(path.into())));
    }
    text.parse().map_err(|error: multiaddr::Error| {
        // The parser's error may quote the text, so shorten it too.
        Error::invalid(format!("{:?} is not a multiaddress: {}", shorten(text), shorten(&error.to_string())))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: &str = "12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6";

    #[test]
    fn the_path_of_a_unix_socket_may_have_several_components() {
        let address = parse_multiaddr("/unix/run/kubo/api.sock").unwrap();
        assert_eq!(address.iter().next(), Some(Protocol::Unix("run/kubo/api.sock".into())));
        assert_eq!(address.to_string(), "/unix/run/kubo/api.sock");
    }

    #[test]
    fn the_error_for_a_long_text_is_short() {
        let error = parse_multiaddr(&format!("/{}", "x".repeat(500))).unwrap_err().to_string();
        assert!(error.contains("unknown protocol") && error.len() < 250, "{error}");
    }

    #[test]
    fn hosts_convert_in_both_directions() {
        for (text, expected) in [
            ("/ip4/127.0.0.1/tcp/9096", "127.0.0.1:9096"),
            ("/ip6/::1/tcp/9096", "[::1]:9096"),
            ("/dns/consensus.local/tcp/1", "consensus.local:1"),
        ] {
            let address = parse_multiaddr(text).unwrap();
            assert_eq!(host_port(&address).unwrap(), expected);
            assert_eq!(multiaddr_of(expected).unwrap(), address);
        }
        assert_eq!(host_port(&parse_multiaddr("/dns4/kubo/tcp/443/https").unwrap()).unwrap(), "kubo:443");
    }

    #[test]
    fn only_addresses_without_a_transport_get_one() {
        for (address, scheme, expected) in [
            ("/ip4/10.0.0.1/tcp/80", "http", "/ip4/10.0.0.1/tcp/80/http"),
            ("/dns4/a.example/tcp/443", "https", "/dns4/a.example/tcp/443/tls/http"),
            ("/dns4/a.example/tcp/443/tls/http", "http", "/dns4/a.example/tcp/443/tls/http"),
            ("/dns4/a.example/tcp/443/https", "http", "/dns4/a.example/tcp/443/https"),
        ] {
            assert_eq!(with_transport(address.parse().unwrap(), scheme).to_string(), expected);
        }
    }

    #[test]
    fn loopback_addresses_are_recognised() {
        for (address, expected) in [
            ("127.0.0.2:9096", true),
            ("[::1]:9096", true),
            ("localhost:9096", true),
            ("10.0.0.1:9096", false),
            ("[fd00::1]:9096", false),
            ("a.example:9096", false),
        ] {
            assert_eq!(is_loopback(address), expected, "{address}");
        }
    }

    #[test]
    fn only_addresses_of_the_internet_are_public() {
        for public in ["8.8.8.8", "172.32.0.1", "192.0.1.1", "2607:f8b0::1", "::ffff:8.8.8.8", "64:ff9b::808:808"] {
            assert!(is_public(public.parse().unwrap()), "{public}");
        }
        for other in [
            "0.0.0.0",
            "127.0.0.2",
            "10.1.2.3",
            "100.64.0.1",
            "169.254.169.254",
            "172.31.0.1",
            "192.168.1.1",
            "224.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "::ffff:127.0.0.1",
            "64:ff9b::a00:1",
            "2001::1",
            "2001:db8::1",
            "2002:7f00:1::",
            "fd00::1",
            "fe80::1",
            "ff02::1",
        ] {
            assert!(!is_public(other.parse().unwrap()), "{other}");
        }
    }

    #[test]
    fn the_host_of_a_multiaddress_is_public_or_not() {
        for public in ["/ip4/8.8.8.8/tcp/4001", "/ip6/2607:f8b0::1/tcp/4001", "/dns4/example.com/tcp/4001/unknown"] {
            assert!(has_public_host(public), "{public}");
        }
        for other in [
            "/ip4/10.1.2.3/tcp/1",
            "/ip6/::1/tcp/1",
            "/dns4/",
            "/p2p/12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6",
            "nonsense",
            "",
        ] {
            assert!(!has_public_host(other), "{other}");
        }
    }

    #[test]
    fn limits_per_client_apply_to_a_whole_ipv6_network() {
        let of = |text: &str| client_network(text.parse().unwrap());
        assert_eq!(of("2001:db8::1:2"), of("2001:db8::ffff:0:0:3"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:10.0.0.1"), of("10.0.0.1"));
    }

    #[test]
    fn the_peer_id_is_read_from_p2p_and_ipfs_suffixes() {
        for spelling in ["p2p", "ipfs"] {
            let address = parse_multiaddr(&format!("/ip4/10.0.0.1/tcp/9096/{spelling}/{PEER}")).unwrap();
            assert_eq!(peer_of(&address).unwrap().to_string(), PEER);
            assert_eq!(host_port(&address).unwrap(), "10.0.0.1:9096");
        }
        assert!(peer_of(&parse_multiaddr("/ip4/10.0.0.1/tcp/9096").unwrap()).is_none());
    }

    #[test]
    fn addresses_without_host_and_tcp_port_are_refused() {
        assert!(host_port(&parse_multiaddr("/ip4/0.0.0.0/udp/9096/quic").unwrap()).is_err());
        assert!(host_port(&parse_multiaddr(&format!("/p2p/{PEER}")).unwrap()).is_err());
        for text in ["", "nonsense", "127.0.0.1:9096", "/ip4/300.0.0.1/tcp/1"] {
            assert!(parse_multiaddr(text).is_err() || host_port(&parse_multiaddr(text).unwrap()).is_err(), "{text}");
        }
        for text in ["", ":1", "host", "host:", "host:70000", "::1:80", "a/b:80"] {
            assert!(multiaddr_of(text).is_err(), "{text}");
        }
    }
}
