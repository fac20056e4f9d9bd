//! Queues blocks. Callers prepare their blocks in parallel, and one task stores what has queued up in
//! [batches](super::batches). A few blocks pass many.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use ipfs_unixfs::Verified;
use pinfold_base::Cid;
use tokio::sync::{mpsc, oneshot};

use super::arrivals::{Arrival, Group, Origin};
use super::{OpenHold, Shared, Store, batches, closed};
use crate::Result;
use crate::key::Key;

/// Maximum size of the blocks that are queued or being written. When it is reached, callers wait.
pub(super) const QUEUED_BYTES: usize = 32 * 1024 * 1024;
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
    pub async fn put_finished(&self, blocks: Vec<Verified>, root: &Cid) -> Result<u64> {
        let hold = self.shared.open_holds.use_id(0);
        self.enqueue_from(blocks, Origin::Finished { hold, root: Box::new(*root) }).await?.on_disk().await?;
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
        let space = self.shared.queue_space.clone().acquire_many_owned(bytes.min(QUEUED_BYTES) as u32);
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
                Ok(arrivals) => store.write_in_groups(arrivals, &origin).await,
                Err(error) => Err(error),
            };
            // When the caller hears of a failure, the hold must not be in use any more.
            drop((origin, reservation));
            let _ = answer.send(stored);
        });
        Ok(Enqueued(answered))
    }

    async fn write_in_groups(&self, arrivals: Vec<Arrival>, origin: &Origin) -> Result<()> {
        let mut answers = Vec::new();
        let mut arrivals = arrivals.into_iter().peekable();
        // A finished upload is exactly one group, even if it has no blocks.
        let is_finished = matches!(origin, Origin::Finished { .. });
        while arrivals.peek().is_some() || (is_finished && answers.is_empty()) {
            let (answer, answered) = oneshot::channel();
            let mut group = Group { arrivals: Vec::new(), origin: origin.clone(), answer, rows: 0 };
            while (is_finished || group.rows < GROUP_ROWS)
                && let Some(arrival) = arrivals.next()
            {
                group.rows += 1 + arrival.children.as_ref().map_or(0, Vec::len);
                group.arrivals.push(arrival);
            }
            self.groups.send(group).await.map_err(|_| closed())?;
            answers.push(Enqueued(answered));
        }

        let mut stored = Ok(());
        for answer in answers {
            stored = stored.and(answer.on_disk().await);
        }
        stored
    }
}

/// Writes queued blocks until the store is dropped.
pub(super) async fn write_all(shared: Arc<Shared>, mut queue: mpsc::Receiver<Group>) {
    let mut waiting = VecDeque::new();
    loop {
        if waiting.is_empty() {
            let Some(first) = queue.recv().await else { return };
            waiting.push_back(first);
        }
        waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()));
        let mut batch = next_batch(&mut waiting);
        let outcome = shared.run("store blocks", batches::write(&shared, &mut batch)).await;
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
