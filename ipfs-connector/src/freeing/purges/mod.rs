//! Deletes the content of purged pins from the embedded node. Each purge happens once, because its blocks may belong to
//! other content later. A peer that was down catches up after its start.

mod progress;
mod sparing;

use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;

use ipfs_blockstore::store::{Cutoff, Rescued};
use ipfs_node::{EmbeddedNode, Goal, Release};
use pinfold_common::Cid;
use pinfold_common::idle::doze;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::names::payer;
use pinfold_common::model::pin::PinMode;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::consensus::{Cursor, RemovalsCall, RemovalsReply};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Removal;

use self::progress::Progress;
use self::sparing::{Purge, Spared, User, groups};
use super::reclaim::collect;
use super::{Collector, keeps};
use crate::error::Result;
use crate::hold_table::parse_cids;
use crate::holds::PurgedTrace;
use crate::node::PinState;
use crate::tracker::currency::log_name;
use crate::tracker::plan::item::{HoldReason, Item, Operation};
use crate::tracker::provenance;

/// Interval at which the connector looks for purged pins, if the pinset has changed.
const INTERVAL: Duration = Duration::from_secs(1);
/// With so many postponed purges, further ones wait.
const MAX_POSTPONED: usize = 10_000;
const TRACES_AT_ONCE: usize = 16;
const READ_DEADLINE: Duration = Duration::from_secs(20);
/// Contains the [`Progress`].
pub const FILE: &str = "purges";

fn cid_of(removal: &Removal) -> Vec<u8> {
    removal.pin.as_ref().map(|pin| pin.cid.clone()).unwrap_or_default()
}

fn roots_of(purges: &[Purge]) -> Vec<Cid> {
    purges.iter().map(|purge| purge.root).collect()
}

pub struct Purger {
    pub node: EmbeddedNode,
    pub collector: Collector,
    pub file: PathBuf,
    /// The position of the tracker when the connector started.
    pub start: Option<Cursor>,
}

impl Purger {
    pub async fn run(&self) {
        tokio::join!(self.follow_log(), self.delete_leftovers(), self.follow_traces());
    }

    /// The roots within bursts of edits are not in the log. After a failure, the next review lists them again.
    async fn follow_traces(&self) {
        let mut traces = self.collector.holds.purged_traces.subscribe();
        loop {
            let due = traces.borrow_and_update().clone();
            for traces in due.chunk_by(|one, other| one.index == other.index).flat_map(|all| all.chunks(TRACES_AT_ONCE))
            {
                if let Err(error) = self.purge_traces(traces).await {
                    tracing::debug!(%error, "cannot purge the roots of edits; retrying");
                }
            }
            // This never fails, because the holds own the sender.
            let _ = traces.changed().await;
        }
    }

    /// All traces belong to the same purge.
    async fn purge_traces(&self, traces: &[PurgedTrace]) -> Result<()> {
        let table = &self.collector.holds.table;
        let ids: Vec<u64> = traces.iter().map(|trace| trace.hold).collect();
        let index = traces.first().map_or(0, |trace| trace.index);
        let holds = table.get(&ids).await?;
        let roots: Vec<Cid> = holds.iter().flat_map(|trace| parse_cids(&trace.note)).collect();
        if !self.release_roots(&roots).await? {
            return Ok(());
        }
        let mut purges = Vec::new();
        for trace in holds {
            for root in parse_cids(&trace.note) {
                if self.node.pin_state(&root).await? == PinState::NotPinned {
                    // A trace has only the name. If several users have had it, the removals of them all are spared.
                    let user = User { name: payer(&trace.user).to_owned(), since_seconds: 0 };
                    purges.push(Purge { root, index, user: Some(user) });
                }
            }
        }
        self.delete(purges, index).await?;
        table.end(&ids, Release::Unpinned).await
    }

    /// A peer that was down within a burst still pins one of its roots. Approves that unpin, and returns false until it has run.
    async fn release_roots(&self, roots: &[Cid]) -> Result<bool> {
        let tracker = &self.collector.tracker;
        if !tracker.catch_up().await {
            return Ok(false);
        }
        let rows = tracker.store.get(&CidBytes::from_parsed(roots)).await?;
        let held: Vec<CidBytes> =
            rows.values().filter(|row| row.is_held_removal()).map(|row| row.cid.clone()).collect();
        if !held.is_empty() && self.knows_owners().await {
            tracker.approve(&held).await?;
            return Ok(false);
        }
        Ok(!rows.values().any(|row| awaits_unpin(row) && is_about_to_run(row)))
    }

    /// Purged blocks that a hold has kept go as soon as it ends.
    async fn delete_leftovers(&self) {
        let mut endings = self.collector.holds.table.endings();
        loop {
            doze(INTERVAL).await;
            let work = async {
                if self.node.store().has_garbage(Cutoff::Purged, Rescued::Keep).await? {
                    self.collect(Goal::Purge { roots: Vec::new(), spared: Vec::new() }).await?;
                }
                Result::<()>::Ok(())
            };
            match work.await {
                Ok(()) => drop(endings.changed().await),
                Err(error) => tracing::debug!(%error, "cannot delete purged blocks; retrying"),
            }
        }
    }

    async fn collect(&self, goal: Goal) -> Result<()> {
        let collector = self.collector.clone();
        let keeps = keeps(move || {
            let collector = collector.clone();
            async move { collector.keep().await }
        });
        collect(&self.node, keeps, goal).await
    }

    async fn follow_log(&self) {
        let store = &self.collector.tracker.store;
        let mut position = store.position();
        let mut progress = self.load().await;
        loop {
            doze(INTERVAL).await;
            position.mark_unchanged();
            let Some(cursor) = store.cursor() else { continue };
            if log_name(&cursor) != progress.log {
                progress = Progress { done: 0, ..Progress::at(&cursor) };
                self.save(&progress).await;
            }
            let work = async {
                self.purge_postponed(cursor.index, &mut progress).await?;
                self.purge(cursor.index, &mut progress).await
            };
            match work.await {
                Ok(true) if progress.postponed.is_empty() => {
                    let _ = position.changed().await;
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "cannot purge removed pins; retrying"),
            }
        }
    }

    async fn load(&self) -> Progress {
        let store = &self.collector.tracker.store;
        let mut position = store.position();
        loop {
            if let Some(cursor) = self.start.clone().or_else(|| store.cursor()) {
                let progress = Progress::load(&self.file, &self.node, &cursor).await;
                self.save(&progress).await;
                return progress;
            }
            let _ = tokio::time::timeout(INTERVAL, position.changed()).await;
        }
    }

    /// A full disk must not hold up the purges that free it.
    async fn save(&self, progress: &Progress) {
        if let Err(error) = progress.save(&self.file, &self.node).await {
            tracing::warn!(%error, file = %self.file.display(), "cannot record which purges are done");
        }
    }

    /// Deletes the content of the pins that were purged up to the log index `index`. Returns whether nothing is left
    /// to do.
    async fn purge(&self, index: u64, progress: &mut Progress) -> Result<bool> {
        while progress.postponed.len() < MAX_POSTPONED {
            let mut purged = self.removals(Selection::PurgedAfterIndex(progress.done), index).await?.removals;
            purged.retain(|removal| removal.index <= index);
            let Some(last_index) = purged.last().map(|removal| removal.index) else { return Ok(true) };

            let cids: Vec<Vec<u8>> = purged.iter().map(cid_of).collect();
            let rows = self.collector.tracker.store.get(CidBytes::of_list(&cids)).await?;
            if rows.values().any(is_about_to_run) {
                return Ok(false);
            }

            // The cache does not know which of its blocks belong to these pins.
            self.node.clear_cache().await;
            let mut purges = Vec::new();
            for (bytes, purge) in cids.iter().zip(&purged) {
                let cid = cid_from_bytes(bytes)?;
                if let Some(row) = rows.get(CidBytes::of(bytes)).filter(|row| awaits_unpin(row)) {
                    if purge.index > progress.news_after {
                        self.approve(row, index).await?;
                    }
                    progress.postponed.insert(cid);
                } else if self.node.pin_state(&cid).await? == PinState::NotPinned {
                    purges.push(Purge::new(cid, purge));
                }
            }

            self.delete(purges, index).await?;
            progress.done = last_index;
            self.save(progress).await;
        }
        Ok(false)
    }

    /// A peer that returns holds its unpins, because the pinset may be older than its disk. A new purge needs no such care.
    async fn approve(&self, row: &Item, index: u64) -> Result<()> {
        if !row.is_held_removal() {
            return Ok(());
        }
        let Some(purge) = self.last_purge(&cid_from_bytes(&row.cid)?, index).await? else { return Ok(()) };
        if !purge.spares_others || self.knows_owners().await {
            self.collector.tracker.approve(std::slice::from_ref(&row.cid)).await?;
        }
        Ok(())
    }

    /// The log does not say who owns a pin from another cluster, or from before a restore. Any user can pin and purge its CID.
    async fn knows_owners(&self) -> bool {
        !provenance::has_changed(self.collector.tracker.node.as_ref()).await
    }

    /// Purges the roots that have lost their pins, and forgets those that have been pinned again.
    async fn purge_postponed(&self, index: u64, progress: &mut Progress) -> Result<()> {
        if progress.postponed.is_empty() {
            return Ok(());
        }
        let cids: Vec<Vec<u8>> = progress.postponed.iter().map(Cid::to_bytes).collect();
        let rows = self.collector.tracker.store.get(CidBytes::of_list(&cids)).await?;
        let mut waiting = HashSet::new();
        let mut purges = Vec::new();
        for root in progress.postponed.iter().copied() {
            if rows.get(&root.into()).is_some_and(awaits_unpin) {
                waiting.insert(root);
            } else if self.node.pin_state(&root).await? != PinState::NotPinned {
                continue;
            } else if let Some(purge) = self.last_purge(&root, index).await? {
                purges.push(Purge::new(root, &purge));
            }
        }

        self.delete(purges, index).await?;
        if waiting != progress.postponed {
            progress.postponed = waiting;
            self.save(progress).await;
        }
        Ok(())
    }

    async fn delete(&self, mut purges: Vec<Purge>, index: u64) -> Result<()> {
        purges.sort_by(|one, other| (&one.user, one.index).cmp(&(&other.user, other.index)));
        for of_user in purges.chunk_by(|one, other| one.user == other.user) {
            let spared = self.spared(of_user, index).await?;
            for (group, spared) in groups(of_user, &spared) {
                self.collect(self.goal(group, spared).await?).await?;
            }
        }
        Ok(())
    }

    /// Leaves out the spared pins that share no block with this group of purges.
    async fn goal(&self, group: &[Purge], spared: &[Spared]) -> Result<Goal> {
        let roots = roots_of(group);
        let mut spared: Vec<(Cid, PinMode)> = spared.iter().map(|pin| (pin.cid, pin.mode)).collect();
        if !spared.is_empty() {
            let neighbours = self.node.sharing_garbage(&roots).await?;
            spared.retain(|(cid, _)| neighbours.may_include(cid));
        }
        Ok(Goal::Purge { roots, spared })
    }

    /// Returns the removed pins that share blocks with the purges of one user, and that the oldest of them spares. The
    /// purges must be sorted by their index, and so is the result.
    async fn spared(&self, purges: &[Purge], index: u64) -> Result<Vec<Spared>> {
        let Some(oldest) = purges.first() else { return Ok(Vec::new()) };
        let neighbours = self.node.sharing_garbage(&roots_of(purges)).await?;
        let mut spared = Vec::new();
        let mut before = 0;
        while !neighbours.is_empty() {
            let page = self.removals(Selection::Before(before), index).await?;
            for removal in &page.removals {
                let cid = cid_from_bytes(&cid_of(removal)).ok().filter(|cid| neighbours.may_include(cid));
                spared.extend(cid.and_then(|cid| oldest.spare(cid, removal)));
            }
            // A purge for all users spares no earlier removal, and the newest removals come first.
            let has_reached_purge = page.removals.last().is_some_and(|removal| removal.index <= oldest.index);
            if page.next == 0 || (oldest.user.is_none() && has_reached_purge) {
                break;
            }
            before = page.next;
        }
        spared.sort_by_key(|pin| pin.before_index);
        Ok(spared)
    }

    /// A root may have been pinned and removed again without this node noticing. That removal can be undone.
    async fn last_purge(&self, root: &Cid, index: u64) -> Result<Option<Removal>> {
        let removals = self.removals(Selection::Cid(root.to_bytes()), index).await?.removals;
        let is_unwanted = removals.iter().all(|removal| removal.purged);
        Ok(removals.into_iter().next().filter(|_| is_unwanted))
    }

    async fn removals(&self, selection: Selection, min_index: u64) -> Result<RemovalsReply> {
        // `without_purged` affects only `Selection::Before`.
        let request =
            RemovalsCall { selection: Some(selection), min_index, without_purged: true, ..RemovalsCall::default() };
        let mut pinset = self.collector.pinset().max_decoding_message_size(MAX_MESSAGE_BYTES);
        Ok(call("list the removed pins", READ_DEADLINE, pinset.removals(request)).await?)
    }
}

/// An operation that fails or needs approval does not hold up the purges of other pins.
fn is_about_to_run(row: &Item) -> bool {
    row.pending.is_some() && row.attempts == 0 && matches!(row.hold, None | Some(HoldReason::Comparing))
}

fn awaits_unpin(row: &Item) -> bool {
    row.pending == Some(Operation::Unpin)
}
