//! Opens the ports of the node, and accepts connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use super::address::tcp_address;
use super::connection::Way;
use super::handshake::Role;
use super::slots::Slot;
use super::{Addresses, Swarm, socket};
use crate::NetworkConfig;
use crate::wire::within;

const BACKLOG: i32 = 256;
pub(super) const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);

/// Pause after accepting has failed, for example because the process has too many open files.
const ERROR_PAUSE: Duration = Duration::from_millis(250);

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
    let listening = listeners.iter().filter_map(|listener| listener.local_addr().ok()).collect();
    (Addresses::new(listening, problem, config.announced.clone()), listeners)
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
        let pipe = socket::Socket::new(tcp, self.traffic.clone())?.into_pipe();
        let secured = self.handshake.run(pipe, Role::Server).await?;
        self.add(secured, Way::incoming(tcp_address(from.ip(), from.port())), slot, None)?;
        self.addresses.outside.lock().accepted(from.ip(), Instant::now());
        Ok(())
    }
}
