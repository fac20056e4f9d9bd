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
const WITNESSES: usize = 5;

/// The statuses of an answer that say something about this node.
const OK: i32 = 0;
const DIAL_FAILED: i32 = 100;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Message {
    /// 0 for a request.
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
    let outside = nodes.iter().filter(|node| !node.is_relayed() && ip_of(&node.address).is_some_and(is_public));
    let asked: Vec<_> = outside.take(WITNESSES).map(|node| within(DEADLINE, ask(swarm, node))).collect();
    let answers: Vec<Option<Multiaddr>> = futures::future::join_all(asked).await.into_iter().flatten().collect();
    if answers.is_empty() {
        return;
    }
    sleep(HANDSHAKE_TIME).await;
    let mut outside = swarm.addresses.outside.lock();
    // An answer alone proves nothing, because anybody can say that a dial has succeeded.
    if outside.reached_at > Some(started) {
        let agreed =
            answers.iter().flatten().max_by_key(|one| answers.iter().flatten().filter(|other| other == one).count());
        outside.forwarded = agreed.cloned().or(outside.forwarded.take());
    } else {
        (outside.missed_at, outside.forwarded) = (Some(Instant::now()), None);
    }
}

/// Returns the address at which a node sees this one, or `None` if its dial has failed.
async fn ask(swarm: &Swarm, node: &Connection) -> io::Result<Option<Multiaddr>> {
    let ip = ip_of(&observed_address(node).await?).filter(|ip| is_public(*ip));
    // Kubo dials no names, so a configured one is not enough.
    let port = swarm.addresses.outside_port();
    let observed = ip.zip(port).map(|(ip, port)| tcp_address(ip, port)).ok_or_else(|| invalid("no address to dial"))?;
    let addresses = swarm.addresses.public().iter().chain([&observed]).map(Multiaddr::to_vec).collect();
    let request = Some(Request { node: Some(Node { id: swarm.own.to_bytes(), addresses }) });
    let mut stream = node.open(&[AUTONAT]).await?;
    wire::write(&mut stream, &Message { kind: Some(0), request, answer: None }).await?;
    match wire::read::<Message>(&mut stream, MAX_MESSAGE_BYTES).await?.answer.map(|answer| answer.status) {
        Some(OK) => Ok(Some(observed)),
        Some(DIAL_FAILED) => Ok(None),
        Some(_) | None => Err(invalid("the node has not tried")),
    }
}
