//! Remembers the block at which the repair of each damaged copy has failed. An upload that contains this block starts
//! the next attempt, even if the upload has another root.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use multihash::Multihash;
use parking_lot::Mutex;
use pinfold_common::Cid;
use pinfold_proto::ids::CidBytes;

/// Maximum number of blocks, and of pins for each block. Further pins wait for their next regular attempt.
const MAX_BLOCKS: usize = 10_000;
const MAX_PINS_PER_BLOCK: usize = 16;

type PinsByBlock = HashMap<Multihash<64>, HashSet<CidBytes>>;

/// Clones share their state.
#[derive(Clone, Default)]
pub struct WantedBlocks(Arc<Mutex<PinsByBlock>>);

impl WantedBlocks {
    pub fn add(&self, block: &Cid, pin: &CidBytes) {
        let mut wanted = self.0.lock();
        if wanted.len() >= MAX_BLOCKS {
            wanted.clear();
        }
        let pins = wanted.entry(*block.hash()).or_default();
        if pins.len() < MAX_PINS_PER_BLOCK {
            pins.insert(pin.clone());
        }
    }

    /// Returns the pins that wait for this block, and forgets them.
    pub fn take(&self, block: &Cid) -> HashSet<CidBytes> {
        self.0.lock().remove(block.hash()).unwrap_or_default()
    }
}
