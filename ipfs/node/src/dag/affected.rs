//! Names the files and directories that need certain missing blocks. Unlike a walk, this visits a block once for each
//! path to it, because several files can share a block.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use ipfs_unixfs::{Child, Entity, EntityKind, Link, inline_data, is_leaf};
use pinfold_base::Cid;

use super::LocalBlocks;
use crate::Result;

/// Maximum number of paths in the result.
const MAX_PATHS: usize = 500;
/// Maximum length of a path in bytes. Longer ones are cut off.
const MAX_PATH_BYTES: usize = 2048;
/// Maximum number of links that wait to be followed.
const MAX_PENDING: usize = 65_536;
/// Limits on the number of blocks that are read, because a small DAG can have very many paths.
const READS_PER_BLOCK: u64 = 4;
const MIN_READS: u64 = 10_000;

pub struct Affected {
    /// Sorted. Each path begins with the root.
    pub paths: Vec<String>,
    /// Whether there may be further paths.
    pub is_partial: bool,
}

/// `dag_blocks` is the number of different blocks in the DAG.
pub async fn files(blocks: &dyn LocalBlocks, root: Cid, missing: &HashSet<Cid>, dag_blocks: u64) -> Result<Affected> {
    let missing: HashSet<_> = missing.iter().map(Cid::hash).collect();
    let mut reads_left = MIN_READS.max(dag_blocks.saturating_mul(READS_PER_BLOCK));
    let mut pending: Vec<(Cid, Arc<str>)> = vec![(root, root.to_string().into())];
    let mut paths = BTreeSet::new();
    let mut is_partial = false;
    while let Some((cid, path)) = pending.pop() {
        if paths.len() == MAX_PATHS || reads_left == 0 {
            is_partial = true;
            break;
        }
        if missing.contains(cid.hash()) {
            paths.insert(path);
            continue;
        }
        if is_leaf(&cid) || paths.contains(&path) {
            continue;
        }

        reads_left -= 1;
        let data = match inline_data(&cid) {
            Some(data) => Some(Bytes::copy_from_slice(data)),
            None => blocks.read(&cid).await?,
        };
        let Some(data) = data else {
            paths.insert(path);
            continue;
        };

        let children = children(blocks, &cid, &data, &path).await?;
        let free_slots = MAX_PENDING.saturating_sub(pending.len());
        if children.len() > free_slots {
            is_partial = true;
        }
        pending.extend(children.into_iter().take(free_slots).rev());
    }
    Ok(Affected { paths: paths.iter().map(ToString::to_string).collect(), is_partial })
}

/// Returns the links of a block, each with the path of the file or directory to which its target belongs.
async fn children(blocks: &dyn LocalBlocks, cid: &Cid, data: &Bytes, path: &Arc<str>) -> Result<Vec<(Cid, Arc<str>)>> {
    let entry = |link: Link| {
        let mut text = format!("{path}/{}", String::from_utf8_lossy(&link.name));
        text.truncate(text.floor_char_boundary(MAX_PATH_BYTES));
        (link.cid, text.into())
    };
    Ok(match Entity::decode(cid, data).map(|entity| entity.kind) {
        Ok(EntityKind::Directory(links)) => links.into_iter().map(entry).collect(),
        Ok(EntityKind::Shard(shard)) => {
            let child = |child| match child {
                Child::Entry(link) => entry(link),
                Child::Shard(cid) => (cid, path.clone()),
            };
            shard.children().map(child).collect()
        }
        Ok(EntityKind::File(_) | EntityKind::Symlink { .. } | EntityKind::Other(_)) | Err(_) => {
            blocks.links(cid, data).await?.into_iter().map(|cid| (cid, path.clone())).collect()
        }
    })
}
