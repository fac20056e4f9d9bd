//! Both ends of a connection through a relay (circuit relay v2). Relays carry little data, so such a connection only
//! introduces two nodes: the one behind NAT answers it by dialing back directly, or by punching a hole.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::maybe_done;
use multiaddr::{Multiaddr, Protocol};
use pinfold_base::PeerId;
use pinfold_base::time::Timestamp;
use tokio::time::timeout;

use super::connection::Way;
use super::handshake::Role;
use super::listen::HANDSHAKE_DEADLINE;
use super::{Connection, Contact, Stream, Swarm, Trust, identify, ip_of};
use crate::wire::{self, invalid, within};

const HOP: &str = "/libp2p/circuit/relay/0.2.0/hop";
pub const STOP: &str = "/libp2p/circuit/relay/0.2.0/stop";
const MAX_MESSAGE_BYTES: usize = 8 * 1024;
const DEADLINE: Duration = Duration::from_secs(10);

/// Time that a direct dial gets before a hole punch begins beside it.
const DIAL_BACK_HEAD_START: Duration = Duration::from_secs(2);

/// The kinds of requests to a relay.
const RESERVE: i32 = 0;
const CONNECT: i32 = 1;
/// The kind of an answer to a relay.
const STOP_STATUS: i32 = 1;
const OK: i32 = 100;

/// A message to or from a relay, on a stream that this node has opened.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Hop {
    #[prost(int32, optional, tag = 1)]
    kind: Option<i32>,
    #[prost(message, optional, tag = 2)]
    node: Option<Node>,
    #[prost(message, optional, tag = 3)]
    reservation: Option<Reservation>,
    #[prost(int32, optional, tag = 5)]
    status: Option<i32>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Reservation {
    /// Unix time.
    #[prost(uint64, tag = 1)]
    expires: u64,
}

/// The same on a stream that the relay has opened.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Stop {
    #[prost(int32, optional, tag = 1)]
    kind: Option<i32>,
    #[prost(int32, optional, tag = 4)]
    status: Option<i32>,
}

/// A node with its addresses, as several protocols describe it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Node {
    #[prost(bytes, tag = 1)]
    pub id: Vec<u8>,
    #[prost(bytes, repeated, tag = 2)]
    pub addresses: Vec<Vec<u8>>,
}

pub(crate) fn address_through(relay: &Connection) -> Multiaddr {
    relay.address.clone().with(Protocol::P2p(relay.peer)).with(Protocol::P2pCircuit)
}

async fn request(relay: &Connection, request: Hop) -> io::Result<(Hop, Stream)> {
    let mut stream = relay.open(&[HOP]).await?;
    within(DEADLINE, wire::write(&mut stream, &request)).await?;
    let answer: Hop = within(DEADLINE, wire::read(&mut stream, MAX_MESSAGE_BYTES)).await?;
    match answer.status {
        Some(OK) => Ok((answer, stream)),
        status => Err(io::Error::other(format!("the relay answered with status {}", status.unwrap_or_default()))),
    }
}

/// Returns a stream that the relay has joined to one of `peer`.
pub(super) async fn connect(relay: &Connection, peer: PeerId) -> io::Result<Stream> {
    let node = Some(Node { id: peer.to_bytes(), addresses: Vec::new() });
    Ok(request(relay, Hop { kind: Some(CONNECT), node, ..Hop::default() }).await?.1)
}

/// Asks a relay to pass on connections to this node, and returns for how long it will.
pub(crate) async fn reserve(relay: &Connection) -> io::Result<Duration> {
    let (answer, _) = request(relay, Hop { kind: Some(RESERVE), ..Hop::default() }).await?;
    let expires = answer.reservation.ok_or_else(|| invalid("the relay has sent no reservation"))?.expires;
    Ok(Duration::from_secs(expires.saturating_sub(Timestamp::now().seconds.unsigned_abs())))
}

impl Swarm {
    /// Accepts a node that a relay passes on, and connects to it directly at the addresses that `trust` permits.
    pub(crate) async fn accept_relayed(
        self: &Arc<Self>,
        relay: &Connection,
        mut stream: Stream,
        trust: Trust,
    ) -> io::Result<PeerId> {
        let address = address_through(relay);
        if !self.addresses.relayed().contains(&address) {
            return Err(invalid("this node has no reservation at the relay"));
        }
        let slot = self.slots.take(ip_of(&address), &self.shutdown).ok_or(io::ErrorKind::ResourceBusy)?;
        let accepting = within(HANDSHAKE_DEADLINE, async {
            wire::read::<Stop>(&mut stream, MAX_MESSAGE_BYTES).await?;
            wire::write(&mut stream, &Stop { kind: Some(STOP_STATUS), status: Some(OK) }).await?;
            self.handshake.run(Box::new(stream), Role::Server).await
        });
        let visitor = self.add(accepting.await?, Way::incoming(address), slot, Some(relay.hold()))?;

        let _hold = visitor.hold();
        let contact = Contact::new(visitor.peer, identify::ask(&visitor).await?.addresses(), trust);
        let mut dialing = std::pin::pin!(maybe_done(self.dial_back(contact)));
        // The dial goes on if it takes longer.
        let _ = timeout(DIAL_BACK_HEAD_START, &mut dialing).await;
        let dialed = async {
            dialing.as_mut().await;
            dialing.take_output().flatten()
        };
        tokio::select! {
            biased;
            Some(direct) = dialed => direct.mark_as_source(),
            Ok(()) = self.begin_punch(&visitor, trust) => {}
            else => return Err(io::ErrorKind::HostUnreachable.into()),
        }
        Ok(visitor.peer)
    }
}
