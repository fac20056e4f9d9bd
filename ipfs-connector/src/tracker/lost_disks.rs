//! Follows the disks of the embedded node. A copy stops counting when one of its blocks loses its disk, and is tried again
//! when that disk is back or no longer waited for.

use std::time::Duration;

use ipfs_node::{EmbeddedNode, NodeError};
use tokio::time::{Instant, sleep};

use super::new_sources::lacks_source;
use super::{PAGE, Tracker};
use crate::error::Result;
use crate::tracker::plan::item::Item;

/// How the error of such a copy begins. The index knows which blocks it lacks, so its repair need not hash the others.
pub const WHY: &str = "a disk with blocks of this copy has failed or is absent";
/// Minimum pause between two rounds, which is also several times as long as a round.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_FACTOR: u32 = 2;
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Whether a damaged copy has had no repair since its disk was lost.
pub fn needs_refill(item: &Item) -> bool {
    item.is_damaged() && item.error.starts_with(WHY)
}

/// Never returns.
pub async fn follow(tracker: &Tracker, node: &EmbeddedNode) {
    let mut events = node.store().disk_events();
    let mut losses = 0;
    let mut returns = 0;
    loop {
        let now = *events.borrow_and_update();
        let began = Instant::now();
        let round = async {
            if now.losses != losses && node.store().may_have_away() {
                mark_broken(tracker, node).await?;
            }
            losses = now.losses;
            if now.returns != returns {
                tracker.retry_all(|item| item.is_damaged() || lacks_source(item)).await?;
            }
            returns = now.returns;
            Result::<()>::Ok(())
        };
        if let Err(error) = round.await {
            tracing::warn!(%error, "cannot record which copies have lost a disk; retrying");
            sleep(RETRY_DELAY).await;
            continue;
        }
        sleep(PAUSE.max(began.elapsed() * PAUSE_FACTOR)).await;
        // This never fails, because the node owns the sender.
        let _ = events.changed().await;
    }
}

async fn mark_broken(tracker: &Tracker, node: &EmbeddedNode) -> Result<()> {
    let mut after = None;
    loop {
        let (pins, last) = node.store().broken_pins(after.as_ref(), PAGE as u32).await.map_err(NodeError::from)?;
        tracker.verifier.mark_all(&pins, WHY).await?;
        if last.is_none() {
            return Ok(());
        }
        after = last;
    }
}
