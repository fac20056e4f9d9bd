//! What the answers of the peers have shown about one DAG.

use std::collections::{HashMap, HashSet};
use std::time::Instant;

use parking_lot::Mutex;
use pinfold_common::PeerId;

/// The first bytes of a copy are urgent, so that a small pin does not wait for large ones.
const URGENT_BYTES: u64 = 1024 * 1024;
/// The size that blocks are taken to have until one has arrived.
const GUESSED_BLOCK_BYTES: u64 = 16 * 1024;

#[derive(Default)]
pub struct Dag(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// When each peer last sent a block, unless it had none of the last request.
    holders: HashMap<PeerId, Instant>,
    asked: HashSet<PeerId>,
    /// The peers whose rate has been measured for a reader.
    measured: HashSet<PeerId>,
    /// The peers that have kept their last request waiting in vain.
    silent: HashSet<PeerId>,
    received_bytes: u64,
    /// The average size of the blocks in the last answer.
    block_bytes: Option<u64>,
}

impl Dag {
    pub fn record_answer(&self, peer: PeerId, blocks: u64, bytes: u64) {
        let mut known = self.0.lock();
        if blocks > 0 {
            known.holders.insert(peer, Instant::now());
        } else {
            known.holders.remove(&peer);
        }
        known.asked.insert(peer);
        known.silent.remove(&peer);
        known.received_bytes += bytes;
        known.block_bytes = bytes.checked_div(blocks).or(known.block_bytes);
    }

    pub fn record_silence(&self, peer: PeerId) {
        let mut known = self.0.lock();
        known.asked.remove(&peer);
        known.measured.remove(&peer);
        known.silent.insert(peer);
    }

    /// Returns whether the peer has not been asked before, or has been silent since.
    pub fn record_question(&self, peer: PeerId) -> bool {
        self.0.lock().asked.insert(peer)
    }

    /// The same for a question that shows the rate of the peer.
    pub fn record_measurement(&self, peer: PeerId) -> bool {
        self.0.lock().measured.insert(peer)
    }

    pub fn is_silent(&self, peer: &PeerId) -> bool {
        self.0.lock().silent.contains(peer)
    }

    /// `None` if the peer is not known to have the DAG.
    pub fn last_block_from(&self, peer: &PeerId) -> Option<Instant> {
        self.0.lock().holders.get(peer).copied()
    }

    pub fn block_bytes(&self) -> u64 {
        self.0.lock().block_bytes.unwrap_or(GUESSED_BLOCK_BYTES).max(1)
    }

    pub fn is_small_so_far(&self) -> bool {
        self.0.lock().received_bytes < URGENT_BYTES
    }
}
