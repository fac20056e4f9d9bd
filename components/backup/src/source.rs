//! Provides any block of a target by its CID, so that files can be read without a cluster.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::Verified;
use ipfs_unixfs::content::BlockSource;
use pinfold_common::{Cid, Error, Result};
use tokio::sync::Mutex;

use crate::catalog::{Access, Catalog};
use crate::pack::key;
use crate::read::read_blocks;
use crate::target::Target;

/// Limits of the blocks that one call returns. The size is approximate.
const MAX_BLOCKS: usize = 256;
const MAX_BYTES: u64 = 16 << 20;

/// The blocks of all backups in a target. This needs no snapshot, so it works even if all of them are damaged.
#[derive(Clone)]
pub struct TargetBlocks {
    target: Target,
    catalog: Arc<Mutex<Catalog>>,
}

impl TargetBlocks {
    pub async fn open(target: &Target) -> Result<TargetBlocks> {
        let catalog = Catalog::load(target, Access::Read).await?;
        Ok(TargetBlocks { target: target.clone(), catalog: Arc::new(Mutex::new(catalog)) })
    }
}

impl BlockSource for TargetBlocks {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        let inline: Vec<Verified> = cids.iter().map_while(Verified::inline).collect();
        if !inline.is_empty() {
            return Ok(inline);
        }
        let keys: Vec<Vec<u8>> = cids.iter().take(MAX_BLOCKS).map(key).collect();
        let (mut located, packs) = {
            let mut catalog = self.catalog.lock().await;
            (catalog.locate(&keys).await?, catalog.packs.clone())
        };
        let mut bytes = 0;
        located.retain(|block| {
            let fits = bytes < MAX_BYTES;
            bytes += block.entry.length;
            fits
        });

        let runs: Vec<_> =
            read_blocks(&self.target, packs, stream::iter(located).map(Ok).boxed()).try_collect().await?;
        let withheld = runs.first().and_then(|run| run.withheld());
        let problem = if runs.is_empty() { "is not in the backup" } else { "is damaged in the backup" };
        let found = runs.into_iter().flat_map(|run| run.blocks).map_while(|(_, found)| found.into_block());
        // The target knows each block under one version of its CID.
        let blocks: Vec<Verified> =
            found.zip(&cids).map(|(block, cid)| Verified::unchanged(*cid, block.into_data())).collect();
        match cids.first() {
            Some(first) if blocks.is_empty() => {
                Err(withheld.unwrap_or_else(|| Error::not_found(format!("block {first} {problem}"))))
            }
            Some(_) | None => Ok(blocks),
        }
    }
}
