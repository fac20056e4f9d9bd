//! Finds out whether a disk that has refused blocks accepts them again. Its free space does not tell: the disk may lack
//! inodes, which Kubo does not report, or a quota may be used up.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use ipfs_unixfs::codec;
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_common::Cid;

use crate::health::Health;
use crate::node::{Block, IpfsNode};

/// Number of blocks in a probe. A disk that can store only a few more files is still full.
const PROBE_BLOCKS: usize = 16;
const PROBE_DEADLINE: Duration = Duration::from_secs(5);

/// Returns the error with which the disk refuses blocks, or `None` if it accepts them.
pub async fn current(node: &dyn IpfsNode, health: &Health) -> Option<String> {
    let refusal = health.current().refusal?;
    // The blocks are random, because a node does not write those that it has. They are garbage afterwards.
    let blocks = stream::iter(0..PROBE_BLOCKS).map(|_| {
        let data = Bytes::copy_from_slice(&rand::random::<[u8; 32]>());
        Ok(Block { cid: Cid::new_v1(codec::RAW, Code::Sha2_256.digest(&data)), data })
    });
    let probe = tokio::time::timeout(PROBE_DEADLINE, node.put_blocks(blocks.boxed())).await;
    if !matches!(probe, Ok(Ok(_))) {
        return Some(refusal);
    }
    health.end_refusal();
    None
}
