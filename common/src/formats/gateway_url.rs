//! Finds the URL at which a client can open the IPFS gateway of a peer. The peer itself knows only the address on which
//! its gateway listens.

use std::net::IpAddr;

use http::Uri;

/// Converts the URL on which a gateway listens to one that works for a client. `peer` is the host at which the client
/// reaches the peer. Returns `None` if the gateway accepts only local connections, but the client is on another
/// machine.
pub fn as_seen_from(peer: &str, listening: &str) -> Option<String> {
    let url: Uri = listening.parse().ok()?;
    let scheme = url.scheme_str()?;
    let own = url.host()?;
    let port = url.port_u16()?;
    let host = match (reach(own), reach(peer)) {
        // Use a name instead of an IP address: the gateway gives each website a subdomain, and only names can have
        // subdomains.
        (Reach::Everywhere | Reach::Loopback, Reach::Loopback) => "localhost",
        (Reach::Everywhere, Reach::Everywhere | Reach::Address) => peer,
        (Reach::Loopback, Reach::Everywhere | Reach::Address) => return None,
        (Reach::Address, _) => own,
    };
    Some(match (scheme, port) {
        ("http", 80) | ("https", 443) => format!("{scheme}://{host}"),
        _ => format!("{scheme}://{host}:{port}"),
    })
}

/// What the host in a URL stands for.
enum Reach {
    Loopback,
    /// All addresses of the machine.
    Everywhere,
    /// One address or name.
    Address,
}

fn reach(host: &str) -> Reach {
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => Reach::Loopback,
        Ok(ip) if ip.is_unspecified() => Reach::Everywhere,
        Err(_) if host == "localhost" => Reach::Loopback,
        Ok(_) | Err(_) => Reach::Address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_has_an_address_that_the_client_can_reach() {
        for (peer, listening, expected) in [
            ("127.0.0.1", "http://127.0.0.1:8080", Some("http://localhost:8080")),
            ("localhost", "http://0.0.0.0:80", Some("http://localhost")),
            ("10.0.0.7", "http://0.0.0.0:8080", Some("http://10.0.0.7:8080")),
            ("[fd00::7]", "https://[::]:443", Some("https://[fd00::7]")),
            ("10.0.0.7", "http://127.0.0.1:8080", None),
            ("127.0.0.1", "http://192.168.1.2:8080", Some("http://192.168.1.2:8080")),
            ("127.0.0.1", "https://a.example:443", Some("https://a.example")),
            ("10.0.0.7", "nonsense", None),
        ] {
            assert_eq!(as_seen_from(peer, listening).as_deref(), expected, "{peer} {listening}");
        }
    }
}
