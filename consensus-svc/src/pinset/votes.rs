//! Decides which members vote, so that the failure of one machine costs one vote. Contains only pure functions.
//!
//! With three or more machines, each gets one vote. With fewer, no choice of voters survives the failure of every
//! machine, so all members vote, which at least covers the failure of a peer.
//!
//! With three or more zones, each also has a share of the votes, which is less than half.

use std::collections::{BTreeMap, BTreeSet};

use pinfold_proto::types::Peer;
use pinfold_proto::types::peer::State;

use super::{PeerTable, machine_of};

/// Smallest number of voters, and of machines, that tolerates a failure.
const ENOUGH: usize = 3;
/// Begins the names of the settings with the zones of the nodes. The node ID in hexadecimal follows.
pub const ZONE: &str = "zone.";

pub fn zone_key(node_id: u64) -> String {
    format!("{ZONE}{node_id:x}")
}

/// The members, and which of them vote.
#[derive(Clone, Copy)]
pub struct Votes<'a> {
    pub peers: &'a PeerTable,
    /// Node IDs.
    pub voters: &'a BTreeSet<u64>,
    pub max_voters: usize,
    pub settings: &'a BTreeMap<String, String>,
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
        if let Some(shares) = self.shares() {
            let zone = self.zone_of(row);
            let staying = self.in_zone(zone).filter(|voter| stays(voter)).map(machine_of);
            return count <= self.max_voters && staying.collect::<BTreeSet<_>>().len() < shares[zone];
        }
        // One voter beyond the maximum is allowed if it takes the place of another one, which is demoted afterwards.
        let replaces = self.on_machine(machine).next().is_some() || self.rows().any(|voter| self.shares_machine(voter));
        count < self.max_voters || count == self.max_voters && replaces
    }

    /// Returns a voter that its machine or its zone has too many, and that the others can do without. `is_working` says
    /// whether a voter answers the leader.
    pub fn surplus(&self, leader: u64, is_working: impl Fn(u64) -> bool) -> Option<u64> {
        if self.voters.len() <= ENOUGH || !self.are_by_machine() {
            return None;
        }
        let merit =
            |row: &&Peer| (stays(row), is_working(row.node_id), row.node_id == leader, u64::MAX - row.joined_index);
        let sharing = self.rows().filter(|row| self.shares_machine(row));
        let of_machines = sharing.filter_map(|row| self.on_machine(machine_of(row)).min_by_key(merit));
        // The zones that lack votes get theirs first.
        let shares = self.shares().filter(|shares| self.voters.len() > shares.values().sum()).unwrap_or_default();
        let crowded = shares.iter().filter(|(zone, share)| self.in_zone(zone).count() > **share);
        let mut weakest = of_machines.chain(crowded.filter_map(|(zone, _)| self.in_zone(zone).min_by_key(merit)));
        let leaves_majority = |node: u64| {
            let working = self.voters.iter().filter(|voter| **voter != node && is_working(**voter)).count();
            2 * working > self.voters.len() - 1
        };
        weakest.find(|row| row.node_id != leader && leaves_majority(row.node_id)).map(|row| row.node_id)
    }

    /// The number of votes of each zone: as even as possible, and as many as leave each zone less than half. `None` with
    /// fewer than three zones. The members without a zone count as a further one.
    fn shares(&self) -> Option<BTreeMap<&str, usize>> {
        let mut machines: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        let mut seen = BTreeSet::new();
        for row in self.peers.members() {
            let of_zone = machines.entry(self.zone_of(row)).or_default();
            if seen.insert(machine_of(row)) {
                of_zone.insert(machine_of(row));
            }
        }
        if machines.keys().filter(|zone| !zone.is_empty()).count() < ENOUGH {
            return None;
        }

        let mut shares: BTreeMap<&str, usize> = machines.keys().map(|zone| (*zone, 0)).collect();
        let mut best = None;
        for total in 1..=self.max_voters {
            // Among equal zones, one comes first that has the vote already.
            let rank =
                |zone: &&str| (shares[zone], self.in_zone(zone).filter(|voter| stays(voter)).count() <= shares[zone]);
            let open = machines.iter().filter(|(zone, machines)| shares[*zone] < machines.len());
            let Some(zone) = open.map(|(zone, _)| *zone).min_by_key(rank) else { break };
            *shares.entry(zone).or_default() += 1;
            if shares.values().all(|share| 2 * share < total) {
                best = Some(shares.clone());
            }
        }
        best
    }

    /// Empty if the member has none.
    fn zone_of(&self, row: &Peer) -> &str {
        self.settings.get(&zone_key(row.node_id)).map_or("", String::as_str)
    }

    fn in_zone(&self, zone: &str) -> impl Iterator<Item = &Peer> {
        self.rows().filter(move |row| self.zone_of(row) == zone)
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
        steps_in("", peers, voters, max_voters, down)
    }

    /// Each letter of `zones` names the zone of a member.
    fn steps_in(zones: &str, peers: &PeerTable, voters: &[u64], max_voters: usize, down: &[u64]) -> Vec<Vec<u64>> {
        let settings = &(0..).zip(zones.chars()).map(|(node, zone)| (zone_key(node), zone.to_string())).collect();
        let leader = voters[0];
        let mut voters: BTreeSet<u64> = voters.iter().copied().collect();
        let mut steps = Vec::new();
        while steps.len() < 10 {
            let votes = Votes { peers, voters: &voters, max_voters, settings };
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
    fn with_three_zones_none_has_half_of_the_votes() {
        let settled = |zones: &str, voters: &[u64], max_voters| {
            let steps = steps_in(zones, &members(&"abcdefghi"[..zones.len()]), voters, max_voters, &[]);
            let last = steps.last().map_or(voters, Vec::as_slice);
            last.iter().map(|node| &zones[*node as usize..][..1]).collect::<String>()
        };
        assert_eq!(settled("xxyz", &[0, 1, 2], 7), "xyz");
        assert_eq!(settled("xxyz", &[0, 1, 2], 3), "xyz");
        assert_eq!(settled("xxyyz", &[0, 2, 4], 7), "xxyyz");
        assert_eq!(settled("xxxxyyyzz", &[0, 1, 2, 3, 4, 5, 6], 7), "xxxyyzz");
        assert_eq!(settled("wxyz", &[1, 2, 3], 3), "xyz", "a vote does not move without a gain");
        assert_eq!(settled("xxyy", &[0], 7), "xxyy");
    }

    #[test]
    fn the_vote_of_a_failed_peer_stays_in_its_zone() {
        let mut peers = members("abcd");
        peers.rows.get_mut(&2).unwrap().set_state(State::Away);
        assert_eq!(steps_in("xyzz", &peers, &[0, 1, 2], 7, &[2]), [vec![0, 1, 2, 3], vec![0, 1, 3]]);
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
