//! Queues blocks. Callers prepare their blocks in parallel, and one task for each disk stores what has queued up in
//! [batches](super::batches). A few blocks pass many.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use ipfs_unixfs::Verified;
use parking_lot::Mutex;
use pinfold_base::Cid;
use pinfold_base::Privacy;
use pinfold_base::tasks::finite;
use tokio::sync::{Semaphore, oneshot};

use super::arrivals::{Arrival, Group, Origin};
use super::{OpenHold, Shared, Store, batches, closed};
use crate::disks::DataDisk;
use crate::key::Key;
use crate::{Result, StoreError};

/// Maximum size of the blocks that are queued for one disk, or being written. When it is reached, callers wait.
const QUEUED_BYTES: usize = 32 * 1024 * 1024;
/// Approximate memory of a block without its data.
const ROW_BYTES: usize = 256;
/// Blocks up to this size are prepared in less time than the switch to another thread would take.
const QUICK_BYTES: usize = 16 * 1024;
/// Approximate limits of one transaction. Blocks and links count as rows. Every other change waits until it has ended.
const BATCH_BYTES: usize = 16 * 1024 * 1024;
const BATCH_ROWS: usize = 2048;
/// Approximate maximum number of rows in a group.
const GROUP_ROWS: usize = 512;
/// Limits up to which a group passes larger ones.
const FEW_ROWS: usize = 16;
const FEW_BYTES: usize = 128 * 1024;

/// The blocks that wait for one disk.
pub(super) struct Queue {
    /// Limits their memory.
    space: Arc<Semaphore>,
    /// `None` while no task writes.
    waiting: Mutex<Option<VecDeque<Group>>>,
}

impl Default for Queue {
    fn default() -> Queue {
        Queue { space: Arc::new(Semaphore::new(QUEUED_BYTES)), waiting: Mutex::default() }
    }
}

impl Queue {
    pub fn bytes(&self) -> u64 {
        (QUEUED_BYTES - self.space.available_permits()) as u64
    }

    pub fn close(&self) {
        self.space.close();
    }
}

/// Queued blocks. They are stored even if this is dropped.
pub struct Enqueued(oneshot::Receiver<Result<()>>);

impl Enqueued {
    /// Waits until the blocks are on disk.
    pub async fn on_disk(self) -> Result<()> {
        self.0.await.map_err(|_| closed())?
    }
}

impl Store {
    /// Queues blocks, and returns as soon as the queue has space for them. They replace damaged copies. Without a
    /// hold, they are garbage unless a pin leads to them.
    pub async fn enqueue(&self, blocks: Vec<Verified>, hold: Option<&Arc<OpenHold>>) -> Result<Enqueued> {
        let origin = match hold {
            Some(hold) => Origin::Upload(hold.clone()),
            None => Origin::Fetched(None),
        };
        self.enqueue_from(blocks, origin).await
    }

    /// The same for the blocks that a pin has fetched. They stay together on the disk.
    pub async fn enqueue_for(&self, blocks: Vec<Verified>, pin: &Cid) -> Result<Enqueued> {
        self.enqueue_from(blocks, Origin::Fetched(Some(Key::of(pin)))).await
    }

    /// Stores all blocks of a small upload, and a [waiting](super::Hold::waiting) hold for the DAG below `root`, with one
    /// sync. Returns the ID of the hold.
    pub async fn put_finished(&self, blocks: Vec<Verified>, root: &Cid, privacy: Privacy) -> Result<u64> {
        let hold = self.shared.open_holds.use_id(0);
        self.enqueue_from(blocks, Origin::Finished { hold, root: Box::new(*root), privacy }).await?.on_disk().await?;
        Ok(hold)
    }

    /// Adds blocks to a hold that were just read from the store and found intact.
    pub async fn vouch(&self, blocks: Vec<Verified>, hold: &Arc<OpenHold>) -> Result<()> {
        self.enqueue_from(blocks, Origin::Vouched(hold.clone())).await?.on_disk().await
    }

    /// Records that blocks which were just read from the store are intact, and what they link to.
    pub async fn confirm(&self, blocks: Vec<Verified>) -> Result<Enqueued> {
        self.enqueue_from(blocks, Origin::Disk).await
    }

    pub(super) async fn enqueue_from(&self, blocks: Vec<Verified>, origin: Origin) -> Result<Enqueued> {
        let bytes: usize = blocks.iter().map(|block| block.data().len() + ROW_BYTES).sum();
        let disk = self.shared.disk_for(&origin, bytes as u64).await?;
        let queue = self.shared.disks.queue_of(&disk).unwrap_or_default();
        let space = queue.space.clone().acquire_many_owned(bytes.min(QUEUED_BYTES) as u32);
        let reservation = space.await.map_err(|_| closed())?;
        let is_new = origin.is_new();
        if is_new {
            self.make_cache_yield().await;
            if self.shared.is_out_of_space() {
                self.tidy_uploads().await?;
            }
            self.shared.wait_for_space().await;
        }

        let store = self.clone();
        let (answer, answered) = oneshot::channel();
        // The blocks are prepared in the background, so that the caller can receive the next blocks meanwhile.
        tokio::spawn(async move {
            let prepared = async {
                if bytes <= QUICK_BYTES {
                    return Ok(blocks.into_iter().map(Arrival::of).collect());
                }
                store.shared.in_thread(move |_| Ok(blocks.into_iter().map(Arrival::of).collect())).await
            };
            let stored = match store.shared.run("store blocks", prepared).await {
                Ok(arrivals) => store.write_in_groups(arrivals, &origin, disk).await,
                Err(error) => Err(error),
            };
            // When the caller hears of a failure, the hold must not be in use any more.
            drop((origin, reservation));
            let _ = answer.send(stored);
        });
        Ok(Enqueued(answered))
    }

    /// If the disk refuses them, the groups go to the next one.
    async fn write_in_groups(&self, arrivals: Vec<Arrival>, origin: &Origin, mut disk: Arc<DataDisk>) -> Result<()> {
        let mut groups = split(arrivals, origin);
        let mut tried = Vec::new();
        loop {
            let answers: Vec<Enqueued> = groups.iter().map(|group| self.send(group, origin, &disk)).collect();
            let mut stored = Ok(());
            let mut failed = Vec::new();
            for (group, answer) in groups.into_iter().zip(answers) {
                if let Err(error) = answer.on_disk().await {
                    stored = stored.and(Err(error));
                    failed.push(group);
                }
            }
            if stored.is_ok() || self.is_plain() || disk.get(|status| status.takes_blocks() && !status.is_refusing()) {
                return stored;
            }

            // If the disk has failed, the earlier blocks of an upload must not count when that ends.
            if !matches!(stored, Err(StoreError::DiskFull(_))) {
                disk.wait_for_trial().await;
            }
            tried.push(disk.id);
            let bytes = failed.iter().flat_map(|group| group.iter()).map(|arrival| arrival.data.len() as u64).sum();
            match self.shared.disk_for(origin, bytes).await {
                Ok(next) if !tried.contains(&next.id) => disk = next,
                Ok(_) | Err(_) => return stored,
            }
            groups = failed;
        }
    }

    fn send(&self, arrivals: &Arc<[Arrival]>, origin: &Origin, disk: &Arc<DataDisk>) -> Enqueued {
        let (answer, answered) = oneshot::channel();
        let group =
            Group { arrivals: arrivals.clone(), origin: origin.clone(), answer, rows: arrivals.iter().map(rows).sum() };
        let queue = self.shared.disks.queue_of(disk).unwrap_or_default();
        let mut waiting = queue.waiting.lock();
        if waiting.is_none() {
            let writing = write_all(self.shared.clone(), disk.clone(), queue.clone());
            tokio::spawn(finite("the writer of blocks", writing, self.shared.options.shutdown.clone()));
        }
        waiting.get_or_insert_default().push_back(group);
        Enqueued(answered)
    }
}

fn rows(arrival: &Arrival) -> usize {
    1 + arrival.children.as_ref().map_or(0, Vec::len)
}

/// A finished upload is exactly one group, even if it has no blocks.
fn split(arrivals: Vec<Arrival>, origin: &Origin) -> Vec<Arc<[Arrival]>> {
    if matches!(origin, Origin::Finished { .. }) {
        return vec![arrivals.into()];
    }
    let mut groups = Vec::new();
    let mut arrivals = arrivals.into_iter().peekable();
    while arrivals.peek().is_some() {
        let mut group = Vec::new();
        let mut group_rows = 0;
        while let Some(arrival) = arrivals.next_if(|_| group_rows < GROUP_ROWS) {
            group_rows += rows(&arrival);
            group.push(arrival);
        }
        groups.push(group.into());
    }
    groups
}

/// Writes the queued blocks of a disk until there are no more.
async fn write_all(shared: Arc<Shared>, disk: Arc<DataDisk>, queue: Arc<Queue>) {
    loop {
        let mut batch = {
            let mut waiting = queue.waiting.lock();
            waiting.take_if(|groups| groups.is_empty());
            let Some(groups) = waiting.as_mut() else { return };
            next_batch(groups)
        };
        let outcome = shared.run("store blocks", batches::write(&shared, &disk, &mut batch)).await;
        for group in batch {
            group.end(outcome.clone());
        }
    }
}

/// Takes the oldest group, then the small ones, and then the others of one upload or pin after the other. These become
/// neighbours on the disk.
fn next_batch(waiting: &mut VecDeque<Group>) -> Vec<Group> {
    let mut positions: Vec<usize> = (0..waiting.len()).collect();
    let mut oldest_of_source = HashMap::new();
    for (position, group) in waiting.iter().enumerate() {
        oldest_of_source.entry(group.origin.source()).or_insert(position);
    }
    positions.sort_by_cached_key(|at| {
        if is_small(&waiting[*at]) { 0 } else { oldest_of_source[&waiting[*at].origin.source()] + 1 }
    });

    let mut is_taken = vec![false; waiting.len()];
    let mut rows = 0;
    let mut bytes = 0;
    for position in [0].into_iter().chain(positions.into_iter().filter(|position| *position > 0)) {
        is_taken[position] = true;
        rows += waiting[position].rows;
        bytes += waiting[position].bytes();
        if rows >= BATCH_ROWS || bytes >= BATCH_BYTES {
            break;
        }
    }

    let mut batch = Vec::new();
    for (group, is_taken) in std::mem::take(waiting).into_iter().zip(is_taken) {
        if is_taken { batch.push(group) } else { waiting.push_back(group) }
    }
    batch.sort_by(|one, other| one.origin.source().cmp(&other.origin.source()));
    batch
}

fn is_small(group: &Group) -> bool {
    group.rows <= FEW_ROWS && (group.bytes() <= FEW_BYTES || matches!(group.origin, Origin::Finished { .. }))
}
