//! Tests of the whole state: allocations after a start and during a burst of pins, failed members, and alerts.

use pinfold_common::model::metric::PINQUEUE;
use pinfold_common::model::peerset::{PeerInfo, PeerSet};
use pinfold_common::time::Timestamp;
use pinfold_proto::monitor as wire;

use super::allocation::WARM_UP;
use super::*;
use crate::allocator::tests::item;
use crate::allocator::{Growth, Item, Outcome, Unsuitable};

const TTL: Duration = Duration::from_secs(30);
/// The alert about a peer that sends neither pings nor Raft messages.
const SILENT: &str = "no messages arrive from p; check that it runs and that the network lets its messages through";

struct Fixture {
    state: MonitorState,
    now: Now,
    peers: Vec<PeerId>,
    sequence: u64,
}

fn info(peer_id: PeerId, state: PeerState) -> PeerInfo {
    PeerInfo {
        peer_id,
        node_id: 1,
        name: "p".to_owned(),
        addresses: Default::default(),
        multiaddresses: Vec::new(),
        version: String::new(),
        wire_version: String::new(),
        state,
        voter: true,
        joined_index: 1,
        witness: false,
        machine_name: String::new(),
    }
}

/// A cluster with this number of peers, and the state of the first peer's monitor.
fn fixture(count: usize) -> Fixture {
    let now = Now::read();
    let peers: Vec<PeerId> = (0..count).map(|_| PeerId::random()).collect();
    let settings = Settings {
        own: peers[0],
        peername: "p".to_owned(),
        ping_ttl: TTL,
        allocate_by: vec!["tag:group".to_owned(), FREESPACE.to_owned()],
        pinqueue_bucket: 1,
    };
    let mut fixture = Fixture { state: MonitorState::new(settings, now), now, peers, sequence: 0 };
    fixture.set_members(count);
    fixture
}

fn metric(name: &str, weight: i64) -> Metric {
    Metric {
        name: name.to_owned(),
        value: weight.unsigned_abs().to_string(),
        weight,
        valid: true,
        ttl_ms: 30_000,
        ..Metric::default()
    }
}

impl Fixture {
    /// Sets the peerset to the first `count` peers.
    fn set_members(&mut self, count: usize) {
        let peers = self.peers[..count].iter().map(|peer| info(*peer, PeerState::Healthy)).collect();
        let view = View { peerset: PeerSet { peers, ..PeerSet::default() }, ..View::default() };
        self.state.set_view(Arc::new(view), self.now);
    }

    fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now.instant += Duration::from_secs(1);
            self.now.wall = self.now.wall.checked_add(Duration::from_secs(1)).unwrap();
            self.state.observe(self.now);
        }
    }

    fn lead_by(&mut self, index: usize) {
        let view = View { leader: Some(self.peers[index]), ..View::clone(&self.state.view) };
        self.state.set_view(Arc::new(view), self.now);
    }

    fn verdict(&self, index: usize) -> wire::Verdict {
        let peer_id = self.peers[index].to_bytes();
        self.state.verdicts(self.now).into_iter().find(|verdict| verdict.peer_id == peer_id).unwrap()
    }

    fn push(&mut self, index: usize, metrics: Vec<Metric>, ping: Option<PingDetail>) {
        self.sequence += 1;
        let sequence = self.sequence;
        let numbered = metrics.into_iter().map(|metric| Metric { sequence, ..metric }).collect();
        self.state.push(self.peers[index], numbered, ping, self.now).unwrap();
    }

    fn ping(&mut self, index: usize) {
        self.push(index, vec![metric(PING, 0)], Some(PingDetail::default()));
    }

    fn space(&mut self, index: usize, bytes: i64) {
        if index == 0 {
            return self.state.publish(vec![metric(FREESPACE, bytes)], self.now).unwrap();
        }
        self.push(index, vec![metric(FREESPACE, bytes)], None);
    }

    fn allocate(&mut self, items: &[Item]) -> Result<Vec<Outcome>, MonitorError> {
        self.state.observe(self.now);
        self.state.allocate(items, self.now)
    }

    fn count_of(&self, outcomes: &[Outcome], index: usize) -> usize {
        let holds = |outcome: &&Outcome| match outcome {
            Outcome::Peers(peers) => peers.contains(&self.peers[index]),
            Outcome::TooFew(few) => panic!("{few:?}"),
        };
        outcomes.iter().filter(holds).count()
    }

    fn firing(&self) -> Vec<String> {
        let firing = self.state.alerts().newest_first().filter(|alert| alert.resolved_at.is_none());
        firing.map(|alert| alert.what.clone()).collect()
    }
}

#[test]
fn a_single_peer_allocates_once_its_connector_has_published() {
    let mut fixture = fixture(1);
    assert!(matches!(fixture.allocate(&[item(0, 1, 1)]), Err(MonitorError::WarmingUp(_))));
    assert!(fixture.state.is_warming_up());
    fixture.space(0, 1000);
    assert_eq!(fixture.allocate(&[item(0, 1, 1)]), Ok(vec![Outcome::Peers(vec![fixture.peers[0]])]));
    assert!(!fixture.state.is_warming_up());
}

/// A monitor that has just started refuses allocations until it has metrics from all members or `WARM_UP` has passed.
/// The error is "warming up", not "too few peers".
#[test]
fn a_started_monitor_waits_for_all_members() {
    let mut fixture = fixture(3);
    fixture.space(0, 1000);
    fixture.ping(1);
    // The peer is alive, but its connector has published nothing yet.
    assert!(matches!(fixture.allocate(&[item(0, 1, 1)]), Err(MonitorError::WarmingUp(_))));
    fixture.space(1, 1000);
    assert!(matches!(fixture.allocate(&[item(0, 1, 1)]), Err(MonitorError::WarmingUp(_))));
    fixture.advance(WARM_UP.as_secs());
    assert!(matches!(fixture.allocate(&[item(0, 3, 3)]).unwrap()[0], Outcome::TooFew(_)));
    assert_eq!(fixture.allocate(&[item(0, 2, 2)]).unwrap().len(), 1);
}

/// An allocation waits for the metrics of a new member only if the other peers are too few. Nothing is reserved while
/// it waits.
#[test]
fn an_allocation_waits_for_a_new_member_only_if_it_is_needed() {
    let mut fixture = fixture(2);
    fixture.set_members(1);
    fixture.space(0, 1000);
    assert!(fixture.allocate(&[item(0, 1, 1)]).is_ok());
    fixture.advance(60);
    fixture.space(0, 1000);
    fixture.set_members(2);
    assert!(fixture.allocate(&[item(1, 1, 1)]).is_ok());
    let reserved = fixture.state.reservations.items(&fixture.peers[0]);
    assert!(matches!(fixture.allocate(&[item(2, 1, 1), item(3, 2, 2)]), Err(MonitorError::WarmingUp(_))));
    assert_eq!(fixture.state.reservations.items(&fixture.peers[0]), reserved);
    fixture.ping(1);
    fixture.space(1, 1000);
    assert!(matches!(&fixture.allocate(&[item(3, 2, 2)]).unwrap()[0], Outcome::Peers(peers) if peers.len() == 2));
}

/// A restarted monitor can allocate as soon as it has imported the metrics of another monitor. The metrics keep their
/// remaining TTL. If the other monitor has not heard from a peer either, the restarted monitor does not wait for this
/// peer.
#[test]
fn a_started_monitor_uses_the_metrics_of_another_one() {
    let mut running = fixture(4);
    running.ping(3);
    running.advance(31);
    running.space(0, 1000);
    for index in [1, 2] {
        running.ping(index);
        running.space(index, 1000);
    }
    running.advance(10);
    // Import from the running monitor of peer 0 into the monitor of peer 1, which has just restarted.
    let settings = Settings { own: running.peers[1], ..running.state.settings.clone() };
    let mut restarted = MonitorState::new(settings, running.now);
    restarted.set_view(running.state.view.clone(), running.now);
    restarted.publish(vec![metric(FREESPACE, 1000)], running.now).unwrap();
    restarted.observe(running.now);
    assert!(matches!(restarted.allocate(&[item(0, 2, 2)], running.now), Err(MonitorError::WarmingUp(_))));
    let mut reply = running.state.export(running.now);
    assert!(reply.metrics.iter().filter(|metric| metric.name == FREESPACE).all(|metric| metric.ttl_ms == 20_000));
    restarted.import(running.peers[0], reply.clone(), running.now);
    // Peer 0 also sends a ping, as it would normally do.
    restarted.push(running.peers[0], vec![metric(PING, 0)], Some(PingDetail::default()), running.now).unwrap();
    restarted.observe(running.now);
    assert!(matches!(restarted.allocate(&[item(0, 3, 3)], running.now).unwrap()[0], Outcome::Peers(_)));
    // 20 s later, the imported metrics have expired, but those of this peer's own connector have not.
    let later = Now { instant: running.now.instant + Duration::from_secs(20), ..running.now };
    assert_eq!(restarted.latest_metrics(FREESPACE, later).len(), 1);
    // Imported metrics do not replace those of this peer's own connector.
    for metric in &mut reply.metrics {
        metric.peer = running.peers[1].to_bytes();
        metric.sequence = u64::MAX;
        metric.weight = 7;
    }
    restarted.import(running.peers[0], reply, later);
    assert_eq!(restarted.latest_metrics(FREESPACE, later)[0].weight, 1000);
}

/// The age of an imported ping does not include the time for which the reply was under way.
#[test]
fn a_delayed_import_does_not_replace_a_newer_ping() {
    for sender in [1, 2] {
        let mut fixture = fixture(3);
        fixture.ping(1);
        let delayed = fixture.state.export(fixture.now);

        let ipfs = IpfsId { id: PeerId::random().to_bytes(), ..IpfsId::default() };
        fixture.push(1, vec![metric(PING, 0)], Some(PingDetail { ipfs: Some(ipfs.clone()), ..PingDetail::default() }));
        fixture.advance(1);
        fixture.state.import(fixture.peers[sender], delayed, fixture.now);

        assert_eq!(fixture.verdict(1).ipfs, Some(ipfs), "imported from peer {sender}");
    }
}

/// Each of five equal peers gets 240 copies, ± 10%, if 600 pins have two copies each. Pings and metrics keep arriving
/// in the meantime.
#[test]
fn a_burst_spreads_evenly_while_metrics_arrive() {
    let mut fixture = fixture(5);
    for index in 0..5 {
        fixture.ping(index);
        fixture.space(index, 10_000_000_000 - 1000 * index as i64);
    }
    let mut outcomes = Vec::new();
    for number in 0..600 {
        outcomes.extend(fixture.allocate(&[item(number, 2, 2)]).unwrap());
        if number % 60 == 59 {
            fixture.advance(1);
            let index = number as usize / 60 % 5;
            fixture.ping(index);
            fixture.space(index, 10_000_000_000 - 1_000_000 * i64::from(number));
        }
    }
    for index in 0..5 {
        let count = fixture.count_of(&outcomes, index);
        assert!((216..=264).contains(&count), "peer {index}: {count}");
    }
}

/// A peer with a failed IPFS node is chosen last, and a suspect peer is never chosen. Both raise an alert.
// guarantees: G6
#[test]
fn a_peer_whose_node_is_down_is_chosen_last_and_a_suspect_one_never() {
    let mut fixture = fixture(4);
    for index in 0..4 {
        fixture.ping(index);
        fixture.space(index, 1000);
    }
    let ipfs = IpfsId { error: "connection refused".to_owned(), ..IpfsId::default() };
    let down = PingDetail { ipfs_down: true, ipfs: Some(ipfs), ..PingDetail::default() };
    fixture.push(1, vec![metric(PING, 0)], Some(down));
    let degraded = PingDetail { degraded: vec!["ipfs-connector".to_owned()], ..PingDetail::default() };
    fixture.push(2, vec![metric(PING, 0)], Some(degraded));
    let singles: Vec<Item> = (0..20).map(|number| item(number, 2, 2)).collect();
    let outcomes = fixture.allocate(&singles).unwrap();
    assert_eq!((fixture.count_of(&outcomes, 1), fixture.count_of(&outcomes, 2)), (0, 0));
    let outcomes = fixture.allocate(&[item(0, 4, 4)]).unwrap();
    assert_eq!(fixture.count_of(&outcomes, 1), 1);
    fixture.state.check(fixture.now);
    assert_eq!(
        fixture.firing(),
        ["ipfs-connector of p does not answer", "the IPFS node of p is down: connection refused"]
    );

    // Peer 3 stops sending.
    fixture.advance(20);
    for index in [0, 1, 2] {
        fixture.ping(index);
        fixture.space(index, 1000);
    }
    fixture.advance(15);
    let Ok(outcomes) = fixture.allocate(&[item(0, 4, 4)]) else { panic!() };
    let Outcome::TooFew(few) = &outcomes[0] else { panic!("{outcomes:?}") };
    let silent = Unsuitable { reason: "does not respond".to_owned(), count: 1, peers: vec![fixture.peers[3]] };
    assert_eq!(few.unsuitable, [silent]);
    let verdicts = fixture.state.verdicts(fixture.now);
    let third = verdicts.iter().find(|verdict| verdict.peer_id == fixture.peers[3].to_bytes()).unwrap();
    assert_eq!(third.state(), wire::verdict::State::Suspect);
    assert_eq!((third.suspect_for_ms, third.ping_age_ms), (5000, 35_000));
    assert!(verdicts.is_sorted_by(|a, b| a.peer_id < b.peer_id));
}

/// A missing ping raises one alert, which is resolved when the member sends pings again or leaves the cluster. The
/// alert also fires on a monitor that has never received a ping from the member.
// guarantees: G1, G6
#[test]
fn an_expired_ping_raises_one_alert_until_the_member_returns() {
    let mut fixture = fixture(3);
    fixture.ping(1);
    fixture.state.check(fixture.now);
    assert!(fixture.firing().is_empty());
    fixture.advance(31);
    fixture.state.check(fixture.now);
    fixture.state.check(fixture.now);
    assert_eq!(fixture.firing(), ["p has never been heard from", SILENT]);
    fixture.ping(1);
    fixture.state.check(fixture.now);
    assert_eq!(fixture.firing(), ["p has never been heard from"]);
    assert_eq!(fixture.state.alerts().newest_first().count(), 2);
    fixture.set_members(2);
    assert!(fixture.firing().is_empty());
    // Raft messages still arrive, so only the monitor of this member has failed.
    fixture.advance(31);
    fixture.state.record_contacts(&[(fixture.peers[1], Duration::from_secs(1))], LeaderReport::default(), fixture.now);
    fixture.state.check(fixture.now);
    assert_eq!(fixture.firing(), ["no pings arrive from p, but Raft messages do"]);
    // Later, the whole peer fails.
    fixture.advance(31);
    fixture.state.check(fixture.now);
    let firing = fixture.firing();
    assert!(firing.iter().any(|what| *what == SILENT), "{firing:?}");
}

/// The alert is resolved when the leader reports that re-pinning has resumed, or when it stops sending reports.
#[test]
fn a_stop_of_repinning_is_one_alert() {
    let mut fixture = fixture(2);
    let expected = "re-pinning has stopped: 2 of 3 members are away; fix the cause or run ctl repin resume";
    for resolved_by in ["a report", "silence"] {
        for _ in 0..3 {
            fixture.state.record_contacts(&[], stopped(), fixture.now);
            fixture.state.check(fixture.now);
            assert_eq!(fixture.firing(), [expected]);
        }
        match resolved_by {
            "a report" => fixture.state.record_contacts(&[], LeaderReport::default(), fixture.now),
            _ => fixture.advance(11),
        }
        fixture.ping(1);
        fixture.state.check(fixture.now);
        assert!(fixture.firing().is_empty(), "resolved by {resolved_by}");
    }
    assert_eq!(fixture.state.alerts().newest_first().count(), 2, "one alert for each incident");
}

/// Only the leader's own monitor learns when re-pinning has resumed. Other monitors could not resolve the alert, so
/// they do not import it.
#[test]
fn an_alert_about_repinning_stays_with_the_monitor_of_the_leader() {
    let mut leader = fixture(2);
    leader.state.record_contacts(&[], stopped(), leader.now);
    leader.state.check(leader.now);
    assert_eq!(leader.firing().len(), 1);
    let settings = Settings { own: leader.peers[1], ..leader.state.settings.clone() };
    let mut restarted = MonitorState::new(settings, leader.now);
    restarted.set_view(leader.state.view.clone(), leader.now);
    restarted.import(leader.peers[0], leader.state.export(leader.now), leader.now);
    assert_eq!(restarted.alerts().firing_count(), 0);
}

#[test]
fn imported_alerts_that_no_check_resolves_do_not_fire() {
    let mut fixture = fixture(2);
    let incident = |subject: &str, resolved: bool| wire::Incident {
        peer_id: fixture.peers[1].to_bytes(),
        subject: subject.to_owned(),
        what: subject.to_owned(),
        resolved,
        ..wire::Incident::default()
    };
    let later = "a subject of a later release";
    let incidents =
        vec![incident(later, false), incident(later, true), incident("ipfs", false), incident("api-gateway", false)];
    let reply = PullReply { incidents, ..PullReply::default() };
    fixture.state.import(fixture.peers[1], reply, fixture.now);
    assert_eq!(fixture.state.alerts().newest_first().count(), 3);
    let mut firing = fixture.firing();
    firing.sort();
    assert_eq!(firing, ["api-gateway", "ipfs"]);
    fixture.ping(1);
    fixture.state.check(fixture.now);
    assert!(fixture.firing().is_empty(), "{:?}", fixture.firing());
}

// guarantees: G5
#[test]
fn an_expired_metric_raises_an_alert_only_while_its_peer_is_alive() {
    let mut fixture = fixture(2);
    fixture.ping(1);
    fixture.push(1, vec![metric(FREESPACE, 1), metric(PINQUEUE, 0)], None);
    fixture.advance(20);
    fixture.ping(1);
    fixture.push(1, vec![metric(PINQUEUE, 0)], None);
    fixture.advance(15);
    fixture.state.check(fixture.now);
    assert_eq!(fixture.firing(), ["freespace of p is no longer updated"]);
    fixture.space(1, 2);
    fixture.state.check(fixture.now);
    assert!(fixture.firing().is_empty());
    // If the whole peer fails, there is one alert for the peer, and none for its metrics.
    fixture.advance(60);
    fixture.state.check(fixture.now);
    assert_eq!(fixture.firing().len(), 1);
}

#[test]
fn the_wall_clock_of_a_member_is_reported_unchanged_and_advances() {
    let mut fixture = fixture(2);
    let wall_clock = Timestamp::from_seconds(1_000_000);
    let detail = PingDetail { wall_clock: Some(wall_clock.into()), ..PingDetail::default() };
    fixture.push(1, vec![metric(PING, 0)], Some(detail));
    fixture.advance(7);
    let verdicts = fixture.state.verdicts(fixture.now);
    let second = verdicts.iter().find(|verdict| verdict.peer_id == fixture.peers[1].to_bytes()).unwrap();
    assert_eq!(second.wall_clock.map(|time| time.seconds), Some(1_000_007));
}

#[test]
fn an_invalid_metric_does_not_affect_the_others() {
    let mut fixture = fixture(2);
    fixture.ping(1);
    fixture.push(1, vec![metric(FREESPACE, i64::MAX), metric(PINQUEUE, -1)], None);
    assert!(fixture.state.latest_metrics(FREESPACE, fixture.now).is_empty());
    assert_eq!(fixture.state.latest_metrics(PINQUEUE, fixture.now).len(), 1);
    let many = vec![metric("x", 0); MAX_METRICS_PER_PUSH + 1];
    assert!(fixture.state.push(fixture.peers[1], many.clone(), None, fixture.now).is_err());
    assert!(fixture.state.publish(many, fixture.now).is_err());
    // A connector must not publish pings.
    assert!(fixture.state.publish(vec![metric(PING, 0), metric(FREESPACE, 1)], fixture.now).is_err());
    assert_eq!(fixture.state.latest_metrics(FREESPACE, fixture.now).len(), 1);
    // Metrics from peers that are not members are ignored.
    fixture.state.push(PeerId::random(), vec![metric(FREESPACE, 1)], None, fixture.now).unwrap();
    assert_eq!(fixture.state.latest_metrics(FREESPACE, fixture.now).len(), 1);
}

/// An invalid metric raises an alert. The previous valid metric stays in use.
#[test]
fn invalid_metrics_raise_an_alert() {
    let mut fixture = fixture(2);
    fixture.ping(1);
    fixture.space(0, 1000);
    fixture.space(1, 1000);
    let bad = [
        Metric { value: "NaN".to_owned(), ..metric(FREESPACE, 1000) },
        metric(FREESPACE, -1),
        metric(FREESPACE, i64::MAX),
        Metric { ttl_ms: 0, ..metric(FREESPACE, 7) },
    ];
    for one in bad {
        fixture.push(1, vec![one], None);
        fixture.state.check(fixture.now);
        let firing = fixture.firing();
        assert!(firing.len() == 1 && firing[0].starts_with("p sends invalid metrics: metric"), "{firing:?}");
    }
    assert_eq!(fixture.state.latest_metrics(FREESPACE, fixture.now).len(), 2);
    assert!(fixture.allocate(&[item(0, 2, 2)]).is_ok());
    // The peer sends valid metrics again.
    fixture.advance(20);
    fixture.ping(1);
    fixture.advance(20);
    fixture.ping(1);
    for index in [0, 1] {
        fixture.space(index, 2000);
    }
    fixture.state.check(fixture.now);
    assert!(fixture.firing().is_empty(), "{:?}", fixture.firing());
    let refusals = fixture.state.alerts().newest_first().filter(|alert| alert.subject == "refused").count();
    assert_eq!(refusals, 1, "one incident is one alert");
}

/// A full peer raises an alert. It keeps its pins and gets no new ones. If too few peers are available, the error says
/// that the disk of this peer is full.
// guarantees: D6
#[test]
fn a_full_peer_raises_an_alert_and_gets_no_new_pins() {
    let mut fixture = fixture(3);
    for index in 0..3 {
        fixture.ping(index);
        fixture.space(index, 1000);
    }
    let note = "86 of 100 bytes that the ipfs node may use are used".to_owned();
    fixture.push(1, vec![Metric { valid: false, note: note.clone(), ..metric(FREESPACE, 14) }], None);
    fixture.state.check(fixture.now);
    assert_eq!(fixture.firing(), [format!("p accepts no new pins: {note}")]);
    let outcomes = fixture.allocate(&(0..50).map(|number| item(number, 2, 2)).collect::<Vec<_>>()).unwrap();
    assert_eq!(fixture.count_of(&outcomes, 1), 0);
    let Outcome::TooFew(few) = &fixture.allocate(&[item(1, 3, 3)]).unwrap()[0] else { panic!() };
    assert_eq!((few.full, few.candidates), (1, 2));
    let holder = Item { current: vec![fixture.peers[1]], growth: Growth::IfBelowMin, ..item(2, 1, 1) };
    assert_eq!(fixture.allocate(&[holder]).unwrap(), [Outcome::Peers(vec![fixture.peers[1]])]);
    fixture.space(1, 900);
    fixture.state.check(fixture.now);
    assert!(fixture.firing().is_empty());
}

/// The downtime of an IPFS node grows only while its peer reports that the node is down. It stops growing when no more
/// reports arrive, and is reset when the peer reports that the node is up.
// guarantees: G6
#[test]
fn the_down_time_of_a_node_is_what_its_peer_reported_without_interruption() {
    let mut fixture = fixture(2);
    let down = || Some(PingDetail { ipfs_down: true, ..PingDetail::default() });
    for _ in 0..4 {
        fixture.push(1, vec![metric(PING, 0)], down());
        fixture.advance(10);
    }
    fixture.push(1, vec![metric(PING, 0)], down());
    assert_eq!(fixture.verdict(1).ipfs_down_for_ms, 40_000);
    assert_eq!(fixture.verdict(1).state(), wire::verdict::State::Healthy);
    fixture.advance(600);
    assert_eq!(fixture.verdict(1).ipfs_down_for_ms, 40_000);
    fixture.ping(1);
    assert_eq!((fixture.verdict(1).ipfs_down, fixture.verdict(1).ipfs_down_for_ms), (false, 0));
}

#[test]
fn a_peer_has_worked_only_when_all_its_services_have_had_time_to_catch_up() {
    let mut fixture = fixture(2);
    let mut age_after = |working_pings: usize| {
        for _ in 0..working_pings {
            fixture.push(1, vec![metric(PING, 0)], Some(PingDetail::default()));
            fixture.advance(10);
        }
        let stopping = PingDetail { degraded: vec!["ipfs-connector".to_owned()], ..PingDetail::default() };
        fixture.push(1, vec![metric(PING, 0)], Some(stopping));
        fixture.advance(10);
        fixture.verdict(1).working_age_ms
    };

    assert_eq!([2, 4, 0, 2].map(&mut age_after), [None, Some(20_000), Some(30_000), Some(60_000)]);
}

#[test]
fn a_connector_that_crashes_in_a_loop_counts_as_a_node_that_is_down() {
    let mut fixture = fixture(2);
    let crash_after = |seconds| {
        fixture.ping(1);
        fixture.advance(seconds);
        let crashed = PingDetail { degraded: vec!["ipfs-connector".to_owned()], ..PingDetail::default() };
        fixture.push(1, vec![metric(PING, 0)], Some(crashed));
        let down_ms = fixture.verdict(1).ipfs_down_for_ms;
        fixture.advance(1);
        down_ms
    };
    assert_eq!([9, 9, 9, 90].map(crash_after), [0, 10_000, 20_000, 0]);
}

/// Even if the wall clocks of this peer and of other peers jump by an hour, there is no alert, and no member is
/// suspected of having failed.
// guarantees: G6
#[test]
fn wall_clocks_that_jump_raise_no_alert_and_make_nobody_suspect() {
    let mut fixture = fixture(3);
    let hour = 3600;
    for round in 0..200_i64 {
        let off = [-hour, 0, hour][round as usize % 3];
        fixture.now.wall = Timestamp::from_seconds(1_790_000_000 + off + round * 15);
        for index in [1, 2] {
            let theirs =
                Timestamp::from_seconds(fixture.now.wall.seconds + [hour, -hour][(round as usize + index) % 2]);
            // After a restart, the monitor of a peer uses its wall clock for new sequence numbers.
            let sequence = theirs.unix_nanos().unsigned_abs() / 1000;
            let detail = PingDetail { wall_clock: Some(theirs.into()), ..PingDetail::default() };
            let ping = Metric { sequence, ..metric(PING, 0) };
            fixture.state.push(fixture.peers[index], vec![ping], Some(detail), fixture.now).unwrap();
        }
        fixture.state.publish(vec![metric(FREESPACE, 1)], fixture.now).unwrap();
        fixture.advance(15);
        fixture.state.check(fixture.now);
        assert!(fixture.firing().is_empty(), "round {round}: {:?}", fixture.firing());
        for index in [1, 2] {
            assert_eq!(fixture.verdict(index).state(), wire::verdict::State::Healthy, "round {round}");
        }
    }
}

/// A change of leader restarts the timeouts, but the alert about missing pings keeps firing.
#[test]
fn a_new_leader_does_not_inherit_suspicions() {
    let mut fixture = fixture(3);
    fixture.lead_by(0);
    for index in [1, 2] {
        fixture.ping(index);
    }
    fixture.advance(25);
    fixture.ping(2);
    fixture.advance(10);
    fixture.state.check(fixture.now);
    assert_eq!(fixture.verdict(1).suspect_for_ms, 5000);
    assert_eq!(fixture.firing().len(), 1);
    fixture.lead_by(2);
    fixture.state.check(fixture.now);
    assert_eq!(fixture.verdict(1).state(), wire::verdict::State::Healthy);
    assert_eq!(fixture.firing().len(), 1);
    // An update of the peerset does not restart the timeouts if the leader stays the same.
    fixture.advance(20);
    fixture.lead_by(2);
    fixture.advance(10);
    assert_eq!(fixture.verdict(1).state(), wire::verdict::State::Suspect);
}

#[test]
fn a_flapping_peer_raises_an_alert_and_is_chosen_last() {
    let mut fixture = fixture(3);
    for _ in 0..3 {
        fixture.advance(40);
        for index in 0..3 {
            fixture.ping(index);
            fixture.space(index, 1000);
        }
        fixture.advance(1);
        fixture.state.check(fixture.now);
    }
    // Peers 1 and 2 have disappeared and returned three times. This peer never counts itself as flapping.
    assert_eq!(fixture.firing().len(), 2);
    assert!(fixture.firing()[0].starts_with("p came back 3 times recently"), "{:?}", fixture.firing());
    let outcomes = fixture.allocate(&(0..20).map(|number| item(number, 1, 1)).collect::<Vec<_>>()).unwrap();
    assert_eq!(fixture.count_of(&outcomes, 0), 20);
    for _ in 0..8 {
        fixture.advance(20);
        for index in 0..3 {
            fixture.ping(index);
            fixture.space(index, 1000);
        }
    }
    fixture.state.check(fixture.now);
    assert!(fixture.firing().is_empty(), "{:?}", fixture.firing());
}

/// A restarted monitor imports alerts from another monitor, and resolves those whose problem is over.
// guarantees: G6
#[test]
fn a_restarted_monitor_imports_alerts_and_resolves_those_that_are_over() {
    let mut running = fixture(3);
    running.ping(1);
    running.advance(31);
    running.state.check(running.now);
    running.ping(1);
    running.state.check(running.now);
    running.advance(5);
    let settings = Settings { own: running.peers[1], ..running.state.settings.clone() };
    let mut restarted = MonitorState::new(settings, running.now);
    restarted.set_view(running.state.view.clone(), running.now);
    restarted.import(running.peers[0], running.state.export(running.now), running.now);
    let history: Vec<&str> = restarted.alerts().newest_first().map(|alert| alert.what.as_str()).collect();
    assert_eq!(history, ["p has never been heard from", SILENT]);
    restarted.check(running.now);
    let firing: Vec<PeerId> =
        restarted.alerts().newest_first().filter(|alert| alert.resolved_at.is_none()).map(|alert| alert.peer).collect();
    assert_eq!(firing, [running.peers[2]]);
    restarted.push(running.peers[2], vec![metric(PING, 0)], Some(PingDetail::default()), running.now).unwrap();
    restarted.check(running.now);
    assert!(restarted.alerts().newest_first().all(|alert| alert.resolved_at.is_some()));
}

/// An alert fires at the first check after the last ping has expired. The TTL of a ping is twice the ping interval.
// guarantees: C2, G3
#[test]
fn longer_ping_and_check_intervals_delay_detection() {
    for (interval, check) in [(1_u64, 1_u64), (15, 15), (180, 240)] {
        let mut fixture = fixture(2);
        let settings = Settings { ping_ttl: Duration::from_secs(2 * interval), ..fixture.state.settings.clone() };
        let view = fixture.state.view.clone();
        fixture.state = MonitorState::new(settings, fixture.now);
        fixture.state.set_view(view, fixture.now);
        fixture.push(1, vec![Metric { ttl_ms: 2000 * interval, ..metric(PING, 0) }], Some(PingDetail::default()));
        let mut found_after = 0;
        while fixture.firing().is_empty() {
            fixture.advance(check);
            found_after += check;
            fixture.state.check(fixture.now);
            assert!(found_after <= 2 * interval + check, "{interval} {check}");
        }
        assert!(found_after >= 2 * interval, "{interval} {check}: {found_after}");
    }
}

/// Resident memory of this process in bytes.
fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("Linux");
    statm.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
}

/// The metrics and pings of 1,000 peers must take less than 64 MB, and the allocation of 100 items less than 2 ms.
/// `make bench-failover` runs this test.
#[test]
#[ignore = "a measurement, meaningful only in release and on a quiet machine"]
fn bench_a_thousand_peers() {
    let before = resident_bytes();
    let mut fixture = fixture(1000);
    let ipfs = IpfsId { addresses: vec!["/ip4/203.0.113.1/tcp/4001".to_owned(); 10], ..IpfsId::default() };
    let detail = PingDetail { peername: "peer".to_owned(), ipfs: Some(ipfs), ..PingDetail::default() };
    for index in 1..1000 {
        let tags = (0..7).map(|tag| Metric { partitionable: true, ..metric(&format!("tag:t{tag}"), 0) });
        let group = Metric { partitionable: true, value: format!("g{}", index % 40), ..metric("tag:group", 0) };
        let space = metric(FREESPACE, 1_000_000_000_000 + index as i64);
        let metrics: Vec<Metric> = tags.chain([metric(PING, 0), group, space]).collect();
        assert_eq!(metrics.len(), 10);
        fixture.push(index, metrics, Some(detail.clone()));
    }
    fixture.state.publish(vec![metric(FREESPACE, 1), metric("tag:group", 0)], fixture.now).unwrap();
    let held = resident_bytes().saturating_sub(before);
    println!("1000 peers x 10 metrics: {:.1} MB", held as f64 / 1e6);
    assert!(held < 64_000_000, "{held}");

    let mut took = Vec::new();
    for batch in 0..50 {
        let items: Vec<Item> = (0..100).map(|number| item(batch * 100 + number, 2, 3)).collect();
        let started = Instant::now();
        let outcomes = fixture.allocate(&items).unwrap();
        took.push(started.elapsed());
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Peers(peers) if peers.len() == 3)));
    }
    took.sort();
    println!("batch of 100 among 1000 peers: median {:?}, slowest {:?}", took[25], took[49]);
    assert!(took[25] < Duration::from_millis(2), "{took:?}");

    let started = Instant::now();
    fixture.state.observe(fixture.now);
    println!("one observation of all members: {:?}", started.elapsed());
    let started = Instant::now();
    fixture.state.check(fixture.now);
    println!("one check of all members: {:?}", started.elapsed());
}

fn stopped() -> LeaderReport {
    LeaderReport { repin_stopped: "2 of 3 members are away".to_owned(), ..LeaderReport::default() }
}

#[test]
fn a_peer_that_is_behind_or_has_a_closed_port_gets_pins_only_if_no_other_is_left() {
    let mut fixture = fixture(3);
    for peer in 0..3 {
        fixture.ping(peer);
        fixture.space(peer, if peer == 0 { 1000 } else { 1 << 40 });
    }
    let report = LeaderReport { stragglers: vec![fixture.peers[1]], ..LeaderReport::default() };
    fixture.state.record_contacts(&[], report, fixture.now);
    let closed = wire::ConnectionTest { error: "refused".to_owned(), ..wire::ConnectionTest::default() };
    fixture.state.set_connection_tests_of(fixture.peers[2], vec![closed.clone(), wire::ConnectionTest::default()]);
    assert_eq!(fixture.verdict(2).closed_ports, [closed]);

    let outcomes = fixture.allocate(&[item(0, 1, 1), item(1, 1, 1), item(2, 3, 3)]).unwrap();
    assert_eq!([0, 1, 2].map(|peer| fixture.count_of(&outcomes, peer)), [3, 1, 1]);
}

#[test]
fn troubles_travel_with_the_pings_and_are_unknown_once_their_source_is_silent() {
    let mut fixture = fixture(2);
    let finding = pinfold_proto::api::Finding { what: "x".repeat(5000), ..Default::default() };
    let report = wire::TroubleReport { findings: vec![finding; 100], ..wire::TroubleReport::default() };
    assert!(fixture.state.set_own_troubles(report.clone(), fixture.now));
    assert!(!fixture.state.set_own_troubles(report, fixture.now), "a repetition needs no ping");
    let (_, detail) = fixture.state.ping(fixture.now).to_send(fixture.now).unwrap();
    let sent = detail.troubles.clone().unwrap();
    assert!(sent.findings.len() == 24 && sent.findings[0].what.len() <= 1024);

    fixture.push(1, vec![metric(PING, 0)], Some(detail));
    assert_eq!(fixture.state.troubles(fixture.now).len(), 2);
    fixture.advance(TTL.max(troubles::REPORT_TTL).as_secs());
    assert_eq!(fixture.state.troubles(fixture.now), []);
}

#[test]
fn the_zone_of_a_failed_peer_is_remembered_until_it_returns() {
    let mut fixture = fixture(2);
    fixture.ping(1);
    fixture.push(1, vec![metric("tag:group", 0)], None);
    fixture.advance(2 * crate::latest_metrics::EXPIRED_RETENTION.as_secs());
    fixture.state.check(fixture.now);
    assert_eq!(fixture.verdict(1).tags.len(), 1);
    fixture.ping(1);
    fixture.state.check(fixture.now);
    assert_eq!(fixture.verdict(1).tags, []);
}
