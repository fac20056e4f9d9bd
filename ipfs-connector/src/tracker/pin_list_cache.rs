//! Caches the node's list of pins while many new pins are queued. If a CID is missing from a recent, complete list, it
//! is not pinned, and the node need not be asked about it. All other CIDs are looked up one by one.
//!
//! On a node that answers within 20 ms, the cache reduces the time to pin 3,000 CIDs from 30 s to 10 s, as measured
//! with the test in `tests/ownership.rs`.
//!
//! The cache is as safe as single look-ups, because a cached list is never older than the result of a single look-up
//! can be (`LOOK_UP_DEADLINE`).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::ids::CidBytes;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{LOOK_UP_DEADLINE, listing};
use crate::error::Result;
use crate::health::Health;
use crate::node::IpfsNode;
use crate::tracker::plan::listing::Listing;
use crate::tracker::plan::reconcile::{KnownPins, is_complete};
use crate::tracker::store::{Store, now_ms};

/// Maximum age of a cached pin list, measured from the time at which it was requested.
const MAX_AGE: Duration = Duration::from_secs(25);
const _: () = assert!(MAX_AGE.as_secs() < LOOK_UP_DEADLINE.as_secs());
/// Planned time between the arrival of a new list and the expiry of the previous one.
const REFRESH_MARGIN: Duration = Duration::from_secs(5);
/// Delay before the next request after the node returned an incomplete list.
const INCOMPLETE_DELAY: Duration = Duration::from_secs(2);
/// Delay before the next request after the node failed to list its pins, or has more than `MAX_LISTED`.
const FAILURE_DELAY: Duration = Duration::from_secs(600);
/// Minimum number of queued pins for which a list is requested. For fewer pins, single look-ups are cheaper.
const MIN_WAITING: u64 = 1_000;
/// Maximum ratio of existing to queued pins. Above this ratio, asking the node about each queued pin is cheaper than
/// listing all its pins.
const MAX_PINNED_PER_WAITING: u64 = 10;
/// Maximum number of pins in a list.
const MAX_LISTED: usize = 200_000;
/// Number of known pins that are looked up in a new list, to test whether the list is complete.
const SAMPLE_SIZE: usize = 16;

/// A complete list of the node's pins.
struct CachedList {
    listing: Listing,
    began: Instant,
    /// Value of `Health::reconnects` when the list was requested. If the counter has changed since, the list may come
    /// from another node.
    reconnects: u64,
}

impl CachedList {
    /// Whether this list proves that the CID is not pinned in any mode.
    fn proves_absence(&self, cid: &CidBytes, reconnects: u64) -> bool {
        self.reconnects == reconnects && self.began.elapsed() < MAX_AGE && self.listing.lacks(cid)
    }
}

pub struct PinListCache {
    store: Store,
    node: Arc<dyn IpfsNode>,
    health: Health,
    latest: Mutex<Option<Arc<CachedList>>>,
    requested: Notify,
}

impl PinListCache {
    pub fn new(store: Store, node: Arc<dyn IpfsNode>, health: Health) -> PinListCache {
        PinListCache { store, node, health, latest: Mutex::default(), requested: Notify::new() }
    }

    /// Requests a list if enough pins are queued to make it worthwhile.
    pub fn request_if_useful(&self) {
        let counts = self.store.counts();
        let waiting = counts.of(TrackerStatus::PinQueued);
        let pinned = counts.of(TrackerStatus::Pinned);
        let is_worth_it = waiting >= MIN_WAITING && pinned <= MAX_PINNED_PER_WAITING * waiting;
        if is_worth_it && !self.node.capabilities().answers_at_once {
            self.requested.notify_one();
        }
    }

    /// Whether a current list proves that the CID is not pinned in any mode.
    pub fn is_not_pinned(&self, cid: &CidBytes, reconnects: u64) -> bool {
        let list = self.latest.lock().clone();
        list.is_some_and(|list| list.proves_absence(cid, reconnects))
    }

    /// Reads a new list whenever one is requested and the current one is about to expire.
    pub async fn refresh(&self) {
        loop {
            self.requested.notified().await;
            self.health.wait_until_up().await;
            let pause = match self.read_list().await {
                Ok(Some(list)) => {
                    let took = list.began.elapsed();
                    *self.latest.lock() = Some(Arc::new(list));
                    MAX_AGE.saturating_sub(REFRESH_MARGIN + 2 * took).max(took)
                }
                Ok(None) => INCOMPLETE_DELAY,
                Err(error) => {
                    tracing::debug!(%error, "failed to list the node's pins; looking up each CID instead");
                    FAILURE_DELAY
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Reads the node's list of pins. Returns `None` if the list is incomplete.
    async fn read_list(&self) -> Result<Option<CachedList>> {
        let began = Instant::now();
        let since_ms = now_ms();
        let reconnects = *self.health.reconnects().borrow();
        let pinned_before = self.store.counts().of(TrackerStatus::Pinned);
        let sample = self.store.page(CidBytes::EMPTY, TrackerStatus::Pinned.bit(), SAMPLE_SIZE).await?;
        let listing = listing::read(self.node.as_ref(), MAX_LISTED).await?;
        let pinned_after = self.store.counts().of(TrackerStatus::Pinned);
        let known = KnownPins { pinned: pinned_before.min(pinned_after), recent_ms: since_ms..=now_ms() };
        let is_usable = is_complete(&listing, &sample, known);
        Ok(is_usable.then_some(CachedList { listing, began, reconnects }))
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::model::pin::PinMode;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_fresh_list_of_the_same_node_proves_that_a_cid_is_not_pinned() {
        let mut listing = Listing::default();
        listing.add(&b"a".to_vec().into(), PinMode::Recursive);
        listing.add(&b"b".to_vec().into(), PinMode::Direct);
        listing.sort();
        let list = CachedList { listing, began: Instant::now(), reconnects: 1 };
        assert!(list.proves_absence(&b"c".to_vec().into(), 1));
        assert!(!list.proves_absence(&b"a".to_vec().into(), 1) && !list.proves_absence(&b"b".to_vec().into(), 1));
        assert!(!list.proves_absence(&b"c".to_vec().into(), 2), "the node has reconnected since");
        tokio::time::advance(MAX_AGE).await;
        assert!(!list.proves_absence(&b"c".to_vec().into(), 1), "the list is too old");
    }
}
