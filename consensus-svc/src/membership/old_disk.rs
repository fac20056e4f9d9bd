//! Finds out whether a replacement has the disk of the peer that it replaces, by looking for that peer's only copies. A
//! block store alone proves nothing, because a start without the disk creates an empty one.

use std::time::Duration;

use pinfold_common::Result;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::rpc::channel::{Channels, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::connector::ProvidesCall;
use pinfold_proto::connector::holdings_client::HoldingsClient;
use pinfold_proto::consensus::OnlyCopiesCall;
use pinfold_proto::consensus::membership_client::MembershipClient;

use crate::cluster::Cluster;
use crate::config::{Config, KnownPeer};
use crate::survival;

const ASK_DEADLINE: Duration = Duration::from_secs(15);

/// The part of the member.
pub async fn only_copies(cluster: &Cluster, node_id: u64) -> Result<Vec<Vec<u8>>> {
    let facts = cluster.state.facts();
    match facts.peers.storing().find(|row| row.node_id == node_id) {
        Some(row) => survival::newest_only_copies(cluster, row.peer_id()).await,
        None => Ok(Vec::new()),
    }
}

/// Whether this peer's IPFS node has the content that only the node `replaces` holds in the cluster.
pub async fn is_here(config: &Config, channels: &Channels, member: &KnownPeer, replaces: u64) -> Result<bool> {
    let mut membership = MembershipClient::new(channels.to(ServiceKind::Consensus, &member.peer_id, &member.host_port));
    let asking = membership.only_copies(OnlyCopiesCall { node_id: replaces });
    let cids = call("ask for the only copies of the replaced peer", ASK_DEADLINE, asking).await?.cids;

    let mut own = HoldingsClient::new(channels.to(ServiceKind::Connector, &channels.own(), &config.own_connector));
    for cid in &cids {
        let asking = own.provides(ProvidesCall { cid: cid.clone() });
        if !call("look for the old content on this peer", ASK_DEADLINE, asking).await?.found {
            let missing = cid_from_bytes(cid)?;
            tracing::info!(%missing, "the data folder lacks a pin that only the replaced peer had");
            return Ok(false);
        }
    }
    Ok(!cids.is_empty())
}
