//! Moves pins with too few copies to other peers, on the leader. It finds the pins, asks the monitor for allocations,
//! and commits the moves at a limited rate. After a slow batch, it pauses for as long as the batch took, so that client
//! requests have priority.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use pinfold_common::model::pin::known_size;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::monitor::result::Result as Chosen;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{monitor, storage, types};

use super::balancing::{Balancer, Progress};
use super::plan::budget::{Allowance, Budget, MAX_BATCH};
use super::plan::gate::{self, Gate, VerdictWait};
use super::plan::moves::{self, Need};
use super::plan::{Holders, PINS_PER_SECOND, factors, heirs};
use super::scan::Scan;
use super::status::{Status, Unsatisfied, UnsatisfiedPins};
use super::{Repin, inheriting};
use crate::allocation::shortage;
use crate::pinset::PeerTable;
use crate::store::Facts;

/// Interval between batches.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);
/// Pause while there are no pins to move.
const IDLE_PAUSE: Duration = Duration::from_millis(250);
/// Pause after an error.
const ERROR_PAUSE: Duration = Duration::from_secs(1);
/// After a batch that takes longer than this, the pause is as long as the batch took.
const SLOW_BATCH: Duration = Duration::from_millis(100);
/// After each step of counting pins, the pause is this many times as long as the step. `BLOCKED_SURVEY_PAUSE_FACTOR`
/// applies while no pin may be moved.
const SURVEY_PAUSE_FACTOR: u32 = 1;
const BLOCKED_SURVEY_PAUSE_FACTOR: u32 = 9;

/// Moves pins while this peer leads.
pub(super) async fn run(repin: &Repin) {
    let mut mover: Option<Mover> = None;
    loop {
        let pause = match repin.cluster.leading_term() {
            None => {
                if mover.take().is_some() {
                    let mut status = repin.status.lock();
                    *status = Status::default();
                    // Only the leader sets these metrics. Reset them to zero, because this peer no longer leads.
                    status.report();
                }
                IDLE_PAUSE
            }
            Some(term) => {
                if mover.as_ref().is_none_or(|mover| mover.term != term) {
                    *repin.status.lock() = Status::default();
                    mover = Some(Mover::new(term));
                }
                match &mut mover {
                    Some(mover) => mover.advance(repin).await,
                    None => IDLE_PAUSE,
                }
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Returns the maximum number of moves per second: the value that an operator has set, or else the configured one.
pub(super) fn pins_per_second(repin: &Repin, facts: &Facts) -> u32 {
    let set = facts.settings.get(PINS_PER_SECOND).and_then(|rate| rate.parse().ok());
    set.unwrap_or(repin.cluster.config.repin.pins_per_second)
}

/// The progress of moving pins on one leader in one term.
struct Mover {
    term: u64,
    budget: Budget,
    wait: VerdictWait,
    scan: Option<Scan>,
    unsatisfied: UnsatisfiedPins,
    balancer: Balancer,
}

impl Mover {
    fn new(term: u64) -> Mover {
        let budget = Budget::new(Instant::now());
        Mover {
            term,
            budget,
            wait: VerdictWait::default(),
            scan: None,
            unsatisfied: UnsatisfiedPins::default(),
            balancer: Balancer::default(),
        }
    }

    /// Carries out the next step. Returns the pause before the following one.
    async fn advance(&mut self, repin: &Repin) -> Duration {
        if repin.assessment().term != self.term {
            // The failure detector has not made its first check in this term yet, so wait.
            return IDLE_PAUSE;
        }
        let facts = repin.cluster.state.facts();
        // This comes first. Otherwise, the pins of a replaced peer would be copied to other peers than its heir.
        if let Some(inheritance) = heirs::due(&facts.peers, &facts.settings).pop() {
            self.scan = None;
            return match inheriting::settle(repin, self.term, inheritance).await {
                Ok(()) => Duration::ZERO,
                Err(error) => log_failure("cannot hand over the pins of a replaced peer", &error),
            };
        }
        let gate = self.gate(repin, &facts);
        let holders = repin.holders(&facts.peers);
        if self.scan.as_ref().is_none_or(|scan| scan.is_outdated(&holders, facts.lineage)) {
            self.unsatisfied = UnsatisfiedPins::default();
            match Scan::begin(&repin.cluster.state, holders, facts.lineage).await {
                Ok(scan) => self.scan = Some(scan),
                Err(error) => return log_failure("cannot start to search for pins with too few copies", &error),
            }
        }
        let allowed_by_rate = match &gate {
            Gate::Open => self.budget.available(pins_per_second(repin, &facts), Instant::now()),
            Gate::Disabled
            | Gate::Paused
            | Gate::Stopped(_)
            | Gate::Incomplete(_)
            | Gate::Waiting(_)
            | Gate::Replacing => 0,
        };
        let allowance = repin.allowance(allowed_by_rate);
        let available = allowance.pins;
        let Some(scan) = &mut self.scan else { return IDLE_PAUSE };
        if scan.is_surveying() {
            let started = Instant::now();
            if let Err(error) = scan.advance(&repin.cluster.state, MAX_BATCH).await {
                return log_failure("cannot count pins with too few copies", &error);
            }
            if !scan.is_surveying() {
                let mut status = repin.status.lock();
                status.under_replicated = scan.under_replicated;
                status.lost = scan.lost;
                status.report();
            }
            let pause_factor = match gate {
                Gate::Open | Gate::Waiting(_) | Gate::Replacing => SURVEY_PAUSE_FACTOR,
                Gate::Disabled | Gate::Paused | Gate::Stopped(_) | Gate::Incomplete(_) => BLOCKED_SURVEY_PAUSE_FACTOR,
            };
            return started.elapsed() * pause_factor;
        }
        if available == 0 {
            return if scan.is_done() { IDLE_PAUSE } else { BATCH_INTERVAL };
        }
        if let Err(error) = scan.advance(&repin.cluster.state, available).await {
            return log_failure("cannot search for pins with too few copies", &error);
        }
        let mut pins = scan.take(available);
        let allowed = count_allowed(repin, &pins, allowance);
        scan.put_back(pins.split_off(allowed));
        if !pins.is_empty() {
            return self.move_batch(repin, pins).await;
        }
        if !scan.is_done() {
            return Duration::ZERO;
        }
        {
            let mut status = repin.status.lock();
            status.is_moving = false;
            status.unsatisfied = self.unsatisfied.clone();
            status.report();
        }
        self.balance(repin, allowance).await
    }

    /// Carries out one step of spreading or rebalancing. Called only when no pin with too few copies can be moved.
    async fn balance(&mut self, repin: &Repin, allowance: Allowance) -> Duration {
        let Some(scan) = &self.scan else { return IDLE_PAUSE };
        let started = Instant::now();
        match self.balancer.advance(repin, self.term, &scan.holders, allowance).await {
            Ok(Progress::Idle) => IDLE_PAUSE,
            Ok(Progress::Moved { pins: 0, .. }) => started.elapsed() * SURVEY_PAUSE_FACTOR,
            Ok(Progress::Moved { pins: moved, bytes }) => {
                repin.debt.lock().add(bytes);
                self.budget.spend(moved);
                let took = started.elapsed();
                if took > SLOW_BATCH { took } else { BATCH_INTERVAL.saturating_sub(took) }
            }
            Err(error) => log_failure("cannot rebalance pins", &error),
        }
    }

    /// Returns whether pins may be moved now. Logs when this changes.
    fn gate(&mut self, repin: &Repin, facts: &Facts) -> Gate {
        let config = &repin.cluster.config.repin;
        let rules = gate::Rules {
            is_disabled: config.is_disabled,
            grace: config.grace,
            stop_fraction: config.stop_fraction,
            failure_domain: config.failure_domain.clone(),
        };
        let assessment = repin.assessment();
        let gate = gate::gate(&rules, &facts.peers, &facts.settings, &assessment, &mut self.wait, Instant::now());
        let mut status = repin.status.lock();
        if status.gate.as_ref() != Some(&gate) {
            match &gate {
                Gate::Stopped(why) => tracing::error!(why, "re-pinning has stopped; to continue: ctl repin resume"),
                Gate::Open
                | Gate::Disabled
                | Gate::Paused
                | Gate::Incomplete(_)
                | Gate::Waiting(_)
                | Gate::Replacing => {
                    tracing::info!(?gate, "the status of re-pinning changed")
                }
            }
            status.gate = Some(gate.clone());
            status.report();
        }
        gate
    }

    /// Moves a batch of pins. If there are not enough peers for a pin, records that for operators.
    async fn move_batch(&mut self, repin: &Repin, pins: Vec<types::Pin>) -> Duration {
        let started = Instant::now();
        let Some(scan) = &mut self.scan else { return IDLE_PAUSE };
        let saturated = repin.saturated();
        let mut questions = questions(&pins, &scan.holders, &saturated);
        exclude_overbooked(repin, &mut questions).await;
        let answers = match repin.allocator.choose(questions).await {
            Ok(answers) => answers,
            Err(error) => {
                scan.put_back(pins);
                return log_failure("cannot choose new peers for pins with too few copies", &error);
            }
        };
        let mut answers = answers.into_iter();
        let mut planned: Vec<storage::Move> = Vec::new();
        let mut given = Vec::new();
        for pin in &pins {
            let made = match moves::need(pin, &scan.holders) {
                Need::Nothing => None,
                Need::Vacate => moves::vacated(pin, &scan.holders),
                Need::Refill { live } => match answers.next().and_then(|answer| answer.result) {
                    Some(Chosen::Peers(peers)) => moves::to(pin, PeerBytes::from_list(peers.peers), &scan.holders),
                    Some(Chosen::TooFew(too_few)) => {
                        scan.is_incomplete = true;
                        if saturated.is_empty() {
                            self.unsatisfied.add(
                                pin.cid().clone(),
                                unsatisfied(pin, live, &too_few, &repin.cluster.state.facts().peers),
                            );
                        }
                        None
                    }
                    None => {
                        scan.is_incomplete = true;
                        None
                    }
                },
            };
            if let Some(change) = made {
                given.extend(moves::new_copies(pin, &change, repin.mean_item_bytes()));
                planned.push(change);
            }
        }
        let count = planned.len();
        if count == 0 {
            return BATCH_INTERVAL;
        }
        let command = |moves| Kind::Reallocate(storage::Reallocate { moves });
        match repin.change_pins(self.term, planned, command).await {
            Ok(moved) => {
                scan.is_incomplete |= moved < count;
                self.budget.spend(count);
                repin.debt.lock().add(given.iter().map(|(_, bytes)| bytes).sum());
                metrics::counter!("pinfold_consensus_repin_moved_total").increment(moved as u64);
                let mut status = repin.status.lock();
                status.is_moving = true;
                status.moved += moved as u64;
                status.under_replicated = status.under_replicated.saturating_sub(moved as u64);
                status.moved_to(moved, given);
                status.report();
            }
            Err(error) => {
                // The command may have been committed anyway. In this case, the next attempt has no effect, because the
                // revision of the pin has changed.
                scan.put_back(pins);
                return log_failure("cannot move pins with too few copies", &error);
            }
        }
        let took = started.elapsed();
        if took > SLOW_BATCH { took } else { BATCH_INTERVAL.saturating_sub(took) }
    }
}

/// Logs an error, and returns how long to wait before trying again.
fn log_failure(what: &str, error: &dyn std::fmt::Display) -> Duration {
    tracing::warn!(%error, "{what}");
    ERROR_PAUSE
}

/// Returns one request to the allocator for each pin that needs more copies, in order. Peers in `saturated` get no
/// further pins, because they have not confirmed enough of the previous ones.
fn questions(pins: &[types::Pin], holders: &Holders, saturated: &[PeerBytes]) -> Vec<monitor::Item> {
    let needy = pins.iter().filter(|pin| matches!(moves::need(pin, holders), Need::Refill { .. }));
    needy
        .map(|pin| {
            let mut item = moves::question(pin, holders);
            let known: HashSet<&PeerBytes> = item.exclude().iter().chain(pin.allocations()).collect();
            let more: Vec<PeerBytes> = saturated.iter().filter(|peer| !known.contains(peer)).cloned().collect();
            item.exclude.extend(PeerBytes::into_list(more));
            item
        })
        .collect()
}

/// Returns how many of the first pins fit into the allowance.
fn count_allowed(repin: &Repin, pins: &[types::Pin], mut allowance: Allowance) -> usize {
    let mut count = 0;
    while count < pins.len() && allowance.is_left() {
        allowance.spend(known_size(&pins[count]).unwrap_or(repin.mean_item_bytes()));
        count += 1;
    }
    count
}

/// Excludes the peers whose free space is needed for copies that are still on their way. The monitor knows these only
/// briefly.
pub(super) async fn exclude_overbooked(repin: &Repin, questions: &mut [monitor::Item]) {
    let incoming = repin.status.lock().incoming();
    if incoming.is_empty() {
        return;
    }
    let sites = repin.read_sites().await.unwrap_or_default();
    for question in questions.iter_mut().filter(|question| question.size_bytes > 0) {
        for (peer, incoming) in &incoming {
            let has_copy = question.current.contains(peer) || question.stocked.contains(peer);
            if !has_copy && sites.free_bytes(peer).saturating_sub(incoming.bytes) < question.size_bytes {
                question.exclude.push(peer.to_vec());
            }
        }
    }
}

fn unsatisfied(pin: &types::Pin, live: usize, too_few: &monitor::TooFew, peers: &PeerTable) -> Unsatisfied {
    let reason = match shortage::unsuitable(&too_few.unsuitable, peers, shortage::MAX_NAMES) {
        none if none.is_empty() => "there are not enough other peers".to_owned(),
        unsuitable => format!("not available: {unsuitable}"),
    };
    let needed = factors(pin).map_or(0, |(min, _)| min);
    Unsatisfied { live, needed, candidates: usize::try_from(too_few.candidates).unwrap_or(0), reason }
}
