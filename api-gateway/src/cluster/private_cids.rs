//! Finds out which CIDs must not leave the cluster.

use std::collections::HashSet;

use pinfold_common::Code;
use pinfold_common::Result;
use pinfold_common::content_address::other_version;
use pinfold_common::ids::{Cid, parse_cid};
use pinfold_common::model::names::{holding_name, payer};
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::privacy;
use pinfold_common::model::requests::Requests;
use pinfold_common::rpc::channel::call;
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::consensus::{Consistency, RemovalsCall};
use pinfold_proto::types::Removal;

use super::{Cluster, READ_DEADLINE};

/// The privacy of the pin with this CID, or else of its removals. `None` if there are neither.
pub async fn standing(cluster: &Cluster, cid: &Cid) -> Result<Option<Privacy>> {
    let cids: Vec<Vec<u8>> = [*cid].into_iter().chain(other_version(cid)).map(|cid| cid.to_bytes()).collect();
    let mut pins = Vec::new();
    for cid in &cids {
        pins.extend(cluster.get(cid.clone(), Consistency::Local).await?.pin);
    }
    if !pins.is_empty() {
        return Ok(Some(Privacy::of(pins.iter().all(privacy::is_private))));
    }
    for cid in cids {
        pins.extend(removals(cluster, cid, None).await?.into_iter().filter_map(|removal| removal.pin));
    }
    Ok(pins.iter().any(privacy::is_private).then_some(Privacy::Private))
}

/// The removed requests for a CID, of one user or of all.
pub async fn removals(cluster: &Cluster, cid: Vec<u8>, user: Option<&str>) -> Result<Vec<Removal>> {
    let request =
        RemovalsCall { selection: Some(Selection::Cid(cid)), user: user.map(str::to_owned), ..RemovalsCall::default() };
    Ok(call("list the removed pins", READ_DEADLINE, cluster.pins().removals(request)).await?.removals)
}

/// The CIDs of a user's removed requests. `None` if there are too many for one reply.
pub async fn removed_cids(cluster: &Cluster, user: &str) -> Result<Option<HashSet<Vec<u8>>>> {
    let request =
        RemovalsCall { selection: Some(Selection::Before(0)), user: Some(user.to_owned()), ..RemovalsCall::default() };
    let reply = call("list the removed pins", READ_DEADLINE, cluster.pins().removals(request)).await?;
    let pins = reply.removals.into_iter().filter_map(|removal| removal.pin);
    Ok((reply.next == 0).then(|| pins.map(|pin| pin.cid).collect()))
}

/// Makes the removed versions of names private that have become private since.
pub async fn cover_versions(cluster: &Cluster, removals: &mut [Removal]) -> Result<()> {
    for Removal { pin, owner, .. } in removals {
        let (Some(pin), Some(label)) = (pin, holding_name(owner)) else { continue };
        let name = match cluster.name(label, false).await {
            Err(error) if error.code == Code::NotFound => continue,
            name => name?,
        };
        if name.private && name.owner == payer(owner) {
            let mut requests = Requests::of(pin);
            for request in &mut requests.0 {
                request.needs.privacy = Privacy::Private;
            }
            *pin = requests.part_of(pin);
        }
    }
    Ok(())
}

/// Replaces the CIDs in a text that may be private. In a cluster that has had private content, only those of public
/// pins stay.
pub async fn without_private_cids(cluster: &Cluster, text: &str) -> String {
    let mut shown = text.to_owned();
    for word in text.split(|letter: char| !letter.is_ascii_alphanumeric()) {
        let Some(cid) = parse_cid(word).ok().filter(|_| word.starts_with("Qm") || word.starts_with("ba")) else {
            continue;
        };
        let is_peer = cluster.view().peerset.peers.iter().any(|peer| peer.peer_id.to_string() == word);
        let is_public = match standing(cluster, &cid).await {
            Ok(Some(privacy)) => !privacy.is_private(),
            Ok(None) => !cluster.view().has_had_private && !cluster.view().is_starting,
            Err(_) => false,
        };
        if !is_public && !is_peer {
            shown = shown.replace(word, "<CID>");
        }
    }
    shown
}
