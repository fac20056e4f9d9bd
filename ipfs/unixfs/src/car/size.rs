//! The size that the import of a CAR file reports for its root.

use super::super::dag::Block;
use super::super::node::{Entity, EntityKind};

/// Returns the size of a file's content, or 0 if the block is not the root of a file.
pub fn unixfs_size(block: &Block) -> u64 {
    match Entity::decode(&block.cid, &block.data).map(|entity| entity.kind) {
        Ok(EntityKind::File(node)) => node.size_bytes(),
        Ok(EntityKind::Directory(_) | EntityKind::Shard(_) | EntityKind::Symlink { .. } | EntityKind::Other(_))
        | Err(_) => 0,
    }
}
