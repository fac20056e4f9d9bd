//! Checks the properties that must hold after every step, and those that must hold when all failures have ended.

use std::collections::BTreeSet;
use std::sync::Arc;

use consensus_svc::coordinator::{Draft, is_everywhere};
use consensus_svc::pinset::{ItemOutcome, Outcome};
use consensus_svc::repin::plan::away::Assessment;
use consensus_svc::repin::plan::moves::{self, Need};
use consensus_svc::repin::plan::{HolderState, Holders, factors};
use monitor_svc::allocator;
use pinfold_common::model::pin::PinRequest;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types::peer::State;
use pinfold_proto::{storage, types};

use super::{DelayedCommand, Peer, World};

/// The number of pins that a command has changed.
pub(super) fn written(outcome: &Outcome) -> u64 {
    let Outcome::Items(items) = outcome else { panic!("{outcome:?}") };
    items.iter().filter(|item| matches!(item, ItemOutcome::Written(_))).count() as u64
}

/// Whether every part of the command was applied or finally refused. False if some pins have changed since the command
/// was created, so that it must be repeated.
pub(super) fn is_final(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Items(items) => !items.iter().any(|item| matches!(item, ItemOutcome::Stale(_))),
        Outcome::Peer(_) | Outcome::Done | Outcome::Refused(_) => true,
    }
}

/// Whether a pin is the same as the requested one. Only its allocations and revision may differ.
fn matches_request(pin: &types::Pin, requested_pin: &types::Pin) -> bool {
    pin.cid == requested_pin.cid
        && pin.options == requested_pin.options
        && pin.r#type == requested_pin.r#type
        && pin.max_depth == requested_pin.max_depth
        && pin.reference == requested_pin.reference
        && pin.timestamp == requested_pin.timestamp
}

impl World {
    // --- the log

    /// Updates the expected pinset according to the user requests in this command.
    pub(super) fn record_requests(&mut self, command: &storage::Command, outcome: &Outcome) {
        let (Some(kind), Outcome::Items(items)) = (&command.command, outcome) else { return };
        match kind {
            Kind::PutMany(many) => {
                for (put, item) in many.puts.iter().zip(items) {
                    let pin = put.pin.clone().expect("a pin");
                    if *item == ItemOutcome::Written(self.index) {
                        self.record_put(put, pin);
                    }
                }
            }
            Kind::UnpinMany(many) => {
                for (unpin, item) in many.unpins.iter().zip(items) {
                    if matches!(item, ItemOutcome::Removed(_)) && self.requested.remove(&unpin.cid).is_some() {
                        self.totals.unpinned += 1;
                        self.available_at_source.remove(&unpin.cid);
                    }
                }
            }
            _ => {}
        }
    }

    fn record_put(&mut self, put: &storage::Put, mut pin: types::Pin) {
        let is_update = pin.options.as_ref().is_some_and(|options| !options.pin_update.is_empty());
        match put.expected_revision {
            _ if is_update => self.totals.updated += 1,
            0 => self.totals.pinned += 1,
            _ => self.totals.repinned += 1,
        }
        if put.expected_revision == 0 {
            self.available_at_source.insert(pin.cid.clone());
        }
        pin.timestamp.get_or_insert_default();
        self.losses += u64::from(moves::need(&pin, &self.holders) != Need::Nothing);
        self.requested.insert(pin.cid.clone(), pin);
    }

    /// Checks that the changed pins match the user requests: no pin is missing or unexpected, all options are correct,
    /// and the number of allocations is between the minimum and the maximum.
    pub(super) fn check_entries(&self, changed: &BTreeSet<CidBytes>) {
        assert_eq!(self.pins.len(), self.requested.len(), "number of pins, stored and requested");
        for cid in changed.iter().map(|cid| &**cid) {
            let Some(pin) = self.stored_pin(cid) else {
                assert!(!self.requested.contains_key(cid), "a pin disappeared without an unpin");
                continue;
            };
            let requested_pin =
                self.requested.get(cid).unwrap_or_else(|| panic!("a pin is back after its unpin: {pin:?}"));
            assert!(matches_request(&pin, requested_pin), "{pin:?}\ndiffers from the request: {requested_pin:?}");
            assert_eq!(pin.revision, self.index);
            match factors(&pin) {
                Some((min, max)) => assert!((min..=max).contains(&pin.allocations.len()), "{pin:?}"),
                None => assert!(pin.allocations.is_empty() && pin.leaving.is_empty(), "{pin:?}"),
            }
        }
    }

    pub(super) fn check_delayed(&mut self, delayed: &DelayedCommand, before: &[Arc<types::Pin>], outcome: &Outcome) {
        if delayed.is_known {
            self.totals.repeated += 1;
            assert_eq!(before, self.pins.as_slice(), "a repeated command took effect twice: {:?}", delayed.command);
            return;
        }
        self.totals.delayed += 1;
        let revision_of = |cid: &Vec<u8>| before.iter().find(|pin| pin.cid == *cid).map_or(0, |pin| pin.revision);
        let expected: Vec<(&Vec<u8>, u64)> = match &delayed.command.command {
            Some(Kind::Reallocate(many)) => {
                self.count_delayed_moves(many);
                self.count_moves(outcome);
                many.moves.iter().map(|step| (&step.cid, step.expected_revision)).collect()
            }
            Some(Kind::PutMany(many)) => {
                many.puts.iter().map(|put| (&put.pin.as_ref().expect("a pin").cid, put.expected_revision)).collect()
            }
            Some(Kind::UnpinMany(many)) => {
                many.unpins.iter().map(|unpin| (&unpin.cid, unpin.expected_revision)).collect()
            }
            other => panic!("{other:?}"),
        };
        for (cid, revision) in expected {
            let is_same = self.stored_pin(cid).as_ref() == before.iter().find(|pin| pin.cid == *cid);
            assert!(
                is_same || revision == revision_of(cid),
                "a command for an older revision took effect: {:?}",
                delayed.command
            );
        }
    }

    /// Counts the pins that may now lack replicas, because a delayed command has allocated them to a peer that has
    /// failed in the meantime.
    fn count_delayed_moves(&mut self, many: &storage::Reallocate) {
        let is_needy = |step: &&storage::Move| {
            self.stored_pin(&step.cid).is_some_and(|pin| moves::need(&pin, &self.holders) != Need::Nothing)
        };
        self.losses += many.moves.iter().filter(is_needy).count() as u64;
    }

    // --- failure detection

    /// Checks that the leader declares a peer away only once, and only if the peer has sent no pings for the whole
    /// grace period.
    pub(super) fn check_verdict(&mut self, kind: &Kind) {
        match kind {
            Kind::PeerAway(away) => {
                self.totals.aways += 1;
                let peer = self.index_of_node(away.node_id);
                self.log_event(|| format!("peer {peer} is away"));
                assert!(!self.is_working(peer), "peer {peer} is healthy, but was declared away");
                let silent = self.now - self.peers[peer].last_ran;
                assert!(silent >= self.setup.grace, "peer {peer} was silent for only {silent} s");
                assert!(
                    matches!(self.state(peer), State::Healthy | State::Draining),
                    "peer {peer} was declared away twice"
                );
            }
            Kind::PeerBack(back) => {
                self.totals.returns += 1;
                let peer = self.index_of_node(back.node_id);
                self.log_event(|| format!("peer {peer} has returned"));
                assert_eq!(self.state(peer), State::Away);
            }
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn check_ipfs_down(&mut self, assessment: &Assessment) {
        self.totals.ipfs_down += assessment.ipfs_down.len() as u64;
        for bytes in &assessment.ipfs_down {
            assert!(self.peers[self.index_of(bytes)].ipfs_was_ever_down, "the IPFS node of this peer was never down");
        }
    }

    /// Counts the pins on peers that have just failed or left. Re-pinning may have to move these pins.
    pub(super) fn count_losses(&mut self, holders: &Holders) {
        for peer in &self.peers {
            let (before, after) =
                (self.holders.state_of(PeerBytes::of(&peer.bytes)), holders.state_of(PeerBytes::of(&peer.bytes)));
            if after != before && after != HolderState::Live {
                let named = |pin: &&Arc<types::Pin>| pin.allocations.contains(&peer.bytes);
                self.losses += self.pins.iter().filter(named).count() as u64;
            }
        }
        self.holders = holders.clone();
    }

    // --- moves and user requests

    /// Checks that re-pinning moves a pin only if necessary, respects the replication factors, and chooses only
    /// suitable peers. If the pin still has its minimum number of replicas, only draining peers and former members may
    /// be replaced.
    pub(super) fn check_move(&self, leader: usize, step: &storage::Move, assessment: &Assessment) {
        let pin = self.stored_pin(&step.cid).expect("a pin");
        let (min, max) = factors(&pin).expect("pins that are replicated everywhere never move");
        let counts = |bytes: &&Vec<u8>| {
            let peer = self.index_of(bytes);
            self.state(peer) == State::Healthy && !assessment.ipfs_down.contains(PeerBytes::of(bytes))
        };
        let is_leaving = |bytes: &&Vec<u8>| {
            let row = self.view.peers.member(PeerBytes::of(bytes));
            row.is_none_or(|row| row.draining)
        };
        let live = pin.allocations.iter().filter(counts).count();
        if live < min {
            let missed = step.allocations.iter().find(|peer| !counts(peer));
            assert!(missed.is_none(), "allocated to an unavailable peer: {step:?}");
        } else {
            let stays: Vec<&Vec<u8>> = pin.allocations.iter().filter(|peer| !is_leaving(peer)).collect();
            assert_ne!(stays.len(), pin.allocations.len(), "moved although it had its minimum: {pin:?}");
            assert!(step.allocations.iter().eq(stays), "{pin:?}: {step:?}");
        }
        assert!((min..=max).contains(&step.allocations.len()), "{step:?}");
        let lost = pin.allocations.iter().filter(counts).find(|peer| !step.allocations.contains(peer));
        assert!(lost.is_none(), "an available peer lost its allocation: {step:?}");
        for holder in step.allocations.iter().filter(|peer| !pin.allocations.contains(peer)) {
            self.check_new_holder(leader, holder);
        }
        self.check_leaving(&pin, step);
        self.check_copies(&pin, &moved(&pin, step));
    }

    /// Checks that former holders keep their replicas until the new holders have the whole content.
    fn check_leaving(&self, pin: &types::Pin, step: &storage::Move) {
        let is_member = |peer: &&Vec<u8>| self.view.peers.member(PeerBytes::of(peer)).is_some();
        let goes = pin.allocations.iter().chain(&pin.leaving).filter(|peer| !step.allocations.contains(peer));
        let mut forgotten = goes.filter(is_member).filter(|peer| !step.leaving.contains(peer));
        assert!(forgotten.next().is_none(), "a replica is removed too early: {pin:?}: {step:?}");
    }

    fn check_new_holder(&self, leader: usize, bytes: &[u8]) {
        let peer = self.index_of(bytes);
        let can_take = match self.availability(leader, peer) {
            allocator::Availability::Available | allocator::Availability::Degraded => !self.peers[peer].is_full,
            _ => false,
        };
        assert!(can_take, "peer {peer} cannot store more, but received an allocation");
    }

    pub(super) fn check_taken_back(&self, pin: &types::Pin, step: &storage::Move) {
        let (min, max) = factors(pin).expect("factors");
        assert!((min..=max).contains(&step.allocations.len()), "{step:?}");
        for holder in step.allocations.iter().filter(|peer| !pin.allocations.contains(peer)) {
            assert!(pin.leaving.contains(holder) && self.state(self.index_of(holder)) == State::Healthy, "{step:?}");
        }
        self.check_copies(pin, &moved(pin, step));
    }

    /// Checks that a rebalancing move replaces holders of a pin with peers that have fewer pins.
    pub(super) fn check_balance(&self, leader: usize, pin: &types::Pin, step: &storage::Move) {
        let count = |peer: &Vec<u8>| self.pins.iter().filter(|pin| pin.allocations.contains(peer)).count();
        let gone = pin.allocations.iter().filter(|peer| !step.allocations.contains(peer));
        let new = step.allocations.iter().filter(|peer| !pin.allocations.contains(peer));
        assert_eq!(step.allocations.len(), pin.allocations.len(), "{step:?}");
        let evens_out = gone.map(count).min() > new.clone().map(count).max();
        assert!(evens_out || self.has_places(), "moved to a peer with more pins: {step:?}");
        assert!(self.zones_of(&step.allocations) >= self.zones_of(&pin.allocations), "spread worse: {step:?}");
        new.for_each(|target| self.check_new_holder(leader, target));
        self.check_leaving(pin, step);
        self.check_copies(pin, &moved(pin, step));
    }

    pub(super) fn check_draft(
        &mut self,
        leader: usize,
        request: &PinRequest,
        source: Option<&types::Pin>,
        draft: &Draft,
    ) {
        assert_eq!(draft.pin.options, Some(World::expected_options(request, source)));
        for holder in World::new_holders(draft) {
            match source {
                None => self.check_new_holder(leader, holder),
                // With `pin_update`, the new pin gets the holders of the old one, except for peers that are away or
                // removed.
                Some(_) => assert!(self.view.peers.can_take(PeerBytes::of(holder)), "{draft:?}"),
            }
        }
        if let Some(existing) = &draft.existing {
            self.check_copies(existing, &draft.pin);
        }
    }

    /// Checks that a change does not leave a pin with fewer complete replicas than its minimum.
    pub(super) fn check_copies(&self, before: &types::Pin, after: &types::Pin) {
        if let Err((had, have)) = self.copies_left(before, after) {
            panic!("{had} replicas, of which {have} are left: {before:?}\nbecomes {after:?}");
        }
    }

    /// Fails if too few complete replicas are left. The error contains their numbers before and after the change.
    fn copies_left(&self, before: &types::Pin, after: &types::Pin) -> Result<(), (usize, usize)> {
        let kept = |pin: &types::Pin| {
            let is_kept = |peer: &&Peer| {
                is_everywhere(pin) || pin.allocations.contains(&peer.bytes) || pin.leaving.contains(&peer.bytes)
            };
            self.peers.iter().filter(is_kept).filter(|peer| peer.copies.contains(&pin.cid)).count()
        };
        let (had, have) = (kept(before), kept(after));
        let min = factors(after).map_or(had, |(min, _)| min);
        if have >= had.min(min) { Ok(()) } else { Err((had, have)) }
    }

    // --- after healing

    pub(super) fn has_all_replicas(&self, pin: &types::Pin) -> bool {
        let has = |peer: usize| self.is_member(peer) && self.peers[peer].copies.contains(&pin.cid);
        if is_everywhere(pin) {
            return (0..self.peers.len()).all(|peer| has(peer) || !self.is_member(peer));
        }
        pin.allocations.iter().all(|bytes| has(self.index_of(bytes)))
    }

    /// Describes the first difference between the cluster and the state that the users have requested. Returns `None`
    /// if there is none.
    pub(super) fn difference_from_request(&self) -> Option<String> {
        if self.is_rebalancing() || self.delayed.is_some() {
            return Some("a rebalance or a delayed command is pending".to_owned());
        }
        for row in self.view.peers.members() {
            let is_done = match row.state() {
                State::Healthy => true,
                State::Draining => !row.removing && !self.pins.iter().any(|p| p.allocations.contains(&row.peer_id)),
                State::Away | State::Removed => false,
            };
            if self.leader().is_some_and(|leader| self.peers[leader].heard_ipfs_down.contains_key(&row.node_id)) {
                return Some(format!("the leader has not heard that the IPFS node of node {} is back", row.node_id));
            }
            if !is_done {
                return Some(format!("node {} is {:?} or still has pins", row.node_id, row.state()));
            }
        }
        for pin in self.pins.iter() {
            if !pin.leaving.is_empty() || !self.has_all_replicas(pin) {
                return Some(format!("a replica is missing: {pin:?}"));
            }
            let is_surplus = |peer: &&Peer| !is_everywhere(pin) && !pin.allocations.contains(&peer.bytes);
            if self.peers.iter().filter(is_surplus).any(|peer| peer.copies.contains(&pin.cid)) {
                return Some(format!("there are surplus replicas: {pin:?}"));
            }
        }
        if let Some(pin) = self.pins.iter().find(|pin| self.is_badly_spread(pin)) {
            return Some(format!("replicas share a zone or a machine: {pin:?}"));
        }
        let is_unpinned = |cid: &Vec<u8>| !self.requested.contains_key(cid);
        let left_over = self.peers.iter().find(|peer| peer.copies.iter().any(is_unpinned));
        left_over.map(|peer| format!("node {} has replicas of unpinned content", peer.node))
    }
}

/// The pin after the move.
fn moved(pin: &types::Pin, step: &storage::Move) -> types::Pin {
    types::Pin { allocations: step.allocations.clone(), leaving: step.leaving.clone(), ..pin.clone() }
}
