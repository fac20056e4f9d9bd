//! The messages of the DHT (<https://specs.ipfs.tech/routing/kad-dht/>). This module does no I/O.

use bytes::Bytes;
use multiaddr::Multiaddr;
use pinfold_base::PeerId;
use prost::Message as _;

use super::CLOSEST;
use crate::swarm::relay::Node;
use crate::swarm::{Contact, Trust};
use crate::wire::{Field, fields};

pub const PUT_VALUE: i32 = 0;
pub const GET_VALUE: i32 = 1;
pub const ADD_PROVIDER: i32 = 2;
pub const GET_PROVIDERS: i32 = 3;
pub const FIND_NODE: i32 = 4;

/// One more than the closest servers can be the node that was asked for.
const MAX_CLOSER: usize = CLOSEST + 1;
/// Servers keep the records of providers that have left for two days, so popular content has many.
const MAX_PROVIDERS: usize = 500;

/// Maximum size of the description of one node.
const MAX_NODE_BYTES: usize = 8 * 1024;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Request {
    #[prost(int32, tag = 1)]
    pub kind: i32,
    #[prost(bytes, tag = 2)]
    pub key: Vec<u8>,
    #[prost(message, optional, tag = 3)]
    pub record: Option<Stored>,
    #[prost(message, optional, tag = 9)]
    pub provider: Option<Node>,
}

/// A value with its key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Stored {
    #[prost(bytes, tag = 1)]
    pub key: Vec<u8>,
    #[prost(bytes, tag = 2)]
    pub value: Vec<u8>,
}

impl Request {
    pub fn new(kind: i32, key: Vec<u8>) -> Request {
        Request { kind, key, record: None, provider: None }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Reply {
    /// The kind of the request.
    pub kind: i32,
    /// The servers that are closest to the key, as far as the sender knows.
    pub closer: Vec<Contact>,
    pub providers: Vec<Contact>,
    pub value: Option<Vec<u8>>,
}

impl Reply {
    /// Also takes the beginning of a message.
    pub fn decode(bytes: Bytes, trust: Trust) -> Reply {
        let mut reply = Reply::default();
        for field in fields(bytes) {
            match field {
                (1, Field::Number(kind)) => reply.kind = i32::try_from(kind).unwrap_or_default(),
                (3, Field::Bytes(record)) => reply.value = Stored::decode(record).ok().map(|record| record.value),
                (8, Field::Bytes(node)) => add_node(&mut reply.closer, MAX_CLOSER, node, trust),
                (9, Field::Bytes(node)) => add_node(&mut reply.providers, MAX_PROVIDERS, node, trust),
                _ => {}
            }
        }
        reply
    }
}

fn add_node(list: &mut Vec<Contact>, max: usize, node: Bytes, trust: Trust) {
    if list.len() >= max || node.len() > MAX_NODE_BYTES {
        return;
    }
    if let Some(contact) = contact(node, trust) {
        list.push(contact);
    }
}

fn contact(bytes: Bytes, trust: Trust) -> Option<Contact> {
    let node = Node::decode(bytes).ok()?;
    let addresses = node.addresses.into_iter().filter_map(|address| Multiaddr::try_from(address).ok());
    Some(Contact::new(PeerId::from_bytes(&node.id).ok()?, addresses, trust))
}
