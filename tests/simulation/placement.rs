//! Places and rebalances pins of very different sizes on 100 peers of mixed sizes in three regions, with the real
//! allocator and the real planner.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use consensus_svc::pinset::PeerTable;
use consensus_svc::pinset::tally::{Sign, Tallies};
use consensus_svc::repin::plan::Holders;
use consensus_svc::repin::plan::balance::Loads;
use consensus_svc::repin::plan::sites::Sites;
use monitor_svc::allocator::{
    self, Availability, Factors, Growth, Item, MemberMetrics, Outcome, Ranking, Reading, Reservations,
};
use pinfold_common::PeerId;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::{self, Disk, Pin, PinOptions, Site};

use crate::random::Random;

const TB: u64 = 1_000_000_000_000;
const REGIONS: [&str; 3] = ["eu", "us", "asia"];

struct Machine {
    id: PeerId,
    region: &'static str,
    capacity: u64,
}

struct Fleet {
    machines: Vec<Machine>,
    pins: Vec<Pin>,
    used: BTreeMap<Vec<u8>, u64>,
    random: Random,
}

impl Fleet {
    fn new(seed: u64) -> Fleet {
        Fleet { machines: Vec::new(), pins: Vec::new(), used: BTreeMap::new(), random: Random::new(seed) }
    }

    /// Adds peers with 4 to 64 TB.
    fn grow(&mut self, count: usize, regions: &[&'static str]) {
        for region in regions.iter().cycle().take(count) {
            let key = (self.machines.len() as u64).to_be_bytes().repeat(4);
            let id = PeerId::from_bytes(&[&[0x00, 0x24, 0x08, 0x01, 0x12, 0x20], &key[..]].concat()).unwrap();
            self.used.insert(id.to_bytes(), 0);
            self.machines.push(Machine { id, region, capacity: (4 * TB) << self.random.below(5) });
        }
    }

    fn disk(&self, machine: &Machine) -> Disk {
        Disk { capacity_bytes: machine.capacity, used_bytes: self.used[&machine.id.to_bytes()], ..Disk::default() }
    }

    fn domains(machine: &Machine) -> Vec<String> {
        vec![machine.region.to_owned(), machine.id.to_string()]
    }

    fn allocate(&self, size_bytes: u64, current: Vec<PeerId>) -> Vec<Vec<u8>> {
        let member = |machine: &Machine| {
            let disk = self.disk(machine);
            let free = (disk.capacity_bytes - disk.used_bytes) as i64;
            MemberMetrics {
                peer: machine.id,
                availability: Availability::Available,
                readings: vec![
                    Reading::Usable { weight: 0, value: machine.region, partitionable: true },
                    Reading::Usable { weight: free, value: "", partitionable: false },
                ],
                domains: Fleet::domains(machine),
                disk: Some(disk),
            }
        };
        let members: Vec<MemberMetrics> = self.machines.iter().map(member).collect();
        let by = ["tag:region".to_owned(), "freespace".to_owned()];
        let item = Item {
            cid: self.pins.len().to_be_bytes().to_vec(),
            factors: Factors::Between { min: 2, max: 2 },
            current,
            priority: Vec::new(),
            exclude: Vec::new(),
            growth: Growth::ToMax,
            size_bytes,
            stocked: Vec::new(),
            displaceable: Vec::new(),
        };
        let mut ranking = Ranking::new(&by, 1, &members, &Reservations::new(Instant::now()));
        match allocator::allocate(&mut ranking, &[item]).remove(0) {
            Outcome::Peers(peers) => peers.iter().map(|peer| peer.to_bytes()).collect(),
            Outcome::TooFew(few) => panic!("{few:?}"),
        }
    }

    /// Adds pins with two copies until `fill` of the capacity is used. Each order of magnitude from one byte to two
    /// terabytes is equally likely.
    fn fill_to(&mut self, fill: f64) {
        while self.mean_fill() < fill {
            let size_bytes = 2e12_f64.powf(self.random.below(1_000_001) as f64 / 1e6) as u64;
            let options = PinOptions { replication_factor_min: 2, replication_factor_max: 2, ..PinOptions::default() };
            let allocations = self.allocate(size_bytes, Vec::new());
            allocations.iter().for_each(|peer| *self.used.get_mut(peer).unwrap() += size_bytes);
            let cid = self.pins.len().to_be_bytes().to_vec();
            self.pins.push(Pin {
                cid,
                size_bytes,
                measured: true,
                allocations,
                options: Some(options),
                ..Pin::default()
            });
        }
    }

    fn mean_fill(&self) -> f64 {
        self.used.values().sum::<u64>() as f64
            / self.machines.iter().map(|machine| machine.capacity).sum::<u64>() as f64
    }

    /// The difference between the fullest and the emptiest peer, in percentage points.
    fn points_apart(&self) -> f64 {
        let fills =
            || self.machines.iter().map(|machine| self.disk(machine).used_bytes as f64 / machine.capacity as f64);
        let fullest = fills().fold(0.0, f64::max);
        assert!(fullest <= 1.0, "a peer got more than it can hold");
        (fullest - fills().fold(1.0, f64::min)) * 100.0
    }

    /// The bytes that must move for equal fill levels.
    fn excess_bytes(&self) -> f64 {
        let mean = self.mean_fill();
        let excess = |machine: &Machine| self.disk(machine).used_bytes as f64 - mean * machine.capacity as f64;
        self.machines.iter().map(excess).map(|bytes| bytes.max(0.0)).sum()
    }

    fn region(&self, peer: &[u8]) -> &str {
        self.machines.iter().find(|machine| machine.id.to_bytes() == peer).unwrap().region
    }

    fn in_one_region(&self) -> usize {
        self.pins.iter().filter(|pin| self.region(&pin.allocations[0]) == self.region(&pin.allocations[1])).count()
    }

    /// Runs rounds until one moves nothing, as the leader does. Returns the bytes that were copied.
    fn rebalance(&mut self) -> f64 {
        let peers: Vec<Vec<u8>> = self.used.keys().cloned().collect();
        let row = |(node_id, peer): (u64, &Vec<u8>)| {
            let state = types::peer::State::Healthy.into();
            (node_id, types::Peer { node_id, peer_id: peer.clone(), state, ..types::Peer::default() })
        };
        let table = PeerTable { rows: (1..).zip(&peers).map(row).collect(), ..PeerTable::default() };
        let holders = Holders::new(&table, &BTreeSet::new());
        let mut copied = 0.0;
        for _ in 0..20 {
            let site = |machine: &Machine| Site {
                peer_id: machine.id.to_bytes(),
                domains: Fleet::domains(machine),
                disk: Some(self.disk(machine)),
                takes_pins: true,
            };
            let sites: Sites = self.machines.iter().map(site).collect();
            let mut tallies = Tallies::default();
            self.pins.iter().for_each(|pin| tallies.count(Sign::Add, pin, &[]));
            let planned =
                Loads::new(PeerBytes::of_list(&peers), &sites, &tallies).plan_all(&self.pins, &sites, &holders);
            if planned.is_empty() {
                return copied;
            }
            for (at, step) in planned {
                let pin = &mut self.pins[at];
                let new = step.allocations.iter().filter(|peer| !pin.allocations.contains(peer));
                copied += (new.count() as u64 * pin.size_bytes) as f64;
                pin.allocations.iter().for_each(|peer| *self.used.get_mut(peer).unwrap() -= pin.size_bytes);
                step.allocations.iter().for_each(|peer| *self.used.get_mut(peer).unwrap() += pin.size_bytes);
                pin.allocations = step.allocations;
            }
        }
        panic!("rebalancing does not end");
    }
}

#[test]
#[ignore = "slow; run it with make chaos"]
fn new_pins_fill_the_peers_evenly_and_rebalancing_relieves_them_with_few_moves() {
    for seed in 0..2 {
        let mut fleet = Fleet::new(seed);
        fleet.grow(75, &REGIONS);
        fleet.fill_to(0.7);
        let placed = fleet.points_apart();
        assert_eq!(fleet.in_one_region(), 0);

        fleet.grow(25, &REGIONS);
        let necessary = fleet.excess_bytes();
        let effort = fleet.rebalance() / necessary;
        let balanced = fleet.points_apart();
        let pins = fleet.pins.len();
        println!(
            "{pins} pins: {placed:.1} points apart when placed, {balanced:.1} after moving {effort:.2} × the minimum"
        );
        // A new pin can be half as large as a small disk, and placing cannot know the pins that will follow.
        assert!(placed <= 12.0 && balanced <= 5.0 && effort <= 1.2);
        assert_eq!(fleet.in_one_region(), 0);
        assert_eq!(fleet.rebalance(), 0.0);
    }
}

#[test]
fn rebalancing_spreads_pins_over_new_regions_and_a_replacement_avoids_the_region_of_the_other_copy() {
    let mut fleet = Fleet::new(7);
    fleet.grow(34, &REGIONS[..1]);
    fleet.fill_to(0.6);
    assert_eq!(fleet.in_one_region(), fleet.pins.len());

    fleet.grow(66, &REGIONS[1..]);
    fleet.rebalance();
    assert_eq!(fleet.in_one_region(), 0);
    assert!(fleet.points_apart() <= 5.0, "{}", fleet.points_apart());

    for pin in fleet.pins.iter().take(300) {
        let repaired = fleet.allocate(pin.size_bytes, vec![PeerId::from_bytes(&pin.allocations[0]).unwrap()]);
        assert_ne!(fleet.region(&repaired[0]), fleet.region(&repaired[1]));
    }
}
