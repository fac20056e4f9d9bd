//! Adds up the uploads without a pin for `ctl health`, and finds those that lack blocks.

use std::time::Duration;

use ipfs_blockstore::store::UnpinnedSums;
use ipfs_node::EmbeddedNode;
use pinfold_common::idle::doze;
use pinfold_common::model::reservation::UNPINNED_SECONDS;
use pinfold_proto::connector::UnpinnedContent;
use tokio::time::Instant;

use super::Holds;
use crate::error::Result;
use crate::hold_table::record_of;
use crate::tracker::displacing;

const INTERVAL: Duration = Duration::from_secs(3);
/// A review rests at least this many times as long as it has worked.
const REST_FACTOR: u32 = 50;
/// Slow work on few blocks has only waited, and needs no rest.
const MAX_REST_PER_BLOCK: Duration = Duration::from_millis(10);

#[derive(Clone, Default)]
pub struct Sums {
    held: UnpinnedSums,
    damaged_upload: u64,
    /// The garbage that has never had a pin, and the running time at which its oldest part was released.
    garbage: (u64, i64),
}

impl Holds {
    pub(super) async fn review(&self, node: &EmbeddedNode) {
        let mut seen = None;
        loop {
            let began = Instant::now();
            let usage = node.usage();
            let position = *self.tracker.store.position().borrow();
            let state = (position, usage.size_bytes, node.garbage_bytes(), self.are_restored().await.ok());
            let may_change = node.store().has_damage() || self.review.borrow().held.damaged > 0;
            if (may_change || seen != Some(state)) && node.store().adoption().is_none() {
                match self.add_up(node).await {
                    Ok(sums) => {
                        self.review.send_replace(sums);
                        seen = Some(state);
                    }
                    Err(error) => tracing::debug!(%error, "cannot review the uploads without a pin; retrying"),
                }
            }
            let for_blocks = MAX_REST_PER_BLOCK * u32::try_from(usage.blocks.unwrap_or(0)).unwrap_or(u32::MAX);
            doze((began.elapsed() * REST_FACTOR).min(for_blocks).max(INTERVAL)).await;
        }
    }

    async fn add_up(&self, node: &EmbeddedNode) -> Result<Sums> {
        let store = node.store();
        let mut held = store.unpinned_sums().await?;
        if held.damaged > 0 {
            // Blocks that have not been hashed yet count as lacking too.
            store.hash_needed().await?;
            held = store.unpinned_sums().await?;
        }
        let damaged = self.table.get(held.damaged_hold.as_slice()).await?;
        let damaged_upload = damaged.first().map_or(0, |hold| record_of(hold).id);
        Ok(Sums { held, damaged_upload, garbage: store.never_pinned_garbage().await? })
    }

    /// `None` with Kubo.
    pub async fn unpinned_content(&self) -> Option<UnpinnedContent> {
        let node = self.table.embedded()?;
        let Sums { held, damaged_upload, garbage: (garbage_bytes, released_at) } = self.review.borrow().clone();
        let garbage_bytes = garbage_bytes.min(node.garbage_bytes());
        let garbage_from = if garbage_bytes > 0 { released_at } else { held.expiring_since + UNPINNED_SECONDS };
        let seconds_left =
            |retention: Duration| retention.as_secs().saturating_add_signed(garbage_from - self.table.now());
        let (displaced_bytes, displaced_seconds) = displacing::recently_displaced(node).await.unwrap_or_default();
        Some(UnpinnedContent {
            kept_bytes: held.kept_bytes,
            expiring_bytes: held.expiring_bytes + garbage_bytes,
            seconds_left: node.retention().map(seconds_left),
            damaged: held.damaged,
            damaged_upload,
            displaced_bytes,
            displaced_seconds,
        })
    }
}
