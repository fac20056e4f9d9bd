//! What the answers of the peers have shown about one DAG.

use std::collections::HashMap;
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
    /// For each peer that has been asked, when it last sent a block. `None` if it had none of the last request.
    peers: HashMap<PeerId, Option<Instant>>,
    received_bytes: u64,
    /// The average size of the blocks in the last answer.
    block_bytes: Option<u64>,
}

impl Dag {
    pub fn record_answer(&self, peer: PeerId, blocks: u64, bytes: u64) {
        let mut known = self.0.lock();
        known.peers.insert(peer, (blocks > 0).then(Instant::now));
        known.received_bytes += bytes;
        known.block_bytes = bytes.checked_div(blocks).or(known.block_bytes);
    }

    /// Returns whether the peer has not been asked before.
    pub fn record_question(&self, peer: PeerId) -> bool {
        let mut known = self.0.lock();
        let is_new = !known.peers.contains_key(&peer);
        known.peers.entry(peer).or_default();
        is_new
    }

    /// `None` if the peer is not known to have the DAG.
    pub fn last_block_from(&self, peer: &PeerId) -> Option<Instant> {
        self.0.lock().peers.get(peer).copied().flatten()
    }

    pub fn block_bytes(&self) -> u64 {
        self.0.lock().block_bytes.unwrap_or(GUESSED_BLOCK_BYTES).max(1)
    }

    pub fn is_small_so_far(&self) -> bool {
        self.0.lock().received_bytes < URGENT_BYTES
    }
}
