//! Replaces blocks that are damaged on disk, or that the disk cannot read. Their files are moved to a separate folder,
//! and stay there until an intact copy is stored. This folder therefore shows which blocks must still be replaced. If
//! the file of a block is missing, the folder contains an empty file for it.
//!
//! Blocks are replaced one after the other. If many are damaged, there is a pause before each fetch, so a failing disk
//! causes little traffic. Pins do not wait for this task: they fetch the blocks that they need themselves.
//!
//! If no source has an intact copy, the attempts become less frequent, because possibly no pin needs the block any more.
//! They never end, and the damaged file is kept: it may be the only copy, and the disk may be able to read it again.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use pinfold_common::Cid;
use pinfold_common::unixfs::Verified;

use super::Inner;
use super::exchange::Want;
use super::key::Key;
use crate::node::Result;

/// Time until the second attempt if no source has an intact copy. It doubles with each further attempt.
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(600);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Timeout for fetching one block.
pub const BLOCK_DEADLINE: Duration = Duration::from_secs(60);
/// Pause before each fetch while the whole disk may be failing.
const FETCH_PAUSE: Duration = Duration::from_secs(1);
/// Number of damaged blocks that are listed at a time.
const BLOCKS_AT_ONCE: usize = 100;

/// Minimum interval between two searches for blocks whose files have vanished.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after such a search is at least this many times as long as the search.
const SEARCH_PAUSE_FACTOR: u32 = 200;

/// Searches for blocks whose files have vanished, for as long as the node exists.
pub async fn search_missing(inner: Weak<Inner>) {
    while let Some(node) = inner.upgrade() {
        let started = Instant::now();
        if let Err(error) = node.store.find_missing().await {
            tracing::error!(%error, "cannot compare the index with the files of the blocks");
            node.store.report_lasting_damage();
        }
        drop(node);
        sleep(SEARCH_INTERVAL.max(started.elapsed() * SEARCH_PAUSE_FACTOR)).await;
    }
}

/// Replaces damaged blocks for as long as the node exists. `found` signals that another damaged block was found.
pub async fn run(inner: Weak<Inner>, found: Arc<Notify>) {
    let (mut last, mut interval) = (None, MIN_RETRY_INTERVAL);
    // Whether there may be damage that the tracker has not heard of.
    let mut is_new = true;
    loop {
        let Some(node) = inner.upgrade() else { return };
        last = replace_after(&node, last, &mut is_new).await.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot replace damaged blocks");
            None
        });
        drop(node);
        if last.is_none() {
            // The next attempt starts after a signal, or at the end of the interval.
            is_new = timeout(interval, found.notified()).await.is_ok();
            interval = if is_new { MIN_RETRY_INTERVAL } else { (2 * interval).min(MAX_RETRY_INTERVAL) };
        }
    }
}

/// Replaces the next damaged blocks that follow the key `after`. Returns the last one, or `None` if there were no more.
/// While `is_new` is set, the first failure is reported.
async fn replace_after(inner: &Inner, after: Option<Key>, is_new: &mut bool) -> Result<Option<Key>> {
    let mut keys = inner.store.damaged_after(after, BLOCKS_AT_ONCE).await?;
    for key in &keys {
        match replace(inner, key).await {
            Ok(()) => {
                inner.store.forget_damaged(key.clone()).await?;
                tracing::info!(block = key.name(), "replaced a damaged block");
            }
            Err(error) => {
                tracing::error!(block = key.name(), %error, "no intact copy of a damaged block found");
                if std::mem::take(is_new) {
                    inner.store.report_lasting_damage();
                }
            }
        }
    }
    Ok(keys.pop())
}

/// Returns once an intact copy of the block is on disk.
async fn replace(inner: &Inner, key: &Key) -> Result<()> {
    let Some(cid) = key.to_cid() else { return Ok(()) };
    let block = find(inner, cid).await?;
    // If another task is storing the same block, this call waits until its file is durable.
    inner.store.put(block, inner.config.protection).await
}

/// Finds an intact copy of a damaged block.
async fn find(inner: &Inner, cid: Cid) -> Result<Verified> {
    // A pin or an upload may have replaced the block.
    if let Some(block) = inner.store.get_or_clear(&cid).await? {
        return Ok(block);
    }
    // After a temporary problem of the disk, the file is intact, and may be the only copy.
    if let Some(block) = inner.store.read_damaged(cid).await? {
        return Ok(block);
    }
    if inner.store.has_much_damage() {
        sleep(FETCH_PAUSE).await;
    }
    inner.sources.fetch(Want { cid, root: cid }, BLOCK_DEADLINE).await
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use multihash_codetable::{Code, MultihashDigest as _};
    use pinfold_common::unixfs::codec;
    use tokio::sync::mpsc;

    use super::*;
    use crate::node::embedded::exchange::BlockExchange;
    use crate::node::embedded::{EmbeddedConfig, EmbeddedNode};

    /// A source without any blocks. Reports when it was asked.
    struct Empty(mpsc::UnboundedSender<Instant>);

    #[async_trait]
    impl BlockExchange for Empty {
        fn name(&self) -> &'static str {
            "empty"
        }

        async fn fetch(&self, _: Want) -> Result<Option<Verified>> {
            // Sending fails only after the end of the test.
            let _ = self.0.send(Instant::now());
            Ok(None)
        }
    }

    #[tokio::test]
    async fn a_block_that_nobody_has_is_searched_for_less_and_less_often() {
        let folder = tempfile::tempdir().unwrap();
        let missing = Key::of(&Cid::new_v1(codec::RAW, Code::Sha2_256.digest(b"missing")));
        let damaged = folder.path().join("damaged");
        std::fs::create_dir(&damaged).unwrap();
        std::fs::write(damaged.join(missing.name()), b"").unwrap();
        let (requests, mut times) = mpsc::unbounded_channel();
        let config = EmbeddedConfig::new(folder.path());
        let _node = EmbeddedNode::open(config, vec![Arc::new(Empty(requests))]).await.unwrap();
        times.recv().await.unwrap();

        // From now on, the clock advances whenever all tasks wait for it.
        tokio::time::pause();
        let mut last = times.recv().await.unwrap();
        let mut minutes = Vec::new();
        for _ in 0..7 {
            let next = times.recv().await.unwrap();
            minutes.push((next - last).as_secs() / 60);
            last = next;
        }
        assert_eq!(minutes, [20, 40, 80, 160, 320, 360, 360]);
    }
}
