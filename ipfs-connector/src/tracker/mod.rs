//! The tracker makes this peer's IPFS node pin the CIDs that are allocated to this peer, and unpin all others that this
//! peer has pinned. `follow` writes the desired state to the table in `store`. `scheduler` decides when these
//! operations start, and the task in `queue` carries them out.

pub mod adoption;
mod attempt;
pub mod causes;
pub mod check;
pub mod currency;
pub mod displacing;
pub mod follow;
pub mod gc_mode;
mod hashed;
pub mod holdings;
pub mod identity;
mod incomplete;
mod info;
mod listing;
mod look_up;
pub mod lost_disks;
mod meter;
pub mod new_sources;
pub mod node_failures;
pub mod owned;
mod pin_list_cache;
pub mod pinned_holds;
pub mod plan;
pub mod probe;
pub mod provenance;
pub mod queue;
mod repair;
mod repair_attempts;
pub mod rescued;
mod running;
pub mod scheduler;
mod sizes;
pub mod store;
pub mod survey;
mod unfinished;
pub mod unlisted;
pub mod verifier;
mod wanted;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::status::{Filter, TrackerStatus};
use pinfold_proto::connector::UnfinishedPin;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::PinInfo;
use verifier::Verifier;

use self::info::Context;
use self::queue::{Queue, update_rows};
use crate::error::Result;
use crate::health::Health;
use crate::node::{IpfsNode, PinState};
use crate::tracker::plan::item::{Assignment, HoldReason, Item};
use crate::tracker::plan::operation::{self, Outcome};
use crate::tracker::store::{RowUpdate, Store};

/// Maximum time for which a status looks for root blocks in the node.
const ROOTS_DEADLINE: std::time::Duration = std::time::Duration::from_secs(1);
const REMOTE: i32 = pinfold_proto::types::TrackerStatus::Remote as i32;
/// Maximum time that a status request waits until the table has reached the requested log index.
const FOLLOW_DEADLINE: Duration = Duration::from_secs(5);
/// Timeout of a call to the node while a client waits for the result.
const ASK_DEADLINE: Duration = Duration::from_secs(5);
/// Timeout for checking the state of the node before a CID is pinned or unpinned.
const LOOK_UP_DEADLINE: Duration = Duration::from_secs(30);
/// The reasons for which an unpin operation waits for an operator's approval.
pub const NEEDS_APPROVAL: [HoldReason; 2] = [HoldReason::Guarded, HoldReason::Adopted];
/// Number of rows per page of a list.
pub const PAGE: usize = 512;

/// Answers requests about this peer's pins. All clones share their state.
#[derive(Clone)]
pub struct Tracker {
    pub store: Store,
    pub queue: Queue,
    pub verifier: Verifier,
    pub health: Health,
    pub node: Arc<dyn IpfsNode>,
    pub own: Arc<[u8]>,
    /// The connection to this peer's consensus-svc.
    pub consensus: tonic::transport::Channel,
}

/// One page of a list of pins.
#[derive(Debug, Default)]
pub struct Page {
    pub infos: Vec<PinInfo>,
    /// CID after which the next page starts; `None` if this is the last page.
    pub next: Option<CidBytes>,
}

impl Tracker {
    /// Waits until the table reflects the log up to `index`, but at most `FOLLOW_DEADLINE`.
    pub async fn wait_for_index(&self, index: u64) {
        let mut position = self.store.position();
        let waited = position.wait_for(|position| *position >= index);
        // After a timeout, or during a shutdown, the caller gets the current state.
        let _ = tokio::time::timeout(FOLLOW_DEADLINE, waited).await;
    }

    /// Returns the pins that this peer must have, but has not completed. Returns `None` if there are too many.
    pub async fn unfinished(&self) -> Result<Option<Vec<UnfinishedPin>>> {
        unfinished::list(&self.store, self.queue.running()).await
    }

    /// Returns the status of each CID, in the order of `cids`.
    pub async fn status(&self, cids: &[CidBytes]) -> Result<Vec<PinInfo>> {
        let items = self.store.get(cids).await?;
        let context = self.context();
        let running = self.queue.running().get(cids.iter());
        let describe = |(cid, running)| match items.get(cid) {
            Some(item) => info::pin_info(item, running, &context),
            None => info::unpinned(cid, &context),
        };
        let mut infos: Vec<PinInfo> = cids.iter().zip(running).map(describe).collect();

        // The table does not know what an incomplete copy has.
        let look_for_roots = async {
            for info in infos.iter_mut().filter(|info| info.has_root == Some(false) && info.status != REMOTE) {
                let Ok(cid) = pinfold_common::ids::cid_from_bytes(&info.cid) else { continue };
                let found = self.node.get_run(&[cid], ipfs_node::Reader::Member).await;
                info.has_root = Some(found.is_ok_and(|blocks| matches!(blocks[..], [Some(_)])));
            }
        };
        let _ = tokio::time::timeout(ROOTS_DEADLINE, look_for_roots).await;
        Ok(infos)
    }

    /// Returns the statuses of the pins that follow the CID `after`, ordered by CID. Even an empty page may be followed
    /// by others.
    pub async fn page(&self, after: &CidBytes, filter: Filter) -> Result<Page> {
        let in_flight = TrackerStatus::Pinning.bit() | TrackerStatus::Unpinning.bit();
        if filter.0 != 0 && filter.0 & !in_flight == 0 {
            return self.page_of_running(after, filter).await;
        }
        let items = self.store.page(after, info::stored_statuses(filter, &self.context()), PAGE).await?;
        let next = if items.len() == PAGE { items.last().map(|item| item.cid.clone()) } else { None };
        Ok(Page { infos: self.infos(&items, filter), next })
    }

    /// Like [`Tracker::page`], but for filters that match only running operations. Reads only the rows of these
    /// operations, because there are few.
    async fn page_of_running(&self, after: &CidBytes, filter: Filter) -> Result<Page> {
        let mut cids = self.queue.running().cids();
        cids.retain(|cid| cid > after);
        let items = self.store.get(&cids).await?;
        let items: Vec<Item> = cids.iter().filter_map(|cid| items.get(cid).cloned()).collect();
        Ok(Page { infos: self.infos(&items, filter), next: None })
    }

    fn infos(&self, items: &[Item], filter: Filter) -> Vec<PinInfo> {
        let context = self.context();
        let running = self.queue.running().get(items.iter().map(|item| &item.cid));
        items
            .iter()
            .zip(running)
            .filter(|(item, running)| filter.matches(context.shown(info::status(item, running.as_ref()))))
            .map(|(item, running)| info::pin_info(item, running, &context))
            .collect()
    }

    fn context(&self) -> Context {
        Context::new(self.own.clone(), &self.health.current())
    }

    /// Retries a failed operation, or restores a pin that the node has lost. Returns the new status, and whether
    /// anything was queued.
    pub async fn recover(&self, cid: &CidBytes) -> Result<(PinInfo, bool)> {
        let item = self.store.get(std::slice::from_ref(cid)).await?.remove(cid);
        let again = match &item {
            Some(item) if !self.queue.running().contains(cid) => {
                let rules = self.store.rules();
                match operation::recover(item, &rules) {
                    Some(again) => Some(RowUpdate::new(item, again)),
                    None if self.is_lost(item).await => {
                        Some(RowUpdate::new(item, operation::apply_outcome(item, Outcome::Lost, &rules, 0.0)))
                    }
                    None => None,
                }
            }
            Some(_) | None => None,
        };
        let requeued = match again {
            Some(update) => update_rows(&self.store, &self.queue, vec![update]).await? == [true],
            None => false,
        };
        let mut infos = self.status(std::slice::from_ref(cid)).await?;
        Ok((infos.swap_remove(0), requeued))
    }

    /// Whether the node has lost a pin that the table shows as pinned. Returns false if the node does not answer.
    async fn is_lost(&self, item: &Item) -> bool {
        self.node_state(item).await.is_some_and(|state| !state.covers(item.mode))
    }

    /// Asks the node about a pin that the table shows as pinned. Returns `None` for any other pin, and if the node does
    /// not answer.
    async fn node_state(&self, item: &Item) -> Option<PinState> {
        if !item.is_complete() || !self.health.is_up() {
            return None;
        }
        let cid = cid_from_bytes(&item.cid).ok()?;
        tokio::time::timeout(ASK_DEADLINE, self.node.pin_state(&cid)).await.ok()?.ok()
    }

    /// Retries the failed operations on one page of the list, and returns the pins that were queued again.
    pub async fn recover_page(&self, after: &CidBytes) -> Result<Page> {
        let items = self.store.in_error(after, PAGE).await?;
        let next = if items.len() == PAGE { items.last().map(|item| item.cid.clone()) } else { None };
        let rules = self.store.rules();
        let again: Vec<(RowUpdate, CidBytes)> = items
            .iter()
            .filter(|item| !self.queue.running().contains(&item.cid))
            .filter_map(|item| {
                operation::recover(item, &rules).map(|again| (RowUpdate::new(item, again), item.cid.clone()))
            })
            .collect();
        let (updates, cids): (Vec<RowUpdate>, Vec<CidBytes>) = again.into_iter().unzip();
        let done = update_rows(&self.store, &self.queue, updates).await?;
        let queued: Vec<CidBytes> = cids.into_iter().zip(done).filter_map(|(cid, done)| done.then_some(cid)).collect();
        Ok(Page { infos: self.status(&queued).await?, next })
    }

    /// Returns one page of the unpin operations that are on hold for the given reason, starting after the CID `after`.
    pub async fn held(&self, reason: HoldReason, after: &CidBytes) -> Result<Vec<Item>> {
        self.store.held(reason, after, PAGE).await
    }

    /// Returns the number of unpin operations that wait for an operator's approval.
    pub async fn count_held(&self) -> Result<u64> {
        let mut count = 0;
        for reason in NEEDS_APPROVAL {
            count += self.store.count_held(reason).await?;
        }
        Ok(count)
    }

    /// Returns a pin of this peer that may have lost a request, and that is direct or expires. A copy on another peer would then
    /// lack blocks, or end without an approval. Direct pins come first.
    pub async fn find_weakened(&self) -> Result<Option<CidBytes>> {
        const PAGE: usize = 256;

        let mut expiring = None;
        let mut after = CidBytes::default();
        loop {
            let page = self.store.adopted(&after, PAGE).await?;
            let Some(last) = page.last() else { return Ok(expiring) };
            after.clone_from(&last.cid);
            for item in page.into_iter().filter(|item| item.assignment == Assignment::Local) {
                let cid = cid_from_bytes(&item.cid)?;
                if item.has_direct_pin() && self.node.pin_state(&cid).await?.is(PinMode::Recursive) {
                    return Ok(Some(item.cid));
                }
                expiring = expiring.or_else(|| item.expires().then_some(item.cid));
            }
        }
    }

    /// Approves the unpin operations of these CIDs, or all that wait for approval if `cids` is empty. Returns their
    /// number.
    pub async fn approve(&self, cids: &[CidBytes]) -> Result<u64> {
        let mut approved = 0;
        if cids.is_empty() {
            for reason in NEEDS_APPROVAL {
                let mut after = CidBytes::default();
                loop {
                    let items = self.held(reason, &after).await?;
                    let Some(last) = items.last() else { break };
                    after.clone_from(&last.cid);
                    approved += self.approve_items(items).await?;
                }
            }
        } else {
            approved = self.approve_items(self.store.get(cids).await?.into_values().collect()).await?;
        }
        Ok(approved)
    }

    async fn approve_items(&self, items: Vec<Item>) -> Result<u64> {
        let rules = self.store.rules();
        let updates: Vec<RowUpdate> = items
            .iter()
            .filter_map(|item| operation::approve(item, &rules).map(|approved| RowUpdate::new(item, approved)))
            .collect();
        let done = update_rows(&self.store, &self.queue, updates).await?;
        Ok(done.into_iter().filter(|done| *done).count() as u64)
    }
}
