//! Chooses the address that this peer announces if the configuration has none, and follows the machine to a new one.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::machine::interfaces;
use pinfold_common::machine::member::Member;
use pinfold_common::security::tls::ServiceKind;
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};

use super::Membership;
use crate::cluster::{Cluster, Leader};
use crate::config::{Config, KnownPeer};
use crate::pinset::PeerTable;

/// Interval at which a peer checks that its machine still has the announced address.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Number of checks without a leader after which a peer doubts its address. An election ends earlier.
const CUT_OFF_CHECKS: u64 = 3;
const RESOLVE_DEADLINE: Duration = Duration::from_secs(2);

/// A new guess. The service starts again with it, within the same process.
#[derive(Clone, Debug)]
pub struct Relocation {
    pub ip: IpAddr,
    /// Addresses of members that the peerset does not have yet.
    pub found: Vec<KnownPeer>,
}

/// The address from which this machine reaches `host_port`, if this peer could announce it in place of its guess.
pub async fn towards(config: &Config, host_port: &str) -> Option<IpAddr> {
    config.guessed_ip()?;
    let targets = timeout(RESOLVE_DEADLINE, lookup_host(host_port)).await.ok()?.ok()?;
    targets.filter_map(interfaces::source_towards).find(|ip| config.can_announce(*ip))
}

/// Keeps the address that the other members know, even if the machine lacks it for the moment; [`follow_address`] then
/// looks for a better one. `None` if the address is configured, or if the machine has no network.
pub fn choose_address(config: &Config, member: &Member, peers: &PeerTable) -> Option<IpAddr> {
    config.guessed_ip()?;
    let in_row =
        peers.node(member.node_id).and_then(|row| row.addresses.as_ref()?.consensus.parse::<SocketAddr>().ok());
    let earlier = member.guessed_address.into_iter().chain(in_row.map(|address| address.ip()));
    let earlier: Vec<IpAddr> = earlier.filter(|ip| config.can_announce(*ip)).collect();
    let own = interfaces::addresses();
    let awaited = earlier.first().filter(|_| peers.members().count() > 1);
    earlier.iter().find(|ip| own.contains(ip)).or(awaited).copied().or_else(guess_without_members)
}

fn guess_without_members() -> Option<IpAddr> {
    Some(interfaces::guess(None)).filter(|ip| !ip.is_loopback())
}

/// The addresses of this machine from which another member really answers. A route alone proves nothing: while a private
/// network is down, the default route leads to its addresses.
async fn working_addresses(cluster: &Cluster) -> Vec<IpAddr> {
    let config = &cluster.config;
    let facts = cluster.state.facts();
    let recorded = facts.peers.members().filter_map(|row| {
        let host_port = row.addresses.as_ref()?.consensus.clone();
        Some(KnownPeer { peer_id: peer_from_bytes(&row.peer_id).ok()?, host_port })
    });
    let others = recorded.chain(config.known_peers.iter().chain(&config.bootstrap).cloned());
    let source = async |other: KnownPeer| {
        cluster.channels.probe(ServiceKind::Consensus, &other.peer_id, &other.host_port).await.ok()?;
        towards(config, &other.host_port).await
    };
    let others: Vec<KnownPeer> = others.filter(|other| other.peer_id != cluster.own).collect();
    join_all(others.into_iter().map(source)).await.into_iter().flatten().collect()
}

/// Waits until this peer should announce another address: the machine has lost the present one, or no leader reaches it.
pub async fn follow_address(membership: &Membership) -> Relocation {
    let cluster = &membership.cluster;
    let Some(current) = cluster.config.guessed_ip() else { return std::future::pending().await };
    let watching = async {
        let mut checks_without_leader = 0;
        loop {
            let has_leader = cluster.leadership.borrow().leader != Leader::Nobody;
            checks_without_leader = if has_leader { 0 } else { checks_without_leader + 1 };
            let is_gone = !interfaces::addresses().contains(&current);
            let candidates = match cluster.state.facts().peers.members().count() {
                1 if is_gone => guess_without_members().into_iter().collect(),
                _ if is_gone || checks_without_leader > CUT_OFF_CHECKS => working_addresses(cluster).await,
                _ => Vec::new(),
            };
            if let Some(ip) = candidates.first().filter(|_| !candidates.contains(&current)) {
                return Relocation { ip: *ip, found: Vec::new() };
            }
            sleep(CHECK_INTERVAL).await;
        }
    };
    let mut orders = membership.relocation.subscribe();
    let ordered = async {
        let order = orders.wait_for(Option::is_some).await.ok().and_then(|order| order.clone());
        match order {
            Some(relocation) => relocation,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        relocation = watching => relocation,
        relocation = ordered => relocation,
    }
}

/// A peer that is alone takes the address at which the second peer has reached it. Returns whether that is a new one.
pub fn adopt_if_alone(membership: &Membership, reached_at: &str) -> bool {
    let cluster = &membership.cluster;
    let (Some(current), Ok(reached)) = (cluster.config.guessed_ip(), reached_at.parse::<SocketAddr>()) else {
        return false;
    };
    let ip = reached.ip();
    let is_alone = cluster.leading_term().is_some() && cluster.state.facts().peers.members().count() == 1;
    let is_new = is_alone && ip != current && cluster.config.can_announce(ip) && interfaces::addresses().contains(&ip);
    if is_new {
        membership.relocation.send_replace(Some(Relocation { ip, found: Vec::new() }));
    }
    is_new
}
