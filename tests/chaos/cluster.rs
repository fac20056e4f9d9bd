//! A cluster of complete peers for fault tests. The peers use loopback, or each of them has its own network namespace.
//! Tests can add further peers while the cluster is running.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ctl::local::Programs;
use ctl::local::cluster::addresses;
use ctl::local::peer::{Peer, SERVICES};
use ctl::local::ports::Ports;
use ctl::local::service::{MessageHandler, Service, State};
use pinfold_common::address;
use pinfold_common::config::{Overrides, write_new};
use pinfold_common::rpc::channel::Channels;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind, Tls};
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::status_reply::Role;
use pinfold_proto::consensus::{StatusCall, StatusReply};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, programs};
use pinfold_tests::needs::{self, Need};
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::network::Network;
use crate::proxy::SlowLink;

const STATUS_DEADLINE: Duration = Duration::from_secs(2);
/// Allows only one cluster at a time. Two clusters would slow each other down, and the effect of most faults depends on
/// timing.
static CLUSTER_PERMIT: OnceLock<Arc<Semaphore>> = OnceLock::new();

/// Raft timeouts. They are so long that only a fault causes an election, even on a busy machine with two cores.
const HEARTBEAT: &str = "400ms";
const ELECTION: &str = "1s";

/// How the peers are connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkKind {
    Loopback,
    /// Each peer has its own network namespace.
    Namespaces,
    /// All peers use loopback. Raft messages are delayed by this time in each direction.
    Slow(Duration),
}

/// What a scenario needs.
pub struct ClusterOptions {
    pub peers: usize,
    /// Number of peers that are configured but not started with the cluster. `join` starts them later.
    pub spare: usize,
    pub network_kind: NetworkKind,
    pub folder: Option<PathBuf>,
    pub settings: Overrides,
}

impl Default for ClusterOptions {
    fn default() -> ClusterOptions {
        ClusterOptions { peers: 3, spare: 0, network_kind: NetworkKind::Loopback, folder: None, settings: Vec::new() }
    }
}

pub struct ChaosCluster {
    pub peers: Vec<Peer>,
    pub network: Option<Network>,
    spare: Vec<(PathBuf, Programs)>,
    identities: Vec<Channels>,
    consensus: Vec<String>,
    slow: Vec<SlowLink>,
    // These fields must be dropped after the processes that use the folder.
    folder: tempfile::TempDir,
    _permit: OwnedSemaphorePermit,
}

/// What a machine must provide for clusters with network namespaces.
pub const NAMESPACES: [Need; 3] = [Need::Root, Need::Ip, Need::Nft];

impl ChaosCluster {
    pub async fn start(options: ClusterOptions) -> ChaosCluster {
        let semaphore = CLUSTER_PERMIT.get_or_init(|| Arc::new(Semaphore::new(1))).clone();
        let permit = semaphore.acquire_owned().await.expect("the semaphore is never closed");
        let folder = tempfile::Builder::new().prefix("pinfold-chaos-").tempdir().expect("a temporary folder");
        let root = options.folder.clone().unwrap_or_else(|| folder.path().join("peers"));
        let count = options.peers + options.spare;
        let network = match options.network_kind {
            NetworkKind::Namespaces => {
                assert_eq!(
                    needs::missing(&NAMESPACES),
                    None,
                    "the scenario has checked the requirements for namespaces"
                );
                Some(Network::new(count))
            }
            NetworkKind::Loopback | NetworkKind::Slow(_) => None,
        };
        let mut cluster = ChaosCluster {
            peers: Vec::new(),
            network,
            spare: Vec::new(),
            identities: Vec::new(),
            consensus: Vec::new(),
            slow: Vec::new(),
            folder,
            _permit: permit,
        };
        let secret = ClusterSecret::generate();
        for index in 0..count {
            let prepared = cluster.prepare(index, &root.join(format!("peer{index}")), &secret, &options).await;
            cluster.spare.push(prepared);
        }
        cluster.spare.reverse();
        for _ in 0..options.peers {
            cluster.join();
        }
        cluster.ready().await;
        cluster
    }

    async fn prepare(
        &mut self,
        index: usize,
        folder: &Path,
        secret: &ClusterSecret,
        options: &ClusterOptions,
    ) -> (PathBuf, Programs) {
        std::fs::create_dir_all(folder).expect("a folder");
        let identity = Identity::generate();
        identity.save(folder).expect("an identity");
        let ports = match self.network {
            Some(_) => Ports::of(0, 0).expect("the default ports"),
            None => Ports::free().expect("free ports"),
        };
        let host = match &self.network {
            Some(network) => network.address(index),
            None => std::net::Ipv4Addr::LOCALHOST,
        };
        let mut keys = addresses(&ports);
        for (_, value) in &mut keys {
            *value = json!(value.as_str().unwrap_or_default().replace("127.0.0.1", &host.to_string()));
        }
        keys.extend(self.settings(index, secret));
        if let NetworkKind::Slow(delay) = options.network_kind {
            let link = SlowLink::to(ports.consensus, delay).await;
            let announced = format!("/ip4/127.0.0.1/tcp/{}", link.port);
            keys.push(("services.consensus.announce_multiaddress", json!(announced)));
            self.slow.push(link);
        }
        keys.extend(options.settings.iter().cloned());
        write_new(folder, keys).expect("a configuration");
        self.identities.push(Channels::new(Tls::new(secret, &identity, ServiceKind::Gateway).expect("a certificate")));
        self.consensus.push(format!("{host}:{}", ports.consensus));
        (folder.to_owned(), self.programs(index))
    }

    fn settings(&self, index: usize, secret: &ClusterSecret) -> Vec<(&'static str, Value)> {
        vec![
            ("cluster.peername", json!(format!("peer{index}"))),
            ("cluster.secret", json!(secret.to_hex())),
            ("cluster.replication_factor_min", json!(1)),
            ("cluster.replication_factor_max", json!(2)),
            ("cluster.monitor_ping_interval", json!("2s")),
            ("logging.folder", json!("logs")),
            // This timeout is shorter than that of the clients, so that clients learn that their request was refused.
            ("consensus.raft.wait_for_leader_timeout", json!("1s")),
            ("consensus.raft.heartbeat_timeout", json!(HEARTBEAT)),
            ("consensus.raft.election_timeout", json!(ELECTION)),
            ("consensus.raft.snapshot_interval", json!("500ms")),
            ("consensus.raft.snapshot_threshold", json!(100)),
            ("consensus.raft.trailing_logs", json!(50)),
            ("ipfs.backend", json!("embedded")),
            ("ipfs.routers", json!([])),
            // Other machines cannot reach the network namespaces, so the API needs neither TLS nor a password.
            ("api.allow_insecure_listen", json!(self.network.is_some())),
        ]
    }

    /// The service programs, or wrappers that start them in the peer's network namespace.
    fn programs(&self, index: usize) -> Programs {
        let Some(network) = &self.network else { return programs() };
        let folder = self.folder.path().join(format!("programs{index}"));
        std::fs::create_dir_all(&folder).expect("a folder");
        for service in SERVICES {
            let program = programs().path(service.name()).expect("the services are built");
            network.wrap(index, &program, &folder);
        }
        Programs::in_folder(folder)
    }

    /// Starts one of the spare peers, which joins through the first peer. Returns the index of the new peer.
    pub fn join(&mut self) -> usize {
        self.join_through(0)
    }

    /// Starts one of the spare peers, which joins through `member`. Returns the index of the new peer.
    pub fn join_through(&mut self, member: usize) -> usize {
        let index = self.peers.len();
        let (folder, programs) = self.spare.pop().expect("a spare peer");
        let bootstrap: Vec<String> =
            self.peers.get(member).map(|peer| peer.bootstrap_address.clone()).into_iter().collect();
        let tell: MessageHandler = Arc::new(move |service, message| eprintln!("peer {index}: {service}: {message}"));
        let peer = Peer::start(&folder, &programs, &bootstrap, tell).unwrap_or_else(|error| panic!("{error}"));
        self.peers.push(peer);
        index
    }

    /// The folder of the spare peer that `join` starts next.
    pub fn next_folder(&self) -> &Path {
        &self.spare.last().expect("a spare peer").0
    }

    /// Stops a peer permanently. The indexes of all later peers decrease by one.
    pub fn drop_peer(&mut self, peer: usize) {
        self.peers.remove(peer);
        self.identities.remove(peer);
        self.consensus.remove(peer);
    }

    /// Starts a killed peer again. It joins through the member with the index `by`.
    pub fn restart_and_join(&mut self, peer: usize, by: usize) {
        let bootstrap = [self.peers[by].bootstrap_address.clone()];
        let tell: MessageHandler = Arc::new(move |service, message| eprintln!("peer {peer}: {service}: {message}"));
        let started = Peer::start(&self.peers[peer].folder, &self.programs(peer), &bootstrap, tell);
        self.peers[peer] = started.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Waits until consensus-svc of a peer refuses to run, and checks that its error message contains all `words`.
    pub async fn expect_refusal(&self, peer: usize, words: &[&str]) {
        let service = self.consensus(peer);
        eventually(&format!("peer {peer} refuses to run"), || async {
            (service.state() == State::Refused).then_some(())
        })
        .await;
        let output = self.peers[peer].consensus_failure().unwrap_or_default();
        for word in words {
            assert!(output.contains(word), "peer {peer} does not say {word:?}: {output}");
        }
    }

    pub fn len(&self) -> usize {
        self.peers.len()
    }

    pub fn consensus(&self, peer: usize) -> &Service {
        self.peers[peer].service(ServiceKind::Consensus).expect("every peer has a consensus service")
    }

    pub async fn ready(&self) {
        for peer in 0..self.len() {
            self.peer_ready(peer).await;
        }
    }

    pub async fn peer_ready(&self, peer: usize) {
        if let Err(error) = self.peers[peer].wait_ready(TIMEOUT, |_| {}).await {
            panic!("{error}\n{}", self.log_tail());
        }
    }

    /// The status of the peer's consensus-svc, or `None` if it does not answer.
    pub async fn status(&self, peer: usize) -> Option<StatusReply> {
        self.status_at(peer, &self.consensus[peer]).await
    }

    /// Like `status`, but uses the announced address of the peer. With [`NetworkKind::Slow`], this connection has the
    /// same delay as those between the peers.
    pub async fn status_through_link(&self, peer: usize) -> Option<StatusReply> {
        let announced = address::parse_multiaddr(&self.peers[peer].bootstrap_address).expect("a valid address");
        self.status_at(peer, &address::host_port(&announced).expect("a valid address")).await
    }

    async fn status_at(&self, peer: usize, host_port: &str) -> Option<StatusReply> {
        let channel = self.identities[peer].to(ServiceKind::Consensus, &self.peers[peer].peer_id, host_port);
        let mut client = PeersClient::new(channel);
        let reply = tokio::time::timeout(STATUS_DEADLINE, client.status(StatusCall {})).await;
        reply.ok()?.ok().map(tonic::Response::into_inner)
    }

    /// Waits until a majority of the peers in `of` follows the same leader, and returns this leader.
    pub async fn leader_of(&self, of: &[usize]) -> usize {
        eventually("a leader that the others follow", || async {
            let statuses = futures::future::join_all(of.iter().map(|peer| self.status(*peer))).await;
            let known: Vec<(usize, StatusReply)> =
                of.iter().copied().zip(statuses).filter_map(|(peer, status)| Some((peer, status?))).collect();
            let newest = known.iter().map(|(_, status)| status.term).max()?;
            let (leader, row) =
                known.iter().find(|(_, status)| status.term == newest && status.role() == Role::Leader)?;
            let followers = known.iter().filter(|(_, status)| status.term == newest && status.leader == row.peer_id);
            (followers.count() * 2 > of.len()).then_some(*leader)
        })
        .await
    }

    pub async fn leader(&self) -> usize {
        self.leader_of(&self.all()).await
    }

    pub fn all(&self) -> Vec<usize> {
        (0..self.len()).collect()
    }

    pub fn others(&self, than: usize) -> Vec<usize> {
        self.all().into_iter().filter(|peer| *peer != than).collect()
    }

    /// The highest term that any peer reports.
    pub async fn term(&self) -> u64 {
        eventually("the term of a peer", || async {
            let statuses = futures::future::join_all(self.all().into_iter().map(|peer| self.status(peer))).await;
            statuses.into_iter().flatten().map(|status| status.term).max()
        })
        .await
    }

    pub async fn kill_all(&self) {
        futures::future::join_all(self.peers.iter().map(Peer::kill)).await;
    }

    pub async fn resume_all(&self) {
        futures::future::join_all(self.peers.iter().map(Peer::resume)).await;
    }

    pub async fn stop(&self) {
        futures::future::join_all(self.peers.iter().map(Peer::stop)).await;
    }

    /// `host:port` of the peer's REST API.
    pub fn api(&self, peer: usize) -> &str {
        &self.peers[peer].api
    }

    /// The last log lines of all services, for failure messages.
    pub fn log_tail(&self) -> String {
        let mut text = String::new();
        for (index, peer) in self.peers.iter().enumerate() {
            for service in peer.services() {
                let log = service.log_file().and_then(|log| std::fs::read_to_string(log).ok()).unwrap_or_default();
                let mut lines: Vec<&str> = log.lines().collect();
                // A message that repeats must not hide the ones before it.
                lines.dedup_by_key(|line| line.split_once(' ').map(|(_time, message)| message));
                let tail = lines[lines.len().saturating_sub(15)..].join("\n");
                text.push_str(&format!("--- peer {index} {}\n{tail}\n", service.name()));
            }
        }
        text
    }
}

impl Drop for ChaosCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log_tail());
        }
    }
}
