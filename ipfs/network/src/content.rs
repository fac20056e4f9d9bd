//! What the network needs to know about the content of its node and the other members of the cluster.

use async_trait::async_trait;
use ipfs_unixfs::Verified;
use pinfold_base::{Cid, PeerId, PinMode, Result};

use crate::exchange::Want;

/// The content that a node serves and announces. The blocks of removed pins are not part of it.
#[async_trait]
pub trait Content: Send + Sync + 'static {
    /// Whether an IPFS node belongs to the same operator. Such nodes are served in every mode, and without a budget.
    fn is_member(&self, node: &PeerId) -> bool;

    /// Whether strangers may get a block.
    fn allows(&self, cid: &Cid) -> bool;

    /// The sizes of the blocks that are on the node's disk, and that a pin or an upload needs. This does not read them.
    async fn sizes(&self, cids: &[Cid]) -> Result<Vec<Option<u64>>>;

    /// Reads the first blocks of a list from the disk. Returns at least one result, unless the list is empty.
    async fn read(&self, cids: &[Cid]) -> Result<Vec<Option<Verified>>>;

    /// The modes of the CIDs that are the roots of pins on whichever member, or belong to a pin of this node. This asks no
    /// other member.
    async fn pin_modes(&self, cids: &[Cid]) -> Result<Vec<Option<PinMode>>>;

    /// Which of at most 1,000 pins have a complete copy on some member.
    async fn are_complete(&self, pins: &[Cid]) -> Result<Vec<bool>>;

    /// Gets a block of a pin from another member, without storing it.
    async fn fetch_from_member(&self, want: Want) -> Option<Verified>;
}
