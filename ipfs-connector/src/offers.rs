//! Answers an offer of blocks. A block is skipped only if its sender has it here already, so that an offer neither
//! reveals nor acquires what others have.

use std::collections::HashSet;

use ipfs_node::Upload;
use ipfs_node::{EmbeddedNode, Holding};
use ipfs_unixfs::codec;
use pinfold_common::Cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::names::payer;
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::requests::Requests;
use pinfold_proto::connector::UploadTerms;
use pinfold_proto::connector::{OfferCall, OfferReply};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Pin;
use prost::Message as _;

use crate::error::{ConnectorError, Result};
use crate::leases::Lease;
use crate::tracker::plan::item::{Assignment, Item};
use crate::tracker::{PAGE, Tracker};

const MAX_OFFERED: usize = 4096;
const MAX_CHECKED_ROOTS: usize = 4096;

pub async fn answer(tracker: &Tracker, offer: OfferCall) -> Result<OfferReply> {
    if offer.blocks.len() + offer.subtrees.len() > MAX_OFFERED {
        return Err(ConnectorError::Invalid(format!("offer: at most {MAX_OFFERED} CIDs are allowed")));
    }
    let parse =
        |cids: &[Vec<u8>]| cids.iter().map(|cid| cid_from_bytes(cid)).collect::<pinfold_common::Result<Vec<Cid>>>();
    let blocks = parse(&offer.blocks)?;
    let subtrees = parse(&offer.subtrees)?;
    let mut reply = OfferReply { held_bytes: vec![-1; blocks.len()], has_subtrees: subtrees.is_empty() };
    let Some(node) = tracker.node.embedded() else { return Ok(reply) };
    let upload = begin(node, &offer.upload, &offer.terms.unwrap_or_default()).await?;

    if !subtrees.is_empty() {
        let holders = node.holders(&subtrees).await?;
        let is_reliable = |item: &Item| item.is_complete() && belongs_to(item, offer.user.as_deref());
        let pins = select(tracker, holders.pins(), is_reliable).await?;
        reply.has_subtrees = upload.rely_on(&subtrees, &holders, &pins).await?.into_iter().all(|is_held| is_held);
    }

    let mut positions: Vec<usize> = (0..blocks.len()).collect();
    if offer.user.is_some() && !blocks.is_empty() {
        let holders = node.holders(&blocks).await?;
        let pins = select(tracker, holders.pins(), |item| belongs_to(item, offer.user.as_deref())).await?;
        let may_skip = upload.may_skip(&blocks, &holders, &pins).await?;
        positions.retain(|at| may_skip[*at]);
    }
    vouch(&upload, &blocks, positions, &mut reply).await?;
    Ok(reply)
}

/// Begins or continues an upload. `key` is empty if it cannot be continued.
pub async fn begin(node: &EmbeddedNode, key: &[u8], terms: &UploadTerms) -> crate::node::Result<Upload> {
    let holding = if terms.payer.is_some() { Holding::OwnBlocks } else { Holding::Dags };
    if key.is_empty() {
        return Ok(node.single_upload(holding));
    }
    node.upload(key, Some(terms.reservation).filter(|id| *id != 0), holding).await
}

/// The CIDs that the root of an upload may stand for. An upload names a block as raw data if it must not keep what the block
/// links to.
pub fn readings(cid: &Cid) -> [Cid; 4] {
    match cid.codec() {
        codec::RAW => {
            [codec::RAW, codec::DAG_PB, codec::DAG_CBOR, codec::DAG_JSON].map(|read| Cid::new_v1(read, *cid.hash()))
        }
        _ => [*cid; 4],
    }
}

/// Returns for each root of an upload whether a finished pin of this user holds it. `None` stands for all users.
pub async fn are_pinned_by(
    tracker: &Tracker,
    node: &EmbeddedNode,
    cids: &[Cid],
    user: Option<&str>,
) -> Result<Vec<bool>> {
    let holders = node.holders(&cids.iter().flat_map(readings).collect::<Vec<_>>()).await?;
    let pins = select(tracker, holders.pins(), |item| belongs_to(item, user)).await?;
    Ok(holders.held_by(&pins, None).chunks(4).map(|are_held| are_held.contains(&true)).collect())
}

/// Returns the leases whose roots [`are_pinned_by`] a user. Checks only the last ones if there are many.
pub async fn pinned_leases(
    tracker: &Tracker,
    node: &EmbeddedNode,
    leases: Vec<Lease>,
    user: Option<&str>,
) -> Result<Vec<Lease>> {
    let mut roots = Vec::new();
    let mut checked = Vec::new();
    for lease in leases.into_iter().rev() {
        if roots.len() + lease.roots.len() <= MAX_CHECKED_ROOTS {
            lease.roots.iter().try_for_each(|root| cid_from_bytes(root).map(|cid| roots.push(cid)))?;
            checked.push(lease);
        }
    }
    let mut are_pinned = are_pinned_by(tracker, node, &roots, user).await?.into_iter();
    checked.retain(|lease| are_pinned.by_ref().take(lease.roots.len()).filter(|is_pinned| !is_pinned).count() == 0);
    Ok(checked)
}

async fn vouch(upload: &Upload, blocks: &[Cid], positions: Vec<usize>, reply: &mut OfferReply) -> Result<()> {
    let cids: Vec<Cid> = positions.iter().map(|at| blocks[*at]).collect();
    for (at, size) in positions.into_iter().zip(upload.vouch(&cids).await?) {
        reply.held_bytes[at] = size.map_or(-1, u64::cast_signed);
    }
    Ok(())
}

/// Whether the pin is in the pinset, and the user or one of its names has asked for all of its content. `None` stands for
/// an administrator.
pub fn belongs_to(item: &Item, user: Option<&str>) -> bool {
    let is_owner = |user| Pin::decode(item.pin.as_slice()).is_ok_and(|pin| has_recursive_request(&pin, user));
    item.assignment != Assignment::Removed && user.is_none_or(is_owner)
}

fn has_recursive_request(pin: &Pin, user: &str) -> bool {
    // The list of owners may leave out requests that were made without a login.
    if user.is_empty() {
        return Requests::of(pin).of_user(user).any(|request| !request.is_direct());
    }
    pin.owners.iter().filter(|owner| payer(owner) == user).any(|owner| {
        let own = pin.owner_options.iter().find(|request| !request.for_objects && request.user == *owner);
        PinMode::of_depth(own.map_or(pin.max_depth, |request| request.max_depth)) == PinMode::Recursive
    })
}

async fn select(tracker: &Tracker, pins: Vec<Cid>, is_wanted: impl Fn(&Item) -> bool) -> Result<HashSet<Cid>> {
    let mut selected = HashSet::new();
    for some in pins.chunks(PAGE) {
        let keys: Vec<Vec<u8>> = some.iter().map(Cid::to_bytes).collect();
        let items = tracker.store.get(CidBytes::of_list(&keys)).await?;
        let wanted = some.iter().zip(&keys).filter(|(_, key)| items.get(CidBytes::of(key)).is_some_and(&is_wanted));
        selected.extend(wanted.map(|(pin, _)| *pin));
    }
    Ok(selected)
}

#[cfg(test)]
mod tests {
    use pinfold_common::model::request::{Owner, Request};

    use super::*;

    fn pin(requests: &[(&str, PinMode)]) -> Pin {
        let request = |(user, mode): &(&str, PinMode)| {
            Request::of_pin(&Pin { max_depth: mode.depth(), ..Pin::default() }, Owner::of(user))
        };
        let mut pin = Pin::default();
        Requests(requests.iter().map(request).collect()).apply_to(&mut pin);
        pin
    }

    #[test]
    fn a_direct_request_does_not_count_because_another_user_has_a_recursive_request() {
        for user in ["", "ann"] {
            assert!(!has_recursive_request(&pin(&[(user, PinMode::Direct), ("bob", PinMode::Recursive)]), user));
            assert!(has_recursive_request(&pin(&[(user, PinMode::Recursive), ("bob", PinMode::Direct)]), user));
        }
    }
}
