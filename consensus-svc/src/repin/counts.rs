//! Counts the pins with too few complete copies, too many, or none. Works without a leader, because it uses this peer's
//! own state. It reads only the pins that connectors report as incomplete, pins of unavailable peers, and pins that are
//! being moved, because all others have the right number of copies.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use pinfold_proto::connector::IncompleteReply;
use pinfold_proto::{monitor, types};
use tokio::time::Instant;

use super::Repin;
use super::plan::copies::{self, Report, Shortage};
use super::plan::{Holders, factors};
use super::walk::{PAGE, PinWalk, Relation};
use crate::holdings;
use crate::pinset::PeerTable;
use crate::store::Result;

/// A result is reused for this many times as long as reading its pins took, but at most for [`MAX_AGE`].
const AGE_FACTOR: u32 = 20;
const MAX_AGE: Duration = Duration::from_secs(60);
/// After each query, pause for this many times its duration, so that client requests are not delayed.
const PAUSE_FACTOR: u32 = 2;
/// Maximum pause after a query.
const MAX_PAUSE: Duration = Duration::from_millis(5);
/// Maximum number of pages to read for one count. If there are more, the results are too low.
const MAX_PAGES: usize = 1_000_000 / PAGE;
/// Maximum number of pins in each list. Further pins are only counted.
const MAX_LISTED: usize = 10_000;
/// Maximum number of pins in [`Counted::stuck`].
const MAX_STUCK: usize = 500;

/// Pins with the same problem.
#[derive(Debug, Default)]
pub struct Group {
    pub count: u64,
    /// The CIDs of the first [`MAX_LISTED`] pins.
    pub cids: Vec<Vec<u8>>,
}

impl Group {
    fn add(&mut self, pin: &types::Pin) {
        self.count += 1;
        if self.cids.len() < MAX_LISTED {
            self.cids.push(pin.cid.clone());
        }
    }
}

#[derive(Debug, Default)]
pub struct Counted {
    /// Includes the lost and the unavailable pins.
    pub under_replicated: Group,
    pub lost: Group,
    pub unavailable: Group,
    /// Pins with a damaged copy and a complete one.
    pub damaged: Group,
    /// Under-replicated pins whose missing copies are being made.
    pub copying: u64,
    pub over_replicated: u64,
    /// Some of the pins whose holders must be replaced, each with its request to the allocator.
    pub(super) stuck: Vec<(types::Pin, monitor::Item)>,
    /// Whether there were too many pins to read all of them, or a connector did not answer. The numbers may then be too
    /// low.
    pub is_partial: bool,
    /// Index of the last log entry that these numbers include.
    pub index: u64,
}

impl Counted {
    fn add(&mut self, pin: &types::Pin, holders: &Holders, reports: &[Report]) {
        let judged = copies::judge(pin, holders, reports);
        if let Some(shortage) = judged.shortage {
            self.under_replicated.add(pin);
            match shortage {
                Shortage::Lost => self.lost.add(pin),
                Shortage::Unavailable => self.unavailable.add(pin),
                Shortage::Copying => self.copying += 1,
                Shortage::TooFew => {}
            }
        }
        if judged.has_damaged_copy && judged.copies > 0 {
            self.damaged.add(pin);
        }
        if self.stuck.len() < MAX_STUCK
            && let Some(question) = copies::replacement(pin, holders, reports)
        {
            self.stuck.push((pin.clone(), question));
        }
    }

    /// Counts a pin whose former holders may still have copies.
    fn add_leaving(&mut self, pin: &types::Pin, holders: &Holders, reports: &[Report]) {
        let copies = copies::judge(pin, holders, reports).copies;
        if factors(pin).is_some_and(|(_, max)| copies > max) {
            self.over_replicated += 1;
        }
    }

    fn publish(&self) {
        metrics::gauge!("pinfold_consensus_pins_under_replicated").set(self.under_replicated.count as f64);
        metrics::gauge!("pinfold_consensus_pins_over_replicated").set(self.over_replicated as f64);
        metrics::gauge!("pinfold_consensus_pins_lost").set(self.lost.count as f64);
        metrics::gauge!("pinfold_consensus_pins_unavailable").set(self.unavailable.count as f64);
        metrics::gauge!("pinfold_consensus_pins_damaged").set(self.damaged.count as f64);
    }
}

/// What one count keeps for the next.
#[derive(Default)]
pub(super) struct Counter {
    /// The last result, and the time until which it is reused.
    latest: Option<(Instant, Arc<Counted>)>,
    /// The last answer of each connector. A copy does not count again just because its peer has become silent.
    answers: HashMap<Vec<u8>, IncompleteReply>,
}

impl Counter {
    /// The incomplete copies by CID.
    fn reports(&self) -> HashMap<Vec<u8>, Vec<Report>> {
        let mut reports: HashMap<Vec<u8>, Vec<Report>> = HashMap::new();
        for (peer, answer) in &self.answers {
            for copy in &answer.copies {
                let report =
                    Report { peer: peer.clone(), state: copy.state(), is_stuck: copy.stuck, bytes: copy.bytes };
                reports.entry(copy.cid.clone()).or_default().push(report);
            }
        }
        reports
    }
}

impl Repin {
    /// Counts the pins, and updates the metrics. If they are being counted already, waits for that result.
    pub async fn counted(&self) -> Result<Arc<Counted>> {
        let asked_at = Instant::now();
        let mut counter = self.counter.lock().await;
        if let Some((_, counted)) = counter.latest.as_ref().filter(|(until, _)| asked_at < *until) {
            return Ok(counted.clone());
        }

        let facts = self.cluster.state.facts();
        let index = self.cluster.state.applied_index();
        let holders = self.holders(&facts.peers);
        let is_complete = self.ask_connectors(&mut counter, &facts.peers, &holders, index).await;
        let started = Instant::now();
        let mut counted = Counted { index, is_partial: !is_complete, ..Counted::default() };
        self.count(&mut counted, &holders, &counter.reports()).await?;
        counted.publish();
        self.lost.store(counted.lost.count, Ordering::Relaxed);

        let counted = Arc::new(counted);
        let max_age = (started.elapsed() * AGE_FACTOR).min(MAX_AGE);
        counter.latest = Some((Instant::now() + max_age, counted.clone()));
        Ok(counted)
    }

    /// Asks all available peers for their incomplete copies. Returns whether all of them have sent complete lists.
    async fn ask_connectors(&self, counter: &mut Counter, peers: &PeerTable, holders: &Holders, index: u64) -> bool {
        counter.answers.retain(|peer, _| holders.state_of(peer).has_copies());
        if self.cluster.state.pin_count() == 0 {
            return true;
        }
        let available = peers.members().map(|row| &row.peer_id).filter(|peer| holders.state_of(peer).has_copies());
        let asked =
            available.map(|peer| async move { (peer, holdings::incomplete(&self.cluster, peers, peer, index).await) });
        let mut is_complete = true;
        for (peer, answer) in join_all(asked).await {
            is_complete &= answer.as_ref().is_ok_and(|answer| !answer.more);
            match answer {
                Ok(answer) => {
                    counter.answers.insert(peer.clone(), answer);
                }
                Err(error) => tracing::debug!(%error, "cannot ask a connector for its incomplete copies"),
            }
        }
        is_complete
    }

    async fn count(
        &self,
        counted: &mut Counted,
        holders: &Holders,
        reports: &HashMap<Vec<u8>, Vec<Report>>,
    ) -> Result<()> {
        let state = &self.cluster.state;
        let reports_of = |pin: &types::Pin| reports.get(&pin.cid).map_or(&[][..], Vec::as_slice);
        let cids: Vec<Vec<u8>> = reports.keys().cloned().collect();
        let mut reported = cids.chunks(PAGE);
        let named = state.holders().await?;
        let not_counting = named.iter().filter(|peer| !holders.state_of(peer).counts()).cloned();
        let mut allocated = PinWalk::new(not_counting, Relation::Allocated);
        let mut leaving = PinWalk::new(named, Relation::Leaving);

        for _ in 0..MAX_PAGES {
            let started = Instant::now();
            if let Some(cids) = reported.next() {
                for pin in state.get_many(cids).await?.values() {
                    counted.add(pin, holders, reports_of(pin));
                }
            } else if let Some(pins) = allocated.next(state).await? {
                // Pins with reports have been counted already.
                for pin in pins.iter().filter(|pin| reports_of(pin).is_empty()) {
                    counted.add(pin, holders, &[]);
                }
            } else if let Some(pins) = leaving.next(state).await? {
                for pin in &pins {
                    counted.add_leaving(pin, holders, reports_of(pin));
                }
            } else {
                return Ok(());
            }
            tokio::time::sleep((started.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE)).await;
        }
        counted.is_partial = true;
        Ok(())
    }
}
