//! Runs Kubo's garbage collection without losing content that Kubo has not pinned yet.
//!
//! Kubo keeps its pins, and whatever its file system (MFS) links to, even if only a part of that is on disk. For the
//! time of a collection, the entry [`KEEP_PATH`] there links to the roots that the connector must keep. Uploads have no
//! root before they end, so uploads and collections take turns.

use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use ipfs_unixfs::check_hash_known;
use parking_lot::Mutex;
use pinfold_common::Cid;
use pinfold_common::ids::parse_cid;
use pinfold_common::program::workers::Run;
use pinfold_common::program::workers::Worker;
use serde::Deserialize;
use tokio::sync::{RwLock, RwLockReadGuard, mpsc};
use tokio::time::{Instant, timeout, timeout_at};

use super::rpc::Call;
use super::{Shared, directory, put};
use crate::node::{GcEvent, NodeError, Result, Roots};

const KEEP_PATH: &str = "/.pinfold-keep";

/// Maximum time that a collection waits for running uploads.
const UPLOADS_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum time that an upload waits for a collection. It is longer than [`UPLOADS_DEADLINE`], and shorter than the time
/// after which a gateway gives up on a destination.
pub const COLLECTION_DEADLINE: Duration = Duration::from_secs(20);
/// Maximum size of an answer of the calls `files/…`, which is usually empty.
const MAX_ANSWER_BYTES: usize = 64 * 1024;

/// The garbage collections that this process has requested.
pub struct Collections {
    /// Kubo pins nothing during a collection, so a run must not be held up.
    pub worker: Worker,
    is_running: Mutex<bool>,
    /// Uploads share this lock, and a collection holds it alone.
    turn: RwLock<()>,
}

impl Default for Collections {
    fn default() -> Collections {
        Collections {
            worker: Worker::in_one_step("collection", "removed block"),
            is_running: Mutex::default(),
            turn: RwLock::default(),
        }
    }
}

impl Collections {
    pub fn is_running(&self) -> bool {
        *self.is_running.lock()
    }

    /// Keeps collections away from an upload. Returns `None` if a running collection outlasts `deadline`.
    pub async fn exclude(&self, deadline: Duration) -> Option<RwLockReadGuard<'_, ()>> {
        timeout(deadline, self.turn.read()).await.ok()
    }
}

/// Ensures that only one garbage collection runs at a time.
struct GcGuard<'a>(&'a Collections);

impl GcGuard<'_> {
    fn begin(collections: &Collections) -> Result<GcGuard<'_>> {
        if std::mem::replace(&mut *collections.is_running.lock(), true) {
            return Err(NodeError::Refused("ipfs node: another gc is running".into()));
        }
        Ok(GcGuard(collections))
    }
}

impl Drop for GcGuard<'_> {
    fn drop(&mut self) {
        *self.0.is_running.lock() = false;
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct GcLine {
    key: Option<Link>,
    #[serde(default)]
    error: String,
}

/// A CID in DAG-JSON.
#[derive(Deserialize)]
struct Link {
    #[serde(rename = "/")]
    cid: String,
}

/// Runs a garbage collection, and sends the results to `events`.
pub async fn collect(shared: &Shared, keep: Roots, events: mpsc::Sender<Result<GcEvent>>) -> Result<()> {
    let _guard = GcGuard::begin(&shared.collections)?;
    let progress = shared.collections.worker.try_begin().map_err(|error| NodeError::Refused(error.message))?;
    let collected = collect_alone(shared, keep, events, &progress).await;
    progress.finish(&collected);
    collected
}

async fn collect_alone(
    shared: &Shared,
    keep: Roots,
    events: mpsc::Sender<Result<GcEvent>>,
    progress: &Run,
) -> Result<()> {
    let Ok(_turn) = timeout(UPLOADS_DEADLINE, shared.collections.turn.write()).await else {
        let why = "ipfs node: gc: removed nothing, because an upload is running; try again when it has ended";
        return Err(NodeError::Refused(why.into()));
    };

    // An interrupted collection may have left the entry.
    unlink(shared).await;
    let removed_nothing = |error: NodeError| error.context("gc: removed nothing");
    let is_linked = link(shared, keep).await.map_err(removed_nothing)?;
    save_files(shared).await.map_err(removed_nothing)?;

    let outcome = run(shared, events, progress).await;

    if is_linked {
        unlink(shared).await;
        // The next collection may be one of Kubo's own.
        if let Err(error) = save_files(shared).await {
            tracing::debug!(%error, "cannot save the files of the IPFS node");
        }
    }
    outcome
}

/// Links [`KEEP_PATH`] to the roots. Returns false if there are none.
async fn link(shared: &Shared, keep: Roots) -> Result<bool> {
    let deadline = shared.config.request_timeout;
    let mut groups = keep.chunks(directory::MAX_ENTRIES);
    let mut previous: Option<Cid> = None;
    while let Some(group) = groups.next().await {
        let mut roots = group.into_iter().collect::<Result<Vec<Cid>>>()?;
        // Kubo ends a collection at a link with an insecure hash function. No upload has such a root.
        roots.retain(|root| check_hash_known(root).is_ok());
        let blocks = directory::of(roots.into_iter().chain(previous))?;
        previous = blocks.last().map(|block| block.cid);
        put::put(&shared.rpc, stream::iter(blocks).map(Ok).boxed(), deadline).await?;
    }
    let Some(top) = previous else { return Ok(false) };
    let call = Call::new("files/cp").arg(format!("/ipfs/{top}")).arg(KEEP_PATH).option("offline", true);
    shared.rpc.ask_bytes(call, MAX_ANSWER_BYTES, deadline).await?;
    Ok(true)
}

/// Removes [`KEEP_PATH`]. If this fails, the entry keeps some garbage until the next collection.
async fn unlink(shared: &Shared) {
    let call = Call::new("files/rm").arg(KEEP_PATH).option("force", true);
    if let Err(error) = shared.rpc.ask_bytes(call, MAX_ANSWER_BYTES, shared.config.request_timeout).await {
        tracing::debug!(%error, "cannot remove {KEEP_PATH} from the files of the IPFS node");
    }
}

/// Waits until Kubo has recorded the current root of its files. After `files/rm`, it does so only later. A collection
/// in that time deletes the recorded root, and after a crash Kubo would no longer start.
async fn save_files(shared: &Shared) -> Result<()> {
    shared.rpc.ask_bytes(Call::new("files/flush"), MAX_ANSWER_BYTES, shared.config.request_timeout).await?;
    Ok(())
}

async fn run(shared: &Shared, events: mpsc::Sender<Result<GcEvent>>, progress: &Run) -> Result<()> {
    let gc_timeout = shared.config.gc_timeout;
    let deadline = Instant::now() + gc_timeout;
    let late = |_| NodeError::Timeout(format!("ipfs node: repo/gc: not finished within {gc_timeout:?}"));
    let call = Call::new("repo/gc").option("stream-errors", true);
    let mut lines = timeout_at(deadline, shared.rpc.open(call)).await.map_err(late)??;

    let mut had_failures = false;
    loop {
        let line = match timeout_at(deadline, lines.next::<GcLine>()).await.map_err(late)? {
            Ok(Some(line)) => line,
            Ok(None) => return Ok(()),
            // This final error only says that there were errors. All of them have already been returned.
            Err(error) if had_failures && error.to_string().contains("encountered errors during gc") => return Ok(()),
            Err(error) => return Err(error),
        };
        let event = match line.key.map(|key| parse_cid(&key.cid)) {
            Some(Ok(cid)) => GcEvent::Removed(cid),
            Some(Err(error)) => GcEvent::Failed(format!("ipfs response (repo/gc): {error}")),
            None => GcEvent::Failed(line.error),
        };
        progress.count(u64::from(matches!(event, GcEvent::Removed(_))));
        had_failures |= matches!(event, GcEvent::Failed(_));
        if events.send(Ok(event)).await.is_err() {
            return Ok(());
        }
    }
}
