//! Hole punching (DCUtR, <https://github.com/libp2p/specs/blob/master/relay/DCUtR.md>). Two nodes that are connected
//! through a relay tell each other their outside addresses, and dial them at the same time, so that each NAT or firewall
//! takes the other node's dial for an answer. The node that was called through the relay begins.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::AsyncWriteExt as _;
use futures::future::{FutureExt as _, select_ok};
use multiaddr::Multiaddr;
use pinfold_base::PeerId;
use tokio::time::{Instant, sleep, timeout};

use super::address::{Target, tcp_address};
use super::connection::Way;
use super::handshake::Role;
use super::listen::HANDSHAKE_DEADLINE;
use super::punch_port::Port;
use super::socket::{Socket, bind_to_dial};
use super::{Connection, Route, Stream, Swarm, Transport, Trust};
use crate::wire::{self, invalid, within};

pub const DCUTR: &str = "/libp2p/dcutr";
const MAX_MESSAGE_BYTES: usize = 4096;

/// The kinds of messages.
const CONNECT: i32 = 100;
const SYNC: i32 = 300;

/// Maximum number of rounds on one connection, as in Kubo, and of the other node's addresses that are dialed in each.
const MAX_ROUNDS: u32 = 3;
const MAX_SOCKETS: usize = 4;

/// Timeouts for the exchange of addresses, and for the dials that follow it.
const EXCHANGE_DEADLINE: Duration = Duration::from_secs(10);
const DIAL_DEADLINE: Duration = Duration::from_secs(6);

/// Time for which a node waits for the next round, or for a direct connection. Kubo first dials this node for up to 10
/// seconds, and gives each round as long.
const ROUND_DEADLINE: Duration = Duration::from_secs(15);
const CONNECTION_INTERVAL: Duration = Duration::from_millis(50);

/// Time for which the answering node lets the other one begin the handshake, in addition to a round trip of at most the
/// maximum. The node that has begun the punch waits longer by the factor, so that two nodes of this kind agree.
const MIN_PATIENCE: Duration = Duration::from_millis(500);
const MAX_ROUND_TRIP: Duration = Duration::from_millis(1500);
const PATIENCE_FACTOR: u32 = 3;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Message {
    #[prost(int32, optional, tag = 1)]
    kind: Option<i32>,
    #[prost(bytes, repeated, tag = 2)]
    addresses: Vec<Vec<u8>>,
}

impl Message {
    fn connect(ports: &[Port]) -> Message {
        let addresses = ports.iter().map(|port| tcp_address(port.outside.ip(), port.outside.port()).to_vec());
        Message { kind: Some(CONNECT), addresses: addresses.collect() }
    }

    /// The sender's addresses with plain TCP that may be dialed.
    pub fn sockets(self, trust: Trust) -> Vec<SocketAddr> {
        let mut sockets = Vec::new();
        for address in self.addresses.into_iter().filter_map(|address| Multiaddr::try_from(address).ok()) {
            let Some(Route { target: Target::Ip(ip, port), transport: Transport::Tcp, relay: None }) =
                Route::of(&address)
            else {
                continue;
            };
            let socket = SocketAddr::new(ip.to_canonical(), port);
            if trust.permits(ip) && !sockets.contains(&socket) && sockets.len() < MAX_SOCKETS {
                sockets.push(socket);
            }
        }
        sockets
    }
}

async fn read(stream: &mut Stream, kind: i32) -> io::Result<Message> {
    let message: Message = wire::read(stream, MAX_MESSAGE_BYTES).await?;
    if message.kind != Some(kind) {
        return Err(invalid("a message of the hole punch has the wrong kind"));
    }
    Ok(message)
}

/// What the two nodes have agreed on.
struct Round {
    sockets: Vec<SocketAddr>,
    /// Through the relay.
    round_trip: Duration,
}

impl Round {
    fn patience(&self) -> Duration {
        MIN_PATIENCE + self.round_trip.min(MAX_ROUND_TRIP)
    }
}

impl Swarm {
    /// Punches a hole to a node that has come through a relay.
    pub(super) async fn begin_punch(self: &Arc<Self>, relayed: &Connection, trust: Trust) -> io::Result<()> {
        let mut outcome = Err(io::ErrorKind::HostUnreachable.into());
        for _ in 0..MAX_ROUNDS {
            let ports = self.ports(relayed, trust).await?;
            let mut stream = relayed.open(&[DCUTR]).await?;
            let exchange = within(EXCHANGE_DEADLINE, async {
                let started = Instant::now();
                wire::write(&mut stream, &Message::connect(&ports)).await?;
                let sockets = read(&mut stream, CONNECT).await?.sockets(trust);
                let round_trip = started.elapsed();
                wire::write(&mut stream, &Message { kind: Some(SYNC), addresses: Vec::new() }).await?;
                stream.close().await?;
                Ok(Round { sockets, round_trip })
            });
            let round = exchange.await?;
            // The other node dials when the last message arrives.
            sleep(round.round_trip / 2).await;
            outcome = self.punch(relayed.peer, &ports, &round.sockets, PATIENCE_FACTOR * round.patience()).await;
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    /// Takes part in one round that a node begins which this one has called through a relay.
    pub(crate) async fn answer_punch(
        self: &Arc<Self>,
        relayed: &Connection,
        mut stream: Stream,
        trust: Trust,
    ) -> io::Result<()> {
        // Otherwise, anybody could make this node dial anybody, as often as they like.
        if !relayed.is_relayed() || relayed.is_incoming || !relayed.punch_rounds.send_if_modified(count_round) {
            return Err(invalid("this connection allows no further hole punch"));
        }
        let mut later_rounds = relayed.punch_rounds.subscribe();
        let answering = async {
            let ports = self.ports(relayed, trust).await?;
            let exchange = within(EXCHANGE_DEADLINE, async {
                let sockets = read(&mut stream, CONNECT).await?.sockets(trust);
                let started = Instant::now();
                wire::write(&mut stream, &Message::connect(&ports)).await?;
                read(&mut stream, SYNC).await?;
                Ok(Round { sockets, round_trip: started.elapsed() })
            });
            let round = exchange.await?;
            self.punch(relayed.peer, &ports, &round.sockets, round.patience()).await
        };
        // If the other node begins the next round, it has given up this one.
        tokio::select! {
            outcome = answering => outcome,
            _ = later_rounds.changed() => Ok(()),
        }
    }

    /// Waits until a node that was called through a relay has dialed back or punched a hole, or has given up.
    pub(crate) async fn becomes_direct(&self, connection: &Connection) -> bool {
        let _hold = connection.hold();
        let is_direct = || self.connection(&connection.peer).is_some_and(|best| !best.is_relayed());
        let mut rounds = connection.punch_rounds.subscribe();
        let mut deadline = Instant::now() + ROUND_DEADLINE;
        while !is_direct() && self.connection(&connection.peer).is_some() && Instant::now() < deadline {
            if timeout(CONNECTION_INTERVAL, rounds.changed()).await.is_ok() {
                deadline = Instant::now() + ROUND_DEADLINE;
            }
        }
        is_direct()
    }

    async fn ports(self: &Arc<Self>, relayed: &Connection, trust: Trust) -> io::Result<Vec<Port>> {
        let ports = self.punch_ports(relayed, trust).await;
        if ports.is_empty() {
            return Err(io::Error::other("no other node has said how this one looks from outside"));
        }
        Ok(ports)
    }

    /// Dials all sockets at once, and keeps the first connection.
    async fn punch(
        self: &Arc<Self>,
        peer: PeerId,
        ports: &[Port],
        sockets: &[SocketAddr],
        patience: Duration,
    ) -> io::Result<()> {
        let mut dials = Vec::new();
        for socket in sockets {
            if let Some(port) = ports.iter().find(|port| port.outside.is_ipv6() == socket.is_ipv6()) {
                dials.push(self.punch_socket(peer, port.local, *socket, patience).boxed());
            }
        }
        if dials.is_empty() {
            return Err(invalid("the node has named no address that this one may dial"));
        }
        let outcome = select_ok(dials).await.map(drop);
        let result = if outcome.is_ok() { "connected" } else { "failed" };
        metrics::counter!("pinfold_network_hole_punches_total", "result" => result).increment(1);
        tracing::debug!(%peer, result, "a round of a hole punch has ended");
        outcome
    }

    async fn punch_socket(
        self: &Arc<Self>,
        peer: PeerId,
        local_port: u16,
        socket: SocketAddr,
        patience: Duration,
    ) -> io::Result<()> {
        let slot = self.slots.take(None, &self.shutdown).ok_or(io::ErrorKind::ResourceBusy)?;
        let _hold = slot.hold();
        let tcp = within(DIAL_DEADLINE, bind_to_dial(socket, local_port)?.connect(socket)).await?;
        let pipe = Socket::new(tcp, self.traffic.clone())?.into_pipe();
        let secured = within(HANDSHAKE_DEADLINE, self.handshake.run(pipe, Role::Undecided { patience })).await?;
        if secured.peer != peer {
            return Err(invalid("another node has this address"));
        }
        // It counts as incoming, because the node cannot be dialed at this address. It is no evidence of an open port here.
        self.add(secured, Way::incoming(tcp_address(socket.ip(), socket.port())), slot, None)?;
        Ok(())
    }
}

/// Returns `false` if there have been enough rounds.
fn count_round(rounds: &mut u32) -> bool {
    if *rounds >= MAX_ROUNDS {
        return false;
    }
    *rounds += 1;
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    // guarantees: Q6
    #[test]
    fn only_a_few_permitted_tcp_addresses_of_a_punch_are_dialed() {
        let sockets = |texts: &[String], trust| {
            let addresses = texts.iter().map(|text| text.parse::<Multiaddr>().unwrap().to_vec()).collect();
            let found = Message { kind: Some(CONNECT), addresses }.sockets(trust);
            found.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let mixed = [
            "/ip4/192.168.1.2/tcp/1",
            "/ip6/::ffff:127.0.0.1/tcp/2",
            "/ip4/169.254.1.1/tcp/3",
            "/dns4/a.example/tcp/4",
            "/ip4/11.0.0.1/udp/5/quic-v1",
            "/ip4/11.0.0.1/tcp/6/ws",
            &format!("/ip4/11.0.0.1/tcp/7/p2p/{}/p2p-circuit", PeerId::random()),
            "/ip4/11.0.0.1/tcp/8",
            "/ip4/11.0.0.1/tcp/8",
        ]
        .map(str::to_owned);
        assert_eq!(sockets(&mixed, Trust::OnlyPublic), ["11.0.0.1:8"]);
        assert_eq!(sockets(&mixed, Trust::AlsoPrivate), ["192.168.1.2:1", "127.0.0.1:2", "11.0.0.1:8"]);
        let many: Vec<String> = (1..100).map(|port| format!("/ip4/11.0.0.1/tcp/{port}")).collect();
        assert_eq!(sockets(&many, Trust::OnlyPublic).len(), MAX_SOCKETS);
    }
}
