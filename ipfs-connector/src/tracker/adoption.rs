//! Takes over pins that were on the node before the tracker knew them: those of IPFS Cluster, and all pins of an embedded
//! node whose data disk has outlived its peer. Only a cluster pins on an embedded node.

use futures::StreamExt as _;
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
            let rows = store.get(&cids).await?;
            let is_unclaimed = |row: &Item| row.ownership == Ownership::Unknown && row.pending.is_none();
            let entry = |cid| PinsetEntry {
                cid,
                revision: 0,
                assignment: Assignment::Remote,
                mode,
                created_s: 0,
                pin: Vec::new(),
            };
            let unknown = cids.into_iter().filter(|cid| rows.get(cid).is_none_or(is_unclaimed));
            inherit(store, unknown.map(entry).collect()).await?;
        }
    }
    Ok(())
}

/// Records that these pins exist on the node, and belong to the cluster. Returns their number.
pub async fn inherit(store: &Store, entries: Vec<PinsetEntry>) -> Result<u64> {
    let cids: Vec<CidBytes> = entries.iter().map(|entry| entry.cid.clone()).collect();
    store.follow(entries.into_iter().map(Change::Put).collect(), None, ChangeOrigin::Comparison).await?;
    let items = store.get(&cids).await?;
    let updates = items.values().map(|item| RowUpdate::new(item, operation::inherit(item))).collect();
    Ok(store.update(updates).await?.into_iter().filter(|done| *done).count() as u64)
}
