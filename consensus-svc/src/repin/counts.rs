//! Counts the pins with too few complete copies, too many, or none. Works without a leader, because it uses this peer's
//! own state. It reads only the pins that connectors report as incomplete, pins of unavailable peers, and pins that are
//! being moved, because all others have the right number of copies.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use pinfold_proto::connector::incomplete_copy::State;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::{monitor, types};
use tokio::time::Instant;

use super::Repin;
use super::plan::copies::{self, Report, Shortage};
use super::plan::moves::{self, Need};
use super::plan::progress::{Backlog, STALL};
use super::plan::{Holders, factors};
use super::walk::{PAGE, PinWalk, Relation};
use crate::cluster::view::{self, Patience};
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
    pub cids: Vec<CidBytes>,
}

impl Group {
    fn add(&mut self, pin: &types::Pin) {
        self.count += 1;
        if self.cids.len() < MAX_LISTED {
            self.cids.push(pin.cid().clone());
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
    /// Under-replicated pins that have a complete copy, and wait for further allocations.
    pub awaiting_repair: u64,
    pub has_repair_stalled: bool,
    pub has_spreading_stalled: bool,
    /// Pins with a copy that is being made, but does not advance.
    pub stalled: Group,
    /// Moved pins whose new copies are being made.
    on_their_way: u64,
    pub over_replicated: u64,
    /// Some of the pins whose holders must be replaced, each with its request to the allocator.
    pub(super) stuck: Vec<(types::Pin, monitor::Item)>,
    /// Whether there were too many pins to read all of them, or a connector did not answer. The numbers may then be too
    /// low.
    pub is_partial: bool,
    /// The peers whose connectors did not answer, or not in full, or whose IPFS nodes do not work.
    pub uncounted_peers: Vec<PeerBytes>,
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
                Shortage::TooFew => {
                    let needs_holders = matches!(moves::need(pin, holders), Need::Refill { .. });
                    self.awaiting_repair += u64::from(needs_holders && judged.copies > 0);
                }
            }
        }
        if copies::has_stalled(pin, &judged, reports) {
            self.stalled.add(pin);
        }
        if !pin.leaving.is_empty() && reports.iter().any(|report| report.state == State::Pending) {
            self.on_their_way += 1;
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
    repairs: Backlog,
    spreading: Backlog,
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
        let uncounted_peers = self.update_view(&facts.peers, &holders, index).await;
        let started = Instant::now();
        let mut counted =
            Counted { index, is_partial: !uncounted_peers.is_empty(), uncounted_peers, ..Counted::default() };
        self.count(&mut counted, &holders, &self.reports(&facts.peers)).await?;
        let now = Instant::now().into_std();
        let spreadable = self.spread().unwrap_or_default().spreadable;
        counted.has_repair_stalled = counter.repairs.observe(counted.awaiting_repair, counted.on_their_way, now);
        counted.has_spreading_stalled = counter.spreading.observe(spreadable, counted.on_their_way, now);
        counted.publish();
        self.lost.store(counted.lost.count, Ordering::Relaxed);
        self.is_count_partial.store(counted.is_partial, Ordering::Relaxed);

        let counted = Arc::new(counted);
        let max_age = (started.elapsed() * AGE_FACTOR).min(MAX_AGE);
        counter.latest = Some((Instant::now() + max_age, counted.clone()));
        Ok(counted)
    }

    /// Updates the view for all available peers. Returns those that have not confirmed their other copies.
    async fn update_view(&self, peers: &PeerTable, holders: &Holders, index: u64) -> Vec<PeerBytes> {
        let has_pins = self.cluster.state.pin_count() > 0;
        let is_asked = |peer: &PeerBytes| has_pins && holders.state_of(peer).has_copies();
        self.cluster.copies.retain(is_asked);
        let ask = async |peer: &PeerBytes| {
            let list = view::update(&self.cluster, peers, peer, index, Patience::Full).await;
            (!list.is_ok_and(|list| list.confirms(index))).then(|| peer.clone())
        };
        let mut questions = Vec::new();
        for peer in peers.members().map(|row| row.peer_id()).filter(|peer| is_asked(peer)) {
            questions.push(ask(peer));
        }
        join_all(questions).await.into_iter().flatten().collect()
    }

    /// The incomplete copies by CID.
    fn reports(&self, peers: &PeerTable) -> HashMap<CidBytes, Vec<Report>> {
        let mut reports: HashMap<CidBytes, Vec<Report>> = HashMap::new();
        for peer in peers.members().map(|row| row.peer_id()) {
            let Some(list) = self.cluster.copies.last(peer) else { continue };
            let has_peer_stalled = list.advanced_at.elapsed() >= STALL;
            for (cid, copy) in list.copies.iter() {
                let report = Report {
                    peer: peer.clone(),
                    state: copy.state(),
                    is_stuck: copy.stuck,
                    bytes: copy.bytes,
                    has_peer_stalled,
                };
                reports.entry(cid.clone()).or_default().push(report);
            }
        }
        reports
    }

    async fn count(
        &self,
        counted: &mut Counted,
        holders: &Holders,
        reports: &HashMap<CidBytes, Vec<Report>>,
    ) -> Result<()> {
        let state = &self.cluster.state;
        let reports_of = |pin: &types::Pin| reports.get(pin.cid()).map_or(&[][..], Vec::as_slice);
        let cids: Vec<CidBytes> = reports.keys().cloned().collect();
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
