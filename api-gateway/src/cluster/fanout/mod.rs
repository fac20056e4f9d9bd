//! Sends requests to several peers in parallel, each with its own timeout, and merges the replies. If a peer does not
//! respond, the result contains an error entry for this peer.

mod approval;
mod blocks;
mod copies;
mod gc;
mod graph;
mod held;
mod hung_peers;
mod keepers;
mod listing;
mod log_levels;
mod patience;
mod peers;
mod remainders;
mod repo_stat;
mod single_pin;
mod verify;

use pinfold_common::PeerId;
use pinfold_common::address::has_public_host;
use pinfold_common::model::peerset::{PeerInfo, View};
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::model::viewer::Viewer;
use pinfold_common::time::Timestamp;
use pinfold_proto::{api, types};

use crate::cluster::Directory;

pub use blocks::read_blocks;
pub use copies::{Copies, copies, status_on_holders};
pub use gc::{gc, gc_stream};
pub use graph::graph;
pub use held::{approve, held};
pub use hung_peers::HungPeers;
pub use keepers::{keepers, suspects};
pub use listing::{ListingRequest, recover_all, status_all};
pub use log_levels::log_levels;
pub use patience::{Patience, SilentPeers};
pub use peers::{departures, describe_added, id, peers};
pub use remainders::remainders;
pub use repo_stat::{RepoStat, repo_stat};
pub use single_pin::{Asked, add_progress, announcements, recover_one, status_one};
pub use verify::verify;

/// The peers to which a request is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    AllPeers,
    /// Only the peer that the client is connected to.
    Local,
}

impl Scope {
    pub fn of(is_local: bool) -> Scope {
        if is_local { Scope::Local } else { Scope::AllPeers }
    }
}

/// The members in scope, sorted by peer ID.
pub fn members(view: &View, own: PeerId, scope: Scope) -> Vec<PeerInfo> {
    let mut members: Vec<PeerInfo> = match scope {
        Scope::AllPeers => view.peerset.peers.clone(),
        Scope::Local => view.peerset.get(&own).into_iter().cloned().collect(),
    };
    members.sort_by_key(|peer| peer.peer_id.to_bytes());
    members
}

/// Like [`members`], without witnesses.
fn storing(view: &View, own: PeerId, scope: Scope) -> Vec<PeerInfo> {
    members(view, own, scope).into_iter().filter(|peer| !peer.witness).collect()
}

/// Status entry of a peer to which no request was sent.
fn status_entry(peer: &PeerId, status: TrackerStatus, at: Timestamp, directory: &Directory) -> api::PeerStatus {
    let description = directory.get(peer).cloned().unwrap_or_default();
    api::PeerStatus {
        peer: peer.to_bytes(),
        peername: description.name,
        ipfs_id: description.ipfs.id,
        ipfs_addresses: description.ipfs.addresses.into_iter().filter(|address| has_public_host(address)).collect(),
        status: status.to_proto() as i32,
        timestamp: Some(at.into()),
        ..api::PeerStatus::default()
    }
}

/// Status entry of a peer whose tracker has responded.
pub fn tracker_entry(peer: &PeerId, info: &types::PinInfo, directory: &Directory) -> api::PeerStatus {
    let status = TrackerStatus::from_proto(info.status);
    api::PeerStatus {
        error: info.error.clone(),
        reason: info.reason,
        attempt_count: info.attempt_count,
        priority: info.priority,
        timestamp: info.timestamp.or_else(|| Some(Timestamp::now().into())),
        next_try: info.next_try,
        blocks: info.blocks,
        bytes: info.bytes,
        last_block: info.last_block,
        verified: info.verified,
        announced: info.announced,
        has_root: info.has_root,
        ..status_entry(peer, status, Timestamp::now(), directory)
    }
}

/// Status entry of a peer that has not responded.
pub fn error_entry(peer: &PeerId, error: &str, at: Timestamp, directory: &Directory) -> api::PeerStatus {
    api::PeerStatus { error: error.to_owned(), ..status_entry(peer, TrackerStatus::ClusterError, at, directory) }
}

/// Combines a pin from the pinset with the status entries of the peers.
pub fn item_of_pin(pin: &types::Pin, peers: Vec<api::PeerStatus>) -> api::GlobalPinInfo {
    let options = pin.options.clone().unwrap_or_default();
    api::GlobalPinInfo {
        cid: pin.cid.clone(),
        name: options.name,
        file_name: pin.file_name.clone(),
        allocations: pin.allocations.clone(),
        origins: options.origins,
        created: pin.timestamp,
        metadata: options.metadata,
        peers,
    }
}

/// Combines a tracker's description of a pin with the status entries of the peers.
fn item_of_info(info: &types::PinInfo, viewer: &Viewer, peers: Vec<api::PeerStatus>) -> api::GlobalPinInfo {
    let options = types::PinOptions {
        name: info.name.clone(),
        origins: info.origins.clone(),
        metadata: info.metadata.clone(),
        ..types::PinOptions::default()
    };
    let requests = &info.owner_options;
    let pin = types::Pin {
        cid: info.cid.clone(),
        options: Some(options),
        allocations: info.allocations.clone(),
        timestamp: info.created,
        file_name: info.file_name.clone(),
        owners: requests.iter().filter(|request| !request.for_objects).map(|request| request.user.clone()).collect(),
        objects: requests.iter().map(|request| request.objects).sum(),
        owner_options: requests.clone(),
        ..types::Pin::default()
    };
    item_of_pin(&viewer.show(pin).unwrap_or_default(), peers)
}

/// Whether the pin is allocated to a peer, or the peer is a former holder that still keeps its copy.
fn is_holder(pin: &types::Pin, peer: &[u8]) -> bool {
    pin.allocations.is_empty() || pin.allocations.iter().any(|holder| holder == peer) || is_former_holder(pin, peer)
}

fn is_former_holder(pin: &types::Pin, peer: &[u8]) -> bool {
    pin.leaving.iter().any(|holder| holder == peer)
}
