//! Parses the multiaddress of a Kubo RPC API.

use std::path::PathBuf;

use multiaddr::{Multiaddr, Protocol};
use pinfold_common::address::host_port;

use crate::node::{NodeError, Result};

/// The address of a Kubo RPC API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Api {
    /// `http://host:port` or `https://host:port`.
    Tcp(String),
    UnixSocket(PathBuf),
}

/// Accepts `/ip4|ip6|dns|dns4|dns6/…/tcp/<port>[/http|/https|/tls/http]` and `/unix/<path>`. DNS names are resolved for
/// each new connection, so the node's IP address may change.
pub fn parse_api(address: &Multiaddr) -> Result<Api> {
    let unusable = |why: &str| NodeError::Refused(format!("kubo rpc address {address}: {why}"));
    if let Some(Protocol::Unix(path)) = address.iter().next() {
        // The multiaddr crate returns everything after /unix/ as the path, with or without a leading slash.
        let path = if path.starts_with('/') { path.into_owned() } else { format!("/{path}") };
        return Ok(Api::UnixSocket(PathBuf::from(path)));
    }
    let host = host_port(address).map_err(|_| {
        unusable("must start with ip4, ip6, dns, dns4, dns6 or unix, and have a tcp port after the host")
    })?;
    let mut scheme = "http";
    for part in address.iter().skip(2) {
        match part {
            Protocol::Http => {}
            Protocol::Https | Protocol::Tls => scheme = "https",
            _ => return Err(unusable("only http, https or tls may follow the port")),
        }
    }
    Ok(Api::Tcp(format!("{scheme}://{host}")))
}

#[cfg(test)]
mod tests {
    use pinfold_common::address::parse_multiaddr;

    use super::*;

    #[test]
    fn addresses_of_ipfs_cluster_are_accepted_and_others_refused() {
        let api = |text: &str| parse_api(&parse_multiaddr(text).unwrap());
        assert_eq!(api("/ip4/127.0.0.1/tcp/5001"), Ok(Api::Tcp("http://127.0.0.1:5001".into())));
        assert_eq!(api("/ip6/::1/tcp/5001"), Ok(Api::Tcp("http://[::1]:5001".into())));
        assert_eq!(api("/dns4/kubo/tcp/5001/https"), Ok(Api::Tcp("https://kubo:5001".into())));
        assert_eq!(api("/unix/run/kubo.sock"), Ok(Api::UnixSocket("/run/kubo.sock".into())));
        assert!(api("/ip4/127.0.0.1/udp/5001").unwrap_err().to_string().contains("tcp port"));
        assert!(api("/ip4/127.0.0.1/tcp/5001/ws").is_err());
    }
}
