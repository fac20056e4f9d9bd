//! Finds out whether the node can be reached from the internet, by asking other nodes to dial it (AutoNAT v1).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use multiaddr::Multiaddr;
use pinfold_base::address::is_public;
use tokio::time::sleep;

use super::address::tcp_address;
use super::identify::observed_ip;
use super::outside::DialBack;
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

/// Number of nodes that are asked whether the address of this one has changed.
const WITNESSES: usize = 3;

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

fn are_public(nodes: &[Arc<Connection>]) -> impl Iterator<Item = &Arc<Connection>> {
    nodes.iter().filter(|node| !node.is_relayed() && ip_of(&node.address).is_some_and(is_public))
}

/// Asks some of the nodes to dial back, and records the result in the addresses of the swarm. Returns `false` if that has
/// shown nothing.
pub(crate) async fn check(swarm: &Swarm, nodes: &[Arc<Connection>]) -> bool {
    // Others dial back only the address from which a node comes. A load balancer has another one.
    let configured = swarm.configured_sockets().await;
    let seen = if configured.is_empty() { Vec::new() } else { observed_ips(nodes).await };
    if !seen.is_empty() && configured.iter().all(|socket| !seen.contains(&socket.ip())) {
        let dials: Vec<_> = configured.iter().map(|socket| swarm.leads_here(*socket)).collect();
        let has_succeeded = futures::future::join_all(dials).await.contains(&true);
        swarm.addresses.outside.lock().checked_by_itself(&seen, has_succeeded, Instant::now());
        return has_succeeded;
    }

    let started = Instant::now();
    // A node dials back only over the family by which it is connected.
    let (over_ipv4, over_ipv6): (Vec<_>, Vec<_>) =
        are_public(nodes).partition(|node| ip_of(&node.address).is_some_and(|ip| ip.is_ipv4()));
    let mut requests = Vec::new();
    for family in [over_ipv4, over_ipv6] {
        for node in family.into_iter().take(PARALLEL_DIAL_BACKS) {
            requests.push(within(DEADLINE, request_dial_back(swarm, node)));
        }
    }
    let answers: Vec<DialBack> = futures::future::join_all(requests).await.into_iter().flatten().collect();

    sleep(HANDSHAKE_TIME).await;
    swarm.addresses.outside.lock().checked(&answers, started);
    !answers.is_empty()
}

/// Whether the nodes see this one at another address than at the last check. This costs them much less than a check.
pub(crate) async fn has_moved(swarm: &Swarm, nodes: &[Arc<Connection>]) -> bool {
    let seen = observed_ips(nodes).await;
    swarm.addresses.outside.lock().has_moved(&seen)
}

async fn observed_ips(nodes: &[Arc<Connection>]) -> Vec<IpAddr> {
    let questions: Vec<_> = are_public(nodes).take(WITNESSES).map(|node| observed_ip(node)).collect();
    futures::future::join_all(questions).await.into_iter().flatten().collect()
}

async fn request_dial_back(swarm: &Swarm, node: &Connection) -> io::Result<DialBack> {
    let ip = observed_ip(node).await?;
    // Kubo dials no names, so a configured one is not enough.
    let port = swarm.addresses.outside_port().ok_or_else(|| invalid("no port to dial"))?;

    let addresses = swarm.addresses.public().iter().chain([&tcp_address(ip, port)]).map(Multiaddr::to_vec).collect();
    let request = Some(Request { node: Some(Node { id: swarm.own.to_bytes(), addresses }) });
    let mut stream = node.open(&[AUTONAT]).await?;
    wire::write(&mut stream, &Message { kind: Some(DIAL), request, answer: None }).await?;

    let response: Message = wire::read(&mut stream, MAX_MESSAGE_BYTES).await?;
    match response.answer.map(|answer| answer.status) {
        Some(status @ (OK | DIAL_FAILED)) => {
            Ok(DialBack { socket: SocketAddr::new(ip, port), has_succeeded: status == OK })
        }
        Some(_) | None => Err(invalid("the node has not tried")),
    }
}
