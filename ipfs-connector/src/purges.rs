//! Deletes the content of purged pins from the embedded node. Each purge happens once, because its blocks may belong to
//! other content later. A peer that was down catches up after its start.

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::time::Duration;

use ipfs_node::{EmbeddedNode, Goal, Remainder};
use pinfold_common::Cid;
use pinfold_common::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::files::{PRIVATE, write_atomically};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::names::payer;
use pinfold_common::pin::PinMode;
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::consensus::{Cursor, RemovalsCall, RemovalsReply};
use pinfold_proto::types::Removal;
use tokio::time::sleep;

use crate::collection::{Collector, keeps, log_name};
use crate::error::Result;
use crate::node::PinState;
use crate::reclaim::collect;
use crate::tracker::plan::item::{HoldReason, Item, Operation};

/// Interval at which the connector looks for purged pins, if the pinset has changed.
const INTERVAL: Duration = Duration::from_secs(1);
/// With so many postponed purges, further ones wait.
const MAX_POSTPONED: usize = 10_000;
const READ_DEADLINE: Duration = Duration::from_secs(20);
/// Contains the [`Progress`].
pub const FILE: &str = "purges";

#[derive(Clone, Debug, PartialEq, Eq)]
struct Progress {
    /// The log to which `done` belongs.
    log: String,
    /// The purges up to this log index are done or postponed.
    done: u64,
    /// The roots whose unpin is held up, or that a new upload may need.
    postponed: HashSet<Cid>,
}

impl Progress {
    fn at(cursor: &Cursor) -> Progress {
        Progress { log: log_name(cursor), done: cursor.index, postponed: HashSet::new() }
    }

    fn parse(text: &str) -> Option<Progress> {
        let mut lines = text.lines();
        let log = lines.next()?.to_owned();
        let done = lines.next()?.parse().ok()?;
        let postponed = lines.map(|line| line.parse().ok()).collect::<Option<_>>()?;
        Some(Progress { log, done, postponed })
    }

    fn text(&self) -> String {
        let postponed: String = self.postponed.iter().map(|cid| format!("{cid}\n")).collect();
        format!("{}\n{}\n{postponed}", self.log, self.done)
    }
}

/// The roots to delete, by the user who has purged them. `None` stands for a purge that applies to all users.
#[derive(Clone, Default)]
struct Roots(BTreeMap<Option<String>, Vec<Cid>>);

impl Roots {
    fn add(&mut self, root: Cid, purge: &Removal) {
        let user = purge.spares_others.then(|| payer(&purge.owner).to_owned());
        self.0.entry(user).or_default().push(root);
    }
}

fn cid_of(removal: &Removal) -> Vec<u8> {
    removal.pin.as_ref().map(|pin| pin.cid.clone()).unwrap_or_default()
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
        let store = &self.collector.tracker.store;
        let mut position = store.position();
        let mut progress = self.load().await;
        loop {
            sleep(INTERVAL).await;
            position.mark_unchanged();
            let Some(cursor) = store.cursor() else { continue };
            if log_name(&cursor) != progress.log {
                progress = Progress { done: 0, ..Progress::at(&cursor) };
                self.save(&progress);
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

    /// Without a record, earlier purges count as done. If they are not, their content goes like other garbage.
    async fn load(&self) -> Progress {
        if let Some(saved) = std::fs::read_to_string(&self.file).ok().as_deref().and_then(Progress::parse) {
            return saved;
        }
        let store = &self.collector.tracker.store;
        let mut position = store.position();
        loop {
            if let Some(cursor) = self.start.clone().or_else(|| store.cursor()) {
                let progress = Progress::at(&cursor);
                self.save(&progress);
                return progress;
            }
            let _ = tokio::time::timeout(INTERVAL, position.changed()).await;
        }
    }

    /// A full disk must not hold up the purges that free it.
    fn save(&self, progress: &Progress) {
        if let Err(error) = write_atomically(&self.file, progress.text().as_bytes(), PRIVATE) {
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
            let rows = self.collector.tracker.store.get(&cids).await?;
            if rows.values().any(is_about_to_run) {
                return Ok(false);
            }

            let mut roots = Roots::default();
            for (bytes, purge) in cids.iter().zip(&purged) {
                let cid = cid_from_bytes(bytes)?;
                if rows.get(bytes).is_some_and(awaits_unpin) {
                    progress.postponed.insert(cid);
                } else if self.node.pin_state(&cid).await? == PinState::NotPinned {
                    roots.add(cid, purge);
                }
            }

            let leased = self.leased_roots();
            let left = self.delete(roots, index).await?;
            // A root that was deleted is done. If it is back by now, it belongs to a new upload.
            for root in left.into_iter().filter(|root| leased.contains(&root.to_bytes())) {
                // The collection may have ended the lease.
                if self.node.remainder(&root, PinMode::Direct).await? != Remainder::Incomplete {
                    progress.postponed.insert(root);
                }
            }
            progress.done = last_index;
            self.save(progress);
        }
        Ok(false)
    }

    /// Purges the roots that have lost their pins and leases, and forgets those that have been pinned again.
    async fn purge_postponed(&self, index: u64, progress: &mut Progress) -> Result<()> {
        if progress.postponed.is_empty() {
            return Ok(());
        }
        let cids: Vec<Vec<u8>> = progress.postponed.iter().map(Cid::to_bytes).collect();
        let rows = self.collector.tracker.store.get(&cids).await?;
        let leased = self.leased_roots();
        let mut waiting = HashSet::new();
        let mut roots = Roots::default();
        for root in progress.postponed.iter().copied() {
            if rows.get(&root.to_bytes()).is_some_and(awaits_unpin) {
                waiting.insert(root);
            } else if self.node.pin_state(&root).await? != PinState::NotPinned {
                continue;
            } else if leased.contains(&root.to_bytes()) {
                waiting.insert(root);
            } else if let Some(purge) = self.last_purge(&root, index).await? {
                roots.add(root, &purge);
            }
        }

        self.delete(roots, index).await?;
        if waiting != progress.postponed {
            progress.postponed = waiting;
            self.save(progress);
        }
        Ok(())
    }

    /// Returns the roots whose own block this call has not deleted.
    async fn delete(&self, roots: Roots, index: u64) -> Result<Vec<Cid>> {
        let mut left: Vec<Cid> = roots.0.values().flatten().copied().collect();
        let mut left_hashes: HashSet<_> = left.iter().map(|root| *root.hash()).collect();
        for (user, roots) in roots.0 {
            let spared = match user {
                Some(user) => self.restorable_by_others(&user, &roots, index).await?,
                None => Vec::new(),
            };
            let collector = self.collector.clone();
            let keeps = keeps(move || {
                let collector = collector.clone();
                async move { collector.keep().await }
            });
            let on_removed = |block: Cid| {
                left_hashes.remove(block.hash());
            };
            collect(&self.node, keeps, Goal::Purge { roots, spared }, on_removed).await?;
        }
        left.retain(|root| left_hashes.contains(root.hash()));
        Ok(left)
    }

    /// Returns the removed pins of other users that share blocks with these roots.
    async fn restorable_by_others(&self, user: &str, roots: &[Cid], index: u64) -> Result<Vec<Cid>> {
        let neighbours = self.node.sharing_garbage(roots).await?;
        let mut spared = Vec::new();
        let mut before = 0;
        while !neighbours.is_empty() {
            let page = self.removals(Selection::Before(before), index).await?;
            let of_others = page.removals.iter().filter(|removal| !removal.purged && payer(&removal.owner) != user);
            let cids = of_others.filter_map(|removal| cid_from_bytes(&cid_of(removal)).ok());
            spared.extend(cids.filter(|cid| neighbours.may_include(cid)));
            before = page.next;
            if before == 0 {
                break;
            }
        }
        Ok(spared)
    }

    /// A root may have been pinned and removed again without this node noticing. That removal can be undone.
    async fn last_purge(&self, root: &Cid, index: u64) -> Result<Option<Removal>> {
        let removals = self.removals(Selection::Cid(root.to_bytes()), index).await?.removals;
        let is_unwanted = removals.iter().all(|removal| removal.purged);
        Ok(removals.into_iter().next().filter(|_| is_unwanted))
    }

    async fn removals(&self, selection: Selection, min_index: u64) -> Result<RemovalsReply> {
        let request = RemovalsCall { selection: Some(selection), min_index, ..RemovalsCall::default() };
        let mut pinset = self.collector.pinset().max_decoding_message_size(MAX_MESSAGE_BYTES);
        Ok(call("list the removed pins", READ_DEADLINE, pinset.removals(request)).await?)
    }

    fn leased_roots(&self) -> HashSet<Vec<u8>> {
        self.collector.leases.select(|_| true).iter().flat_map(|lease| lease.roots.iter().cloned()).collect()
    }
}

/// An operation that fails or needs approval does not hold up the purges of other pins.
fn is_about_to_run(row: &Item) -> bool {
    row.pending.is_some() && row.attempts == 0 && matches!(row.hold, None | Some(HoldReason::Comparing))
}

fn awaits_unpin(row: &Item) -> bool {
    row.pending == Some(Operation::Unpin)
}
