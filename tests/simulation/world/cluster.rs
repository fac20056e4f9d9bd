//! Simulates the tasks that every peer has: sending pings, applying the log, and electing a leader.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_svc::coordinator::is_everywhere;
use consensus_svc::repin::plan::away::AwayDetector;
use consensus_svc::repin::plan::gate::VerdictWait;
use pinfold_common::PeerId;
use pinfold_proto::ids::CidBytes;

use super::{Leader, World};

impl World {
    pub(super) fn gossip(&mut self) {
        let (now, ttl) = (self.instant(), Duration::from_secs(self.setup.ping_ttl));
        let speaking: Vec<(usize, PeerId, bool)> = (0..self.peers.len())
            .filter(|peer| self.is_working(*peer) && self.peers[*peer].gossip_lost_until <= self.now)
            .map(|peer| (peer, self.peers[peer].id, self.peers[peer].ipfs_is_down))
            .collect();
        for listener in 0..self.peers.len() {
            if !self.is_working(listener) {
                continue;
            }
            self.peers[listener].detector.observe(now);
            for (speaker, id, ipfs_is_down) in &speaking {
                let is_own = *speaker == listener;
                if !is_own && self.random.one_in(8) {
                    continue;
                }
                let (second, node) = (self.now, self.peers[*speaker].node);
                let this = &mut self.peers[listener];
                if !is_own {
                    this.detector.record_ping(id, now, ttl);
                }
                if *ipfs_is_down {
                    this.heard_ipfs_down.entry(node).or_insert((second, second)).1 = second;
                } else {
                    this.heard_ipfs_down.remove(&node);
                }
            }
        }
    }

    /// Lets each IPFS node fetch and delete content, as the log requires.
    pub(super) fn follow(&mut self) {
        for peer in 0..self.peers.len() {
            if !self.is_working(peer) || self.peers[peer].ipfs_is_down {
                continue;
            }
            if self.peers[peer].followed == self.index && self.peers[peer].fetching.is_empty() {
                continue;
            }
            self.follow_one(peer);
        }
        let is_there = |cid: &[u8]| self.stored_pin(cid).is_some_and(|pin| self.has_all_replicas(&pin));
        let done: Vec<Vec<u8>> = self.available_at_source.iter().filter(|cid| is_there(cid)).cloned().collect();
        for cid in done {
            self.available_at_source.remove(&cid);
        }
    }

    fn follow_one(&mut self, peer: usize) {
        let (pins, bytes) = (self.pins.clone(), self.peers[peer].bytes.clone());
        let is_known = |cid: &Vec<u8>| self.view.pins.get(CidBytes::of(cid)).is_some_and(Option::is_some);
        let this = &self.peers[peer];
        let unpinned: Vec<Vec<u8>> =
            this.copies.iter().chain(this.fetching.keys()).filter(|cid| !is_known(cid)).cloned().collect();
        for cid in unpinned {
            self.peers[peer].copies.remove(&cid);
            self.peers[peer].fetching.remove(&cid);
        }
        for pin in pins.iter() {
            let is_available = is_everywhere(pin) || pin.allocations.contains(&bytes);
            let has = self.peers[peer].copies.contains(&pin.cid);
            if is_available && !has {
                self.fetch(peer, &pin.cid);
            } else if !is_available {
                self.peers[peer].fetching.remove(&pin.cid);
                if !pin.leaving.contains(&bytes) {
                    self.peers[peer].copies.remove(&pin.cid);
                }
            }
        }
        self.peers[peer].followed = self.index;
    }

    /// Starts to fetch content. This takes a few seconds, and is possible only if another peer or the original source
    /// has the content.
    fn fetch(&mut self, peer: usize, cid: &[u8]) {
        let is_source = |other: &usize| {
            self.is_working(*other) && !self.peers[*other].ipfs_is_down && self.peers[*other].copies.contains(cid)
        };
        let has_source = self.available_at_source.contains(cid) || (0..self.peers.len()).any(|other| is_source(&other));
        let takes = 1 + self.random.below(5);
        let (now, this) = (self.now, &mut self.peers[peer]);
        let done = *this.fetching.entry(cid.to_vec()).or_insert(now + takes);
        if has_source && now >= done {
            this.fetching.remove(cid);
            this.copies.insert(cid.to_vec());
        }
    }

    pub(super) fn elect(&mut self) {
        let is_fit = |leader: &Leader| self.is_working(leader.peer);
        if self.leader.as_ref().is_some_and(is_fit) || !self.has_majority() {
            return;
        }
        // An election can take several seconds.
        if self.random.one_in(2) {
            return;
        }
        let able: Vec<usize> = (0..self.peers.len()).filter(|peer| self.is_working(*peer)).collect();
        let peer = able[self.random.below(able.len() as u64) as usize];
        self.term += 1;
        self.totals.elections += 1;
        self.log_event(|| format!("peer {peer} is the leader"));
        let (now, is_first) = (self.instant(), self.term == 1);
        for other in able.into_iter().filter(|_| !is_first) {
            self.peers[other].detector.restart_timeouts(now);
        }
        let (term, away_detector, wait) = (self.term, AwayDetector::default(), VerdictWait::default());
        self.leader = Some(Leader { peer, term, away_detector, wait, contacts: BTreeMap::new() });
    }
}
