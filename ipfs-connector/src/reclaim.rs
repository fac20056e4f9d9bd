//! Decides when the embedded node removes garbage without being asked: when it is old or in the way, and when a user has
//! purged a pin.

use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;

use futures::TryStreamExt as _;
use ipfs_node::{EmbeddedNode, Goal};
use pinfold_common::channel::call;
use pinfold_common::files::{PRIVATE, write_atomically};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Error};
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::consensus::{RemovalsCall, ReplicationCall};
use tokio::time::{Instant, sleep};

use crate::collection::Collector;
use crate::error::Result;
use crate::node::{GcEvent, PinState};
use crate::tracker::plan::item::{HoldReason, Item, Operation};

/// Interval at which the connector looks for purged pins, if the pinset has changed.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);
/// Limits of the interval at which it looks for old garbage.
const MIN_INTERVAL: Duration = Duration::from_millis(250);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum pause between two collections for lack of space.
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// With so many postponed purges, further ones wait.
const MAX_POSTPONED: usize = 10_000;
const READ_DEADLINE: Duration = Duration::from_secs(20);
/// Contains the identity of the pinset, and the Unix time at which it replaced another one.
pub const LINEAGE_FILE: &str = "lineage";

pub struct Reclaimer {
    pub node: EmbeddedNode,
    pub collector: Collector,
    pub lineage_file: PathBuf,
}

impl Reclaimer {
    pub async fn run(self, shutdown: Shutdown) {
        shutdown.race(async { tokio::join!(self.collect_regularly(), self.purge_regularly()) }).await;
    }

    async fn collect_regularly(&self) {
        let Some(retention) = self.node.retention() else { return };
        let interval = (retention / 4).clamp(MIN_INTERVAL, MAX_INTERVAL);
        self.node.hold_collections(None);
        loop {
            let pause = match self.collect_if_due(retention).await {
                Ok(()) => MIN_PAUSE,
                Err(error) => {
                    tracing::debug!(%error, "no automatic garbage collection");
                    self.node.hold_collections(Some(&error.to_string()));
                    interval
                }
            };
            let next = Instant::now() + interval;
            sleep(pause).await;
            // Check again when the node needs space, or after the interval at the latest.
            let _ = tokio::time::timeout_at(next, self.node.needs_room()).await;
        }
    }

    async fn collect_if_due(&self, retention: Duration) -> Result<()> {
        let replaced_at = self.replaced_at()?;
        let is_due = self.node.is_collection_due().await?;
        // Garbage counts as free space only while it can be collected.
        if is_due || self.node.garbage_bytes() > 0 {
            self.check_safe(retention, replaced_at).await?;
        }
        self.node.hold_collections(None);
        if is_due { self.collect(Goal::Due).await } else { Ok(()) }
    }

    /// Fails while garbage may turn out to be needed.
    async fn check_safe(&self, retention: Duration, replaced_at: i64) -> Result<()> {
        let held = |why: &str| Err(Error::rejected(why).into());
        if !self.collector.catch_up().await {
            return held("this peer cannot tell whether its pinset is up to date");
        }
        if Timestamp::now().seconds < replaced_at.saturating_add_unsigned(retention.as_secs()) {
            return held("the pinset has been restored recently; if nothing is missing from it, run `ctl ipfs gc`");
        }
        let mut pinset = self.collector.pinset();
        let request = ReplicationCall { list: false };
        let counted = call("count the lost pins", READ_DEADLINE, pinset.replication(request)).await?;
        if counted.lost > 0 {
            return held("pins are lost, and the garbage may contain their blocks; see `ctl health`");
        }
        Ok(())
    }

    /// Returns the Unix time at which this peer noticed that its pinset had been restored or imported, or 0.
    fn replaced_at(&self) -> Result<i64> {
        let Some(cursor) = self.collector.tracker.store.cursor() else { return Ok(0) };
        let current = format!("{}-{}", hex::encode(&cursor.cluster_id), cursor.lineage);
        let saved = std::fs::read_to_string(&self.lineage_file).unwrap_or_default();
        let time = match saved.split_once(' ') {
            Some((known, time)) if known == current => return Ok(time.parse().unwrap_or(0)),
            Some(_) => Timestamp::now().seconds,
            None => 0,
        };
        write_atomically(&self.lineage_file, format!("{current} {time}").as_bytes(), PRIVATE)
            .map_err(|error| Error::internal(format!("write {}: {error}", self.lineage_file.display())))?;
        Ok(time)
    }

    async fn collect(&self, goal: Goal) -> Result<()> {
        let mut events = self.node.collect(self.collector.roots().await?, goal);
        while let Some(event) = events.try_next().await? {
            if let GcEvent::Failed(error) = event {
                tracing::error!(error, "cannot delete a block");
            }
        }
        Ok(())
    }

    /// A peer that was down when a pin was purged catches up after its start.
    async fn purge_regularly(&self) {
        let mut position = self.collector.tracker.store.position();
        let mut done = 0;
        let mut postponed = HashSet::new();
        loop {
            sleep(PURGE_INTERVAL).await;
            let index = *position.borrow_and_update();
            // The indexes begin again if the pinset is replaced.
            if index < done {
                done = 0;
            }
            let work = async {
                self.purge_postponed(index, &mut postponed).await?;
                self.purge(&mut done, index, &mut postponed).await
            };
            match work.await {
                Ok(true) if postponed.is_empty() => {
                    let _ = position.changed().await;
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "cannot purge removed pins; retrying"),
            }
        }
    }

    /// Deletes the content of the pins that were purged after the log index `done` and up to `index`. Returns whether
    /// nothing is left to do. Adds those to `postponed` whose unpin is held up, or that a new upload may need.
    async fn purge(&self, done: &mut u64, index: u64, postponed: &mut HashSet<Cid>) -> Result<bool> {
        while postponed.len() < MAX_POSTPONED {
            let request = RemovalsCall { selection: Some(Selection::PurgedAfterIndex(*done)), min_index: index };
            let mut purged =
                call("list purged pins", READ_DEADLINE, self.collector.pinset().removals(request)).await?.removals;
            purged.retain(|removal| removal.index <= index);
            let Some(last_index) = purged.last().map(|removal| removal.index) else {
                *done = index;
                return Ok(true);
            };

            let cids: Vec<Vec<u8>> = purged.into_iter().filter_map(|removal| Some(removal.pin?.cid)).collect();
            let rows = self.collector.tracker.store.get(&cids).await?;
            if rows.values().any(is_about_to_run) {
                return Ok(false);
            }

            let mut roots: Vec<Cid> = Vec::new();
            for bytes in &cids {
                let cid = cid_from_bytes(bytes)?;
                if self.node.pin_state(&cid).await? == PinState::NotPinned {
                    roots.push(cid);
                } else if rows.get(bytes).is_some_and(awaits_unpin) {
                    postponed.insert(cid);
                }
            }

            let leased = self.leased_roots();
            self.collect(Goal::Purge(roots.clone())).await?;
            postponed.extend(roots.into_iter().filter(|root| leased.contains(&root.to_bytes())));
            *done = last_index;
        }
        Ok(false)
    }

    /// Purges the roots that have lost their pins and leases, and forgets those that have been pinned again.
    async fn purge_postponed(&self, index: u64, postponed: &mut HashSet<Cid>) -> Result<()> {
        if postponed.is_empty() {
            return Ok(());
        }
        let cids: Vec<Vec<u8>> = postponed.iter().map(Cid::to_bytes).collect();
        let rows = self.collector.tracker.store.get(&cids).await?;
        let leased = self.leased_roots();
        let mut roots = Vec::new();
        for root in postponed.clone() {
            if rows.get(&root.to_bytes()).is_some_and(awaits_unpin) {
                continue;
            }
            if self.node.pin_state(&root).await? != PinState::NotPinned {
                postponed.remove(&root);
            } else if !leased.contains(&root.to_bytes()) {
                if self.is_purged(&root, index).await? {
                    roots.push(root);
                } else {
                    postponed.remove(&root);
                }
            }
        }

        if !roots.is_empty() {
            self.collect(Goal::Purge(roots.clone())).await?;
            for root in &roots {
                postponed.remove(root);
            }
        }
        Ok(())
    }

    /// A root may have been pinned and removed again without this node noticing. That removal can be undone.
    async fn is_purged(&self, root: &Cid, min_index: u64) -> Result<bool> {
        let request = RemovalsCall { selection: Some(Selection::Cid(root.to_bytes())), min_index };
        let last = call("look up a removed pin", READ_DEADLINE, self.collector.pinset().removals(request)).await?;
        Ok(last.removals.iter().any(|removal| removal.purged))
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
