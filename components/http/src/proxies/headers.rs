//! Reads the headers that reverse proxies add. Any client can send them too, so only those of a trusted proxy say who the
//! client is.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use http::{HeaderMap, Request, Version};
use ipnet::IpNet;
use pinfold_common::config::File;
use pinfold_common::{Error, Result};

const KEY: &str = "api.trusted_proxies";
const FOR: &str = "x-forwarded-for";
const HOST: &str = "x-forwarded-host";
const PROTO: &str = "x-forwarded-proto";
const REAL_IP: &str = "x-real-ip";

/// Handlers find this in the extensions of a request that has come through a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forwarded {
    pub proxy: IpAddr,
    /// The client that a trusted proxy names, and otherwise the proxy.
    pub client: IpAddr,
    /// Whether any header names a sender that is not on a loopback address.
    pub is_from_other_machine: bool,
    /// Whether a trusted proxy has received the request over TLS.
    pub is_https: bool,
}

#[derive(Clone, Debug, Default)]
pub struct TrustedProxies(Arc<[IpNet]>);

impl TrustedProxies {
    pub fn from_file(file: &File) -> Result<TrustedProxies> {
        let parse = |text: &String| {
            let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(|ip| IpNet::from(ip.to_canonical())));
            network.map_err(|_| {
                Error::invalid(format!("{KEY}: {text:?} is neither an IP address nor a network such as 10.0.0.0/8"))
            })
        };
        file.strings(KEY)?.iter().map(parse).collect::<Result<_>>().map(TrustedProxies)
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&address.to_canonical()))
    }

    /// Returns `None` if nothing shows a proxy. Once there are trusted proxies, removes the host and the scheme that any
    /// other sender claims.
    pub fn examine<B>(&self, request: &mut Request<B>, sender: IpAddr) -> Option<Forwarded> {
        let is_trusted = self.contains(sender);
        let is_sign = |name: &str| matches!(name, "via" | "forwarded" | REAL_IP) || name.starts_with("x-forwarded-");
        let has_sign =
            request.version() == Version::HTTP_10 || request.headers().keys().any(|name| is_sign(name.as_str()));
        if !is_trusted && !has_sign {
            return None;
        }
        let headers = request.headers_mut();
        if !is_trusted && !self.0.is_empty() {
            headers.remove(HOST);
            headers.remove(PROTO);
        }
        Some(Forwarded {
            proxy: sender,
            client: self.client(headers, sender),
            is_from_other_machine: names_other_machine(headers),
            is_https: is_trusted && items(headers, PROTO).first().is_some_and(|scheme| scheme == "https"),
        })
    }

    /// Each proxy appends its own client, so the list is true from its end up to the first address that is not trusted.
    fn client(&self, headers: &HeaderMap, sender: IpAddr) -> IpAddr {
        let mut client = sender.to_canonical();
        for item in items(headers, FOR).iter().rev() {
            // The loopback address of another machine must not pass for that of this machine.
            let earlier = address(item).filter(|earlier| client.is_loopback() || !earlier.is_loopback());
            match earlier {
                Some(earlier) if self.contains(client) => client = earlier,
                Some(_) | None => break,
            }
        }
        client
    }
}

/// The items of all headers with this name, in lower case.
fn items(headers: &HeaderMap, name: &str) -> Vec<String> {
    let items = headers.get_all(name).iter().flat_map(|value| value.as_bytes().split(|byte| b",;".contains(byte)));
    items
        .map(|item| String::from_utf8_lossy(item).trim().to_ascii_lowercase())
        .filter(|item| !item.is_empty())
        .collect()
}

/// Parses an address, which may have quotes, brackets and a port.
fn address(text: &str) -> Option<IpAddr> {
    let text = text.trim_matches('"');
    let with_port = text.parse::<SocketAddr>().map(|address| address.ip());
    with_port.or_else(|_| text.trim_matches(['[', ']']).parse()).ok().map(|address| address.to_canonical())
}

fn names_other_machine(headers: &HeaderMap) -> bool {
    let is_other = |text: &str| !address(text).is_some_and(|address| address.is_loopback());
    [FOR, REAL_IP].iter().flat_map(|name| items(headers, name)).any(|item| is_other(&item))
        || items(headers, "forwarded").iter().filter_map(|item| item.strip_prefix("for=")).any(is_other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn examine(trusted: &[&str], sender: &str, lines: &str) -> (Option<Forwarded>, HeaderMap) {
        let proxies = TrustedProxies::from_file(&File::defaults().with(KEY, trusted.into())).unwrap();
        let pairs = lines.lines().map(|line| line.split_once(": ").unwrap());
        let mut request = pairs
            .fold(Request::get("/"), |request, (name, value)| request.header(name, value.as_bytes()))
            .body(())
            .unwrap();
        (proxies.examine(&mut request, sender.parse().unwrap()), request.headers().clone())
    }

    #[test]
    fn the_client_is_the_last_address_that_is_not_trusted() {
        for (sender, list, client) in [
            ("127.0.0.1", "192.0.2.9, 192.0.2.1", "192.0.2.1"),
            ("::ffff:127.0.0.1", "192.0.2.9, 192.0.2.1:80, 10.0.0.2", "192.0.2.1"),
            ("10.0.0.1", "é\nX-Forwarded-For: [2001:db8::1]:80", "2001:db8::1"),
            ("10.0.0.1", "192.0.2.9, unknown", "10.0.0.1"),
            ("10.0.0.1", "127.0.0.1", "10.0.0.1"),
            ("192.0.2.1", "10.0.0.1", "192.0.2.1"),
        ] {
            let (found, _) = examine(&["127.0.0.1", "10.0.0.0/8"], sender, &format!("X-Forwarded-For: {list}"));
            assert_eq!(found.unwrap().client.to_string(), client, "{list}");
        }
    }

    #[test]
    fn any_header_can_show_another_machine() {
        for (lines, expected) in [
            ("Accept: */*", None),
            ("Via: 1.1 a", Some(false)),
            ("Forwarded: for=\"[::1]\";by=192.0.2.1", Some(false)),
            ("Forwarded: proto=https;For=_hidden", Some(true)),
            ("X-Forwarded-For: 127.0.0.1, 192.0.2.1", Some(true)),
            ("X-Real-IP: 192.0.2.1", Some(true)),
        ] {
            assert_eq!(
                examine(&[], "127.0.0.1", lines).0.map(|found| found.is_from_other_machine),
                expected,
                "{lines}"
            );
        }
    }

    #[test]
    fn once_a_proxy_is_trusted_nobody_else_chooses_the_host() {
        for (trusted, expected) in [(None, (false, 2)), (Some("::1"), (true, 2)), (Some("10.0.0.1"), (false, 0))] {
            let (found, headers) = examine(trusted.as_slice(), "::1", "X-Forwarded-Host: a\nX-Forwarded-Proto: https");
            assert_eq!((found.unwrap().is_https, headers.len()), expected);
        }
    }
}
