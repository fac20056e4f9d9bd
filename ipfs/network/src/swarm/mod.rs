//! The libp2p connections of a node, over TCP, WebSocket or a relay.

mod address;
mod connection;
mod dial;
mod handshake;
pub mod identify;
mod listen;
mod outside;
mod own;
pub mod punch;
mod punch_port;
pub mod reach;
pub mod relay;
mod resolve;
mod role;
mod silence;
mod slots;
mod socket;
mod websocket;

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use libp2p_identity::{Keypair, PublicKey};
use parking_lot::Mutex;
use pinfold_base::PeerId;
use pinfold_base::shutdown::Shutdown;
use tokio::sync::mpsc;

use self::connection::Way;
use self::handshake::{Handshake, Secured};
use self::resolve::Resolver;
use self::slots::{Slot, Slots};
use crate::NetworkConfig;
use crate::wire::invalid;

pub use crate::trust::Trust;
pub use address::{Contact, Route, Transport, ip_of};
pub use connection::{Connection, Incoming, PING, Stream};
pub use own::Addresses;
pub use slots::Hold;
pub use socket::Traffic;

/// Number of new streams that may wait for the task that hands them out.
const STREAM_QUEUE: usize = 64;

pub struct Swarm {
    key: PublicKey,
    pub own: PeerId,
    pub addresses: Addresses,
    pub traffic: Arc<Traffic>,
    handshake: Handshake,
    resolver: Resolver,
    slots: Slots,
    connections: Mutex<HashMap<PeerId, Vec<Arc<Connection>>>>,
    /// Lets one task at a time dial each node.
    dials: Mutex<HashMap<PeerId, Weak<tokio::sync::Mutex<()>>>>,
    streams: mpsc::Sender<Incoming>,
    shutdown: Shutdown,
}

impl Swarm {
    /// Opens the ports. Returns the streams that other nodes open. All connections end with `shutdown`.
    pub(crate) fn start(
        key: &Keypair,
        config: &NetworkConfig,
        shutdown: Shutdown,
    ) -> io::Result<(Arc<Swarm>, mpsc::Receiver<Incoming>)> {
        let (addresses, listeners) = listen::bind(config);
        let (streams, incoming) = mpsc::channel(STREAM_QUEUE);
        let swarm = Arc::new(Swarm {
            key: key.public(),
            own: key.public().to_peer_id(),
            addresses,
            traffic: Arc::default(),
            handshake: Handshake::new(key, config.swarm_key)?,
            resolver: Resolver::default(),
            slots: Slots::new(config.max_connections),
            connections: Mutex::default(),
            dials: Mutex::default(),
            streams,
            shutdown,
        });
        for listener in listeners {
            swarm.spawn(swarm.clone().accept_all(listener));
        }
        Ok((swarm, incoming))
    }

    /// Runs a task until the swarm ends.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let shutdown = self.shutdown.clone();
        tokio::spawn(async move { shutdown.race(task).await });
    }

    /// The best connection to a node.
    pub fn connection(&self, peer: &PeerId) -> Option<Arc<Connection>> {
        self.connections.lock().get(peer).and_then(|list| best(list))
    }

    /// The best connection to each connected node.
    pub fn connections(&self) -> Vec<Arc<Connection>> {
        self.connections.lock().values().filter_map(|list| best(list)).collect()
    }

    /// Waits until no connection to a node is left.
    pub(crate) async fn disconnected(&self, peer: &PeerId) {
        while let Some(connection) = self.connection(peer) {
            connection.closed().await;
        }
    }

    pub(crate) fn disconnect(&self, peer: &PeerId) {
        while let Some(connection) = self.connection(peer) {
            connection.close();
        }
    }

    /// Has to be called at this interval.
    pub(crate) fn tidy(&self, interval: Duration) {
        self.slots.close_idle();
        self.dials.lock().retain(|_, dial| dial.strong_count() > 0);
        self.traffic.received.sample(interval);
        self.traffic.sent.sample(interval);
    }

    /// Adds a connection whose handshake is complete. `relay` is the connection that carries it.
    fn add(
        self: &Arc<Self>,
        secured: Secured,
        way: Way,
        slot: Slot,
        relay: Option<Hold>,
    ) -> io::Result<Arc<Connection>> {
        let peer = secured.peer;
        let id = slot.id;
        if peer == self.own {
            return Err(invalid("this is the node's own address"));
        }
        let (connection, task) = Connection::new(secured, way, slot, self.streams.clone());
        self.connections.lock().entry(peer).or_default().push(connection.clone());
        let swarm = self.clone();
        tokio::spawn(async move {
            task.await;
            drop(relay);
            swarm.remove(peer, id);
        });
        Ok(connection)
    }

    fn remove(&self, peer: PeerId, connection_id: u64) {
        let mut connections = self.connections.lock();
        let list = connections.entry(peer).or_default();
        list.retain(|connection| connection.id() != connection_id);
        if list.is_empty() {
            connections.remove(&peer);
        }
    }
}

fn best(connections: &[Arc<Connection>]) -> Option<Arc<Connection>> {
    let open = connections.iter().filter(|connection| !connection.is_closed());
    open.max_by_key(|connection| (!connection.is_relayed(), connection.id())).cloned()
}
