//! Lists the removals of copies that an operator must approve, and approves them.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream, FuturesUnordered};
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::model::peerset::PeerInfo;
use pinfold_common::rpc::channel::{call, explain_call};
use pinfold_common::{Error, Result};
use pinfold_proto::api;
use pinfold_proto::connector::{HeldCall, HeldReply};

use super::approval::Approval;
use super::{Scope, members};
use crate::cluster::{Cluster, PEER_DEADLINE};

const LISTING: &str = "list waiting unpins";
/// Maximum number of CIDs in one request.
const MAX_CIDS: usize = 1000;
/// Timeout for all approvals of one peer.
const APPROVE_DEADLINE: Duration = Duration::from_secs(600);

/// Lists the removals that wait for approval, peer by peer. The first message of each peer contains the number of its
/// removals, or an error if the peer does not respond.
pub fn held(cluster: &Cluster, request: &api::HeldRequest) -> Result<BoxStream<'static, api::HeldReply>> {
    let call_tracker = HeldCall { only_count: request.only_count };
    let streams = selected_members(cluster, &request.peer)?.into_iter().map(|peer| {
        let mut tracker = cluster.streams().tracker(&peer);
        let opened = async move {
            let empty = reply(&peer);
            match call(LISTING, PEER_DEADLINE, tracker.held(call_tracker)).await {
                Err(error) => stream::iter([api::HeldReply { error: error.message, ..empty }]).boxed(),
                Ok(chunks) => {
                    let replies = chunks.map(move |chunk| match chunk {
                        Ok(HeldReply { items, count }) => api::HeldReply { items, count, ..empty.clone() },
                        Err(status) => api::HeldReply { error: explain_call(LISTING, status).message, ..empty.clone() },
                    });
                    replies.boxed()
                }
            }
        };
        stream::once(opened).flatten().boxed()
    });
    let streams: Vec<_> = streams.collect();
    // Ask one peer after the other, so that the messages of each peer stay together.
    Ok(stream::iter(streams).flatten().boxed())
}

fn reply(peer: &PeerInfo) -> api::HeldReply {
    api::HeldReply { peer: peer.peer_id.to_bytes(), peername: peer.name.clone(), ..api::HeldReply::default() }
}

/// Approves removals of copies, on all selected peers in parallel.
pub fn approve(cluster: &Cluster, request: api::ApproveRequest) -> Result<BoxStream<'static, api::ApproveReply>> {
    if request.cids.len() > MAX_CIDS {
        return Err(Error::invalid(format!("cids: {} given, at most {MAX_CIDS} allowed", request.cids.len())));
    }
    if request.cids.is_empty() != request.all {
        return Err(Error::invalid("cids, all: exactly one of them must be set"));
    }
    for cid in &request.cids {
        pinfold_common::ids::cid_from_bytes(cid)?;
    }
    let everyone = members(&cluster.view(), cluster.own, Scope::AllPeers);
    let asked: FuturesUnordered<_> = selected_members(cluster, &request.peer)?
        .into_iter()
        .map(|peer| {
            let others = everyone.iter().filter(|other| other.peer_id != peer.peer_id);
            let mut approval =
                Approval::new(cluster.tracker(&peer), others.map(|other| cluster.tracker(other)).collect());
            let mut lists = cluster.streams().tracker(&peer);
            let cids = request.cids.clone();
            async move {
                let approving = async {
                    if !cids.is_empty() {
                        return approval.approve(cids).await;
                    }
                    let mut chunks = call(LISTING, PEER_DEADLINE, lists.held(HeldCall { only_count: false })).await?;
                    while let Some(chunk) = chunks.message().await.map_err(|status| explain_call(LISTING, status))? {
                        for items in chunk.items.chunks(MAX_CIDS) {
                            approval.approve(items.iter().map(|item| item.cid.clone()).collect()).await?;
                        }
                    }
                    Ok(())
                };
                let error = match tokio::time::timeout(APPROVE_DEADLINE, approving).await {
                    Ok(Ok(())) => approval.refusal().unwrap_or_default(),
                    Ok(Err(error)) => error.message,
                    Err(_) => "the approval takes too long; repeat the command for the remaining pins".to_owned(),
                };
                let approved = approval.approved();
                api::ApproveReply { peer: peer.peer_id.to_bytes(), peername: peer.name, approved, error }
            }
        })
        .collect();
    Ok(asked.boxed())
}

/// All members, or only `peer` if it is not empty.
fn selected_members(cluster: &Cluster, peer: &[u8]) -> Result<Vec<PeerInfo>> {
    let mut peers = members(&cluster.view(), cluster.own, Scope::AllPeers);
    if !peer.is_empty() {
        let named = peer_from_bytes(peer)?;
        peers.retain(|member| member.peer_id == named);
        if peers.is_empty() {
            return Err(Error::not_found(format!("peer {named}: not a member of this cluster")));
        }
    }
    Ok(peers)
}
