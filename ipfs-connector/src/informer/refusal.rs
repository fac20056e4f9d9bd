//! Finds out whether a disk that has refused blocks accepts them again. Its free space does not tell: the disk may lack
//! inodes, which Kubo does not report, or a quota may be used up.

use std::time::Duration;

use crate::health::Health;
use crate::node::IpfsNode;
use crate::tracker::probe::random_blocks;

/// Number of blocks in a probe. A disk that can store only a few more files is still full.
const PROBE_BLOCKS: usize = 16;
const PROBE_DEADLINE: Duration = Duration::from_secs(5);

/// Returns the error with which the disk refuses blocks, or `None` if it accepts them.
pub async fn current(node: &dyn IpfsNode, health: &Health) -> Option<String> {
    let refusal = health.current().refusal?;
    let probe = tokio::time::timeout(PROBE_DEADLINE, node.put_blocks(random_blocks(PROBE_BLOCKS))).await;
    if !matches!(probe, Ok(Ok(_))) {
        return Some(refusal);
    }
    health.end_refusal();
    None
}
