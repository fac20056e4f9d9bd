//! Extracts the links of a block. The blocks come from uploads, so they may be malicious.

use bytes::Bytes;
use pinfold_base::{Cid, Error, Result};

use super::super::dag::{Block, is_identity};
use super::super::links::links as direct_links;
use super::super::node::{Entity, EntityKind};

/// Returns the CIDs that a block links to. If a link is an identity CID, which contains a whole block, returns the
/// links of that inner block instead.
pub fn links(block: &Block) -> Result<Vec<Cid>> {
    let invalid = |error| Error::invalid(format!("car: {error}"));
    let mut found = Vec::new();
    let mut inline = direct_links(&block.cid, &block.data).map_err(invalid)?;
    // This loop ends, because each inner block is shorter than the block that contains it.
    while let Some(cid) = inline.pop() {
        if is_identity(&cid) {
            let data = Bytes::copy_from_slice(cid.hash().digest());
            inline.extend(direct_links(&cid, &data).map_err(invalid)?);
        } else {
            found.push(cid);
        }
    }
    Ok(found)
}

/// Returns the size of a file's content, or 0 if the block is not the root of a file.
pub fn unixfs_size(block: &Block) -> u64 {
    match Entity::decode(&block.cid, &block.data).map(|entity| entity.kind) {
        Ok(EntityKind::File(node)) => node.size_bytes(),
        Ok(EntityKind::Directory(_) | EntityKind::Shard(_) | EntityKind::Symlink { .. } | EntityKind::Other(_))
        | Err(_) => 0,
    }
}
