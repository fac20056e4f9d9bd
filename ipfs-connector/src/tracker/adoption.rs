//! Takes over pins that were on the node before the tracker knew them: those of IPFS Cluster, and all pins of an embedded
//! node whose data disk has outlived its peer, or is from another time than the tracker's table.
//! Only a cluster pins on an embedded node.

use futures::StreamExt as _;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::PinMode;
use pinfold_proto::ids::CidBytes;

use super::plan::item::{Assignment, Item, Ownership, PinsetEntry};
use super::plan::operation;
use super::store::{Change, ChangeOrigin, RowUpdate, Store};
use crate::error::Result;
use crate::node::IpfsNode;

/// Number of pins written at once.
pub const BATCH_PINS: usize = 1000;

/// Gives each pin of an embedded node a row, so that a comparison with the pinset sees it.
pub async fn adopt(store: &Store, node: &dyn IpfsNode) -> Result<()> {
    if node.embedded().is_none() {
        return Ok(());
    }
    for mode in [PinMode::Recursive, PinMode::Direct] {
        let mut batches = node.pin_ls(mode).chunks(BATCH_PINS);
        while let Some(batch) = batches.next().await {
            let cids: Vec<CidBytes> = batch.into_iter().map(|pin| Ok(pin?.0.into())).collect::<Result<_>>()?;
            let entry = |cid| PinsetEntry {
                cid,
                revision: 0,
                assignment: Assignment::Remote,
                mode,
                created_s: 0,
                pin: Vec::new(),
            };
            inherit(store, unclaimed(store, cids).await?.into_iter().map(entry).collect()).await?;
        }
    }
    Ok(())
}

/// Whether an embedded node has a pin that the tracker would never remove. That happens if only one of the two disks of
/// a peer is restored from a snapshot.
pub async fn is_needed(store: &Store, node: &dyn IpfsNode) -> Result<bool> {
    if node.embedded().is_none() {
        return Ok(false);
    }
    for mode in [PinMode::Recursive, PinMode::Direct] {
        let mut batches = node.pin_ls(mode).chunks(BATCH_PINS);
        while let Some(batch) = batches.next().await {
            let cids = batch.into_iter().map(|pin| Ok(pin?.0.into())).collect::<Result<_>>()?;
            for cid in unclaimed(store, cids).await? {
                // The tracker may have removed the pin since it was listed, and may have made it again.
                let is_pinned = node.pin_state(&cid_from_bytes(&cid)?).await?.covers(mode);
                if is_pinned && !unclaimed(store, vec![cid]).await?.is_empty() {
                    return Ok(true);
                }
            }
        }
    }
    Ok(false)
}

async fn unclaimed(store: &Store, mut cids: Vec<CidBytes>) -> Result<Vec<CidBytes>> {
    let rows = store.get(&cids).await?;
    let is_unclaimed = |row: &Item| row.ownership == Ownership::Unknown && row.pending.is_none();
    cids.retain(|cid| rows.get(cid).is_none_or(is_unclaimed));
    Ok(cids)
}

/// Records that these pins exist on the node, and belong to the cluster. Returns their number.
pub async fn inherit(store: &Store, entries: Vec<PinsetEntry>) -> Result<u64> {
    let cids: Vec<CidBytes> = entries.iter().map(|entry| entry.cid.clone()).collect();
    store.follow(entries.into_iter().map(Change::Put).collect(), None, ChangeOrigin::Comparison).await?;
    let items = store.get(&cids).await?;
    let updates = items.values().map(|item| RowUpdate::new(item, operation::inherit(item))).collect();
    Ok(store.update(updates).await?.into_iter().filter(|done| *done).count() as u64)
}
