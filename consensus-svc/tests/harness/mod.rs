//! Runs complete consensus services in this process, connected with mutual TLS. Each has a fake monitor, which
//! allocates pins to the peers of the cluster in turn and counts the requests.

pub mod slow_line;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use consensus_svc::config::Config;
use consensus_svc::error::Error;
use consensus_svc::{Listeners, run};
use parking_lot::Mutex;
use pinfold_common::PeerId;
use pinfold_common::config::keys::KEYS;
use pinfold_common::config::{File, Overrides, write_new};
use pinfold_common::program::server;
use pinfold_common::rpc::audience::{MemberStatus, Members};
use pinfold_common::rpc::channel::Channels;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind, Tls};
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::consensus::accounts_client::AccountsClient;
use pinfold_proto::consensus::membership_client::MembershipClient;
use pinfold_proto::consensus::names_client::NamesClient;
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::pin_stream_client::PinStreamClient;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::repin_client::RepinClient;
use pinfold_proto::consensus::secret_client::SecretClient;
use pinfold_proto::consensus::space_client::SpaceClient;
use pinfold_proto::consensus::state_client::StateClient;
use pinfold_proto::consensus::{PinCall, PinReply, StatusCall, StatusReply};
use pinfold_proto::monitor::allocation_server::{Allocation, AllocationServer};
use pinfold_proto::monitor::monitor_server::{Monitor, MonitorServer};
use pinfold_proto::monitor::{
    AlertsCall, AlertsReply, AllocateReply, AllocateRequest, ContactReport, ContactsReply, Item, LatestMetricsCall,
    LatestMetricsReply, MetricNamesCall, MetricNamesReply, Peers, PublishCall, PublishReply, Result as Placed, TooFew,
    VerdictsCall, VerdictsReply, item, result,
};
use pinfold_proto::{WIRE_VERSION, types};
use pinfold_test_support::wait::{eventually, progress};
use serde_json::json;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};
use tracing_subscriber::Layer as _;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Maximum time to wait for a message or a stop in these tests.
pub const DEADLINE: Duration = Duration::from_secs(30);

/// The state that all fake monitors of a cluster share.
#[derive(Default)]
pub struct Monitors {
    /// Peers to which pins may be allocated.
    pub peers: Mutex<Vec<Vec<u8>>>,
    pub is_down: AtomicBool,
    /// Number of allocation requests.
    pub calls: AtomicUsize,
    /// Number of pins in all allocation requests.
    pub items: AtomicUsize,
    /// Milliseconds since Raft last heard from each peer, by peer ID.
    pub contacts: Mutex<BTreeMap<Vec<u8>, u64>>,
    next: AtomicUsize,
}

#[derive(Clone)]
struct FakeMonitor(Arc<Monitors>);

impl FakeMonitor {
    fn allocate_now(&self, request: AllocateRequest) -> Result<Response<AllocateReply>, Status> {
        if self.0.is_down.load(Ordering::Acquire) {
            return Err(pinfold_common::Error::unavailable("warming_up").into());
        }
        self.0.calls.fetch_add(1, Ordering::AcqRel);
        self.0.items.fetch_add(request.items.len(), Ordering::AcqRel);
        let results = request.items.iter().map(|item| self.place(item)).collect();
        Ok(Response::new(AllocateReply { results }))
    }

    fn place(&self, item: &Item) -> Placed {
        let all = self.0.peers.lock().clone();
        if item.growth() == item::Growth::ForBlocks && item.replication_factor_min == -1 {
            return Placed { result: Some(result::Result::Peers(Peers { peers: all })) };
        }
        let mut chosen: Vec<Vec<u8>> = item.current.iter().filter(|peer| all.contains(peer)).cloned().collect();
        let current = chosen.len() as i32;
        if item.growth() == item::Growth::IfBelowMin
            && (item.replication_factor_min..=item.replication_factor_max).contains(&current)
        {
            return Placed { result: Some(result::Result::Peers(Peers { peers: chosen })) };
        }
        let mut candidates: Vec<Vec<u8>> =
            item.priority.iter().filter(|peer| all.contains(peer) && !chosen.contains(peer)).cloned().collect();
        let start = self.0.next.fetch_add(1, Ordering::AcqRel);
        for step in 0..all.len() {
            let peer = &all[(start + step) % all.len()];
            if !chosen.contains(peer) && !candidates.contains(peer) && !item.exclude.contains(peer) {
                candidates.push(peer.clone());
            }
        }
        let needed = item.replication_factor_min - current;
        if (candidates.len() as i32) < needed {
            let too_few = TooFew {
                needed,
                wanted: item.replication_factor_max - current,
                candidates: candidates.len() as i32,
                ..TooFew::default()
            };
            return Placed { result: Some(result::Result::TooFew(too_few)) };
        }
        chosen.extend(candidates);
        chosen.truncate(item.replication_factor_max.max(0) as usize);
        Placed { result: Some(result::Result::Peers(Peers { peers: chosen })) }
    }
}

#[tonic::async_trait]
impl Allocation for FakeMonitor {
    async fn allocate(&self, request: Request<AllocateRequest>) -> Result<Response<AllocateReply>, Status> {
        self.allocate_now(request.into_inner())
    }
}

#[tonic::async_trait]
impl Monitor for FakeMonitor {
    async fn publish(&self, _request: Request<PublishCall>) -> Result<Response<PublishReply>, Status> {
        Ok(Response::new(PublishReply {}))
    }

    async fn contacts(&self, request: Request<Streaming<ContactReport>>) -> Result<Response<ContactsReply>, Status> {
        let mut reports = request.into_inner();
        while let Some(report) = reports.message().await? {
            let mut known = self.0.contacts.lock();
            known.extend(report.contacts.into_iter().map(|contact| (contact.peer_id, contact.age_ms)));
        }
        Ok(Response::new(ContactsReply {}))
    }

    async fn allocate(&self, request: Request<AllocateRequest>) -> Result<Response<AllocateReply>, Status> {
        self.allocate_now(request.into_inner())
    }

    async fn latest_metrics(
        &self,
        _request: Request<LatestMetricsCall>,
    ) -> Result<Response<LatestMetricsReply>, Status> {
        Ok(Response::new(LatestMetricsReply::default()))
    }

    async fn metric_names(&self, _request: Request<MetricNamesCall>) -> Result<Response<MetricNamesReply>, Status> {
        Ok(Response::new(MetricNamesReply::default()))
    }

    async fn verdicts(&self, _request: Request<VerdictsCall>) -> Result<Response<VerdictsReply>, Status> {
        Ok(Response::new(VerdictsReply::default()))
    }

    async fn alerts(&self, _request: Request<AlertsCall>) -> Result<Response<AlertsReply>, Status> {
        Ok(Response::new(AlertsReply::default()))
    }
}

/// Allows every peer to call the fake monitor.
struct Everybody;

impl Members for Everybody {
    fn member_status(&self, _peer: &PeerId) -> MemberStatus {
        MemberStatus::Member
    }
}

/// Maximum number of attempts to delete a peer's folder. The peer may still be writing its last files.
const MAX_DELETE_ATTEMPTS: usize = 50;
const DELETE_PAUSE: Duration = Duration::from_millis(20);

/// Reserves a free port for a service that listens on it later. While the socket exists, the system gives the port to
/// no other program that asks for a free one. The service can still use the port, because both sockets have the option
/// `SO_REUSEADDR`.
fn reserve_port() -> (TcpSocket, u16) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let port = socket.local_addr().unwrap().port();
    (socket, port)
}

/// A peer with its folder, addresses and running service.
pub struct Peer {
    pub identity: Identity,
    pub folder: tempfile::TempDir,
    pub address: String,
    reserved_port: TcpSocket,
    pub channels: Channels,
    secret: ClusterSecret,
    wire_version: String,
    file: File,
    /// The settings of `file` that differ from the defaults.
    settings: Overrides,
    monitor_end: Shutdown,
    monitor_server: JoinHandle<pinfold_common::Result<()>>,
    running: Option<(Shutdown, JoinHandle<Result<(), Error>>)>,
}

pub struct Cluster {
    pub secret: ClusterSecret,
    pub monitors: Arc<Monitors>,
}

impl Cluster {
    pub fn new() -> Cluster {
        // Without this variable, the tests print only errors.
        let levels: Targets = std::env::var("RUST_LOG").unwrap_or_default().parse().expect("RUST_LOG lists log levels");
        let lines = tracing_subscriber::fmt::layer().with_test_writer().with_filter(levels);
        // This fails if another test in this process has already set up logging.
        let _ = tracing_subscriber::registry().with(lines).try_init();
        Cluster { secret: ClusterSecret::generate(), monitors: Arc::default() }
    }

    /// Creates a peer and starts its monitor, but not the peer itself.
    pub async fn peer(&self) -> Peer {
        self.peer_of(Identity::generate()).await
    }

    /// Like [`Cluster::peer`], but with an existing identity.
    pub async fn peer_of(&self, identity: Identity) -> Peer {
        self.monitors.peers.lock().push(identity.peer_id.to_bytes());
        let folder = tempfile::tempdir().unwrap();
        let monitor = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let monitor_port = monitor.local_addr().unwrap().port();
        let (reserved_port, port) = reserve_port();
        let settings: Overrides = vec![
            ("cluster.secret", json!(self.secret.to_hex())),
            ("cluster.peername", json!(format!("peer-{port}"))),
            ("cluster.replication_factor_min", json!(1)),
            ("cluster.replication_factor_max", json!(2)),
            ("services.consensus.listen_multiaddress", json!(format!("/ip4/127.0.0.1/tcp/{port}"))),
            ("services.monitor.listen_multiaddress", json!(format!("/ip4/127.0.0.1/tcp/{monitor_port}"))),
        ];
        let file = File::defaults().in_folder(folder.path());
        let file = settings.iter().fold(file, |file, (key, value)| file.with(key, value.clone()));
        let monitor_end = Shutdown::new();
        let tls = |service| Tls::of_peer(folder.path(), WIRE_VERSION, &self.secret, &identity, service).unwrap();
        let fake = FakeMonitor(self.monitors.clone());
        let routes = Routes::new(MonitorServer::new(fake.clone())).add_service(AllocationServer::new(fake));
        let monitor_server = tokio::spawn(server::serve(
            monitor,
            tls(ServiceKind::Monitor),
            Arc::new(Everybody),
            routes,
            monitor_end.clone(),
        ));
        let channels = Channels::new(tls(ServiceKind::Gateway));
        let address = format!("127.0.0.1:{port}");
        let (secret, wire_version) = (self.secret.clone(), WIRE_VERSION.to_owned());
        Peer {
            identity,
            folder,
            address,
            reserved_port,
            channels,
            secret,
            wire_version,
            file,
            settings,
            monitor_end,
            monitor_server,
            running: None,
        }
    }

    /// Starts a cluster of `count` peers. Waits until all are ready and voters.
    pub async fn started(count: usize) -> (Cluster, Vec<Peer>) {
        Cluster::started_with(count, &[]).await
    }

    /// Like [`Cluster::started`], but with these settings on all peers.
    pub async fn started_with(count: usize, keys: &[(&str, serde_json::Value)]) -> (Cluster, Vec<Peer>) {
        let cluster = Cluster::new();
        let mut first = cluster.peer().await;
        keys.iter().for_each(|(key, value)| first.set(key, value.clone()));
        first.start(&[]).await;
        first.ready().await;
        let mut peers = vec![first];
        for _ in 1..count {
            let mut peer = cluster.peer().await;
            keys.iter().for_each(|(key, value)| peer.set(key, value.clone()));
            peer.start(&[peers[0].multiaddress()]).await;
            peers.push(peer);
        }
        for peer in &peers {
            peer.ready().await;
            // A ready peer is a voter, but the other peers may not know that yet.
            eventually("all peers are listed as voters", || async {
                let peerset = peer.status().await.and_then(|status| status.peerset).unwrap_or_default();
                progress(peerset.peers.iter().filter(|row| row.voter && row.pending_since == 0).count()) == count
            })
            .await;
        }
        (cluster, peers)
    }
}

impl Peer {
    pub fn id(&self) -> Vec<u8> {
        self.identity.peer_id.to_bytes()
    }

    pub fn multiaddress(&self) -> String {
        format!("/ip4/127.0.0.1/tcp/{}/p2p/{}", self.address.rsplit_once(':').unwrap().1, self.identity.peer_id)
    }

    pub fn set(&mut self, key: &str, value: serde_json::Value) {
        self.file = self.file.clone().with(key, value.clone());
        let known = KEYS.iter().find(|known| known.path == key).unwrap();
        self.settings.push((known.path, value));
    }

    pub fn config_file(&self) -> &File {
        &self.file
    }

    /// Writes the configuration and the identity, which the program reads at startup.
    pub fn write_folder(&self) {
        write_new(self.path(), self.settings.clone()).unwrap();
        if !self.path().join("identity.json").exists() {
            self.identity.save(self.path()).unwrap();
        }
    }

    /// Returns a command that runs the `consensus-svc` program with this peer's folder.
    pub fn program(&self, arguments: &[&str]) -> std::process::Command {
        let mut program = std::process::Command::new(env!("CARGO_BIN_EXE_consensus-svc"));
        program.arg("-c").arg(self.path()).args(arguments);
        program
    }

    /// Runs the program with this input until it ends. Returns the exit code, standard output and standard error.
    pub fn run_program(&self, arguments: &[&str], input: &str) -> (i32, String, String) {
        use std::process::Stdio;
        let mut program = self.program(arguments);
        let program = program.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = program.spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        let input = input.to_owned();
        // This fails if the program ends without reading all of its input.
        let feeder = std::thread::spawn(move || drop(std::io::Write::write_all(&mut stdin, input.as_bytes())));
        let output = child.wait_with_output().unwrap();
        feeder.join().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code().unwrap_or(-1), text(output.stdout), text(output.stderr))
    }

    /// Changes the address of this peer, beginning with its next start.
    pub fn change_address(&mut self) {
        let (reserved_port, port) = reserve_port();
        self.reserved_port = reserved_port;
        self.set("services.consensus.listen_multiaddress", json!(format!("/ip4/127.0.0.1/tcp/{port}")));
        self.address = format!("127.0.0.1:{port}");
    }

    /// Changes the wire version of this peer's services, beginning with its next start.
    pub fn speak(&mut self, wire_version: &str) {
        self.wire_version = wire_version.to_owned();
        let tls = Tls::of_peer(self.path(), wire_version, &self.secret, &self.identity, ServiceKind::Gateway).unwrap();
        self.channels = Channels::new(tls);
    }

    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    pub async fn start(&mut self, bootstrap: &[String]) {
        let mut config = Config::with_identity(&self.file, bootstrap, self.identity.clone()).unwrap();
        config.wire_version.clone_from(&self.wire_version);
        // The previous service may not have released the port yet.
        let grpc = eventually("the port is free", || TcpListener::bind(&self.address)).await;
        let shutdown = Shutdown::new();
        let running = tokio::spawn(run(config, Listeners { grpc, metrics: None }, shutdown.clone()));
        self.running = Some((shutdown, running));
    }

    /// Stops the fake monitor of this peer.
    pub async fn stop_monitor(&mut self) {
        self.monitor_end.trigger();
        // Open connections are still served after the port has closed.
        (&mut self.monitor_server).await.unwrap().unwrap();
        let port = self.file.multiaddr("services.monitor.listen_multiaddress").unwrap();
        let address = pinfold_common::address::host_port(&port).unwrap();
        eventually("the monitor is gone", || async { tokio::net::TcpStream::connect(&address).await.is_err() }).await;
    }

    /// Stops the service. Returns its result.
    pub async fn stop(&mut self) -> Result<(), Error> {
        let (shutdown, running) = self.running.take().unwrap();
        shutdown.trigger();
        running.await.unwrap()
    }

    /// Waits until the service ends by itself. Returns its result.
    pub async fn ended(&mut self) -> Result<(), Error> {
        let (_, running) = self.running.take().unwrap();
        tokio::time::timeout(DEADLINE, running).await.expect("the service ends").unwrap()
    }

    fn channel(&self) -> Channel {
        self.channels.to(ServiceKind::Consensus, &self.identity.peer_id, &self.address)
    }

    pub fn pins(&self) -> PinsClient<Channel> {
        PinsClient::new(self.channel()).max_decoding_message_size(pinfold_common::rpc::channel::MAX_MESSAGE_BYTES)
    }

    pub fn pin_stream(&self) -> PinStreamClient<Channel> {
        PinStreamClient::new(self.channel())
    }

    pub fn peers(&self) -> PeersClient<Channel> {
        PeersClient::new(self.channel())
    }

    pub fn repin(&self) -> RepinClient<Channel> {
        RepinClient::new(self.channel())
    }

    pub fn secret(&self) -> SecretClient<Channel> {
        SecretClient::new(self.channel())
    }

    pub fn names(&self) -> NamesClient<Channel> {
        NamesClient::new(self.channel())
    }

    pub fn space(&self) -> SpaceClient<Channel> {
        SpaceClient::new(self.channel())
    }

    pub fn accounts(&self) -> AccountsClient<Channel> {
        AccountsClient::new(self.channel())
    }

    pub fn state(&self) -> StateClient<Channel> {
        StateClient::new(self.channel()).max_decoding_message_size(pinfold_common::rpc::channel::MAX_MESSAGE_BYTES)
    }

    /// Returns a client for another peer that uses this peer's certificate.
    pub fn membership_of(&self, other: &Peer) -> MembershipClient<Channel> {
        MembershipClient::new(self.channels.to(ServiceKind::Consensus, &other.identity.peer_id, &other.address))
    }

    pub async fn status(&self) -> Option<StatusReply> {
        self.peers().status(StatusCall {}).await.ok().map(Response::into_inner)
    }

    pub async fn ready(&self) {
        eventually("ready", || async { self.status().await.is_some_and(|status| status.ready) }).await;
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.monitor_end.trigger();
        if let Some((shutdown, _)) = &self.running {
            shutdown.trigger();
        }
        // If the peer is still shutting down, it may write files while its folder is being deleted.
        for _ in 0..MAX_DELETE_ATTEMPTS {
            if std::fs::remove_dir_all(self.folder.path()).is_ok() {
                break;
            }
            std::thread::sleep(DELETE_PAUSE);
        }
    }
}

/// Pins a CID with `holder` as its only holder.
pub async fn pin_only_at(asked: &Peer, number: u32, holder: &Peer) {
    let mut only_there = request(number);
    let options = only_there.options.as_mut().unwrap();
    (options.replication_factor_min, options.replication_factor_max) = (1, 1);
    only_there.user_allocations = vec![holder.id()];
    let call = PinCall { request: Some(only_there), request_key: Vec::new() };
    asked.pins().pin(call).await.unwrap();
}

/// A CID made from a number.
pub fn cid(number: u32) -> Vec<u8> {
    let mut bytes = vec![1, 0x55, 0, 20];
    bytes.extend(number.to_be_bytes());
    bytes.extend([0; 16]);
    bytes
}

/// A request for a recursive pin.
pub fn request(number: u32) -> types::PinRequest {
    types::PinRequest {
        cid: cid(number),
        r#type: types::PinType::Data as i32,
        max_depth: -1,
        options: Some(types::PinOptions::default()),
        ..types::PinRequest::default()
    }
}

pub async fn pin(peer: &Peer, number: u32) -> Result<PinReply, pinfold_common::Error> {
    let call = PinCall { request: Some(request(number)), request_key: Vec::new() };
    Ok(peer.pins().pin(call).await.map_err(pinfold_common::Error::from)?.into_inner())
}

/// Waits for a leader. Returns its offset in `peers`.
pub async fn leader(peers: &[Peer]) -> usize {
    eventually("a leader", || async {
        for (offset, peer) in peers.iter().enumerate() {
            if peer.status().await.is_some_and(|status| status.ready && status.leader == peer.id()) {
                return Some(offset);
            }
        }
        None
    })
    .await
}
