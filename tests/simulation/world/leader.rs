//! Simulates what the leader does every second: it detects failed peers, removes surplus replicas, repairs pins with
//! too few replicas, and completes the removal of peers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use consensus_svc::coordinator::is_everywhere;
use consensus_svc::pinset::Outcome;
use consensus_svc::repin::plan::away::{self, Assessment, MonitorReport, Observations};
use consensus_svc::repin::plan::gate::{self, Gate};
use consensus_svc::repin::plan::moves::{self, Need};
use consensus_svc::repin::plan::settle::{self, HolderChange};
use consensus_svc::repin::plan::{self, Holders};
use monitor_svc::allocator::{self, Availability, Factors, MemberMetrics, Ranking, Reading};
use monitor_svc::failure_detector::MemberState;
use pinfold_common::model::peerset::PeerState;
use pinfold_proto::connector::holdings_reply::Answer;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types::peer::State;
use pinfold_proto::{monitor, storage, types};

use super::{Leader, Peer, World, checks};
use crate::observers;

impl World {
    pub(super) fn lead(&mut self, leader: &mut Leader) {
        let assessment = self.detect_away(leader);
        self.make_random_request(leader.peer);
        let holders = Holders::new(&self.view.peers, &assessment.ipfs_down);
        self.mark_stored();
        self.settle(leader.peer, &holders);
        self.repair(leader, &assessment);
        self.finish_removal(&holders);
        if self.random.one_in(2)
            && let Some(delayed) = self.delayed.take()
        {
            self.apply_delayed(&delayed);
        }
    }

    fn detect_away(&mut self, leader: &mut Leader) -> Assessment {
        for peer in 0..self.peers.len() {
            if peer != leader.peer && self.is_working(peer) {
                leader.contacts.insert(self.peers[peer].node, self.now);
            }
        }
        let (now, second) = (self.instant(), self.now);
        for (node, heard) in &leader.contacts {
            let id = self.peers[self.index_of_node(*node)].id;
            let heard = self.start + Duration::from_secs(*heard);
            self.peers[leader.peer].detector.record_contact(&id, heard);
        }
        let own = self.testimony(leader.peer);
        let mut others: Vec<MonitorReport> = Vec::new();
        for peer in (0..self.peers.len()).filter(|peer| *peer != leader.peer) {
            if self.is_working(peer) && !self.random.one_in(5) {
                others.push(self.testimony(peer));
            }
        }
        let own = (!self.random.one_in(10)).then_some(own);
        let fresh = self.setup.contact_fresh();
        let in_contact: BTreeSet<u64> =
            leader.contacts.iter().filter(|(_, heard)| second - **heard < fresh).map(|(node, _)| *node).collect();
        let rules = away::Rules {
            grace: Duration::from_secs(self.setup.grace),
            ipfs_down_after: Duration::from_secs(self.setup.down_after),
        };
        let assessment = leader.away_detector.check(&Observations {
            now,
            wall_seconds: self.wall().seconds,
            term: leader.term,
            own_node: self.peers[leader.peer].node,
            peers: &self.view.peers,
            settings: &self.view.settings,
            in_contact: &in_contact,
            own: own.as_ref(),
            others: &others,
            rules,
        });
        self.check_ipfs_down(&assessment);
        for kind in assessment.commands.clone() {
            self.check_verdict(&kind);
            self.commit(kind);
        }
        assessment
    }

    fn testimony(&self, peer: usize) -> MonitorReport {
        let (now, this) = (self.instant(), &self.peers[peer]);
        let word = |row: &types::Peer| {
            let other = &self.peers[self.index_of_node(row.node_id)];
            let mut word = observers::observation(&this.detector, &other.id, row.state(), now)?;
            // As in monitor-svc, the downtime of an IPFS node is the time between the first and the last ping that
            // reported the node as down.
            let down = this.heard_ipfs_down.get(&row.node_id).map_or(0, |(since, last)| last - since);
            word.ipfs_down_for = Duration::from_secs(down);
            Some((other.id.into(), word))
        };
        self.view.peers.members().filter_map(word).collect()
    }

    fn repair(&mut self, leader: &mut Leader, assessment: &Assessment) {
        let rules = gate::Rules {
            is_disabled: false,
            grace: Duration::from_secs(self.setup.grace),
            stop_fraction: 0.5,
            failure_domain: String::new(),
        };
        let now = self.instant();
        let holders = Holders::new(&self.view.peers, &assessment.ipfs_down);
        self.count_losses(&holders);
        match gate::gate(&rules, &self.view.peers, &self.view.settings, assessment, &mut leader.wait, now) {
            Gate::Open => {}
            Gate::Stopped(_) => {
                self.totals.stops += 1;
                return;
            }
            Gate::Disabled | Gate::Paused | Gate::Incomplete(_) | Gate::Waiting(_) | Gate::Replacing => return,
        }
        let is_needy = |pin: &&Arc<types::Pin>| moves::need(pin, &holders) != Need::Nothing;
        let mut needy: Vec<Arc<types::Pin>> = self.pins.iter().filter(is_needy).cloned().collect();
        needy.sort_by_key(|pin| moves::live(pin, &holders));
        needy.truncate(1 + self.random.below(4) as usize);
        let is_idle = needy.is_empty();
        let is_refill = |pin: &&Arc<types::Pin>| matches!(moves::need(pin, &holders), Need::Refill { .. });
        let questions: Vec<monitor::Item> =
            needy.iter().filter(is_refill).map(|pin| moves::question(pin, &holders)).collect();
        let mut answers = self.allocate(leader.peer, &questions).into_iter();
        let mut planned: Vec<storage::Move> = Vec::new();
        for pin in needy {
            let step = match moves::need(&pin, &holders) {
                Need::Nothing => None,
                Need::Vacate => moves::vacated(&pin, &holders),
                Need::Refill { .. } => {
                    let answer = answers.next().expect("an answer for each pin");
                    answer.and_then(|peers| moves::to(&pin, PeerBytes::from_list(peers), &holders))
                }
            };
            if let Some(step) = step {
                self.check_move(leader.peer, &step, assessment);
                planned.push(step);
            }
        }
        if !planned.is_empty() {
            let command = self.command(Kind::Reallocate(storage::Reallocate { moves: planned }));
            if let Some(outcome) = self.send(command) {
                self.count_moves(&outcome);
            }
        }
        if is_idle && self.is_rebalancing() {
            self.balance(leader.peer, &holders);
        } else if is_idle {
            self.restore_spread(leader.peer, &holders);
        }
    }

    pub(super) fn count_moves(&mut self, outcome: &Outcome) {
        self.totals.moves += checks::written(outcome);
        assert!(self.totals.moves <= self.losses, "more moves than holders were lost");
    }

    /// Asks the monitor of the peer `at` to choose peers for each pin. The result for a pin is `None` if too few peers
    /// are suitable.
    pub(super) fn allocate(&mut self, at: usize, questions: &[monitor::Item]) -> Vec<Option<Vec<Vec<u8>>>> {
        if questions.is_empty() {
            return Vec::new();
        }
        let members: Vec<MemberMetrics> = (0..self.peers.len())
            .filter(|peer| self.is_member(*peer))
            .map(|peer| MemberMetrics {
                peer: self.peers[peer].id,
                availability: self.availability(at, peer),
                readings: vec![reading(&self.peers[peer])],
                disk: None,
                domains: self.peers[peer].domains.clone(),
            })
            .collect();
        let mut ranking = Ranking::new(&["freespace".to_owned()], 1, &members, &self.reservations);
        let items: Vec<allocator::Item> = questions.iter().map(item).collect();
        let answers = allocator::allocate(&mut ranking, &items);
        let answer = |outcome| match outcome {
            allocator::Outcome::Peers(peers) => Some(peers.iter().map(|peer| peer.to_bytes()).collect()),
            allocator::Outcome::TooFew(_) => None,
        };
        answers.into_iter().map(answer).collect()
    }

    /// The state of a peer, as seen by the monitor of the peer `at`.
    pub(super) fn availability(&self, at: usize, peer: usize) -> Availability {
        let (now, id) = (self.instant(), &self.peers[peer].id);
        match self.state(peer) {
            State::Draining => return Availability::Draining,
            State::Away | State::Removed => return Availability::Away,
            State::Healthy => {}
        }
        let this = &self.peers[at];
        let Some(verdict) = this.detector.verdict(id, PeerState::Healthy, now) else { return Availability::NeverHeard };
        let is_degraded =
            this.heard_ipfs_down.contains_key(&self.peers[peer].node) || this.detector.flapping(id, now).is_some();
        match verdict.state {
            MemberState::Away => Availability::Away,
            MemberState::Suspect => Availability::Suspect,
            MemberState::Healthy if !verdict.is_alive => Availability::NeverHeard,
            MemberState::Healthy if is_degraded => Availability::Degraded,
            MemberState::Healthy => Availability::Available,
        }
    }

    fn settle(&mut self, leader: usize, holders: &Holders) {
        let sites = self.sites(leader);
        let mut settles = Vec::new();
        let mut taken_back = Vec::new();
        let pins = self.pins.clone();
        for pin in pins.iter().filter(|pin| !pin.leaving.is_empty()) {
            let mut reported: BTreeMap<&Vec<u8>, Answer> = BTreeMap::new();
            for bytes in settle::to_ask(pin, holders, &sites) {
                let peer = self.index_of(bytes);
                let answers = self.is_working(peer) && !self.peers[peer].ipfs_is_down && !self.random.one_in(6);
                let copy = match self.peers[peer].copies.contains(&pin.cid) {
                    _ if !answers => Answer::Unknown,
                    true => Answer::Held,
                    false => Answer::No,
                };
                reported.insert(bytes, copy);
            }
            let copy = |peer: &PeerBytes| reported.get(&peer.to_vec()).copied().unwrap_or(Answer::Unknown);
            match settle::next_change(pin, holders, &sites, copy) {
                Some(HolderChange::Release(settle)) => {
                    let keeps = |peer: &&Vec<u8>| !settle.drop.contains(peer);
                    let leaving = pin.leaving.iter().filter(keeps).cloned().collect();
                    self.check_copies(pin, &types::Pin { leaving, ..pin.as_ref().clone() });
                    settles.push(settle);
                }
                Some(HolderChange::TakeBack(step)) => {
                    self.check_taken_back(pin, &step);
                    taken_back.push(step);
                }
                None => {}
            }
        }
        self.totals.settles += settles.len() as u64;
        self.totals.taken_back += taken_back.len() as u64;
        if !settles.is_empty() {
            self.commit(Kind::SettleMany(storage::SettleMany { settles }));
        }
        if !taken_back.is_empty() {
            self.commit(Kind::Reallocate(storage::Reallocate { moves: taken_back }));
        }
    }

    /// Completes the removal of a peer. It must not have any allocations, other peers must have all pins that are
    /// replicated on all peers, and a majority of the remaining voters must be running.
    fn finish_removal(&mut self, holders: &Holders) {
        let removing = |peer: &usize| self.view.peers.node(self.peers[*peer].node).is_some_and(|row| row.removing);
        let going = (0..self.peers.len()).filter(removing).find(|peer| {
            let bytes = &self.peers[*peer].bytes;
            let is_named = |pin: &Arc<types::Pin>| pin.allocations.contains(bytes) || pin.leaving.contains(bytes);
            let outlives = |pin: &Arc<types::Pin>| !is_everywhere(pin) || self.outlives(*peer, pin, holders);
            self.has_majority_without(*peer) && !self.pins.iter().any(is_named) && self.pins.iter().all(outlives)
        });
        if let Some(peer) = going {
            self.totals.removed += 1;
            self.check_nothing_orphaned(peer);
            self.remove(peer, true);
        }
    }

    fn outlives(&self, going: usize, pin: &types::Pin, holders: &Holders) -> bool {
        let copy = |peer: usize| match self.peers[peer].copies.contains(&pin.cid) {
            _ if !self.is_working(peer) || self.peers[peer].ipfs_is_down => Answer::Unknown,
            true => Answer::Held,
            false => Answer::No,
        };
        let stays = |peer: &usize| {
            let bytes = &self.peers[*peer].bytes;
            *peer != going
                && holders.state_of(PeerBytes::of(bytes)).counts()
                && self.view.peers.member(PeerBytes::of(bytes)).is_some_and(|row| !row.removing)
        };
        let own = match holders.state_of(PeerBytes::of(&self.peers[going].bytes)) {
            plan::HolderState::Away | plan::HolderState::Gone => Answer::Unknown,
            plan::HolderState::Live | plan::HolderState::IpfsDown | plan::HolderState::Draining => copy(going),
        };
        settle::has_nothing(pin, own, true)
            || (0..self.peers.len()).filter(stays).any(|peer| copy(peer) == Answer::Held)
    }

    /// Checks that the removed peer does not have the only replica of a pin that is replicated on all peers.
    fn check_nothing_orphaned(&self, peer: usize) {
        let has_other =
            |cid: &Vec<u8>| (0..self.peers.len()).any(|other| other != peer && self.peers[other].copies.contains(cid));
        let is_orphaned = |pin: &&Arc<types::Pin>| {
            is_everywhere(pin) && self.peers[peer].copies.contains(&pin.cid) && !has_other(&pin.cid)
        };
        let orphaned = self.pins.iter().find(is_orphaned);
        assert!(orphaned.is_none(), "peer {peer} is removed with the only replica of {orphaned:?}");
    }

    pub(super) fn has_majority_without(&self, peer: usize) -> bool {
        let staying = self.view.peers.members().count() - 1;
        let running = self.working() - usize::from(self.is_working(peer));
        running * 2 > staying
    }

    pub(super) fn remove(&mut self, peer: usize, only_if_removing: bool) {
        self.log_event(|| format!("peer {peer} is removed"));
        let (peer_id, node_id) = (self.peers[peer].bytes.clone(), self.peers[peer].node);
        let outcome =
            self.commit(Kind::Remove(storage::Remove { peer_id, node_id, only_if_removing, pending_since: 0 }));
        assert!(matches!(outcome, Outcome::Peer(_)), "{outcome:?}");
        self.forget_peer(peer);
    }
}

/// Returns the peer's metric for free space. Peers whose disk is not full always report the same value, so that
/// allocations depend only on the CID.
fn reading(peer: &Peer) -> Reading<'static> {
    match peer.is_full {
        true => Reading::Invalid,
        false => Reading::Usable { weight: 1 << 30, value: "1", partitionable: false },
    }
}

fn item(question: &monitor::Item) -> allocator::Item {
    let peers = |list: &[Vec<u8>]| pinfold_common::ids::peers_from_bytes(list).expect("peer IDs");
    allocator::Item {
        cid: question.cid.clone(),
        factors: Factors::parse(question.replication_factor_min, question.replication_factor_max).expect("factors"),
        current: peers(&question.current),
        priority: peers(&question.priority),
        exclude: peers(&question.exclude),
        growth: question.growth(),
        size_bytes: question.size_bytes,
        stocked: Vec::new(),
        displaceable: Vec::new(),
    }
}
