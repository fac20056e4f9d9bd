//! Tells content that does not exist from content that is out of reach. Clients cache the first answer, and some take it
//! for an empty file, so only the root of a request can be "not found".

use std::sync::Arc;

use ipfs_unixfs::Verified;
use ipfs_unixfs::content::BlockSource;
use pinfold_base::memory::ReaderMemory;
use pinfold_base::{Cid, Code, Error, Result};

use crate::node::{AnyBlockSource, Node, Standing};

/// The blocks below `root`. A missing one has the code `NotFound` only if asking again is useless.
#[derive(Clone)]
pub struct NeededBlocks {
    pub blocks: AnyBlockSource,
    pub node: Arc<dyn Node>,
    pub root: Cid,
}

impl NeededBlocks {
    async fn explain(&self, block: Option<Cid>, error: Error) -> Error {
        let root = self.root;
        let is_absent = error.code == Code::NotFound;
        if !is_absent && !matches!(error.code, Code::Unavailable | Code::OutcomeUnknown) {
            return error;
        }
        // The cause may name peers and their addresses, which visitors must not learn.
        tracing::debug!(%root, %error, "cannot read a block for a visitor");
        let error = if is_absent { error } else { Error::new(error.code, "a source does not answer") };
        if block != Some(root) {
            let message = format!("a part of {root} is out of reach: {error}");
            return if is_absent { Error::unavailable(message) } else { Error::new(error.code, message) };
        }
        match self.node.standing(&root).await {
            Ok(Standing::Removed) => Error::not_found(format!("{root} has been removed")),
            Ok(Standing::Pinned) if is_absent => {
                Error::unavailable(format!("{root} is pinned, but out of reach: {error}"))
            }
            Err(_) if is_absent => Error::unavailable(format!("{root} may be pinned, but is out of reach: {error}")),
            Ok(Standing::Pinned | Standing::Unknown) | Err(_) => error,
        }
    }
}

impl BlockSource for NeededBlocks {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        // A source fails only for the first block.
        let first = cids.first().copied();
        match self.blocks.blocks(cids).await {
            Ok(blocks) => Ok(blocks),
            Err(error) => Err(self.explain(first, error).await),
        }
    }

    fn memory(&self) -> ReaderMemory {
        self.blocks.memory()
    }
}
