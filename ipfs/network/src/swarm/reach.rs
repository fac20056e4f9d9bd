//! Finds out whether the node can be reached from the internet, by asking other nodes to dial it (AutoNAT v1).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use multiaddr::Multiaddr;
use pinfold_base::address::is_public;
use tokio::time::{Instant, sleep};

use super::address::tcp_address;
use super::identify::observed_address;
use super::relay::Node;
use super::{Connection, Swarm, ip_of};
use crate::wire::{self, invalid, within};

const AUTONAT: &str = "/libp2p/autonat/1.0.0";
const MAX_MESSAGE_BYTES: usize = 4096;

/// Timeout for an answer. The other node gives up its dial after 15 seconds.
const DEADLINE: Duration = Duration::from_secs(20);

/// Time for this node's end of the handshake, which may finish after the answer has arrived.
const HANDSHAKE_TIME: Duration = Duration::from_millis(200);

/// Number of nodes that are asked at the same time.
const PARALLEL_DIAL_BACKS: usize = 5;

/// The kind of a request.
const DIAL: i32 = 0;

/// The statuses of an answer that say something about this node.
const OK: i32 = 0;
const DIAL_FAILED: i32 = 100;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Message {
    #[prost(int32, optional, tag = 1)]
    kind: Option<i32>,
    #[prost(message, optional, tag = 2)]
    request: Option<Request>,
    #[prost(message, optional, tag = 3)]
    answer: Option<Answer>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Request {
    #[prost(message, optional, tag = 1)]
    node: Option<Node>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Answer {
    #[prost(int32, tag = 1)]
    status: i32,
}

/// Asks some of the nodes to dial back, and records the result in the addresses of the swarm.
pub(crate) async fn check(swarm: &Swarm, nodes: &[Arc<Connection>]) {
    let started = Instant::now();
    let public = nodes.iter().filter(|node| !node.is_relayed() && ip_of(&node.address).is_some_and(is_public));
    let requests: Vec<_> =
        public.take(PARALLEL_DIAL_BACKS).map(|node| within(DEADLINE, request_dial_back(swarm, node))).collect();
    let results = futures::future::join_all(requests).await;
    let answers: Vec<Option<Multiaddr>> = results.into_iter().filter_map(Result::ok).collect();
    if answers.is_empty() {
        return;
    }

    sleep(HANDSHAKE_TIME).await;
    let mut outside = swarm.addresses.outside.lock();
    // An answer alone proves nothing, because anybody can say that a dial has succeeded.
    if outside.reached_at > Some(started) {
        if let Some(address) = most_reported(&answers) {
            outside.forwarded = Some(address.clone());
        }
    } else {
        outside.missed_at = Some(Instant::now());
        outside.forwarded = None;
    }
}

fn most_reported(answers: &[Option<Multiaddr>]) -> Option<&Multiaddr> {
    let addresses = || answers.iter().flatten();
    addresses().max_by_key(|one| addresses().filter(|other| other == one).count())
}

/// Returns the address at which a node sees this one, or `None` if its dial has failed.
async fn request_dial_back(swarm: &Swarm, node: &Connection) -> io::Result<Option<Multiaddr>> {
    let ip = ip_of(&observed_address(node).await?).filter(|ip| is_public(*ip));
    // Kubo dials no names, so a configured one is not enough.
    let port = swarm.addresses.outside_port();
    let (Some(ip), Some(port)) = (ip, port) else { return Err(invalid("no address to dial")) };
    let observed = tcp_address(ip, port);

    let addresses = swarm.addresses.public().iter().chain([&observed]).map(Multiaddr::to_vec).collect();
    let request = Some(Request { node: Some(Node { id: swarm.own.to_bytes(), addresses }) });
    let mut stream = node.open(&[AUTONAT]).await?;
    wire::write(&mut stream, &Message { kind: Some(DIAL), request, answer: None }).await?;

    let response: Message = wire::read(&mut stream, MAX_MESSAGE_BYTES).await?;
    match response.answer.map(|answer| answer.status) {
        Some(OK) => Ok(Some(observed)),
        Some(DIAL_FAILED) => Ok(None),
        Some(_) | None => Err(invalid("the node has not tried")),
    }
}
