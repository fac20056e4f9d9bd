//! The blocks for which a depth-first reader has not asked yet, as far as their parents have arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pinfold_base::key_set::KeySet;
use pinfold_base::{Cid, Error, Result};

use super::traversal::children;
use super::visited::Duplicates;
use crate::{MAX_BLOCK_BYTES, Verified, is_identity};

/// Size of the content that is fetched in advance.
const WINDOW_BYTES: u64 = 8 * 1024 * 1024;
/// Smaller blocks count as this size, which limits their number.
const MIN_BYTES: u64 = 4 * 1024;
/// Limits of one request.
const BATCH_BYTES: u64 = 1024 * 1024;
const BATCH_BLOCKS: usize = 64;
/// Blocks beyond these limits are left to the reader.
const MAX_ENTRIES: usize = 32 * 1024;
const MAX_DEPTH: usize = 64;
/// Approximate memory of an entry without its data.
const ENTRY_BYTES: usize = 400;

/// The numbers of the links that lead to a block. Places are sorted in depth-first order.
pub type Place = Arc<[u32]>;

struct Entry {
    cid: Cid,
    /// The size of the DAG below the block, which may be wrong. Once the block is ready, its own size.
    bytes: u64,
    stage: Stage,
}

enum Stage {
    Waiting,
    Requested,
    Ready(Box<Verified>),
    Failed(Box<Error>),
    LeftToReader,
}

pub struct Upcoming {
    entries: BTreeMap<Place, Entry>,
    places: BTreeSet<(Cid, Place)>,
    /// All CIDs that have had an entry, if the reader reads each one only once.
    seen: Option<KeySet>,
    ready_bytes: u64,
}

impl Upcoming {
    pub fn new(root: Option<Cid>, duplicates: Duplicates) -> Upcoming {
        let seen = (duplicates == Duplicates::Omit).then(KeySet::default);
        let mut upcoming = Upcoming { entries: BTreeMap::new(), places: BTreeSet::new(), seen, ready_bytes: 0 };
        if let Some(root) = root {
            upcoming.add(Place::default(), root, 0);
        }
        upcoming
    }

    /// Approximate size in memory, without the blocks.
    pub fn size_bytes(&self) -> usize {
        self.entries.len() * ENTRY_BYTES + self.seen.as_ref().map_or(0, KeySet::size_bytes)
    }

    /// Marks the next blocks in the window as requested, and returns them.
    pub fn next_batch(&mut self) -> Vec<(Place, Cid)> {
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        let mut ahead_bytes = 0_u64;
        for (place, entry) in &mut self.entries {
            if ahead_bytes >= WINDOW_BYTES || batch_bytes >= BATCH_BYTES || batch.len() == BATCH_BLOCKS {
                break;
            }
            ahead_bytes = ahead_bytes.saturating_add(entry.bytes.max(MIN_BYTES));
            if matches!(entry.stage, Stage::Waiting) && self.ready_bytes < WINDOW_BYTES {
                entry.stage = Stage::Requested;
                batch.push((place.clone(), entry.cid));
                batch_bytes += entry.bytes.min(MAX_BLOCK_BYTES as u64);
            }
        }
        batch
    }

    /// Blocks that are missing in the answer wait for another request.
    pub fn answered(&mut self, batch: Vec<(Place, Cid)>, answer: Result<Vec<Verified>>) {
        let (blocks, mut error) = match answer {
            Ok(blocks) => (blocks, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let mut blocks = blocks.into_iter();
        for (place, _) in batch {
            let block = blocks.next();
            let error = error.take();
            let Some(entry) = self.entries.get_mut(&place) else { continue };
            let Some(block) = block else {
                entry.stage = error.map_or(Stage::Waiting, |error| Stage::Failed(Box::new(error)));
                continue;
            };

            entry.bytes = block.data().len() as u64;
            if self.ready_bytes >= 2 * WINDOW_BYTES {
                // The blocks are larger than the DAG says.
                entry.stage = Stage::Waiting;
                continue;
            }
            self.ready_bytes += entry.bytes;
            entry.stage = Stage::Ready(Box::new(block.clone()));
            self.add_children(&place, &block);
        }
    }

    /// Returns a block that has been fetched in advance.
    pub fn take(&mut self, cid: &Cid) -> Option<Verified> {
        let (place, entry) = self.first(cid)?;
        let Stage::Ready(block) = &entry.stage else { return None };
        let block = Verified::clone(block);
        self.remove(&place);
        Some(block)
    }

    pub fn take_error(&mut self, cid: &Cid) -> Option<Error> {
        let (_, entry) = self.first(cid)?;
        let Stage::Failed(error) = &entry.stage else { return None };
        let error = Error::clone(error);
        entry.stage = Stage::LeftToReader;
        Some(error)
    }

    /// Returns false if the block has been requested already.
    pub fn leave_to_reader(&mut self, cid: &Cid) -> bool {
        let Some((_, entry)) = self.first(cid) else { return true };
        if matches!(entry.stage, Stage::Requested | Stage::Ready(_)) {
            return false;
        }
        entry.stage = Stage::LeftToReader;
        true
    }

    /// Records a block that the reader has fetched itself.
    pub fn passed(&mut self, block: &Verified) {
        let Some((place, _)) = self.first(block.cid()) else { return };
        if !matches!(self.remove(&place), Some(Stage::Ready(_))) {
            self.add_children(&place, block);
        }
    }

    fn first(&mut self, cid: &Cid) -> Option<(Place, &mut Entry)> {
        let (_, place) = self.places.range((*cid, Place::default())..).next().filter(|(found, _)| found == cid)?;
        Some((place.clone(), self.entries.get_mut(place)?))
    }

    fn add_children(&mut self, place: &Place, block: &Verified) {
        if place.len() >= MAX_DEPTH {
            return;
        }
        // The reader reports invalid links.
        for (number, link) in (0..).zip(children(block).unwrap_or_default()) {
            self.add(place.iter().copied().chain([number]).collect(), link.cid, link.dag_bytes);
        }
    }

    fn add(&mut self, place: Place, cid: Cid, bytes: u64) {
        if is_identity(&cid) {
            return;
        }
        if let Some(seen) = &mut self.seen
            && !seen.insert((cid.codec(), cid.hash())).unwrap_or(false)
        {
            return;
        }
        self.places.insert((cid, place.clone()));
        self.entries.insert(place, Entry { cid, bytes, stage: Stage::Waiting });
        if self.entries.len() > MAX_ENTRIES
            && let Some(last) = self.entries.keys().next_back().cloned()
        {
            self.remove(&last);
        }
    }

    fn remove(&mut self, place: &Place) -> Option<Stage> {
        let entry = self.entries.remove(place)?;
        self.places.remove(&(entry.cid, place.clone()));
        if matches!(entry.stage, Stage::Ready(_)) {
            self.ready_bytes -= entry.bytes;
        }
        Some(entry.stage)
    }
}
