//! Simulates `ctl rebalance`, and the moves that restore the spread. The leader moves pins only while all pins have enough replicas.

use consensus_svc::pinset::census::is_chosen;
use consensus_svc::pinset::tally::{Sign, Subject, Tallies};
use consensus_svc::repin::plan::balance::{Loads, Phase};
use consensus_svc::repin::plan::sites::Sites;
use consensus_svc::repin::plan::{Holders, REBALANCE, spread};
use monitor_svc::allocator::Availability;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{storage, types};

use super::{World, checks};

/// Maximum number of pins that are moved per second.
const BATCH: usize = 3;

impl World {
    pub(super) fn is_rebalancing(&self) -> bool {
        self.view.settings.contains_key(REBALANCE)
    }

    pub(super) fn order_rebalance(&mut self) {
        self.set_rebalance("true");
    }

    fn set_rebalance(&mut self, value: &str) {
        self.commit(Kind::Setting(storage::Setting { key: REBALANCE.to_owned(), value: value.to_owned() }));
    }

    /// All disks have the same size, and so have all pins.
    pub(super) fn sites(&self, leader: usize) -> Sites {
        let site = |peer: usize| types::Site {
            peer_id: self.peers[peer].bytes.clone(),
            takes_pins: self.availability(leader, peer) == Availability::Available && !self.peers[peer].is_full,
            domains: self.peers[peer].domains.clone(),
            disk: None,
        };
        (0..self.peers.len()).filter(|peer| self.is_member(*peer)).map(site).collect()
    }

    pub(super) fn balance(&mut self, leader: usize, holders: &Holders) {
        let pins: Vec<types::Pin> = self.pins.iter().map(|pin| pin.as_ref().clone()).collect();
        let mut tallies = Tallies::default();
        pins.iter().for_each(|pin| tallies.count(Sign::Add, pin, &[]));
        let (peers, sites): (Vec<PeerBytes>, _) = (holders.live().cloned().collect(), self.sites(leader));
        let planned = Loads::new(&peers, &sites, &tallies).plan_all(&pins, &sites, holders);
        if planned.is_empty() {
            let counts = || peers.iter().map(|peer| tallies.of(&Subject::Peer(peer.clone())).pins);
            let is_even = counts().max() <= counts().min().map(|least| least + 1);
            *(if is_even { &mut self.totals.even } else { &mut self.totals.uneven }) += 1;
            self.log_event(|| "no more pins can move".to_owned());
            return self.set_rebalance("");
        }
        let mut moves = Vec::new();
        for (at, step) in planned.into_iter().take(BATCH) {
            self.check_balance(leader, &pins[at], &step);
            moves.push(step);
        }
        let count = moves.len() as u64;
        let outcome = self.commit(Kind::Reallocate(storage::Reallocate { moves }));
        assert_eq!(checks::written(&outcome), count, "{outcome:?}");
        self.totals.rebalanced += count;
    }

    pub(super) fn restore_spread(&mut self, leader: usize, holders: &Holders) {
        if !self.has_places() {
            return;
        }
        let sites = self.sites(leader);
        if spread::count(&self.census(|_| true), &sites, holders).spreadable == 0 {
            return;
        }
        let mut tallies = Tallies::default();
        self.pins.iter().for_each(|pin| tallies.count(Sign::Add, pin, &[]));
        let loads = Loads::new(&holders.live().cloned().collect::<Vec<_>>(), &sites, &tallies);
        let mut moves = Vec::new();
        for pin in self.pins.iter().filter(|pin| pin.stored) {
            if let Some(step) = loads.plan(pin, Phase::Spread, &sites, holders) {
                self.check_balance(leader, pin, &step);
                let mut gone = pin.allocations.iter().filter(|peer| !step.allocations.contains(peer));
                assert!(
                    !gone.any(|peer| is_chosen(pin, PeerBytes::of(peer))),
                    "a chosen peer lost its replica: {step:?}"
                );
                moves.push(step);
            }
        }
        moves.truncate(BATCH);
        if !moves.is_empty() {
            self.totals.spread += moves.len() as u64;
            self.commit(Kind::Reallocate(storage::Reallocate { moves }));
        }
    }
}
