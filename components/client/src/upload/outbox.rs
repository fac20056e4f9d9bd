//! Collects the blocks of an upload in batches, on the thread that builds them.

use ipfs_unixfs::{Block, is_identity};
use pinfold_base::Cid;
use pinfold_base::key_set::KeySet;
use pinfold_proto::api;
use tokio::sync::mpsc;

use crate::failure::{Failure, Outcome};

/// A batch ends when it has this size in memory.
const BATCH_BYTES: usize = 1024 * 1024;
/// What a block, a subtree and a result count besides their data. This limits the CIDs in a batch to 2,048.
const ITEM_BYTES: usize = 512;

#[derive(Default)]
pub struct Batch {
    pub blocks: Vec<Block>,
    /// The roots of content that has not been read.
    pub subtrees: Vec<Cid>,
    /// The entries that are complete with this batch.
    pub added: Vec<api::Added>,
    pub memory_bytes: usize,
    /// How far the input has been read.
    pub read_bytes: u64,
}

impl Batch {
    pub fn push(&mut self, block: Block) {
        self.memory_bytes += ITEM_BYTES + block.data.len();
        self.blocks.push(block);
    }

    pub fn is_full(&self) -> bool {
        self.memory_bytes >= BATCH_BYTES
    }
}

pub struct Outbox {
    sender: mpsc::Sender<Batch>,
    batch: Batch,
    /// A block that occurs several times is sent once.
    seen: KeySet,
    read_bytes: u64,
}

impl Outbox {
    pub fn new(sender: mpsc::Sender<Batch>) -> Outbox {
        Outbox { sender, batch: Batch::default(), seen: KeySet::default(), read_bytes: 0 }
    }

    pub fn count_read(&mut self, bytes: u64) {
        self.read_bytes += bytes;
    }

    pub fn block(&mut self, block: Block) -> Outcome {
        let is_new = self.seen.insert(block.cid).map_err(|error| Failure::local("reading the files", error))?;
        if !is_new || is_identity(&block.cid) {
            return Ok(());
        }
        self.batch.push(block);
        self.flush_if_full()
    }

    pub fn subtree(&mut self, root: Cid) -> Outcome {
        self.batch.subtrees.push(root);
        self.batch.memory_bytes += ITEM_BYTES;
        self.flush_if_full()
    }

    pub fn added(&mut self, added: api::Added) -> Outcome {
        self.batch.added.push(added);
        self.batch.memory_bytes += ITEM_BYTES;
        self.flush_if_full()
    }

    fn flush_if_full(&mut self) -> Outcome {
        if self.batch.is_full() { self.flush() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> Outcome {
        let batch = Batch { read_bytes: self.read_bytes, ..std::mem::take(&mut self.batch) };
        self.sender.blocking_send(batch).map_err(|_| Failure::local("reading the files", "the upload has ended"))
    }
}
