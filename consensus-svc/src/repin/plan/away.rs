//! The failure detector: decides which members to mark as away. Contains only pure functions: the caller passes in the
//! reports of the monitors and the time.
//!
//! A member is *suspected* while neither the leader's Raft nor two monitors receive messages from it. The two monitors
//! are the leader's own and that of another voter. If the leader's monitor does not answer, the monitors of two other
//! voters are needed. If a member is still suspected after the grace period, the leader marks it as away (`PeerAway`).
//!
//! Suspicions are kept only in the leader's memory. They are lost when the leader changes, and when its process is
//! restarted or paused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types::peer::State;
use pinfold_proto::{monitor, storage, types};

use super::MAINTENANCE;
use crate::pinset::PeerTable;

/// If there was no check for this long, all suspicions are cleared. Checks normally run every second, so the process
/// must have been paused, and may have missed messages.
pub const PAUSE: Duration = Duration::from_secs(5);

/// The report of one monitor about one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerReport {
    /// The monitor has recently received a message from the member.
    pub is_alive: bool,
    /// The monitor has not received a message from the member for too long.
    pub is_suspect: bool,
    /// How long the member's IPFS node has been down, according to the member. Zero: the node is running.
    pub ipfs_down_for: Duration,
    /// The member's tags, by name.
    pub tags: BTreeMap<String, String>,
}

/// The report of one monitor about all members, by peer ID.
pub type MonitorReport = BTreeMap<PeerBytes, PeerReport>;

/// Decodes the answer of a monitor.
pub fn decode_report(verdicts: Vec<monitor::Verdict>) -> MonitorReport {
    let report = |verdict: monitor::Verdict| {
        let is_suspect = match verdict.state() {
            monitor::verdict::State::Suspect => true,
            // A member that is already marked as away is not suspected again.
            monitor::verdict::State::Unspecified | monitor::verdict::State::Healthy | monitor::verdict::State::Away => {
                false
            }
        };
        let tags = verdict.tags.into_iter().map(|tag| (tag.key, tag.value)).collect();
        let ipfs_down_for = Duration::from_millis(verdict.ipfs_down_for_ms);
        (verdict.peer_id.into(), PeerReport { is_alive: verdict.alive, is_suspect, ipfs_down_for, tags })
    };
    verdicts.into_iter().map(report).collect()
}

/// The settings of the failure detector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Time after which a suspected member is marked as away.
    pub grace: Duration,
    /// Time after which the copies on an IPFS node that is down no longer count. Zero: they always count.
    pub ipfs_down_after: Duration,
}

/// The input of one check.
#[derive(Clone, Copy)]
pub struct Observations<'a> {
    pub now: Instant,
    /// The current Unix time in seconds, which determines when maintenance ends.
    pub wall_seconds: i64,
    pub term: u64,
    pub own_node: u64,
    pub peers: &'a PeerTable,
    pub settings: &'a BTreeMap<String, String>,
    /// Nodes from which the leader's Raft has recently received messages.
    pub in_contact: &'a BTreeSet<u64>,
    /// The report of the leader's own monitor. `None` if it did not answer.
    pub own: Option<&'a MonitorReport>,
    /// The reports of those other voters' monitors that answered.
    pub others: &'a [MonitorReport],
    pub rules: Rules,
}

/// The result of one check.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Assessment {
    /// The term in which the check was made.
    pub term: u64,
    /// Commands to commit.
    pub commands: Vec<Kind>,
    /// Suspected members, and the time left until they are marked as away. Does not include members in maintenance.
    pub suspected: BTreeMap<PeerBytes, Duration>,
    /// Members whose IPFS nodes have been down for so long that their copies no longer count.
    pub ipfs_down: BTreeSet<PeerBytes>,
    /// The last known tags of each member, by peer ID.
    pub tags: BTreeMap<PeerBytes, BTreeMap<String, String>>,
}

/// The failure detector of one leader. It keeps suspicions by node ID, because a peer that returns without its data is
/// a new node.
#[derive(Debug, Default)]
pub struct AwayDetector {
    term: u64,
    last_check: Option<Instant>,
    /// The time at which each suspicion began, by node ID.
    suspected_since: BTreeMap<u64, Instant>,
    ipfs_down: BTreeSet<PeerBytes>,
    tags: BTreeMap<PeerBytes, BTreeMap<String, String>>,
}

impl AwayDetector {
    /// Checks all members.
    pub fn check(&mut self, observed: &Observations) -> Assessment {
        self.reset_after_gap(observed);
        let members = || observed.peers.members().filter(|row| row.node_id != observed.own_node);
        self.suspected_since.retain(|node, _| members().any(|row| row.node_id == *node));
        self.update_tags(observed);
        self.update_ipfs_down(observed);
        let mut assessment = Assessment { term: observed.term, ..Assessment::default() };
        if let Some(row) = observed.peers.node(observed.own_node).filter(|row| row.state() == State::Away) {
            // This peer leads, so it cannot be away. The loop below checks only the other members.
            assessment.commands.push(back(row));
        }
        for row in members() {
            let maintained = maintained_until(observed.settings, row.node_id);
            let is_maintained = maintained.is_some_and(|until| observed.wall_seconds < until);
            if maintained.is_some() && !is_maintained {
                let key = maintenance_key(row.node_id);
                assessment.commands.push(Kind::Setting(storage::Setting { key, value: String::new() }));
            }
            self.check_member(observed, row, is_maintained, &mut assessment);
        }
        assessment.ipfs_down = self.ipfs_down.clone();
        assessment.tags = self.tags.clone();
        assessment
    }

    /// Clears all suspicions in a new term or after a pause of the process.
    fn reset_after_gap(&mut self, observed: &Observations) {
        let was_paused = self.last_check.is_none_or(|last| observed.now.saturating_duration_since(last) > PAUSE);
        if was_paused || self.term != observed.term {
            self.suspected_since.clear();
        }
        self.term = observed.term;
        self.last_check = Some(observed.now);
    }

    fn check_member(
        &mut self,
        observed: &Observations,
        row: &types::Peer,
        is_maintained: bool,
        assessment: &mut Assessment,
    ) {
        let own_report = observed.own.and_then(|report| report.get(row.peer_id()));
        let is_heard = observed.in_contact.contains(&row.node_id) || own_report.is_some_and(|peer| peer.is_alive);
        match row.state() {
            State::Away => {
                self.suspected_since.remove(&row.node_id);
                if is_heard {
                    assessment.commands.push(back(row));
                }
            }
            State::Healthy | State::Draining => {
                if is_heard || !is_suspected(observed, row) {
                    self.suspected_since.remove(&row.node_id);
                    return;
                }
                let since = *self.suspected_since.entry(row.node_id).or_insert(observed.now);
                let left = observed.rules.grace.saturating_sub(observed.now.saturating_duration_since(since));
                if is_maintained {
                    return;
                }
                assessment.suspected.insert(row.peer_id().clone(), left);
                if left.is_zero() {
                    let away = storage::PeerAway { peer_id: row.peer_id.clone(), node_id: row.node_id };
                    assessment.commands.push(Kind::PeerAway(away));
                }
            }
            State::Removed => {}
        }
    }

    /// Updates the set of members whose IPFS nodes are down. One monitor is enough, because each member reports the
    /// state of its own IPFS node. A change of the leader does not matter, because the reports say how long a node has
    /// been down.
    fn update_ipfs_down(&mut self, observed: &Observations) {
        let after = observed.rules.ipfs_down_after;
        self.ipfs_down.retain(|peer| observed.peers.member(peer).is_some());
        // If there is no report about a member, its last known state remains.
        for (peer, report) in observed.own.into_iter().flatten() {
            let until = observed.peers.member(peer).and_then(|row| maintained_until(observed.settings, row.node_id));
            let is_maintained = until.is_some_and(|until| observed.wall_seconds < until);
            if !after.is_zero() && report.is_alive && report.ipfs_down_for >= after && !is_maintained {
                self.ipfs_down.insert(peer.clone());
            } else if report.is_alive {
                self.ipfs_down.remove(peer);
            }
        }
    }

    /// Updates the members' tags. Keeps the tags of members that are away, because their failure domains are still
    /// needed.
    fn update_tags(&mut self, observed: &Observations) {
        for (peer, report) in observed.others.iter().flatten().chain(observed.own.into_iter().flatten()) {
            if !report.tags.is_empty() {
                self.tags.insert(peer.clone(), report.tags.clone());
            }
        }
        self.tags.retain(|peer, _| observed.peers.member(peer).is_some());
    }
}

fn back(row: &types::Peer) -> Kind {
    Kind::PeerBack(storage::PeerBack { peer_id: row.peer_id.clone(), node_id: row.node_id })
}

/// Whether enough monitors suspect the member: two, or one if there is no other voter that could confirm the suspicion.
fn is_suspected(observed: &Observations, row: &types::Peer) -> bool {
    let suspects = |report: &MonitorReport| report.get(row.peer_id()).is_some_and(|peer| peer.is_suspect);
    if observed.own.is_some_and(|report| !suspects(report)) {
        return false;
    }
    let own = usize::from(observed.own.is_some());
    let others = observed.others.iter().filter(|report| suspects(report)).count();
    let is_witness =
        |other: &&types::Peer| other.voter && other.node_id != observed.own_node && other.node_id != row.node_id;
    let needed = if observed.peers.members().any(|other| is_witness(&other)) { 2 } else { 1 };
    own + others >= needed
}

/// Returns the key of the setting that puts a node into maintenance.
pub fn maintenance_key(node_id: u64) -> String {
    format!("{MAINTENANCE}{node_id:x}")
}

/// Returns the Unix time at which a node's maintenance ends. `None` if the node is not in maintenance.
pub fn maintained_until(settings: &BTreeMap<String, String>, node_id: u64) -> Option<i64> {
    settings.get(&maintenance_key(node_id)).map(|until| until.parse().unwrap_or(0))
}
