//! How long to wait for peers that do not answer.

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
    pub fn update(&mut self, silent: HashSet<Vec<u8>>, now: Instant) {
        self.since.retain(|peer, _| silent.contains(peer));
        for peer in silent {
            self.since.entry(peer).or_insert(now);
        }
    }

    /// Whether a peer has been silent for too long.
    pub fn has_any_failed(&self, now: Instant) -> bool {
        self.since.values().any(|since| now - *since >= MAX_SILENCE)
    }

    /// Whether a silent peer still has time to answer.
    pub fn may_any_return(&self, now: Instant) -> bool {
        self.since.values().any(|since| now - *since < MAX_SILENCE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_silent_peer_has_its_own_time() {
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut silences = Silences::default();
        silences.update([vec![1]].into(), start);
        silences.update([vec![1], vec![2]].into(), after(17));
        silences.update([vec![2]].into(), after(18));
        assert!(!silences.has_any_failed(after(46)) && silences.may_any_return(after(46)));
        assert!(silences.has_any_failed(after(47)) && !silences.may_any_return(after(47)));

        silences.update([vec![1], vec![2]].into(), after(50));
        assert!(silences.has_any_failed(after(50)), "the second peer is still silent");
        assert!(silences.may_any_return(after(79)), "the time of the first peer has begun again");
    }
}
