//! Tests the decisions of re-pinning one by one. `tests/simulation` tests how they work together.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use pinfold_common::PeerId;
use pinfold_common::security::identity::Identity;
use pinfold_proto::connector::holdings_reply::Answer;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types;
use pinfold_proto::types::peer::State;

use super::away::{Assessment, AwayDetector, MonitorReport, Observations, PeerReport, Rules, maintenance_key};
use super::gate::{Gate, VerdictWait, gate};
use super::moves::{Need, need};
use super::settle::HolderChange;
use super::sites::Sites;
use super::{AWAITED, Holders, PAUSED, STOP_LIFTED, gate as gates, heirs, moves, settle};
use crate::pinset::PeerTable;

mod spreading;

const GRACE: Duration = Duration::from_secs(10);
const RULES: Rules = Rules { grace: GRACE, ipfs_down_after: Duration::from_secs(60) };

fn peer(number: u64) -> Vec<u8> {
    vec![number as u8; 8]
}

/// Returns a peerset in which node `n` belongs to peer `n`. All nodes are voters.
fn table(states: &[State]) -> PeerTable {
    let mut table = PeerTable::default();
    for (node_id, state) in (1..).zip(states) {
        let mut row = types::Peer { peer_id: peer(node_id), node_id, voter: true, ..types::Peer::default() };
        row.set_state(*state);
        table.rows.insert(node_id, row);
    }
    table
}

/// The failure detector of node 1, which leads, and the reports that the detector gets.
struct Cluster {
    detector: AwayDetector,
    start: Instant,
    second: u64,
    term: u64,
    peers: PeerTable,
    settings: BTreeMap<String, String>,
    in_contact: BTreeSet<u64>,
    own: Option<MonitorReport>,
    others: Vec<MonitorReport>,
}

fn report(suspects: &[u64]) -> MonitorReport {
    let report = |node: u64| PeerReport {
        is_alive: !suspects.contains(&node),
        is_suspect: suspects.contains(&node),
        ..PeerReport::default()
    };
    (1..=5).map(|node| (peer(node).into(), report(node))).collect()
}

fn cluster() -> Cluster {
    Cluster {
        detector: AwayDetector::default(),
        start: Instant::now(),
        second: 0,
        term: 1,
        peers: table(&[State::Healthy; 5]),
        settings: BTreeMap::new(),
        in_contact: BTreeSet::new(),
        own: Some(report(&[])),
        others: vec![report(&[])],
    }
}

impl Cluster {
    fn check(&mut self) -> Assessment {
        self.second += 1;
        self.detector.check(&Observations {
            now: self.start + Duration::from_secs(self.second),
            wall_seconds: self.second as i64,
            term: self.term,
            own_node: 1,
            peers: &self.peers,
            settings: &self.settings,
            in_contact: &self.in_contact,
            own: self.own.as_ref(),
            others: &self.others,
            rules: RULES,
        })
    }

    /// Simulates this number of seconds, with one check per second. Returns the commands of all checks, each with its
    /// time in seconds.
    fn pass(&mut self, seconds: u64) -> Vec<(u64, Kind)> {
        let mut commanded = Vec::new();
        for _ in 0..seconds {
            let assessment = self.check();
            commanded.extend(assessment.commands.into_iter().map(|kind| (self.second, kind)));
        }
        commanded
    }

    /// Makes both monitors suspect these nodes.
    fn all_miss(&mut self, nodes: &[u64]) {
        self.own = Some(report(nodes));
        self.others = vec![report(nodes)];
    }
}

fn aways(commands: &[(u64, Kind)]) -> Vec<(u64, u64)> {
    let away = |(at, kind): &(u64, Kind)| match kind {
        Kind::PeerAway(away) => Some((*at, away.node_id)),
        _ => None,
    };
    commands.iter().filter_map(away).collect()
}

/// A member is marked as away when two monitors have suspected it for the whole grace period. If it returns earlier,
/// nothing is written to the log.
// guarantees: H9.7
#[test]
fn a_member_is_away_after_two_monitors_missed_it_for_the_grace_period() {
    let mut cluster = cluster();
    cluster.own = Some(report(&[4, 5]));
    assert_eq!(cluster.pass(60), vec![], "one monitor is not enough");
    cluster.own = Some(report(&[]));
    cluster.others = vec![report(&[4, 5]), report(&[4, 5])];
    assert_eq!(cluster.pass(60), vec![], "the leader's own monitor hears them");
    cluster.all_miss(&[4]);
    assert_eq!(cluster.pass(9), vec![]);
    cluster.all_miss(&[]);
    assert_eq!(cluster.pass(1), vec![], "it returned within the grace period");
    cluster.all_miss(&[4, 5]);
    let commands = cluster.pass(11);
    let at = cluster.second;
    assert_eq!(aways(&commands), vec![(at, 4), (at, 5)]);
    // A member that is already marked as away is not marked again.
    for node in [4, 5] {
        cluster.peers.rows.get_mut(&node).unwrap().set_state(State::Away);
    }
    assert_eq!(cluster.pass(20), vec![]);
    cluster.all_miss(&[5]);
    let back = cluster.pass(1);
    assert!(matches!(&back[..], [(_, Kind::PeerBack(back))] if back.node_id == 4), "{back:?}");
    cluster.peers.rows.get_mut(&4).unwrap().set_state(State::Healthy);
    cluster.peers.rows.get_mut(&1).unwrap().set_state(State::Away);
    let back = cluster.pass(1);
    assert!(
        matches!(&back[..], [(_, Kind::PeerBack(back))] if back.node_id == 1),
        "the leader itself is not away: {back:?}"
    );
}

#[test]
fn raft_contact_counts_and_a_second_voter_replaces_a_silent_monitor() {
    let mut cluster = cluster();
    cluster.all_miss(&[4]);
    cluster.in_contact = [4].into();
    assert_eq!(cluster.pass(30), vec![], "Raft hears it: only its monitor is down");
    cluster.in_contact.clear();
    cluster.own = None;
    assert_eq!(cluster.pass(30), vec![], "one voter is not enough");
    cluster.others = vec![report(&[4]), report(&[4])];
    assert_eq!(aways(&cluster.pass(11)).len(), 1);
}

/// All suspicions are cleared in a new term, and after a pause or a restart of the process.
// guarantees: H9.10
#[test]
fn suspicions_start_over_after_a_new_term_or_a_pause() {
    let mut cluster = cluster();
    cluster.all_miss(&[4]);
    assert_eq!(cluster.pass(9), vec![]);
    cluster.term = 2;
    assert_eq!(cluster.pass(9), vec![], "a new term starts a new grace period");
    cluster.second += 300;
    assert_eq!(cluster.pass(9), vec![], "this process was paused");
    assert_eq!(aways(&cluster.pass(2)).len(), 1);
    cluster.detector = AwayDetector::default();
    cluster.peers.rows.get_mut(&4).unwrap().set_state(State::Away);
    assert_eq!(cluster.pass(30), vec![], "it is already committed");
}

#[test]
fn a_member_in_maintenance_is_not_declared_away_until_it_ends() {
    let mut cluster = cluster();
    cluster.settings.insert(maintenance_key(4), "100".to_owned());
    cluster.all_miss(&[4]);
    assert_eq!(cluster.pass(99), vec![]);
    assert!(
        cluster.check().commands.iter().any(|kind| matches!(kind, Kind::PeerAway(_))),
        "it has been away long enough"
    );
    let commands = cluster.pass(1);
    assert!(commands.iter().any(|(_, kind)| matches!(kind, Kind::Setting(setting) if setting.value.is_empty())));
}

/// If a member's IPFS node is down for too long, its copies no longer count. The member itself is not marked as away.
// guarantees: H9.11
#[test]
fn a_member_whose_ipfs_node_is_down_is_not_away() {
    let mut cluster = cluster();
    let down_for = |cluster: &mut Cluster, seconds| {
        cluster.own.as_mut().unwrap().get_mut(&peer(4).into()).unwrap().ipfs_down_for = Duration::from_secs(seconds);
    };
    down_for(&mut cluster, 59);
    assert!(cluster.check().ipfs_down.is_empty());
    down_for(&mut cluster, 60);
    let assessment = cluster.check();
    assert_eq!((assessment.ipfs_down, assessment.commands), ([peer(4).into()].into(), vec![]));
    cluster.settings.insert(maintenance_key(4), i64::MAX.to_string());
    assert!(cluster.check().ipfs_down.is_empty(), "in maintenance");
    cluster.settings.clear();
    cluster.check();
    cluster.own = None;
    assert_eq!(cluster.check().ipfs_down, [peer(4).into()].into(), "without a report, nothing changes");
    cluster.own = Some(report(&[]));
    assert!(cluster.check().ipfs_down.is_empty());
}

fn rules() -> gates::Rules {
    gates::Rules { is_disabled: false, grace: GRACE, stop_fraction: 0.5, failure_domain: "group".to_owned() }
}

#[test]
fn repinning_stops_when_half_of_the_members_or_two_failure_domains_are_away() {
    let (now, mut settings) = (Instant::now(), BTreeMap::new());
    let at = |peers: &PeerTable, settings: &BTreeMap<String, String>, assessment: &Assessment| {
        gate(&rules(), peers, settings, assessment, &mut VerdictWait::default(), now)
    };
    use State::{Away, Healthy};
    let two_of_five = table(&[Away, Away, Healthy, Healthy, Healthy]);
    assert_eq!(at(&two_of_five, &settings, &Assessment::default()), Gate::Open);
    let two_of_four = table(&[Away, Away, Healthy, Healthy]);
    assert!(matches!(at(&two_of_four, &settings, &Assessment::default()), Gate::Stopped(_)));
    settings.insert(STOP_LIFTED.to_owned(), gates::lift(&two_of_four));
    assert_eq!(at(&two_of_four, &settings, &Assessment::default()), Gate::Open);
    let three_of_four = table(&[Away, Away, Away, Healthy]);
    assert!(
        matches!(at(&three_of_four, &settings, &Assessment::default()), Gate::Stopped(_)),
        "another member has failed"
    );
    // All peers of two of the three failure domains are away.
    let groups = ["a", "b", "c", "c", "c"];
    let tags = |group: &str| BTreeMap::from([("group".to_owned(), group.to_owned())]);
    let assessment = Assessment {
        tags: (1..).zip(groups).map(|(node, group)| (peer(node).into(), tags(group))).collect(),
        ..Assessment::default()
    };
    assert!(
        matches!(at(&two_of_five, &BTreeMap::new(), &assessment), Gate::Stopped(why) if why.contains("group=a, b"))
    );
    let one_domain = table(&[Healthy, Healthy, Away, Away, Healthy]);
    assert_eq!(at(&one_domain, &BTreeMap::new(), &assessment), Gate::Open);
}

/// While other members are suspected, moves wait for at most one grace period. Moves also stop while an operator has
/// paused them, or while the configuration disables them.
// guarantees: C3, H5
#[test]
fn moves_wait_for_new_suspicions_and_stop_when_paused_or_disabled() {
    let (now, peers) = (Instant::now(), table(&[State::Healthy; 5]));
    let doubts = Assessment { suspected: [(peer(4).into(), GRACE)].into(), ..Assessment::default() };
    let mut wait = VerdictWait::default();
    let none = BTreeMap::new();
    let at = |wait: &mut VerdictWait, seconds, assessment: &Assessment| {
        gate(&rules(), &peers, &none, assessment, wait, now + Duration::from_secs(seconds))
    };
    assert_eq!(at(&mut wait, 0, &doubts), Gate::Waiting(1));
    assert_eq!(at(&mut wait, 9, &doubts), Gate::Waiting(1));
    assert_eq!(at(&mut wait, 10, &doubts), Gate::Open, "at most one grace period");
    assert_eq!(at(&mut wait, 11, &Assessment::default()), Gate::Open);
    assert_eq!(at(&mut wait, 12, &doubts), Gate::Waiting(1), "a new suspicion starts a new wait");
    let paused = BTreeMap::from([(PAUSED.to_owned(), "true".to_owned())]);
    let closed =
        |rules: &gates::Rules| gate(rules, &peers, &paused, &Assessment::default(), &mut VerdictWait::default(), now);
    assert_eq!(closed(&rules()), Gate::Paused);
    assert_eq!(closed(&gates::Rules { is_disabled: true, ..rules() }), Gate::Disabled);
}

#[test]
fn no_pin_moves_between_the_removal_of_a_replaced_peer_and_the_admission_of_its_heir() {
    let (now, heir) = (Instant::now(), Identity::generate().peer_id);
    let settings = BTreeMap::from([(heirs::key(3), heir.to_string())]);
    let at = |peers: &PeerTable, wait: &mut VerdictWait, seconds| {
        gate(&rules(), peers, &settings, &Assessment::default(), wait, now + Duration::from_secs(seconds))
    };
    let mut wait = VerdictWait::default();
    assert_eq!(at(&table(&[State::Healthy; 3]), &mut wait, 0), Gate::Open);

    let mut peers = table(&[State::Healthy, State::Healthy, State::Removed]);
    assert_eq!(at(&peers, &mut wait, 1), Gate::Replacing);
    assert_eq!(at(&peers, &mut wait, 11), Gate::Open, "the heir may never come");

    peers.rows.insert(4, types::Peer { node_id: 4, peer_id: heir.to_bytes(), ..types::Peer::default() });
    assert_eq!(at(&peers, &mut VerdictWait::default(), 1), Gate::Open);
}

#[test]
fn no_pin_moves_until_all_peers_of_a_migrated_cluster_have_joined() {
    let [first, second, third] = [(); 3].map(|()| Identity::generate().peer_id);
    let awaited = BTreeMap::from([(AWAITED.to_owned(), format!("{second},{third}"))]);
    let mut peers = table(&[State::Healthy; 3]);
    let join = |peers: &mut PeerTable, node_id: u64, peer: &PeerId| {
        peers.rows.get_mut(&node_id).expect("a row").peer_id = peer.to_bytes();
    };
    let at = |peers: &PeerTable| {
        gate(&rules(), peers, &awaited, &Assessment::default(), &mut VerdictWait::default(), Instant::now())
    };
    join(&mut peers, 1, &first);
    join(&mut peers, 2, &second);
    assert_eq!(at(&peers), Gate::Incomplete(vec![third.to_string()]));
    join(&mut peers, 3, &third);
    assert_eq!(at(&peers), Gate::Open);
    peers.rows.get_mut(&3).unwrap().set_state(State::Removed);
    assert_eq!(at(&peers), Gate::Open, "a removed peer is not awaited again");
}

fn pin(min: i32, max: i32, allocations: &[u64], leaving: &[u64]) -> types::Pin {
    types::Pin {
        cid: b"cid".to_vec(),
        revision: 7,
        allocations: allocations.iter().map(|node| peer(*node)).collect(),
        leaving: leaving.iter().map(|node| peer(*node)).collect(),
        options: Some(types::PinOptions {
            replication_factor_min: min,
            replication_factor_max: max,
            ..types::PinOptions::default()
        }),
        ..types::Pin::default()
    }
}

fn nodes(peers: &[Vec<u8>]) -> Vec<u64> {
    peers.iter().map(|peer| u64::from(peer[0])).collect()
}

/// Peers 1 to 3 are available, 4 is away, 5 is draining, and 6 is not a member.
fn holders() -> Holders {
    use State::{Away, Draining, Healthy};
    Holders::new(&table(&[Healthy, Healthy, Healthy, Away, Draining]), &BTreeSet::new())
}

/// A pin moves only if it has fewer copies than its minimum, or if one of its holders is draining or will not return. A
/// pin on every peer never moves.
// guarantees: H2, H4
#[test]
fn only_pins_below_their_minimum_or_on_departing_peers_move() {
    let holders = holders();
    let need = |pin: types::Pin| need(&pin, &holders);
    assert_eq!(need(pin(2, 3, &[1, 2, 4], &[])), Need::Nothing, "one of three away, and the minimum is two");
    assert_eq!(need(pin(2, 3, &[1, 4], &[])), Need::Refill { live: 1 });
    assert_eq!(need(pin(2, 3, &[4, 6], &[])), Need::Refill { live: 0 });
    assert_eq!(need(pin(-1, -1, &[], &[])), Need::Nothing);
    assert_eq!(need(pin(2, 3, &[1, 2, 5], &[])), Need::Vacate);
    assert_eq!(need(pin(1, 2, &[1, 6], &[])), Need::Vacate);
    let down = Holders::new(&table(&[State::Healthy; 3]), &[peer(2).into()].into());
    assert_eq!(moves::need(&pin(2, 2, &[1, 2], &[]), &down), Need::Refill { live: 1 });
}

/// When a draining peer fails, its pins move to other peers, even if they have enough copies. If only that peer had a
/// copy of a pin, the pin counts as lost.
// guarantees: F16, F21, H6
#[test]
fn pins_leave_a_draining_peer_that_is_away() {
    let mut table = table(&[State::Healthy, State::Healthy, State::Away, State::Away]);
    table.rows.get_mut(&4).unwrap().draining = true;
    let holders = Holders::new(&table, &BTreeSet::new());
    assert_eq!(need(&pin(1, 3, &[1, 2, 3], &[]), &holders), Need::Nothing, "a peer that is only away may return");
    let entry = pin(1, 3, &[1, 2, 4], &[]);
    assert_eq!(need(&entry, &holders), Need::Vacate);
    let vacated = moves::vacated(&entry, &holders).unwrap();
    assert_eq!((nodes(&vacated.allocations), nodes(&vacated.leaving)), (vec![1, 2], vec![4]));
    assert!(moves::is_lost(&pin(1, 1, &[4], &[]), &holders));
    let left = pin(1, 3, &[1, 2], &[4]);
    assert!(settle::to_ask(&left, &holders, &Sites::default()).eq([&peer(1), &peer(2)]));
    assert_eq!(settle::next_change(&left, &holders, &Sites::default(), |_| Answer::Unknown), None);
    let Some(HolderChange::Release(settle)) = settle::next_change(&left, &holders, &Sites::default(), |_| Answer::Held)
    else {
        panic!()
    };
    assert_eq!(nodes(&settle.drop), vec![4]);
}

/// A peer from which a pin moves away keeps its copy until the new holder has one, unless the peer is no longer a
/// member. If the allocations stay the same, nothing moves.
// guarantees: H1, H3
#[test]
fn an_old_holder_keeps_its_copy_until_the_new_one_has_it() {
    let holders = holders();
    let entry = pin(2, 3, &[1, 4, 6], &[3]);
    let question = moves::question(&entry, &holders);
    assert_eq!(nodes(&question.current), vec![1, 4, 6]);
    assert_eq!(nodes(&question.priority), vec![3], "it still has a copy");
    assert_eq!(nodes(&question.exclude), vec![4, 5]);
    let moved = moves::to(&entry, vec![peer(1).into(), peer(2).into(), peer(3).into()], &holders).unwrap();
    assert_eq!((nodes(&moved.allocations), nodes(&moved.leaving)), (vec![1, 2, 3], vec![4]));
    assert_eq!(moved.expected_revision, 7);
    assert_eq!(moves::to(&entry, vec![peer(6).into(), peer(4).into(), peer(1).into()], &holders), None);
    let vacated = moves::vacated(&pin(1, 3, &[1, 5, 6], &[]), &holders).unwrap();
    assert_eq!((nodes(&vacated.allocations), nodes(&vacated.leaving)), (vec![1], vec![5]));
}

/// The former holders of a pin may delete their copies only when enough new holders have confirmed that they have the
/// content.
// guarantees: H6
#[test]
fn old_holders_are_released_only_when_enough_new_ones_have_the_content() {
    let holders = holders();
    let entry = pin(2, 3, &[1, 2, 3], &[4, 5]);
    let with = |held: &[u64], other: Answer| {
        settle::next_change(&entry, &holders, &Sites::default(), |peer| {
            if held.contains(&u64::from(peer[0])) { Answer::Held } else { other }
        })
    };
    assert_eq!(with(&[1], Answer::No), None);
    assert_eq!(with(&[1, 4, 5], Answer::Unknown), None, "old holders do not count");
    let Some(HolderChange::Release(settle)) = with(&[1, 3], Answer::Unknown) else { panic!() };
    assert_eq!((nodes(&settle.drop), settle.expected_revision), (vec![4, 5], 7));
    assert_eq!(settle::next_change(&pin(2, 3, &[1, 2], &[]), &holders, &Sites::default(), |_| Answer::Held), None);
}

/// A peer that returns with its copy gets the pin back if the pin has fewer copies than its maximum, or if another
/// holder has no copy yet. Otherwise, the returned copy is not needed.
// guarantees: H6
#[test]
fn a_returned_peer_gets_its_pins_back_if_there_is_room() {
    let mut table = table(&[State::Healthy; 5]);
    table.rows.get_mut(&4).unwrap().back_index = 9;
    let holders = Holders::new(&table, &BTreeSet::new());
    let with = |entry: &types::Pin, held: &[u64], other: Answer| {
        settle::next_change(entry, &holders, &Sites::default(), |peer| {
            if held.contains(&u64::from(peer[0])) { Answer::Held } else { other }
        })
    };
    let roomy = pin(2, 3, &[1, 2], &[4]);
    let Some(HolderChange::TakeBack(moved)) = with(&roomy, &[1, 4], Answer::No) else { panic!() };
    assert_eq!((nodes(&moved.allocations), nodes(&moved.leaving)), (vec![1, 2, 4], vec![]));
    assert_eq!(with(&roomy, &[1, 2], Answer::Unknown), None, "wait for its connector");
    let full = pin(2, 3, &[1, 2, 3], &[4]);
    let Some(HolderChange::TakeBack(moved)) = with(&full, &[1, 4], Answer::No) else { panic!() };
    assert_eq!(
        (nodes(&moved.allocations), nodes(&moved.leaving)),
        (vec![1, 2, 4], vec![]),
        "in place of a peer without a copy"
    );
    let Some(HolderChange::Release(settle)) = with(&full, &[1, 2, 3, 4], Answer::No) else { panic!() };
    assert_eq!(nodes(&settle.drop), vec![4], "surplus");
    let mut newer = full;
    newer.revision = 10;
    assert_eq!(with(&newer, &[1, 4], Answer::No), None, "the pin was moved away after the peer had returned");
}
