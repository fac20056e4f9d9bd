//! Walks a DAG on the disk of an IPFS node, to pin it or to verify it. Both kinds of node use this module, so a
//! complete copy means the same for both: every block has been read and hashed.

mod affected;
mod walk;

use std::path::Path;

use async_trait::async_trait;
use bytes::Bytes;
use ipfs_network::exchange::Want;
use ipfs_unixfs::links;
use pinfold_base::key_set::KeySet;
use pinfold_base::{Cid, PinMode};
use tokio::sync::mpsc;

use super::{Check, Findings, NodeError, Result, VerifyEvent};
pub use walk::{Purpose, Walk};

/// Maximum number of missing blocks in the result of a verification.
const MAX_NAMED_BLOCKS: usize = 64;

/// The blocks of one node. Implementations limit how many calls run at the same time.
#[async_trait]
pub trait LocalBlocks: Sync {
    /// Reads and hashes a block. Returns `None` if it is missing or damaged.
    async fn read(&self, cid: &Cid) -> Result<Option<Bytes>>;

    /// Whether the block is on disk. Need not hash it.
    async fn contains(&self, cid: &Cid) -> Result<bool> {
        Ok(self.read(cid).await?.is_some())
    }

    /// The size of a block without links, if an interrupted walk has hashed it already.
    async fn hashed_leaf(&self, _cid: &Cid) -> Result<Option<u64>> {
        Ok(None)
    }

    /// Called when a verification has come to a result.
    async fn finish(&self) {}

    /// Fetches a block from another source, and returns it once it is on disk.
    async fn fetch(&self, want: Want) -> Result<Bytes>;

    /// Fails if the node cannot follow the links of this block, so that fetching it is useless.
    fn check_supported(&self, _cid: &Cid) -> Result<()> {
        Ok(())
    }

    async fn links(&self, cid: &Cid, data: &Bytes) -> Result<Vec<Cid>> {
        Ok(links(cid, data)?)
    }

    /// A folder for temporary files.
    fn scratch(&self) -> &Path;
}

/// Adds a link to those that a walk has seen, and returns whether it is new. The codec counts, because the links of a
/// block depend on the codec with which it is read.
pub(crate) fn is_new(seen: &mut KeySet, cid: &Cid) -> Result<bool> {
    seen.insert((cid.codec(), cid.hash())).map_err(|error| NodeError::Other(error.message))
}

/// Verifies a copy, and sends the progress and the result to `events`. Returns a block that is missing, if any.
pub async fn verify(
    blocks: &dyn LocalBlocks,
    root: Cid,
    mode: PinMode,
    check: Check,
    events: &mpsc::Sender<Result<VerifyEvent>>,
) -> Result<Option<Cid>> {
    // Skip an event if the reader is slow, because the walk does not wait for the reader.
    let report = |findings: &Findings| {
        let _ = events.try_send(Ok(VerifyEvent::Progress(findings.clone())));
    };
    let mut walk = Walk::new(blocks, root, Purpose::Verify(check), &report);
    let mut findings = walk.run(mode).await?;
    blocks.finish().await;
    if check == Check::RepairAndName && findings.missing > 0 {
        let affected = affected::files(blocks, root, &walk.missing, findings.progress.blocks).await?;
        findings.more_files = affected.is_partial || findings.missing > walk.missing.len() as u64;
        findings.files = affected.paths;
    }

    findings.some_missing = walk.missing.iter().take(MAX_NAMED_BLOCKS).copied().collect();
    let missing = findings.first_missing.as_ref().map(|block| block.cid);
    // Sending fails only if nobody needs the result.
    let _ = events.send(Ok(VerifyEvent::Done(findings))).await;
    Ok(missing)
}
