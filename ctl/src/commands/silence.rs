//! How long `--wait` waits for peers that do not answer.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use pinfold_proto::api::GlobalPinInfo;
use pinfold_proto::types::TrackerStatus;

/// A peer counts as failed when it has not answered for this long. An outage of its line is usually shorter.
const MAX_SILENCE: Duration = Duration::from_secs(30);

/// The IDs of the peers that have not answered the request for this status.
pub fn silent_peers(info: &GlobalPinInfo) -> HashSet<Vec<u8>> {
    let silent = info.peers.iter().filter(|peer| peer.status() == TrackerStatus::ClusterError);
    silent.map(|peer| peer.peer.clone()).collect()
}

/// The peers that do not answer at the moment, by ID, each with the time since when.
#[derive(Default)]
pub struct Silences {
    since: HashMap<Vec<u8>, Instant>,
}

impl Silences {
    /// Records who was silent in a round of requests. All other peers have answered.
    pub fn update(&mut self, silent: HashSet<Vec<u8>>) {
        self.since.retain(|peer, _| silent.contains(peer));
        for peer in silent {
            self.since.entry(peer).or_insert_with(Instant::now);
        }
    }

    /// Whether a peer has been silent for too long.
    pub fn has_any_failed(&self) -> bool {
        self.since.values().any(|since| since.elapsed() >= MAX_SILENCE)
    }

    /// Whether a silent peer still has time to answer.
    pub fn may_any_return(&self) -> bool {
        self.since.values().any(|since| since.elapsed() < MAX_SILENCE)
    }
}
