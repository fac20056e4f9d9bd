//! Ports that a peer can do without, such as that of the IPFS proxy. A configuration from before such a port existed
//! does not name it, and must keep working. If the default address cannot be used, the port therefore stays closed.

use multiaddr::{Multiaddr, Protocol};

use crate::config::File;
use crate::security::tls::ServiceKind;
use crate::{Error, Result};

pub const IPFS_GATEWAY: &str = "ipfs.gateway.http_listen_multiaddress";
pub const IPFS_PROXY: &str = "api.ipfsproxy.http_listen_multiaddress";
pub const PINNING_API: &str = "api.pinsvcapi.http_listen_multiaddress";
const REST_API: &str = "api.restapi.http_listen_multiaddress";
const KUBO_API: &str = "ipfs_connector.ipfshttp.node_multiaddress";

/// Where the address of an optional port comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionalPort {
    /// The configuration names the address. The service fails if it cannot listen there.
    Named,
    /// The address is the default of `key`.
    Default { key: &'static str },
    /// The configuration uses the default port of `key` for something else, which may start later.
    Reserved { key: &'static str, port: u16 },
}

impl OptionalPort {
    /// `key` is one of the constants of this module.
    pub fn of(file: &File, key: &'static str) -> Result<OptionalPort> {
        if file.is_present(key) {
            return Ok(OptionalPort::Named);
        }
        let used: Vec<u16> = used_addresses(file)?.iter().filter_map(tcp_port).collect();
        Ok(match file.multiaddrs(key)?.iter().filter_map(tcp_port).find(|port| used.contains(port)) {
            Some(port) => OptionalPort::Reserved { key, port },
            None => OptionalPort::Default { key },
        })
    }

    /// Opens the port with `bind`. Logs a warning and returns `None` if the port stays closed.
    pub async fn open<T>(self, bind: impl Future<Output = Result<T>>) -> Result<Option<T>> {
        let (key, error) = match self {
            OptionalPort::Named => return bind.await.map(Some),
            OptionalPort::Default { key } => match bind.await {
                Ok(open) => return Ok(Some(open)),
                Err(error) => (key, error),
            },
            OptionalPort::Reserved { key, port } => {
                (key, Error::unavailable(format!("another setting of this peer uses port {port}")))
            }
        };
        tracing::warn!(
            %error,
            "a port stays closed, because its default address is not free; set {key} to a free address, or to [] if you \
             do not need it"
        );
        Ok(None)
    }
}

/// Returns the addresses that the peer needs, and those of the optional ports that its configuration names.
fn used_addresses(file: &File) -> Result<Vec<Multiaddr>> {
    let mut addresses = Vec::new();
    for key in [REST_API, PINNING_API, IPFS_PROXY, IPFS_GATEWAY, KUBO_API] {
        if file.is_present(key) {
            addresses.extend(file.multiaddrs(key)?);
        }
    }
    for service in [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector, ServiceKind::Gateway] {
        addresses.push(file.listen(service)?);
        addresses.extend(file.metrics_listen(service)?);
    }
    Ok(addresses)
}

fn tcp_port(address: &Multiaddr) -> Option<u16> {
    address.iter().find_map(|part| if let Protocol::Tcp(port) = part { Some(port) } else { None })
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use serde_json::json;

    use super::*;

    async fn open(file: &File, bound: Result<()>) -> Result<Option<()>> {
        OptionalPort::of(file, IPFS_GATEWAY).unwrap().open(ready(bound)).await
    }

    #[tokio::test]
    async fn only_a_port_that_the_configuration_names_must_be_free() {
        let taken = || Err(Error::unavailable("taken"));
        assert!(open(&File::defaults(), taken()).await.is_err());
        let unnamed = File::defaults().without(IPFS_GATEWAY);
        assert_eq!(open(&unnamed, taken()).await.unwrap(), None);
        assert_eq!(open(&unnamed, Ok(())).await.unwrap(), Some(()));
    }

    #[tokio::test]
    async fn a_default_never_takes_the_port_of_another_setting() {
        for key in [REST_API, IPFS_PROXY, "services.monitor.listen_multiaddress"] {
            let file = File::defaults().without(IPFS_GATEWAY).with(key, json!("/ip4/0.0.0.0/tcp/8080"));
            assert_eq!(open(&file, Ok(())).await.unwrap(), None, "{key}");
        }
    }
}
