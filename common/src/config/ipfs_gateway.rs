//! Determines where the IPFS gateway of the embedded node can be reached.

use multiaddr::{Multiaddr, Protocol};

use super::{File, PortCertificate};
use crate::Result;
use crate::address::{host_port, multiaddr_of, with_transport};
use crate::security::tls::ServiceKind;

const LISTEN: &str = "ipfs.gateway.http_listen_multiaddress";
const ANNOUNCE: &str = "ipfs.gateway.announce_multiaddress";

/// The addresses of the IPFS gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IpfsGateway {
    /// URL to show to users, with the first domain of the ACME certificate or, without such a certificate, the listen
    /// address.
    pub url: String,
    /// Multiaddresses at which other IPFS nodes reach the gateway.
    pub addresses: Vec<Multiaddr>,
    /// The addresses in `ipfs.gateway.announce_multiaddress`. Usually empty.
    pub announced: Vec<Multiaddr>,
}

impl File {
    /// Returns the addresses of the gateway. `None` if it has no listen address, or if the IPFS node is Kubo, which has
    /// its own gateway, and this one has not been asked for.
    pub fn ipfs_gateway(&self) -> Result<Option<IpfsGateway>> {
        let listen = self.multiaddrs(LISTEN)?;
        if listen.is_empty() {
            return Ok(None);
        }
        if self.string("ipfs.backend")? != "embedded" && !self.bool("ipfs.gateway.with_kubo")? {
            return Ok(None);
        }
        let (scheme, own) = match self.port_certificate("ipfs.gateway")? {
            None => ("http", listen),
            Some(PortCertificate::Files { .. }) => ("https", listen),
            Some(PortCertificate::Acme(_)) => ("https", self.acme_addresses()?),
        };
        let Some(first) = own.first() else { return Ok(None) };
        let url = format!("{scheme}://{}", host_port(first).map_err(|error| error.context(LISTEN))?);
        let announced = self.multiaddrs(ANNOUNCE)?;
        for address in &announced {
            host_port(address).map_err(|error| error.context(ANNOUNCE))?;
        }
        let reachable = match announced.is_empty() {
            true => own.iter().map(|address| self.without_wildcard(address)).collect::<Result<Vec<_>>>()?,
            false => announced.clone(),
        };
        let complete = |addresses: Vec<Multiaddr>| -> Vec<Multiaddr> {
            addresses.into_iter().map(|address| with_transport(address, scheme)).collect()
        };
        Ok(Some(IpfsGateway { url, addresses: complete(reachable), announced: complete(announced) }))
    }

    /// Returns an address for each domain of the ACME certificate. The port is 443, because the certificate authority
    /// has checked that this port leads to this peer.
    fn acme_addresses(&self) -> Result<Vec<Multiaddr>> {
        let domains = self.strings("tls.acme_domains")?;
        Ok(domains
            .into_iter()
            .map(|domain| Multiaddr::from(Protocol::Dns(domain.into())).with(Protocol::Tcp(443)))
            .collect())
    }

    /// Replaces a wildcard host, such as `0.0.0.0`, with the host at which other peers reach this peer.
    fn without_wildcard(&self, address: &Multiaddr) -> Result<Multiaddr> {
        let is_wildcard = match address.iter().next() {
            Some(Protocol::Ip4(ip)) => ip.is_unspecified(),
            Some(Protocol::Ip6(ip)) => ip.is_unspecified(),
            Some(_) | None => false,
        };
        if !is_wildcard {
            return Ok(address.clone());
        }
        let own = multiaddr_of(&self.announce(ServiceKind::Connector)?)?;
        Ok(own.iter().take(1).chain(address.iter().skip(1)).collect())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    type Setting = (&'static str, Value);

    fn gateway(changes: &[Setting]) -> Result<Option<IpfsGateway>> {
        let embedded = File::defaults().with("ipfs.backend", json!("embedded"));
        changes.iter().fold(embedded, |file, (key, value)| file.with(key, value.clone())).ipfs_gateway()
    }

    #[test]
    fn people_and_other_nodes_learn_an_address_that_they_can_reach() {
        let everywhere = (LISTEN, json!(["/ip4/0.0.0.0/tcp/80"]));
        let own = ("cluster.announce_multiaddress", json!(["/ip4/10.0.0.7/tcp/9096"]));
        let domains = ("tls.acme_domains", json!(["a.example", "b.example"]));
        let announced = (ANNOUNCE, json!(["/dns4/c.example/tcp/443/tls/http"]));
        let cases: [(&[Setting], &str, &[&str]); 4] = [
            (&[], "http://127.0.0.1:8080", &["/ip4/127.0.0.1/tcp/8080/http"]),
            (&[everywhere.clone(), own.clone()], "http://0.0.0.0:80", &["/ip4/10.0.0.7/tcp/80/http"]),
            (
                &[everywhere.clone(), domains],
                "https://a.example:443",
                &["/dns/a.example/tcp/443/tls/http", "/dns/b.example/tcp/443/tls/http"],
            ),
            (&[everywhere, own, announced], "http://0.0.0.0:80", &["/dns4/c.example/tcp/443/tls/http"]),
        ];
        for (changes, url, addresses) in cases {
            let found = gateway(changes).unwrap().unwrap();
            assert_eq!(found.url, url);
            assert_eq!(found.addresses.iter().map(Multiaddr::to_string).collect::<Vec<_>>(), addresses);
        }
    }

    #[test]
    fn only_an_embedded_node_with_a_listen_address_has_an_ipfs_gateway() {
        assert_eq!(gateway(&[(LISTEN, json!([]))]).unwrap(), None);
        assert_eq!(gateway(&[("ipfs.backend", json!("kubo"))]).unwrap(), None);
    }

    #[test]
    fn an_announced_address_must_have_a_host_and_a_port() {
        let error = gateway(&[(ANNOUNCE, json!(["/ip4/1.2.3.4"]))]).unwrap_err();
        assert!(error.message.starts_with(ANNOUNCE), "{error}");
    }
}
