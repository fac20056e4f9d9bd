//! Checks before a join that the new peer and a member reach all three ports of each other. With a closed port, the peer
//! would look ready, and its copies would be out of reach.

use std::time::Duration;

use futures::future::join_all;
use pinfold_common::config::announce_key;
use pinfold_common::ids::{peer_from_bytes, shorten};
use pinfold_common::rpc::channel::{Channels, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Error, PeerId, Result};
use pinfold_proto::consensus::membership_client::MembershipClient;
use pinfold_proto::consensus::{CheckPortsCall, CheckPortsReply, Port};

use super::{Membership, addresses, clones};
use crate::cluster::Cluster;
use crate::config::{Config, KnownPeer};

const SERVICES: [ServiceKind; 3] = [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector];
const CHECK_DEADLINE: Duration = Duration::from_secs(15);
/// Maximum time to find out whether a service of this peer has opened its port.
const OWN_DEADLINE: Duration = Duration::from_millis(500);

/// The part of the member.
pub async fn check_ports(membership: &Membership, request: CheckPortsCall, joiner: PeerId) -> Result<CheckPortsReply> {
    let cluster = &membership.cluster;
    if addresses::adopt_if_alone(membership, &request.reached_at) {
        return Err(Error::unavailable(format!("the member is changing its address to {}", request.reached_at)));
    }
    if is_at_running_member(cluster, &request.ports).await {
        // The leader refuses this join, and names that member.
        return Ok(CheckPortsReply::default());
    }
    let (closed, ports) =
        tokio::join!(closed(&cluster.channels, &joiner, &request.ports), own_ports(&cluster.config, &cluster.channels));
    Ok(CheckPortsReply { closed, ports })
}

async fn is_at_running_member(cluster: &Cluster, ports: &[Port]) -> bool {
    let facts = cluster.state.facts();
    let Some((peer, address)) = facts.peers.members().find_map(|row| {
        let address = &row.addresses.as_ref()?.consensus;
        ports.iter().any(|port| port.address == *address).then_some((peer_from_bytes(&row.peer_id).ok()?, address))
    }) else {
        return false;
    };
    clones::identify(&cluster.channels, &peer, address).await.is_ok_and(|reply| !reply.cluster_id.is_empty())
}

/// Lets a member check this peer's ports.
pub async fn ask_member(config: &Config, channels: &Channels, member: &KnownPeer) -> Result<CheckPortsReply> {
    let request = CheckPortsCall { ports: own_ports(config, channels).await, reached_at: member.host_port.clone() };
    let mut client = MembershipClient::new(channels.to(ServiceKind::Consensus, &member.peer_id, &member.host_port));
    call("join a cluster", CHECK_DEADLINE, client.check_ports(request)).await
}

/// Tries the ports of the member, and fails if one is closed in either direction.
pub async fn require_open(channels: &Channels, member: &KnownPeer, mut reply: CheckPortsReply) -> Result<()> {
    if reply.closed.len() == SERVICES.len() {
        return Err(Error::unavailable(format!(
            "the member cannot connect to any port of this peer: {}. Open them in the firewall. Behind NAT, forward \
             them and set cluster.announce_multiaddress to the address of the router; or connect all peers by a VPN \
             such as WireGuard; or run `ctl mirror` instead, which needs no open port",
            reply.closed.join(", ")
        )));
    }
    if let Some(first) = reply.closed.first() {
        let service = SERVICES.into_iter().find(|service| first.starts_with(service.name()));
        return Err(Error::unavailable(format!(
            "the member cannot connect to this peer's {}. Open the port, or correct {}",
            reply.closed.join(", "),
            announce_key(service.unwrap_or(ServiceKind::Consensus))?
        )));
    }
    // This peer has just used that port.
    reply.ports.retain(|port| port.service != ServiceKind::Consensus.name());
    match closed(channels, &member.peer_id, &reply.ports).await.as_slice() {
        [] => Ok(()),
        closed => Err(Error::unavailable(format!(
            "this peer cannot connect to the member's {}. Open that port for this machine",
            closed.join(", ")
        ))),
    }
}

async fn own_ports(config: &Config, channels: &Channels) -> Vec<Port> {
    let own = channels.own();
    let is_listening = async |service, address: &str| {
        tokio::time::timeout(OWN_DEADLINE, channels.probe(service, &own, address)).await.is_ok_and(|open| open.is_ok())
    };
    let (monitor, connector) = tokio::join!(
        is_listening(ServiceKind::Monitor, &config.own_monitor),
        is_listening(ServiceKind::Connector, &config.own_connector)
    );
    let port = |service: ServiceKind, address: &str, is_listening| Port {
        service: service.name().to_owned(),
        address: address.to_owned(),
        is_listening,
    };
    vec![
        port(ServiceKind::Consensus, &config.addresses.consensus, true),
        port(ServiceKind::Monitor, &config.addresses.monitor, monitor),
        port(ServiceKind::Connector, &config.addresses.connector, connector),
    ]
}

/// Describes the closed ports of a peer. A service that has not started yet does not count.
async fn closed(channels: &Channels, peer: &PeerId, ports: &[Port]) -> Vec<String> {
    let check = async |service: ServiceKind| {
        let port = ports.iter().find(|port| port.service == service.name())?;
        let closed = channels.probe(service, peer, &port.address).await.err()?;
        let counts = port.is_listening || !closed.may_be_stopped;
        counts.then(|| format!("{service} at {} ({})", shorten(&port.address), closed.why))
    };
    join_all(SERVICES.map(check)).await.into_iter().flatten().collect()
}
