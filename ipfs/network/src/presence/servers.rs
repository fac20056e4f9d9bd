//! The DHT servers that are closest to this node's ID, at which others look for its addresses.

use std::sync::Arc;

use futures::future::join_all;
use multiaddr::Multiaddr;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use crate::Result;
use crate::dht::{CLOSEST, Dht};
use crate::swarm::{Connection, Contact, Hold, Swarm, identify, reach};

/// Keeps the connections to the servers while it exists.
pub struct ClosestServers<'a> {
    swarm: &'a Arc<Swarm>,
    dht: &'a Dht,
    protocols: &'static [&'static str],
    servers: Vec<Contact>,
    _holds: Vec<Hold>,
}

impl<'a> ClosestServers<'a> {
    /// Also returns why there are none.
    pub(crate) async fn find(
        swarm: &'a Arc<Swarm>,
        dht: &'a Dht,
        protocols: &'static [&'static str],
    ) -> (ClosestServers<'a>, Result<()>) {
        let (mut servers, outcome) = match dht.closest(swarm.own.to_bytes()).await {
            Ok(found) => (found.servers, Ok(())),
            Err(error) => (Vec::new(), Err(error)),
        };
        servers.truncate(CLOSEST);
        let connected = servers.iter().filter_map(|server| swarm.connection(&server.peer));
        let holds = connected.map(|connection| connection.hold()).collect();
        (ClosestServers { swarm, dht, protocols, servers, _holds: holds }, outcome)
    }

    pub fn count(&self) -> usize {
        self.servers.len()
    }

    async fn connect(&self, servers: impl Iterator<Item = &Contact>) -> Vec<Arc<Connection>> {
        let attempts: Vec<_> = servers.map(|server| self.swarm.connect(server)).collect();
        join_all(attempts).await.into_iter().flatten().collect()
    }

    /// Connects to a few servers that are chosen at random.
    pub(super) async fn connect_to_some(&self, count: usize) -> Vec<Arc<Connection>> {
        let chosen: Vec<&Contact> = self.servers.sample(&mut rand::rng(), count).collect();
        self.connect(chosen.into_iter()).await
    }

    /// Asks some servers to dial back, and records the result in the addresses of the swarm. Returns `false` if that has
    /// shown nothing.
    pub async fn check_port(&self) -> bool {
        let mut connections = self.connect(self.servers.iter()).await;
        connections.shuffle(&mut rand::rng());
        reach::check(self.swarm, &connections).await
    }

    /// Sends the node's addresses to the servers and to all other connected nodes. Returns how many of the servers then
    /// name one of `addresses`.
    pub async fn inform(&self, addresses: &[Multiaddr]) -> usize {
        self.connect(self.servers.iter()).await;
        let connections = self.swarm.connections();
        let mut pushes = Vec::new();
        for connection in &connections {
            pushes
                .push(async { identify::push(self.swarm, connection, self.protocols).await.map(|()| connection.peer) });
        }
        let told: Vec<_> = join_all(pushes).await.into_iter().flatten().collect();

        let mut questions = Vec::new();
        for server in self.servers.iter().filter(|server| told.contains(&server.peer) && !addresses.is_empty()) {
            questions.push(self.dht.has_own_address(server, addresses));
        }
        join_all(questions).await.into_iter().filter(|is_informed| *is_informed).count()
    }
}
