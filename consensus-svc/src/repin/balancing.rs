//! Moves copies to better peers, on the leader, when no pin with too few copies can be moved. Badly spread pins move by
//! themselves. Pins move from full peers to emptier ones when an operator runs `ctl rebalance`. That request is a
//! replicated setting, so that a new leader continues the work.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::storage;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types::{PeerLoad, Pin};

use super::Repin;
use super::plan::away::maintained_until;
use super::plan::balance::{self, Loads, Phase};
use super::plan::budget::Allowance;
use super::plan::sites::Sites;
use super::plan::versions::{Group, Versions};
use super::plan::{Holders, REBALANCE, moves};
use super::walk::PAGE;
use crate::cluster::changes;
use crate::cluster::unreadable;
use crate::pinset::tally::Subject;
use crate::store::Facts;

/// With more pins, the plan shows the shares of the peers instead of the result of each move.
const MAX_PLANNED_PINS: u64 = 100_000;
/// After a search for badly spread pins that has moved none, the pause is this many times as long as the search, within
/// these limits.
const PAUSE_FACTOR: u32 = 20;
const MIN_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(600);

/// The result of one step of rebalancing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// There is nothing to move, or rebalancing waits until peers have confirmed their new copies.
    Idle,
    /// This many pins and bytes were moved, and more pins remain to be read.
    Moved { pins: usize, bytes: u64 },
}

/// The progress of rebalancing on one leader. A new leader starts from the beginning.
#[derive(Debug, Default)]
pub(super) struct Balancer {
    round: Option<Round>,
    /// No search for badly spread pins begins before this time.
    pause_until: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    /// What `ctl rebalance` asks for.
    Balance,
    Spread,
}

/// One pass over the pinset for each phase.
#[derive(Debug)]
struct Round {
    goal: Goal,
    began: Instant,
    /// Pins that stay where they are, because they lack copies.
    skipped: HashSet<CidBytes>,
    holders: Holders,
    sites: Arc<Sites>,
    loads: Loads,
    versions: Versions,
    /// The first one is that of the current pass.
    phases: VecDeque<Phase>,
    /// Where the next page of the pass begins. `None`: the last page has been read.
    after: Option<CidBytes>,
    unseen: VecDeque<Pin>,
    has_moved: bool,
}

/// Returns the peers that take part in rebalancing: those that can get pins and are not in maintenance.
fn taking_part(facts: &Facts, holders: &Holders) -> Vec<PeerBytes> {
    let now = Timestamp::now().seconds;
    let is_at_work = |peer: &&PeerBytes| {
        let row = facts.peers.member(peer);
        row.is_some_and(|row| maintained_until(&facts.settings, row.node_id).is_none_or(|until| until <= now))
    };
    holders.live().filter(is_at_work).cloned().collect()
}

async fn loads(repin: &Repin, holders: &Holders, sites: Arc<Sites>) -> Result<Loads> {
    let peers = taking_part(&repin.cluster.state.facts(), holders);
    let tallies = repin.cluster.state.tallies();
    let mut loads = in_background(move || Loads::new(&peers, &sites, &tallies)).await?;
    for (peer, incoming) in repin.status.lock().incoming() {
        loads.reserve(&peer, incoming.bytes);
    }
    Ok(loads)
}

async fn in_background<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::internal(format!("plan a rebalance: {error}")))
}

impl Balancer {
    /// After an error, the caller tries again.
    pub async fn advance(
        &mut self,
        repin: &Repin,
        term: u64,
        holders: &Holders,
        allowance: Allowance,
    ) -> Result<Progress> {
        let Some(goal) = goal(repin) else {
            self.round = None;
            return Ok(Progress::Idle);
        };
        let mut round = match self.round.take().filter(|round| round.goal == goal && round.holders == *holders) {
            Some(round) => round,
            None if goal == Goal::Spread && self.pause_until.is_some_and(|until| Instant::now() < until) => {
                return Ok(Progress::Idle);
            }
            None => Round::begin(repin, goal, holders).await?,
        };
        let Some(phase) = round.phases.front().copied() else {
            // The next round looks at the pins whose moves have ended in the meantime.
            if !round.has_moved {
                self.finish(repin, term, &round).await?;
            }
            return Ok(Progress::Idle);
        };
        let progress = round.advance(repin, term, phase, allowance).await?;
        self.round = Some(round);
        Ok(progress)
    }

    async fn finish(&mut self, repin: &Repin, term: u64, round: &Round) -> Result<()> {
        match round.goal {
            Goal::Balance => {
                repin.set(term, REBALANCE, String::new()).await?;
                tracing::info!("rebalancing is complete");
            }
            Goal::Spread => {
                let pause = (round.began.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
                self.pause_until = Some(Instant::now() + pause);
            }
        }
        Ok(())
    }
}

/// A rebalance also restores the spread.
fn goal(repin: &Repin) -> Option<Goal> {
    if repin.cluster.state.facts().settings.get(REBALANCE).is_some_and(|wish| !wish.is_empty()) {
        return Some(Goal::Balance);
    }
    repin.status.lock().left_to_balance = 0;
    let has_work = repin.spread().is_some_and(|spread| spread.spreadable > 0);
    has_work.then_some(Goal::Spread)
}

impl Round {
    async fn begin(repin: &Repin, goal: Goal, holders: &Holders) -> Result<Round> {
        let sites = repin.read_sites().await?;
        let mut loads = loads(repin, holders, sites.clone()).await?;
        let mut skipped = HashSet::new();
        let phases = match goal {
            Goal::Balance => Phase::ALL.into_iter().skip_while(|phase| !loads.needs(*phase)).collect(),
            Goal::Spread => {
                // Nobody has asked for these moves, so they must neither fill a disk nor be undone by a replacement.
                for peer in holders.live() {
                    loads.reserve(peer, sites.free_bytes(peer) - sites.room_bytes(peer));
                }
                for peer in repin.status.lock().recently_stuck(Instant::now()) {
                    loads.exclude(&peer);
                }
                let counted = repin.counted().await.map_err(unreadable)?;
                skipped.extend(counted.under_replicated.cids.iter().chain(&counted.damaged.cids).cloned());
                VecDeque::from([Phase::Spread])
            }
        };
        Ok(Round {
            goal,
            began: Instant::now(),
            skipped,
            holders: holders.clone(),
            sites,
            loads,
            phases,
            versions: Versions::new(&repin.cluster.state.facts().names),
            after: Some(CidBytes::default()),
            unseen: VecDeque::new(),
            has_moved: false,
        })
    }

    /// Ends the current pass, and skips the following phases as long as they have nothing to move.
    fn begin_next_pass(&mut self) {
        self.phases.pop_front();
        while self.phases.front().is_some_and(|phase| !self.loads.needs(*phase)) {
            self.phases.pop_front();
        }
        self.after = Some(CidBytes::default());
    }

    /// Returns the pins that move with this one. `None` if another one of them stands for the group.
    async fn group_of(&self, repin: &Repin, pin: &Pin) -> Result<Option<Group>> {
        let pins = match self.versions.beside(pin.cid()) {
            [] | [_] => vec![pin.clone()],
            cids => {
                let mut found = repin.cluster.state.get_many(cids).await.map_err(unreadable)?;
                cids.iter().filter_map(|cid| found.remove(cid)).collect()
            }
        };
        Ok(self.versions.group(pins).into_iter().find(|group| group.merged.cid == pin.cid))
    }

    /// Looks at the next pins, and moves some of them.
    async fn advance(&mut self, repin: &Repin, term: u64, phase: Phase, mut allowance: Allowance) -> Result<Progress> {
        if self.unseen.is_empty() {
            let Some(after) = &self.after else {
                self.begin_next_pass();
                return Ok(Progress::Moved { pins: 0, bytes: 0 });
            };
            let chunk = repin.cluster.state.list(after, PAGE, &[]).await.map_err(unreadable)?;
            self.unseen = changes::decode(&chunk).map_err(unreadable)?.into();
            self.after = chunk.next.map(CidBytes::from);
        }

        let saturated = repin.saturated();
        let mut planned = Vec::new();
        let mut given = Vec::new();
        let mut bytes = 0;
        let mut is_waiting = false;
        while allowance.is_left()
            && let Some(pin) = self.unseen.pop_front()
        {
            let Some(Group { merged, pins }) = self.group_of(repin, &pin).await? else { continue };
            let lacks_copies = !merged.stored || pins.iter().any(|pin| self.skipped.contains(pin.cid()));
            if self.goal == Goal::Spread && lacks_copies {
                continue;
            }
            let Some(change) = self.loads.plan(&merged, phase, &self.sites, &self.holders) else { continue };
            let new: Vec<_> =
                pins.iter().flat_map(|pin| moves::new_copies(pin, &change, repin.mean_item_bytes())).collect();
            if new.iter().any(|(peer, _)| saturated.contains(peer)) {
                // Wait if no other peer can get pins. Otherwise, this pin gets its turn in the next round.
                self.has_moved = true;
                is_waiting = !self.loads.has_target(phase, &saturated);
                if is_waiting {
                    self.unseen.push_front(pin);
                    break;
                }
                continue;
            }
            self.loads.record(&merged, &change);
            let size: u64 = new.iter().map(|(_, bytes)| bytes).sum();
            allowance.spend(size);
            bytes += size;
            given.extend(new);
            planned.extend(pins.iter().filter_map(|pin| moves::to(pin, change.allocations().to_vec(), &self.holders)));
        }
        if planned.is_empty() {
            return Ok(if is_waiting { Progress::Idle } else { Progress::Moved { pins: 0, bytes: 0 } });
        }

        // A pin that has changed in the meantime does not move. The next round has the right loads again.
        self.has_moved = true;
        let moved = repin.change_pins(term, planned, |moves| Kind::Reallocate(storage::Reallocate { moves })).await?;
        if self.goal == Goal::Spread {
            metrics::counter!("pinfold_consensus_repin_moved_total").increment(moved as u64);
            let mut status = repin.status.lock();
            status.moved += moved as u64;
            status.moved_to(moved, given);
            return Ok(Progress::Moved { pins: moved, bytes });
        }
        metrics::counter!("pinfold_consensus_repin_rebalanced_total").increment(moved as u64);

        let excess: f64 =
            self.holders.live().filter_map(|peer| self.loads.excess(peer)).map(|bytes| bytes.max(0.0)).sum();
        let mut status = repin.status.lock();
        status.rebalanced += moved as u64;
        status.rebalanced_bytes += bytes;
        status.left_to_balance = (excess / self.loads.mean_weight()) as u64;
        status.moved_to(moved, given);
        Ok(Progress::Moved { pins: moved, bytes })
    }
}

/// Returns what each member holds now, and what it would hold after a rebalance.
pub(super) async fn plan(repin: &Repin) -> Result<Vec<PeerLoad>> {
    let state = &repin.cluster.state;
    let facts = state.facts();
    let tallies = state.tallies();
    let sites = repin.read_sites().await?;
    let holders = repin.holders(&facts.peers);
    let mut loads = loads(repin, &holders, sites.clone()).await?;

    let all = tallies.of(&Subject::All);
    let present = |peer: &PeerBytes| {
        let tally = tallies.of(&Subject::Peer(peer.clone()));
        let bytes = tally.bytes.saturating_add(all.everywhere_bytes);
        let takes_part = loads.excess(peer).is_some();
        let capacity_bytes = sites.disk(peer).map_or(0, |disk| disk.capacity_bytes);
        let share = if takes_part { tally.pins } else { 0 };
        PeerLoad {
            peer_id: peer.to_vec(),
            pins: tally.pins,
            share,
            takes_part,
            capacity_bytes,
            bytes,
            share_bytes: bytes,
            ..PeerLoad::default()
        }
    };
    let mut peers: Vec<PeerLoad> = facts.peers.storing().map(|row| present(row.peer_id())).collect();
    peers.sort_by(|left, right| left.peer_id.cmp(&right.peer_id));

    if all.pins > MAX_PLANNED_PINS {
        estimate_moves(&mut peers, &loads, balance::mean_bytes(all));
        return Ok(peers);
    }

    let groups = Versions::new(&facts.names).group(allocated_pins(repin).await?);
    let (pins, counts): (Vec<Pin>, Vec<u64>) =
        groups.into_iter().map(|group| (group.merged, group.pins.len() as u64)).unzip();
    in_background(move || {
        for (at, change) in loads.plan_all(&pins, &sites, &holders) {
            let pin = &pins[at];
            for peer in &mut peers {
                let had_copy = pin.allocations().contains(peer.peer_id());
                let will_have_copy = change.allocations().contains(peer.peer_id());
                if had_copy && !will_have_copy {
                    record_sent(peer, counts[at], pin.size_bytes);
                } else if will_have_copy && !had_copy {
                    record_received(peer, counts[at], pin.size_bytes);
                }
            }
        }
        peers
    })
    .await
}

/// Assumes that each peer reaches its share by moving pins of the mean size.
fn estimate_moves(peers: &mut [PeerLoad], loads: &Loads, mean_bytes: u64) {
    if !loads.needs(Phase::Exact) {
        return;
    }
    for peer in peers {
        let excess_pins = loads.excess(peer.peer_id()).unwrap_or(0.0) / loads.mean_weight();
        let pins = excess_pins.abs() as u64;
        let bytes = (excess_pins.abs() * mean_bytes as f64) as u64;
        if excess_pins > 0.0 {
            record_sent(peer, pins, bytes);
        } else {
            record_received(peer, pins, bytes);
        }
    }
}

/// Reads all pins that have allocations.
async fn allocated_pins(repin: &Repin) -> Result<Vec<Pin>> {
    let mut pins = Vec::new();
    let mut next = Some(CidBytes::default());
    while let Some(after) = next {
        let chunk = repin.cluster.state.list(&after, PAGE, &[]).await.map_err(unreadable)?;
        let page = changes::decode(&chunk).map_err(unreadable)?;
        pins.extend(page.into_iter().filter(|pin| !pin.allocations.is_empty()).map(without_labels));
        next = chunk.next.map(CidBytes::from);
    }
    Ok(pins)
}

/// Frees the memory of what does not matter for a plan.
fn without_labels(mut pin: Pin) -> Pin {
    let options = pin.options.get_or_insert_default();
    options.name = String::new();
    options.metadata = Default::default();
    options.origins = Vec::new();
    pin.owner_options.retain(|request| !request.chosen_peers.is_empty());
    pin.owner_options.iter_mut().for_each(|request| request.labels = None);
    Pin { owners: Vec::new(), file_name: String::new(), ..pin }
}

fn record_sent(peer: &mut PeerLoad, pins: u64, bytes: u64) {
    peer.gives += pins;
    peer.gives_bytes += bytes;
    peer.share = peer.share.saturating_sub(pins);
    peer.share_bytes = peer.share_bytes.saturating_sub(bytes);
}

fn record_received(peer: &mut PeerLoad, pins: u64, bytes: u64) {
    peer.takes += pins;
    peer.share += pins;
    peer.share_bytes += bytes;
}
