//! Builds directories that only serve to link to other blocks.

use ipfs_unixfs::{Attributes, CidFormat, DirectoryEntries};
use pinfold_common::Cid;
use pinfold_common::model::reservation::as_raw;

use crate::node::{Block, NodeError, Result};

/// Maximum number of the entries of a directory, besides its link to the previous one.
pub const MAX_ENTRIES: usize = 2000;

/// Returns a root that keeps these blocks but not what they link to, and the directories that this needs. Kubo stores
/// blocks by their hash, and does not look into one that is linked as raw data.
pub fn keeping_only(blocks: &[Cid]) -> Result<(Option<Cid>, Vec<Block>)> {
    if let [only] = blocks {
        return Ok((Some(as_raw(only)), Vec::new()));
    }
    let directories = linking(&blocks.iter().map(as_raw).collect::<Vec<_>>())?;
    Ok((directories.last().map(|block| block.cid), directories))
}

/// Returns the blocks of directories that link to all these CIDs. The last block is the root.
pub fn linking(cids: &[Cid]) -> Result<Vec<Block>> {
    let mut directories: Vec<Block> = Vec::new();
    for group in cids.chunks(MAX_ENTRIES) {
        let previous = directories.last().map(|block| block.cid);
        directories.extend(of(group.iter().copied().chain(previous))?);
    }
    Ok(directories)
}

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
