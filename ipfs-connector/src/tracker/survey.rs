//! Finds the pins that a bad block belongs to. The embedded node knows them; with Kubo, all copies on this peer are checked.
//! A survey runs when the node reports a block that it cannot replace, and when a regular sample of copies has a gap.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::ids::CidBytes;
use tokio::time::{Instant, sleep};

use super::PAGE;
use super::verifier::Verifier;
use crate::error::Result;
use crate::health::Health;
use crate::node::{Check, IpfsNode};
use crate::tracker::plan::item::Item;
use crate::tracker::store::Store;

/// Number of copies that are checked at the same time.
const PARALLEL_COPIES: usize = 4;
/// Number of copies whose root blocks one sample reads.
const SAMPLE_SIZE: usize = 16;
/// Delay before a survey is repeated, if some copies could not be checked.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// A survey that takes longer than this is shown to operators.
const NOTICE_DELAY: Duration = Duration::from_secs(5);
const NOTICE: &str = "blocks of the IPFS node are damaged or missing; the peer is looking for the pins that need them, \
                      so some of its copies may still count although they are not complete";

pub struct Survey {
    pub store: Store,
    pub node: Arc<dyn IpfsNode>,
    pub health: Health,
    pub verifier: Verifier,
    /// Interval between samples.
    pub interval: Duration,
}

impl Survey {
    pub async fn run(self, shutdown: Shutdown) {
        let work = async {
            let mut reconnects = self.health.reconnects();
            reconnects.mark_changed();
            let mut sampled = CidBytes::default();
            loop {
                let is_reported = tokio::select! {
                    () = self.node.damage_found() => true,
                    _ = reconnects.changed() => false,
                    () = sleep(self.interval) => false,
                };
                self.health.wait_until_up().await;
                if is_reported && self.mark_known().await {
                    continue;
                }
                if is_reported || self.sample_has_gap(&mut sampled).await {
                    self.survey().await;
                }
            }
        };
        shutdown.race(work).await;
    }

    /// Marks the copies that the node knows to be damaged. Returns false if it does not know them.
    async fn mark_known(&self) -> bool {
        let Some(node) = self.node.embedded() else { return false };
        let Some(pins) = node.damaged_pins().await else { return false };
        self.verifier.mark_all_damaged(&pins).await.is_ok()
    }

    /// Reads the roots of the copies that follow the CID `after`. This notices a node that has lost all of its blocks,
    /// for example because their disk is not mounted.
    async fn sample_has_gap(&self, after: &mut CidBytes) -> bool {
        // The node knows which copies a lost disk concerns.
        if self.node.embedded().is_some_and(|node| node.store().has_lost_disk()) {
            return false;
        }
        let items = self.store.page(after, TrackerStatus::Pinned.bit(), SAMPLE_SIZE).await.unwrap_or_default();
        // After the last page, the next sample starts from the beginning.
        *after = items.get(SAMPLE_SIZE - 1).map(|item| item.cid.clone()).unwrap_or_default();
        for item in &items {
            if item.is_complete()
                && matches!(self.verifier.check(item, PinMode::Direct, Check::Presence).await, Ok(false))
            {
                return true;
            }
        }
        false
    }

    async fn survey(&self) {
        let started = Instant::now();
        let work = async {
            while let Err(error) = self.check_all().await {
                tracing::warn!(%error, "cannot check all copies for missing blocks; retrying");
                sleep(RETRY_DELAY).await;
                self.health.wait_until_up().await;
            }
        };
        let notice = async {
            sleep(NOTICE_DELAY).await;
            self.health.set_survey_notice(NOTICE);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = work => {}
            () = notice => {}
        }
        self.health.set_survey_notice("");
        // A failing disk reports damage all the time. Leave half of the time to other work.
        sleep(started.elapsed()).await;
    }

    /// Checks every copy, even if some checks fail. Returns one of these errors.
    async fn check_all(&self) -> Result<()> {
        let mut after = CidBytes::default();
        let mut outcome = Ok(());
        loop {
            let items = self.store.page(&after, TrackerStatus::Pinned.bit(), PAGE).await?;
            let Some(last) = items.last() else { return outcome };
            after.clone_from(&last.cid);
            let check = |item: Item| async move { self.verifier.check(&item, item.mode, Check::Presence).await };
            let checks: Vec<_> = items.into_iter().filter(Item::is_complete).map(check).collect();
            let mut checks = stream::iter(checks).buffer_unordered(PARALLEL_COPIES);
            while let Some(checked) = checks.next().await {
                if let Err(error) = checked
                    && outcome.is_ok()
                {
                    outcome = Err(error);
                }
            }
            if !self.health.is_up() && outcome.is_err() {
                return outcome;
            }
        }
    }
}
