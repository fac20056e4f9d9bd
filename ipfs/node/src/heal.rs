//! Replaces blocks that are damaged on disk, or that the disk cannot read. Their files are moved to a separate folder,
//! and stay there until an intact copy is stored. This folder therefore shows which blocks must still be replaced. If
//! the file of a block is missing, the folder contains an empty file for it.
//!
//! Blocks are replaced one after the other. If many are damaged, there is a pause before each fetch, so a failing disk
//! causes little traffic. Pins do not wait for this task: they fetch the blocks that they need themselves.
//!
//! If no source has an intact copy, the attempts become less frequent, because possibly no pin needs the block any more.
//! They never end, and the damaged file is kept: it may be the only copy, and the disk may be able to read it again.

use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ipfs_blockstore::key::Key;
use ipfs_network::exchange::Want;
use ipfs_unixfs::Verified;
use pinfold_base::Cid;
use pinfold_base::backoff::Backoff;
use pinfold_base::worker::{FULL_SPEED, Run, Worker};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Inner;
use crate::{NodeError, Result};

/// Time until the second attempt if no source has an intact copy. It doubles with each further attempt.
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(600);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Timeout for fetching one block.
pub const BLOCK_DEADLINE: Duration = Duration::from_secs(60);
/// Pause before each fetch while the whole disk may be failing.
const FETCH_PAUSE: Duration = Duration::from_secs(1);
/// How soon the pause of the worker is noticed while blocks wait for their replacement.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of damaged blocks that are listed at a time.
const BLOCKS_AT_ONCE: usize = 100;

/// Minimum interval between two searches for blocks whose files have vanished.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after such a search is at least this many times as long as the search.
const SEARCH_PAUSE_FACTOR: u32 = 200;

/// Searches for blocks whose files have vanished, for as long as the node exists.
pub async fn search_missing(inner: Weak<Inner>, worker: Worker) {
    loop {
        let mut run = worker.begin().await;
        let mut after = None;
        let searched = loop {
            let Some(node) = inner.upgrade() else { return };
            let part = match node.store.find_missing_after(after.as_ref()).await {
                Ok(Some(part)) => part,
                Ok(None) => break Ok(()),
                Err(error) => {
                    tracing::error!(%error, "cannot compare the index with the files of the blocks");
                    node.store.report_lasting_damage();
                    break Err(error);
                }
            };
            drop(node);
            after = Some(part.last);
            run.step(part.blocks).await;
        };
        let pause = SEARCH_INTERVAL.max(run.worked() * SEARCH_PAUSE_FACTOR);
        run.finish(&searched);
        worker.sleep(pause).await;
    }
}

/// Replaces damaged blocks for as long as the node exists. `found` signals that another damaged block was found.
pub async fn run(inner: Weak<Inner>, worker: Worker, found: Arc<Notify>) {
    let mut backoff = Backoff::new(MIN_RETRY_INTERVAL, MAX_RETRY_INTERVAL);
    // Whether there may be damage that the tracker has not heard of.
    let mut is_new = true;
    loop {
        let replacing = async {
            let mut run = worker.begin().await;
            let replaced = replace_all(&inner, &mut run, is_new).await?;
            run.finish(&replaced);
            Some(replaced)
        };
        let mut found_more = false;
        let replaced = tokio::select! {
            replaced = replacing => replaced,
            never = report_while_held_up(&inner, &worker, &found, is_new, &mut found_more) => match never {},
        };
        let Some(replaced) = replaced else { return };
        // The next attempt starts after a signal, or at the end of the interval.
        let interval = backoff.pause();
        if replaced.is_err() {
            worker.expect_run_in(interval);
        }
        is_new = found_more || timeout(interval, found.notified()).await.is_ok();
        if is_new {
            backoff.reset();
        }
    }
}

/// A paused or throttled worker may replace nothing for a long time, so the copies that need a damaged block must stop
/// counting as complete. Sets `found_more` for each signal that it takes from `found`.
async fn report_while_held_up(
    inner: &Weak<Inner>,
    worker: &Worker,
    found: &Notify,
    mut is_new: bool,
    found_more: &mut bool,
) -> Infallible {
    loop {
        if timeout(PAUSE_CHECK_INTERVAL, found.notified()).await.is_ok() {
            (is_new, *found_more) = (true, true);
        }
        let status = worker.status();
        if is_new
            && (status.pause().is_some() || status.throttle != Some(FULL_SPEED))
            && let Some(node) = inner.upgrade()
        {
            node.store.report_lasting_damage();
            is_new = false;
        }
    }
}

/// Tries to replace each damaged block, and returns the last error. If `is_new` is set, the first failure is reported.
/// Returns `None` if the node no longer exists.
async fn replace_all(inner: &Weak<Inner>, run: &mut Run, mut is_new: bool) -> Option<Result<()>> {
    let (mut after, mut outcome) = (None, Ok(()));
    loop {
        let keys = match inner.upgrade()?.store.damaged_after(after.take(), BLOCKS_AT_ONCE).await {
            Ok(keys) if keys.is_empty() => return Some(outcome),
            Ok(keys) => keys,
            Err(error) => {
                tracing::error!(%error, "cannot replace damaged blocks");
                return Some(Err(NodeError::from(error)));
            }
        };
        for key in keys {
            let node = inner.upgrade()?;
            match replace(&node, &key).await {
                Ok(()) => tracing::info!(block = key.name(), "replaced a damaged block"),
                Err(error) => {
                    tracing::error!(block = key.name(), %error, "no intact copy of a damaged block found");
                    if std::mem::take(&mut is_new) {
                        node.store.report_lasting_damage();
                    }
                    outcome = Err(error);
                }
            }
            drop(node);
            after = Some(key);
            run.step(1).await;
        }
    }
}

/// Returns once an intact copy of the block is on disk.
async fn replace(inner: &Inner, key: &Key) -> Result<()> {
    if let Some(cid) = key.to_cid() {
        let block = find(inner, cid).await?;
        // If another task is storing the same block, this call waits until its file is durable.
        inner.store.put(block, inner.config.protection).await?;
    }
    Ok(inner.store.forget_damaged(key.clone()).await?)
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
    use ipfs_network::exchange::BlockExchange;
    use ipfs_unixfs::codec;
    use multihash_codetable::{Code, MultihashDigest as _};
    use tokio::sync::mpsc;
    use tokio::time::Instant;

    use super::*;
    use crate::{EmbeddedConfig, EmbeddedNode};

    /// A source without any blocks. Reports when it was asked.
    struct Empty(mpsc::UnboundedSender<Instant>);

    #[async_trait]
    impl BlockExchange for Empty {
        fn name(&self) -> &'static str {
            "empty"
        }

        async fn fetch(&self, _: Want) -> ipfs_network::Result<Option<Verified>> {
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
