//! Asks the router of a home network to forward the node's port (UPnP).

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use igd_next::aio::Gateway;
use igd_next::aio::tokio::{Tokio, search_gateway};
use igd_next::{AddPortError, PortMappingProtocol, SearchOptions};
use parking_lot::Mutex;
use pinfold_base::address::is_public;
use tokio::time::timeout;

/// The node renews it much more often. After a crash, the port stays forwarded for at most this time.
const LEASE_SECONDS: u32 = 1800;
const DESCRIPTION: &str = "Pinfold";
const SEARCH_DEADLINE: Duration = Duration::from_secs(4);
const REQUEST_DEADLINE: Duration = Duration::from_secs(30);
/// The process is about to end.
const END_DEADLINE: Duration = Duration::from_secs(2);
/// Number of outside ports that are tried, from the node's own on.
const PORTS: u16 = 10;

#[derive(Default)]
pub struct PortMapping(Mutex<Option<Lease>>);

#[derive(Clone)]
struct Lease {
    router: Gateway<Tokio>,
    outside_port: u16,
}

impl PortMapping {
    /// Gets or renews a lease for one of the open ports. Returns the outside port, or the reason why there is none.
    pub async fn request(&self, listening: &[SocketAddr]) -> Result<u16, String> {
        let earlier = self.0.lock().clone().map(|lease| lease.outside_port);
        let leasing = timeout(REQUEST_DEADLINE, lease(listening, earlier));
        let lease = leasing.await.map_err(|_| "the router does not answer".to_owned())??;
        let port = lease.outside_port;
        if earlier != Some(port) {
            tracing::info!(port, "the router forwards a TCP port to this node (UPnP), until the peer stops");
        }
        *self.0.lock() = Some(lease);
        Ok(port)
    }

    pub fn has_worked(&self) -> bool {
        self.0.lock().is_some()
    }

    pub async fn end(&self) {
        let Some(Lease { router, outside_port }) = self.0.lock().take() else { return };
        match timeout(END_DEADLINE, router.remove_port(PortMappingProtocol::TCP, outside_port)).await {
            Ok(Ok(())) => tracing::info!(port = outside_port, "the router no longer forwards the port"),
            Ok(Err(_)) | Err(_) => {
                tracing::warn!(port = outside_port, "the router forwards the port until its lease ends")
            }
        }
    }
}

async fn lease(listening: &[SocketAddr], earlier_port: Option<u16>) -> Result<Lease, String> {
    let socket = listening.iter().find(|socket| socket.is_ipv4() && !socket.ip().is_loopback());
    let socket = socket.ok_or("the node does not listen on an IPv4 address of the local network")?;
    let mut options = SearchOptions::default();
    options.bind_addr = SocketAddr::new(socket.ip(), 0);
    options.timeout = Some(SEARCH_DEADLINE);
    let router = search_gateway(options).await.map_err(|_| "no router has answered; it may have UPnP turned off")?;

    let outside_ip = router.get_external_ip().await.map_err(|_| "the router does not tell its outside address")?;
    if !is_public(outside_ip) {
        return Err(format!("the router has the address {outside_ip}, so it is behind another NAT"));
    }
    let own_ip = if socket.ip().is_unspecified() { ip_towards(router.addr)? } else { socket.ip() };
    let own = SocketAddr::new(own_ip, socket.port());

    for outside_port in earlier_port.into_iter().chain(own.port()..own.port().saturating_add(PORTS)) {
        match router.add_port(PortMappingProtocol::TCP, outside_port, own, LEASE_SECONDS, DESCRIPTION).await {
            Ok(()) => return Ok(Lease { router, outside_port }),
            Err(AddPortError::PortInUse) => {}
            Err(error) => return Err(format!("the router has refused: {error}")),
        }
    }
    Err("the router forwards the ports to other machines".to_owned())
}

/// The address of this machine in the network of the router. This sends nothing.
fn ip_towards(router: SocketAddr) -> Result<IpAddr, String> {
    let find = || {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.connect(router)?;
        socket.local_addr()
    };
    find().map(|own| own.ip()).map_err(|error| format!("there is no route to the router: {error}"))
}
