//! Tells the leader which blocks lie within a DAG, and a gateway what keeps a block.

use std::collections::HashSet;

use ipfs_node::EmbeddedNode;
use ipfs_node::Reader;
use ipfs_node::Stage;
use ipfs_unixfs::{is_leaf, stored_links};
use pinfold_common::Cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::names::payer;
use pinfold_common::model::pin::Exposure;
use pinfold_common::model::privacy;
use pinfold_common::model::requests::Requests;
use pinfold_common::model::reservation::{as_raw, is_for_edit, root_key};
use pinfold_common::model::viewer::part_of_user;
use pinfold_proto::connector::OverlapReply;
use pinfold_proto::connector::{ContentsReply, KeepersCall, KeepersReply, SuspectsCall, SuspectsReply};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Pin;
use prost::Message as _;
use tokio::sync::mpsc;

use super::Holds;
use super::edits::{is_of_edit, is_of_link, is_public};
use crate::error::Result;
use crate::hold_table::record_of;
use crate::node::{IpfsNode, NodeError};
use crate::tracker::owned;
use crate::tracker::plan::item::{Item, Ownership, UNFINISHED};

/// With Kubo, a listing ends after this many blocks, because they are remembered in memory.
const MAX_KUBO_BLOCKS: usize = 1_000_000;
const BLOCKS_AT_ONCE: usize = 256;
/// Maximum number of pins in the answer about a block.
const MAX_KEEPING_PINS: usize = 8;

/// Lists the DAGs one after the other, until the receiver is gone.
pub async fn list<E>(
    node: &dyn IpfsNode,
    roots: &[Cid],
    replies: &mpsc::Sender<Result<ContentsReply, E>>,
) -> Result<()> {
    for (position, root) in (0..).zip(roots) {
        let (found, mut blocks) = mpsc::channel::<Vec<Cid>>(1);
        let listing = async move {
            match node.embedded() {
                Some(node) => node.store().list_below(root, &found).await.map_err(NodeError::from),
                None => list_in_kubo(node, root, &found).await,
            }
        };
        let sending = async move {
            while let Some(cids) = blocks.recv().await {
                let mut keys: Vec<u64> = cids.iter().flat_map(|cid| [root_key(cid), root_key(&as_raw(cid))]).collect();
                keys.dedup();
                let reply = ContentsReply { keys, whole_root: None, root: position };
                if !reply.keys.is_empty() && replies.send(Ok(reply)).await.is_err() {
                    return;
                }
            }
        };
        if tokio::join!(listing, sending).0? {
            let _ = replies.send(Ok(ContentsReply { whole_root: Some(position), ..ContentsReply::default() })).await;
        }
        if replies.is_closed() {
            break;
        }
    }
    Ok(())
}

/// Returns whether no block with links is missing. It does not read the others.
async fn list_in_kubo(node: &dyn IpfsNode, root: &Cid, found: &mpsc::Sender<Vec<Cid>>) -> Result<bool, NodeError> {
    let mut pending = vec![*root];
    let mut seen = HashSet::new();
    let mut lacks_none = true;
    while !pending.is_empty() && seen.len() < MAX_KUBO_BLOCKS {
        let mut present = Vec::new();
        for cid in pending.split_off(pending.len().saturating_sub(BLOCKS_AT_ONCE)) {
            if is_leaf(&cid) {
                present.push(cid);
            } else if let Some(data) = node.get_block_local(&cid).await? {
                let links = stored_links(&cid, &data).unwrap_or_default();
                pending.extend(links.into_iter().filter(|link| seen.insert(root_key(link))));
                present.push(cid);
            } else {
                lacks_none = false;
            }
        }
        if found.send(present).await.is_err() {
            return Ok(false);
        }
    }
    Ok(lacks_none)
}

impl Holds {
    pub async fn keepers(&self, request: &KeepersCall) -> Result<KeepersReply> {
        let (cid, user) = (&cid_from_bytes(&request.cid)?, request.user.as_deref());
        let reader = if request.only_public { Reader::Stranger } else { Reader::Member };
        let Some(node) = self.table.embedded() else {
            return Ok(KeepersReply { is_unsure: self.has_store, ..KeepersReply::default() });
        };
        if reader != Reader::Member && !node.needed(&[*cid], reader).await?.iter().any(|(is_needed, _)| *is_needed) {
            return Ok(KeepersReply::default());
        }
        let holders = node.holders(&owned::readings(&as_raw(cid))).await?;
        let counts = |item: &Item| owned::belongs_to(item, user) && has_matching_request(item, request);
        let mut pins = owned::select(&self.tracker, holders.pins(), counts).await?;
        let mut holds = self.table.get(&holders.holds()).await?;
        holds.retain(|hold| {
            (Stage::UNPINNED.contains(&hold.stage) || is_of_edit(hold))
                && user.is_none_or(|user| user == payer(&hold.user))
        });
        if request.for_consent {
            holds.retain(|hold| !is_of_link(hold) && !is_for_edit(&record_of(hold)));
            holds.retain(|hold| !request.only_public || is_public(hold));

            // A public pin or upload of the block as raw data does not publish what the block links to.
            let with_links = node.holders(&owned::readings(cid)).await?;
            let is_private = |item: &Item| !request.only_public && item.exposure() != Exposure::All;
            let mut counted = owned::select(&self.tracker, holders.pins(), is_private).await?;
            counted.extend(with_links.pins());
            pins.retain(|pin| counted.contains(pin));
            let holds_with_links = with_links.holds();
            holds.retain(|hold| holds_with_links.contains(&hold.id) || !is_public(hold));
        }
        // The upload for an edit holds the removed blocks again.
        let was_private = user.is_none()
            && (node.store().has_removed_private(cid).await?
                || (request.for_consent && node.store().was_released_in_private(cid).await?));
        let was_private = was_private || (holders.pins().is_empty() && node.store().has_lost_privacy(cid).await?);
        Ok(KeepersReply {
            pins: pins.iter().take(MAX_KEEPING_PINS).map(Cid::to_bytes).collect(),
            uploads: holds.iter().map(|hold| record_of(hold).id).collect(),
            was_private,
            is_held_in_private: self.has_lost_private(node, holders.pins(), user).await?,
            is_unsure: node.store().may_lack_holders(cid).await? && self.has_unfinished_pin().await?,
        })
    }

    /// Whether one of these pins is private, and a restore has lost its request, which may have been this user's.
    async fn has_lost_private(&self, node: &EmbeddedNode, pins: Vec<Cid>, user: Option<&str>) -> Result<bool> {
        let is_private =
            |item: &Item| owned::is_held_for(item, user) && !item.pin.is_empty() && item.exposure() != Exposure::All;
        if !owned::select(&self.tracker, pins.clone(), is_private).await?.is_empty() {
            return Ok(true);
        }

        // Only the node knows the privacy of a pin on an adopted disk, or of one whose row other requests have taken.
        let has_all_requests = |item: &Item| !item.pin.is_empty() && item.ownership != Ownership::Adopted;
        let explained = owned::select(&self.tracker, pins.clone(), has_all_requests).await?;
        for cid in pins.into_iter().filter(|cid| !explained.contains(cid)) {
            if node.store().pin(&cid).await?.is_some_and(|pin| pin.exposure != Exposure::All) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Once all pins are complete again, the index knows which of them need a block.
    async fn has_unfinished_pin(&self) -> Result<bool> {
        let store = &self.tracker.store;
        Ok(!self.are_restored().await? || !store.page(&CidBytes::default(), UNFINISHED, 1).await?.is_empty())
    }

    pub async fn suspects(&self, request: &SuspectsCall) -> Result<SuspectsReply> {
        let Some(node) = self.table.embedded() else { return Ok(SuspectsReply::default()) };
        let entries = request.entries.iter().map(|cid| cid_from_bytes(cid)).collect::<Result<Vec<_>, _>>()?;
        let suspects = node.store().suspects(&cid_from_bytes(&request.root)?, &entries).await?;
        Ok(SuspectsReply { entries: suspects.iter().map(Cid::to_bytes).collect() })
    }
}

/// Measures the first DAG, and what it shares with the second one.
pub async fn overlap(node: &EmbeddedNode, newer: Cid, older: Option<Cid>) -> Result<OverlapReply> {
    let size = async |roots: &[Cid]| -> Result<u64> {
        let stored: Vec<Cid> = roots.iter().copied().filter(|root| !ipfs_unixfs::is_identity(root)).collect();
        let contents = node.store().contents_below_all(&stored, u64::MAX).await?;
        let whole = contents.filter(|contents| contents.lacking == 0);
        Ok(whole.ok_or_else(|| pinfold_common::Error::not_found("this peer has no complete copy"))?.bytes)
    };
    let newer_bytes = size(&[newer]).await?;
    let Some(older) = older else { return Ok(OverlapReply { newer_bytes, shared_bytes: 0 }) };
    let apart_bytes = newer_bytes + size(&[older]).await?;
    Ok(OverlapReply { newer_bytes, shared_bytes: apart_bytes.saturating_sub(size(&[newer, older]).await?) })
}

/// Whether a pin has a request of the kind and the user that the call asks for.
fn has_matching_request(item: &Item, call: &KeepersCall) -> bool {
    if !call.only_public && !call.for_consent {
        return true;
    }
    let mut part = Pin::decode(item.pin.as_slice()).ok();
    if call.only_public {
        part = part.and_then(privacy::public_part);
    }
    if let Some(user) = &call.user {
        part = part.and_then(|pin| part_of_user(&pin, user));
    }
    let is_recursive = |pin: &Pin| Requests::without_labels(pin).0.iter().any(|request| !request.is_direct());
    part.is_some_and(|pin| !call.for_consent || is_recursive(&pin))
}
