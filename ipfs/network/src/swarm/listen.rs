//! Accepts connections, and knows at which addresses the node can be reached.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use multiaddr::{Multiaddr, Protocol};
use parking_lot::Mutex;
use pinfold_base::address::is_public;
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};
use yamux::Mode;

use super::address::tcp_address;
use super::slots::Slot;
use super::socket::pipe;
use super::{Connection, Swarm, Trust, ip_of};
use crate::NetworkConfig;
use crate::wire::within;

const BACKLOG: i32 = 256;
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);

/// Pause after accepting has failed, for example because the process has too many open files.
const ERROR_PAUSE: Duration = Duration::from_millis(250);

/// Time after which the addresses of the network interfaces are read again.
const INTERFACES_TTL: Duration = Duration::from_secs(30);

pub struct Addresses {
    /// The open ports.
    pub listening: Vec<SocketAddr>,
    /// Why a port is not open.
    pub problem: Option<String>,
    configured: Vec<Multiaddr>,
    interfaces: Mutex<Option<(Instant, Vec<Multiaddr>)>>,
    pub(super) outside: Mutex<Outside>,
}

/// What other nodes have shown about the way to this one.
#[derive(Default)]
pub(super) struct Outside {
    /// When a node with a public address last connected.
    pub reached_at: Option<Instant>,
    /// When other nodes last tried to connect in vain.
    pub missed_at: Option<Instant>,
    /// The address of a NAT that forwards the port.
    pub forwarded: Option<Multiaddr>,
}

impl Addresses {
    /// A port that cannot be opened does not stop the node, because it can still dial.
    pub(super) fn bind(config: &NetworkConfig) -> (Addresses, Vec<TcpListener>) {
        let mut listeners = Vec::new();
        let mut problem = None;
        for socket in &config.listen {
            let is_any_ipv6 = socket.is_ipv6() && socket.ip().is_unspecified();
            match listen(*socket) {
                Ok(listener) => listeners.push(listener),
                // Many machines have no IPv6.
                Err(error) if is_any_ipv6 && error.kind() != io::ErrorKind::AddrInUse => {}
                Err(error) => problem = Some(format!("cannot listen on {socket}: {error}")),
            }
        }

        let addresses = Addresses {
            listening: listeners.iter().filter_map(|listener| listener.local_addr().ok()).collect(),
            problem,
            configured: config.announced.clone(),
            interfaces: Mutex::default(),
            outside: Mutex::default(),
        };
        (addresses, listeners)
    }

    /// All addresses of the node, the public ones first.
    pub fn all(&self) -> Vec<Multiaddr> {
        if !self.configured.is_empty() {
            return self.configured.clone();
        }
        let mut all = self.of_interfaces();
        if let Some(forwarded) = &self.outside.lock().forwarded
            && !all.contains(forwarded)
        {
            all.push(forwarded.clone());
        }
        all.sort_by_key(scope);
        all
    }

    pub fn public(&self) -> Vec<Multiaddr> {
        self.all().into_iter().filter(|address| scope(address) == Scope::Internet).collect()
    }

    /// The port at which strangers are expected. A NAT may forward a configured one to another port.
    pub fn outside_port(&self) -> Option<u16> {
        for address in self.configured.iter().filter(|address| scope(address) == Scope::Internet) {
            for part in address {
                if let Protocol::Tcp(port) = part {
                    return Some(port);
                }
            }
        }
        self.listening.first().map(SocketAddr::port)
    }

    /// The addresses that are of use to the node at the other end of a connection.
    pub fn seen_from(&self, connection: &Connection) -> Vec<Multiaddr> {
        self.all().into_iter().filter(|address| scope(address) <= scope(&connection.address)).collect()
    }

    /// Whether the node can be reached from the internet, by the latest evidence. `None` if there is none.
    pub fn is_reachable(&self) -> Option<bool> {
        let Outside { reached_at, missed_at, .. } = *self.outside.lock();
        if reached_at.is_none() && missed_at.is_none() {
            return None;
        }
        Some(reached_at > missed_at)
    }

    /// Whether it is certain that strangers cannot connect.
    pub fn is_cut_off(&self) -> bool {
        self.listening.is_empty() || self.is_reachable() == Some(false)
    }

    fn of_interfaces(&self) -> Vec<Multiaddr> {
        let mut cached = self.interfaces.lock();
        cached.take_if(|(at, _)| at.elapsed() > INTERFACES_TTL);
        let (_, addresses) = cached.get_or_insert_with(|| {
            let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
            let addresses = self.listening.iter().flat_map(|socket| addresses_of_socket(*socket, &interfaces));
            (Instant::now(), addresses.collect())
        });
        addresses.clone()
    }
}

/// A socket without a specific IP address listens on all interfaces.
fn addresses_of_socket(socket: SocketAddr, interfaces: &[if_addrs::Interface]) -> Vec<Multiaddr> {
    if !socket.ip().is_unspecified() {
        return vec![tcp_address(socket.ip(), socket.port())];
    }
    let is_usable = |ip: &IpAddr| ip.is_ipv4() == socket.is_ipv4() && Trust::AlsoPrivate.permits(*ip);
    let ips = interfaces.iter().map(if_addrs::Interface::ip).filter(is_usable);
    ips.map(|ip| tcp_address(ip, socket.port())).collect()
}

/// From how far away an address can be used.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Internet,
    Site,
    Machine,
}

fn scope(address: &Multiaddr) -> Scope {
    match ip_of(address) {
        Some(ip) if ip.is_loopback() => Scope::Machine,
        Some(ip) if !is_public(ip) => Scope::Site,
        Some(_) | None => Scope::Internet,
    }
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

impl Swarm {
    pub(super) async fn accept_all(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((tcp, from)) => {
                    let Some(slot) = self.slots.take(Some(from.ip()), &self.shutdown) else { continue };
                    let swarm = self.clone();
                    let end = slot.end.clone();
                    tokio::spawn(async move {
                        let handshake = within(HANDSHAKE_DEADLINE, swarm.accept(tcp, from, slot));
                        if let Some(Err(error)) = end.race(handshake).await {
                            tracing::trace!(%from, %error, "a handshake has failed");
                        }
                    });
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a connection");
                    sleep(ERROR_PAUSE).await;
                }
            }
        }
    }

    async fn accept(self: &Arc<Self>, tcp: TcpStream, from: SocketAddr, slot: Slot) -> io::Result<()> {
        let secured = self.handshake.run(pipe(tcp, self.traffic.clone())?, Mode::Server).await?;
        self.add(secured, tcp_address(from.ip(), from.port()), true, slot, None)?;
        if is_public(from.ip()) {
            self.addresses.outside.lock().reached_at = Some(Instant::now());
        }
        Ok(())
    }
}
