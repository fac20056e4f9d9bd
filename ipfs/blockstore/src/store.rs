//! The block store: the block files and their index. It enforces the storage limit, writes blocks in batches, and
//! coordinates with garbage collection.
//!
//! Garbage collection runs in parallel with pins and uploads, and must not remove any of their blocks:
//!
//! - Blocks used during a collection: every block that is read or stored is marked as *touched*, and touched blocks are
//!   not removed. `removal_lock` separates reads and writes from removals.
//! - Blocks that a pin used before the collection started: the mark phase finds them, starting from the pin. This is
//!   possible because a pin is recorded before its walk begins, and the walk only follows links of blocks on disk.
//! - Blocks that an upload stored or found on disk before the collection started: while the upload is running, the
//!   index shows that they were used after the start of the upload. Once the upload is complete, the mark phase finds
//!   them, starting from the roots that the caller of the collection wants to keep.

mod batch;
mod damage;

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ipfs_unixfs::Verified;
use parking_lot::Mutex;
use pinfold_base::Cid;
use pinfold_base::shutdown::Shutdown;
use pinfold_base::tasks::finite;
use tokio::sync::{Notify, OwnedSemaphorePermit, RwLock, Semaphore, mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use self::batch::BlocksInFlight;
use super::files::{BlockFiles, Damage};
use super::index::{BlockRow, Index, now};
use super::key::Key;
use crate::keyset::KeyHasher;
use crate::{Result, StoreError};

/// Maximum number of groups that wait to be written.
const QUEUED_GROUPS: usize = 256;
/// Number of batches that are written in parallel. One batch can be flushed while the next one is filled.
const WRITERS: usize = 2;
/// Maximum total size in bytes of the blocks that are queued or being written. When it is reached, callers wait.
const QUEUED_BYTES: usize = 64 * 1024 * 1024;
/// Approximate maximum size of the blocks that are read together.
const READ_BYTES: usize = 2 * 1024 * 1024;
/// Maximum number of touched blocks (64 MB of memory). If it is exceeded, the running garbage collection is aborted.
const MAX_TOUCHED: usize = 2_000_000;
/// Maximum time to wait for queued blocks when the store is closed.
const CLOSE_DEADLINE: Duration = Duration::from_secs(30);

pub struct Store {
    shared: Arc<Shared>,
    incoming: mpsc::Sender<Incoming>,
    queue_space: Arc<Semaphore>,
}

struct Shared {
    files: BlockFiles,
    index: Index,
    storage_max_bytes: u64,
    /// Lock that a writer holds while it decides which blocks are new, and which fit into the storage limit.
    planning: tokio::sync::Mutex<()>,
    in_flight: watch::Sender<BlocksInFlight>,
    found_damage: Arc<Notify>,
    /// Signals damage that is not repaired at once.
    lasting_damage: Notify,
    /// Separates accesses to blocks (read lock) from removals (write lock). See the module documentation.
    removal_lock: RwLock<()>,
    /// The touched blocks; `None` if no garbage collection is running.
    touched: Mutex<Option<Touched>>,
    hasher: KeyHasher,
}

/// The blocks that were read or stored since the garbage collection started.
#[derive(Default)]
struct Touched {
    keys: HashSet<u128>,
    /// Whether the limit `MAX_TOUCHED` was exceeded.
    has_overflowed: bool,
}

/// A group of blocks that wait to be written.
struct Incoming {
    blocks: Vec<Verified>,
    held_until: i64,
    answer: oneshot::Sender<Result<()>>,
    /// Reserves space for the blocks in the queue, whose total size is limited to `QUEUED_BYTES`.
    reservation: OwnedSemaphorePermit,
}

/// A queued group of blocks.
pub struct Enqueued(oneshot::Receiver<Result<()>>);

impl Enqueued {
    /// Waits until the blocks are on disk.
    pub async fn on_disk(self) -> Result<()> {
        self.0.await.map_err(|_| closed())?
    }
}

fn closed() -> StoreError {
    StoreError::Closed("embedded node: the block store is closed".into())
}

impl Store {
    /// Opens the store. If one of its writers panics, it triggers `shutdown`.
    pub async fn open(folder: &Path, index: Index, storage_max_bytes: u64, shutdown: &Shutdown) -> Result<Store> {
        let folder = folder.to_owned();
        let files = spawn_blocking(move || BlockFiles::open(&folder)).await.unwrap_or_else(|error| Err(error.into()));
        let files = files.map_err(|error| on_disk("open the block store", &error))?;
        let shared = Arc::new(Shared {
            files,
            index,
            storage_max_bytes,
            planning: tokio::sync::Mutex::new(()),
            in_flight: watch::Sender::default(),
            found_damage: Arc::default(),
            lasting_damage: Notify::new(),
            removal_lock: RwLock::new(()),
            touched: Mutex::new(None),
            hasher: KeyHasher::default(),
        });
        let (incoming, queue) = mpsc::channel(QUEUED_GROUPS);
        let queue = Arc::new(tokio::sync::Mutex::new(queue));
        for _ in 0..WRITERS {
            let writing = batch::write_all(shared.clone(), queue.clone());
            tokio::spawn(finite("a writer of the block store", writing, shutdown.clone()));
        }
        Ok(Store { shared, incoming, queue_space: Arc::new(Semaphore::new(QUEUED_BYTES)) })
    }

    /// Whether the last process closed the store properly. Otherwise, call [`repair`](Store::repair).
    pub fn was_closed(&self) -> bool {
        self.shared.files.was_closed()
    }

    pub fn index(&self) -> &Index {
        &self.shared.index
    }

    pub fn storage_max_bytes(&self) -> u64 {
        self.shared.storage_max_bytes
    }

    /// Describes a problem that operators should solve, although blocks can still be stored.
    pub fn warning(&self) -> Option<String> {
        self.shared.files.warning()
    }

    /// Stores a block, and returns once it is on disk. Parallel calls share their flushes.
    pub async fn put(&self, block: Verified, protection: Duration) -> Result<()> {
        self.enqueue(vec![block], protection).await?.on_disk().await
    }

    /// Queues a group of blocks, and returns as soon as the queue has space for it.
    pub async fn enqueue(&self, blocks: Vec<Verified>, protection: Duration) -> Result<Enqueued> {
        let held_until = match protection.as_secs() {
            0 => 0,
            seconds => now().saturating_add(i64::try_from(seconds).unwrap_or(i64::MAX)),
        };
        let bytes = blocks.iter().map(|block| block.data().len()).sum::<usize>().min(QUEUED_BYTES);
        let reservation = self.queue_space.clone().acquire_many_owned(bytes as u32).await.map_err(|_| closed())?;
        let (answer, answered) = oneshot::channel();
        self.incoming.send(Incoming { blocks, held_until, answer, reservation }).await.map_err(|_| closed())?;
        Ok(Enqueued(answered))
    }

    /// Reads a block. A damaged or unreadable block counts as missing, and is replaced.
    pub async fn get(&self, cid: &Cid) -> Result<Option<Bytes>> {
        Ok(self.get_run(vec![*cid]).await?.pop().map(Verified::into_data))
    }

    /// Reads a block that the caller will store if it is missing or damaged. Unlike [`get`](Store::get), this function
    /// fails if a damaged file cannot be moved to a separate folder. Such a file would look like a stored block, so no
    /// intact copy would be written.
    pub async fn get_or_clear(&self, cid: &Cid) -> Result<Option<Verified>> {
        let Run { mut blocks, damaged, absent: _ } = self.read(vec![*cid]).await?;
        if let Some((_, damage)) = damaged {
            self.quarantine(cid, damage).await?;
        }
        Ok(blocks.pop())
    }

    /// Reads blocks up to the first one that is missing, or until they have `READ_BYTES`. A damaged or unreadable block
    /// counts as missing, and is replaced.
    pub async fn get_run(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        let Run { blocks, damaged, absent } = self.read(cids).await?;
        if let Some(cid) = absent {
            self.note_absent(&cid).await;
        }
        if let Some((cid, damage)) = damaged {
            // Only log an error, because the reader can get the block from another source.
            if let Err(error) = self.quarantine(&cid, damage).await {
                tracing::error!(%cid, %error, "cannot replace a damaged or unreadable block");
            }
        }
        Ok(blocks)
    }

    /// Reads and verifies all blocks on the same blocking thread, because switching threads for each block would be slower.
    async fn read(&self, cids: Vec<Cid>) -> Result<Run> {
        let _reading = self.shared.removal_lock.read().await;
        let run = self.blocking("read blocks", move |files| read_run(files, cids)).await?;
        self.shared.touch_with(|| run.blocks.iter().map(|block| Key::of(block.cid())).collect());
        Ok(run)
    }

    /// Reads a block for the garbage collection: the block does not become touched. A damaged block counts as missing,
    /// because its links may be wrong.
    pub async fn peek(&self, cid: &Cid) -> Result<Option<Bytes>> {
        let wanted = *cid;
        let block = self.blocking("read a block", move |files| files.read_verified(&wanted)).await?;
        Ok(block.and_then(std::result::Result::ok).map(Verified::into_data))
    }

    /// Starts to record touched blocks. Recording ends with `end_gc`.
    pub async fn begin_gc(&self) {
        let _no_access = self.shared.removal_lock.write().await;
        *self.shared.touched.lock() = Some(Touched::default());
    }

    /// A folder for temporary files.
    pub fn scratch(&self) -> &Path {
        self.shared.files.scratch()
    }

    pub fn end_gc(&self) {
        *self.shared.touched.lock() = None;
    }

    /// Removes the blocks that are neither touched nor protected. Returns the removed blocks, and a message for each
    /// failure. The removal finishes even if the caller is gone, so files and index stay consistent.
    pub async fn sweep(&self, candidates: Vec<Key>) -> Result<(Vec<Key>, Vec<String>)> {
        let shared = self.shared.clone();
        let sweeping = tokio::spawn(async move {
            let _no_access = shared.removal_lock.write().await;
            let candidates = shared.untouched(candidates)?;
            let removed = shared.index.removed(candidates).await?;
            blocking(&shared, "remove blocks", move |files| {
                let failures = files.remove(&removed)?;
                Ok((removed, failures))
            })
            .await
        });
        sweeping.await.map_err(|error| StoreError::Other(format!("embedded node: gc: {error}")))?
    }

    /// Repairs the index after a crash: adds missing rows, and removes rows without a file, whose blocks are then
    /// replaced. Each added block is protected from garbage collection for the time `protection`. Returns the number of
    /// changes.
    pub async fn repair(&self, protection: Duration) -> Result<u64> {
        let mut repaired = 0;
        for folder in self.shared.files.folders().collect::<Vec<_>>() {
            let _reading = self.shared.removal_lock.read().await;
            let keys = self.blocking("list blocks", move |files| files.keys_in(&folder)).await?;
            for key in keys {
                if self.index().knows(&key).await? {
                    continue;
                }
                let wanted = key.clone();
                let Some(size_bytes) = self.blocking("look up a block", move |files| files.size(&wanted)).await? else {
                    continue;
                };
                let held_until = now().saturating_add(i64::try_from(protection.as_secs()).unwrap_or(i64::MAX));
                self.index().stored(vec![BlockRow { key, size_bytes, held_until }]).await?;
                repaired += 1;
            }
        }
        Ok(repaired + self.find_missing().await?)
    }

    /// Waits for the queued blocks, and closes the index. Also empties the journal, so that the next start is faster.
    pub async fn close(&self) -> Result<()> {
        let stuck = "embedded node: cannot close the block store: some blocks are still being written";
        let queue = timeout(CLOSE_DEADLINE, self.queue_space.acquire_many(QUEUED_BYTES as u32)).await;
        let _queue = queue.map_err(|_| StoreError::Timeout(stuck.into()))?.map_err(|_| closed())?;
        // From now on, blocks are neither stored nor removed, so the files continue to match the index.
        self.queue_space.close();
        let _no_access = self.shared.removal_lock.write().await;
        self.blocking("sync the block store", BlockFiles::close).await?;
        self.index().close().await?;
        self.blocking("mark the block store as closed", BlockFiles::mark_closed).await
    }

    async fn blocking<T, F>(&self, doing: &'static str, work: F) -> Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&BlockFiles) -> std::io::Result<T> + Send + 'static,
    {
        blocking(&self.shared, doing, work).await
    }
}

impl Shared {
    /// Records keys as touched if a garbage collection is running. Otherwise, `keys` is not called.
    fn touch_with(&self, keys: impl FnOnce() -> Vec<Key>) {
        let mut touched = self.touched.lock();
        let Some(touched) = touched.as_mut() else { return };
        let keys = keys();
        if touched.keys.len() + keys.len() > MAX_TOUCHED {
            touched.has_overflowed = true;
            return;
        }
        touched.keys.extend(keys.iter().map(|key| self.hasher.hash(key.as_bytes())));
    }

    fn untouched(&self, keys: Vec<Key>) -> Result<Vec<Key>> {
        let touched = self.touched.lock();
        match touched.as_ref() {
            None => Err(StoreError::Other("embedded node: gc: no collection is running".into())),
            Some(touched) if touched.has_overflowed => Err(StoreError::Other(format!(
                "embedded node: gc: aborted, because more than {MAX_TOUCHED} blocks were used while it ran; try again"
            ))),
            Some(touched) => {
                Ok(keys.into_iter().filter(|key| !touched.keys.contains(&self.hasher.hash(key.as_bytes()))).collect())
            }
        }
    }
}

async fn blocking<T, F>(shared: &Arc<Shared>, doing: &'static str, work: F) -> Result<T>
where
    T: Send + 'static,
    F: FnOnce(&BlockFiles) -> std::io::Result<T> + Send + 'static,
{
    let shared = shared.clone();
    match spawn_blocking(move || work(&shared.files)).await {
        Ok(outcome) => outcome.map_err(|error| on_disk(doing, &error)),
        Err(error) => Err(StoreError::Other(format!("embedded node: cannot {doing}: {error}"))),
    }
}

fn on_disk(doing: &str, error: &std::io::Error) -> StoreError {
    StoreError::of_disk(&format!("embedded node: cannot {doing}"), error)
}

/// The result of [`read_run`].
struct Run {
    blocks: Vec<Verified>,
    /// The damaged block at which the read ended, if any.
    damaged: Option<(Cid, Damage)>,
    /// The block without a file at which the read ended, if any.
    absent: Option<Cid>,
}

/// Reads blocks up to the first one that is missing or damaged, or until they have `READ_BYTES`.
fn read_run(files: &BlockFiles, cids: Vec<Cid>) -> std::io::Result<Run> {
    let (mut blocks, mut bytes) = (Vec::with_capacity(cids.len()), 0);
    for cid in cids {
        if bytes >= READ_BYTES {
            break;
        }
        match files.read_verified(&cid) {
            Ok(Some(Ok(block))) => {
                bytes += block.data().len();
                blocks.push(block);
            }
            Ok(Some(Err(damage))) => return Ok(Run { blocks, damaged: Some((cid, damage)), absent: None }),
            Ok(None) => return Ok(Run { blocks, damaged: None, absent: Some(cid) }),
            // Return the blocks that were read. The next call begins with the block that failed.
            Err(_) if !blocks.is_empty() => break,
            Err(error) => return Err(error),
        }
    }
    Ok(Run { blocks, damaged: None, absent: None })
}

#[cfg(test)]
mod tests {
    use ipfs_unixfs::codec;
    use multihash_codetable::{Code, MultihashDigest as _};

    use super::batch::Writing;
    use super::*;

    /// While another upload is writing a block, the file may exist, but a power failure could still remove it.
    #[tokio::test]
    async fn an_upload_does_not_rely_on_a_block_that_another_one_is_writing() {
        let folder = tempfile::tempdir().unwrap();
        let shutdown = Shutdown::new();
        let index = Index::open(folder.path(), &shutdown).await.unwrap();
        let store = Arc::new(Store::open(folder.path(), index, u64::MAX, &shutdown).await.unwrap());
        let data = Bytes::from(vec![7; 100_000]);
        let block = Verified::check(Cid::new_v1(codec::RAW, Code::Sha2_256.digest(&data)), data).unwrap();
        let key = Key::of(block.cid());
        store.put(block.clone(), Duration::ZERO).await.unwrap();

        let first = Writing::begin(&store.shared, [key.clone()].into(), 100_000);
        let second = tokio::spawn({
            let (store, block) = (store.clone(), block.clone());
            async move { store.put(block, Duration::ZERO).await }
        });
        while store.shared.in_flight.receiver_count() == 0 {
            assert!(!second.is_finished(), "the second upload did not wait");
            tokio::task::yield_now().await;
        }
        // The first upload fails.
        store.shared.files.remove(&[key]).unwrap();
        drop(first);
        second.await.unwrap().unwrap();
        assert_eq!(store.get(block.cid()).await.unwrap().as_ref(), Some(block.data()));
    }
}
