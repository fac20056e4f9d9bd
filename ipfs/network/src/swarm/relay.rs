//! Dials a node behind NAT through its relay (circuit relay v2). Relays carry little data, but Kubo answers such a
//! connection by dialing back directly.

use std::io;

use pinfold_base::PeerId;

use super::{Connection, Stream};
use crate::wire;

const HOP: &str = "/libp2p/circuit/relay/0.2.0/hop";
const MAX_MESSAGE_BYTES: usize = 4096;

/// The kind of the request, and the status of a positive answer.
const CONNECT: i32 = 1;
const OK: i32 = 100;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Hop {
    #[prost(int32, tag = 1)]
    kind: i32,
    #[prost(message, optional, tag = 2)]
    node: Option<Node>,
    #[prost(int32, optional, tag = 5)]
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

/// Returns a stream that the relay has joined to one of `peer`.
pub(super) async fn connect(relay: &Connection, peer: PeerId) -> io::Result<Stream> {
    let mut stream = relay.open(&[HOP]).await?;
    let node = Some(Node { id: peer.to_bytes(), addresses: Vec::new() });
    wire::write(&mut stream, &Hop { kind: CONNECT, node, status: None }).await?;
    match wire::read::<Hop>(&mut stream, MAX_MESSAGE_BYTES).await?.status {
        Some(OK) => Ok(stream),
        status => Err(io::Error::other(format!("the relay answered with status {}", status.unwrap_or_default()))),
    }
}
