//! Detects that the IPFS node was replaced by another one. This peer then no longer treats existing pins as its own, so
//! that it never unpins what others have pinned on the new node. Afterwards, it pins all its CIDs again.

use pinfold_common::ids::peer_from_bytes;

use super::queue::Queue;
use super::scheduler::PauseReason;
use crate::error::Result;
use crate::health::Health;
use crate::node::NodeId;
use crate::tracker::store::Store;

const WHY_HELD: &str =
    "on hold: another IPFS node has replaced the one on which this CID was pinned; unpinning it needs approval";

pub struct NodeIdentity {
    pub store: Store,
    pub queue: Queue,
    pub health: Health,
}

impl NodeIdentity {
    /// Compares the node's identity with the stored one, and handles a change. Must be called before the node is used.
    pub async fn check(&self, node: &NodeId) -> Result<()> {
        let id = node.peer_id.to_bytes();
        let Some(known) = self.store.node() else { return self.store.set_node(id).await };
        if known == id {
            return Ok(());
        }
        // Running operations belong to the previous node, so their results must not be written.
        self.queue.pause(PauseReason::NodeReplaced).await;
        let replaced = self.replace(&known, node).await;
        self.queue.resume(PauseReason::NodeReplaced).await;
        replaced
    }

    /// Records the new node. No operation may run until this is complete. Otherwise, the cached pin list of the
    /// previous node would still be used, and this peer would claim pins that others have made on the new one.
    async fn replace(&self, known: &[u8], node: &NodeId) -> Result<()> {
        self.store.disown_all(WHY_HELD).await?;
        self.store.set_node(node.peer_id.to_bytes()).await?;
        let before = peer_from_bytes(known).map(|peer| peer.to_string()).unwrap_or_default();
        tracing::error!(
            node = %node.peer_id,
            before,
            "the IPFS node was replaced by another one; pinning everything again"
        );
        self.health.node_replaced(format!(
            "the IPFS node was replaced: it is {} and was {before}; the pinset is pinned again, and pins that \
             already exist on this node are not removed without approval",
            node.peer_id
        ));
        Ok(())
    }
}
