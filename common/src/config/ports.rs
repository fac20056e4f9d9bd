//! Checks the addresses on which the services of a peer listen, without opening their ports.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};

use multiaddr::Multiaddr;

use super::{File, listen_key_name, metrics_key};
use crate::address::host_port;
use crate::security::tls::ServiceKind;
use crate::{Error, Result};

impl File {
    /// Fails if a service could not listen on one of its addresses, even if no other program used the port.
    pub fn check_ports(&self) -> Result<()> {
        let mut sockets: Vec<(&str, SocketAddr)> = Vec::new();
        for (key, address) in self.listen_addresses()? {
            // Names are not resolved here.
            let Ok(socket) = host_port(&address).map_err(|error| error.context(key))?.parse::<SocketAddr>() else {
                continue;
            };
            if TcpListener::bind((socket.ip(), 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable) {
                let host = socket.ip();
                return Err(Error::invalid(format!(
                    "{key}: {host} is not an address of this machine; choose another address"
                )));
            }
            if let Some((other, _)) = sockets.iter().find(|(_, other)| overlap(socket, *other)) {
                return Err(Error::invalid(format!(
                    "{key}: {other} has port {} too; choose another port",
                    socket.port()
                )));
            }
            sockets.push((key, socket));
        }
        Ok(())
    }

    /// The addresses without which a service does not start, each with its key.
    fn listen_addresses(&self) -> Result<Vec<(&'static str, Multiaddr)>> {
        let mut found = Vec::new();

        for service in [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector, ServiceKind::Gateway] {
            if service != ServiceKind::Gateway {
                found.push((listen_key_name(service), self.listen(service)?));
            }
            let metrics_address = self.metrics_listen(service)?;
            if let (Some(key), Some(address)) = (metrics_key(service), metrics_address) {
                found.push((key, address));
            }
        }

        let mut optional = vec!["api.pinsvcapi.http_listen_multiaddress", "api.ipfsproxy.http_listen_multiaddress"];
        if self.string("ipfs.backend")? == "embedded" {
            optional.push("ipfs.gateway.http_listen_multiaddress");
        }
        // An optional port stays closed if its default address cannot be used.
        let configured = optional.into_iter().filter(|key| self.is_present(key));
        for key in std::iter::once(listen_key_name(ServiceKind::Gateway)).chain(configured) {
            found.extend(self.multiaddrs(key)?.into_iter().map(|address| (key, address)));
        }
        Ok(found)
    }
}

fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let is_any = one.is_ipv4() == other.is_ipv4() && (one.ip().is_unspecified() || other.ip().is_unspecified());
    one.port() == other.port() && one.port() != 0 && (one.ip() == other.ip() || is_any)
}
