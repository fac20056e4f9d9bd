//! Removes from results what a tenant must not learn about other users and about the peers. Pure functions.

use pinfold_common::model::requests::is_direct;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::model::viewer::Viewer;
use pinfold_common::{Code, Error};
use pinfold_proto::api::{GlobalPinInfo, PeerStatus};
use pinfold_proto::consensus::PinReply;
use pinfold_proto::types::{Name, Pin, PinOptions, PinType, Reason, Removal};

use crate::cluster::fanout::item_of_pin;

const OVER_QUOTA: &str = "quota exceeded: ";

/// A pin of which nothing is known.
pub fn blank_pin(cid: Vec<u8>) -> Pin {
    Pin { cid, r#type: PinType::Data.into(), max_depth: -1, options: Some(PinOptions::default()), ..Pin::default() }
}

/// The result of a change. A retry may find that the request has ended since.
pub fn changed_pin(viewer: &Viewer, pin: Pin) -> Pin {
    let cid = pin.cid.clone();
    viewer.show(pin).unwrap_or_else(|| blank_pin(cid))
}

pub fn reply(viewer: &Viewer, reply: PinReply) -> PinReply {
    PinReply { pin: reply.pin.map(|pin| changed_pin(viewer, pin)), ..reply }
}

/// The errors about a shortage of peers name them, and say what is wrong with them.
pub fn error(viewer: &Viewer, error: Error) -> Error {
    let advice = match error.code {
        _ if viewer.tenant().is_none() => return error,
        Code::NotEnoughPeers => "not enough peers to allocate CID; ask for fewer copies, or try again later",
        Code::StorageFull => "the cluster has no space for this content; ask an administrator",
        Code::Incompatible if error.message.contains("cannot be private") => {
            "this cluster cannot keep private content; ask an administrator"
        }
        _ => return error,
    };
    Error::new(error.code, advice)
}

/// Keeps the holders of a pin. A quota that has stopped them may be that of another user.
/// `pin` is what the viewer sees.
pub fn holders(viewer: &Viewer, pin: &Pin, mut peers: Vec<PeerStatus>) -> Vec<PeerStatus> {
    let Some(tenant) = viewer.tenant() else { return peers };
    if is_direct(pin.max_depth) {
        peers = peers.into_iter().map(of_root_block).collect();
    }
    peers.iter_mut().for_each(|peer| peer.has_root = None);
    peers.retain(|peer| TrackerStatus::from_proto(peer.status) != TrackerStatus::Remote);
    for peer in peers.iter_mut().filter(|peer| peer.reason() == Reason::OverQuota) {
        peer.error = without_other_users(&peer.error, tenant);
    }
    peers
}

/// The status of a direct request. What happens to the rest of the content concerns only the recursive ones.
pub fn of_root_block(peer: PeerStatus) -> PeerStatus {
    let is_remote = TrackerStatus::from_proto(peer.status) == TrackerStatus::Remote;
    let status = match peer.has_root {
        Some(true) => TrackerStatus::Pinned,
        Some(false) if is_remote || peer.reason() == Reason::OverQuota => TrackerStatus::PinQueued,
        Some(false) | None => return peer,
    };
    let PeerStatus { peer, peername, ipfs_id, ipfs_addresses, timestamp, .. } = peer;
    PeerStatus {
        peer,
        peername,
        ipfs_id,
        ipfs_addresses,
        timestamp,
        status: status.to_proto().into(),
        ..PeerStatus::default()
    }
}

/// Replaces the details about a quota, unless it is that of this user.
pub fn without_other_users(text: &str, user: &str) -> String {
    let is_own = |(at, _): (usize, &str)| text[at + OVER_QUOTA.len()..].starts_with(&format!("{user} "));
    if text.match_indices(OVER_QUOTA).all(is_own) {
        return text.to_owned();
    }
    format!("{OVER_QUOTA}the content is too large; see `ctl usage`")
}

/// Gives the status of a pin the labels that the viewer sees.
pub fn status(viewer: &Viewer, pin: Option<&Pin>, info: GlobalPinInfo) -> GlobalPinInfo {
    match pin.and_then(|pin| viewer.sees(pin)) {
        Some(pin) => item_of_pin(&pin, holders(viewer, &pin, info.peers)),
        None if viewer.tenant().is_some() => GlobalPinInfo { cid: info.cid, ..GlobalPinInfo::default() },
        None => info,
    }
}

/// A tenant does not learn which administrator has removed its request.
pub fn removal(viewer: &Viewer, mut removal: Removal) -> Removal {
    removal.owner_since_seconds = 0;
    let Some(tenant) = viewer.tenant() else { return removal };
    if pinfold_common::model::names::payer(&removal.user) != tenant {
        removal.user.clear();
    }
    removal.spares_others = false;
    removal.pin = removal.pin.map(|pin| Pin { revision: 0, ..pin });
    removal
}

/// `None` if the name is hidden.
pub fn name(viewer: &Viewer, mut name: Name) -> Option<Name> {
    name.is_foreign =
        matches!(viewer, Viewer::User(user) if !name.owner.is_empty() && (name.owner != *user || name.orphaned));
    let Some(tenant) = viewer.tenant() else { return Some(name) };
    let versions = name.versions.iter_mut().chain(&mut name.pending).chain(&mut name.previews);
    for version in versions.filter(|version| version.user != tenant) {
        version.user.clear();
    }
    (name.owner == tenant && !name.orphaned).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_quota_is_described() {
        let own = "given up after 3 attempts: quota exceeded: bob uses 2 MB of 3 MB";
        assert_eq!(without_other_users(own, "bob"), own);
        for user in ["bo", "carol"] {
            assert!(!without_other_users(own, user).contains("bob"));
        }
    }
}
