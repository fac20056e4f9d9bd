//! Fake services for tests of the gateway: a consensus-svc with a pinset in memory, a monitor-svc, and an
//! ipfs-connector per peer. They use real TLS and permission checks.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt as _};
use ipfs_unixfs::{Attributes, CidFormat, FileBuilder, Layout};
use parking_lot::Mutex;
use pinfold_common::model::peerset::{PeerInfo, PeerSet, PeerState, PeersHandle, View};
use pinfold_common::model::pin::{Pin, PinRequest};
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::program::server;
use pinfold_common::rpc::channel::Channels;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind, Tls};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code, Error};
use pinfold_proto::connector::blocks_server::{Blocks, BlocksServer};
use pinfold_proto::connector::node_server::{Node, NodeServer};
use pinfold_proto::connector::tracker_server::{Tracker, TrackerServer};
use pinfold_proto::consensus::accounts_server::{Accounts, AccountsServer};
use pinfold_proto::consensus::change_accounts_call::Change;
use pinfold_proto::consensus::peers_server::{Peers, PeersServer};
use pinfold_proto::consensus::pin_objects_server::{PinObjects, PinObjectsServer};
use pinfold_proto::consensus::pins_server::{Pins, PinsServer};
use pinfold_proto::monitor::monitor_server::{Monitor, MonitorServer};
use pinfold_proto::{connector, consensus, monitor, types};
use prost::Message as _;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

type Answer<T> = Result<Response<T>, Status>;
type Stream<T> = BoxStream<'static, Result<T, Status>>;

/// The pinset, shared by all fake services of a test.
#[derive(Clone, Default)]
pub struct Pinset(Arc<Mutex<Contents>>);

#[derive(Default)]
struct Contents {
    pins: BTreeMap<Vec<u8>, Pin>,
    index: u64,
}

impl Pinset {
    fn pin(&self, request: PinRequest) -> (Pin, u64) {
        let mut contents = self.0.lock();
        contents.index += 1;
        let pin = Pin {
            cid: request.cid,
            kind: request.kind,
            max_depth: request.max_depth,
            options: request.options,
            allocations: request.user_allocations,
            leaving: Vec::new(),
            reference: None,
            timestamp: Timestamp::now(),
            revision: contents.index,
            owners: request.requester.into_iter().map(|requester| requester.user).collect(),
            owner_options: Vec::new(),
            stored: false,
            file_name: String::new(),
            measured: false,
            size_bytes: 0,
            asks_network: false,
        };
        contents.pins.insert(pin.cid.to_bytes(), pin.clone());
        (pin, contents.index)
    }

    fn get(&self, cid: &[u8]) -> (Option<Pin>, u64) {
        let contents = self.0.lock();
        let stored = contents.pins.get(cid).cloned();
        (stored.map(|pin| Pin { timestamp: pin.timestamp.truncated(), ..pin }), contents.index)
    }

    fn remove(&self, cid: &[u8]) -> Option<Pin> {
        let mut contents = self.0.lock();
        contents.index += 1;
        contents.pins.remove(cid)
    }

    fn all(&self) -> Vec<Pin> {
        self.0.lock().pins.values().cloned().collect()
    }
}

pub struct Consensus(pub Pinset);

#[tonic::async_trait]
impl Pins for Consensus {
    type ListStream = Stream<consensus::ListReply>;
    type FollowStream = Stream<consensus::FollowReply>;

    async fn pin(&self, request: Request<consensus::PinCall>) -> Answer<consensus::PinReply> {
        let request = PinRequest::try_from(request.into_inner().request.unwrap_or_default())?;
        if request.options.replication_factor_min > request.options.replication_factor_max {
            return Err(Error::rejected("cluster.replication_factor_min is larger than max").into());
        }
        let user_allocations = types::PinRequest::from(request.clone()).user_allocations;
        let (pin, index) = self.0.pin(request);
        Ok(Response::new(consensus::PinReply {
            departing: Vec::new(),
            pin: Some(pin.into()),
            index,
            user_allocations,
            object: None,
        }))
    }

    async fn pin_many(&self, _: Request<consensus::PinManyCall>) -> Answer<consensus::PinManyReply> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn unpin(&self, request: Request<consensus::UnpinCall>) -> Answer<consensus::PinReply> {
        let pin = self.0.remove(&request.into_inner().cid).ok_or_else(Error::not_in_pinset)?;
        let pin = Pin { timestamp: pin.timestamp.truncated(), ..pin };
        Ok(Response::new(consensus::PinReply { pin: Some(pin.into()), ..Default::default() }))
    }

    async fn get(&self, request: Request<consensus::GetCall>) -> Answer<consensus::GetReply> {
        let call = request.into_inner();
        let (pin, index) = self.0.get(&call.cid);
        if call.min_index > index {
            return Err(Status::internal("min_index was never returned to a client"));
        }
        Ok(Response::new(consensus::GetReply { pin: pin.map(Into::into), index, stale: false }))
    }

    async fn list(&self, _: Request<consensus::ListCall>) -> Answer<Self::ListStream> {
        let pins = self.0.all().into_iter().map(|pin| Pin { timestamp: pin.timestamp.truncated(), ..pin });
        let replies: Vec<_> = pins
            .map(|pin| {
                let pin = pinfold_proto::types::Pin::from(pin).encode_to_vec();
                Ok(consensus::ListReply { pins: vec![pin.into()], ..Default::default() })
            })
            .collect();
        Ok(Response::new(stream::iter(replies).boxed()))
    }

    async fn follow(&self, _: Request<consensus::FollowCall>) -> Answer<Self::FollowStream> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn allocate_for_add(&self, _: Request<consensus::AllocateCall>) -> Answer<consensus::AllocateReply> {
        Err(Error::unavailable("no peers to allocate").into())
    }

    async fn removals(
        &self,
        _: Request<pinfold_proto::consensus::RemovalsCall>,
    ) -> Result<Response<pinfold_proto::consensus::RemovalsReply>, tonic::Status> {
        Ok(Response::new(Default::default()))
    }

    async fn position(&self, _: Request<consensus::PositionCall>) -> Answer<consensus::Cursor> {
        Err(Error::unavailable("not in these tests").into())
    }

    async fn replication(&self, _: Request<consensus::ReplicationCall>) -> Answer<consensus::ReplicationReply> {
        Err(Error::unavailable("not in these tests").into())
    }
}

/// Always returns empty replies.
#[tonic::async_trait]
impl PinObjects for Consensus {
    async fn find(&self, _: Request<consensus::FindObjectsCall>) -> Answer<consensus::FindObjectsReply> {
        Ok(Response::new(consensus::FindObjectsReply::default()))
    }

    async fn unfinished(&self, _: Request<consensus::UnfinishedPinsCall>) -> Answer<consensus::UnfinishedPinsReply> {
        Ok(Response::new(consensus::UnfinishedPinsReply::default()))
    }
}

#[tonic::async_trait]
impl Peers for Consensus {
    type WatchStream = Stream<consensus::WatchReply>;

    async fn status(&self, _: Request<consensus::StatusCall>) -> Answer<consensus::StatusReply> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn watch(&self, _: Request<consensus::WatchCall>) -> Answer<Self::WatchStream> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn add(&self, _: Request<consensus::AddPeerCall>) -> Answer<consensus::AddPeerReply> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn remove(&self, _: Request<consensus::RemovePeerCall>) -> Answer<consensus::RemovePeerReply> {
        Err(Error::not_found("no such peer").into())
    }

    async fn invitations(&self, _: Request<types::InvitationsCall>) -> Answer<types::InvitationsReply> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn drain(&self, _: Request<consensus::DrainPeerCall>) -> Answer<consensus::DrainPeerReply> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn digest(&self, _: Request<consensus::DigestCall>) -> Answer<consensus::DigestReply> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn departures(&self, _: Request<consensus::DeparturesCall>) -> Answer<consensus::DeparturesReply> {
        Ok(Response::new(consensus::DeparturesReply::default()))
    }
}

/// Interval between heartbeats while the accounts do not change. Without heartbeats, the gateway assumes that it has
/// lost contact with the cluster, and refuses changes.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The users and tokens of the cluster. Tests change them directly.
#[derive(Clone, Default)]
pub struct FakeAccounts(pub Arc<watch::Sender<types::Accounts>>);

#[tonic::async_trait]
impl Accounts for FakeAccounts {
    type WatchStream = Stream<consensus::WatchAccountsReply>;

    async fn watch(&self, _: Request<consensus::WatchAccountsCall>) -> Answer<Self::WatchStream> {
        let mut accounts = self.0.subscribe();
        accounts.mark_changed();
        let replies = stream::unfold(accounts, |mut accounts| async move {
            let news = match timeout(HEARTBEAT_INTERVAL, accounts.changed()).await {
                Ok(Ok(())) => Some(accounts.borrow_and_update().clone()),
                Ok(Err(_)) => return None,
                Err(_) => None,
            };
            Some((Ok(consensus::WatchAccountsReply { accounts: news, current: true }), accounts))
        });
        Ok(Response::new(replies.boxed()))
    }

    async fn change(&self, request: Request<consensus::ChangeAccountsCall>) -> Answer<consensus::ChangeAccountsReply> {
        let Some(Change::CreateSessionKey(_)) = request.into_inner().change else {
            return Err(Status::unimplemented("not in these tests"));
        };
        self.0.send_modify(|accounts| {
            accounts.revision += 1;
            accounts.session_key = vec![1; 32];
        });
        Ok(Response::new(consensus::ChangeAccountsReply { revision: self.0.borrow().revision }))
    }
}

pub struct FakeMonitor(pub Vec<monitor::Verdict>);

#[tonic::async_trait]
impl Monitor for FakeMonitor {
    async fn publish(&self, _: Request<monitor::PublishCall>) -> Answer<monitor::PublishReply> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn contacts(&self, _: Request<Streaming<monitor::ContactReport>>) -> Answer<monitor::ContactsReply> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn allocate(&self, _: Request<monitor::AllocateRequest>) -> Answer<monitor::AllocateReply> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn latest_metrics(&self, _: Request<monitor::LatestMetricsCall>) -> Answer<monitor::LatestMetricsReply> {
        Ok(Response::new(monitor::LatestMetricsReply::default()))
    }

    async fn metric_names(&self, _: Request<monitor::MetricNamesCall>) -> Answer<monitor::MetricNamesReply> {
        Ok(Response::new(monitor::MetricNamesReply { names: vec!["ping".to_owned(), "freespace".to_owned()] }))
    }

    async fn verdicts(&self, _: Request<monitor::VerdictsCall>) -> Answer<monitor::VerdictsReply> {
        Ok(Response::new(monitor::VerdictsReply { verdicts: self.0.clone(), ..monitor::VerdictsReply::default() }))
    }

    async fn alerts(&self, _: Request<monitor::AlertsCall>) -> Answer<monitor::AlertsReply> {
        Ok(Response::new(monitor::AlertsReply::default()))
    }
}

/// The paths that the fake IPFS node can resolve, with their CIDs.
pub const PATHS: [(&str, &str); 3] = [
    ("/ipns/docs.example", "bafkqaaa"),
    ("/ipns/docs.example/a guide/\u{e9}", "bafkqabiaaebagba"),
    ("/ipfs/bafkqaaa/inner", "bafkqabyaaebagbafa4"),
];

/// Path of a large file on the fake Kubo node: [`LARGE_BYTES`] zeros.
pub const LARGE: &str = "large";
pub const LARGE_BYTES: usize = 32 * PIECE.len();
const PIECE: &[u8] = &[0; 64 * 1024];

/// Reports all pins of its peer as `pinned`.
#[derive(Clone)]
pub struct Connector {
    pub pinset: Pinset,
    pub peer: Vec<u8>,
    pub name: String,
    pub ipfs: types::IpfsId,
}

impl Connector {
    fn info(&self, cid: &[u8]) -> types::PinInfo {
        let (pin, _) = self.pinset.get(cid);
        let status = if pin.is_some() { TrackerStatus::Pinned } else { TrackerStatus::Unpinned };
        types::PinInfo {
            cid: cid.to_vec(),
            status: status.to_proto() as i32,
            timestamp: pin.map(|pin| pin.timestamp.into()),
            ..types::PinInfo::default()
        }
    }
}

#[tonic::async_trait]
impl Tracker for Connector {
    type StatusAllStream = Stream<connector::StatusAllReply>;
    type FollowStream = Stream<connector::FollowStatusReply>;
    type RecoverAllStream = Stream<connector::StatusAllReply>;
    type GcStream = Stream<connector::GcReply>;
    type HeldStream = Stream<connector::HeldReply>;

    async fn status(&self, request: Request<connector::TrackerStatusCall>) -> Answer<connector::TrackerStatusReply> {
        let infos = request.into_inner().cids.iter().map(|cid| self.info(cid)).collect();
        Ok(Response::new(connector::TrackerStatusReply { infos }))
    }

    async fn status_all(&self, request: Request<connector::StatusAllCall>) -> Answer<Self::StatusAllStream> {
        let filter = pinfold_common::model::status::Filter(request.into_inner().filter);
        let infos: Vec<_> = self
            .pinset
            .all()
            .iter()
            .filter(|pin| pin.allocations.is_empty() || pin.allocations.iter().any(|peer| peer.to_bytes() == self.peer))
            .map(|pin| self.info(&pin.cid.to_bytes()))
            .filter(|info| filter.matches(TrackerStatus::from_proto(info.status)))
            .collect();
        Ok(Response::new(stream::iter([Ok(connector::StatusAllReply { infos })]).boxed()))
    }

    async fn unfinished(&self, _: Request<connector::UnfinishedCall>) -> Answer<connector::UnfinishedReply> {
        Ok(Response::new(connector::UnfinishedReply::default()))
    }

    async fn follow(&self, _: Request<connector::FollowStatusCall>) -> Answer<Self::FollowStream> {
        Err(Status::unimplemented("not in these tests"))
    }

    /// Behaves as if unpinning had failed for each CID that is not in the pinset.
    async fn recover(&self, request: Request<connector::RecoverCall>) -> Answer<connector::RecoverReply> {
        let mut info = self.info(&request.into_inner().cid);
        let requeued = info.status() == types::TrackerStatus::Unpinned;
        if requeued {
            info.set_status(types::TrackerStatus::UnpinQueued);
        }
        Ok(Response::new(connector::RecoverReply { info: Some(info), requeued }))
    }

    async fn recover_all(&self, _: Request<connector::RecoverAllCall>) -> Answer<Self::RecoverAllStream> {
        Ok(Response::new(stream::empty().boxed()))
    }

    async fn describe(&self, _: Request<connector::DescribeCall>) -> Answer<connector::DescribeReply> {
        Ok(Response::new(connector::DescribeReply {
            peername: self.name.clone(),
            version: "1.2.3".to_owned(),
            ipfs: Some(self.ipfs.clone()),
            backend: "kubo".to_owned(),
            gateway: "http://127.0.0.1:8080".to_owned(),
        }))
    }

    async fn node_settings(&self, _: Request<connector::NodeSettingsCall>) -> Answer<connector::NodeSettingsReply> {
        Ok(Response::new(connector::NodeSettingsReply::default()))
    }

    async fn gc(&self, _: Request<connector::GcCall>) -> Answer<Self::GcStream> {
        let cid = Cid::try_from("bafkqaaa").unwrap().to_bytes();
        let keys = vec![connector::GcKey { cid, error: String::new() }];
        Ok(Response::new(stream::iter([Ok(connector::GcReply { keys, note: String::new() })]).boxed()))
    }

    async fn swarm_peers(&self, _: Request<connector::SwarmPeersCall>) -> Answer<connector::SwarmPeersReply> {
        Ok(Response::new(connector::SwarmPeersReply::default()))
    }

    async fn held(&self, _: Request<connector::HeldCall>) -> Answer<Self::HeldStream> {
        let item = types::HeldUnpin { cid: vec![1, 0x55, 0, 0], why: "too many".to_owned(), ..Default::default() };
        Ok(Response::new(stream::iter([Ok(connector::HeldReply { items: vec![item], count: 1 })]).boxed()))
    }

    async fn approve(&self, request: Request<connector::ApproveCall>) -> Answer<connector::ApproveReply> {
        let approved = request.into_inner().cids.len().max(1) as u64;
        Ok(Response::new(connector::ApproveReply { approved }))
    }
}

#[tonic::async_trait]
impl Node for Connector {
    type ForwardStream = Stream<connector::ForwardReply>;
    type TryNetworkStream = Stream<types::NetworkStep>;

    async fn try_network(&self, _: Request<types::NetworkTrialCall>) -> Answer<Self::TryNetworkStream> {
        Ok(Response::new(stream::empty().boxed()))
    }

    async fn status(&self, _: Request<connector::NodeStatusCall>) -> Answer<connector::NodeStatusReply> {
        let ready = true;
        Ok(Response::new(connector::NodeStatusReply { ipfs: Some(self.ipfs.clone()), ready, ..Default::default() }))
    }

    async fn resolve(&self, request: Request<connector::ResolveCall>) -> Answer<connector::ResolveReply> {
        let path = request.into_inner().path;
        match PATHS.iter().find(|(known, _)| *known == path) {
            Some((_, target)) => {
                let cid = Cid::try_from(*target).unwrap().to_bytes();
                Ok(Response::new(connector::ResolveReply { cid }))
            }
            None => Err(Error::new(Code::NotFound, format!("resolve {path}: no such name")).into()),
        }
    }

    /// Echoes the forwarded call, including its body, unless the call reads [`LARGE`].
    async fn forward(&self, request: Request<Streaming<connector::ForwardCall>>) -> Answer<Self::ForwardStream> {
        use connector::forward_call::Part as CallPart;
        use connector::forward_reply::Part;

        let mut parts = request.into_inner();
        let mut text = String::new();
        while let Some(call) = parts.message().await? {
            match call.part {
                Some(CallPart::Head(head)) => {
                    text += &format!("{}?{} {} ", head.command, head.query, head.content_type);
                }
                Some(CallPart::Data(data)) => text += &String::from_utf8_lossy(&data),
                Some(CallPart::End(_)) => text += " end",
                None => return Err(Status::invalid_argument("an empty message")),
            }
        }
        let media_type = types::KeyValue { key: "content-type".to_owned(), value: "text/plain".to_owned() };
        let head = connector::ForwardReplyHead { status: 200, headers: vec![media_type] };
        let data = match text.contains(LARGE) {
            true => vec![Bytes::from_static(PIECE); LARGE_BYTES / PIECE.len()],
            false => vec![text.into()],
        };
        let parts = [Part::Head(head)].into_iter().chain(data.into_iter().map(Part::Data));
        let replies = parts.map(|part| Ok(connector::ForwardReply { part: Some(part) }));
        Ok(Response::new(stream::iter(replies).boxed()))
    }

    async fn swarm(&self, _: Request<connector::SwarmCall>) -> Answer<connector::SwarmReply> {
        Ok(Response::new(connector::SwarmReply::default()))
    }

    async fn new_disk(&self, _: Request<connector::NewDiskCall>) -> Answer<connector::NewDiskReply> {
        Ok(Response::new(connector::NewDiskReply::default()))
    }

    async fn dial(&self, _: Request<connector::DialCall>) -> Answer<connector::DialReply> {
        Ok(Response::new(connector::DialReply {}))
    }

    async fn look_up(&self, _: Request<connector::ResolveCall>) -> Result<Response<types::Resolution>, Status> {
        Err(Status::unimplemented("look_up"))
    }

    async fn find_providers(&self, _: Request<connector::FindProvidersCall>) -> Answer<types::Providers> {
        Ok(Response::new(types::Providers::default()))
    }
}

/// A file that all IPFS nodes have.
pub struct StoredFile {
    pub root: Cid,
    pub content: String,
    /// The data of each block by its binary CID.
    blocks: BTreeMap<Vec<u8>, Bytes>,
}

pub static FILE: LazyLock<StoredFile> = LazyLock::new(|| {
    let content: String = (0..40_000).map(|number| format!("{number}\n")).collect();
    let format = CidFormat::V1;
    let mut file = FileBuilder::new(format, Layout::Balanced, Attributes::default());
    let mut blocks = Vec::new();
    for chunk in content.as_bytes().chunks(1000) {
        file.push(Bytes::copy_from_slice(chunk), &mut blocks);
    }
    let root = file.finish(&mut blocks).cid;
    let blocks = blocks.into_iter().map(|block| (block.cid.to_bytes(), block.data)).collect();
    StoredFile { root, content, blocks }
});

#[tonic::async_trait]
impl Blocks for Connector {
    type GetStream = Stream<connector::BlockReply>;

    async fn offer(&self, _: Request<connector::OfferCall>) -> Result<Response<connector::OfferReply>, Status> {
        Err(Status::unimplemented("offers"))
    }

    async fn unfinished(
        &self,
        _: Request<connector::UnfinishedUploadCall>,
    ) -> Result<Response<connector::UnfinishedUploadReply>, Status> {
        Err(Status::unimplemented("unfinished uploads"))
    }

    async fn pinned(&self, _: Request<connector::PinnedCall>) -> Result<Response<connector::PinnedReply>, Status> {
        Ok(Response::new(connector::PinnedReply {}))
    }

    async fn put(&self, _: Request<Streaming<connector::PutBlocks>>) -> Answer<connector::PutBlocksReply> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn get(&self, request: Request<Streaming<connector::GetBlocks>>) -> Answer<Self::GetStream> {
        let reply = |cid: Vec<u8>| {
            let data = FILE.blocks.get(&cid).cloned();
            Ok::<_, Status>(connector::BlockReply { cid, found: data.is_some(), data: data.unwrap_or_default() })
        };
        let replies = request.into_inner().map_ok(move |call| stream::iter(call.cids.into_iter().map(reply)));
        Ok(Response::new(replies.try_flatten().boxed()))
    }
}

/// The services of three peers: the gateway's own peer, another one, and one that does not answer.
pub struct FakeServices {
    pub secret: ClusterSecret,
    pub own: Identity,
    pub peers: PeersHandle,
    pub accounts: FakeAccounts,
    pub consensus: String,
    pub monitor: String,
    pub connector: String,
}

impl FakeServices {
    pub async fn start(shutdown: &Shutdown) -> FakeServices {
        let secret = ClusterSecret::generate();
        let identities = [Identity::generate(), Identity::generate(), Identity::generate()];
        let pinset = Pinset::default();
        let connectors: Vec<Connector> =
            identities.iter().enumerate().map(|(at, identity)| connector(&pinset, identity, at)).collect();
        let mut infos: Vec<PeerInfo> = identities.iter().enumerate().map(|(at, identity)| info(identity, at)).collect();
        let peers = PeersHandle::fixed(View::default());

        for at in [0, 1] {
            let routes = Routes::new(TrackerServer::new(connectors[at].clone()))
                .add_service(NodeServer::new(connectors[at].clone()))
                .add_service(BlocksServer::new(connectors[at].clone()));
            infos[at].addresses.connector =
                serve(&secret, &identities[at], ServiceKind::Connector, routes, &peers, shutdown).await;
        }
        // The listener is dropped at once, so that connections to this address fail.
        infos[2].addresses.connector =
            TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
        let verdict = |connector: &Connector| monitor::Verdict {
            peer_id: connector.peer.clone(),
            peername: connector.name.clone(),
            ipfs: Some(connector.ipfs.clone()),
            ..monitor::Verdict::default()
        };
        let monitor_routes = Routes::new(MonitorServer::new(FakeMonitor(connectors.iter().map(verdict).collect())));
        let accounts = FakeAccounts::default();
        let consensus_routes = Routes::new(PinsServer::new(Consensus(pinset.clone())))
            .add_service(PinObjectsServer::new(Consensus(pinset.clone())))
            .add_service(PeersServer::new(Consensus(pinset.clone())))
            .add_service(AccountsServer::new(accounts.clone()));
        let [own, ..] = identities;
        let consensus = serve(&secret, &own, ServiceKind::Consensus, consensus_routes, &peers, shutdown).await;
        let monitor = serve(&secret, &own, ServiceKind::Monitor, monitor_routes, &peers, shutdown).await;
        let connector = infos[0].addresses.connector.clone();
        infos.sort_by_key(|info| info.peer_id.to_bytes());
        let peerset = PeerSet { peers: infos, ..PeerSet::default() };
        peers.set(View {
            peerset,
            leader: Some(own.peer_id),
            ready: true,
            not_ready_reason: String::new(),
            repair_bytes_per_second: 0,
            has_private: false,
            has_had_private: false,
            with_unlisted_private: Vec::new(),
            is_starting: false,
        });
        FakeServices { secret, own, peers, accounts, consensus, monitor, connector }
    }

    pub fn channels(&self) -> Channels {
        Channels::new(Tls::new(&self.secret, &self.own, ServiceKind::Gateway).unwrap())
    }
}

fn connector(pinset: &Pinset, identity: &Identity, at: usize) -> Connector {
    let ipfs = types::IpfsId { id: Identity::generate().peer_id.to_bytes(), ..types::IpfsId::default() };
    Connector { pinset: pinset.clone(), peer: identity.peer_id.to_bytes(), name: format!("p{at}"), ipfs }
}

fn info(identity: &Identity, at: usize) -> PeerInfo {
    PeerInfo {
        peer_id: identity.peer_id,
        node_id: at as u64 + 1,
        name: format!("p{at}"),
        addresses: types::ServiceAddresses::default(),
        multiaddresses: vec![format!("/ip4/127.0.0.1/tcp/9{at}96/p2p/{}", identity.peer_id)],
        version: "1.2.3".to_owned(),
        wire_version: "1.0".to_owned(),
        state: PeerState::Healthy,
        voter: true,
        joined_index: 1,
        witness: false,
        machine_name: String::new(),
    }
}

async fn serve(
    secret: &ClusterSecret,
    identity: &Identity,
    service: ServiceKind,
    routes: Routes,
    peers: &PeersHandle,
    shutdown: &Shutdown,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let tls = Tls::new(secret, identity, service).unwrap();
    tokio::spawn(server::serve(listener, tls, Arc::new(peers.clone()), routes, shutdown.clone()));
    address
}
