//! Simulates peers whose processes are paused for seconds, or whose pings arrive late. The pauses are always shorter
//! than the grace period, so no peer may be considered failed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use consensus_svc::pinset::{self, View};
use consensus_svc::repin::plan::away::{AwayDetector, MonitorReport, Observations, Rules};
use monitor_svc::failure_detector::{FailureDetector, OBSERVE_INTERVAL};
use pinfold_common::PeerId;
use pinfold_proto::storage;
use pinfold_proto::types::peer::State;

use crate::observers;
use crate::random::Random;

const HISTORIES: u64 = 60;
const SECONDS: u64 = 600;
const PEERS: u64 = 5;
const GRACE: Duration = Duration::from_secs(10);
const PING_TTL: Duration = Duration::from_secs(3);
const PING_INTERVAL_MS: u64 = 1000;
/// Duration of a pause in milliseconds. It is always shorter than the grace period.
const PAUSE_MS: Range<u64> = 1000..9000;
/// Time between two pauses in milliseconds. Also the time after which pings begin or cease to arrive late.
const RUN_MS: Range<u64> = 2500..20_000;
/// Maximum delay of a ping in milliseconds.
const DELAY_MS: u64 = 8000;
/// Average number of steps until a new leader is elected.
const ELECTION_ODDS: u64 = 40;

/// State of the processes of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProcessState {
    Running,
    /// The processes are paused, but the clock of the machine continues.
    Paused,
    /// The machine is suspended, so its clock does not advance either.
    Suspended,
}

struct Observer {
    id: PeerId,
    detector: FailureDetector,
    state: ProcessState,
    next_state_change_ms: u64,
    /// Whether pings currently reach this monitor late.
    is_gossip_delayed: bool,
    next_gossip_change_ms: u64,
    /// When the processes were last resumed, by the peer's own clock.
    resumed_at: Option<Instant>,
    /// How much the peer's clock is behind real time, because it stops while the machine is suspended.
    clock_lag_ms: u64,
    next_ping_ms: u64,
    /// Pings on their way to this monitor: when it reads them, and which peer has sent them.
    inbox: VecDeque<(u64, usize)>,
    /// When the leader last received a Raft message from each other peer, by the leader's own clock.
    contacts: BTreeMap<usize, Instant>,
    away_detector: AwayDetector,
}

struct Simulation {
    random: Random,
    start: Instant,
    now_ms: u64,
    view: View,
    observers: Vec<Observer>,
    leader: usize,
    term: u64,
    pauses: u64,
    suspicions: u64,
}

// guarantees: H9.7
#[test]
fn observers_without_cpu_time_declare_no_peer_away() {
    let (mut pauses, mut suspicions) = (0, 0);
    for seed in 0..HISTORIES {
        let mut simulation = Simulation::new(seed);
        while simulation.now_ms < SECONDS * 1000 {
            simulation.step(seed);
        }
        pauses += simulation.pauses;
        suspicions += simulation.suspicions;
    }
    println!("{HISTORIES} histories of {SECONDS} s: {pauses} pauses, {suspicions} checks with suspected peers");
    assert!(pauses > HISTORIES * SECONDS / 10 && suspicions > HISTORIES, "{pauses}, {suspicions}");
}

impl Simulation {
    fn new(seed: u64) -> Simulation {
        let start = Instant::now();
        let ids: Vec<PeerId> = (1..=PEERS).map(observers::peer_id).collect();
        let mut view = View::default();
        let found = storage::Command { command: Some(observers::found_cluster(&ids)), ..storage::Command::default() };
        pinset::apply(&mut view, 1, &found).expect("the first entry");
        let observer = |id: &PeerId| {
            let mut detector = FailureDetector::new(*id, PING_TTL, start);
            detector.set_members(ids.iter().copied(), start);
            Observer {
                id: *id,
                detector,
                state: ProcessState::Running,
                next_state_change_ms: 0,
                is_gossip_delayed: false,
                next_gossip_change_ms: 0,
                resumed_at: None,
                clock_lag_ms: 0,
                next_ping_ms: 0,
                inbox: VecDeque::new(),
                contacts: BTreeMap::new(),
                away_detector: AwayDetector::default(),
            }
        };
        let observers = ids.iter().map(observer).collect();
        let (random, now_ms) = (Random::new(seed), 0);
        Simulation { random, start, now_ms, view, observers, leader: 0, term: 1, pauses: 0, suspicions: 0 }
    }

    fn runs(&self, peer: usize) -> bool {
        self.observers[peer].state == ProcessState::Running
    }

    /// The current time by the clock of this peer.
    fn clock(&self, peer: usize) -> Instant {
        self.start + Duration::from_millis(self.now_ms - self.observers[peer].clock_lag_ms)
    }

    fn step(&mut self, seed: u64) {
        let tick = OBSERVE_INTERVAL.as_millis() as u64;
        self.now_ms += tick;
        for peer in 0..self.observers.len() {
            if self.observers[peer].state == ProcessState::Suspended {
                self.observers[peer].clock_lag_ms += tick;
            }
            self.change(peer);
        }
        self.ping();
        for peer in (0..self.observers.len()).filter(|peer| self.runs(*peer)).collect::<Vec<_>>() {
            self.observe(peer);
        }
        let running = (0..self.observers.len()).filter(|peer| self.runs(*peer)).collect::<Vec<_>>();
        if running.len() * 2 <= self.observers.len() {
            return;
        }
        if !running.contains(&self.leader) {
            // Usually, the old leader is resumed before the other peers have elected a new one.
            if self.random.one_in(ELECTION_ODDS) {
                self.take_over(&running);
            }
            return;
        }
        self.contact_over_raft(&running);
        if self.now_ms.is_multiple_of(1000) {
            self.check_verdicts(seed);
        }
    }

    fn change(&mut self, peer: usize) {
        let (now_ms, random, this) = (self.now_ms, &mut self.random, &mut self.observers[peer]);
        let mut until = |range: &Range<u64>| now_ms + range.start + random.below(range.end - range.start);
        if now_ms >= this.next_gossip_change_ms {
            this.next_gossip_change_ms = until(&RUN_MS);
            this.is_gossip_delayed = !this.is_gossip_delayed;
        }
        if now_ms >= this.next_state_change_ms {
            if this.state == ProcessState::Paused {
                this.resumed_at = Some(self.start + Duration::from_millis(now_ms - this.clock_lag_ms));
            }
            let lasts = if this.state == ProcessState::Running { &PAUSE_MS } else { &RUN_MS };
            this.next_state_change_ms = until(lasts);
            this.state = match this.state {
                ProcessState::Paused | ProcessState::Suspended => ProcessState::Running,
                ProcessState::Running if now_ms.is_multiple_of(2 * PING_INTERVAL_MS) => ProcessState::Suspended,
                ProcessState::Running => ProcessState::Paused,
            };
            self.pauses += u64::from(this.state != ProcessState::Running);
        }
    }

    /// Sends the next pings of all peers. One in eight pings is lost. A paused peer reads its pings when it is resumed.
    fn ping(&mut self) {
        for speaker in 0..self.observers.len() {
            if !self.runs(speaker) || self.now_ms < self.observers[speaker].next_ping_ms {
                continue;
            }
            self.observers[speaker].next_ping_ms = self.now_ms + PING_INTERVAL_MS;
            for listener in (0..self.observers.len()).filter(|listener| *listener != speaker) {
                if self.random.one_in(8) {
                    continue;
                }
                let delay = if self.observers[listener].is_gossip_delayed { self.random.below(DELAY_MS) } else { 0 };
                self.observers[listener].inbox.push_back((self.now_ms + delay, speaker));
            }
        }
    }

    fn observe(&mut self, peer: usize) {
        let (now, now_ms) = (self.clock(peer), self.now_ms);
        let ids: Vec<PeerId> = self.observers.iter().map(|observer| observer.id).collect();
        let this = &mut self.observers[peer];
        this.detector.observe(now);
        this.inbox.retain(|(at_ms, speaker)| {
            let is_due = *at_ms <= now_ms;
            if is_due {
                this.detector.record_ping(&ids[*speaker], now, PING_TTL);
            }
            !is_due
        });
        if this.resumed_at.is_none_or(|resumed_at| now >= resumed_at + PING_TTL) {
            return;
        }
        for id in &ids {
            let word = observers::observation(&this.detector, id, State::Healthy, now).expect("a member");
            assert!(!word.is_suspect, "{now_ms} ms: peer {peer} suspects another right after its own pause");
        }
    }

    /// Elects a new leader, which knows nothing about the other peers yet.
    fn take_over(&mut self, running: &[usize]) {
        self.leader = running[self.random.below(running.len() as u64) as usize];
        self.term += 1;
        for peer in running {
            let now = self.clock(*peer);
            self.observers[*peer].detector.restart_timeouts(now);
        }
        self.observers[self.leader].away_detector = AwayDetector::default();
        self.observers[self.leader].contacts.clear();
    }

    fn contact_over_raft(&mut self, running: &[usize]) {
        let (now, leader) = (self.clock(self.leader), self.leader);
        for peer in running.iter().filter(|peer| **peer != leader) {
            let id = self.observers[*peer].id;
            self.observers[leader].contacts.insert(*peer, now);
            self.observers[leader].detector.record_contact(&id, now);
        }
    }

    fn check_verdicts(&mut self, seed: u64) {
        let now = self.clock(self.leader);
        let testimony = |peer: usize| -> MonitorReport {
            let (detector, at) = (&self.observers[peer].detector, self.clock(peer));
            let word = |row: &pinfold_proto::types::Peer| {
                let other = &self.observers[(row.node_id - 1) as usize].id;
                Some((row.peer_id().clone(), observers::observation(detector, other, row.state(), at)?))
            };
            self.view.peers.members().filter_map(word).collect()
        };
        let own = testimony(self.leader);
        let witnesses = (0..self.observers.len()).filter(|peer| *peer != self.leader && self.runs(*peer));
        let others: Vec<MonitorReport> = witnesses.map(testimony).collect();
        let fresh = |heard: &Instant| now.saturating_duration_since(*heard) < PING_TTL;
        let contacts = &self.observers[self.leader].contacts;
        let in_contact: BTreeSet<u64> =
            contacts.iter().filter(|(_, heard)| fresh(heard)).map(|(peer, _)| *peer as u64 + 1).collect();
        let (term, own_node) = (self.term, self.leader as u64 + 1);
        let assessment = self.observers[self.leader].away_detector.check(&Observations {
            now,
            wall_seconds: 0,
            term,
            own_node,
            peers: &self.view.peers,
            settings: &self.view.settings,
            in_contact: &in_contact,
            own: Some(&own),
            others: &others,
            rules: Rules { grace: GRACE, ipfs_down_after: Duration::ZERO },
        });
        self.suspicions += u64::from(!assessment.suspected.is_empty());
        assert!(assessment.commands.is_empty(), "seed {seed}, {} ms: {:?}", self.now_ms, assessment.commands);
    }
}
