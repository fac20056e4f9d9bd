//! Has holders confirm their copies, before something else is given up for them. Copies that the view shows as incomplete
//! are not asked about, so pins that wait for their content cause no requests.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use pinfold_common::model::copies::{CopyState, Count, Purpose};
use pinfold_proto::connector::holdings_reply::Answer;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::Pin;

use super::{Awaited, is_holder};
use crate::cluster::Cluster;
use crate::cluster::holdings::{self, Extent, Proof};
use crate::cluster::view::{self, List, Patience};
use crate::pinset::PeerTable;
use crate::repin::plan::Holders;

/// What the holders of a pin have said about its size.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CopySize {
    /// No holder has reported a complete copy.
    Unknown,
    /// A holder has a complete copy, and is still measuring it.
    Pending,
    Measured(u64),
}

/// The questions of one round of work. It asks one holder after the other.
pub struct Inquiry<'a> {
    cluster: &'a Cluster,
    peers: &'a PeerTable,
    holders: Holders,
    /// The lists that this round has read.
    lists: HashMap<&'a PeerBytes, Arc<List>>,
    /// The peers that have not answered. They are not asked again.
    silent: HashSet<&'a PeerBytes>,
}

impl<'a> Inquiry<'a> {
    pub fn new(cluster: &'a Cluster, peers: &'a PeerTable) -> Inquiry<'a> {
        let holders = Holders::new(peers, &Default::default());
        Inquiry { cluster, peers, holders, lists: HashMap::new(), silent: HashSet::new() }
    }

    /// Says for each pin whether it has the awaited number of complete copies.
    pub async fn have_minimum(&mut self, awaited: &[Awaited<'_>]) -> Vec<bool> {
        self.count_each(awaited).await.into_iter().map(Count::is_enough).collect()
    }

    /// Asks all holders of a pin, however many copies it needs.
    pub async fn count(&mut self, pin: &Pin) -> Count {
        self.count_each(&[Awaited { pin, min_copies: i32::MAX }]).await[0]
    }

    /// Asks no further holders about a pin once it has enough copies.
    async fn count_each(&mut self, awaited: &[Awaited<'_>]) -> Vec<Count> {
        let pins: Vec<&Pin> = awaited.iter().map(|awaited| awaited.pin).collect();
        let peers = self.available();
        // For each pin, the state on each holder, by its position in `peers`.
        let unknown =
            |pin: &&Pin| peers.iter().map(|peer| is_holder(pin, peer).then_some(CopyState::Unknown)).collect();
        let mut states: Vec<Vec<Option<CopyState>>> = pins.iter().map(unknown).collect();
        let count = |at: usize, states: &[Vec<Option<CopyState>>]| {
            Count::of(awaited[at].min_copies, Purpose::Succession, states[at].iter().flatten().copied())
        };
        for (position, peer) in peers.iter().enumerate() {
            let is_open = |at: &usize| states[*at][position].is_some() && !count(*at, &states).is_enough();
            let open: Vec<usize> = (0..pins.len()).filter(is_open).collect();
            let about: Vec<&Pin> = open.iter().map(|at| pins[*at]).collect();
            for (at, state) in open.into_iter().zip(self.confirm(peer, &about).await) {
                // A draining peer helps a pin on all peers with a complete copy, but is not waited for.
                let is_awaited = self.holders.state_of(peer).counts() || awaited[at].min_copies > 0;
                states[at][position] = (is_awaited || state == CopyState::Complete).then_some(state);
            }
        }
        (0..pins.len()).map(|at| count(at, &states)).collect()
    }

    /// Returns the state of each copy on one peer, in order.
    async fn confirm(&mut self, peer: &'a PeerBytes, pins: &[&Pin]) -> Vec<CopyState> {
        let mut states = vec![CopyState::Incomplete; pins.len()];
        let open = self.may_be_complete(peer, pins, (0..pins.len()).collect()).await;
        open.iter().for_each(|at| states[*at] = CopyState::Unknown);
        if open.is_empty() || self.silent.contains(peer) {
            return states;
        }
        let about: Vec<&Pin> = open.iter().map(|at| pins[*at]).collect();
        let Ok(answers) = holdings::ask(self.cluster, self.peers, peer, &about, Proof::Pinned).await else {
            self.silent.insert(peer);
            return states;
        };
        for (at, answer) in open.into_iter().zip(answers) {
            states[at] = match answer {
                Answer::Held => CopyState::Complete,
                Answer::No | Answer::Unfinished => CopyState::Incomplete,
                Answer::Unknown | Answer::Verifying => CopyState::Unknown,
            };
        }
        states
    }

    /// Returns one result per pin, in order. While one holder is measuring its copy, the others are not asked.
    pub async fn sizes(&mut self, pins: &[&Pin], extent: Extent) -> Vec<CopySize> {
        let mut found = vec![CopySize::Unknown; pins.len()];
        for peer in self.available() {
            let mut open: Vec<usize> =
                (0..pins.len()).filter(|at| found[*at] == CopySize::Unknown && is_holder(pins[*at], peer)).collect();
            if extent == Extent::Whole {
                open = self.may_be_complete(peer, pins, open).await;
            }
            if open.is_empty() || self.silent.contains(peer) {
                continue;
            }
            let about: Vec<&Pin> = open.iter().map(|at| pins[*at]).collect();
            let Ok(sizes) = holdings::measure(self.cluster, self.peers, peer, &about, extent).await else {
                self.silent.insert(peer);
                continue;
            };
            for (at, size) in open.into_iter().zip(sizes) {
                found[at] = match size.bytes {
                    Some(bytes) => CopySize::Measured(bytes),
                    None if size.pending => CopySize::Pending,
                    None => CopySize::Unknown,
                };
            }
        }
        found
    }

    fn available(&self) -> Vec<&'a PeerBytes> {
        let peers = self.peers.storing().map(|row| row.peer_id());
        peers.filter(|peer| self.holders.state_of(peer).has_copies()).collect()
    }

    /// Removes the positions in `pins` whose copies the peer reports as incomplete.
    async fn may_be_complete(&mut self, peer: &'a PeerBytes, pins: &[&Pin], mut open: Vec<usize>) -> Vec<usize> {
        // A list that comes only as a whole costs more than it saves.
        let reports_changes = self.cluster.copies.last(peer).is_some_and(|list| list.cursor.is_some());
        if reports_changes && !open.is_empty() && !self.lists.contains_key(peer) && !self.silent.contains(peer) {
            // After an error, the question about the copies gets its own, longer deadline.
            if let Ok(list) = view::update(self.cluster, self.peers, peer, 0, Patience::Short).await {
                self.lists.insert(peer, list);
            }
        }
        if let Some(list) = self.lists.get(peer) {
            open.retain(|at| list.state_of(pins[*at]) != CopyState::Incomplete);
        }
        open
    }
}
