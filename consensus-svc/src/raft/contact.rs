//! Records when this node last received a message from each other node, and how far away that node is. The monitor
//! combines these times with its own pings to detect offline peers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::round_trip;

/// Clones share one table.
#[derive(Clone, Debug, Default)]
pub struct Contacts(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    heard: HashMap<u64, Instant>,
    /// Each estimate with the time at which it was made.
    round_trips: HashMap<u64, (Duration, Instant)>,
    last_append: Option<Append>,
}

/// A request with which a leader sends log entries or a heartbeat.
#[derive(Clone, Copy, Debug)]
pub(super) struct Append {
    pub leader: u64,
    /// Index of the last entry that the leader has committed.
    pub committed: u64,
    pub at: Instant,
}

impl Contacts {
    /// Records a message or an answer from the node.
    pub(super) fn heard(&self, node_id: u64) {
        self.0.lock().heard.insert(node_id, Instant::now());
    }

    pub(super) fn appended(&self, leader: u64, committed: u64) {
        self.0.lock().last_append = Some(Append { leader, committed, at: Instant::now() });
    }

    /// Unlike other messages, this one proves that the leader can connect to this node.
    pub(super) fn last_append(&self) -> Option<Append> {
        self.0.lock().last_append
    }

    /// Records how long the node has taken to answer a heartbeat.
    pub(super) fn measured(&self, node_id: u64, took: Duration) {
        let round_trips = &mut self.0.lock().round_trips;
        let (previous, made_at) = round_trips.get(&node_id).copied().unwrap_or((took, Instant::now()));
        round_trips.insert(node_id, (round_trip::estimate(previous, made_at.elapsed(), took), Instant::now()));
    }

    /// Records what the leader has measured for this node.
    pub(super) fn told(&self, leader: u64, round_trip: Duration) {
        self.0.lock().round_trips.insert(leader, (round_trip, Instant::now()));
    }

    /// Keeps only the nodes for which `is_known` returns true.
    pub(super) fn retain(&self, is_known: impl Fn(u64) -> bool) {
        let mut table = self.0.lock();
        table.heard.retain(|node_id, _| is_known(*node_id));
        table.round_trips.retain(|node_id, _| is_known(*node_id));
    }

    /// Returns `None` if this process has never received a message from the node.
    pub fn last(&self, node_id: u64) -> Option<Instant> {
        self.0.lock().heard.get(&node_id).copied()
    }

    pub fn all(&self) -> HashMap<u64, Instant> {
        self.0.lock().heard.clone()
    }

    /// Zero if it is unknown.
    pub(super) fn round_trip(&self, node_id: u64) -> Duration {
        self.0.lock().round_trips.get(&node_id).map_or(Duration::ZERO, |(round_trip, _)| *round_trip)
    }

    /// The round trip to the farthest node that is known.
    pub fn longest_round_trip(&self) -> Duration {
        self.0.lock().round_trips.values().map(|(round_trip, _)| *round_trip).max().unwrap_or_default()
    }

    /// How much longer than in a local network this node waits for one of these nodes.
    pub fn slack(&self, nodes: impl IntoIterator<Item = u64>) -> Duration {
        round_trip::slack(nodes.into_iter().map(|node_id| self.round_trip(node_id)).max().unwrap_or_default())
    }
}
