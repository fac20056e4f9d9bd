//! Tests `Doctor` with a server over real connections, and the probes of connections and round trips.

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::program::{process, server};
use pinfold_common::rpc::audience::{MemberStatus, Members};
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ClusterSecret, Tls};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Error, PeerId};
use serde_json::json;

use super::probes::{Answer, AskedPeer, AskedService};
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
    let report = Doctor::new(file, Channels::new(tls), Place::Ctl).examine().await.unwrap();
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

fn peer(name: &str, round_trip_ms: u64) -> AskedPeer {
    let answer = Answer { round_trip: Duration::from_millis(round_trip_ms), clock_ahead_ms: 0 };
    let service = AskedService { service: ServiceKind::Consensus, address: "a:1".to_owned(), answer: Ok(answer) };
    AskedPeer {
        peer_id: PeerId::random(),
        name: name.to_owned(),
        is_own: name == "own",
        is_voter: true,
        services: vec![service],
    }
}

#[test]
fn raft_timeouts_must_allow_several_round_trips() {
    let peers = [peer("own", 0), peer("b", 20), peer("c", 200)];
    let found = probes::raft_timing(&peers, Duration::from_millis(300)).unwrap();
    assert!(found.what.contains("to c takes 200 ms") && found.action.contains("remove consensus.raft"), "{found:?}");
    assert_eq!(probes::raft_timing(&peers, Duration::from_secs(4)), None);
    assert_eq!(probes::raft_timing(&peers[..2], Duration::from_millis(300)), None);
}

#[test]
fn unreachable_peers_and_single_services_are_told_apart() {
    let refused = |service| AskedService {
        service,
        address: "10.0.0.2:9098".to_owned(),
        answer: Err(Error::unavailable("connection refused")),
    };
    let mut other = peer("b", 0);
    other.services.push(refused(ServiceKind::Monitor));
    let found = probes::connections(&[peer("own", 0), other.clone()], "peer".as_ref());
    assert!(found[0].what.starts_with("monitor-svc of b does not respond"), "{found:?}");
    other.services.remove(0);
    let found = probes::connections(&[peer("own", 0), other], "peer".as_ref());
    assert!(found[0].what.starts_with("b does not respond") && found[0].action.contains("9098"), "{found:?}");
}
