//! Simulates zones and machines, with peers that join, replicas that get damaged, and outages of a whole place. Before each
//! such outage, the real logic of `ctl health --without` predicts what it will cost.

use std::collections::BTreeSet;
use std::time::Duration;

use consensus_svc::coordinator::is_everywhere;
use consensus_svc::pinset::Outcome;
use consensus_svc::pinset::census::{Census, is_chosen};
use consensus_svc::survival::outages::{IncompletePin, Member, Situation};
use consensus_svc::survival::selection::select;
use monitor_svc::failure_detector::FailureDetector;
use pinfold_proto::connector::incomplete_copy::State as CopyState;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types::outage::Scope;
use pinfold_proto::types::peer::State;
use pinfold_proto::{storage, types};

use super::{Peer, World};
use crate::observers;

const ZONE: usize = 0;
const MACHINE: usize = 1;
const MAX_PEERS: usize = 9;
/// Time for which a settled cluster must leave all pins where they are.
const QUIET_SECONDS: u64 = 10;

impl World {
    pub(super) fn has_places(&self) -> bool {
        !self.peers[0].domains.is_empty()
    }

    /// The pins are already there, so many of them are badly spread.
    pub(super) fn assign_places(&mut self) {
        for peer in 0..self.peers.len() {
            self.peers[peer].domains = self.random_place();
        }
    }

    fn random_place(&mut self) -> Vec<String> {
        let zone = self.random.below(3);
        vec![format!("zone{zone}"), format!("machine{zone}.{}", self.random.below(2))]
    }

    pub(super) fn inject_random_event_of_places(&mut self) {
        if !self.has_places() {
            return;
        }
        let peer = self.random.below(self.peers.len() as u64) as usize;
        match self.random.below(40) {
            0..=1 if self.is_member(peer) => {
                let level = [ZONE, MACHINE][self.random.below(2) as usize];
                let place = self.peers[peer].domains[level].clone();
                let (predicted, actual) = self.predict_and_stop(&place);
                assert!(predicted.0 >= actual.0 && predicted.1 >= actual.1, "{place}: {predicted:?} was {actual:?}");
            }
            2..=4 => (0..self.peers.len()).for_each(|peer| self.revive(peer)),
            5 => self.join(),
            6..=8 => self.damage(peer),
            _ => {}
        }
    }

    fn join(&mut self) {
        if self.leader().is_none() || !self.has_majority() || self.peers.len() == MAX_PEERS {
            return;
        }
        let id = observers::peer_id(self.peers.len() as u64 + 1);
        let announced = types::Peer { peer_id: id.to_bytes(), ..types::Peer::default() };
        let outcome = self.commit(Kind::PeerJoin(storage::PeerJoin { peer: Some(announced) }));
        let Outcome::Peer(row) = outcome else { panic!("{outcome:?}") };
        self.commit(Kind::PeerJoin(storage::PeerJoin { peer: Some(row.as_ref().clone()) }));

        let now = self.instant();
        let detector = FailureDetector::new(id, Duration::from_secs(self.setup.ping_ttl), now);
        let domains = self.random_place();
        self.log_event(|| format!("peer {} joins on {domains:?}", self.peers.len()));
        self.peers.push(Peer { domains, last_ran: self.now, ..Peer::new(id, row.node_id, detector) });
        let members = self.members();
        for peer in &mut self.peers {
            peer.detector.set_members(members.iter().copied(), now);
        }
        self.totals.joins += 1;
    }

    /// Destroys a replica, unless it is the last one on a holder.
    fn damage(&mut self, peer: usize) {
        let has = |pin: &types::Pin, holder: &Vec<u8>| self.peers[self.index_of(holder)].copies.contains(&pin.cid);
        let own = &self.peers[peer].bytes;
        let spare = self.pins.iter().find(|pin| {
            pin.allocations.contains(own)
                && has(pin, own)
                && pin.allocations.iter().any(|other| other != own && has(pin, other))
        });
        let Some(cid) = spare.map(|pin| pin.cid.clone()) else { return };
        self.log_event(|| format!("a replica on peer {peer} is damaged"));
        self.peers[peer].copies.remove(&cid);
        self.peers[peer].followed = 0;
        self.totals.damaged += 1;
    }

    /// Records which pins have had a complete replica.
    pub(super) fn mark_stored(&mut self) {
        if !self.has_places() {
            return;
        }
        let complete = self.pins.iter().filter(|pin| !pin.stored && self.is_readable(pin));
        let stored = |pin: &types::Pin| storage::Stored {
            cid: pin.cid.clone(),
            expected_revision: pin.revision,
            ..storage::Stored::default()
        };
        let pins: Vec<storage::Stored> = complete.map(|pin| stored(pin)).collect();
        if !pins.is_empty() {
            self.commit(Kind::MarkStored(storage::MarkStored { pins }));
        }
    }

    fn serves(&self, peer: usize) -> bool {
        self.is_working(peer) && !self.peers[peer].ipfs_is_down
    }

    fn is_readable(&self, pin: &types::Pin) -> bool {
        (0..self.peers.len()).any(|peer| self.serves(peer) && self.peers[peer].copies.contains(&pin.cid))
    }

    pub(super) fn census(&self, is_counted: impl Fn(&types::Pin) -> bool) -> Census {
        let mut census = Census::begin(self.index);
        census.count(self.pins.iter().map(AsRef::as_ref).filter(|pin| is_counted(pin)), None);
        census
    }

    /// What the members would answer now. As in consensus-svc, a peer that is away is not asked.
    fn situation(&self) -> Situation {
        let members: Vec<usize> = (0..self.peers.len()).filter(|peer| self.is_member(*peer)).collect();
        let is_asked = |peer: usize| self.state(peer) != State::Away;
        let member = |peer: &usize| Member {
            placed: types::Placed {
                peer_id: self.peers[*peer].bytes.clone(),
                peername: format!("peer{peer}"),
                zone: self.peers[*peer].domains[ZONE].clone(),
                machine: self.peers[*peer].domains[MACHINE].clone(),
                voter: true,
                witness: false,
                follows: self.is_working(*peer) && is_asked(*peer),
                serves: self.serves(*peer) && is_asked(*peer),
            },
            has_confirmed: true,
            room_bytes: Some(u64::MAX),
            unreachable: Vec::new(),
        };
        let reports = |pin: &types::Pin| -> Vec<(PeerBytes, CopyState)> {
            let answering = members.iter().filter(|peer| self.serves(**peer)).map(|peer| &self.peers[*peer]);
            let wanted = answering.filter(|peer| is_everywhere(pin) || pin.allocations.contains(&peer.bytes));
            let lacking = wanted.filter(|peer| !peer.copies.contains(&pin.cid));
            lacking.map(|peer| (peer.id.into(), CopyState::Pending)).collect()
        };
        let incomplete = self.pins.iter().map(|pin| IncompletePin { pin: pin.as_ref().clone(), reports: reports(pin) });
        let incomplete: Vec<IncompletePin> = incomplete.filter(|pin| !pin.reports.is_empty()).collect();
        Situation::new(members.iter().map(member).collect(), &self.census(|pin| reports(pin).is_empty()), &incomplete)
    }

    /// Returns the predicted and the actual number of stored pins that cannot be read, each with whether changes stop. The
    /// actual number leaves out the pins that were unreadable before.
    fn predict_and_stop(&mut self, place: &str) -> ((u64, bool), (u64, bool)) {
        let situation = self.situation();
        let stopped = select(situation.members(), &[place.to_owned()]).expect("a known place");
        let outage = situation.outage(Scope::Chosen, place, &stopped);
        let is_safe = outage.unreadable_pins == 0 && !outage.changes_stop;
        *(if is_safe { &mut self.totals.safe_outages } else { &mut self.totals.unsafe_outages }) += 1;

        let readable: Vec<_> = self.pins.iter().filter(|pin| pin.stored && self.is_readable(pin)).cloned().collect();
        self.log_event(|| format!("{place} fails: {outage:?}"));
        for peer in 0..self.peers.len() {
            if self.peers[peer].domains.iter().any(|domain| domain == place) {
                self.kill(peer);
            }
        }
        let unreadable = readable.iter().filter(|pin| !self.is_readable(pin)).count() as u64;
        let predicted = outage.unreadable_pins + outage.other_unreadable_pins;
        ((predicted, outage.changes_stop), (unreadable, !self.has_majority()))
    }

    /// Checks that nothing moves any more, and that each prediction is exact.
    pub(super) fn check_settled_places(&mut self) {
        let holders = |world: &World| world.pins.iter().map(|pin| pin.allocations.clone()).collect::<Vec<_>>();
        let settled = holders(self);
        for _ in 0..QUIET_SECONDS {
            self.step();
        }
        assert_eq!(holders(self), settled, "replicas move although the cluster has settled");

        self.mark_stored();
        let members = self.peers.iter().filter(|peer| !peer.is_removed);
        let places: BTreeSet<String> = members.flat_map(|peer| peer.domains.clone()).collect();
        for place in places {
            let (predicted, actual) = self.predict_and_stop(&place);
            assert_eq!(predicted, actual, "{place}");
            (0..self.peers.len()).for_each(|peer| self.revive(peer));
        }
    }

    pub(super) fn zones_of(&self, holders: &[Vec<u8>]) -> usize {
        let zones = holders.iter().filter_map(|holder| self.peers[self.index_of(holder)].domains.get(ZONE));
        zones.collect::<BTreeSet<_>>().len()
    }

    /// The numbers of pairs of holders that share a zone, and that share a machine.
    fn pairs_in_one_place(&self, holders: &[Vec<u8>]) -> [usize; 2] {
        [ZONE, MACHINE].map(|level| {
            let places: Vec<&String> =
                holders.iter().map(|holder| &self.peers[self.index_of(holder)].domains[level]).collect();
            (0..places.len()).map(|at| places[..at].iter().filter(|place| **place == places[at]).count()).sum()
        })
    }

    /// Whether any move of a replica would spread the pin more evenly. Does not use the product's logic.
    pub(super) fn is_badly_spread(&self, pin: &types::Pin) -> bool {
        if !self.has_places() {
            return false;
        }
        let holders = &pin.allocations;
        let is_better = |at: usize, peer: &Vec<u8>| {
            let mut moved = holders.clone();
            moved[at].clone_from(peer);
            !is_chosen(pin, PeerBytes::of(&holders[at]))
                && self.pairs_in_one_place(&moved) < self.pairs_in_one_place(holders)
        };
        let mut free = self.view.peers.members().filter(|row| !row.draining && !holders.contains(&row.peer_id));
        free.any(|row| (0..holders.len()).any(|at| is_better(at, &row.peer_id)))
    }
}
