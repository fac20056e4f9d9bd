//! Announces or deletes one block of the embedded node on request.

use ipfs_network::Mode;
use ipfs_node::Reader;
use ipfs_node::{Goal, Release, Stage};
use ipfs_unixfs::codec;
use pinfold_common::{Cid, Error};
use pinfold_proto::connector::RemoveBlockReply;

use super::reclaim::collect;
use super::{Collector, keeps};
use crate::error::Result;
use crate::tracker::Tracker;
use crate::tracker::owned;

/// With `user`, the block must belong to a pin of this user.
pub async fn announce(tracker: &Tracker, cid: Cid, user: Option<&str>) -> Result<()> {
    let not_here = || Err(Error::not_found("this peer does not serve the block").into());
    let Some(node) = tracker.node.embedded() else { return not_here() };
    let is_own = user.is_none() || owned::are_pinned_by(tracker, node, &[cid], user).await? == [true];
    let is_held = matches!(node.needed(&[cid], Reader::Stranger).await?[..], [(true, Some(_))]);
    if !is_own || !is_held || !matches!(node.read_public(&[cid]).await?[..], [Some(_)]) {
        return not_here();
    }
    let Some(network) = node.network().filter(|network| network.config().mode == Mode::Public) else {
        return Err(Error::rejected("only public peers announce content; set ipfs.embedded.network to public").into());
    };
    Ok(network.announce_once(&cid).await.map_err(|error| Error::unavailable(error.to_string()))?)
}

pub async fn remove(collector: &Collector, cid: Cid, only_checks: bool) -> Result<RemoveBlockReply> {
    let Some(node) = collector.tracker.node.embedded() else { return Ok(RemoveBlockReply::default()) };
    let raw = Cid::new_v1(codec::RAW, *cid.hash());
    let is_stored = node.get_block_local(&cid).await?.is_some();
    let readings = [&owned::readings(&raw)[..], &[cid]].concat();
    let holders = node.holders(&readings).await?;
    let pin = holders.pins().into_iter().min();
    let is_awaited = matches!(node.needed(&[cid], Reader::Member).await?[..], [(true, None)]);
    let mut reply = RemoveBlockReply {
        found: is_stored || node.is_cached(&cid),
        is_needed: pin.is_some() || is_awaited || holders.has_held_parent(),
        pin: pin.map(|pin| pin.to_bytes()).unwrap_or_default(),
    };
    if only_checks || reply.is_needed {
        return Ok(reply);
    }

    node.remove_from_cache(cid).await;
    if is_stored {
        if !collector.tracker.catch_up().await {
            return Err(Error::unavailable("this peer cannot tell whether its pinset is up to date").into());
        }
        end_uploads(collector, &holders.holds(), raw).await?;
        let collector = collector.clone();
        let keeps = keeps(move || {
            let collector = collector.clone();
            async move { collector.keep().await }
        });
        collect(node, keeps, Goal::Purge { roots: vec![raw], spared: Vec::new() }).await?;
        reply.is_needed = node.get_block_local(&cid).await?.is_some();
    }
    Ok(reply)
}

/// Ends the uploads without a pin whose only root is this block.
async fn end_uploads(collector: &Collector, holds: &[u64], raw: Cid) -> Result<()> {
    let table = &collector.holds.table;
    for hold in table.get(holds).await?.into_iter().filter(|hold| Stage::UNPINNED.contains(&hold.stage)) {
        if table.tops(hold.id).await?.iter().all(|top| top.hash() == raw.hash()) {
            table.end(&[hold.id], Release::Unwanted).await?;
        }
    }
    // If this fails, the charge ends a little later.
    let _ = collector.holds.compare_now().await;
    Ok(())
}
