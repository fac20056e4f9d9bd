//! The address of a server as people write it: a multiaddress, a URL, or a host with or without a port.

use std::fmt;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use multiaddr::{Multiaddr, Protocol};
use url::Url;

use crate::address::{host_port, multiaddr_of, parse_multiaddr};
use crate::query::{Plus, unescape};
use crate::{Error, Result};

/// A parsed address. It is displayed without its credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct ServerAddress {
    pub socket: Socket,
    pub uses_tls: bool,
    /// The path of a URL, without a final slash.
    pub path: String,
    /// The `user:password` of a URL.
    pub credentials: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Socket {
    /// `host:port`
    Tcp(String),
    Unix(PathBuf),
}

impl ServerAddress {
    /// Parses an address. A URL without a port has the port of its scheme, and any other form `default_port`. Errors do
    /// not quote URLs, because they may contain a password.
    pub fn parse(text: &str, default_port: u16) -> Result<ServerAddress> {
        let text = text.trim();
        if text.starts_with('/') {
            return ServerAddress::of_multiaddr(&parse_multiaddr(text)?, default_port);
        }
        let bad = |why: &dyn fmt::Display| {
            Error::invalid(format!("{why}; write the address like host:{default_port} or https://host"))
        };
        // The parser of URLs would take a number for an IPv4 address.
        if text.parse::<u64>().is_ok() {
            return Err(bad(&"there is no host"));
        }

        let url = match text.parse::<Ipv6Addr>() {
            Ok(ip) => format!("tcp://[{ip}]"),
            Err(_) if text.contains("://") => text.to_owned(),
            Err(_) => format!("tcp://{text}"),
        };
        let url = Url::parse(&url).map_err(|error| bad(&error))?;
        if !matches!(url.scheme(), "http" | "https" | "tcp") {
            return Err(bad(&"the scheme must be http or https"));
        }

        let host = url.host_str().filter(|host| !host.is_empty()).ok_or_else(|| bad(&"there is no host"))?;
        let unescaped = |text: &str| unescape(text, Plus::IsPlus).map_or_else(|| text.to_owned(), String::from);
        let credentials = format!("{}:{}", unescaped(url.username()), unescaped(url.password().unwrap_or_default()));
        Ok(ServerAddress {
            socket: Socket::Tcp(format!("{host}:{}", url.port_or_known_default().unwrap_or(default_port))),
            uses_tls: url.scheme() == "https",
            path: url.path().trim_end_matches('/').to_owned(),
            credentials: (credentials != ":").then_some(credentials),
        })
    }

    /// Accepts `/ip4|ip6|dns|dns4|dns6/<host>[/tcp/<port>][/http|/https|/tls/http][/p2p/<ID>]` and `/unix/<path>`.
    pub fn of_multiaddr(address: &Multiaddr, default_port: u16) -> Result<ServerAddress> {
        let at = |socket, uses_tls| ServerAddress { socket, uses_tls, path: String::new(), credentials: None };
        if let Some(Protocol::Unix(path)) = address.iter().next() {
            return Ok(at(Socket::Unix(Path::new("/").join(path.as_ref())), false));
        }

        let mut port = None;
        let mut uses_tls = false;
        for part in address.iter().skip(1) {
            match part {
                Protocol::Tcp(number) if port.is_none() => port = Some(number),
                Protocol::Https | Protocol::Tls => uses_tls = true,
                Protocol::Http | Protocol::P2p(_) => {}
                _ => {
                    let why = "only tcp, http, https or tls may follow the host";
                    return Err(Error::invalid(format!("multiaddress {address}: {why}")));
                }
            }
        }

        let port = port.unwrap_or(if uses_tls { 443 } else { default_port });
        let host: Multiaddr = address.iter().take(1).collect();
        let socket = host_port(&host.with(Protocol::Tcp(port)))?;
        Ok(at(Socket::Tcp(socket), uses_tls))
    }

    /// Fails if the address has parts that a multiaddress cannot express.
    pub fn to_multiaddr(&self) -> Result<Multiaddr> {
        if !self.path.is_empty() || self.credentials.is_some() {
            return Err(Error::invalid(format!("{self}: must have neither a path nor a password")));
        }
        match &self.socket {
            Socket::Tcp(socket) if self.uses_tls => Ok(multiaddr_of(socket)?.with(Protocol::Https)),
            Socket::Tcp(socket) => multiaddr_of(socket),
            Socket::Unix(path) => parse_multiaddr(&format!("/unix{}", path.display())),
        }
    }

    /// The URL of the server, without a final slash. A Unix socket gets a host, because every URL needs one.
    pub fn url(&self) -> String {
        let scheme = if self.uses_tls { "https" } else { "http" };
        match &self.socket {
            Socket::Tcp(socket) => format!("{scheme}://{socket}{}", self.path),
            Socket::Unix(_) => format!("{scheme}://localhost"),
        }
    }
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.socket {
            Socket::Tcp(_) => f.write_str(&self.url()),
            Socket::Unix(path) => write!(f, "/unix{}", path.display()),
        }
    }
}

impl fmt::Debug for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_an_address_is_understood() {
        let cases = [
            ("kubo", "http://kubo:5001"),
            ("kubo:80", "http://kubo:80"),
            ("::1", "http://[::1]:5001"),
            ("[::1]:7", "http://[::1]:7"),
            ("HTTP://kubo/", "http://kubo:80"),
            (" https://a.example/api/v0/ ", "https://a.example:443/api/v0"),
            ("/ip4/10.0.0.1", "http://10.0.0.1:5001"),
            ("/dns4/a.example/tcp/444/https", "https://a.example:444"),
            ("/dns/a.example/tls/http", "https://a.example:443"),
            ("/ip6/::1/tcp/7/http", "http://[::1]:7"),
            ("/unix/run/ipfs/api.sock", "/unix/run/ipfs/api.sock"),
        ];
        for (text, expected) in cases {
            assert_eq!(ServerAddress::parse(text, 5001).unwrap().to_string(), expected, "{text}");
        }
        for text in ["", "a b", "5001", "kubo:99999", "ftp://kubo", "/ip4/10.0.0.1/udp/1", "/tcp/1", "/nonsense"] {
            assert!(ServerAddress::parse(text, 5001).is_err(), "{text}");
        }
    }

    #[test]
    fn a_password_is_kept_but_never_shown() {
        let address = ServerAddress::parse("https://bob:hunter%402@kubo", 5001).unwrap();
        assert_eq!(address.credentials.as_deref(), Some("bob:hunter@2"));
        let refused = ServerAddress::parse("https://bob:hunter2@kubo:x", 5001).unwrap_err();
        let shown = format!("{address} {address:?} {} {refused}", address.to_multiaddr().unwrap_err());
        assert!(!shown.contains("hunter"), "{shown}");
    }
}
