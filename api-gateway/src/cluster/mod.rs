//! gRPC clients for this peer's services and for the ipfs-connectors of all peers. Keeps only small caches: the log
//! index for consistent reads, the names and IPFS nodes of the peers, the peers that did not answer, and the pins
//! without enough copies.

mod changed_pins;
pub mod fanout;
mod last_allocation;
mod names;
mod pin_stream;
mod privacy_used;
pub mod private_cids;
mod streams;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_common::model::peerset::{PeerInfo, PeersHandle, View};
use pinfold_common::model::pin::PinRequest;
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES, call, traced};
use pinfold_common::security::secret::Secrets;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::finite;
use pinfold_common::{Error, PeerId, Result};
use pinfold_proto::connector::blocks_client::BlocksClient;
use pinfold_proto::connector::challenges_client::ChallengesClient;
use pinfold_proto::connector::disks_client::DisksClient;
use pinfold_proto::connector::node_client::NodeClient;
use pinfold_proto::connector::own_disks_client::OwnDisksClient;
use pinfold_proto::connector::tracker_client::TrackerClient;
use pinfold_proto::consensus::accounts_client::AccountsClient;
use pinfold_proto::consensus::logs_client::LogsClient;
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::pin_objects_client::PinObjectsClient;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::protection_client::ProtectionClient;
use pinfold_proto::consensus::repin_client::RepinClient;
use pinfold_proto::consensus::secret_client::SecretClient;
use pinfold_proto::consensus::space_client::SpaceClient;
use pinfold_proto::consensus::state_client::StateClient;
use pinfold_proto::monitor::monitor_client::MonitorClient;
use pinfold_proto::monitor::troubles_client::TroublesClient;
use pinfold_proto::process::process_client::ProcessClient;
use pinfold_proto::{consensus, monitor, types};
use pinfold_transfer::{Arrivals, Transfers};
use prost::Message as _;
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::config::{Config, ServiceAddresses};
pub use changed_pins::ChangedPins;
use fanout::{HungPeers, SilentPeers};
use pin_stream::PinStream;
use streams::Streams;

/// Timeout for writes. A write that times out may or may not have taken effect.
pub const WRITE_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout for reads from this peer's services.
pub const READ_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout for adding and removing peers. Both need several log entries, and a new member must first catch up with the
/// log.
pub const MEMBERSHIP_DEADLINE: Duration = Duration::from_secs(60);
/// Timeout per peer in requests to several peers, and per message in streams.
pub const PEER_DEADLINE: Duration = Duration::from_secs(15);
/// Timeout for resolving an IPFS path, which may need the network.
pub const RESOLVE_DEADLINE: Duration = Duration::from_secs(60);
/// Timeout for refreshing the names and IPFS nodes of the peers. It is short, because responses are useful without
/// current names.
const DIRECTORY_DEADLINE: Duration = Duration::from_millis(500);
/// Maximum age of the cached directory.
const DIRECTORY_TTL: Duration = Duration::from_secs(1);

pub struct Cluster {
    pub own: PeerId,
    pub peername: String,
    /// The tag that holds the zones of the peers.
    pub zone_tag: String,
    /// Where consensus-svc listens, if the address that it announces is a guess.
    pub guessed: Option<std::net::SocketAddr>,
    pub peers: PeersHandle,
    channels: Channels,
    /// The connections for [`Streams`].
    stream_channels: Channels,
    /// The connections for uploads, which can fill their windows in the other direction.
    upload_channels: Channels,
    transfers: Transfers,
    pub arrivals: Arrivals,
    services: ServiceAddresses,
    own_consensus: Channel,
    pins: PinsClient<Channel>,
    pin_stream: PinStream,
    objects: PinObjectsClient<Channel>,
    peerset: PeersClient<Channel>,
    accounts: AccountsClient<Channel>,
    repin: RepinClient<Channel>,
    secret: SecretClient<Channel>,
    state: StateClient<Channel>,
    monitor: MonitorClient<Channel>,
    troubles: TroublesClient<Channel>,
    node: NodeClient<Channel>,
    pub(crate) last_allocation: last_allocation::LastAllocation,
    last_index: Mutex<LastIndex>,
    /// The cached directory and the time of its last refresh. A refresh holds the lock, so only one runs at a time.
    directory: tokio::sync::Mutex<(Option<Instant>, Arc<Directory>)>,
    silent_peers: SilentPeers,
    hung_peers: HungPeers,
}

/// The highest log index that this gateway has returned to a client. Later reads wait until this index is applied, so
/// that clients read their own writes. An import or a restore begins a new lineage, whose indexes cannot be compared
/// with earlier ones.
#[derive(Clone, Copy, Debug, Default)]
struct LastIndex {
    lineage: u64,
    index: u64,
}

/// The cached description of a peer.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PeerDescription {
    pub name: String,
    pub ipfs: types::IpfsId,
}

pub type Directory = HashMap<PeerId, PeerDescription>;

impl Cluster {
    pub fn new(config: &Config, channels: Channels, shutdown: Shutdown) -> Cluster {
        let own = config.tls.own();
        let file = config.folder.join("peerset.pb");
        let peers =
            PeersHandle::follow(channels.clone(), own, config.services.consensus.clone(), file, shutdown.clone());
        let mut cluster = Cluster::with_peers(config.peername.clone(), &config.services, channels, peers);
        cluster.zone_tag.clone_from(&config.zone_tag);
        cluster.guessed = config.file.guessed(ServiceKind::Consensus).ok().flatten();
        let streaming = cluster.pin_stream.clone().keep_open(cluster.own_consensus.clone(), shutdown.clone());
        tokio::spawn(finite("stream for pins", streaming, shutdown));
        cluster
    }

    /// Creates the clients with a given peerset.
    pub fn with_peers(
        peername: String,
        services: &ServiceAddresses,
        channels: Channels,
        peers: PeersHandle,
    ) -> Cluster {
        let own = channels.own();
        let to_consensus = channels.to(ServiceKind::Consensus, &own, &services.consensus);
        let to_connector = channels.to(ServiceKind::Connector, &own, &services.connector);
        let to_monitor = channels.to(ServiceKind::Monitor, &own, &services.monitor);
        Cluster {
            own,
            peername,
            zone_tag: pinfold_common::model::zone::DEFAULT_TAG.to_owned(),
            guessed: None,
            last_allocation: last_allocation::LastAllocation::default(),
            arrivals: Arrivals::new(
                channels.clone(),
                peers.clone(),
                services.consensus.clone(),
                services.connector.clone(),
            ),
            transfers: Transfers::new(channels.clone(), peers.clone(), Some(services.connector.clone())),
            peers,
            services: services.clone(),
            own_consensus: to_consensus.clone(),
            pins: PinsClient::new(to_consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES),
            pin_stream: PinStream::default(),
            objects: PinObjectsClient::new(to_consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES),
            repin: RepinClient::new(to_consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES),
            secret: SecretClient::new(to_consensus.clone()),
            state: StateClient::new(to_consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES),
            accounts: AccountsClient::new(to_consensus.clone()),
            peerset: PeersClient::new(to_consensus).max_decoding_message_size(MAX_MESSAGE_BYTES),
            troubles: TroublesClient::new(to_monitor.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES),
            monitor: MonitorClient::new(to_monitor).max_decoding_message_size(MAX_MESSAGE_BYTES),
            node: NodeClient::new(to_connector).max_decoding_message_size(MAX_MESSAGE_BYTES),
            stream_channels: channels.separate(),
            upload_channels: channels.separate(),
            channels,
            last_index: Mutex::default(),
            directory: tokio::sync::Mutex::new((None, Arc::default())),
            silent_peers: SilentPeers::default(),
            hung_peers: HungPeers::default(),
        }
    }

    pub fn pins(&self) -> PinsClient<Channel> {
        self.pins.clone()
    }

    pub fn objects(&self) -> PinObjectsClient<Channel> {
        self.objects.clone()
    }

    pub fn peerset(&self) -> PeersClient<Channel> {
        self.peerset.clone()
    }

    pub fn accounts(&self) -> AccountsClient<Channel> {
        self.accounts.clone()
    }

    pub fn repin(&self) -> RepinClient<Channel> {
        self.repin.clone()
    }

    pub fn space(&self) -> SpaceClient<Channel> {
        SpaceClient::new(self.own_consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn protection(&self) -> ProtectionClient<Channel> {
        ProtectionClient::new(self.own_consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn secret(&self) -> SecretClient<Channel> {
        self.secret.clone()
    }

    pub fn state(&self) -> StateClient<Channel> {
        self.state.clone()
    }

    pub fn troubles(&self) -> TroublesClient<Channel> {
        self.troubles.clone()
    }

    pub fn to_monitor(&self) -> Channel {
        self.channels.to(ServiceKind::Monitor, &self.own, &self.services.monitor)
    }

    pub fn monitor(&self) -> MonitorClient<Channel> {
        self.monitor.clone()
    }

    pub fn node(&self) -> NodeClient<Channel> {
        self.node.clone()
    }

    pub fn tracker(&self, peer: &PeerInfo) -> TrackerClient<Channel> {
        TrackerClient::new(self.connector(&self.channels, peer)).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn disks(&self, peer: &PeerInfo) -> DisksClient<Channel> {
        DisksClient::new(self.connector(&self.channels, peer))
    }

    /// Also works while this peer is no member.
    pub fn local_disks(&self) -> DisksClient<Channel> {
        DisksClient::new(self.own_connector(&self.channels))
    }

    pub fn own_disks(&self) -> OwnDisksClient<Channel> {
        OwnDisksClient::new(self.own_connector(&self.channels))
    }

    pub fn own_tracker(&self) -> TrackerClient<Channel> {
        TrackerClient::new(self.own_connector(&self.channels)).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn blocks(&self, peer: &PeerInfo) -> BlocksClient<Channel> {
        BlocksClient::new(self.connector(&self.channels, peer)).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn challenges(&self, peer: &PeerInfo) -> ChallengesClient<Channel> {
        ChallengesClient::new(self.connector(&self.channels, peer))
    }

    pub fn blocks_for_upload(&self, peer: &PeerInfo) -> BlocksClient<Channel> {
        BlocksClient::new(self.connector(&self.upload_channels, peer))
    }

    /// gRPC clients for streams that are passed on to clients of the public APIs.
    pub fn streams(&self) -> Streams<'_> {
        Streams(self)
    }

    pub fn logs(&self, peer: &PeerInfo) -> LogsClient<Channel> {
        LogsClient::new(self.consensus(peer))
    }

    /// The processes of a peer that have workers: consensus-svc and ipfs-connector.
    pub fn processes(&self, peer: &PeerInfo) -> [ProcessClient<Channel>; 2] {
        [self.consensus(peer), self.connector(&self.channels, peer)].map(ProcessClient::new)
    }

    fn consensus(&self, peer: &PeerInfo) -> Channel {
        if peer.peer_id == self.own {
            return self.own_consensus.clone();
        }
        self.channels.to(ServiceKind::Consensus, &peer.peer_id, &peer.addresses.consensus)
    }

    /// Connects to a peer's ipfs-connector. The address comes from the peerset or, for this peer's own connector, from
    /// the configuration.
    fn connector(&self, channels: &Channels, peer: &PeerInfo) -> Channel {
        if peer.peer_id == self.own {
            return self.own_connector(channels);
        }
        channels.to(ServiceKind::Connector, &peer.peer_id, &peer.addresses.connector)
    }

    fn own_connector(&self, channels: &Channels) -> Channel {
        channels.to(ServiceKind::Connector, &self.own, &self.services.connector)
    }

    pub fn member(&self, peer: &PeerId) -> Result<PeerInfo> {
        let member = self.view().peerset.get(peer).cloned();
        member.ok_or_else(|| Error::unavailable(format!("{peer} is not in the peerset")))
    }

    /// The cluster secrets that apply now.
    pub fn secrets(&self) -> Secrets {
        self.channels.secrets()
    }

    pub fn view(&self) -> Arc<View> {
        self.peers.current()
    }

    /// Returns the log index that a read must wait for. The read then includes all writes made through this gateway.
    pub fn min_index(&self) -> u64 {
        let lineage = self.view().peerset.lineage;
        let last = *self.last_index.lock();
        if last.lineage == lineage { last.index } else { 0 }
    }

    /// Records the log index of a write.
    pub fn note_index(&self, index: u64) {
        let lineage = self.view().peerset.lineage;
        let mut last = self.last_index.lock();
        if last.lineage == lineage {
            last.index = last.index.max(index);
        } else {
            *last = LastIndex { lineage, index };
        }
    }

    pub async fn pin(&self, request: consensus::PinCall) -> Result<consensus::PinReply> {
        let ordinary_call = |request| async { call("pin", WRITE_DEADLINE, self.pins().pin(traced(request))).await };
        let reply = self.pin_stream.pin(request, WRITE_DEADLINE, ordinary_call).await?;
        self.note_index(reply.index);
        Ok(reply)
    }

    pub async fn pin_many(&self, request: consensus::PinManyCall) -> Result<consensus::PinManyReply> {
        let reply = call("pin", WRITE_DEADLINE, self.pins().pin_many(traced(request))).await?;
        self.note_index(reply.index);
        Ok(reply)
    }

    /// Fails with the first request that fails.
    pub async fn pin_all(&self, requests: Vec<PinRequest>) -> Result<()> {
        let requests = requests.into_iter().map(Into::into).collect();
        let reply = self.pin_many(consensus::PinManyCall { requests, request_key: Vec::new() }).await?;
        for outcome in reply.results {
            if let Some(consensus::pin_result::Result::Failure(failure)) = outcome.result {
                return Err(failure.into());
            }
        }
        Ok(())
    }

    pub async fn unpin(&self, request: consensus::UnpinCall) -> Result<consensus::PinReply> {
        let reply = call("unpin", WRITE_DEADLINE, self.pins().unpin(traced(request))).await?;
        self.note_index(reply.index);
        Ok(reply)
    }

    /// Reads one pin. Includes all writes made through this gateway.
    pub async fn get(&self, cid: Vec<u8>, consistency: consensus::Consistency) -> Result<consensus::GetReply> {
        let request = consensus::GetCall { cid, consistency: consistency as i32, min_index: self.min_index() };
        call("read the pinset", READ_DEADLINE, self.pins().get(traced(request))).await
    }

    /// The names and IPFS nodes of all members, from the cache if it is recent enough. If monitor-svc does not answer,
    /// the IPFS nodes may be outdated.
    pub async fn directory(&self) -> Arc<Directory> {
        let mut cached = self.directory.lock().await;
        if cached.0.is_some_and(|when| when.elapsed() < DIRECTORY_TTL) {
            return cached.1.clone();
        }
        let mut monitor = self.monitor();
        let request = monitor.verdicts(monitor::VerdictsCall {});
        let verdicts = match call("read the IPFS nodes of the members", DIRECTORY_DEADLINE, request).await {
            Ok(reply) => reply.verdicts,
            Err(error) => {
                tracing::debug!(%error, "using outdated information about the IPFS nodes of the members");
                Vec::new()
            }
        };
        let directory = merge_directory(&self.view(), verdicts, &cached.1);
        *cached = (Some(Instant::now()), Arc::new(directory));
        cached.1.clone()
    }
}

/// Builds a directory. The peerset contains the members and their names, and the monitor's verdicts contain their IPFS
/// nodes. Without a verdict, a member keeps the IPFS node that it had in the previous directory.
fn merge_directory(view: &View, verdicts: Vec<monitor::Verdict>, previous: &Directory) -> Directory {
    let mut verdicts: HashMap<Vec<u8>, monitor::Verdict> =
        verdicts.into_iter().map(|verdict| (verdict.peer_id.clone(), verdict)).collect();
    let peers = view.peerset.peers.iter().map(|peer| {
        let verdict = verdicts.remove(&peer.peer_id.to_bytes());
        let ipfs = verdict.and_then(|verdict| verdict.ipfs).filter(|ipfs| !ipfs.id.is_empty());
        let ipfs = ipfs.or_else(|| previous.get(&peer.peer_id).map(|peer| peer.ipfs.clone())).unwrap_or_default();
        (peer.peer_id, PeerDescription { name: peer.name.clone(), ipfs })
    });
    peers.collect()
}

/// Returns the pin of a reply. If there is no pin, the error also says whether the reply may be outdated.
pub fn found(reply: consensus::GetReply) -> Result<types::Pin> {
    let missing = || match reply.stale {
        false => Error::not_in_pinset(),
        true => {
            Error::not_in_pinset().context("this answer may be outdated, because the peer has no leader or lags behind")
        }
    };
    reply.pin.ok_or_else(missing)
}

/// Decodes the pins of a chunk. consensus-svc sends them in the encoding of its database.
pub fn pins_of(reply: consensus::ListReply) -> Result<Vec<types::Pin>> {
    let pins = reply.pins.into_iter().map(types::Pin::decode);
    pins.collect::<std::result::Result<_, _>>().map_err(|error| Error::internal(format!("list the pinset: {error}")))
}

/// Converts a part of an export from consensus-svc to the form of the public API.
pub fn public_export(reply: consensus::ExportReply, cluster_id: &[u8]) -> pinfold_proto::api::ExportReply {
    let consensus::ExportReply { pins, index, total, objects, total_objects, accounts, names } = reply;
    pinfold_proto::api::ExportReply {
        pins,
        index,
        total,
        objects,
        total_objects,
        accounts,
        names,
        cluster_id: cluster_id.to_vec(),
    }
}
