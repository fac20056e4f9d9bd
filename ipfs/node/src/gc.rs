//! Garbage collection in two phases: marks all blocks that pins and the caller's roots need, then removes all others in small
//! batches. Pins and uploads continue during the collection; the documentation of `store` explains how their blocks are
//! protected.
//!
//! If a complete pin has lost a block, the blocks below it are unknown. The lost block is therefore fetched again. If
//! this fails, nothing is removed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use ipfs_blockstore::index::{PinRow, now};
use ipfs_blockstore::key::Key;
use ipfs_blockstore::keyset::KeySet;
use ipfs_blockstore::stack::CidStack;
use ipfs_network::exchange::Want;
use ipfs_unixfs::{inline_data, is_leaf, links};
use pinfold_base::worker::Run;
use pinfold_base::{Cid, PinMode};
use tokio::sync::mpsc;

use super::Inner;
use super::heal::BLOCK_DEADLINE;
use crate::{GcEvent, NodeError, Result, Roots};

/// Time after the last attempt for which an unfinished pin protects its blocks. The pins of the cluster do not depend on
/// this, because the tracker names them as roots of each collection.
const UNFINISHED_PIN_EXPIRY: Duration = Duration::from_secs(7 * 24 * 3600);
/// Number of pins that are read at a time.
const PINS_AT_ONCE: u32 = 1000;
/// Number of blocks removed at a time. Each batch delays reads and writes of blocks by about 10 ms on an idle disk.
const BLOCKS_AT_ONCE: u32 = 128;

type Events = mpsc::Sender<Result<GcEvent>>;

/// Ensures that only one garbage collection runs at a time.
struct GcGuard<'a>(&'a Inner);

impl GcGuard<'_> {
    async fn begin(inner: &Inner) -> Result<GcGuard<'_>> {
        if inner.collecting.swap(true, Ordering::AcqRel) {
            return Err(NodeError::Refused("embedded node: another gc is running".into()));
        }
        let guard = GcGuard(inner);
        inner.store.begin_gc().await;
        Ok(guard)
    }
}

impl Drop for GcGuard<'_> {
    fn drop(&mut self) {
        self.0.store.end_gc();
        self.0.collecting.store(false, Ordering::Release);
    }
}

/// Runs a garbage collection, and sends the results to `events`.
pub async fn collect(inner: &Inner, keep: Roots, events: Events) -> Result<()> {
    let _guard = GcGuard::begin(inner).await?;
    let mut run = inner.collection.try_begin().map_err(|error| NodeError::Refused(error.message))?;
    let uploading_since = inner.uploads.since();
    let collected = match mark(inner, keep, &events, &mut run).await {
        Ok(live) => sweep(inner, live, uploading_since, &events, &mut run).await,
        Err(error) => Err(error),
    };
    run.finish(&collected);
    collected
}

/// Sends an event. The collection continues even if nobody reads the events.
async fn send(events: &Events, event: GcEvent) {
    let _ = events.send(Ok(event)).await;
}

/// Returns the keys of all blocks that must be kept: those below the roots in `keep`, and those of pins.
async fn mark(inner: &Inner, mut keep: Roots, events: &Events, run: &mut Run) -> Result<KeySet> {
    let mut live = KeySet::new(inner.store.scratch());
    while let Some(root) = keep.next().await {
        mark_dag(inner, &mut live, &root?, Missing::Ignore).await?;
    }
    let mut after: Option<Cid> = None;
    loop {
        let rows = inner.store.index().pins_after(after.as_ref(), PINS_AT_ONCE).await?;
        let Some(last) = rows.last() else { break };
        after = Some(last.cid);
        for row in rows {
            mark_pin(inner, &mut live, &row, events).await?;
            run.step(0).await;
        }
    }
    Ok(live)
}

async fn mark_pin(inner: &Inner, live: &mut KeySet, row: &PinRow, events: &Events) -> Result<()> {
    let keep_since = now().saturating_sub(i64::try_from(UNFINISHED_PIN_EXPIRY.as_secs()).unwrap_or(i64::MAX));
    let is_stale = row.pinning.is_some() && row.touched_at < keep_since && !inner.is_running(&row.cid);
    if is_stale && row.pinned.is_none() {
        tracing::info!(cid = %row.cid, "removing an unfinished pin after a week without an attempt");
        return Ok(inner.store.index().pin_removed(&row.cid).await?);
    }
    let pinning = row.pinning.filter(|_| !is_stale);
    match (row.pinned, pinning) {
        (Some(PinMode::Recursive), _) => mark_dag(inner, live, &row.cid, Missing::Restore(events)).await,
        (_, Some(PinMode::Recursive)) => mark_dag(inner, live, &row.cid, Missing::Ignore).await,
        (Some(PinMode::Direct), _) | (_, Some(PinMode::Direct)) => {
            live.insert(Key::of(&row.cid).as_bytes()).await?;
            Ok(())
        }
        (None, None) => Ok(()),
    }
}

/// How to handle a missing block of a pin.
#[derive(Clone, Copy)]
enum Missing<'a> {
    /// The pin is complete, so report the missing block, and fetch it again.
    Restore(&'a Events),
    /// The pin is unfinished, or an upload has stored only a part of a DAG, so missing blocks are normal.
    Ignore,
}

/// Marks all blocks of a DAG that are on disk. The walk is depth-first, so that few links are pending at a time.
async fn mark_dag(inner: &Inner, live: &mut KeySet, root: &Cid, missing: Missing<'_>) -> Result<()> {
    let mut pending = CidStack::new(inner.store.scratch());
    pending.push(*root).await?;
    while let Some(cid) = pending.pop().await? {
        if !is_leaf(&cid) && !visit(live, &cid, missing).await? {
            continue;
        }
        let data = match inline_data(&cid) {
            Some(data) => Bytes::copy_from_slice(data),
            None => {
                live.insert(Key::of(&cid).as_bytes()).await?;
                if is_leaf(&cid) {
                    continue;
                }
                match (inner.store.peek(&cid).await?, missing) {
                    (Some(data), _) => data,
                    (None, Missing::Restore(events)) => restore(inner, Want { cid, root: *root }, events).await?,
                    (None, Missing::Ignore) => continue,
                }
            }
        };
        match (links(&cid, &data), missing) {
            (Ok(links), _) => {
                for link in links.into_iter().rev() {
                    pending.push(link).await?;
                }
            }
            (Err(error), Missing::Restore(_)) => return Err(NodeError::from(error).context(nothing_removed(root))),
            // Ignore invalid links, because an attempt to complete the pin cannot follow them either.
            (Err(_), Missing::Ignore) => {}
        }
    }
    Ok(())
}

/// Remembers that a node of a DAG was visited. Returns false if its links have been followed already.
///
/// `live` contains both visited nodes and the keys of blocks to keep. Entries for visited nodes start with 1 or 2, and
/// keys never do, so the two cannot be confused.
async fn visit(live: &mut KeySet, cid: &Cid, missing: Missing<'_>) -> Result<bool> {
    let mut visited = Cid::new_v1(cid.codec(), *cid.hash()).to_bytes();
    match missing {
        Missing::Restore(_) => Ok(live.insert(&visited).await?),
        Missing::Ignore if live.contains(&visited).await? => Ok(false),
        // Insert an entry that complete pins ignore, because they must visit this node again to restore missing blocks.
        Missing::Ignore => {
            visited.insert(0, 2);
            Ok(live.insert(&visited).await?)
        }
    }
}

/// Finds a block that a complete pin has lost, and returns it. The block is also stored again, if there is space.
async fn restore(inner: &Inner, lost: Want, events: &Events) -> Result<Bytes> {
    // If the block is damaged, this call also moves its file, so that an intact copy can be stored.
    if let Some(data) = inner.store.get(&lost.cid).await? {
        return Ok(data);
    }
    if inner.store.has_much_damage() {
        let error = NodeError::Other("too many blocks on the disk are damaged or cannot be read".into());
        return Err(error.context(nothing_removed(&lost.root)));
    }
    let text = format!("pin {}: block {} is not on disk", lost.root, lost.cid);
    tracing::error!(text, "a pinned DAG is incomplete");
    send(events, GcEvent::Failed(text)).await;
    let fetched = inner.sources.fetch(lost, BLOCK_DEADLINE).await;
    let block = fetched.map_err(|error| error.context(nothing_removed(&lost.root)))?;
    if let Err(error) = inner.store.put(block.clone(), Duration::ZERO).await {
        tracing::error!(cid = %lost.cid, %error, "cannot store a block that was missing");
    }
    Ok(block.into_data())
}

fn nothing_removed(root: &Cid) -> String {
    format!("embedded node: gc: removed nothing, because pin {root} is incomplete")
}

/// Removes all blocks that are neither marked nor protected, and that were not uploaded since `keep_since` (Unix seconds).
async fn sweep(inner: &Inner, mut live: KeySet, keep_since: i64, events: &Events, run: &mut Run) -> Result<()> {
    let mut after: Option<Key> = None;
    loop {
        let rows = inner.store.index().blocks_after(after.as_ref(), BLOCKS_AT_ONCE).await?;
        let Some(last) = rows.last() else { return Ok(()) };
        after = Some(last.key.clone());
        run.step(rows.len() as u64).await;
        let mut candidates = Vec::new();
        for row in rows {
            let is_held = row.held_until > now() || row.held_until >= keep_since;
            if !is_held && !live.contains(row.key.as_bytes()).await? {
                candidates.push(row.key);
            }
        }
        if candidates.is_empty() {
            continue;
        }
        let (removed, failures) = inner.store.sweep(candidates).await?;
        for cid in removed.iter().filter_map(Key::to_cid) {
            send(events, GcEvent::Removed(cid)).await;
        }
        for failure in failures {
            send(events, GcEvent::Failed(failure)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use ipfs_unixfs::codec;
    use multihash_codetable::{Code, MultihashDigest as _};
    use sqlx::ConnectOptions as _;
    use sqlx::sqlite::SqliteConnectOptions;

    use super::*;
    use crate::{Block, EmbeddedConfig, EmbeddedNode, PinAdd};

    #[tokio::test]
    async fn blocks_of_an_unfinished_pin_are_kept_for_a_week_and_while_the_caller_needs_them() {
        let folder = tempfile::tempdir().unwrap();
        let config = EmbeddedConfig { protection: Duration::ZERO, ..EmbeddedConfig::new(folder.path()) };
        let node = EmbeddedNode::open(config, Vec::new()).await.unwrap();
        let missing = Cid::new_v1(codec::RAW, Code::Sha2_256.digest(b"missing"));
        let data = serde_ipld_dagcbor::to_vec(&ipld_core::ipld!([missing])).unwrap();
        let cid = Cid::new_v1(codec::DAG_CBOR, Code::Sha2_256.digest(&data));
        let block = Block { cid, data: data.into() };
        node.put_blocks(futures::stream::iter([Ok(block)]).boxed()).await.unwrap();
        let events: Vec<_> = node.pin_add(PinAdd::new(cid, PinMode::Recursive)).collect().await;
        assert!(matches!(events.last(), Some(Err(NodeError::NoProviders(_)))), "{events:?}");
        assert_eq!(node.gc(futures::stream::empty().boxed()).collect::<Vec<_>>().await, []);

        let mut direct = SqliteConnectOptions::new().filename(folder.path().join("index.db")).connect().await.unwrap();
        let week_ago = now() - i64::try_from(UNFINISHED_PIN_EXPIRY.as_secs()).unwrap() - 1;
        sqlx::query("UPDATE pins SET touched_at = ?").bind(week_ago).execute(&mut direct).await.unwrap();
        assert_eq!(node.gc(futures::stream::iter([Ok(cid)]).boxed()).collect::<Vec<_>>().await, []);
        let removed: Vec<_> = node.gc(futures::stream::empty().boxed()).map(|event| event.unwrap()).collect().await;
        assert!(matches!(removed.as_slice(), [GcEvent::Removed(block)] if block.hash() == cid.hash()), "{removed:?}");
        assert_eq!(node.0.store.index().pin(&cid).await.unwrap(), None);
    }
}
