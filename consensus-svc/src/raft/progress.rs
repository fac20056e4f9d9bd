//! Finds out who does not follow the log: on the leader about its followers, and on a follower about itself. Contains
//! only pure functions.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::contact::Append;
use super::status::{Following, RaftStatus, Straggling};

/// Time after which a node that lacks entries, and gets none, counts as stalled.
const STALL: Duration = Duration::from_secs(15);

/// The last log index of a node, and since when the node has been waiting for the next one.
#[derive(Clone, Copy, Debug)]
struct Position {
    index: u64,
    waiting_since: Instant,
}

impl Position {
    /// Returns whether the node has stalled before the index `goal`.
    fn observe(&mut self, index: u64, goal: u64, now: Instant) -> bool {
        if index != self.index || index >= goal {
            *self = Position { index, waiting_since: now };
        }
        now.saturating_duration_since(self.waiting_since) >= STALL
    }
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    own: Option<Position>,
    followers: BTreeMap<u64, Position>,
}

impl Progress {
    /// `patience` is the longest time between two requests of a leader that can reach this node.
    pub fn own(&mut self, status: &RaftStatus, append: Option<Append>, patience: Duration, now: Instant) -> Following {
        let Some(leader) = status.leader.as_ref().filter(|_| !status.is_leader()) else {
            self.own = None;
            return Following::Yes;
        };
        let is_recent = |append: &Append| now.saturating_duration_since(append.at) < patience;
        let Some(append) = append.filter(|append| append.leader == leader.node_id && is_recent(append)) else {
            self.own = None;
            return Following::NotReached;
        };
        let position = self.own.get_or_insert(Position { index: status.applied_index, waiting_since: now });
        if position.observe(status.applied_index, append.committed, now) { Following::Stalled } else { Following::Yes }
    }

    /// The followers that are behind, by node ID.
    pub fn stragglers(
        &mut self,
        status: &RaftStatus,
        has_lost_entries: impl Fn(u64) -> bool,
        now: Instant,
    ) -> BTreeMap<u64, Straggling> {
        self.followers.retain(|node, _| status.followers.contains_key(node));
        let mut stragglers = BTreeMap::new();
        for (node, follower) in &status.followers {
            let index = follower.matched.unwrap_or(0);
            let position = self.followers.entry(*node).or_insert(Position { index, waiting_since: now });
            let has_stalled = position.observe(index, status.last_log_index, now);
            if has_lost_entries(*node) {
                stragglers.insert(*node, Straggling::LostEntries);
            } else if has_stalled {
                stragglers.insert(*node, Straggling::Stalled);
            }
        }
        stragglers
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::security::identity::Identity;

    use super::*;
    use crate::raft::{Follower, NodeAndPeer, Role};

    const PATIENCE: Duration = Duration::from_secs(3);

    fn follower(applied_index: u64) -> RaftStatus {
        let leader = NodeAndPeer { node_id: 1, peer_id: Identity::generate().peer_id, address: String::new() };
        RaftStatus { role: Role::Follower, leader: Some(leader), applied_index, ..RaftStatus::default() }
    }

    #[test]
    fn a_follower_is_reached_only_by_recent_requests_of_its_present_leader() {
        let at = Instant::now();
        let judge = |append, after| Progress::default().own(&follower(5), append, PATIENCE, at + after);
        let append = Append { leader: 1, committed: 5, at };
        assert_eq!(judge(Some(append), Duration::ZERO), Following::Yes);
        assert_eq!(judge(None, Duration::ZERO), Following::NotReached);
        assert_eq!(judge(Some(append), PATIENCE), Following::NotReached);
        assert_eq!(judge(Some(Append { leader: 2, ..append }), Duration::ZERO), Following::NotReached);
    }

    #[test]
    fn a_follower_stalls_only_if_it_is_behind_and_does_not_advance() {
        let start = Instant::now();
        let mut progress = Progress::default();
        let mut judge = |applied, committed, stalls: u32| {
            let at = start + STALL * stalls;
            progress.own(&follower(applied), Some(Append { leader: 1, committed, at }), PATIENCE, at)
        };
        assert_eq!([judge(5, 5, 0), judge(5, 5, 1), judge(6, 900, 2), judge(7, 900, 3)], [Following::Yes; 4]);
        assert_eq!(judge(7, 900, 4), Following::Stalled);
        assert_eq!(judge(8, 900, 5), Following::Yes);
    }

    #[test]
    fn the_leader_names_followers_that_have_stalled_or_lost_entries() {
        let start = Instant::now();
        let matched = [(2, 10), (3, 4), (4, 10)];
        let followers = matched.map(|(node, index)| (node, Follower { matched: Some(index), last_contact: None }));
        let status = RaftStatus { last_log_index: 10, followers: followers.into(), ..RaftStatus::default() };
        let mut progress = Progress::default();
        assert_eq!(progress.stragglers(&status, |_| false, start), BTreeMap::new());
        let expected = [(3, Straggling::Stalled), (4, Straggling::LostEntries)];
        assert_eq!(progress.stragglers(&status, |node| node == 4, start + STALL), expected.into());
    }
}
