//! Compares the tracker's table with the IPFS node's list of pins, and queues lost pins again. The comparison runs at
//! the start, every `cluster.pin_recover_interval`, and after each outage of the node. After a migration from IPFS
//! Cluster, or if the folder `tracker/` was lost, the comparison also finds out which pins exist already.
//!
//! An incomplete list does no harm, because the node must confirm the loss of each pin. This module never unpins
//! anything.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::ids::CidBytes;
use tokio::sync::{Notify, watch};

use super::queue::Queue;
use super::{adoption, listing, provenance, update_rows};
use crate::error::Result;
use crate::health::Health;
use crate::node::IpfsNode;
use crate::tracker::plan::item::{Item, Ownership};
use crate::tracker::plan::operation::{self, Outcome};
use crate::tracker::plan::reconcile::{Finding, compare_with_list};
use crate::tracker::store::{RowUpdate, Store, now_ms};

/// Number of rows per step of the comparison.
const PAGE: usize = 1000;
/// Pause between steps, to limit the load.
const PAGE_PAUSE: Duration = Duration::from_millis(5);
/// Maximum number of pins in a list. Their hashes use 512 MiB of memory.
const MAX_LISTED: usize = 64 * 1024 * 1024;
/// Timeout for asking the node about one pin.
const ASK_DEADLINE: Duration = Duration::from_secs(30);
const PARALLEL_CALLS: usize = 16;
/// Delay before the next attempt after the node's pins could not be listed.
const RETRY_DELAY: Duration = Duration::from_secs(30);

pub struct Check {
    pub store: Store,
    pub queue: Queue,
    pub node: Arc<dyn IpfsNode>,
    pub health: Health,
    pub interval: Duration,
    pub caught_up: watch::Receiver<bool>,
    /// Tells the follower that the node has pins which the table lacks.
    pub unknown_pins: Arc<Notify>,
}

/// The result of one comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    pub listed: usize,
    pub lost: usize,
    pub adopted: usize,
}

impl Check {
    pub async fn run(self, shutdown: Shutdown) {
        let mut reconnects = self.health.reconnects();
        let mut is_failing = false;
        let mut is_regular = false;
        let work = async {
            loop {
                // The wait never fails, because the sender lives as long as the connector.
                let _ = self.caught_up.clone().wait_for(|caught_up| *caught_up).await;
                self.health.wait_until_up().await;
                reconnects.mark_unchanged();
                let pause = match self.compare().await {
                    Ok(found) => {
                        is_failing = false;
                        self.report(found, is_regular);
                        self.interval
                    }
                    Err(error) => {
                        if !std::mem::replace(&mut is_failing, true) {
                            tracing::warn!(%error, "failed to list the IPFS node's pins; retrying");
                        }
                        RETRY_DELAY.min(self.interval)
                    }
                };
                // If the node comes back after a failure, run the next comparison at once.
                is_regular = tokio::time::timeout(pause, reconnects.changed()).await.is_err();
            }
        };
        shutdown.race(work).await;
    }

    /// Warns operators about lost pins, because the node's disk may have a problem. Only a regular comparison removes
    /// an earlier warning. Otherwise, the comparison that runs right after a problem would remove the warning before
    /// anybody has seen it.
    fn report(&self, found: Findings, is_regular: bool) {
        if found.lost > 0 {
            tracing::warn!(found.listed, found.lost, found.adopted, "the IPFS node lost pins; pinning them again");
            let lost = found.lost;
            let listed = found.listed;
            self.health.set_notice(format!(
                "the IPFS node lost {lost} pins and still has {listed}; pinning the lost ones again \
                 (was its repository emptied or restored?)"
            ));
        } else {
            if found.adopted > 0 {
                tracing::info!(found.listed, found.adopted, "the IPFS node already had pins of the cluster");
            }
            if is_regular {
                self.health.set_notice(String::new());
            }
        }
    }

    /// Compares the whole table with the node's list of pins.
    pub async fn compare(&self) -> Result<Findings> {
        let since_ms = now_ms();
        // A held pin may be pinned again during the comparison, so count those first.
        let may_forget_change = provenance::has_changed(self.node.as_ref()).await
            && self.is_caught_up()
            && provenance::is_nothing_held(&self.store).await?;
        let listing = listing::read(self.node.as_ref(), MAX_LISTED).await?;
        let rebuilt_index = self.store.rebuilt_index();
        let mut found = Findings { listed: listing.len(), ..Findings::default() };
        let statuses = TrackerStatus::Pinned.bit()
            | TrackerStatus::PinQueued.bit()
            | TrackerStatus::PinError.bit()
            | TrackerStatus::UnexpectedlyUnpinned.bit();
        let mut after = CidBytes::default();
        let mut known = 0;
        let mut has_unknown_owner = false;
        loop {
            let items = self.store.page(&after, statuses, PAGE).await?;
            let Some(last) = items.last() else { break };
            after = last.cid.clone();
            let recent_ms = since_ms..=now_ms();
            let mut updates = Vec::new();
            let mut missing = Vec::new();
            for item in items {
                let is_listed = listing.covers(&item.cid, item.mode);
                known += usize::from(is_listed);
                has_unknown_owner |= item.ownership == Ownership::Adopted;
                match compare_with_list(&item, is_listed, &recent_ms, rebuilt_index) {
                    Finding::Consistent => {}
                    Finding::Missing => missing.push(item),
                    // The queue hashes the copies on an adopted disk.
                    Finding::AlreadyPinned(_)
                        if item.ownership == Ownership::Inherited && self.node.embedded().is_some() => {}
                    Finding::AlreadyPinned(owner) => {
                        found.adopted += 1;
                        updates.push(self.update(&item, Outcome::AlreadyPinned(owner)));
                    }
                }
            }
            for item in self.lost(missing).await {
                found.lost += 1;
                updates.push(self.update(&item, Outcome::Lost));
            }
            if !updates.is_empty() {
                update_rows(&self.store, &self.queue, updates).await?;
            }
            tokio::time::sleep(PAGE_PAUSE).await;
        }

        if known < found.listed && adoption::is_needed(&self.store, self.node.as_ref()).await? {
            self.unknown_pins.notify_one();
        } else if may_forget_change && !has_unknown_owner && self.is_caught_up() {
            // The store may be unable to write. The next comparison tries again.
            let _ = provenance::forget_change(self.node.as_ref()).await;
        }
        Ok(found)
    }

    fn is_caught_up(&self) -> bool {
        *self.caught_up.borrow()
    }

    fn update(&self, item: &Item, outcome: Outcome) -> RowUpdate {
        RowUpdate::new(item, operation::apply_outcome(item, outcome, &self.store.rules(), rand::random()))
    }

    /// Asks the node about each missing pin, and returns the pins that are really lost.
    async fn lost(&self, missing: Vec<Item>) -> Vec<Item> {
        let asked = futures::stream::iter(missing).map(|item| async move {
            let is_lost = self.is_lost(&item).await;
            is_lost.then_some(item)
        });
        asked.buffered(PARALLEL_CALLS).filter_map(std::future::ready).collect().await
    }

    /// Asks the node whether it has lost the pin. Returns false if the node does not answer.
    async fn is_lost(&self, item: &Item) -> bool {
        let Ok(cid) = cid_from_bytes(&item.cid) else { return false };
        match tokio::time::timeout(ASK_DEADLINE, self.node.pin_state(&cid)).await {
            Ok(Ok(state)) => !state.covers(item.mode),
            Ok(Err(_)) | Err(_) => false,
        }
    }
}
