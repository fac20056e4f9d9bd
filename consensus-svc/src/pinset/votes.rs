//! Decides which members vote, so that the failure of one machine costs one vote. Contains only pure functions.
//!
//! With three or more machines, each gets one vote. With fewer, no choice of voters survives the failure of every
//! machine, so all members vote, which at least covers the failure of a peer.

use std::collections::BTreeSet;

use pinfold_proto::types::Peer;
use pinfold_proto::types::peer::State;

use super::{PeerTable, machine_of};

/// Smallest number of voters, and of machines, that tolerates a failure.
const ENOUGH: usize = 3;

/// The members, and which of them vote.
#[derive(Clone, Copy)]
pub struct Votes<'a> {
    pub peers: &'a PeerTable,
    /// Node IDs.
    pub voters: &'a BTreeSet<u64>,
    pub max_voters: usize,
}

/// Whether a member is expected to go on voting.
pub fn stays(row: &Peer) -> bool {
    match row.state() {
        State::Healthy | State::Draining => !row.removing,
        State::Away | State::Removed => false,
    }
}

impl Votes<'_> {
    /// Whether this learner should become a voter, as soon as it has caught up.
    pub fn wants(&self, learner: u64) -> bool {
        let count = self.voters.len();
        let row = self.peers.node(learner);
        let Some(row) = row.filter(|_| count >= ENOUGH && self.are_by_machine()) else {
            return count < self.max_voters;
        };
        let machine = machine_of(row);
        if self.on_machine(machine).any(stays) {
            return false;
        }
        // One voter beyond the maximum is allowed if it takes the place of another one, which is demoted afterwards.
        let replaces = self.on_machine(machine).next().is_some() || self.rows().any(|voter| self.shares_machine(voter));
        count < self.max_voters || count == self.max_voters && replaces
    }

    /// Returns a voter that shares its machine with another one, and that the others can do without. `is_working` says
    /// whether a voter answers the leader.
    pub fn surplus(&self, leader: u64, is_working: impl Fn(u64) -> bool) -> Option<u64> {
        if self.voters.len() <= ENOUGH || !self.are_by_machine() {
            return None;
        }
        let merit =
            |row: &&Peer| (stays(row), is_working(row.node_id), row.node_id == leader, u64::MAX - row.joined_index);
        let sharing = self.rows().filter(|row| self.shares_machine(row));
        let mut weakest = sharing.filter_map(|row| self.on_machine(machine_of(row)).min_by_key(merit));
        let leaves_majority = |node: u64| {
            let working = self.voters.iter().filter(|voter| **voter != node && is_working(**voter)).count();
            2 * working > self.voters.len() - 1
        };
        weakest.find(|row| row.node_id != leader && leaves_majority(row.node_id)).map(|row| row.node_id)
    }

    fn are_by_machine(&self) -> bool {
        let machines: BTreeSet<&str> = self.peers.members().map(machine_of).collect();
        machines.len() >= ENOUGH
    }

    fn rows(&self) -> impl Iterator<Item = &Peer> {
        self.peers.members().filter(|row| self.voters.contains(&row.node_id))
    }

    fn on_machine(&self, machine: &str) -> impl Iterator<Item = &Peer> {
        self.rows().filter(move |row| machine_of(row) == machine)
    }

    fn shares_machine(&self, voter: &Peer) -> bool {
        self.on_machine(machine_of(voter)).count() > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One member for each letter, which names its machine. The node IDs begin with 0.
    fn members(machines: &str) -> PeerTable {
        let row = |(node_id, machine): (u64, char)| {
            let machine = machine.to_string();
            (node_id, Peer { node_id, joined_index: node_id, machine, ..Peer::default() })
        };
        PeerTable { rows: (0..).zip(machines.chars()).map(row).collect(), index: 1 }
    }

    /// Promotes and demotes as the leader does, and returns the voters after each step.
    fn steps(peers: &PeerTable, voters: &[u64], max_voters: usize, down: &[u64]) -> Vec<Vec<u64>> {
        let leader = voters[0];
        let mut voters: BTreeSet<u64> = voters.iter().copied().collect();
        let mut steps = Vec::new();
        while steps.len() < 10 {
            let votes = Votes { peers, voters: &voters, max_voters };
            let mut learners = peers.rows.keys().filter(|node| !voters.contains(node) && !down.contains(node));
            if let Some(learner) = learners.find(|node| stays(&peers.rows[node]) && votes.wants(**node)).copied() {
                voters.insert(learner);
            } else if let Some(surplus) = votes.surplus(leader, |node| !down.contains(&node)) {
                voters.remove(&surplus);
            } else {
                return steps;
            }
            steps.push(voters.iter().copied().collect());
        }
        panic!("the votes move back and forth: {steps:?}");
    }

    #[test]
    fn with_three_machines_a_further_peer_on_one_of_them_does_not_vote() {
        assert!(steps(&members("abcc"), &[0, 1, 2], 7, &[]).is_empty());
        assert_eq!(steps(&members("abcc"), &[0, 1, 2, 3], 7, &[]), [[0, 1, 2]]);
        assert_eq!(steps(&members("abcc"), &[3, 0, 1, 2], 7, &[]), [[0, 1, 3]], "the leader keeps its vote");
    }

    #[test]
    fn with_fewer_machines_all_peers_vote() {
        assert_eq!(steps(&members("aabb"), &[0], 7, &[]).last().unwrap(), &[0, 1, 2, 3]);
        assert_eq!(steps(&members("aaaaa"), &[0], 3, &[]).last().unwrap(), &[0, 1, 2]);
    }

    #[test]
    fn a_third_machine_is_promoted_before_a_second_voter_of_another_one_is_demoted() {
        for max_voters in [3, 7] {
            assert_eq!(steps(&members("aabc"), &[0, 1, 2], max_voters, &[]), [vec![0, 1, 2, 3], vec![0, 2, 3]]);
        }
        assert!(steps(&members("aabc"), &[0, 1, 2], 7, &[3]).is_empty(), "never fewer than three voters");
        assert!(steps(&members("abc"), &[0], 1, &[]).is_empty());
    }

    #[test]
    fn the_vote_of_a_failed_peer_goes_to_another_one_on_its_machine() {
        let mut peers = members("abcc");
        peers.rows.get_mut(&2).unwrap().set_state(State::Away);
        assert_eq!(steps(&peers, &[0, 1, 2], 3, &[2]), [vec![0, 1, 2, 3], vec![0, 1, 3]]);
    }

    #[test]
    fn no_voter_is_demoted_whom_the_majority_needs() {
        assert!(steps(&members("aabcd"), &[0, 1, 2, 3, 4], 7, &[2, 3]).is_empty());
    }

    #[test]
    fn a_leader_that_is_being_removed_does_not_demote_its_successor() {
        let mut peers = members("abca");
        peers.rows.get_mut(&0).unwrap().removing = true;
        assert_eq!(steps(&peers, &[0, 1, 2], 7, &[]), [[0, 1, 2, 3]]);
    }
}
