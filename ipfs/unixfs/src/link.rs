//! A link between two blocks.

use bytes::Bytes;
use pinfold_base::Cid;

/// A link of a dag-pb node. In a directory, each link is an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub name: Bytes,
    pub cid: Cid,
    /// Total size of the blocks in the linked subtree, according to the creator of the node.
    pub dag_bytes: u64,
}
