//! Finds the HTTP gateways among the addresses of a provider. This module does no I/O.

use std::net::IpAddr;

use pinfold_base::query::{Plus, unescape};
use url::{Host, Url};

use crate::trust::Trust;

/// Returns the URL of an address such as `/dns4/a.example/tcp/443/tls/http`. `None` if it has another transport. The
/// address is parsed here, because the `multiaddr` crate does not know `/http-path`.
pub fn gateway_url(address: &str) -> Option<Url> {
    let mut parts = address.strip_prefix('/')?.split('/');
    let mut host = match (parts.next()?, parts.next()?) {
        ("ip4", ip) => Host::Ipv4(ip.parse().ok()?),
        ("ip6", ip) => Host::Ipv6(ip.parse().ok()?),
        ("dns" | "dns4" | "dns6", name) => Host::parse(name).ok()?,
        _ => return None,
    };

    let mut port = None;
    let mut is_http = false;
    let mut has_tls = false;
    let mut path = String::new();
    while let Some(protocol) = parts.next() {
        match protocol {
            "tcp" => port = Some(parts.next()?.parse().ok()?),
            "tls" => has_tls = true,
            // The certificate is valid only for this name.
            "sni" => {
                host = Host::parse(parts.next()?).ok()?;
                has_tls = true;
            }
            "http" => is_http = true,
            "https" => {
                is_http = true;
                has_tls = true;
            }
            "http-path" => path = unescape(parts.next()?, Plus::IsPlus)?.into_owned(),
            "p2p" | "ipfs" => {
                let _peer_id = parts.next()?;
            }
            _ => return None,
        }
    }

    let scheme = if has_tls { "https" } else { "http" };
    let mut url: Url = format!("{scheme}://{host}/").parse().ok()?;
    url.set_port(port).ok()?;
    url.set_path(&path);
    is_http.then_some(url)
}

/// Whether the host of a URL may be contacted. Names are checked when they are resolved.
pub fn is_permitted(url: &Url, trust: Trust) -> bool {
    let host = url.host_str().unwrap_or_default();
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => trust.permits(ip),
        Err(_) => true,
    }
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
            ("/ip4/8.8.8.8/tcp/80/http", false),
            ("/dns4/a.example/tcp/80/http", false),
        ] {
            assert_eq!(!is_permitted(&gateway_url(address).unwrap(), Trust::OnlyPublic), expected, "{address}");
        }
        assert!(!is_permitted(&gateway_url("/ip4/169.254.1.1/tcp/80/http").unwrap(), Trust::AlsoPrivate));
        assert_eq!(gateway_url("/dns4/x@127.0.0.1/tcp/80/http"), None);
    }

    #[test]
    fn paths_names_for_tls_and_missing_ports_are_understood() {
        let cases = [
            ("/dns/a.example/tls/http", "https://a.example/"),
            ("/dns/a.example/tcp/8443/https/http-path/pre%2Ffix", "https://a.example:8443/pre/fix"),
            ("/ip4/8.8.8.8/tcp/443/tls/sni/a.example/http", "https://a.example/"),
        ];
        for (address, url) in cases {
            assert_eq!(gateway_url(address).unwrap().as_str(), url);
        }
    }
}
