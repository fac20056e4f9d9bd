//! Tests the access control on the ports that connect services. A service must refuse connections without TLS 1.3 and a
//! client certificate, peers that are not members, and members that call methods reserved for services of the same
//! peer.

use std::sync::Arc;

use bytes::Bytes;
use pinfold_common::Code;
use pinfold_common::rpc::channel::{Channels, explain};
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind, Tls};
use pinfold_proto::{AUDIENCES, Audience, DESCRIPTORS, WIRE_VERSION, consensus, storage, types};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use pinfold_tests::raw::Connection;
use prost::Message as _;
use prost_types::FileDescriptorSet;
use tonic::transport::Channel;

use super::RefusalChecks;
use super::grpc::{call, refusal};

/// Services that accept connections from other services.
const SERVICES: [ServiceKind; 3] = [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector];

/// Every internal gRPC service with its permitted callers and its methods, read from the Protobuf descriptors.
fn services() -> Vec<(String, Audience, Vec<String>)> {
    let files = FileDescriptorSet::decode(DESCRIPTORS).unwrap().file;
    let mut all = Vec::new();
    for file in &files {
        for service in &file.service {
            let name = format!("{}.{}", file.package(), service.name());
            let audience = AUDIENCES.iter().find(|(known, _)| *known == name).map(|(_, audience)| *audience);
            let methods = service.method.iter().map(|method| method.name().to_owned()).collect();
            match audience {
                Some(Audience::Public) | None => {}
                Some(audience) => all.push((name, audience, methods)),
            }
        }
    }
    all
}

/// The processes that provide this gRPC service.
fn kinds_of(service: &str) -> &'static [ServiceKind] {
    match service.split('.').nth(1) {
        Some("consensus") => &[ServiceKind::Consensus],
        Some("monitor") => &[ServiceKind::Monitor],
        Some("connector") => &[ServiceKind::Connector],
        Some("process") => &SERVICES,
        _ => panic!("{service} belongs to no known process"),
    }
}

fn address(cluster: &TestCluster, kind: ServiceKind) -> String {
    cluster.config(0).announce(kind).unwrap()
}

/// A connection to a service of the first peer, with the certificate of `identity`.
fn channel(cluster: &TestCluster, secret: &ClusterSecret, identity: &Identity, kind: ServiceKind) -> Channel {
    let tls: Arc<Tls> = Tls::new(secret, identity, ServiceKind::Consensus).unwrap();
    Channels::new(tls).to(kind, &cluster.peer(0).peer_id, &address(cluster, kind))
}

/// A TLS 1.2 client hello like that of OpenSSL 1.0. It lacks the extension `supported_versions`, so the client does not
/// support TLS 1.3.
fn old_hello() -> Vec<u8> {
    let mut body = vec![0x03, 0x03];
    body.extend([0x5a; 32]); // random
    body.push(0); // no session
    let suites: [u16; 4] = [0xc02b, 0xc02f, 0xc030, 0x009c];
    body.extend(((suites.len() * 2) as u16).to_be_bytes());
    body.extend(suites.iter().flat_map(|suite| suite.to_be_bytes()));
    body.extend([1, 0]); // no compression
    let extensions = [
        &[0x00, 0x0a, 0x00, 0x04, 0x00, 0x02, 0x00, 0x1d][..], // supported groups: x25519
        &[0x00, 0x0d, 0x00, 0x08, 0x00, 0x06, 0x04, 0x03, 0x08, 0x04, 0x08, 0x07][..], // signature schemes
    ]
    .concat();
    body.extend((extensions.len() as u16).to_be_bytes());
    body.extend(extensions);
    let mut handshake = vec![0x01, 0x00];
    handshake.extend((body.len() as u16).to_be_bytes());
    handshake.extend(body);
    let mut record = vec![0x16, 0x03, 0x01];
    record.extend((handshake.len() as u16).to_be_bytes());
    record.extend(handshake);
    record
}

const ALERT_RECORD: u8 = 21;
const FATAL: u8 = 2;
const PROTOCOL_VERSION: u8 = 70;

#[tokio::test(flavor = "multi_thread")]
async fn internal_ports_serve_only_members_of_the_cluster() {
    let cluster = TestCluster::start(3).await;
    let mut checks = RefusalChecks::new(&cluster);
    let secret = cluster.config(0).secret().unwrap();
    for kind in SERVICES {
        refuses_other_protocols(&cluster, &mut checks, kind).await;
        let other = channel(&cluster, &ClusterSecret::generate(), &Identity::generate(), kind);
        let found = match call(other, "/pinfold.monitor.v1.Gossip/Pull", Bytes::new()).await {
            Ok(_) => Err("the call succeeded".to_owned()),
            Err(status) => match explain(status) {
                error
                    if error.code == Code::Unauthenticated && error.message.contains("a different cluster secret") =>
                {
                    Ok(())
                }
                error => Err(format!("{:?} {error}", error.code)),
            },
        };
        checks.record(&format!("another cluster's secret at {kind}"), found);
    }

    let member = Identity::load(&cluster.peer(1).folder).unwrap();
    let stranger = Identity::generate();
    let services = services();
    let internal = AUDIENCES.iter().filter(|(_, audience)| *audience != Audience::Public).count();
    assert!(services.len() == internal && internal >= 12, "{internal} audiences of {} services", services.len());
    let everywhere = services.iter().flat_map(|service| kinds_of(&service.0).iter().map(move |kind| (service, *kind)));
    for ((service, audience, methods), kind) in everywhere {
        let by_member = channel(&cluster, &secret, &member, kind);
        let by_stranger = channel(&cluster, &secret, &stranger, kind);
        for method in methods {
            let path = format!("/{service}/{method}");
            let denied = &[tonic::Code::PermissionDenied][..];
            let unknown = &[tonic::Code::Unavailable][..];
            match audience {
                Audience::Own => {
                    let found =
                        refusal(call(by_member.clone(), &path, Bytes::new()).await, denied, "permission_denied", "");
                    checks.record(&format!("a member calls {path}"), found);
                    let found =
                        refusal(call(by_stranger.clone(), &path, Bytes::new()).await, denied, "permission_denied", "");
                    checks.record(&format!("a stranger calls {path}"), found);
                }
                Audience::Member => {
                    let found =
                        refusal(call(by_stranger.clone(), &path, Bytes::new()).await, unknown, "unknown_member", "");
                    checks.record(&format!("a stranger calls {path}"), found);
                }
                // Strangers may call these services, which check each request themselves. See `check_raft` and
                // `check_joining` below.
                Audience::Raft | Audience::Joining => {}
                Audience::Public => unreachable!("services() skips public services"),
            }
        }
        for (public, _) in AUDIENCES.iter().filter(|(_, audience)| *audience == Audience::Public) {
            let path = format!("/{public}/Pin");
            let found = refusal(
                call(by_member.clone(), &path, Bytes::new()).await,
                &[tonic::Code::PermissionDenied],
                "permission_denied",
                "public port",
            );
            checks.record(&format!("{path} on the port of {kind}"), found);
        }
    }
    refuses_what_is_not_tls(&cluster, &mut checks).await;
    check_raft(&cluster, &mut checks, &secret, &stranger, &member).await;
    check_joining(&cluster, &mut checks, &secret, &stranger).await;
    checks.finish(60).await;
}

/// Some connections are closed only at the deadline of the handshake, so all are opened before the first is read.
async fn refuses_what_is_not_tls(cluster: &TestCluster, checks: &mut RefusalChecks<'_>) {
    let inputs = [
        ("plain HTTP/1", b"GET /id HTTP/1.1\r\nHost: x\r\n\r\n".to_vec()),
        ("plain HTTP/2", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec()),
        ("64 KiB of random bytes", content::bytes(1, 65_536)),
        ("half a client hello", old_hello()[..20].to_vec()),
        ("no data", Vec::new()),
        ("a TLS record of unknown type", vec![0xff; 100]),
    ];
    let mut connections = Vec::new();
    for kind in SERVICES {
        for (what, bytes) in &inputs {
            let mut connection = Connection::open(&address(cluster, kind)).await.unwrap();
            connection.write(bytes).await;
            connections.push((format!("{what} to {kind}"), connection));
        }
    }
    for (what, mut connection) in connections {
        let found = match connection.read_to_close().await {
            None => Err("the connection stays open".to_owned()),
            // The server may send a TLS alert before it closes the connection.
            Some(answer) if answer.is_empty() || answer[0] == ALERT_RECORD && answer.len() < 64 => Ok(()),
            Some(answer) => Err(format!("an answer of {} bytes: {:?}", answer.len(), String::from_utf8_lossy(&answer))),
        };
        checks.record(&what, found);
    }
}

/// If a client does not use TLS 1.3 with a certificate, the server must close the connection without an answer.
async fn refuses_other_protocols(cluster: &TestCluster, checks: &mut RefusalChecks<'_>, kind: ServiceKind) {
    let at = address(cluster, kind);
    let mut connection = Connection::open(&at).await.unwrap();
    connection.write(&old_hello()).await;
    let found = match connection.read_to_close().await {
        Some(answer)
            if answer.len() >= 7 && (answer[0], answer[5], answer[6]) == (ALERT_RECORD, FATAL, PROTOCOL_VERSION) =>
        {
            Ok(())
        }
        other => Err(format!("{other:?}")),
    };
    checks.record(&format!("TLS 1.2 to {kind}"), found);
    // TLS 1.3 without a client certificate.
    let anonymous = crate::https::client::builder().tls_danger_accept_invalid_certs(true).build().unwrap();
    let found = match anonymous.get(format!("https://{at}/")).send().await {
        Err(_) => Ok(()),
        Ok(answer) => Err(format!("answered {}", answer.status())),
    };
    checks.record(&format!("no certificate to {kind}"), found);
}

/// Everyone who knows the cluster secret can connect to the gRPC service for Raft. It must refuse requests for another
/// cluster or node, requests from nodes that are not members, and requests whose sender does not match the certificate.
async fn check_raft(
    cluster: &TestCluster,
    checks: &mut RefusalChecks<'_>,
    secret: &ClusterSecret,
    stranger: &Identity,
    member: &Identity,
) {
    use consensus::raft_client::RaftClient;
    let kind = ServiceKind::Consensus;
    let own = Identity::load(&cluster.peer(0).folder).unwrap();
    let own = channel(cluster, secret, &own, kind);
    let mut status = consensus::peers_client::PeersClient::new(own);
    let before = status.status(consensus::StatusCall {}).await.unwrap().into_inner();
    let row = |index: usize| {
        let peers = &before.peerset.as_ref().unwrap().peers;
        peers.iter().find(|peer| peer.peer_id == cluster.peer(index).peer_id.to_bytes()).unwrap().node_id
    };
    let target = consensus::Target {
        cluster_id: before.cluster_id.clone(),
        to: before.node_id,
        from: row(1),
        proof: Vec::new(),
    };
    let leader = Some(storage::LeaderId { term: 1 << 40, node: row(1) });
    let high = storage::Vote { leader, committed: false };
    let vote = |target: Option<consensus::Target>| consensus::VoteRequest {
        target,
        vote: Some(high),
        last_log_id: None,
        leadership_transfer: false,
    };
    for (what, identity, target) in [
        ("another cluster", member, Some(consensus::Target { cluster_id: vec![7; 16], ..target.clone() })),
        ("no cluster", member, Some(consensus::Target { cluster_id: Vec::new(), ..target.clone() })),
        ("another node", member, Some(consensus::Target { to: row(2), ..target.clone() })),
        ("an unspecified node", member, None),
        ("this node, in the name of another one", member, Some(consensus::Target { from: row(2), ..target.clone() })),
        ("this node, with a stranger's certificate", stranger, Some(target.clone())),
        ("this node, from an unknown node", stranger, Some(consensus::Target { from: 1 << 63 | 7, ..target.clone() })),
        ("this node, with an impossible term", member, Some(target.clone())),
    ] {
        let mut client = RaftClient::new(channel(cluster, secret, identity, kind));
        let any = &[
            tonic::Code::InvalidArgument,
            tonic::Code::PermissionDenied,
            tonic::Code::FailedPrecondition,
            tonic::Code::Unavailable,
            tonic::Code::NotFound,
        ];
        checks.record(&format!("a vote to {what}"), refusal(client.vote(vote(target.clone())).await, any, "", ""));
        checks.record(
            &format!("a pre-vote to {what}"),
            refusal(client.pre_vote(vote(target.clone())).await, any, "", ""),
        );
        let append = consensus::AppendRequest { target, vote: Some(high), ..consensus::AppendRequest::default() };
        let found = match client.append(futures::stream::iter([append])).await {
            Err(_) => Ok(()),
            Ok(replies) => match replies.into_inner().message().await {
                Ok(Some(reply)) => Err(format!("{reply:?}")),
                Ok(None) | Err(_) => Ok(()),
            },
        };
        checks.record(&format!("append to {what}"), found);
    }
    let after = status.status(consensus::StatusCall {}).await.unwrap().into_inner();
    assert!(after.term < 1 << 30, "the node adopted the term of a refused request: {}", after.term);
    assert_eq!(after.peerset, before.peerset);
}

/// Everyone who knows the cluster secret can ask to join. Invalid requests must be refused before they change the
/// peerset.
async fn check_joining(
    cluster: &TestCluster,
    checks: &mut RefusalChecks<'_>,
    secret: &ClusterSecret,
    stranger: &Identity,
) {
    use consensus::membership_client::MembershipClient;
    let addresses = types::ServiceAddresses {
        consensus: "127.0.0.1:1".into(),
        monitor: "127.0.0.1:2".into(),
        connector: "127.0.0.1:3".into(),
        gateway: "127.0.0.1:4".into(),
    };
    let good = consensus::JoinCall {
        name: "stranger".into(),
        addresses: Some(addresses),
        multiaddresses: vec![format!("/ip4/127.0.0.1/tcp/1/p2p/{}", stranger.peer_id)],
        version: "9.9.9".into(),
        wire_version: WIRE_VERSION.into(),
        ..consensus::JoinCall::default()
    };
    let mut join = MembershipClient::new(channel(cluster, secret, stranger, ServiceKind::Consensus));
    let other_wire = consensus::JoinCall { wire_version: "9.9".into(), ..good.clone() };
    let answer = join.join(other_wire).await;
    let named = match &answer {
        Err(status) => status.message().contains("9.9") && status.message().contains(WIRE_VERSION),
        Ok(_) => false,
    };
    let found = refusal(answer, &[tonic::Code::FailedPrecondition], "incompatible", "");
    checks.record(
        "joins with another wire version",
        found.and(if named { Ok(()) } else { Err("both versions must be named".into()) }),
    );
    let other_cluster = consensus::JoinCall { cluster_id: vec![7; 16], node_id: 7, ..good.clone() };
    let codes = &[tonic::Code::FailedPrecondition, tonic::Code::PermissionDenied, tonic::Code::InvalidArgument];
    checks.record("joins as a member of another cluster", refusal(join.join(other_cluster).await, codes, "", ""));
    let nowhere = consensus::JoinCall { addresses: None, ..good };
    checks.record(
        "joins without addresses",
        refusal(join.join(nowhere).await, &[tonic::Code::InvalidArgument], "invalid_argument", ""),
    );
}
