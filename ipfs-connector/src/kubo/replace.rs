//! Replaces damaged blocks in Kubo. Kubo does not write a block if its cache of recently used keys says that it has the
//! block already, and it has no call that clears this cache. So the connector makes it look up other keys instead.

use std::time::Instant;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use ipfs_unixfs::{MAX_BLOCK_BYTES, check_bounds, inline_data};
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_common::Cid;
use tokio::sync::Mutex;

use super::rpc::Call;
use super::stored::{self, Stored};
use super::{Shared, directory, put};
use crate::node::{Block, NodeError, Result};

/// The keys that displace all others. Together, they are more than the 65,536 of Kubo's default cache.
const GROUPS: u32 = 36;
const KEYS_PER_GROUP: u32 = 2000;
/// Number of times that a block is written. Any reader of the damaged block puts its key back into the cache.
const MAX_WRITES: usize = 4;
const RAW: u64 = 0x55;
const MAX_ANSWER_BYTES: usize = 64 * 1024;

/// The latest successful flush of Kubo's cache: the time at which it began, and the directory that it used.
#[derive(Default)]
pub struct Flushes(Mutex<Option<(Instant, Cid)>>);

/// Replaces the block if Kubo has a damaged one. If its file has vanished, reading it corrects Kubo's cache.
pub async fn if_damaged(shared: &Shared, block: &Block) -> Result<()> {
    // `put` refuses or skips these blocks.
    if check_bounds(&block.cid, &block.data).is_err() || inline_data(&block.cid).is_some() {
        return Ok(());
    }
    match stored::read(shared, &block.cid, MAX_BLOCK_BYTES).await? {
        Stored::Damaged => store(shared, block.cid, block.data.clone()).await,
        Stored::Intact(_) | Stored::Missing => Ok(()),
    }
}

/// Stores a block, and returns when Kubo reads it back intact.
pub async fn store(shared: &Shared, cid: Cid, data: Bytes) -> Result<()> {
    for write in 0..MAX_WRITES {
        if write > 0 {
            flush(shared).await?;
        }
        let block = Block { cid, data: data.clone() };
        put::put(&shared.rpc, stream::iter([Ok(block)]).boxed(), shared.config.request_timeout).await?;
        if let Stored::Intact(_) = stored::read(shared, &cid, MAX_BLOCK_BYTES).await? {
            shared.reported.invalidate(cid.hash());
            return Ok(());
        }
    }
    Err(NodeError::Damaged(format!(
        "block {cid}: Kubo does not replace the damaged block; set its Datastore.BlockKeyCacheSize to 0 and its \
         Datastore.WriteThrough to true, and restart it"
    )))
}

/// Displaces all keys in Kubo's cache. Callers that wait at the same time share one flush.
async fn flush(shared: &Shared) -> Result<()> {
    let asked = Instant::now();
    let mut latest = shared.flushes.0.lock().await;
    let began = Instant::now();
    // Kubo still has the directory, unless it has collected garbage since.
    if let Some((earlier, root)) = latest.as_mut() {
        if *earlier >= asked {
            return Ok(());
        }
        if look_up_all(shared, root).await.is_ok() {
            *earlier = began;
            return Ok(());
        }
    }

    let built = tokio::task::spawn_blocking(absent_keys).await;
    let (root, blocks) = built.map_err(|error| NodeError::Other(format!("build a directory: {error}")))??;
    put::put(&shared.rpc, stream::iter(blocks).map(Ok).boxed(), shared.config.request_timeout).await?;
    look_up_all(shared, &root).await?;
    *latest = Some((began, root));
    Ok(())
}

async fn look_up_all(shared: &Shared, root: &Cid) -> Result<()> {
    let call = Call::new("files/stat").arg(format!("/ipfs/{root}")).option("with-local", true).option("offline", true);
    shared.rpc.ask_bytes(call, MAX_ANSWER_BYTES, shared.config.request_timeout).await?;
    Ok(())
}

/// Returns a directory of 3 MB with links to blocks that do not exist. It contains each group twice, because keys that
/// were used only once do not displace those that were used more often. The next garbage collection removes it.
fn absent_keys() -> Result<(Cid, Vec<Block>)> {
    let mut groups = Vec::new();
    let mut blocks = Vec::new();
    for group in 0..GROUPS {
        let key = |number: u32| Cid::new_v1(RAW, Code::Sha2_256.digest(format!("absent {group} {number}").as_bytes()));
        blocks.extend(directory::of((0..KEYS_PER_GROUP).map(key))?);
        if let Some(root) = blocks.last() {
            groups.extend([root.cid; 2]);
        }
    }
    blocks.extend(directory::of(groups.into_iter())?);
    let root = blocks.last().ok_or_else(|| NodeError::Other("a directory without blocks".into()))?.cid;
    Ok((root, blocks))
}
