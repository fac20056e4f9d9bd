//! Tests of the gRPC server and its clients over loopback connections: access control, error codes and shutdown.

mod trust;

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use futures::Stream;
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::peers_server::{Peers, PeersServer};
use pinfold_proto::consensus::{self, StatusCall, WatchCall, WatchReply};
use pinfold_proto::monitor::gossip_client::GossipClient;
use pinfold_proto::monitor::gossip_server::{Gossip, GossipServer};
use pinfold_proto::monitor::{PeerPing, PullCall, PullReply, PushCall, PushReply};
use pinfold_proto::{WIRE_VERSION, types};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response, Status};

use super::*;
use crate::model::peerset::{NO_RESPONSE_YET, PeersHandle};
use crate::rpc::audience::{MemberStatus, caller};
use crate::rpc::channel::{Channels, call, traced};
use crate::security::identity::Identity;
use crate::security::identity::tests::rsa_identity;
use crate::security::tls::{ClusterSecret, ServiceKind};
use crate::{Code, PeerId};

const TEST_DEADLINE: Duration = Duration::from_secs(10);

struct FixedMembers(Vec<(PeerId, MemberStatus)>);

impl Members for FixedMembers {
    fn member_status(&self, peer: &PeerId) -> MemberStatus {
        self.0.iter().find(|(known, _)| known == peer).map_or(MemberStatus::Unknown, |(_, status)| *status)
    }
}

/// A service that all members may call. `pull` returns the caller's peer ID, and `push` never responds.
struct Echo;

#[tonic::async_trait]
impl Gossip for Echo {
    async fn push(&self, _: Request<PushCall>) -> Result<Response<PushReply>, Status> {
        futures::future::pending().await
    }

    async fn pull(&self, request: Request<PullCall>) -> Result<Response<PullReply>, Status> {
        let peer_id = caller(&request)?.to_bytes();
        Ok(Response::new(PullReply {
            metrics: Vec::new(),
            pings: vec![PeerPing { peer_id, ping: None, age_ms: 0 }],
            incidents: Vec::new(),
        }))
    }
}

/// A service that only services of the same peer may call. `watch` streams the replies that the test provides.
struct FakePeers {
    replies: watch::Sender<WatchReply>,
    shutdown: Shutdown,
}

#[tonic::async_trait]
impl Peers for FakePeers {
    async fn status(&self, _: Request<StatusCall>) -> Result<Response<consensus::StatusReply>, Status> {
        Ok(Response::new(consensus::StatusReply::default()))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<WatchReply, Status>> + Send>>;

    async fn watch(&self, _: Request<WatchCall>) -> Result<Response<Self::WatchStream>, Status> {
        let replies = WatchStream::new(self.replies.subscribe()).map(Ok);
        let stopped = self.shutdown.triggered();
        Ok(Response::new(Box::pin(futures::StreamExt::take_until(replies, stopped))))
    }

    async fn add(&self, _: Request<consensus::AddPeerCall>) -> Result<Response<consensus::AddPeerReply>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn remove(
        &self,
        _: Request<consensus::RemovePeerCall>,
    ) -> Result<Response<consensus::RemovePeerReply>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn invitations(
        &self,
        _: Request<pinfold_proto::types::InvitationsCall>,
    ) -> Result<Response<pinfold_proto::types::InvitationsReply>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn drain(&self, _: Request<consensus::DrainPeerCall>) -> Result<Response<consensus::DrainPeerReply>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn digest(&self, _: Request<consensus::DigestCall>) -> Result<Response<consensus::DigestReply>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn departures(
        &self,
        _: Request<consensus::DeparturesCall>,
    ) -> Result<Response<consensus::DeparturesReply>, Status> {
        Err(Status::unimplemented("not in this test"))
    }
}

/// A running gRPC server of the peer `identity`.
struct TestServer {
    identity: Identity,
    address: String,
    shutdown: Shutdown,
    served: tokio::task::JoinHandle<Result<(), Error>>,
    replies: watch::Sender<WatchReply>,
}

impl TestServer {
    async fn start(secret: &ClusterSecret, service: ServiceKind, members: Vec<(PeerId, MemberStatus)>) -> TestServer {
        let listener = bind("services.test", &"/ip4/127.0.0.1/tcp/0".parse().unwrap()).await.unwrap();
        TestServer::start_on(listener, secret, Identity::generate(), service, members)
    }

    async fn with_wire_version(
        version: &str,
        secret: &ClusterSecret,
        members: Vec<(PeerId, MemberStatus)>,
    ) -> TestServer {
        let listener = bind("services.test", &"/ip4/127.0.0.1/tcp/0".parse().unwrap()).await.unwrap();
        let identity = Identity::generate();
        let tls = Tls::with_wire_version(version, secret, &identity, ServiceKind::Monitor).unwrap();
        TestServer::serve(listener, tls, identity, members)
    }

    fn start_on(
        listener: TcpListener,
        secret: &ClusterSecret,
        identity: Identity,
        service: ServiceKind,
        members: Vec<(PeerId, MemberStatus)>,
    ) -> TestServer {
        TestServer::serve(listener, Tls::new(secret, &identity, service).unwrap(), identity, members)
    }

    fn serve(
        listener: TcpListener,
        tls: Arc<Tls>,
        identity: Identity,
        members: Vec<(PeerId, MemberStatus)>,
    ) -> TestServer {
        let address = listener.local_addr().unwrap().to_string();
        let shutdown = Shutdown::new();
        let replies = watch::Sender::new(WatchReply::default());
        let routes = tonic::service::Routes::new(GossipServer::new(Echo))
            .add_service(PeersServer::new(FakePeers { replies: replies.clone(), shutdown: shutdown.clone() }));
        let served = tokio::spawn(serve(listener, tls, Arc::new(FixedMembers(members)), routes, shutdown.clone()));
        TestServer { identity, address, shutdown, served, replies }
    }

    fn gossip(&self, channels: &Channels) -> GossipClient<tonic::transport::Channel> {
        GossipClient::new(channels.to(ServiceKind::Monitor, &self.identity.peer_id, &self.address))
    }
}

fn channels(secret: &ClusterSecret, identity: &Identity) -> Channels {
    Channels::new(Tls::new(secret, identity, ServiceKind::Monitor).unwrap())
}

/// Processes with incompatible wire versions refuse each other, even if they belong to the same peer. The error names both
/// versions.
// guarantees: A3, A5
#[tokio::test]
async fn services_with_different_wire_versions_refuse_each_other() {
    let secret = ClusterSecret::generate();
    let member = Identity::generate();
    let members = || vec![(member.peer_id, MemberStatus::Member)];
    let (ours, theirs) = (TestServer::start(&secret, ServiceKind::Monitor, members()).await, "9.7");
    let other = TestServer::with_wire_version(theirs, &secret, members()).await;
    let channels_with = |version: &str, identity: &Identity| {
        Channels::new(Tls::with_wire_version(version, &secret, identity, ServiceKind::Monitor).unwrap())
    };
    for (server, version, identity) in [
        (&ours, theirs, &member),
        (&ours, theirs, &ours.identity),
        (&other, WIRE_VERSION, &member),
        (&other, WIRE_VERSION, &other.identity),
    ] {
        let mut client = server.gossip(&channels_with(version, identity));
        let refused = call("pull", TEST_DEADLINE, client.pull(PullCall {})).await.unwrap_err();
        assert_eq!(refused.code, Code::Incompatible, "{refused}");
        assert!(refused.message.contains(theirs) && refused.message.contains(WIRE_VERSION), "{refused}");
    }
    let mut client = other.gossip(&channels_with(theirs, &member));
    call("pull", TEST_DEADLINE, client.pull(PullCall {})).await.unwrap();
    let (major, _) = WIRE_VERSION.split_once('.').unwrap();
    let mut client = ours.gossip(&channels_with(&format!("{major}.900"), &member));
    call("pull", TEST_DEADLINE, client.pull(PullCall {})).await.expect("a later release has a higher minor number");
}

/// Checks members with Ed25519 and RSA keys, unknown peers and removed peers. Some services accept only callers of the
/// same peer, and must refuse other members.
// guarantees: F19
#[tokio::test]
async fn members_are_admitted_and_removed_and_unknown_peers_get_different_errors() {
    let secret = ClusterSecret::generate();
    let [member, removed, unknown] = std::array::from_fn(|_| Identity::generate());
    let old = rsa_identity();
    let members = vec![
        (member.peer_id, MemberStatus::Member),
        (old.peer_id, MemberStatus::Member),
        (removed.peer_id, MemberStatus::Removed),
    ];
    let server = TestServer::start(&secret, ServiceKind::Monitor, members).await;

    for identity in [&member, &old, &server.identity] {
        let mut client = server.gossip(&channels(&secret, identity));
        let reply = call("pull", TEST_DEADLINE, client.pull(traced(PullCall {}))).await.unwrap();
        assert_eq!(reply.pings[0].peer_id, identity.peer_id.to_bytes());
    }
    for (identity, expected) in [(&removed, Code::Removed), (&unknown, Code::UnknownMember)] {
        let mut client = server.gossip(&channels(&secret, identity));
        let error = call("pull", TEST_DEADLINE, client.pull(PullCall {})).await.unwrap_err();
        assert_eq!(error.code, expected, "{error}");
        // The client returns the server's message without an additional prefix.
        assert!(error.message.starts_with("peer ") && error.message.contains(&identity.peer_id.to_string()));
    }

    let own_service = async |identity: &Identity| {
        let channel = channels(&secret, identity).to(ServiceKind::Monitor, &server.identity.peer_id, &server.address);
        call("status", TEST_DEADLINE, PeersClient::new(channel).status(StatusCall {})).await
    };
    assert_eq!(own_service(&member).await.unwrap_err().code, Code::PermissionDenied);
    own_service(&server.identity).await.unwrap();
}

/// Right after a peer has joined, its requests can arrive before the peerset that contains it.
#[tokio::test]
async fn a_request_waits_for_a_peerset_that_lags_behind() {
    struct Lagging(AtomicUsize);
    impl Members for Lagging {
        fn member_status(&self, _: &PeerId) -> MemberStatus {
            if self.0.fetch_add(1, Ordering::Relaxed) == 0 { MemberStatus::Unknown } else { MemberStatus::Member }
        }
    }
    let (secret, identity, joined) = (ClusterSecret::generate(), Identity::generate(), Identity::generate());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let tls = Tls::new(&secret, &identity, ServiceKind::Monitor).unwrap();
    let routes = tonic::service::Routes::new(GossipServer::new(Echo));
    tokio::spawn(serve(listener, tls, Arc::new(Lagging(AtomicUsize::new(0))), routes, Shutdown::new()));

    let channel = channels(&secret, &joined).to(ServiceKind::Monitor, &identity.peer_id, &address);
    let reply = call("pull", TEST_DEADLINE, GossipClient::new(channel).pull(PullCall {})).await.unwrap();
    assert_eq!(reply.pings[0].peer_id, joined.peer_id.to_bytes());
}

#[tokio::test]
async fn clients_refuse_servers_of_another_cluster_peer_or_service() {
    let secret = ClusterSecret::generate();
    let member = Identity::generate();
    let server = TestServer::start(&secret, ServiceKind::Monitor, vec![(member.peer_id, MemberStatus::Member)]).await;

    let mut client = server.gossip(&channels(&ClusterSecret::generate(), &member));
    let error = call("pull metrics", TEST_DEADLINE, client.pull(PullCall {})).await.unwrap_err();
    assert_eq!(error.code, Code::Unauthenticated);
    assert!(error.message.ends_with("the server has a different cluster secret"), "{error}");

    let channels = channels(&secret, &member);
    for (service, peer) in [(ServiceKind::Monitor, member.peer_id), (ServiceKind::Connector, server.identity.peer_id)] {
        let mut client = GossipClient::new(channels.to(service, &peer, &server.address));
        let error = call("pull", TEST_DEADLINE, client.pull(PullCall {})).await.unwrap_err();
        assert_eq!(error.code, Code::Unavailable);
        assert!(error.message.contains(&format!("not the {service} of peer {peer}")), "{error}");
    }
}

#[tokio::test]
async fn servers_recognise_clients_with_another_cluster_secret() {
    let identity = Identity::generate();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let ours = Tls::new(&ClusterSecret::generate(), &identity, ServiceKind::Monitor).unwrap();
    let theirs = channels(&ClusterSecret::generate(), &identity).to(ServiceKind::Monitor, &identity.peer_id, &address);
    let caller = tokio::spawn(async move { GossipClient::new(theirs).pull(PullCall {}).await });
    let (tcp, _) = listener.accept().await.unwrap();
    let error = handshake(&ours, tcp).await.map(|_| ()).unwrap_err();
    assert_eq!(explain_handshake(&error), "the client has a different cluster secret");
    assert!(caller.await.unwrap().is_err());
}

#[tokio::test]
async fn a_failed_connection_is_reported_as_unavailable_with_its_address() {
    let identity = Identity::generate();
    let channels = channels(&ClusterSecret::generate(), &identity);
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
    for address in [closed.as_str(), "", "no port", "127.0.0.1:99999", "nobody.invalid:1"] {
        let mut client = GossipClient::new(channels.to(ServiceKind::Monitor, &identity.peer_id, address));
        let error = call("pull", TEST_DEADLINE, client.pull(PullCall {})).await.unwrap_err();
        assert_eq!(error.code, Code::Unavailable, "{address}: {error}");
        assert!(error.message.contains(&format!("connect to monitor-svc at {address}: ")), "{error}");
        assert_eq!(error.message.ends_with("connection refused; is the peer running there?"), address == closed);
    }
}

#[tokio::test]
async fn a_channel_reconnects_after_a_restart_of_the_server() {
    let secret = ClusterSecret::generate();
    let server = TestServer::start(&secret, ServiceKind::Monitor, Vec::new()).await;
    let channels = channels(&secret, &server.identity);
    let mut client = server.gossip(&channels);
    call("pull", TEST_DEADLINE, client.pull(PullCall {})).await.unwrap();
    server.shutdown.trigger();
    server.served.await.unwrap().unwrap();
    assert!(call("pull", TEST_DEADLINE, client.pull(PullCall {})).await.is_err());

    let address = crate::address::multiaddr_of(&server.address).unwrap();
    let listener = bind("services.test", &address).await.unwrap();
    let _again = TestServer::start_on(listener, &secret, server.identity, ServiceKind::Monitor, Vec::new());
    let started = Instant::now();
    while let Err(error) = call("pull", TEST_DEADLINE, client.pull(PullCall {})).await {
        assert!(started.elapsed() < TEST_DEADLINE, "{error}");
    }
}

/// Tests two cases: a request that times out, and a connection that the server closes. A request that never ends may
/// delay the shutdown by at most `DRAIN_DEADLINE`.
#[tokio::test]
async fn a_request_without_a_response_has_an_unknown_outcome() {
    let secret = ClusterSecret::generate();
    let server = TestServer::start(&secret, ServiceKind::Monitor, Vec::new()).await;
    let mut client = server.gossip(&channels(&secret, &server.identity));
    let late = call("push metrics", Duration::from_millis(200), client.push(PushCall::default())).await.unwrap_err();
    assert_eq!(late.code, Code::OutcomeUnknown);
    assert_eq!(late.message, "push metrics: no reply within 0.2s, so the outcome is unknown");

    let patience = DRAIN_DEADLINE * 20;
    let hanging = tokio::spawn(async move { call("push", patience, client.push(PushCall::default())).await });
    let mut second = server.gossip(&channels(&secret, &server.identity));
    call("pull", TEST_DEADLINE, second.pull(PullCall {})).await.unwrap(); // the server runs until the shutdown
    server.shutdown.trigger();
    tokio::time::timeout(patience / 2, server.served).await.expect("the server does not wait").unwrap().unwrap();
    let cut = hanging.await.unwrap().unwrap_err();
    assert_eq!(cut.code, Code::OutcomeUnknown, "{cut}");
}

/// Requests to a paused process can time out. When the process continues, it receives all these requests at once, and
/// must still answer other requests on the same connection.
#[tokio::test]
async fn cancelled_requests_do_not_break_their_connection() {
    let secret = ClusterSecret::generate();
    let server = TestServer::start(&secret, ServiceKind::Monitor, Vec::new()).await;
    // The clients have their own threads, so they continue while the server is paused.
    let clients = tokio::runtime::Runtime::new().unwrap();
    let mut client = {
        let _context = clients.enter();
        server.gossip(&channels(&secret, &server.identity))
    };
    let (mut first, mut patient) = (client.clone(), client.clone());
    let connected = clients.spawn(async move { call("pull", TEST_DEADLINE, first.pull(PullCall {})).await });
    connected.await.unwrap().unwrap();

    let (cancelled, all_cancelled) = std::sync::mpsc::channel();
    let answered = clients.spawn(async move {
        let cancelling = async {
            for _ in 0..50 {
                call("pull", Duration::from_millis(10), client.pull(PullCall {})).await.unwrap_err();
            }
            cancelled.send(()).unwrap();
        };
        tokio::join!(call("pull", TEST_DEADLINE, patient.pull(PullCall {})), cancelling).0
    });
    // This blocks the only thread of the server.
    all_cancelled.recv().unwrap();
    answered.await.unwrap().unwrap();
    clients.shutdown_background();
}

#[tokio::test]
async fn clients_without_tls_1_3_and_a_certificate_are_disconnected() {
    let secret = ClusterSecret::generate();
    let server = TestServer::start(&secret, ServiceKind::Monitor, Vec::new()).await;
    let own = server.identity.peer_id;
    let tls = Tls::new(&secret, &server.identity, ServiceKind::Monitor).unwrap();

    let mut plain = TcpStream::connect(&server.address).await.unwrap();
    plain.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    let mut rest = Vec::new();
    let _ = tokio::time::timeout(TEST_DEADLINE, plain.read_to_end(&mut rest)).await.expect("dropped");
    assert!(rest.len() < 16, "the server sends at most a TLS alert");

    let mut roots = rustls::RootCertStore::empty();
    roots.add(tls.authority().clone()).unwrap();
    let provider = crate::http_client::crypto_provider();
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        let config = rustls::ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots.clone())
            .with_no_client_auth();
        let tcp = TcpStream::connect(&server.address).await.unwrap();
        let name = crate::security::tls::server_name(ServiceKind::Monitor, &own).unwrap();
        // In TLS 1.3, the client's handshake succeeds before the server checks the client's certificate. Only the next
        // read fails.
        let connected = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, tcp).await;
        assert!(version.version == rustls::ProtocolVersion::TLSv1_3 || connected.is_err(), "TLS 1.2 is refused");
        if let Ok(mut stream) = connected {
            let read = tokio::time::timeout(TEST_DEADLINE, stream.read(&mut [0; 64])).await.expect("dropped");
            assert!(!matches!(read, Ok(count) if count > 0), "{version:?}");
        }
    }
    let mut client = server.gossip(&channels(&secret, &server.identity));
    call("pull", TEST_DEADLINE, client.pull(PullCall {})).await.unwrap();
}

#[tokio::test]
async fn bind_errors_name_the_configuration_key_and_the_port() {
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = taken.local_addr().unwrap().port();
    let address = format!("/ip4/127.0.0.1/tcp/{port}").parse().unwrap();
    let error = bind("services.monitor.listen_multiaddress", &address).await.unwrap_err();
    assert_eq!(
        error.message,
        format!(
            "services.monitor.listen_multiaddress: port {port} on 127.0.0.1 is in use by another program; \
             stop it or choose another port"
        )
    );
    let elsewhere = "/ip4/192.0.2.1/tcp/0".parse().unwrap();
    let error = bind("services.monitor.listen_multiaddress", &elsewhere).await.unwrap_err();
    assert!(error.message.contains("192.0.2.1 is not an address of this machine"), "{error}");
}

/// The saved peerset is used while consensus-svc does not respond: after a restart, and after the connection is lost.
#[tokio::test]
async fn the_peerset_is_followed_and_saved_to_disk() {
    let secret = ClusterSecret::generate();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("peerset.pb");
    let server = TestServer::start(&secret, ServiceKind::Consensus, Vec::new()).await;
    let own = server.identity.peer_id;
    let (failed, removed_peer) = (Identity::generate().peer_id, Identity::generate().peer_id);
    let row = |peer: &PeerId, state: types::peer::State| types::Peer {
        peer_id: peer.to_bytes(),
        state: state.into(),
        addresses: Some(types::ServiceAddresses { monitor: "10.0.0.1:9098".into(), ..Default::default() }),
        ..Default::default()
    };
    let reply = WatchReply {
        peerset: Some(types::PeerSet {
            cluster_id: vec![1; 16],
            lineage: 1,
            index: 7,
            peers: vec![row(&own, types::peer::State::Healthy), row(&failed, types::peer::State::Away)],
            removed: vec![row(&removed_peer, types::peer::State::Removed), row(&own, types::peer::State::Removed)],
        }),
        leader: own.to_bytes(),
        ready: true,
        ..WatchReply::default()
    };

    let shutdown = Shutdown::new();
    let follow = || {
        let channels = channels(&secret, &server.identity);
        PeersHandle::follow(channels, own, server.address.clone(), file.clone(), shutdown.clone())
    };
    let peers = follow();
    assert_eq!(peers.current().not_ready_reason, NO_RESPONSE_YET);
    let mut views = peers.subscribe();
    server.replies.send_replace(reply);
    tokio::time::timeout(TEST_DEADLINE, views.wait_for(|view| view.ready)).await.unwrap().unwrap();
    let view = peers.current();
    assert_eq!((view.leader, view.peerset.index), (Some(own), 7));
    assert_eq!(view.peerset.get(&failed).unwrap().address(ServiceKind::Monitor), Some("10.0.0.1:9098"));
    let statuses =
        |peers: &PeersHandle| [own, failed, removed_peer, PeerId::random()].map(|peer| peers.member_status(&peer));
    let expected = [MemberStatus::Member, MemberStatus::Member, MemberStatus::Removed, MemberStatus::Unknown];
    assert_eq!(statuses(&peers), expected);

    server.shutdown.trigger();
    server.served.await.unwrap().unwrap();
    tokio::time::timeout(TEST_DEADLINE, views.wait_for(|view| !view.ready)).await.unwrap().unwrap();
    assert_eq!(peers.current().leader, None);
    assert!(peers.current().not_ready_reason.contains("consensus-svc"));
    assert_eq!(statuses(&peers), expected);

    let restarted = follow();
    assert!(!restarted.current().ready);
    assert_eq!(statuses(&restarted), expected);
    assert_eq!(restarted.current().peerset, view.peerset);

    let address = crate::address::multiaddr_of(&server.address).unwrap();
    let listener = bind("services.test", &address).await.unwrap();
    let again = TestServer::start_on(listener, &secret, server.identity.clone(), ServiceKind::Consensus, Vec::new());
    again.replies.send_replace(WatchReply { ready: true, ..WatchReply::default() });
    for handle in [peers, restarted] {
        let mut back = handle.subscribe();
        tokio::time::timeout(TEST_DEADLINE, back.wait_for(|view| view.ready)).await.unwrap().unwrap();
    }
    shutdown.trigger();

    std::fs::write(&file, "damaged").unwrap();
    let fresh = PeersHandle::follow(
        channels(&secret, &again.identity),
        own,
        again.address.clone(),
        file.clone(),
        Shutdown::new(),
    );
    assert_eq!(fresh.current().peerset.peers, Vec::new());

    // The service shuts down when its own peer is removed.
    let removed = vec![row(&own, types::peer::State::Removed)];
    let peerset = types::PeerSet { removed, ..types::PeerSet::default() };
    let ends = Shutdown::new();
    let _last = PeersHandle::follow(channels(&secret, &again.identity), own, again.address.clone(), file, ends.clone());
    assert!(!ends.is_triggered());
    again.replies.send_replace(WatchReply { peerset: Some(peerset), ..WatchReply::default() });
    tokio::time::timeout(TEST_DEADLINE, ends.triggered()).await.unwrap();
}

/// The server is frozen while the first call connects, and gives up on that connection later.
#[tokio::test]
async fn a_connection_attempt_of_a_cancelled_call_does_not_fail_the_next_call() {
    let secret = ClusterSecret::generate();
    let caller = Identity::generate();
    let identity = Identity::generate();
    let listener = bind("services.test", &"/ip4/127.0.0.1/tcp/0".parse().unwrap()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut client =
        GossipClient::new(channels(&secret, &caller).to(ServiceKind::Monitor, &identity.peer_id, &address));
    assert!(call("pull", Duration::from_millis(200), client.pull(PullCall::default())).await.is_err());

    let members = vec![(caller.peer_id, MemberStatus::Member)];
    let _server = TestServer::start_on(listener, &secret, identity, ServiceKind::Monitor, members);
    tokio::time::sleep(HANDSHAKE_DEADLINE + Duration::from_secs(1)).await;
    call("pull", TEST_DEADLINE, client.pull(PullCall::default())).await.unwrap();
}
