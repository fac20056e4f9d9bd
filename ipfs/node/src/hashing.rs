//! The progress of hashing a copy. It is saved only if the work takes long.

use std::time::{Duration, Instant};

use ipfs_blockstore::now;
use ipfs_blockstore::store::Store;
use parking_lot::Mutex;
use pinfold_base::Cid;

use crate::Result;

const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of blocks in one transaction. Further ones are so quick to hash that they are not recorded.
const MAX_UNSAVED: usize = 4096;

pub struct Hashing {
    store: Store,
    pin: Cid,
    /// The Unix time at which the first attempt began.
    pub began_at: i64,
    is_resumed: bool,
    unsaved: Mutex<Unsaved>,
}

struct Unsaved {
    blocks: Vec<Cid>,
    since: Instant,
    has_saved: bool,
}

impl Hashing {
    /// Continues an interrupted attempt, if there is one.
    pub async fn begin(store: &Store, pin: Cid) -> Result<Hashing> {
        let earlier = store.hashing_began_at(&pin).await?;
        let unsaved = Unsaved { blocks: Vec::new(), since: Instant::now(), has_saved: false };
        Ok(Hashing {
            store: store.clone(),
            pin,
            began_at: earlier.unwrap_or_else(now),
            is_resumed: earlier.is_some(),
            unsaved: Mutex::new(unsaved),
        })
    }

    /// The size of a block without links, if an earlier attempt has hashed it.
    pub async fn hashed_leaf(&self, cid: &Cid) -> Result<Option<u64>> {
        if !self.is_resumed {
            return Ok(None);
        }
        Ok(self.store.leaf_hashed_after(cid, self.began_at).await?)
    }

    pub async fn record(&self, cid: Cid) {
        let blocks = {
            let mut unsaved = self.unsaved.lock();
            if unsaved.blocks.len() < MAX_UNSAVED {
                unsaved.blocks.push(cid);
            }
            if unsaved.since.elapsed() < SAVE_INTERVAL {
                return;
            }
            std::mem::replace(&mut *unsaved, Unsaved { blocks: Vec::new(), since: Instant::now(), has_saved: true })
                .blocks
        };
        // A full or read-only disk must not prevent the check.
        if let Err(error) = self.store.save_hashing(&self.pin, self.began_at, &blocks).await {
            tracing::debug!(%error, "cannot save the progress of hashing");
        }
    }

    pub async fn end(&self) {
        if (self.is_resumed || self.unsaved.lock().has_saved)
            && let Err(error) = self.store.end_hashing(&self.pin).await
        {
            tracing::debug!(%error, "cannot record the end of hashing");
        }
    }
}
