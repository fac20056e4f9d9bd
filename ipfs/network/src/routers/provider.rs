//! Finds the HTTP gateways among the addresses of a provider. This module does no I/O.

use std::net::IpAddr;

use multiaddr::{Multiaddr, Protocol};
use pinfold_base::address::{host_port, is_public};
use reqwest::Url;

/// Returns the URL of an address such as `/dns4/a.example/tcp/443/tls/http`. `None` if it has another transport.
pub fn gateway_url(address: &str) -> Option<Url> {
    let address: Multiaddr = address.parse().ok()?;
    let has = |wanted: &Protocol<'_>| address.iter().any(|part| part == *wanted);
    let scheme = match (has(&Protocol::Https), has(&Protocol::Http), has(&Protocol::Tls)) {
        (true, ..) | (false, true, true) => "https",
        (false, true, false) => "http",
        (false, false, _) => return None,
    };
    let host = match address.iter().nth(1) {
        // The port may be missing, as in `/dns/a.example/https`.
        Some(Protocol::Http | Protocol::Https) => {
            let port = if scheme == "https" { 443 } else { 80 };
            host_port(&address.iter().take(1).collect::<Multiaddr>().with(Protocol::Tcp(port)))
        }
        Some(_) | None => host_port(&address),
    };
    format!("{scheme}://{}/", host.ok()?).parse().ok()
}

/// Whether the host of a URL is an address outside of the public internet. Names are checked when they are resolved.
pub fn is_private(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| !is_public(ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_http_addresses_have_a_url() {
        for (address, expected) in [
            ("/dns4/a.example/tcp/443/tls/http", Some("https://a.example/")),
            ("/dns/a.example/tcp/8443/https", Some("https://a.example:8443/")),
            ("/dns/a.example/https", Some("https://a.example/")),
            ("/ip4/1.2.3.4/tcp/8080/http", Some("http://1.2.3.4:8080/")),
            ("/ip6/2607:f8b0::1/tcp/80/http", Some("http://[2607:f8b0::1]/")),
            ("/ip4/1.2.3.4/tcp/4001", None),
            ("/ip4/1.2.3.4/udp/443/quic-v1/http", None),
            ("/ip4/1.2.3.4/tcp/4001/tls/ws", None),
            ("/p2p/12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6", None),
            ("/http", None),
            ("nonsense", None),
        ] {
            assert_eq!(gateway_url(address).as_ref().map(Url::as_str), expected, "{address}");
        }
    }

    /// In URLs, IP addresses have other notations too, such as a single decimal number.
    // guarantees: K9
    #[test]
    fn private_addresses_are_recognised_in_every_notation() {
        for (address, expected) in [
            ("/ip4/10.0.0.1/tcp/80/http", true),
            ("/ip6/::1/tcp/80/http", true),
            ("/dns4/2130706433/tcp/80/http", true),
            ("/dns4/x@127.0.0.1/tcp/80/http", true),
            ("/ip4/8.8.8.8/tcp/80/http", false),
            ("/dns4/a.example/tcp/80/http", false),
        ] {
            assert_eq!(is_private(&gateway_url(address).unwrap()), expected, "{address}");
        }
    }
}
