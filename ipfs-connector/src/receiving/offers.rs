//! Answers an offer of blocks. A block is skipped only if its sender has it here already, so that an offer neither
//! reveals nor acquires what others have.

use ipfs_node::{EmbeddedNode, Holding, Stage, Upload};
use pinfold_common::Cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_proto::connector::{OfferCall, OfferReply, UploadTerms};

use crate::error::{ConnectorError, Result};
use crate::tracker::Tracker;
use crate::tracker::owned::{belongs_to, select};
use crate::tracker::plan::item::Item;

const MAX_OFFERED: usize = 4096;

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
    let terms = offer.terms.unwrap_or_default();
    let upload = begin(node, &offer.upload, &terms).await?;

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
        let holds = node.store().holds(&holders.holds()).await?;
        let is_own = |stage, account| {
            (Stage::Provisional..Stage::Ended).contains(&stage) && account == terms.account && account != 0
        };
        let own: Vec<u64> =
            holds.iter().filter(|hold| hold.is_closed && is_own(hold.stage, hold.number)).map(|hold| hold.id).collect();
        let may_skip = upload.may_skip(&blocks, &holders, &pins, &own).await?;
        positions.retain(|at| may_skip[*at]);
    }
    vouch(&upload, &blocks, positions, &mut reply).await?;
    Ok(reply)
}

/// Begins or continues an upload. `key` is empty if it cannot be continued.
pub async fn begin(node: &EmbeddedNode, key: &[u8], terms: &UploadTerms) -> crate::node::Result<Upload> {
    let holding = if terms.payer.is_some() || terms.holds_own_blocks { Holding::OwnBlocks } else { Holding::Dags };
    node.upload(key, terms.reservation, holding).await
}

async fn vouch(upload: &Upload, blocks: &[Cid], positions: Vec<usize>, reply: &mut OfferReply) -> Result<()> {
    let cids: Vec<Cid> = positions.iter().map(|at| blocks[*at]).collect();
    for (at, size) in positions.into_iter().zip(upload.vouch(&cids).await?) {
        reply.held_bytes[at] = size.map_or(-1, u64::cast_signed);
    }
    Ok(())
}
