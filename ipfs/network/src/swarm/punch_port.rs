//! Finds the ports from which this node punches holes. It uses the port of an open connection, because the *witness* at the
//! other end can say how that port looks from outside.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pinfold_base::PeerId;
use tokio::time::timeout;

use super::{Connection, Hold, Route, Swarm, Trust, identify, ip_of};

/// Maximum number of nodes to which holes are punched from one port.
const MAX_PUNCHED_NODES: usize = 64;

/// Timeout for a second connection to a witness.
const REDIAL_DEADLINE: Duration = Duration::from_secs(3);

pub struct Port {
    pub local: u16,
    pub outside: SocketAddr,
    /// A NAT keeps the port's mapping for as long as its connection is open.
    _hold: Hold,
    _redialed: Option<Redialed>,
}

/// A connection that was made only for its port.
struct Redialed(Arc<Connection>);

impl Drop for Redialed {
    fn drop(&mut self) {
        self.0.close_unless_held();
    }
}

/// A NAT remembers a connection that has ended or failed, and does not let a new one between the same ports through. So each
/// round with a node needs another port. Returns `false` if this one has been used.
fn claim(witness: &Connection, peer: PeerId) -> bool {
    let mut punched = witness.punched_nodes.lock();
    let is_unused = !punched.contains(&peer) && punched.len() < MAX_PUNCHED_NODES;
    if is_unused {
        punched.push(peer);
    }
    is_unused
}

impl Swarm {
    /// Finds a port for IPv4 and one for IPv6, for one round with the node behind a relayed connection.
    pub(super) async fn punch_ports(self: &Arc<Self>, relayed: &Connection, trust: Trust) -> Vec<Port> {
        let mut witnesses: Vec<Arc<Connection>> = self.connections.lock().values().flatten().cloned().collect();
        witnesses.retain(|witness| {
            witness.local_port.is_some()
                && !witness.is_closed()
                && ip_of(&witness.address).is_some_and(|ip| trust.permits(ip))
        });
        // The relay is preferred, because it has already been asked.
        let relay = Route::of(&relayed.address).and_then(|route| route.relay);
        witnesses.sort_by_key(|witness| (Some(witness.peer) != relay, witness.id()));

        let mut ports = Vec::new();
        for is_ipv6 in [false, true] {
            let mut candidates = witnesses.iter();
            if let Some(witness) = candidates.find(|one| ip_of(&one.address).is_some_and(|ip| ip.is_ipv6() == is_ipv6))
            {
                ports.push(self.port_at(witness, relayed.peer, trust));
            }
        }
        join_all(ports).await.into_iter().flatten().collect()
    }

    async fn port_at(self: &Arc<Self>, witness: &Arc<Connection>, peer: PeerId, trust: Trust) -> Option<Port> {
        let mut redialed = None;
        if !claim(witness, peer) {
            let dialing = self.dial_directly(witness.peer, Route::of(&witness.address)?, trust);
            // If this fails, the used port is better than none.
            redialed = timeout(REDIAL_DEADLINE, dialing).await.ok().flatten().map(Redialed);
        }
        let connection = redialed.as_ref().map_or(witness, |redialed| &redialed.0);
        let hold = connection.hold();
        let outside = identify::outside_socket(connection).await.filter(|socket| trust.permits(socket.ip()))?;
        Some(Port { local: connection.local_port?, outside, _hold: hold, _redialed: redialed })
    }
}
