//! The multiaddress at which a client has reached this gateway. This module does no I/O.

use std::net::{IpAddr, Ipv4Addr};

use http::uri::Authority;
use multiaddr::{Multiaddr, Protocol};
use pinfold_base::address::with_transport;

/// Returns the address at which a client has reached this gateway, from the header `Host`. Behind a proxy, the gateway
/// has no other way to know this address.
pub fn reached_at(host: &str, scheme: &str) -> Option<Multiaddr> {
    let authority: Authority = host.parse().ok()?;
    let port = authority.port_u16().unwrap_or(if scheme == "https" { 443 } else { 80 });
    let name = authority.host().trim_matches(['[', ']']);
    let host = match name.parse::<IpAddr>() {
        Ok(ip) => Multiaddr::from(ip),
        // Without TLS, Kubo connects only to IP addresses.
        Err(_) if name == "localhost" && scheme == "http" => Multiaddr::from(Ipv4Addr::LOCALHOST),
        Err(_) => Multiaddr::empty().with(Protocol::Dns(name.into())),
    };
    Some(with_transport(host.with(Protocol::Tcp(port)), scheme))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_host_becomes_an_address_that_kubo_accepts() {
        for (host, scheme, expected) in [
            ("127.0.0.1:8080", "http", "/ip4/127.0.0.1/tcp/8080/http"),
            ("localhost:8080", "http", "/ip4/127.0.0.1/tcp/8080/http"),
            ("localhost:8080", "https", "/dns/localhost/tcp/8080/tls/http"),
            ("[fd00::7]", "http", "/ip6/fd00::7/tcp/80/http"),
            ("gateway.example", "https", "/dns/gateway.example/tcp/443/tls/http"),
        ] {
            assert_eq!(reached_at(host, scheme).unwrap().to_string(), expected);
        }
        for bad in ["", "a/b", "a b", "a:b:c"] {
            assert_eq!(reached_at(bad, "http"), None, "{bad}");
        }
    }
}
