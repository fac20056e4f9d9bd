//! Decides when the embedded node removes old garbage without being asked.

use std::path::PathBuf;
use std::time::Duration;

use futures::TryStreamExt as _;
use ipfs_node::{EmbeddedNode, Goal, Keep, Keeps};
use pinfold_common::Error;
use pinfold_common::files::{PRIVATE, write_atomically};
use pinfold_common::rpc::channel::call;
use pinfold_proto::consensus::ReplicationCall;
use tokio::time::{Instant, sleep};

use super::{Collector, keeps};
use crate::error::Result;
use crate::node::GcEvent;
use crate::tracker::currency::log_name;

/// Limits of the interval at which the connector looks for old garbage.
const MIN_INTERVAL: Duration = Duration::from_millis(250);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum pause between two collections for lack of space.
const MIN_PAUSE: Duration = Duration::from_millis(50);
const READ_DEADLINE: Duration = Duration::from_secs(20);
/// Contains the identity of the pinset, and the running time of the node at which it replaced another one.
pub const LINEAGE_FILE: &str = "lineage";

#[derive(Clone)]
pub struct Reclaimer {
    pub node: EmbeddedNode,
    pub collector: Collector,
    pub lineage_file: PathBuf,
}

impl Reclaimer {
    /// Returns at once if the node collects only on request.
    pub async fn run(&self) {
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
        self.replaced_at().await?;
        let is_due = self.node.is_collection_due().await?;
        // Garbage counts as free space only while it can be collected.
        if is_due || self.node.garbage_bytes() > 0 {
            self.check_safe(retention).await?;
        }
        self.node.hold_collections(None);
        if !is_due {
            return Ok(());
        }
        let reclaimer = self.clone();
        let keeps = keeps(move || reclaimer.clone().keep_if_safe(retention));
        collect(&self.node, keeps, Goal::Due).await
    }

    async fn keep_if_safe(self, retention: Duration) -> Result<Keep> {
        self.check_safe(retention).await?;
        self.collector.keep().await
    }

    /// Fails while garbage may turn out to be needed.
    async fn check_safe(&self, retention: Duration) -> Result<()> {
        let held = |why: &str| Err(Error::rejected(why).into());
        if !self.collector.tracker.catch_up().await {
            return held("this peer cannot tell whether its pinset is up to date");
        }
        let replaced_at = self.replaced_at().await?;
        if replaced_at > 0 && self.node.running_time() < replaced_at.saturating_add_unsigned(retention.as_secs()) {
            return held("the pinset has been restored recently; if nothing is missing from it, run `ctl ipfs gc`");
        }
        let mut pinset = self.collector.pinset();
        let request = ReplicationCall { list: false };
        let counted = call("count the lost pins", READ_DEADLINE, pinset.replication(request)).await?;
        if counted.lost > 0 {
            return held("pins are lost, and the garbage may contain their blocks; see `ctl health`");
        }
        if counted.partial {
            return held(
                "it is unknown whether pins are lost: a peer does not answer, or has too many incomplete copies",
            );
        }
        Ok(())
    }

    /// Returns the running time at which this peer noticed that its pinset had been restored or imported, or 0.
    async fn replaced_at(&self) -> Result<i64> {
        let Some(cursor) = self.collector.tracker.store.cursor() else { return Ok(0) };
        let current = log_name(&cursor);
        let saved = std::fs::read_to_string(&self.lineage_file).unwrap_or_default();
        let time = match saved.split_once(' ') {
            Some((known, time)) if known == current => return Ok(time.parse().unwrap_or(0)),
            Some(_) => self.node.save_running_time().await?,
            None => 0,
        };
        write_atomically(&self.lineage_file, format!("{current} {time}").as_bytes(), PRIVATE)
            .map_err(|error| Error::internal(format!("write {}: {error}", self.lineage_file.display())))?;
        Ok(time)
    }
}

/// Runs a collection to its end.
pub async fn collect(node: &EmbeddedNode, keeps: Keeps, goal: Goal) -> Result<()> {
    let mut events = node.collect(keeps, goal);
    while let Some(event) = events.try_next().await? {
        match event {
            GcEvent::Removed(_) => {}
            GcEvent::Failed(error) => tracing::error!(error, "cannot delete a block"),
        }
    }
    Ok(())
}
