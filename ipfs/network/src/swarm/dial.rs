//! Connects to other nodes. Errors do not say what happened at an address, so that nobody can scan ports with them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{FuturesUnordered, StreamExt as _};
use multiaddr::{Multiaddr, Protocol};
use pinfold_base::PeerId;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use yamux::Mode;

use super::address::{Target, tcp_address};
use super::slots::Slot;
use super::socket::{Pipe, pipe};
use super::{Connection, Contact, Hold, Route, Swarm, Trust, relay};
use crate::wire::invalid;

/// Timeout for reaching a node at any of its addresses.
pub const DIAL_DEADLINE: Duration = Duration::from_secs(8);

/// Time after which the next address is tried although the previous one may still answer.
const HEAD_START: Duration = Duration::from_millis(250);

type Attempt<'a> = BoxFuture<'a, Option<Arc<Connection>>>;

impl Swarm {
    /// Returns a connection to a node, and dials it if there is none.
    pub fn connect<'a>(self: &'a Arc<Self>, contact: &'a Contact) -> Attempt<'a> {
        let dialing = async move {
            let lock = self.dial_lock(contact.peer);
            let _guard = lock.lock().await;
            if let Some(connection) = self.connection(&contact.peer) {
                return Some(connection);
            }
            if contact.peer == self.own {
                return None;
            }
            let routes = contact.addresses.iter().filter_map(Route::of);
            let attempts = routes.map(|route| self.dial(contact.peer, route, contact.trust).boxed()).collect();
            first(attempts).await
        };
        timeout(DIAL_DEADLINE, dialing).map(|dialed| dialed.ok().flatten()).boxed()
    }

    fn dial_lock(&self, peer: PeerId) -> Arc<tokio::sync::Mutex<()>> {
        let mut dials = self.dials.lock();
        let entry = dials.entry(peer).or_default();
        let lock = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&lock);
        lock
    }

    async fn dial(self: &Arc<Self>, peer: PeerId, route: Route, trust: Trust) -> Option<Arc<Connection>> {
        let Some(relay) = route.relay else { return self.dial_directly(peer, route.target, trust).await };
        let relay = match self.connection(&relay) {
            Some(connection) => connection,
            None => self.dial_directly(relay, route.target, trust).await?,
        };
        let hold = relay.hold();
        let slot = self.slots.take(None, &self.shutdown)?;
        let address = relay.address.clone().with(Protocol::P2p(relay.peer)).with(Protocol::P2pCircuit);
        let pipe = async { Ok(Box::new(relay::connect(&relay, peer).await?) as Pipe) };
        self.establish(peer, address, pipe, slot, Some(hold)).await
    }

    async fn dial_directly(self: &Arc<Self>, peer: PeerId, target: Target, trust: Trust) -> Option<Arc<Connection>> {
        let sockets = self.resolver.sockets(target, peer, trust).await;
        let attempts = sockets.into_iter().map(|socket| self.dial_socket(peer, socket).boxed()).collect();
        first(attempts).await
    }

    async fn dial_socket(self: &Arc<Self>, peer: PeerId, socket: SocketAddr) -> Option<Arc<Connection>> {
        let slot = self.slots.take(None, &self.shutdown)?;
        let pipe = async { pipe(TcpStream::connect(socket).await?, self.traffic.clone()) };
        self.establish(peer, tcp_address(socket.ip(), socket.port()), pipe, slot, None).await
    }

    async fn establish(
        self: &Arc<Self>,
        peer: PeerId,
        address: Multiaddr,
        pipe: impl Future<Output = io::Result<Pipe>>,
        slot: Slot,
        relay: Option<Hold>,
    ) -> Option<Arc<Connection>> {
        let _hold = slot.hold();
        let established = async {
            let secured = self.handshake.run(pipe.await?, Mode::Client).await?;
            if secured.0 != peer {
                return Err(invalid("another node has this address"));
            }
            self.add(secured, address.clone(), false, slot, relay)
        };
        established.await.inspect_err(|error| tracing::trace!(%peer, %address, %error, "cannot connect")).ok()
    }
}

/// Starts the attempts one after the other, and returns the first connection.
async fn first(attempts: Vec<Attempt<'_>>) -> Option<Arc<Connection>> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    loop {
        if let Some(attempt) = waiting.next() {
            running.push(attempt);
        }
        tokio::select! {
            ended = running.next() => if let Some(connection) = ended? {
                return Some(connection);
            },
            () = sleep(HEAD_START), if waiting.len() > 0 => {}
        }
    }
}
