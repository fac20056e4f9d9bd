//! Writes the queued blocks in batches: first the files, then the index.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{Mutex, OwnedSemaphorePermit, mpsc, oneshot};

use super::{Incoming, Shared, blocking};
use crate::files::{BlockFiles, Comparison};
use crate::index::BlockRow;
use crate::key::Key;
use crate::{Result, StoreError};

/// Maximum number of groups that are written in one batch, with one index transaction.
const BATCH_GROUPS: usize = 256;

/// The blocks that are being written and are not in the index yet.
#[derive(Default)]
pub struct BlocksInFlight {
    keys: HashSet<Key>,
    /// Total size of the blocks.
    bytes: u64,
}

/// Keeps the new blocks of a batch in [`BlocksInFlight`] until they are in the index.
pub struct Writing {
    shared: Arc<Shared>,
    keys: HashSet<Key>,
    bytes: u64,
}

impl Writing {
    pub fn begin(shared: &Arc<Shared>, keys: HashSet<Key>, bytes: u64) -> Writing {
        shared.in_flight.send_modify(|all| {
            all.keys.extend(keys.iter().cloned());
            all.bytes += bytes;
        });
        Writing { shared: shared.clone(), keys, bytes }
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        self.shared.in_flight.send_modify(|all| {
            all.keys.retain(|key| !self.keys.contains(key));
            all.bytes -= self.bytes;
        });
    }
}

/// Writes queued blocks until the store is closed. Several such tasks may run at the same time.
pub async fn write_all(shared: Arc<Shared>, queue: Arc<Mutex<mpsc::Receiver<Incoming>>>) {
    let mut batch = Vec::with_capacity(BATCH_GROUPS);
    while queue.lock().await.recv_many(&mut batch, BATCH_GROUPS).await > 0 {
        write(&shared, std::mem::take(&mut batch)).await;
        if let Err(error) = blocking(&shared, "sync the block store", BlockFiles::tidy_journal).await {
            tracing::error!(%error, "the journal of the block store cannot be emptied");
        }
    }
}

/// Writes a batch and replies to its callers.
async fn write(shared: &Arc<Shared>, batch: Vec<Incoming>) {
    let _storing = shared.removal_lock.read().await;
    let keys: Vec<Key> = batch.iter().flat_map(|group| &group.blocks).map(|block| Key::of(block.cid())).collect();
    let planning = shared.planning.lock().await;
    wait_for_others(shared, &keys).await;
    let data = batch.iter().flat_map(|group| &group.blocks).map(|block| block.data().clone());
    let wanted: Vec<(Key, Bytes)> = keys.iter().cloned().zip(data).collect();
    let compared = blocking(shared, "look up blocks", move |files| {
        wanted.iter().map(|(key, data)| files.compare(key, data)).collect::<std::io::Result<Vec<_>>>()
    });
    let compared = match compared.await {
        Ok(compared) => compared,
        Err(error) => return answer_all(batch.into_iter().map(|incoming| incoming.answer), &Err(error)),
    };
    let batch_bytes = batch.iter().flat_map(|group| &group.blocks).map(|block| block.data().len() as u64).sum();
    let size_before = used_bytes(shared, batch_bytes).await;
    let mut plan = Plan { size_bytes: size_before, ..Plan::default() };
    let mut found = keys.into_iter().zip(compared);
    for group in batch {
        plan.add(shared, group, &mut found);
    }
    let writing = Writing::begin(shared, plan.new_keys, plan.size_bytes - size_before);
    drop(planning);
    let outcome = store(shared, plan.new, plan.rows).await;
    if outcome.is_err() {
        // Some of the files may exist.
        shared.files.expect_missing_rows();
    }
    drop(writing);
    answer_all(plan.answers.into_iter(), &outcome);
}

/// Waits until no other batch is writing one of these blocks. The file of such a block may exist already, but the block
/// is not durable yet. The caller must hold the lock `planning`.
async fn wait_for_others(shared: &Shared, keys: &[Key]) {
    let is_free = |others: &BlocksInFlight| !keys.iter().any(|key| others.keys.contains(key));
    // This cannot fail, because `shared` owns the sender.
    let _ = shared.in_flight.subscribe().wait_for(is_free).await;
}

/// Returns the used space in bytes, including blocks that other batches are still writing. These blocks may briefly be
/// counted twice. If `wanted_bytes` do not seem to fit, this function therefore waits for the other batches. The caller
/// must hold the lock `planning`.
async fn used_bytes(shared: &Shared, wanted_bytes: u64) -> u64 {
    let mut in_flight = shared.in_flight.subscribe();
    loop {
        let others = in_flight.borrow_and_update().bytes;
        // Read the index last. Otherwise, a batch that moves from `others` to the index could be missed.
        let used = shared.index.size_bytes().saturating_add(others);
        if others == 0 || used.saturating_add(wanted_bytes) <= shared.storage_max_bytes {
            return used;
        }
        // This cannot fail, because `shared` owns the sender.
        let _ = in_flight.changed().await;
    }
}

/// Sends the outcome to all callers. A caller may be gone; the block is stored anyway.
fn answer_all(answers: impl Iterator<Item = oneshot::Sender<Result<()>>>, outcome: &Result<()>) {
    for answer in answers {
        let _ = answer.send(outcome.clone());
    }
}

/// What to do with the blocks of a batch.
#[derive(Default)]
struct Plan {
    /// Total size of the store after this batch.
    size_bytes: u64,
    new: Vec<(Key, Bytes)>,
    /// The keys in `new`.
    new_keys: HashSet<Key>,
    rows: Vec<BlockRow>,
    answers: Vec<oneshot::Sender<Result<()>>>,
    /// The queue space of these blocks, which is released once the batch is stored.
    reservations: Vec<OwnedSemaphorePermit>,
}

impl Plan {
    /// Adds a group. `found` contains the key of each of its blocks, and the state of its file.
    fn add(&mut self, shared: &Shared, group: Incoming, found: &mut impl Iterator<Item = (Key, Comparison)>) {
        let (first_new, first_row, size_before) = (self.new.len(), self.rows.len(), self.size_bytes);
        for (block, (key, file)) in group.blocks.into_iter().zip(found) {
            let data = block.into_data();
            let size_bytes = data.len() as u64;
            if file != Comparison::Intact && self.new_keys.insert(key.clone()) {
                // The size of the store already includes a damaged block.
                let added_bytes = if file == Comparison::Absent { size_bytes } else { 0 };
                self.size_bytes = self.size_bytes.saturating_add(added_bytes);
                self.new.push((key.clone(), data));
            }
            self.rows.push(BlockRow { key, size_bytes, held_until: group.held_until });
        }
        if self.size_bytes <= shared.storage_max_bytes || self.size_bytes == size_before {
            self.answers.push(group.answer);
            self.reservations.push(group.reservation);
            return;
        }
        // If one block does not fit, store no block of this group.
        for (key, _) in self.new.drain(first_new..) {
            self.new_keys.remove(&key);
        }
        self.rows.truncate(first_row);
        self.size_bytes = size_before;
        let error = StoreError::DiskFull(format!(
            "embedded node: cannot store a block: the storage limit is reached ({size_before} of {} bytes are used)",
            shared.storage_max_bytes
        ));
        answer_all(std::iter::once(group.answer), &Err(error));
    }
}

/// Writes the files first, then the index.
async fn store(shared: &Arc<Shared>, new: Vec<(Key, Bytes)>, rows: Vec<BlockRow>) -> Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    if !new.is_empty() {
        blocking(shared, "store blocks", move |files| files.store(&new)).await?;
    }
    shared.touch_with(|| rows.iter().map(|row| row.key.clone()).collect());
    shared.index.stored(rows).await
}
