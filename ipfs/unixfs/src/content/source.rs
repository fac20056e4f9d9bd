//! Where blocks come from.

use std::future::Future;

use pinfold_base::memory::ReaderMemory;
use pinfold_base::{Cid, Error, Result};

use super::ReadError;
use crate::Verified;

/// Provides blocks by their CIDs. Clones share their connections, so cloning is cheap.
pub trait BlockSource: Clone + Send + Sync + 'static {
    /// Returns the first requested block, followed by as many of the next ones as are immediately available. Fails if
    /// the first block is not available. `cids` is never empty. Implementations must have a timeout.
    fn blocks(&self, cids: Vec<Cid>) -> impl Future<Output = Result<Vec<Verified>>> + Send;

    /// Returns the counter for the memory of the client that reads the blocks. By default, this memory is not limited.
    fn memory(&self) -> ReaderMemory {
        ReaderMemory::default()
    }
}

/// Returns one block. An identity CID contains its own data, so the source is not asked.
pub async fn read_block<S: BlockSource>(source: &S, cid: &Cid) -> Result<Verified, ReadError> {
    if let Some(block) = Verified::inline(cid) {
        return Ok(block);
    }
    let found = source.blocks(vec![*cid]).await?.into_iter().next();
    found.ok_or_else(|| Error::internal(format!("block {cid}: the source returned nothing")).into())
}
