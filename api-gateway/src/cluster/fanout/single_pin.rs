//! Reads the status of one pin on all peers, and retries failed pins.

use std::time::Duration;

use futures::future::join_all;
use pinfold_common::model::peerset::PeerInfo;
use pinfold_common::model::requests::has_root_everywhere;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::rpc::channel::{call, traced};
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::connector::tracker_client::TrackerClient;
use pinfold_proto::connector::{RecoverCall, TrackerStatusCall};
use pinfold_proto::{api, types};
use tokio::time::timeout;
use tonic::transport::Channel;

use super::{Scope, error_entry, is_holder, item_of_pin, members, status_entry, storing, tracker_entry};
use crate::cluster::{Cluster, PEER_DEADLINE};

/// Timeout per peer for reading the progress of a download. It is short, because the status is useful without the
/// progress.
const PROGRESS_DEADLINE: Duration = Duration::from_millis(500);

/// Which peers are asked for the status of a pin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asked {
    /// Peers that hold the pin. All others have the status `remote`. As in IPFS Cluster, peers that do not respond
    /// count as `unpinned` if the CID is not in the pinset.
    Holders,
    /// The same, but a peer that has just hung counts as failed without a request. For the items of a list.
    ResponsiveHolders,
    /// All peers, because those that do not hold the pin may still have an old copy.
    Everyone,
}

/// Returns the status of a CID on each peer. If the CID is not in the pinset, all peers are asked, because some may not
/// have unpinned it yet.
pub async fn status_one(
    cluster: &Cluster,
    cid: &Cid,
    pin: Option<types::Pin>,
    scope: Scope,
    asked: Asked,
) -> Result<api::GlobalPinInfo> {
    match scope {
        Scope::Local => {
            let status = read_status(cluster.own_tracker(), cid, cluster.min_index(), asked);
            local(cluster, cid, pin, status).await
        }
        Scope::AllPeers => {
            let min_index = pin.as_ref().map_or(cluster.min_index(), |pin| pin.revision);
            let request = |peer: &PeerInfo| {
                let status = read_status(cluster.tracker(peer), cid, min_index, asked);
                let peer = peer.peer_id;
                async move {
                    match asked {
                        Asked::ResponsiveHolders => cluster.hung_peers.ask(peer, status).await,
                        Asked::Holders | Asked::Everyone => status.await,
                    }
                }
            };
            match pin {
                Some(pin) => merge(cluster, pin, asked, request).await,
                None => Ok(merge_removed(cluster, cid, asked, request).await),
            }
        }
    }
}

/// Retries a failed attempt to pin or unpin content, and returns the new status. If the CID is not in the pinset, all
/// peers are asked, because some may have failed to unpin it.
pub async fn recover_one(
    cluster: &Cluster,
    cid: &Cid,
    pin: Option<types::Pin>,
    scope: Scope,
) -> Result<api::GlobalPinInfo> {
    match (scope, pin) {
        (Scope::Local, None) => Err(Error::not_in_pinset()),
        (Scope::Local, Some(pin)) => local(cluster, cid, Some(pin), retry(cluster.own_tracker(), cid)).await,
        (Scope::AllPeers, None) => {
            Ok(merge_removed(cluster, cid, Asked::Holders, |peer| retry(cluster.tracker(peer), cid)).await)
        }
        (Scope::AllPeers, Some(pin)) => {
            merge(cluster, pin, Asked::Holders, |peer| retry(cluster.tracker(peer), cid)).await
        }
    }
}

/// Adds the progress of running downloads, and when complete copies were verified, to the status entries of a pin. Only
/// the peers themselves know this.
pub async fn add_progress(cluster: &Cluster, cid: &Cid, entries: &mut [api::PeerStatus]) {
    let view = cluster.view();
    let statuses = [TrackerStatus::Pinning, TrackerStatus::Pinned].map(|status| status.to_proto() as i32);
    let asked = entries.iter_mut().filter(|entry| statuses.contains(&entry.status)).map(|entry| {
        let peer = view.peerset.peers.iter().find(|peer| peer.peer_id.to_bytes() == entry.peer);
        async move {
            let Some(peer) = peer else { return };
            if let Some(info) = read_details(cluster, peer, cid).await {
                entry.blocks = info.blocks;
                entry.bytes = info.bytes;
                entry.last_block = info.last_block;
                entry.verified = info.verified;
            }
        }
    });
    join_all(asked).await;
}

/// Returns the names of the public peers that have announced a CID, each with the last time.
pub async fn announcements(cluster: &Cluster, cid: &Cid) -> Vec<(String, Timestamp)> {
    let view = cluster.view();
    let directory = cluster.directory().await;
    let public =
        view.peerset.peers.iter().filter(|peer| directory.get(&peer.peer_id).is_some_and(|known| known.ipfs.public));
    let asked = public.map(|peer| async move {
        let info = read_details(cluster, peer, cid).await?;
        Some((peer.name.clone(), info.announced?.into()))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Reads the full status of a CID on one peer. `None` if the peer fails or does not answer quickly.
async fn read_details(cluster: &Cluster, peer: &PeerInfo, cid: &Cid) -> Option<types::PinInfo> {
    let status = read_status(cluster.tracker(peer), cid, 0, Asked::Everyone);
    timeout(PROGRESS_DEADLINE, status).await.ok()?.ok()
}

/// Asks all peers about a CID that is not in the pinset, and merges their replies.
async fn merge_removed<A>(
    cluster: &Cluster,
    cid: &Cid,
    asked: Asked,
    request: impl Fn(&PeerInfo) -> A,
) -> api::GlobalPinInfo
where
    A: Future<Output = Result<types::PinInfo>>,
{
    let members = members(&cluster.view(), cluster.own, Scope::AllPeers);
    let (answers, directory) = tokio::join!(join_all(members.iter().map(request)), cluster.directory());
    let now = Timestamp::now();
    let name = answers.iter().flatten().map(|info| info.name.clone()).find(|name| !name.is_empty());
    let peers = members.iter().zip(answers).map(|(peer, answer)| match (answer, asked) {
        (Ok(info), _) => tracker_entry(&peer.peer_id, &info, &directory),
        (Err(_), Asked::Holders | Asked::ResponsiveHolders) => {
            status_entry(&peer.peer_id, TrackerStatus::Unpinned, now, &directory)
        }
        (Err(error), Asked::Everyone) => error_entry(&peer.peer_id, &error.message, now, &directory),
    });
    api::GlobalPinInfo {
        cid: cid.to_bytes(),
        name: name.unwrap_or_default(),
        created: Some(now.into()),
        peers: peers.collect(),
        ..api::GlobalPinInfo::default()
    }
}

/// Builds a reply with this peer as the only entry. If its tracker fails, the whole request fails.
async fn local(
    cluster: &Cluster,
    cid: &Cid,
    pin: Option<types::Pin>,
    answer: impl Future<Output = Result<types::PinInfo>>,
) -> Result<api::GlobalPinInfo> {
    let info = answer.await?;
    let directory = cluster.directory().await;
    let peers = vec![tracker_entry(&cluster.own, &info, &directory)];
    Ok(match pin {
        Some(pin) => item_of_pin(&pin, peers),
        None => api::GlobalPinInfo { cid: cid.to_bytes(), peers, ..api::GlobalPinInfo::default() },
    })
}

/// Sends a request to the selected peers, and merges the replies. A peer that does not hold the pin need not respond.
async fn merge<A>(
    cluster: &Cluster,
    pin: types::Pin,
    asked: Asked,
    request: impl Fn(&PeerInfo) -> A,
) -> Result<api::GlobalPinInfo>
where
    A: Future<Output = Result<types::PinInfo>>,
{
    let members = storing(&cluster.view(), cluster.own, Scope::AllPeers);
    let requests = members.iter().map(|peer| {
        let is_holder = is_holder(&pin, &peer.peer_id.to_bytes());
        let request = (is_holder || asked == Asked::Everyone || has_root_everywhere(&pin)).then(|| request(peer));
        async move {
            match request {
                Some(request) => Some(request.await).filter(|answer| is_holder || answer.is_ok()),
                None => None,
            }
        }
    });
    let (answers, directory) = tokio::join!(join_all(requests), cluster.directory());
    let now = Timestamp::now();
    let peers = members.iter().zip(&answers).map(|(peer, answer)| match answer {
        None => status_entry(&peer.peer_id, TrackerStatus::Remote, now, &directory),
        Some(Ok(info)) => tracker_entry(&peer.peer_id, info, &directory),
        Some(Err(error)) => error_entry(&peer.peer_id, &error.message, now, &directory),
    });
    Ok(item_of_pin(&pin, peers.collect()))
}

async fn read_status(
    mut tracker: TrackerClient<Channel>,
    cid: &Cid,
    min_index: u64,
    asked: Asked,
) -> Result<types::PinInfo> {
    let request = TrackerStatusCall { cids: vec![cid.to_bytes()], min_index, with_verified: asked == Asked::Everyone };
    let reply = call("read the pin status", PEER_DEADLINE, tracker.status(traced(request))).await?;
    reply.infos.into_iter().next().ok_or_else(missing_status)
}

async fn retry(mut tracker: TrackerClient<Channel>, cid: &Cid) -> Result<types::PinInfo> {
    let request = RecoverCall { cid: cid.to_bytes() };
    let reply = call("retry the pin", PEER_DEADLINE, tracker.recover(request)).await?;
    reply.info.ok_or_else(missing_status)
}

fn missing_status() -> Error {
    Error::internal("the reply of the tracker contains no status")
}
