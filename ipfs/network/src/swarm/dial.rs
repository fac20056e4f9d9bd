//! Connects to other nodes. Errors do not say what happened at an address, so that nobody can scan ports with them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{FuturesUnordered, StreamExt as _};
use pinfold_base::PeerId;
use pinfold_base::address::is_public;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::address::Transport;
use super::connection::Way;
use super::handshake::Role;
use super::slots::Slot;
use super::socket::{Pipe, Socket, bind_to_dial};
use super::{Connection, Contact, Hold, Route, Swarm, Trust, identify, relay, websocket};
use crate::wire::{invalid, within};

/// Timeout for reaching a node at any of its addresses.
pub const DIAL_DEADLINE: Duration = Duration::from_secs(8);

/// Time after which the next address is tried although the previous one may still answer.
const HEAD_START: Duration = Duration::from_millis(250);

/// Silence from which a connection is doubted if its node is said to be at another host, and the time that it then has to
/// answer a ping.
const DOUBT_AFTER: Duration = Duration::from_secs(2);
const PROBE_DEADLINE: Duration = Duration::from_secs(2);

type Attempt<'a> = BoxFuture<'a, Option<Arc<Connection>>>;

impl Swarm {
    /// Returns a connection to a node. Dials it if there is none, or if the node seems to have moved.
    pub fn connect<'a>(self: &'a Arc<Self>, contact: &'a Contact) -> Attempt<'a> {
        let connecting = async move {
            let known = self.connection(&contact.peer);
            if let Some(connection) = &known
                && !seems_dead(connection, contact).await
            {
                return known;
            }
            let Some(dialed) =
                self.dial_unless(contact, |existing| Some(existing.id()) != known.as_ref().map(|dead| dead.id())).await
            else {
                return self.connection(&contact.peer);
            };
            if let Some(dead) = known {
                dead.close();
            }
            Some(dialed)
        };
        connecting.boxed()
    }

    /// Dials a node that has come through a relay.
    pub(super) async fn dial_back(self: &Arc<Self>, mut contact: Contact) -> Option<Arc<Connection>> {
        contact.addresses.retain(|address| Route::of(address).is_some_and(|route| route.relay.is_none()));
        self.dial_unless(&contact, |existing| !existing.is_relayed()).await
    }

    /// `is_enough` decides about a connection that exists when it is this task's turn to dial.
    async fn dial_unless(
        self: &Arc<Self>,
        contact: &Contact,
        is_enough: impl Fn(&Connection) -> bool,
    ) -> Option<Arc<Connection>> {
        if contact.peer == self.own {
            return None;
        }
        let lock = self.dial_lock(contact.peer);
        let _guard = timeout(DIAL_DEADLINE, lock.lock()).await.ok()?;
        if let Some(connection) = self.connection(&contact.peer).filter(|connection| is_enough(connection)) {
            return Some(connection);
        }
        let routes = contact.addresses.iter().filter_map(Route::of);
        let attempts = routes.map(|route| self.dial(contact.peer, route, contact.trust).boxed()).collect();
        timeout(DIAL_DEADLINE, first(attempts)).await.ok()?
    }

    /// The public sockets that the configured addresses of this node stand for.
    pub(super) async fn configured_sockets(&self) -> Vec<SocketAddr> {
        let mut sockets = Vec::new();
        for route in self.addresses.configured.iter().filter_map(Route::of) {
            let resolved = timeout(DIAL_DEADLINE, self.resolver.sockets(route, self.own, Trust::OnlyPublic)).await;
            sockets.extend(resolved.unwrap_or_default().into_iter().map(|(socket, _)| socket));
        }
        sockets
    }

    /// Whether this node itself answers at a socket.
    pub(super) async fn leads_here(&self, socket: SocketAddr) -> bool {
        let dialing = within(DIAL_DEADLINE, async {
            let pipe = Socket::new(TcpStream::connect(socket).await?, self.traffic.clone())?.into_pipe();
            self.handshake.run(pipe, Role::Client).await
        });
        dialing.await.is_ok_and(|secured| secured.peer == self.own)
    }

    fn dial_lock(&self, peer: PeerId) -> Arc<tokio::sync::Mutex<()>> {
        let mut dials = self.dials.lock();
        let entry = dials.entry(peer).or_default();
        let lock = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&lock);
        lock
    }

    async fn dial(self: &Arc<Self>, peer: PeerId, route: Route, trust: Trust) -> Option<Arc<Connection>> {
        let Some(relay) = route.relay else { return self.dial_directly(peer, route, trust).await };
        let relay = match self.connection(&relay) {
            Some(connection) => connection,
            None => self.dial_directly(relay, route, trust).await?,
        };
        let hold = relay.hold();
        // The other node is behind NAT. It will dial back if it is told where, or else punch a hole.
        if let Some(outside) = identify::outside_socket(&relay).await
            && is_public(outside.ip())
            && self.addresses.public().is_empty()
        {
            self.addresses.guess(outside.ip());
        }
        let slot = self.slots.take(None, &self.shutdown)?;
        let way = Way { address: relay::address_through(&relay), is_incoming: false, local_port: None };
        let pipe = async { Ok(Box::new(relay::connect(&relay, peer).await?) as Pipe) };
        self.establish(peer, way, pipe, slot, Some(hold)).await
    }

    pub(super) async fn dial_directly(
        self: &Arc<Self>,
        peer: PeerId,
        route: Route,
        trust: Trust,
    ) -> Option<Arc<Connection>> {
        let sockets = self.resolver.sockets(route, peer, trust).await;
        let attempts = sockets.into_iter().map(|(socket, transport)| self.dial_socket(peer, socket, transport).boxed());
        first(attempts.collect()).await
    }

    async fn dial_socket(
        self: &Arc<Self>,
        peer: PeerId,
        socket: SocketAddr,
        transport: Transport,
    ) -> Option<Arc<Connection>> {
        let slot = self.slots.take(None, &self.shutdown)?;
        let bound = bind_to_dial(socket, 0).inspect_err(|error| tracing::debug!(%error, "cannot dial")).ok()?;
        let local_port = bound.local_addr().ok().map(|local| local.port());
        let way = Way { address: transport.at(socket), is_incoming: false, local_port };
        let pipe = async {
            let tcp = Socket::new(bound.connect(socket).await?, self.traffic.clone())?;
            websocket::upgrade(tcp, &transport, socket.port()).await
        };
        self.establish(peer, way, pipe, slot, None).await
    }

    async fn establish(
        self: &Arc<Self>,
        peer: PeerId,
        way: Way,
        pipe: impl Future<Output = io::Result<Pipe>>,
        slot: Slot,
        relay: Option<Hold>,
    ) -> Option<Arc<Connection>> {
        let _hold = slot.hold();
        let address = way.address.clone();
        let established = async {
            let secured = self.handshake.run(pipe.await?, Role::Client).await?;
            if secured.peer != peer {
                return Err(invalid("another node has this address"));
            }
            self.add(secured, way, slot, relay)
        };
        established.await.inspect_err(|error| tracing::trace!(%peer, %address, %error, "cannot connect")).ok()
    }
}

/// Whether a node is said to be at other hosts than that of its connection, and does not answer there.
async fn seems_dead(connection: &Connection, contact: &Contact) -> bool {
    let host = connection.address.iter().next();
    let is_elsewhere = contact.addresses.iter().all(|address| address.iter().next() != host);
    if contact.addresses.is_empty() || !is_elsewhere || connection.silence.duration() < DOUBT_AFTER {
        return false;
    }
    // Only the silence counts.
    let _ = timeout(PROBE_DEADLINE, connection.ping()).await;
    connection.silence.duration() > PROBE_DEADLINE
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
