//! Builds the records of the members, as returned by `GET /peers`. Each member reports its version, name and IPFS node.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{BoxStream, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use pinfold_common::model::peerset::{PeerInfo, PeerState, View};
use pinfold_common::model::zone;
use pinfold_common::rpc::channel::call;
use pinfold_common::{PeerId, Result, VERSION};
use pinfold_proto::connector::{DescribeCall, DescribeReply};
use pinfold_proto::consensus::DeparturesCall;
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::monitor::monitor_client::MonitorClient;
use pinfold_proto::monitor::{VerdictsCall, VerdictsReply};
use pinfold_proto::{api, types};
use tonic::transport::Channel;

use super::{Scope, members};
use crate::cluster::{Cluster, PEER_DEADLINE};

/// Protocol version that IPFS Cluster returns. Clients may compare it.
const RPC_PROTOCOL_VERSION: &str = "/ipfscluster/1.0/rpc";

/// Returns this peer's record. If ipfs-connector does not respond, the record contains the error.
pub async fn id(cluster: &Cluster) -> api::PeerId {
    let view = cluster.view();
    let described =
        call("describe the IPFS node", PEER_DEADLINE, cluster.own_tracker().describe(DescribeCall {})).await;
    let described = described.unwrap_or_else(|error| DescribeReply {
        ipfs: Some(types::IpfsId { error: error.message, ..types::IpfsId::default() }),
        ..DescribeReply::default()
    });
    let mut record = record(&view, &cluster.own, described);
    record.version = VERSION.to_owned();
    if record.peername.is_empty() {
        record.peername.clone_from(&cluster.peername);
    }
    record
}

/// Timeout for reading the progress of draining peers. It is short, because the records are useful without the
/// progress.
const DEPARTURES_DEADLINE: Duration = Duration::from_secs(2);

/// Returns the records of all members, in the order of their responses. If a member does not respond, its record has
/// `error` set.
pub fn peers(cluster: &Cluster) -> BoxStream<'static, api::PeerId> {
    let view = cluster.view();
    let departures = departures(cluster.peerset()).boxed().shared();
    let verdicts = verdicts(cluster.monitor()).boxed().shared();
    let asked: FuturesUnordered<_> = members(&view, cluster.own, Scope::AllPeers)
        .into_iter()
        .map(|peer| {
            let mut tracker = cluster.tracker(&peer);
            let view = view.clone();
            let departures = departures.clone();
            let verdicts = verdicts.clone();
            let zone_tag = cluster.zone_tag.clone();
            async move {
                let answer = call("describe the peer", PEER_DEADLINE, tracker.describe(DescribeCall {})).await;
                let mut record = record_of_answer(&view, &peer.peer_id, answer);
                record.departure = departures.await.into_iter().find(|departure| departure.peer_id == record.id);
                let VerdictsReply { sites, verdicts, .. } = &*verdicts.await;
                record.disk = sites.iter().find(|site| site.peer_id == record.id).and_then(|site| site.disk);
                let verdict = verdicts.iter().find(|verdict| verdict.peer_id == record.id);
                let zone = verdict.and_then(|verdict| zone::in_tags(&verdict.tags, &zone_tag));
                zone.unwrap_or_default().clone_into(&mut record.zone);
                record.witness = peer.witness;
                record
            }
        })
        .collect();
    asked.boxed()
}

/// Returns the disks and the tags of the peers. The reply is empty if monitor-svc does not respond.
async fn verdicts(mut monitor: MonitorClient<Channel>) -> Arc<VerdictsReply> {
    let reply = call("read the disks of the peers", DEPARTURES_DEADLINE, monitor.verdicts(VerdictsCall {})).await;
    Arc::new(reply.unwrap_or_default())
}

/// Returns how far each draining peer has moved its pins. The list is empty if consensus-svc does not respond.
pub async fn departures(mut peerset: PeersClient<Channel>) -> Vec<types::Departure> {
    match call("list draining peers", DEPARTURES_DEADLINE, peerset.departures(DeparturesCall {})).await {
        Ok(reply) => reply.departures,
        Err(error) => {
            tracing::debug!(%error, "cannot read the progress of draining peers");
            Vec::new()
        }
    }
}

/// Returns the record of a peer that has just been added, even if this gateway's copy of the peerset does not contain
/// it yet.
pub async fn describe_added(cluster: &Cluster, added: PeerInfo) -> api::PeerId {
    let answer = call("describe the peer", PEER_DEADLINE, cluster.tracker(&added).describe(DescribeCall {})).await;
    let mut view = View::clone(&cluster.view());
    if view.peerset.get(&added.peer_id).is_none() {
        view.peerset.peers.push(added.clone());
    }
    record_of_answer(&view, &added.peer_id, answer)
}

fn record_of_answer(view: &View, peer: &PeerId, answer: Result<DescribeReply>) -> api::PeerId {
    match answer {
        Ok(described) => record(view, peer, described),
        Err(error) => api::PeerId {
            id: peer.to_bytes(),
            peername: name(view.peerset.get(peer)),
            error: error.message,
            ..api::PeerId::default()
        },
    }
}

fn record(view: &View, peer: &PeerId, described: DescribeReply) -> api::PeerId {
    let members = &view.peerset.peers;
    let mut cluster_peers: Vec<Vec<u8>> = members.iter().map(|member| member.peer_id.to_bytes()).collect();
    cluster_peers.sort();
    let others = members.iter().filter(|member| member.peer_id != *peer);
    let own = view.peerset.get(peer);
    api::PeerId {
        id: peer.to_bytes(),
        addresses: own.map(|peer| peer.multiaddresses.clone()).unwrap_or_default(),
        cluster_peers,
        cluster_peers_addresses: others.flat_map(|member| member.multiaddresses.clone()).collect(),
        version: described.version,
        rpc_protocol_version: RPC_PROTOCOL_VERSION.to_owned(),
        error: String::new(),
        ipfs: described.ipfs,
        peername: if described.peername.is_empty() { name(own) } else { described.peername },
        role: role(view, own).to_owned(),
        backend: described.backend,
        departure: None,
        gateway: described.gateway,
        disk: None,
        zone: String::new(),
        witness: own.is_some_and(|peer| peer.witness),
    }
}

fn name(peer: Option<&PeerInfo>) -> String {
    peer.map(|peer| peer.name.clone()).unwrap_or_default()
}

fn role(view: &View, peer: Option<&PeerInfo>) -> &'static str {
    match peer {
        None => "",
        Some(peer) if view.leader == Some(peer.peer_id) => "leader",
        Some(peer) => match (peer.state, peer.voter) {
            (PeerState::Removed, _) => "removed",
            (PeerState::Healthy | PeerState::Away | PeerState::Draining, true) => "follower",
            (PeerState::Healthy | PeerState::Away | PeerState::Draining, false) => "learner",
        },
    }
}
