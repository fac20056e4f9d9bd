//! Lists the blocks of a DAG without reading its leaves.

use std::collections::HashSet;

use pinfold_base::Cid;

use super::{BlockSource, ReadError};
use crate::{is_leaf, stored_links};

/// Number of blocks that are requested together.
const BLOCKS_AT_ONCE: usize = 64;

/// Returns the binary CIDs of the blocks below `root`, and of `root` itself. It stops when it has about `limit` of them.
pub async fn inventory<S: BlockSource>(source: &S, root: Cid, limit: usize) -> Result<HashSet<Vec<u8>>, ReadError> {
    let mut found = HashSet::from([root.to_bytes()]);
    let mut unread = if is_leaf(&root) { Vec::new() } else { vec![root] };
    while !unread.is_empty() && found.len() < limit {
        let wanted: Vec<Cid> = unread.iter().rev().take(BLOCKS_AT_ONCE).copied().collect();
        let blocks = source.blocks(wanted).await?;
        unread.truncate(unread.len().saturating_sub(blocks.len().max(1)));
        for block in blocks {
            for link in stored_links(block.cid(), block.data())? {
                let is_new = found.insert(link.to_bytes());
                if is_new && !is_leaf(&link) {
                    unread.push(link);
                }
            }
        }
    }
    Ok(found)
}
