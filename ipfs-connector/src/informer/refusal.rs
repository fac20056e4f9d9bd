//! Finds out whether a disk that has refused blocks accepts them again. Its free space does not tell: the disk may lack
//! inodes, which Kubo does not report, or a quota may be used up.

use std::time::Duration;

use ipfs_node::Release;

use crate::health::Health;
use crate::node::{IpfsNode, NodeError, PutReport};
use crate::tracker::probe::random_blocks;

/// Number of blocks in a probe. A disk that can store only a few more files is still full.
const PROBE_BLOCKS: usize = 16;
const PROBE_DEADLINE: Duration = Duration::from_secs(5);

/// Returns the error with which the disk refuses blocks, or `None` if it accepts them.
pub async fn current(node: &dyn IpfsNode, health: &Health) -> Option<String> {
    let refusal = health.current().refusal?;
    if !matches!(tokio::time::timeout(PROBE_DEADLINE, probe(node)).await, Ok(Ok(_))) {
        return Some(refusal);
    }
    health.end_refusal();
    None
}

async fn probe(node: &dyn IpfsNode) -> Result<PutReport, NodeError> {
    let blocks = random_blocks(PROBE_BLOCKS);
    match node.embedded() {
        Some(embedded) => embedded.put_garbage(blocks, Release::Unwanted).await,
        None => node.put_blocks(blocks).await,
    }
}

#[cfg(test)]
mod tests {
    use ipfs_node::{EmbeddedConfig, EmbeddedNode};

    use super::*;

    #[tokio::test]
    async fn a_probe_leaves_nothing_that_looks_like_an_upload() {
        let folder = tempfile::tempdir().unwrap();
        let node = EmbeddedNode::open(EmbeddedConfig::new(folder.path().join("ipfs")), Vec::new()).await.unwrap();

        probe(&node).await.unwrap();

        node.store().settle().await.unwrap();
        assert_eq!((node.usage().blocks, node.store().never_pinned_garbage().await.unwrap().0), (Some(16), 0));
    }
}
