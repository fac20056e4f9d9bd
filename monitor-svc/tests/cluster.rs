//! Runs complete monitors, which communicate over TLS on loopback. The tests publish the metrics that the connectors
//! would normally provide.

use std::sync::Arc;
use std::time::Duration;

use monitor_svc::{Config, Listeners, run, run_with};
use pinfold_common::config::{Args, File, write_new};
use pinfold_common::ids::peers_from_bytes;
use pinfold_common::model::peerset::{PeerInfo, PeerSet, PeerState, PeersHandle, View};
use pinfold_common::rpc::channel::{Channels, call};
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind, Tls};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Code, PeerId, Result};
use pinfold_proto::monitor::allocation_client::AllocationClient;
use pinfold_proto::monitor::gossip_client::GossipClient;
use pinfold_proto::monitor::monitor_client::MonitorClient;
use pinfold_proto::monitor::result::Result as Outcome;
use pinfold_proto::monitor::{
    AlertsCall, AllocateRequest, Contact, ContactReport, Item, LatestMetricsCall, MetricNamesCall, PublishCall,
    PullCall, PushCall, Verdict, VerdictsCall, verdict,
};
use pinfold_proto::types::{IpfsId, Metric, ServiceAddresses};
use pinfold_test_support::wait::{Wait, eventually, progress};
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;
use tonic::transport::Channel;

const DEADLINE: Duration = Duration::from_secs(10);
/// A peer becomes suspect two ping intervals after its last ping. With this interval, a busy machine does not make a
/// running peer suspect.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Ping interval for tests that wait for pings, or until a stopped peer is suspect.
const SHORT_PING_INTERVAL: Duration = Duration::from_millis(500);

/// A peer whose monitor can be started and stopped.
struct Peer {
    id: PeerId,
    tls: Arc<Tls>,
    /// Connections with the certificate of this peer's consensus-svc.
    channels: Channels,
    address: String,
    /// Address of the other services of this peer, which do not run.
    nobody: String,
    _reserved_ports: [TcpSocket; 2],
    ping_interval: Duration,
    peers: PeersHandle,
    running: Option<(Shutdown, JoinHandle<Result<()>>)>,
}

/// Reserves a free port, and returns its address. While the socket exists, the system gives the port to no other
/// program that asks for a free one. A monitor can still listen on it, because both sockets have the option
/// `SO_REUSEADDR`.
fn reserve_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

fn row(peer: &Peer, name: usize) -> PeerInfo {
    PeerInfo {
        peer_id: peer.id,
        node_id: name as u64,
        name: format!("p{name}"),
        addresses: ServiceAddresses { monitor: peer.address.clone(), ..ServiceAddresses::default() },
        multiaddresses: Vec::new(),
        version: String::new(),
        wire_version: String::new(),
        state: PeerState::Healthy,
        voter: true,
        joined_index: 1,
        witness: false,
        machine_name: String::new(),
    }
}

fn view(peers: &[Peer]) -> View {
    let rows = peers.iter().enumerate().map(|(name, peer)| row(peer, name)).collect();
    View { peerset: PeerSet { peers: rows, ..PeerSet::default() }, ready: true, ..View::default() }
}

/// Creates the peers of one cluster, without starting their monitors.
fn peers(count: usize) -> Vec<Peer> {
    let secret = ClusterSecret::generate();
    let mut peers = Vec::new();
    for _ in 0..count {
        let identity = Identity::generate();
        let consensus = Tls::new(&secret, &identity, ServiceKind::Consensus).unwrap();
        let ((own_port, address), (unused_port, nobody)) = (reserve_port(), reserve_port());
        peers.push(Peer {
            id: identity.peer_id,
            tls: Tls::new(&secret, &identity, ServiceKind::Monitor).unwrap(),
            channels: Channels::new(consensus),
            address,
            nobody,
            _reserved_ports: [own_port, unused_port],
            ping_interval: PING_INTERVAL,
            peers: PeersHandle::fixed(View::default()),
            running: None,
        });
    }
    let whole = view(&peers);
    for peer in &peers {
        peer.peers.set(whole.clone());
    }
    peers
}

impl Peer {
    async fn start(&mut self, name: &str) {
        let config = Config {
            tls: self.tls.clone(),
            folder: std::env::temp_dir(),
            peername: name.to_owned(),
            ping_interval: self.ping_interval,
            check_interval: Duration::from_millis(200),
            allocate_by: vec!["tag:group".to_owned(), "freespace".to_owned()],
            pinqueue_bucket: 100_000,
            consensus: self.nobody.clone(),
            connector: self.nobody.clone(),
            gateway: self.nobody.clone(),
        };
        let grpc = TcpListener::bind(&self.address).await.unwrap();
        let shutdown = Shutdown::new();
        let channels = Channels::new(self.tls.clone());
        let listeners = Listeners { grpc, metrics: None };
        let task = tokio::spawn(run_with(config, listeners, channels, self.peers.clone(), shutdown.clone()));
        self.running = Some((shutdown, task));
    }

    async fn stop(&mut self) {
        let (shutdown, task) = self.running.take().unwrap();
        shutdown.trigger();
        tokio::time::timeout(DEADLINE, task).await.expect("the monitor stops in time").unwrap().unwrap();
    }

    fn channel_to(&self, other: &Peer) -> Channel {
        self.channels.to(ServiceKind::Monitor, &other.id, &other.address)
    }

    fn monitor(&self) -> MonitorClient<Channel> {
        MonitorClient::new(self.channel_to(self))
    }

    /// Publishes metrics as the peer's connector does.
    async fn publish(&self, free_bytes: i64) {
        let ipfs = Some(IpfsId { id: self.id.to_bytes(), ..IpfsId::default() });
        let metrics = vec![metric("freespace", free_bytes), Metric { partitionable: true, ..metric("tag:group", 0) }];
        let message = PublishCall { service: "ipfs-connector".to_owned(), metrics, ipfs };
        call("publish", DEADLINE, self.monitor().publish(message)).await.unwrap();
    }

    async fn free_space(&self) -> Vec<i64> {
        let latest = LatestMetricsCall { name: "freespace".to_owned() };
        let reply = call("metrics", DEADLINE, self.monitor().latest_metrics(latest)).await.unwrap();
        let mut weights: Vec<i64> = reply.metrics.iter().map(|metric| metric.weight).collect();
        weights.sort();
        weights
    }

    async fn verdict_of(&self, other: &Peer) -> Verdict {
        let reply = call("verdicts", DEADLINE, self.monitor().verdicts(VerdictsCall {})).await.unwrap();
        reply.verdicts.into_iter().find(|verdict| verdict.peer_id == other.id.to_bytes()).unwrap()
    }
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

fn batch(range: std::ops::Range<u32>, factor: i32) -> AllocateRequest {
    let item = |number: u32| Item {
        cid: number.to_be_bytes().to_vec(),
        replication_factor_min: factor,
        replication_factor_max: factor,
        ..Item::default()
    };
    AllocateRequest { items: range.map(item).collect() }
}

/// Two monitors that start together exchange metrics, names and the status of their services within seconds. Then both
/// can allocate pins.
// guarantees: G4
#[tokio::test(flavor = "multi_thread")]
async fn two_new_monitors_exchange_metrics_and_can_allocate_within_seconds() {
    let mut peers = peers(2);
    for (number, peer) in peers.iter_mut().enumerate() {
        peer.start(&format!("p{number}")).await;
    }
    let [a, b] = &peers[..] else { panic!() };
    let refused = call("allocate", DEADLINE, a.monitor().allocate(batch(0..1, 2))).await.unwrap_err();
    assert_eq!(refused.code, Code::Unavailable);
    assert!(refused.message.contains("warming up"), "{refused}");

    a.publish(1000).await;
    b.publish(2000).await;
    Wait::new("both monitors have both metrics")
        .with_limit(DEADLINE)
        .until(|| async { a.free_space().await == [1000, 2000] && b.free_space().await == [1000, 2000] })
        .await
        .unwrap();
    let may_allocate = async |peer: &Peer| call("allocate", DEADLINE, peer.monitor().allocate(batch(0..1, 2))).await;
    Wait::new("both monitors can allocate")
        .with_limit(DEADLINE)
        .until(|| async { may_allocate(a).await.is_ok() && may_allocate(b).await.is_ok() })
        .await
        .unwrap();

    let names = call("names", DEADLINE, a.monitor().metric_names(MetricNamesCall {})).await.unwrap().names;
    assert_eq!(names, ["freespace", "ping", "tag:group"]);
    eventually("b reports that its services are down", || async {
        progress(a.verdict_of(b).await.degraded.len()) == 3
    })
    .await;
    let verdict = a.verdict_of(b).await;
    assert_eq!(verdict.state(), verdict::State::Healthy);
    assert_eq!(verdict.peername, "p1");
    assert_eq!(verdict.ipfs.unwrap().id, b.id.to_bytes());
    assert!(verdict.wall_clock.is_some());
    for peer in &mut peers {
        peer.stop().await;
    }
}

/// A stopped peer becomes suspect and raises an alert. A Raft message is enough to make it healthy again, but the alert
/// is resolved only when its monitor sends pings again.
// guarantees: G1, G5
#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_peer_is_suspect_and_raises_an_alert_until_it_returns() {
    let mut peers = peers(2);
    peers.iter_mut().for_each(|peer| peer.ping_interval = SHORT_PING_INTERVAL);
    peers[0].start("p0").await;
    peers[1].start("p1").await;
    let state = async |peers: &[Peer]| peers[0].verdict_of(&peers[1]).await.state();
    eventually("a ping arrives", || async { peers[0].verdict_of(&peers[1]).await.ping_age_ms != u64::MAX }).await;

    peers[1].stop().await;
    Wait::new("the peer is suspect")
        .with_limit(DEADLINE)
        .until(|| async { state(&peers).await == verdict::State::Suspect })
        .await
        .unwrap();
    let alerts = async |peers: &[Peer]| {
        let alerts = call("alerts", DEADLINE, peers[0].monitor().alerts(AlertsCall {})).await.unwrap().alerts;
        alerts.into_iter().filter(|alert| alert.what.contains("arrive from")).collect::<Vec<_>>()
    };
    eventually("an alert fires", || async { !alerts(&peers).await.is_empty() }).await;
    let alert = alerts(&peers).await.remove(0);
    assert_eq!(alert.resolved_at, None);
    assert_eq!(alert.metric.unwrap().peer, peers[1].id.to_bytes());

    let (reports, stream) = tokio::sync::mpsc::channel(1);
    let mut monitor = peers[0].monitor();
    let contacts =
        tokio::spawn(
            async move { monitor.contacts(tokio_stream::wrappers::ReceiverStream::new(stream)).await.map(|_| ()) },
        );
    let contact = Contact { peer_id: peers[1].id.to_bytes(), age_ms: 100 };
    let report = ContactReport { contacts: vec![contact], ..ContactReport::default() };
    eventually("raft contact makes the peer healthy", || async {
        // Send reports repeatedly, because each one is valid for only a second.
        reports.send(report.clone()).await.unwrap();
        state(&peers).await == verdict::State::Healthy
    })
    .await;
    drop(reports);
    contacts.await.unwrap().unwrap();

    peers[1].start("p1").await;
    eventually("the alert is resolved", || async {
        alerts(&peers).await.iter().all(|alert| alert.resolved_at.is_some())
    })
    .await;
    assert_eq!(alerts(&peers).await.len(), 1);
    for peer in &mut peers {
        peer.stop().await;
    }
}

/// The other members tell a peer that they cannot connect to the address that it announces.
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_learns_that_nobody_can_reach_it() {
    let mut peers = peers(2);
    let (_reserved_port, nowhere) = reserve_port();
    let mut wrong = view(&peers);
    wrong.peerset.peers[0].addresses.monitor.clone_from(&nowhere);
    for (number, peer) in peers.iter_mut().enumerate() {
        peer.peers.set(wrong.clone());
        peer.ping_interval = SHORT_PING_INTERVAL;
        peer.start(&format!("p{number}")).await;
    }
    eventually("the peer learns that it is unreachable", || async {
        let reply = call("verdicts", DEADLINE, peers[0].monitor().verdicts(VerdictsCall {})).await.unwrap();
        let unreachable = progress(reply.unreachable);
        unreachable.contains(&nowhere) && unreachable.contains("services.monitor.announce_multiaddress")
    })
    .await;
    for peer in &mut peers {
        peer.stop().await;
    }
}

/// A restarted monitor gets all metrics from the other monitors, without waiting until the connectors publish new ones.
#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_monitor_allocates_at_once() {
    let mut peers = peers(3);
    for (number, peer) in peers.iter_mut().enumerate() {
        peer.start(&format!("p{number}")).await;
    }
    for peer in &peers {
        peer.publish(1000).await;
    }
    // The monitor gets its own metrics back from the others, so they must have them before it stops.
    for peer in &peers {
        eventually("all metrics have arrived", || async { progress(peer.free_space().await.len()) == 3 }).await;
    }
    peers[0].stop().await;
    peers[0].start("p0").await;
    let allocate = async || call("allocate", DEADLINE, peers[0].monitor().allocate(batch(0..1, 3))).await;
    Wait::new("the restarted monitor allocates")
        .with_limit(DEADLINE)
        .until(|| async {
            match allocate().await {
                Err(error) => {
                    // The first request may fail because it still uses the connection to the stopped monitor.
                    assert!(matches!(error.code, Code::Unavailable | Code::OutcomeUnknown), "{error}");
                    false
                }
                Ok(reply) => {
                    assert!(matches!(&reply.results[0].result, Some(Outcome::Peers(peers)) if peers.peers.len() == 3));
                    true
                }
            }
        })
        .await
        .unwrap();
    for peer in &mut peers {
        peer.stop().await;
    }
}

/// A member allocates many pins through the monitor of another peer. The pins are spread evenly over all peers,
/// including one that has just joined.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_can_allocate_through_another_monitor() {
    let mut peers = peers(5);
    let whole = view(&peers);
    let four = view(&peers[..4]);
    for (number, peer) in peers.iter_mut().enumerate() {
        peer.peers.set(four.clone());
        peer.start(&format!("p{number}")).await;
    }
    for peer in &peers {
        peer.publish(10_000_000_000).await;
    }
    eventually("the four peers have each other's metrics", || async {
        progress(peers[0].free_space().await.len()) == 4
    })
    .await;
    for peer in &peers {
        peer.peers.set(whole.clone());
    }
    eventually("the fifth peer has exchanged metrics with the others", || async {
        progress(peers[0].free_space().await.len()) == 5 && progress(peers[4].free_space().await.len()) == 5
    })
    .await;
    // A peer without a connector gets pins only if no other peer is left. This must apply to all peers.
    eventually("all peers have reported that their services are down", || async {
        for peer in &peers {
            if peers[0].verdict_of(peer).await.degraded.len() != 3 {
                return false;
            }
        }
        true
    })
    .await;

    let mut allocation = AllocationClient::new(peers[1].channel_to(&peers[0]));
    let mut counts = std::collections::HashMap::new();
    for start in (0..600).step_by(100) {
        let reply = call("allocate", DEADLINE, allocation.allocate(batch(start..start + 100, 2))).await.unwrap();
        for result in reply.results {
            let Some(Outcome::Peers(chosen)) = result.result else { panic!("{result:?}") };
            for peer in peers_from_bytes(&chosen.peers).unwrap() {
                *counts.entry(peer).or_insert(0) += 1;
            }
        }
    }
    assert_eq!(counts.len(), 5);
    assert!(counts.values().all(|count| (216..=264).contains(count)), "{counts:?}");

    let wrong = call("allocate", DEADLINE, allocation.allocate(batch(0..1, 0))).await.unwrap_err();
    assert_eq!(wrong.code, Code::InvalidArgument);
    assert!(wrong.message.contains("item 0"), "{wrong}");
    let many = call("allocate", DEADLINE, allocation.allocate(batch(0..1001, 1))).await.unwrap_err();
    assert_eq!(many.code, Code::InvalidArgument);
    let few = call("allocate", DEADLINE, allocation.allocate(batch(0..1, 6))).await.unwrap();
    assert!(matches!(&few.results[0].result, Some(Outcome::TooFew(few)) if few.needed == 6 && few.candidates == 5));
    for peer in &mut peers {
        peer.stop().await;
    }
}

/// Metrics always count as those of the sender, even if they contain another peer ID.
#[tokio::test(flavor = "multi_thread")]
async fn callers_need_permission_and_report_only_about_themselves() {
    let mut peers = peers(3);
    let two = view(&peers[..2]);
    peers[0].peers.set(two);
    peers[0].start("p0").await;
    let (member, stranger) = (peers[1].channel_to(&peers[0]), peers[2].channel_to(&peers[0]));

    let not_own = call("verdicts", DEADLINE, MonitorClient::new(member.clone()).verdicts(VerdictsCall {})).await;
    assert_eq!(not_own.unwrap_err().code, Code::PermissionDenied);
    let unknown = call("pull", DEADLINE, GossipClient::new(stranger).pull(PullCall {})).await;
    assert_eq!(unknown.unwrap_err().code, Code::UnknownMember);

    let about_another = Metric { peer: peers[0].id.to_bytes(), sequence: u64::MAX, ..metric("freespace", 7) };
    let message = PushCall { metrics: vec![about_another], ping: None };
    call("push", DEADLINE, GossipClient::new(member).push(message)).await.unwrap();
    let latest = LatestMetricsCall { name: "freespace".to_owned() };
    let metrics = call("metrics", DEADLINE, peers[0].monitor().latest_metrics(latest)).await.unwrap().metrics;
    assert_eq!(metrics.len(), 1);
    assert_eq!(metrics[0].peer, peers[1].id.to_bytes());
    peers[0].stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_monitor_starts_from_a_folder_and_locks_it() {
    let folder = tempfile::tempdir().unwrap();
    Identity::generate().save(folder.path()).unwrap();
    let secret = ClusterSecret::generate().to_hex();
    write_new(folder.path(), vec![("cluster.secret", secret.into()), ("cluster.peername", "p0".into())]).unwrap();
    let args = Args { folder: Some(folder.path().to_owned()), ..Args::default() };
    let config = Config::from_file(&File::load(&args).unwrap()).unwrap();
    assert_eq!((config.peername.as_str(), config.allocate_by.len()), ("p0", 2));

    let shutdown = Shutdown::new();
    let listener = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
    let listeners = async || Listeners { grpc: listener().await, metrics: Some(listener().await) };
    let first = tokio::spawn(run(config.clone(), listeners().await, shutdown.clone()));
    let lock = folder.path().join("monitor/lock");
    eventually("the folder is locked", || async { lock.exists() }).await;
    let refused = run(config, listeners().await, Shutdown::new()).await.unwrap_err();
    assert_eq!(refused.code, Code::Rejected, "{refused}");
    shutdown.trigger();
    tokio::time::timeout(DEADLINE, first).await.expect("the monitor stops in time").unwrap().unwrap();
}
