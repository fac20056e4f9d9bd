//! A cluster of real processes in a temporary folder. Dropping the [`TestCluster`] kills the processes.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use ctl::local::Programs;
use ctl::local::cluster::{Cluster, Ipfs, Options, PortPlan};
use ctl::local::peer::Peer;
use ctl::local::service::MessageHandler;
use pinfold_common::address::host_port;
use pinfold_common::config::{Args, File, Overrides};
use pinfold_common::model::metric::PINQUEUE;
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES};
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ServiceKind, Tls};
use pinfold_proto::{api, connector, consensus, monitor};
use pinfold_test_support::wait::{eventually, progress, record_reply};
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::transport::Channel;

use crate::rest::Rest;

/// Timeout of a request or a command. It is so long that only a bug can exceed it.
pub const TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between checks of a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Limits how many clusters run at the same time. Too many clusters would slow each other down.
static CLUSTER_PERMITS: std::sync::OnceLock<Arc<Semaphore>> = std::sync::OnceLock::new();
const CLUSTERS_AT_ONCE: usize = 2;

pub struct TestCluster {
    pub cluster: Cluster,
    // These fields must be dropped after the cluster, in this order.
    _folder: Option<tempfile::TempDir>,
    _permit: OwnedSemaphorePermit,
}

/// The programs of all services. Cargo puts them into a folder above the test binary.
pub fn programs() -> Programs {
    let own = std::env::current_exe().expect("the path of the test");
    let folder = own.ancestors().find(|folder| folder.join("consensus-svc").is_file());
    let programs = folder.map_or_else(Programs::find, |folder| Programs::in_folder(folder.to_owned()));
    for name in ["consensus-svc", "monitor-svc", "ipfs-connector", "api-gateway", "ctl"] {
        programs.path(name).unwrap_or_else(|error| panic!("{error}; run the tests with `make test`"));
    }
    programs
}

impl TestCluster {
    /// Starts peers with embedded IPFS nodes that fetch content only from each other.
    pub async fn start(peers: u16) -> TestCluster {
        TestCluster::start_with(peers, Ipfs::Embedded { gateways: Vec::new() }, Vec::new()).await
    }

    pub async fn start_with(peers: u16, ipfs: Ipfs, settings: Overrides) -> TestCluster {
        TestCluster::start_programs(peers, ipfs, settings, programs()).await
    }

    /// Starts peers that run the services from `programs`. These can be wrappers that change the environment of a
    /// service.
    pub async fn start_programs(peers: u16, ipfs: Ipfs, settings: Overrides, programs: Programs) -> TestCluster {
        TestCluster::start_prepared(peers, ipfs, settings, programs, |_| {}).await
    }

    /// Like [`TestCluster::start_programs`], but first calls `prepare` with the cluster's folder. `prepare` can create
    /// the folders of some peers, such as `peer0`. These peers then use the configuration in their folders.
    pub async fn start_prepared(
        peers: u16,
        ipfs: Ipfs,
        settings: Overrides,
        programs: Programs,
        prepare: impl FnOnce(&Path),
    ) -> TestCluster {
        let permits = CLUSTER_PERMITS.get_or_init(|| Arc::new(Semaphore::new(CLUSTERS_AT_ONCE)));
        let permit = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        let folder = tempfile::Builder::new().prefix("pinfold-test-").tempdir().expect("a temporary folder");
        prepare(folder.path());
        // A peer with Kubo would ask the default routers whether others can find a pin.
        let settings = [vec![("ipfs.routers", json!([]))], settings].concat();
        let options = Options {
            folder: folder.path().to_owned(),
            peers,
            ipfs,
            as_kubo: false,
            replication: None,
            ports: PortPlan::Free,
            programs,
            settings,
        };
        let tell: MessageHandler = Arc::new(|service, message| eprintln!("{service}: {message}"));
        let cluster = Cluster::start(options, tell).await.unwrap_or_else(|error| panic!("{error}"));
        let mut this = TestCluster { cluster, _folder: Some(folder), _permit: permit };
        if let Err(error) = this.cluster.wait_ready(TIMEOUT, |_, _| {}).await {
            panic!("{error}\n{}", this.logs());
        }
        // This metric is valid even if the disk is full. A peer publishes its free space at the same time, unless its node
        // is still starting.
        this.wait_for_metric(PINQUEUE).await;
        this.wait_for_connectors().await;
        if std::env::var_os("PINFOLD_KEEP").is_some() {
            let kept = this._folder.take().map(tempfile::TempDir::keep);
            eprintln!("kept: {kept:?}");
        }
        this
    }

    /// Waits until every monitor has this metric of all peers. Before that, a pin may get fewer copies than its maximum.
    pub async fn wait_for_metric(&self, name: &str) {
        for peer in &self.cluster.peers {
            let client = monitor::monitor_client::MonitorClient::new(internal_channel(peer, ServiceKind::Monitor));
            eventually("the metrics of all peers", || async {
                let call = monitor::LatestMetricsCall { name: name.to_owned() };
                let known = client.clone().latest_metrics(call).await.ok()?.into_inner().metrics;
                (progress(known.len()) == self.len()).then_some(())
            })
            .await;
        }
    }

    /// Waits until no monitor counts a connector as down. Before that, a pin may avoid the peer that it has asked for.
    async fn wait_for_connectors(&self) {
        for peer in &self.cluster.peers {
            let client = monitor::monitor_client::MonitorClient::new(internal_channel(peer, ServiceKind::Monitor));
            eventually("the connectors of all peers", || async {
                let verdicts = client.clone().verdicts(monitor::VerdictsCall {}).await.ok()?.into_inner().verdicts;
                let silent: Vec<String> = verdicts.into_iter().flat_map(|verdict| verdict.degraded).collect();
                progress(silent).iter().all(|service| service != ServiceKind::Connector.name()).then_some(())
            })
            .await;
        }
    }

    pub fn peer(&self, index: usize) -> &Peer {
        &self.cluster.peers[index]
    }

    pub fn len(&self) -> usize {
        self.cluster.peers.len()
    }

    pub fn is_empty(&self) -> bool {
        self.cluster.peers.is_empty()
    }

    pub fn index_of(&self, peer: &pinfold_common::PeerId) -> usize {
        self.cluster.peers.iter().position(|own| own.peer_id == *peer).expect("a peer of this cluster")
    }

    pub fn rest(&self, index: usize) -> Rest {
        Rest::new(&self.peer(index).api)
    }

    pub fn pins(&self, index: usize) -> api::pins_client::PinsClient<Channel> {
        let channel = self.peer(index).channel_with_deadline(TIMEOUT).expect("a channel");
        api::pins_client::PinsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn api(&self, index: usize) -> api::cluster_client::ClusterClient<Channel> {
        let channel = self.peer(index).channel().expect("a channel");
        api::cluster_client::ClusterClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn names(&self, index: usize) -> api::names_client::NamesClient<Channel> {
        api::names_client::NamesClient::new(self.peer(index).channel().expect("a channel"))
    }

    pub fn repin(&self, index: usize) -> api::repin_client::RepinClient<Channel> {
        let channel = self.peer(index).channel().expect("a channel");
        api::repin_client::RepinClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Returns the status of the peer's consensus-svc.
    pub async fn consensus_status(&self, index: usize) -> consensus::StatusReply {
        let channel = internal_channel(self.peer(index), ServiceKind::Consensus);
        let mut client = consensus::peers_client::PeersClient::new(channel);
        client.status(consensus::StatusCall {}).await.expect("a status").into_inner()
    }

    /// Waits until an alert about the peer `about` fires at the peer `at`. Resolved alerts do not count, because a slow start
    /// leaves some.
    pub async fn wait_for_alert(&self, at: usize, about: usize) {
        let id = self.peer(about).peer_id.to_bytes();
        eventually("an alert", || async {
            let alerts = self.api(at).alerts(api::AlertsRequest {}).await.ok()?.into_inner().alerts;
            alerts.into_iter().find(|alert| alert.peer_id == id && alert.resolved_at.is_none())
        })
        .await;
    }

    /// A client that can read and write the blocks of the peer's IPFS node.
    pub fn blocks(&self, index: usize) -> connector::blocks_client::BlocksClient<Channel> {
        let channel = internal_channel(self.peer(index), ServiceKind::Connector);
        connector::blocks_client::BlocksClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// The address of one of the peer's HTTP APIs, as host:port. `section` is the section of the API in the
    /// configuration, such as `ipfs.gateway`.
    pub fn port(&self, index: usize, section: &str) -> String {
        let listen = self.config(index).multiaddrs(&format!("{section}.http_listen_multiaddress"));
        host_port(&listen.expect("valid addresses")[0]).expect("a TCP address")
    }

    pub fn config(&self, index: usize) -> File {
        config(self.peer(index))
    }

    /// Waits until exactly one of the peers in `of` is the leader, and returns its index.
    pub async fn leader(&self, of: &[usize]) -> usize {
        let found = eventually("one leader that all agree on", || async {
            let mut leaders = Vec::new();
            for index in of {
                // Use the internal API, because it needs no credentials.
                let channel = internal_channel(self.peer(*index), ServiceKind::Consensus);
                let mut client = consensus::peers_client::PeersClient::new(channel);
                let reply = client.status(consensus::StatusCall {}).await.ok()?.into_inner();
                if reply.role() == consensus::status_reply::Role::Leader {
                    leaders.push(*index);
                }
            }
            if progress(leaders.len()) == 1 { leaders.pop() } else { None }
        });
        found.await
    }

    /// The last lines of all log files, for failure messages.
    pub fn logs(&self) -> String {
        let mut text = String::new();
        for (index, peer) in self.cluster.peers.iter().enumerate() {
            for service in peer.services().chain(self.cluster.kubos.get(index)) {
                let log = service.log_file().and_then(|log| std::fs::read_to_string(log).ok()).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                let tail = lines[lines.len().saturating_sub(15)..].join("\n");
                text.push_str(&format!("--- {} {}\n{tail}\n", peer.peer_id, service.name()));
            }
        }
        text
    }

    /// Runs `ctl` against a peer and returns its exit code, standard output and standard error.
    pub async fn run_ctl(&self, at: usize, arguments: &[&str]) -> (i32, String, String) {
        let mut command = tokio::process::Command::new(TestCluster::ctl());
        command.args(["--host", &self.peer(at).api]).args(arguments).stdin(Stdio::null()).kill_on_drop(true);
        command.env("XDG_CACHE_HOME", self.peer(0).folder.with_file_name("cache"));
        let output =
            tokio::time::timeout(TIMEOUT, command.output()).await.expect("ctl ends in time").expect("ctl runs");
        record_reply(format_args!("ctl {}", arguments.join(" ")), &[&output.stdout[..], &output.stderr].concat());
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
        (output.status.code().unwrap_or(-1), text(output.stdout), text(output.stderr))
    }

    /// Runs `ctl` against a peer, asserts that it succeeds, and returns its standard output.
    pub async fn ctl_prints(&self, at: usize, arguments: &[&str]) -> String {
        let (code, out, err) = self.run_ctl(at, arguments).await;
        assert_eq!(code, 0, "ctl {arguments:?}: {out}{err}");
        out
    }

    /// Like `ctl_prints`, but with JSON output.
    pub async fn ctl_json(&self, at: usize, arguments: &[&str]) -> Value {
        let out = self.ctl_prints(at, &[&["--enc", "json"], arguments].concat()).await;
        serde_json::from_str(&out).unwrap_or_else(|error| panic!("ctl {arguments:?}: {error}: {out}"))
    }

    /// The path of the `ctl` program.
    pub fn ctl() -> PathBuf {
        programs().path("ctl").expect("ctl is built")
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
    }
}

/// A connection to the internal API of a service, authenticated with the peer's own certificate.
pub fn internal_channel(peer: &Peer, service: ServiceKind) -> Channel {
    let file = config(peer);
    let identity = Identity::load(&peer.folder).expect("an identity");
    let tls = Tls::new(&file.secret().expect("a secret"), &identity, ServiceKind::Ctl).expect("a certificate");
    let address = file.announce(service).expect("an address");
    Channels::new(tls).to(service, &peer.peer_id, &address)
}

pub fn config(peer: &Peer) -> File {
    let args = Args { folder: Some(peer.folder.clone()), ..Args::default() };
    File::load(&args).expect("the peer's configuration")
}
