//! A link between two blocks.

use bytes::Bytes;
use cid::CidGeneric;
use pinfold_base::Cid;

/// A link of a dag-pb node. In a directory, each link is an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub name: Bytes,
    pub cid: Cid,
    /// Total size of the blocks in the linked subtree, according to the creator of the node.
    pub dag_bytes: u64,
}

/// The target of a link. Kubo allows 128 bytes of data in an identity CID, which is more than a [`Cid`] can hold.
pub(crate) type Target = CidGeneric<128>;

/// Receives the links of a block.
pub(crate) type Add<'a> = &'a mut dyn FnMut(Target) -> Result<(), String>;

pub(crate) fn parse_target(bytes: &[u8]) -> Result<Target, String> {
    Target::try_from(bytes).map_err(|error| format!("link: {error}"))
}
