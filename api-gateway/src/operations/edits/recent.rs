//! Keeps the blocks that the last edit of a name has written, because the next one usually reads them.

use std::collections::HashMap;
use std::sync::Arc;

use hashlink::LinkedHashMap;
use ipfs_unixfs::content::BlockSource;
use ipfs_unixfs::{Block, Verified};
use parking_lot::Mutex;
use pinfold_common::{Cid, Result};

const MAX_ROOTS: usize = 8;
const MAX_BYTES_PER_ROOT: usize = 1024 * 1024;

type Blocks = Arc<HashMap<Cid, Verified>>;

/// The blocks are found only by their root, so they serve nobody who could not read them from the peers.
#[derive(Clone, Default)]
pub struct RecentBlocks(Arc<Mutex<LinkedHashMap<Cid, Blocks>>>);

#[derive(Clone)]
pub struct WithRecent<S> {
    recent: Blocks,
    others: S,
}

impl RecentBlocks {
    pub(super) fn replace(&self, old_root: Option<Cid>, root: Cid, blocks: &[Block]) {
        if blocks.iter().map(|block| block.data.len()).sum::<usize>() > MAX_BYTES_PER_ROOT {
            return;
        }
        let blocks = blocks.iter().map(|block| (block.cid, Verified::unchanged(block.cid, block.data.clone())));
        let mut roots = self.0.lock();
        old_root.and_then(|old| roots.remove(&old));
        roots.insert(root, Arc::new(blocks.collect()));
        if roots.len() > MAX_ROOTS {
            roots.pop_front();
        }
    }

    /// A source for reading below `root`.
    pub fn below<S>(&self, root: Option<Cid>, others: S) -> WithRecent<S> {
        WithRecent { recent: root.and_then(|root| self.0.lock().get(&root).cloned()).unwrap_or_default(), others }
    }
}

impl<S: BlockSource> BlockSource for WithRecent<S> {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        match cids.first().and_then(|first| self.recent.get(first)) {
            Some(block) => Ok(vec![block.clone()]),
            None => self.others.blocks(cids).await,
        }
    }
}
