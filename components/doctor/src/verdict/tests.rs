//! Tests each finding: facts of a cluster that is well, with one change.

use std::collections::BTreeMap;
use std::time::Duration;

use pinfold_common::model::peerset::{PeerInfo, PeerSet, PeerState};
use pinfold_common::security::acme::AcmeProblem;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Error};
use pinfold_proto::WIRE_VERSION;
use pinfold_proto::connector::{GcMode, NetworkState, NodeSettingsReply, NodeStatusReply};
use pinfold_proto::consensus::{ReplicationReply, StatusReply, Straggler};
use pinfold_proto::monitor::verdict::State;
use pinfold_proto::monitor::{self, Alert, ConnectionTest, VerdictsReply};
use pinfold_proto::process::DescribeReply;
use pinfold_proto::types::repin_status_reply::Phase;
use pinfold_proto::types::{
    ContentBackups, Disk, FailedBackup, IpfsId, KeyValue, Name, PeerRepin, RepinStatusReply, ServiceAddresses, Sharing,
    Site,
};

use super::*;
use crate::Severity::{Advice, Failure, Risk};
use crate::facts::{Certificate, OwnFacts};

const NOW: i64 = 1_800_000_000;

fn member(name: &str, machine: &str) -> PeerInfo {
    PeerInfo {
        peer_id: PeerId::random(),
        node_id: 1,
        name: name.to_owned(),
        addresses: ServiceAddresses::default(),
        multiaddresses: vec![format!("/dns4/{name}/tcp/9096")],
        version: "0.5.0".to_owned(),
        wire_version: WIRE_VERSION.to_owned(),
        state: PeerState::Healthy,
        voter: true,
        joined_index: 1,
        witness: false,
        machine_name: machine.to_owned(),
    }
}

/// berlin, which leads, knows this about itself, oslo and quito.
fn well() -> Facts {
    let peers = ["berlin", "oslo", "quito"].map(|name| member(name, name));
    let ids = peers.each_ref().map(|peer| peer.peer_id);
    let verdicts = ids.map(|id| monitor::Verdict {
        peer_id: id.to_bytes(),
        state: State::Healthy.into(),
        alive: true,
        wall_clock: Some(Timestamp::from_seconds(NOW).into()),
        ..monitor::Verdict::default()
    });
    let sites = ids.map(|id| Site { peer_id: id.to_bytes(), disk: Some(Disk::default()), ..Site::default() });
    let own = OwnFacts {
        peer: ids[0],
        name: "berlin".to_owned(),
        folder: "/var/lib/pinfold".into(),
        now: Timestamp::from_seconds(NOW),
        peerset: PeerSet { peers: peers.into(), ..PeerSet::default() },
        services: crate::SERVICES.map(|service| (service, Ok(DescribeReply::default()))).into(),
        is_gateway_listening: true,
        removed: None,
        last_log_line: None,
        status: Ok(StatusReply { ready: true, leader: ids[0].to_bytes(), ..StatusReply::default() }),
        monitor: Ok(VerdictsReply { verdicts: verdicts.into(), sites: sites.into(), ..VerdictsReply::default() }),
        node: Ok(NodeStatusReply { ready: true, ..NodeStatusReply::default() }),
        node_settings: Ok(NodeSettingsReply::default()),
        backups: Ok(Vec::new()),
        backup_interval: Duration::from_secs(86_400),
        certificates: Vec::new(),
        repeated_keys: Vec::new(),
        webhook_problem: None,
        exposure: None,
    };
    Facts {
        own,
        copies: Ok(ReplicationReply { pins: 100, ..ReplicationReply::default() }),
        names: Ok(Vec::new()),
        alerts: Ok(Vec::new()),
        troubles: Ok(ids.iter().map(|id| (*id, Vec::new())).collect()),
        repairs: Some(Ok(RepinStatusReply { phase: Phase::Idle.into(), ..RepinStatusReply::default() })),
        held_unpins: ids.iter().map(|id| (*id, Ok(0))).collect(),
        default_copies: ids.iter().map(|id| (*id, "2".to_owned())).collect(),
        unheard: ids.iter().map(|id| (*id, Vec::new())).collect(),
        without_webhook: BTreeSet::new(),
        backing_up_without_keys: BTreeSet::new(),
        min_copies: 2,
        zone_tag: "group".to_owned(),
        required_tags: Vec::new(),
    }
}

impl Facts {
    fn oslo(&self) -> PeerId {
        self.own.peerset.peers[1].peer_id
    }

    fn counted(&mut self) -> &mut ReplicationReply {
        self.copies.as_mut().unwrap()
    }

    fn repairs(&mut self) -> &mut RepinStatusReply {
        self.repairs.as_mut().unwrap().as_mut().unwrap()
    }

    fn status(&mut self) -> &mut StatusReply {
        self.own.status.as_mut().unwrap()
    }

    fn monitored(&mut self, peer: usize) -> &mut monitor::Verdict {
        &mut self.own.monitor.as_mut().unwrap().verdicts[peer]
    }

    fn node_settings(&mut self) -> &mut NodeSettingsReply {
        self.own.node_settings.as_mut().unwrap()
    }

    fn described(&mut self) -> &mut DescribeReply {
        self.own.services[0].1.as_mut().unwrap()
    }

    fn reported(&mut self) -> &mut BTreeMap<PeerId, Vec<Finding>> {
        self.troubles.as_mut().unwrap()
    }

    fn raise(&mut self, subject: &str) {
        let alert = Alert {
            peer_id: self.oslo().to_bytes(),
            subject: subject.to_owned(),
            what: "it is".to_owned(),
            ..Alert::default()
        };
        self.alerts.as_mut().unwrap().push(alert);
    }

    fn silence(&mut self, peer: usize) {
        self.monitored(peer).set_state(State::Suspect);
        self.monitored(peer).alive = false;
    }

    fn set_zones(&mut self, zones: [&str; 3]) {
        for (peer, zone) in zones.into_iter().enumerate() {
            self.monitored(peer).tags = vec![KeyValue { key: "group".to_owned(), value: zone.to_owned() }];
        }
    }

    fn become_unready(&mut self, reason: &str) {
        self.status().ready = false;
        self.status().not_ready_reason = reason.to_owned();
    }

    fn leave_behind(&mut self, lost_entries: bool) {
        let peer_id = self.oslo().to_bytes();
        self.status().stragglers.push(Straggler { peer_id, lost_entries });
    }
}

fn silence() -> Error {
    Error::unavailable("no answer")
}

fn cids() -> Vec<Vec<u8>> {
    vec!["bafkqaaa".parse::<Cid>().unwrap().to_bytes()]
}

fn judged(change: impl FnOnce(&mut Facts)) -> Verdict {
    let mut facts = well();
    change(&mut facts);
    judge(&facts)
}

/// Checks that a change leads to exactly these findings, and returns the first.
#[track_caller]
fn expect(expected: &[(&str, Severity)], change: impl FnOnce(&mut Facts)) -> Finding {
    let verdict = judged(change);
    assert_eq!(verdict.is_well(), expected.iter().all(|(_, severity)| *severity == Advice));
    let findings = verdict.into_findings();
    let found: Vec<(&str, Severity)> =
        findings.iter().map(|finding| (finding.kind.as_str(), finding.severity)).collect();
    assert_eq!(found, expected, "{findings:#?}");
    for finding in &findings {
        assert!([&finding.what, &finding.why, &finding.action].iter().all(|text| text.ends_with('.')), "{finding:?}");
        assert!(finding.severity == Advice || !finding.command.is_empty(), "{finding:?}");
        assert!(!finding.command.contains('<'), "a command has no blanks to fill in: {finding:?}");
    }
    findings[0].clone()
}

#[test]
fn a_cluster_that_keeps_its_promises_has_no_findings() {
    let verdict = judged(|facts| {
        facts.counted().under_replicated = 7;
        facts.counted().copying = 7;
        facts.repairs().set_phase(Phase::Disabled);
        facts.set_zones(["a", "b", "c"]);
    });
    assert!(verdict.findings.is_empty() && verdict.silent.is_empty(), "{verdict:?}");
}

#[test]
fn each_pin_is_reported_with_its_own_problem() {
    let lost = expect(&[("lost", Failure)], |facts| {
        *facts.counted() = ReplicationReply { under_replicated: 3, lost: 3, lost_cids: cids(), ..Default::default() };
    });
    assert_eq!(lost.what, "3 pins have no complete copy in reach.");
    assert!(lost.why.ends_with("bafkqaaa and 2 more.") && lost.command == "ctl pin explain bafkqaaa", "{lost:?}");
    expect(&[("unavailable", Risk)], |facts| {
        *facts.counted() =
            ReplicationReply { under_replicated: 1, unavailable: 1, unavailable_cids: cids(), ..Default::default() };
    });
    expect(&[("damaged", Risk)], |facts| (facts.counted().damaged, facts.counted().damaged_cids) = (1, cids()));
    expect(&[("stalled", Risk)], |facts| (facts.counted().stalled, facts.counted().stalled_cids) = (1, cids()));
    expect(&[("under-replicated", Risk)], |facts| facts.counted().under_replicated = 1);
}

#[test]
fn a_repair_is_no_problem_while_it_advances() {
    let waiting = |facts: &mut Facts| (facts.counted().under_replicated, facts.counted().awaiting_repair) = (5, 5);
    expect(&[("repairing", Advice)], waiting);
    expect(&[("under-replicated", Risk)], |facts| {
        waiting(facts);
        facts.counted().repair_stalled = true;
    });
    expect(&[("under-replicated", Risk), ("unrepairable", Risk), ("repairing", Advice)], |facts| {
        waiting(facts);
        facts.repairs().unsatisfied = 2;
    });
    expect(&[("under-replicated", Risk), ("paused", Risk)], |facts| {
        waiting(facts);
        facts.repairs().set_phase(Phase::Paused);
    });
    let stopped = expect(&[("alert", Failure)], |facts| {
        facts.repairs().set_phase(Phase::Stopped);
        facts.raise("repin");
    });
    assert_eq!((stopped.subject.as_str(), stopped.command.as_str()), ("repin", "ctl repin resume"));
}

#[test]
fn a_bad_spread_is_a_risk_unless_it_is_being_mended() {
    let spread = |severity, change: &dyn Fn(&mut Facts)| {
        let found = expect(&[("spread", severity)], |facts| {
            facts.counted().badly_spread = 7;
            facts.counted().spreadable = 7;
            change(facts);
        });
        found.command
    };
    assert_eq!(spread(Advice, &|_| {}), "ctl repin status");
    assert_eq!(spread(Risk, &|facts| facts.counted().spreadable = 6), "ctl usage");
    assert_eq!(spread(Risk, &|facts| facts.counted().spreading_stalled = true), "ctl rebalance --apply");
    assert_eq!(spread(Risk, &|facts| facts.repairs().set_phase(Phase::Disabled)), "ctl repin status");
}

#[test]
fn late_and_failed_backups_are_risks() {
    let late = ContentBackups { last_good_seconds: 1, max_age_seconds: 60, ..ContentBackups::default() };
    expect(&[("content-backup", Risk)], |facts| facts.counted().backups = Some(late.clone()));
    let failed =
        ContentBackups { failures: vec![FailedBackup { error: "full".to_owned(), ..Default::default() }], ..late };
    assert!(
        expect(&[("content-backup", Risk)], |facts| facts.counted().backups = Some(failed)).what.ends_with("full.")
    );
    expect(&[("backup", Risk)], |facts| facts.own.backup_interval = Duration::ZERO);
}

#[test]
fn what_could_not_be_asked_is_never_well_and_ends_no_finding() {
    type Case = (fn(&mut Facts), fn(&Facts) -> Source);
    let changes: [Case; 10] = [
        (|facts| facts.copies = Err(silence()), |_| Source::Pins),
        (|facts| facts.counted().partial = true, |_| Source::Pins),
        (|facts| facts.counted().spread_unknown = true, |_| Source::Pins),
        (|facts| facts.counted().uncounted_peers = vec![facts.oslo().to_bytes()], |_| Source::Pins),
        (|facts| facts.repairs = Some(Err(silence())), |_| Source::Pins),
        (|facts| facts.troubles = Err(silence()), |_| Source::Monitor),
        (|facts| facts.own.monitor.as_mut().unwrap().warming_up = true, |_| Source::Monitor),
        (|facts| facts.own.node_settings = Err(silence()), |facts| Source::Peer(facts.own.peer)),
        (|facts| drop(facts.held_unpins.insert(facts.oslo(), Err(silence()))), |facts| Source::Peer(facts.oslo())),
        (
            |facts| {
                let oslo = facts.oslo();
                facts.reported().remove(&oslo);
            },
            |facts| Source::Peer(facts.oslo()),
        ),
    ];
    for (change, source) in changes {
        expect(&[("unknown", Risk)], change);
        let mut facts = well();
        change(&mut facts);
        assert!(judge(&facts).silent.contains(&source(&facts)));
    }
}

#[test]
fn a_failed_peer_is_one_finding_even_before_its_alert() {
    let fail = |facts: &mut Facts| {
        let oslo = facts.oslo();
        facts.monitored(1).set_state(State::Suspect);
        facts.monitored(1).alive = false;
        facts.reported().remove(&oslo);
        facts.counted().uncounted_peers = vec![oslo.to_bytes()];
        facts.leave_behind(false);
    };
    assert_eq!(expect(&[("alert", Failure)], fail).what, "oslo does not respond.");
    let verdict = judged(|facts| {
        fail(facts);
        facts.raise("ping");
        let peer_id = facts.oslo().to_bytes();
        facts.repairs().peers.push(PeerRepin { peer_id, maintenance_until_seconds: NOW + 60, ..PeerRepin::default() });
    });
    assert_eq!((verdict.in_maintenance.len(), verdict.is_well()), (1, false));
    let [failure, maintenance] = &verdict.into_findings()[..] else { panic!() };
    assert_eq!(failure.action, "Start oslo before its maintenance ends.");
    assert_eq!(maintenance.command, "ctl peers maintenance oslo --end");
}

#[test]
fn every_alert_is_a_finding_with_its_name() {
    let risks = ["full", "flapping", "refused", "metric freespace"].map(|subject| (subject, Risk));
    for (subject, severity) in
        risks.into_iter().chain(["ping", "ipfs", "api-gateway"].map(|subject| (subject, Failure)))
    {
        assert_eq!(expect(&[("alert", severity)], |facts| facts.raise(subject)).subject, subject);
    }
    expect(&[("alert", Failure)], |facts| facts.monitored(1).ipfs_down = true);
    expect(&[("alert", Failure)], |facts| facts.monitored(1).degraded = vec!["api-gateway".to_owned()]);
}

#[test]
fn a_peer_that_does_not_follow_or_has_a_closed_port_is_reported_by_the_others() {
    expect(&[("behind", Failure)], |facts| facts.leave_behind(false));
    let restored = expect(&[("lost-entries", Failure)], |facts| {
        facts.leave_behind(true);
        let oslo = facts.oslo();
        facts.reported().insert(oslo, vec![Finding::new(Failure, "not-ready", "", "", "").about(oslo)]);
    });
    assert!(restored.action.starts_with("It joins again by itself"), "{restored:?}");
    let test = ConnectionTest {
        service: "ipfs-connector".to_owned(),
        address: "oslo:9099".to_owned(),
        error: "refused".to_owned(),
    };
    let closed = expect(&[("unreachable", Failure)], |facts| facts.monitored(1).closed_ports.push(test));
    assert_eq!(closed.what, "berlin cannot connect to ipfs-connector of oslo: refused.");
}

#[test]
fn the_troubles_of_another_peer_are_findings_here() {
    let problem = AcmeProblem {
        what: "It fails.".to_owned(),
        action: "Mend it.".to_owned(),
        domains: Vec::new(),
        failed_at: NOW,
        earliest_retry: 0,
    };
    let found = expect(&[("certificate", Failure)], |facts| {
        let certificates = vec![Certificate::Automatic { domain: None, valid_until: None, problem: Some(problem) }];
        let oslo = OwnFacts { peer: facts.oslo(), name: "oslo".to_owned(), certificates, ..facts.own.clone() };
        facts.reported().insert(oslo.peer, troubles(&oslo));
    });
    assert!(found.what.starts_with("oslo cannot obtain") && found.peer.is_some(), "{found:?}");
}

#[test]
fn the_services_of_this_peer_must_answer_and_be_ready() {
    expect(&[("not-ready", Failure)], |facts| facts.become_unready("catching up"));
    expect(&[("secret", Failure)], |facts| facts.become_unready(pinfold_common::rpc::channel::DIFFERENT_SECRET));
    expect(&[("no-leader", Failure)], |facts| {
        facts.become_unready("no leader: waiting for a majority of the peers");
        facts.repairs = None;
        let oslo = OwnFacts { peer: facts.oslo(), ..facts.own.clone() };
        facts.reported().insert(oslo.peer, troubles(&oslo));
    });
    expect(&[("service", Failure)], |facts| facts.own.services[2].1 = Err(silence()));
    expect(&[("stopped", Failure)], |facts| {
        facts.own.services = vec![(ServiceKind::Consensus, Err(silence()))];
        facts.own.is_gateway_listening = false;
        facts.copies = Err(silence());
    });
    expect(&[("unreachable", Failure)], |facts| facts.own.monitor.as_mut().unwrap().unreachable = "closed".to_owned());
    expect(&[("open-api", Failure)], |facts| facts.own.exposure = Some(crate::Exposure::Reading));
    expect(&[("webhook", Risk)], |facts| facts.own.webhook_problem = Some("refused".to_owned()));
    expect(&[("open-files", Risk)], |facts| facts.described().max_open_files = 1000);
    expect(&[("disk", Failure)], |facts| facts.described().disk_size_bytes = 1000);
}

#[test]
fn the_ipfs_node_must_work_and_have_its_disk() {
    let stop = |facts: &mut Facts| {
        facts.own.node.as_mut().unwrap().ready = false;
        facts.monitored(0).ipfs_down = true;
    };
    expect(&[("ipfs", Failure)], stop);
    expect(&[("absent-disk", Failure)], |facts| {
        stop(facts);
        facts.node_settings().absent_folder = "/mnt/data".to_owned();
    });
    let noticed = IpfsId { notice: "it was replaced".to_owned(), ..IpfsId::default() };
    expect(&[("ipfs-notice", Advice)], |facts| facts.own.node.as_mut().unwrap().ipfs = Some(noticed));
    expect(&[("ipfs-gc", Risk)], |facts| facts.node_settings().set_gc_mode(GcMode::Automatic));
    expect(&[("emptied-store", Advice)], |facts| facts.node_settings().emptied_seconds = NOW);
    expect(&[("inherited", Advice)], |facts| facts.node_settings().inherited_bytes = 1);
    expect(&[("damaged-index", Advice)], |facts| facts.node_settings().remains = vec!["old.db".to_owned()]);
    let alone = NetworkState { public: true, overdue_keys: 1, ..NetworkState::default() };
    let expected = [("no-dht", Risk), ("unreachable", Risk), ("announcing-behind", Risk), ("public-cluster", Advice)];
    expect(&expected, |facts| facts.node_settings().network = Some(alone));
}

#[test]
fn votes_are_counted_by_machine() {
    let second_disk = |facts: &mut Facts, voter| {
        let disk = PeerInfo { voter, ..member("quito-2", "quito") };
        facts.reported().insert(disk.peer_id, Vec::new());
        facts.own.peerset.peers.push(disk);
    };
    assert_eq!(
        expect(&[("voters", Risk)], |facts| second_disk(facts, true)).what,
        "The machine quito has 2 of the 4 voters."
    );
    assert!(judged(|facts| second_disk(facts, false)).findings.is_empty());
    // Having chosen one or two machines is no alarm.
    expect(&[("voters", Advice)], |facts| facts.own.peerset.peers[1].machine_name = "berlin".to_owned());
    let together =
        judged(|facts| facts.own.peerset.peers.iter_mut().for_each(|peer| peer.machine_name = "one".to_owned()));
    assert!(together.findings.is_empty());
    assert!(expect(&[("voters", Advice)], |facts| facts.own.peerset.peers[1].voter = false).what.contains("even"));
}

#[test]
fn zones_clocks_approvals_and_the_number_of_peers_are_checked() {
    expect(&[("zone-majority", Advice)], |facts| facts.set_zones(["a", "a", "b"]));
    expect(&[("zone", Risk)], |facts| facts.set_zones(["a", "b", "default"]));
    expect(&[("clock", Risk)], |facts| facts.monitored(1).wall_clock = Some(Timestamp::from_seconds(NOW + 60).into()));
    expect(&[("approval", Risk)], |facts| drop(facts.held_unpins.insert(facts.oslo(), Ok(2))));
    expect(&[("missing-peers", Risk)], |facts| facts.min_copies = 4);
    let differing =
        expect(&[("default-copies", Risk)], |facts| drop(facts.default_copies.insert(facts.oslo(), "-1".to_owned())));
    assert!(differing.what.ends_with("2 on berlin and quito; all peers on oslo."), "{differing:?}");
}

#[test]
fn a_cluster_stays_well_between_the_steps_of_an_upgrade() {
    let found = expect(&[("release", Advice)], |facts| {
        facts.own.peerset.peers[1].version = "0.4.0".to_owned();
    });
    assert!(found.what.ends_with("0.4.0 on oslo, 0.5.0 on berlin and quito."));
}

#[test]
fn a_restored_share_that_publishes_nothing_is_a_risk() {
    let share = |is_taking_over| {
        let sharing = Sharing { is_taking_over, problem: "no list has been found".to_owned(), ..Sharing::default() };
        Ok(vec![Name { name: "letters".to_owned(), sharing: Some(sharing), ..Name::default() }])
    };
    assert_eq!(expect(&[("share", Risk)], |facts| facts.names = share(true)).subject, "letters");
    assert!(judged(|facts| facts.names = share(false)).findings.is_empty());
    expect(&[("unknown", Risk)], |facts| facts.names = Err(silence()));
}

#[test]
fn the_advice_about_a_silent_peer_names_only_commands_that_can_work() {
    let advice = |change: &dyn Fn(&mut Facts)| {
        let verdict = judged(|facts| {
            facts.silence(1);
            change(facts);
        });
        verdict.into_findings().into_iter().find(|finding| finding.what == "oslo does not respond.").unwrap().action
    };
    assert!(
        advice(&|_| {}).ends_with("`ctl peers invite --replace oslo` for a new machine, or else `ctl peers rm oslo`.")
    );
    assert!(advice(&|facts| facts.own.peerset.peers[2].name = "oslo".to_owned()).contains("--replace 1"));
    let without_majority = advice(&|facts| facts.silence(2));
    assert!(without_majority.contains("state recover") && !without_majority.contains("ctl peers"));
    let without_leader = advice(&|facts| facts.become_unready("no leader: waiting for a majority of the peers"));
    assert_eq!(without_leader, "Start oslo, or run `ctl doctor` there.");
    assert!(!advice(&|facts| facts.min_copies = 3).contains("peers rm"));
    let with_only_copies = advice(&|facts| (facts.counted().lost, facts.counted().lost_cids) = (1, cids()));
    assert!(with_only_copies.contains("data disk") && !with_only_copies.contains("peers rm"));
    assert!(advice(&|facts| facts.monitored(1).suspect_for_ms = 60_000).ends_with("which quito still hears."));
}

#[test]
fn a_cut_link_is_a_finding_once_both_ends_report_it() {
    let cut = |facts: &mut Facts, from: usize, to: usize| {
        let [from, to] = [from, to].map(|at| facts.own.peerset.peers[at].peer_id);
        facts.unheard.insert(from, vec![to]);
    };
    assert!(judged(|facts| cut(facts, 1, 2)).findings.is_empty());
    expect(&[("cut-link", Risk)], |facts| {
        cut(facts, 1, 2);
        cut(facts, 2, 1);
    });
}

#[test]
fn a_nearly_full_peer_is_advice_that_depends_on_the_room_of_the_others() {
    let fill = |facts: &mut Facts, garbage_bytes, used_by_others| {
        let node =
            NodeSettingsReply { storage_max_bytes: 1000, repo_size_bytes: 900, garbage_bytes, ..Default::default() };
        *facts.node_settings() = node;
        for (site, used_bytes) in
            facts.own.monitor.as_mut().unwrap().sites.iter_mut().zip([900, used_by_others, used_by_others])
        {
            site.disk = Some(Disk { capacity_bytes: 1000, used_bytes, full: false });
            site.takes_pins = true;
        }
    };
    assert!(judged(|facts| fill(facts, 100, 0)).findings.is_empty());
    assert_eq!(expect(&[("nearly-full", Advice)], |facts| fill(facts, 0, 500)).command, "ctl rebalance --apply");
    assert_eq!(expect(&[("nearly-full", Advice)], |facts| fill(facts, 0, 840)).command, "ctl usage");
}

#[test]
fn a_nearly_full_peer_with_inherited_blocks_is_told_to_drop_these_first() {
    let node =
        NodeSettingsReply { storage_max_bytes: 1000, repo_size_bytes: 900, inherited_bytes: 500, ..Default::default() };
    let findings = judged(|facts| *facts.node_settings() = node.clone()).into_findings();
    assert!(findings.len() == 2 && findings.iter().all(|one| one.action.contains("drop-inherited")), "{findings:?}");
}

#[test]
fn a_new_peer_can_relieve_two_full_ones() {
    let finding = expect(&[("nearly-full", Advice)], |facts| {
        *facts.node_settings() =
            NodeSettingsReply { storage_max_bytes: 1000, repo_size_bytes: 900, ..Default::default() };
        for (site, used_bytes) in facts.own.monitor.as_mut().unwrap().sites.iter_mut().zip([900, 900, 0]) {
            site.disk = Some(Disk { capacity_bytes: 1000, used_bytes, full: used_bytes > 0 });
            site.takes_pins = used_bytes == 0;
        }
    });
    assert_eq!(finding.command, "ctl rebalance --apply");
}

#[test]
fn scheduled_backups_without_the_keys_of_names_are_advice() {
    let schedule = |facts: &mut Facts| facts.backing_up_without_keys.insert(facts.oslo());
    assert!(judged(|facts| assert!(schedule(facts))).findings.is_empty());
    expect(&[("backup-keys", Advice)], |facts| {
        schedule(facts);
        facts.names = Ok(vec![Name { has_key: true, ..Name::default() }]);
    });
    let only_listed = judged(|facts| {
        schedule(facts);
        facts.names = Ok(vec![Name { has_key: true, is_only_listed: true, ..Name::default() }]);
    });
    assert!(only_listed.findings.is_empty());
}

#[test]
fn a_maintenance_is_named_with_the_command_that_ends_it() {
    let finding = expect(&[("maintenance", Advice)], |facts| {
        let peer_id = facts.oslo().to_bytes();
        facts.repairs().peers.push(PeerRepin { peer_id, maintenance_until_seconds: NOW + 60, ..PeerRepin::default() });
    });
    assert_eq!(finding.command, "ctl peers maintenance oslo --end");
}

#[test]
fn a_peer_whose_disk_has_failed_is_not_also_reported_as_full() {
    let verdict = judged(|facts| {
        let oslo = facts.oslo();
        facts.reported().insert(oslo, vec![Finding::new(Failure, "failed-disk", "what", "why", "action").about(oslo)]);
        facts.raise(pinfold_common::model::alert::FULL);
    });
    assert_eq!(verdict.into_findings().iter().map(|finding| &finding.kind).collect::<Vec<_>>(), ["failed-disk"]);
}
