//! Finds out whether a replacement has the disk of the peer that it replaces, by looking for that peer's only copies. A
//! block store alone proves nothing, because a start without the disk creates an empty one.

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::PinMode;
use pinfold_common::rpc::channel::{Channels, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Cid, Result};
use pinfold_proto::connector::ProvidesCall;
use pinfold_proto::connector::holdings_client::HoldingsClient;
use pinfold_proto::consensus::membership_client::MembershipClient;
use pinfold_proto::consensus::{OnlyCopiesCall, OnlyCopiesReply};

use crate::cluster::Cluster;
use crate::config::{Config, KnownPeer};
use crate::survival;

const ASK_DEADLINE: Duration = Duration::from_secs(15);
/// Number of pins that are looked up on this peer's disk at the same time.
const PARALLEL: usize = 16;

/// The part of the member.
pub async fn only_copies(cluster: &Cluster, request: OnlyCopiesCall) -> Result<OnlyCopiesReply> {
    let facts = cluster.state.facts();
    match facts.peers.storing().find(|row| row.node_id == request.node_id) {
        Some(row) => survival::only_copies::list(cluster, row.peer_id(), request.after).await,
        None => Ok(OnlyCopiesReply::default()),
    }
}

/// Whether this peer's IPFS node has every pin that only the node `replaces` holds in the cluster. A sample would not
/// do, because an older copy of the disk lacks only a few of the pins.
pub async fn is_here(config: &Config, channels: &Channels, member: &KnownPeer, replaces: u64) -> Result<bool> {
    let mut membership = MembershipClient::new(channels.to(ServiceKind::Consensus, &member.peer_id, &member.host_port));
    let mut found = 0;
    let mut after = Vec::new();
    loop {
        let asking = membership.only_copies(OnlyCopiesCall { node_id: replaces, after });
        let reply = call("ask for the only copies of the replaced peer", ASK_DEADLINE, asking).await?;
        for (cids, mode) in [(reply.cids, PinMode::Recursive), (reply.direct_cids, PinMode::Direct)] {
            found += cids.len();
            if let Some(missing) = first_missing(config, channels, cids, mode).await? {
                tracing::info!(%missing, "the data folder lacks a pin that only the replaced peer had");
                return Ok(false);
            }
        }
        // The peer may have died between finishing a copy and the leader's record of that.
        for cid in reply.unconfirmed_cids {
            if found == 0 && first_missing(config, channels, vec![cid], PinMode::Direct).await?.is_none() {
                found += 1;
            }
        }
        if reply.next.is_empty() {
            return Ok(found > 0);
        }
        tracing::info!(found, "looking for the only copies of the replaced peer in the data folder");
        after = reply.next;
    }
}

async fn first_missing(config: &Config, channels: &Channels, cids: Vec<Vec<u8>>, mode: PinMode) -> Result<Option<Cid>> {
    let own = HoldingsClient::new(channels.to(ServiceKind::Connector, &channels.own(), &config.own_connector));
    let needs_recursive_pin = mode == PinMode::Recursive;
    let look_up = |cid: Vec<u8>| {
        let mut own = own.clone();
        async move {
            let asking = own.provides(ProvidesCall {
                cid: cid.clone(),
                needs_pin: true,
                needs_recursive_pin,
                for_stranger: false,
            });
            let reply = call("look for the old content on this peer", ASK_DEADLINE, asking).await;
            reply.map(|reply| (cid, reply.found))
        }
    };
    let mut answers = stream::iter(cids).map(look_up).buffered(PARALLEL);
    while let Some((cid, is_found)) = answers.try_next().await? {
        if !is_found {
            return cid_from_bytes(&cid).map(Some);
        }
    }
    Ok(None)
}
