//! Remembers in the block store which cluster uses it, so that `ctl approve` can tell of the pins of another one.

use super::NEEDS_APPROVAL;
use super::store::Store;
use crate::error::Result;
use crate::node::IpfsNode;

/// The mark with the first bytes of the cluster's ID.
const CLUSTER_MARK: &str = "cluster";
/// The mark that is 1 while unpins may be on hold because the cluster has changed.
const CHANGED_MARK: &str = "cluster_changed";

/// Call this whenever the tracker begins to follow a cluster.
pub async fn note_cluster(node: &dyn IpfsNode, cluster_id: &[u8]) -> Result<()> {
    let Some((node, id)) = node.embedded().zip(cluster_id.first_chunk()) else { return Ok(()) };
    let (store, id) = (node.store(), i64::from_be_bytes(*id));
    store.set_cluster(&pinfold_common::disk_label::id_text(id)).await?;
    let earlier = store.mark(CLUSTER_MARK).await?;
    if earlier != id {
        store.set_mark(CHANGED_MARK, i64::from(earlier != 0)).await?;
        store.set_mark(CLUSTER_MARK, id).await?;
    }
    Ok(())
}

/// Call this when the tracker knows the owners of all pins of the disk, and none of them is on hold.
pub async fn forget_change(node: &dyn IpfsNode) -> Result<()> {
    if let Some(embedded) = node.embedded()
        && has_changed(node).await
    {
        embedded.store().set_mark(CHANGED_MARK, 0).await?;
    }
    Ok(())
}

/// Whether no unpin waits for approval.
pub async fn is_nothing_held(store: &Store) -> Result<bool> {
    for reason in NEEDS_APPROVAL {
        if store.count_held(reason).await? > 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

pub async fn has_changed(node: &dyn IpfsNode) -> bool {
    let Some(node) = node.embedded() else { return false };
    node.store().mark(CHANGED_MARK).await.is_ok_and(|mark| mark != 0)
}
