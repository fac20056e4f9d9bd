//! Builds directories that only serve to link to other blocks.

use ipfs_unixfs::{Attributes, CidFormat, DirectoryEntries};

use pinfold_common::Cid;

use crate::node::{Block, NodeError, Result};

/// Returns the blocks of a directory with these entries. The last block is its root.
pub fn of(cids: impl Iterator<Item = Cid>) -> Result<Vec<Block>> {
    let mut entries = DirectoryEntries::default();
    for (number, cid) in cids.enumerate() {
        entries.push(format!("{number:04}"), &cid.to_bytes(), 0);
    }
    let format = CidFormat::V1;
    let blocks = entries.into_blocks(format, Attributes::default()).map(|next| match next {
        Ok((block, _)) => Ok(Block { cid: block.cid, data: block.data }),
        Err(error) => Err(NodeError::Other(error.message)),
    });
    blocks.collect()
}
