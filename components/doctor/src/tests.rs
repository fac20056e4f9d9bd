//! Tests `Doctor` with a server over real connections, and the checks of clocks, round trips and voters.

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::audience::{MemberStatus, Members};
use pinfold_common::identity::Identity;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tls::{ClusterSecret, Tls};
use pinfold_common::{Error, process, server};
use pinfold_proto::process::DescribeReply;
use pinfold_proto::types::{Backup, Time};
use serde_json::json;

use super::peers::{Answer, AskedPeer, AskedService};
use super::*;

/// A list of members in which every peer has the same status.
struct Everybody(MemberStatus);

impl Members for Everybody {
    fn member_status(&self, _: &PeerId) -> MemberStatus {
        self.0
    }
}

/// Examines a stopped peer that knows the address of one other peer. The other peer is running, with the given wire
/// version, secret and membership.
async fn remembered_peer(wire_version: &str, is_same_secret: Same, status: MemberStatus) -> Vec<Finding> {
    let (secret, other, own) = (ClusterSecret::generate(), Identity::generate(), Identity::generate());
    let theirs = match is_same_secret {
        Same::Yes => secret.clone(),
        Same::No => ClusterSecret::generate(),
    };
    let tls = Tls::with_wire_version(wire_version, &theirs, &other, ServiceKind::Consensus).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let folder = tempfile::tempdir().unwrap();
    let routes = tonic::service::Routes::new(process::service(folder.path(), Vec::new()));
    let shutdown = Shutdown::new();
    let serving = server::serve(listener, tls, Arc::new(Everybody(status)), routes, shutdown.clone());
    let serving = tokio::spawn(serving);

    let address = format!("/ip4/127.0.0.1/tcp/{port}/p2p/{}", other.peer_id);
    let file = File::defaults()
        .in_folder(folder.path())
        .with("cluster.secret", json!(secret.to_hex()))
        .with("cluster.peer_addresses", json!([address]));
    let own_ports = ["services.consensus", "services.monitor", "services.connector"];
    let file = own_ports.iter().fold(file, |file, service| {
        file.with(&format!("{service}.listen_multiaddress"), json!("/ip4/127.0.0.1/tcp/1"))
    });
    let file = file.with("api.restapi.http_listen_multiaddress", json!("/ip4/127.0.0.1/tcp/1"));
    let tls = Tls::new(&secret, &own, ServiceKind::Ctl).unwrap();
    let report = Doctor::new(file, Channels::new(tls)).examine().await.unwrap();
    shutdown.trigger();
    serving.await.unwrap().unwrap();
    report.findings.into_iter().filter(|finding| !["disk", "open-files"].contains(&finding.kind.as_str())).collect()
}

enum Same {
    Yes,
    No,
}

#[tokio::test]
async fn a_stopped_peer_learns_why_others_refuse_it() {
    let kinds = |findings: &[Finding]| findings.iter().map(|finding| finding.kind.clone()).collect::<Vec<_>>();
    let current = pinfold_proto::WIRE_VERSION;
    assert_eq!(kinds(&remembered_peer(current, Same::Yes, MemberStatus::Member).await), ["stopped"]);
    let other_release = remembered_peer("99.0", Same::Yes, MemberStatus::Member).await;
    assert_eq!(kinds(&other_release), ["stopped", "version"]);
    assert!(other_release[1].what.contains("99.0") && other_release[1].what.contains(current), "{other_release:?}");
    assert_eq!(kinds(&remembered_peer(current, Same::No, MemberStatus::Member).await), ["stopped", "secret"]);
    assert_eq!(kinds(&remembered_peer(current, Same::Yes, MemberStatus::Removed).await), ["stopped", "removed"]);
    assert_eq!(kinds(&remembered_peer(current, Same::Yes, MemberStatus::Unknown).await), ["stopped", "unknown-peer"]);
}

fn peer(name: &str, clock_ahead_ms: i64, round_trip_ms: u64) -> AskedPeer {
    let described = DescribeReply { version: "1.0.0".to_owned(), ..DescribeReply::default() };
    let answer = Answer { described, round_trip: Duration::from_millis(round_trip_ms), clock_ahead_ms };
    let service = AskedService { service: ServiceKind::Consensus, address: "a:1".to_owned(), answer: Ok(answer) };
    AskedPeer { name: name.to_owned(), is_own: name == "own", is_voter: true, services: vec![service] }
}

#[test]
fn the_clock_that_differs_from_the_others_is_wrong() {
    let what = |ahead_ms: [i64; 3]| {
        let peers = [peer("own", ahead_ms[0], 0), peer("b", ahead_ms[1], 0), peer("c", ahead_ms[2], 0)];
        let found = peers::clocks(&peers);
        found.into_iter().map(|finding| (finding.severity, finding.what)).collect::<Vec<_>>()
    };
    assert!(what([0, 9_000, -500]).is_empty());
    assert_eq!(
        what([0, 30_000, 0]),
        [(Severity::Risk, "The clock of b is 30 seconds ahead of the others.".to_owned())]
    );
    // All other clocks are ahead of this peer's clock, so this peer's clock is the wrong one.
    let own = (Severity::Failure, "The clock of own is 7 minutes behind the others.".to_owned());
    assert_eq!(what([0, 420_000, 420_000]), [own]);
    let two = peers::clocks(&[peer("own", 0, 0), peer("b", -60_000, 0)]);
    assert_eq!((two.len(), two[0].what.as_str()), (1, "The clocks of own and b differ by 60 seconds."));
}

#[test]
fn raft_timeouts_must_allow_several_round_trips() {
    let peers = [peer("own", 0, 0), peer("b", 0, 20), peer("c", 0, 200)];
    let found = peers::raft_timing(&peers, Duration::from_millis(300)).unwrap();
    assert!(found.what.contains("to c takes 200 ms") && found.action.contains("remove consensus.raft"), "{found:?}");
    assert_eq!(peers::raft_timing(&peers, Duration::from_secs(4)), None);
    assert_eq!(peers::raft_timing(&peers[..2], Duration::from_millis(300)), None);
}

#[test]
fn an_even_number_of_voters_and_different_releases_are_mentioned() {
    let mut peers = vec![peer("own", 0, 0), peer("b", 0, 0), peer("c", 0, 0)];
    assert_eq!((peers::voters(&peers), peers::releases(&peers)), (None, None));
    peers.push(peer("d", 0, 0));
    assert!(peers::voters(&peers).unwrap().why.contains("failure of 1, the same as with 3"));
    peers[3].services[0].answer.as_mut().unwrap().described.version = "1.0.1".to_owned();
    assert!(peers::releases(&peers).unwrap().what.ends_with("1.0.0 on own, b and c, 1.0.1 on d."));
}

#[test]
fn unreachable_peers_and_single_services_are_told_apart() {
    let refused = |service| AskedService {
        service,
        address: "10.0.0.2:9098".to_owned(),
        answer: Err(Error::unavailable("connection refused")),
    };
    let mut other = peer("b", 0, 0);
    other.services.push(refused(ServiceKind::Monitor));
    let found = peers::connections(&[peer("own", 0, 0), other.clone()]);
    assert!(found[0].what.starts_with("monitor-svc of b does not respond"), "{found:?}");
    other.services.remove(0);
    let found = peers::connections(&[peer("own", 0, 0), other]);
    assert!(found[0].what.starts_with("b does not respond") && found[0].action.contains("9098"), "{found:?}");
}

#[test]
fn each_nearly_full_disk_is_reported_once() {
    let mut peer = peer("own", 0, 0);
    let first = peer.services[0].clone();
    peer.services = [(1, "a"), (1, "b"), (2, "c")]
        .map(|(disk_id, folder)| {
            let mut asked = first.clone();
            let described = &mut asked.answer.as_mut().unwrap().described;
            (described.disk_id, described.folder) = (disk_id, folder.to_owned());
            (described.disk_size_bytes, described.disk_free_bytes) = (100_000_000_000, 1_000_000_000);
            asked
        })
        .into();
    let found = machine::disks(&peer);
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(found[0].what.ends_with("in a.") && found[1].what.ends_with("in c."), "{found:?}");
}

#[test]
fn a_missing_or_old_backup_is_reported() {
    const DAY: u64 = 86_400;
    let made = |seconds| vec![Backup { created: Some(Time { seconds, nanos: 0 }), ..Backup::default() }];
    let what = |backups: &[Backup], interval_days, uptime_days| {
        let days = |days: u64| Duration::from_secs(days * DAY);
        machine::backups(backups, days(interval_days), days(uptime_days), 10 * DAY as i64).map(|finding| finding.what)
    };
    assert_eq!(what(&made(9 * DAY as i64), 1, 5), None);
    assert_eq!(what(&made(DAY as i64), 1, 5).unwrap(), "The last backup of this peer is 9 days old.");
    assert_eq!(what(&[], 1, 0), None);
    assert_eq!(what(&[], 1, 5).unwrap(), "This peer has no backup.");
    assert_eq!(what(&[], 0, 0).unwrap(), "This peer has no backup, and does not create any.");
    assert_eq!(what(&made(5 * DAY as i64), 0, 0), None);
}
