//! The simulated cluster. It has peers with monitors and IPFS nodes, a single log, and at most one leader. Each step
//! simulates one second.
//!
//! Raft itself is not simulated. If the leader has a majority, its commands are immediately committed on all peers.
//! Otherwise, nothing is committed.

mod balance;
mod checks;
mod cluster;
mod failures;
mod leader;
mod places;
mod totals;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use consensus_svc::pinset::{self, View};
use consensus_svc::repin::plan::Holders;
use consensus_svc::repin::plan::away::AwayDetector;
use consensus_svc::repin::plan::gate::VerdictWait;
use monitor_svc::allocator::Reservations;
use monitor_svc::failure_detector::FailureDetector;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, PeerId};
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{storage, types};

use crate::observers;
use crate::random::Random;
pub use totals::Totals;

const ITEMS: u64 = 8;
/// Maximum time in seconds until the cluster reaches the requested state, after all failures have ended.
const CONVERGES_WITHIN: u64 = 90;
/// The same with zones and machines. No replica moves to a peer while that counts as unstable, which takes minutes.
const SPREADS_WITHIN: u64 = 1000;
/// The wall-clock time at which the simulation starts, as a Unix timestamp.
const EPOCH: i64 = 1_790_000_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verbosity {
    Quiet,
    Verbose,
}

/// Settings of a simulation. All times are in seconds.
#[derive(Clone, Copy)]
pub struct Setup {
    pub peers: u64,
    pub items: u64,
    pub grace: u64,
    pub ping_ttl: u64,
    /// If the IPFS node of a peer is down for this time, the peer counts as failed.
    pub down_after: u64,
    /// Disables random user requests.
    pub is_without_users: bool,
}

impl Setup {
    /// Time for which a Raft message proves that a peer is alive. Depends on the ping interval, as in consensus-svc.
    fn contact_fresh(&self) -> u64 {
        self.ping_ttl.min(10)
    }
}

struct Peer {
    id: PeerId,
    bytes: Vec<u8>,
    node: u64,
    /// Its zone and its machine. Empty in histories without them.
    domains: Vec<String>,
    is_removed: bool,
    is_up: bool,
    /// The last second in which its processes ran. A peer that dies in the second of its return has not run.
    last_ran: u64,
    /// Time until which the processes are paused. For other peers, this looks like a crash.
    frozen_until: u64,
    /// Time until which all pings of this peer are lost. Raft messages still arrive.
    gossip_lost_until: u64,
    /// Whether the IPFS node is unavailable.
    ipfs_is_down: bool,
    ipfs_was_ever_down: bool,
    /// Whether the disk of this peer is full.
    is_full: bool,
    detector: FailureDetector,
    /// Node IDs of the peers that report their IPFS node as down, with the times of the first and the last such ping.
    heard_ipfs_down: BTreeMap<u64, (u64, u64)>,
    /// CIDs of the content that the IPFS node has.
    copies: BTreeSet<Vec<u8>>,
    /// CIDs of the content that the IPFS node is fetching, with the time at which the node will have all of it.
    fetching: BTreeMap<Vec<u8>, u64>,
    /// Index of the last log entry that the IPFS node has processed.
    followed: u64,
}

/// State that the leader keeps only in memory.
struct Leader {
    peer: usize,
    term: u64,
    away_detector: AwayDetector,
    wait: VerdictWait,
    /// Time of the last Raft message from each node.
    contacts: BTreeMap<u64, u64>,
}

/// A command that arrives late or for the second time. A former leader has sent it.
struct DelayedCommand {
    command: storage::Command,
    /// Whether the command has already been applied. If so, it must have no effect this time.
    is_known: bool,
}

pub struct World {
    random: Random,
    verbosity: Verbosity,
    setup: Setup,
    start: Instant,
    now: u64,
    index: u64,
    term: u64,
    view: View,
    /// All pins, ordered by CID.
    pins: Arc<Vec<Arc<types::Pin>>>,
    peers: Vec<Peer>,
    leader: Option<Leader>,
    reservations: Reservations,
    delayed: Option<DelayedCommand>,
    is_healing: bool,
    cids_created: u64,
    /// The pins that users have requested, by CID. Only the allocations and revisions of the stored pins may differ.
    requested: BTreeMap<Vec<u8>, types::Pin>,
    /// CIDs whose content can still be fetched from its original source. When all replicas are complete, the source
    /// disappears.
    available_at_source: BTreeSet<Vec<u8>>,
    /// The state of all peers when re-pinning last ran.
    holders: Holders,
    /// Number of times that a pin lost a replica or was created with too few replicas. Re-pinning must not move more
    /// pins than this.
    losses: u64,
    pub totals: Totals,
}

/// Whether the peers of a history have zones and machines.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    Flat,
    Places,
}

pub fn run(seed: u64, layout: Layout, verbosity: Verbosity) -> Totals {
    let mut random = Random::new(seed);
    let setup = Setup {
        peers: 3 + 2 * random.below(3),
        items: ITEMS,
        grace: 4,
        ping_ttl: 3,
        down_after: 6,
        is_without_users: false,
    };
    let mut world = World::new(random, verbosity, setup);
    if layout == Layout::Places {
        world.assign_places();
    }
    let steps_with_failures = 30 + world.random.below(40);
    for _ in 0..steps_with_failures {
        world.inject_random_failure();
        world.inject_random_event_of_places();
        world.step();
    }
    world.heal();
    let patience = if layout == Layout::Places { SPREADS_WITHIN } else { CONVERGES_WITHIN };
    let until = world.now + patience;
    while let Some(missing) = world.difference_from_request() {
        assert!(world.now < until, "{patience} s after healing: {missing}");
        world.step();
    }
    if layout == Layout::Places {
        world.check_settled_places();
    }
    world.totals
}

impl Peer {
    fn new(id: PeerId, node: u64, detector: FailureDetector) -> Peer {
        Peer {
            id,
            bytes: id.to_bytes(),
            node,
            domains: Vec::new(),
            is_removed: false,
            is_up: true,
            last_ran: 0,
            frozen_until: 0,
            gossip_lost_until: 0,
            ipfs_is_down: false,
            ipfs_was_ever_down: false,
            is_full: false,
            detector,
            heard_ipfs_down: BTreeMap::new(),
            copies: BTreeSet::new(),
            fetching: BTreeMap::new(),
            followed: 0,
        }
    }
}

impl World {
    pub fn new(random: Random, verbosity: Verbosity, setup: Setup) -> World {
        let start = Instant::now();
        let ids: Vec<PeerId> = (1..=setup.peers).map(observers::peer_id).collect();
        let peer = |(node, id): (u64, &PeerId)| {
            let mut detector = FailureDetector::new(*id, Duration::from_secs(setup.ping_ttl), start);
            detector.set_members(ids.iter().copied(), start);
            Peer::new(*id, node, detector)
        };
        let mut world = World {
            random,
            verbosity,
            setup,
            start,
            now: 0,
            index: 0,
            term: 0,
            view: View::default(),
            pins: Arc::default(),
            peers: (1..).zip(&ids).map(peer).collect(),
            leader: None,
            reservations: Reservations::new(start),
            delayed: None,
            is_healing: false,
            cids_created: 0,
            requested: BTreeMap::new(),
            available_at_source: BTreeSet::new(),
            holders: Holders::default(),
            losses: 0,
            totals: Totals::default(),
        };
        world.commit(observers::found_cluster(&ids));
        for _ in 0..setup.items {
            world.put();
        }
        world.totals = Totals::default();
        world
    }

    /// Simulates one second.
    pub fn step(&mut self) {
        self.now += 1;
        for peer in 0..self.peers.len() {
            if self.is_working(peer) {
                self.peers[peer].last_ran = self.now;
            }
        }
        self.gossip();
        self.follow();
        self.elect();
        let Some(mut leader) = self.leader.take() else { return };
        if self.is_working(leader.peer) && self.has_majority() {
            self.lead(&mut leader);
        }
        self.leader = self.is_member(leader.peer).then_some(leader);
    }

    /// The current leader, if its processes are running.
    pub fn leader(&self) -> Option<usize> {
        self.leader.as_ref().map(|leader| leader.peer).filter(|peer| self.is_working(*peer))
    }

    pub fn count_held_by(&self, peer: usize) -> u64 {
        self.pins.iter().filter(|pin| pin.allocations.contains(&self.peers[peer].bytes)).count() as u64
    }

    fn instant(&self) -> Instant {
        self.start + Duration::from_secs(self.now)
    }

    fn wall(&self) -> Timestamp {
        Timestamp::from_seconds(EPOCH + self.now as i64)
    }

    fn log_event(&self, what: impl FnOnce() -> String) {
        if self.verbosity == Verbosity::Verbose {
            println!("{:>4} {}", self.now, what());
        }
    }

    fn next_cid(&mut self) -> Cid {
        self.cids_created += 1;
        let hash = multihash::Multihash::wrap(0, &self.cids_created.to_be_bytes()).expect("eight bytes");
        Cid::new_v1(0x55, hash)
    }

    fn stored_pin(&self, cid: &[u8]) -> Option<Arc<types::Pin>> {
        self.view.pins.get(&cid.into()).cloned().flatten()
    }

    fn state(&self, peer: usize) -> types::peer::State {
        self.view.peers.node(self.peers[peer].node).expect("a peer of the simulation").state()
    }

    fn is_member(&self, peer: usize) -> bool {
        !self.peers[peer].is_removed
    }

    fn index_of(&self, bytes: &[u8]) -> usize {
        self.peers.iter().position(|peer| peer.bytes == bytes).expect("a peer of the simulation")
    }

    fn index_of_node(&self, node: u64) -> usize {
        self.peers.iter().position(|peer| peer.node == node).expect("a node of the simulation")
    }

    fn is_working(&self, peer: usize) -> bool {
        self.is_member(peer) && self.peers[peer].is_up && self.peers[peer].frozen_until <= self.now
    }

    fn working(&self) -> usize {
        (0..self.peers.len()).filter(|peer| self.is_working(*peer)).count()
    }

    fn has_majority(&self) -> bool {
        self.working() * 2 > self.view.peers.members().count()
    }

    // --- the log

    fn command(&self, kind: Kind) -> storage::Command {
        storage::Command { at: Some(self.wall().into()), command: Some(kind) }
    }

    fn commit(&mut self, kind: Kind) -> pinset::Outcome {
        self.apply(&self.command(kind))
    }

    /// Commits a command. To simulate a crash of the leader, some commands are delayed. To simulate a lost reply,
    /// others are committed again later.
    fn send(&mut self, command: storage::Command) -> Option<pinset::Outcome> {
        let odds = if self.delayed.is_some() { 2 } else { 0 };
        match odds + self.random.below(12 - odds) {
            0 => {
                self.delayed = Some(DelayedCommand { command, is_known: false });
                None
            }
            1 => {
                let outcome = self.apply(&command);
                let is_known = checks::is_final(&outcome);
                self.delayed = Some(DelayedCommand { command, is_known });
                Some(outcome)
            }
            _ => Some(self.apply(&command)),
        }
    }

    fn apply(&mut self, command: &storage::Command) -> pinset::Outcome {
        self.index += 1;
        for cid in pinset::cids_of(command) {
            self.view.pins.entry(cid.clone()).or_insert(None);
        }
        for key in pinset::keys_of(command) {
            self.view.keys.entry(key.to_vec()).or_insert(None);
        }
        let outcome = pinset::apply(&mut self.view, self.index, command).expect("a command that this version knows");
        let dirty = self.view.take_dirty();
        if !dirty.pins.is_empty() {
            let mut pins: Vec<_> = self.view.pins.values().flatten().cloned().collect();
            pins.sort_by(|left, right| left.cid.cmp(&right.cid));
            self.pins = Arc::new(pins);
        }
        self.record_requests(command, &outcome);
        // This command changes no revision.
        if !matches!(command.command, Some(Kind::MarkStored(_))) {
            self.check_entries(&dirty.pins);
        }
        outcome
    }

    /// Applies a delayed command. Checks that it changes only pins that have not changed since the command was created.
    fn apply_delayed(&mut self, delayed: &DelayedCommand) {
        let before = self.pins.clone();
        self.log_event(|| "a delayed command arrives".to_owned());
        let outcome = self.apply(&delayed.command);
        self.check_delayed(delayed, &before, &outcome);
    }
}
