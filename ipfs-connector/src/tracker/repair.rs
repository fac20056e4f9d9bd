//! Repairs that somebody has asked for, with `ctl pin verify` or by uploading content again.

use std::time::Duration;

use futures::StreamExt as _;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::{Cid, Error};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Verification;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::queue::update_rows;
use super::{PAGE, Tracker};
use crate::error::Result;
use crate::node::{Check, Findings, NodeError, VerifyEvent};
use crate::tracker::plan::item::{Assignment, Item};
use crate::tracker::plan::operation::{self, Outcome};
use crate::tracker::store::RowUpdate;

/// Interval at which a retry checks whether the running attempt has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum time that a retry waits for a running attempt. An attempt that takes longer is making progress.
const ATTEMPT_DEADLINE: Duration = Duration::from_secs(300);

impl Tracker {
    /// Hashes all blocks of this peer's copy, fetches the bad ones, and records the result in the table. Sends the
    /// progress to `progress`, unless that channel is full.
    pub async fn verify<E>(
        &self,
        cid: &CidBytes,
        progress: &mpsc::Sender<Result<Verification, E>>,
    ) -> Result<Verification> {
        let item =
            self.row(cid).await?.filter(|item| matches!(item.assignment, Assignment::Local | Assignment::Leaving));
        let item = item.ok_or_else(|| Error::not_found("this peer does not hold the pin"))?;
        let root = cid_from_bytes(cid)?;

        let mut events = self.node.verify(root, item.mode, Check::RepairAndName);
        let findings = loop {
            match events.next().await.transpose()? {
                Some(VerifyEvent::Progress(findings)) => {
                    let _ = progress.try_send(Ok(verification(findings)));
                }
                Some(VerifyEvent::Done(findings)) => break findings,
                None => return Err(NodeError::Other("the verification ended without a result".into()).into()),
            }
        };

        // Read the row again, because the verification may have taken hours.
        if let Some(now) = self.row(cid).await?
            && now.mode == item.mode
        {
            self.record_findings(&now, &root, &findings).await?;
        }
        Ok(Verification { done: true, ..verification(findings) })
    }

    /// Marks a copy as damaged or repaired, or retries its pin, according to what a verification has found.
    async fn record_findings(&self, item: &Item, root: &Cid, findings: &Findings) -> Result<()> {
        if let Some(block) = &findings.first_missing {
            if item.is_complete() {
                self.verifier.mark_damaged(item, block.why.clone()).await?;
            }
        } else if item.is_damaged() && self.node.pin_state(root).await?.covers(item.mode) {
            let repaired = operation::apply_outcome(item, Outcome::Pinned, &self.store.rules(), 0.0);
            update_rows(&self.store, &self.queue, vec![RowUpdate::new(item, repaired)]).await?;
        } else {
            self.retry_failed(vec![item.cid.clone()]).await?;
        }
        Ok(())
    }

    async fn row(&self, cid: &CidBytes) -> Result<Option<Item>> {
        Ok(self.store.get(std::slice::from_ref(cid)).await?.remove(cid))
    }

    /// Starts the next attempt of those pins whose last one has failed. Returns the pins whose attempt is still running.
    pub async fn retry_failed(&self, cids: Vec<CidBytes>) -> Result<Vec<CidBytes>> {
        let (running, idle): (Vec<_>, Vec<_>) = cids.into_iter().partition(|cid| self.queue.running().contains(cid));
        if idle.is_empty() {
            return Ok(running);
        }
        let rules = self.store.rules();
        let items = self.store.get(&idle).await?;
        let failed = items.values().filter(|item| item.status == TrackerStatus::PinError);
        let updates: Vec<RowUpdate> =
            failed.filter_map(|item| Some(RowUpdate::new(item, operation::recover(item, &rules)?))).collect();
        if !updates.is_empty() {
            update_rows(&self.store, &self.queue, updates).await?;
        }
        Ok(running)
    }

    /// Repeats the failed attempts of all pins that match, and those that are about to fail.
    pub async fn retry_all(&self, matches: fn(&Item) -> bool) -> Result<()> {
        let mut after = CidBytes::default();
        let mut running = Vec::new();
        loop {
            let unfinished = TrackerStatus::PinError.bit() | TrackerStatus::PinQueued.bit();
            let items = self.store.page(&after, unfinished, PAGE).await?;
            let Some(last) = items.last() else { break };
            after.clone_from(&last.cid);
            running.extend(self.retry_failed(items.into_iter().filter(matches).map(|item| item.cid).collect()).await?);
        }
        let tracker = self.clone();
        tokio::spawn(async move { tracker.retry_after_attempts(running).await });
        Ok(())
    }

    /// Waits for running attempts, and repeats those that fail. They may have looked for a block before it arrived.
    pub async fn retry_after_attempts(&self, mut running: Vec<CidBytes>) {
        let work = async {
            while !running.is_empty() {
                sleep(POLL_INTERVAL).await;
                running = self.retry_failed(running).await?;
            }
            Result::<()>::Ok(())
        };
        if let Ok(Err(error)) = timeout(ATTEMPT_DEADLINE, work).await {
            tracing::debug!(%error, "cannot retry pins after an upload; they wait for their next attempt");
        }
    }
}

fn verification(findings: Findings) -> Verification {
    Verification {
        blocks: findings.progress.blocks,
        bytes: findings.progress.bytes,
        repaired: findings.repaired,
        missing: findings.missing,
        done: false,
        files: findings.files,
        more_files: findings.more_files,
    }
}
