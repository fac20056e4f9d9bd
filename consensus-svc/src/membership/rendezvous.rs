//! `ctl peers connect`: lets members find each other when none of them is at its address in the peerset. The peerset
//! cannot change without a leader, so the new addresses are only hints until the members have announced them.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use pinfold_common::address::multiaddr_of;
use pinfold_common::ids::{peer_from_bytes, shorten};
use pinfold_common::rpc::channel::call;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::consensus::membership_client::MembershipClient;
use pinfold_proto::consensus::{ConnectCall, ConnectReply, Connected, IntroduceCall, MemberAddress};
use pinfold_proto::ids::PeerBytes;

use super::addresses::{self, Relocation};
use super::{Membership, clones};
use crate::cluster::{Cluster, Leader};
use crate::config::KnownPeer;
use crate::raft::NodeAndPeer;

const MAX_HOSTS: usize = 1000;
const INTRODUCE_DEADLINE: Duration = Duration::from_secs(8);

pub async fn connect(membership: &Membership, request: ConnectCall) -> Result<ConnectReply> {
    let cluster = &membership.cluster;
    if request.hosts.len() > MAX_HOSTS {
        return Err(Error::invalid(format!("hosts: {} given, at most {MAX_HOSTS} allowed", request.hosts.len())));
    }
    let mut found: Vec<KnownPeer> = Vec::new();
    let mut problems = Vec::new();
    for (host, members) in
        request.hosts.iter().zip(join_all(request.hosts.iter().map(|host| find(cluster, host))).await)
    {
        match members {
            Ok(members) => found.extend(members.into_iter().filter(|member| member.peer_id != cluster.own)),
            Err(error) => problems.push(format!("{}: {error}", shorten(host))),
        }
    }
    let relocation = take_addresses(cluster, &found).await;

    let own_address = cluster.config.at(relocation.as_ref().map(|new| new.ip)).addresses.consensus;
    let own = KnownPeer { peer_id: cluster.own, host_port: own_address };
    let entry =
        |known: &KnownPeer| MemberAddress { peer_id: known.peer_id.to_bytes(), address: known.host_port.clone() };
    let introduction = IntroduceCall { members: std::iter::once(&own).chain(&found).map(entry).collect() };
    let tell = async |member: &KnownPeer| {
        let mut client =
            MembershipClient::new(cluster.channels.to(ServiceKind::Consensus, &member.peer_id, &member.host_port));
        let told = call("introduce the members", INTRODUCE_DEADLINE, client.introduce(introduction.clone())).await;
        told.err().map(|error| format!("{}: {error}", member.host_port))
    };
    let (failures, missing) = tokio::join!(join_all(found.iter().map(tell)), missing(cluster, &found));
    problems.extend(failures.into_iter().flatten());
    if relocation.is_some() {
        membership.relocation.send_replace(relocation);
    }

    let peers = &cluster.state.facts().peers;
    let describe =
        |member: KnownPeer| Connected { peername: peers.name(&member.peer_id.into()), address: member.host_port };
    Ok(ConnectReply { found: found.into_iter().map(describe).collect(), problems, missing })
}

pub async fn introduce(membership: &Membership, request: IntroduceCall, caller: PeerId) -> Result<()> {
    let cluster = &membership.cluster;
    if cluster.state.facts().peers.member(&caller.into()).is_none() {
        return Err(Error::new(Code::UnknownMember, format!("peer {caller} is not a member of this cluster")));
    }
    let mut members = Vec::new();
    for MemberAddress { peer_id, address } in request.members {
        multiaddr_of(&address).map_err(|error| error.context("members"))?;
        members.push(KnownPeer { peer_id: peer_from_bytes(&peer_id)?, host_port: address });
    }
    members.retain(|member| member.peer_id != cluster.own);
    if let Some(relocation) = take_addresses(cluster, &members).await {
        membership.relocation.send_replace(Some(relocation));
    }
    Ok(())
}

/// Makes new connections to a member try this address first.
pub(super) fn redirect(cluster: &Cluster, node_id: u64, member: &KnownPeer) {
    let KnownPeer { peer_id, host_port } = member.clone();
    cluster.channels.redirect(peer_id, host_port.clone());
    cluster.raft.redirect(&NodeAndPeer { node_id, peer_id, address: host_port });
}

/// Returns a better guess for this peer's own address, if it is cut off and reaches these members from another one.
async fn take_addresses(cluster: &Cluster, members: &[KnownPeer]) -> Option<Relocation> {
    let facts = cluster.state.facts();
    for member in members {
        if let Some(row) = facts.peers.member(&member.peer_id.into()) {
            tracing::info!(
                peer = row.name,
                address = member.host_port,
                "an operator has named the address of a member"
            );
            redirect(cluster, row.node_id, member);
        }
    }
    let is_cut_off = cluster.leadership.borrow().leader == Leader::Nobody;
    let ip = addresses::towards(&cluster.config, &members.first().filter(|_| is_cut_off)?.host_port).await?;
    (Some(ip) != cluster.config.guessed_ip()).then(|| Relocation { ip, found: members.to_vec() })
}

/// The members at a host. Without a port, tries those that the members have announced.
async fn find(cluster: &Cluster, host: &str) -> Result<Vec<KnownPeer>> {
    let facts = cluster.state.facts();
    let announced =
        facts.peers.members().filter_map(|row| row.addresses.as_ref()?.consensus.rsplit_once(':')?.1.parse().ok());
    let ask = async |address: String| {
        multiaddr_of(&address)?;
        let peer_id = cluster.channels.discover(&address).await?;
        let theirs = clones::identify(&cluster.channels, &peer_id, &address).await?.cluster_id;
        if theirs != cluster.raft.cluster_id() || facts.peers.member(&peer_id.into()).is_none() {
            return Err(Error::rejected(format!("the peer at {address} is not a member of this cluster")));
        }
        Ok(KnownPeer { peer_id, host_port: address })
    };
    let answers = join_all(addresses_at(host, announced.collect()).into_iter().map(ask)).await;
    if answers.iter().any(Result::is_ok) {
        return Ok(answers.into_iter().flatten().collect());
    }
    Err(answers.into_iter().find_map(Result::err).unwrap_or_else(|| Error::unavailable("no member is known yet")))
}

fn addresses_at(host: &str, ports: BTreeSet<u16>) -> Vec<String> {
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => ports.into_iter().map(|port| SocketAddr::new(ip, port).to_string()).collect(),
        Err(_) if host.contains(':') => vec![host.to_owned()],
        Err(_) => ports.into_iter().map(|port| format!("{host}:{port}")).collect(),
    }
}

/// The names of the other members that answer nowhere.
async fn missing(cluster: &Cluster, found: &[KnownPeer]) -> Vec<String> {
    let facts = cluster.state.facts();
    let check = async |peer_id: &Vec<u8>| {
        let peer = peer_from_bytes(peer_id).ok()?;
        if peer == cluster.own || found.iter().any(|member| member.peer_id == peer) {
            return None;
        }
        let address = cluster.consensus_address(&peer).unwrap_or_default();
        let is_silent = cluster.channels.test_connection(ServiceKind::Consensus, &peer, &address).await.is_err();
        is_silent.then(|| facts.peers.name(PeerBytes::of(peer_id)))
    };
    join_all(facts.peers.members().map(|row| check(&row.peer_id))).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_without_a_port_is_tried_with_the_ports_of_the_members() {
        let at = |host| addresses_at(host, BTreeSet::from([9096, 9106]));
        assert_eq!(at("attic"), ["attic:9096", "attic:9106"]);
        assert_eq!(at("fd00::1"), ["[fd00::1]:9096", "[fd00::1]:9106"]);
        assert_eq!(at("[fd00::1]:7"), ["[fd00::1]:7"]);
        assert_eq!(at("10.0.0.1:7"), ["10.0.0.1:7"]);
    }
}
