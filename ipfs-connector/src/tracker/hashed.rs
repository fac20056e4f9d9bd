//! Remembers which copies were hashed recently. Before other peers delete their copies of a pin, this peer must have
//! hashed its own. After a restart, it hashes the copy again.
//!
//! A finished pin is no such proof, because the embedded node skips the blocks that it has for other pins.

use std::time::Duration;

use moka::sync::Cache;
use pinfold_proto::ids::CidBytes;

/// Maximum number of copies that are remembered.
const MAX_COPIES: u64 = 50_000;
/// A copy is forgotten if nobody asks about it for this time.
const IDLE_TIME: Duration = Duration::from_secs(600);

/// Maps a CID to the log index that the tracker had reached when the hashing began. Clones share the map.
#[derive(Clone)]
pub struct Hashed(Cache<CidBytes, u64>);

impl Default for Hashed {
    fn default() -> Hashed {
        Hashed(Cache::builder().max_capacity(MAX_COPIES).time_to_idle(IDLE_TIME).build())
    }
}

impl Hashed {
    pub fn record(&self, cid: &CidBytes, index: u64) {
        self.0.insert(cid.clone(), index);
    }

    /// Whether the copy was found to be complete after the log index `since`.
    pub fn is_since(&self, cid: &CidBytes, since: u64) -> bool {
        self.0.get(cid).is_some_and(|index| index >= since)
    }

    /// Forgets all copies, because the indexes belong to a log that has been replaced.
    pub fn clear(&self) {
        self.0.invalidate_all();
    }
}
