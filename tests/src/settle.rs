//! Waits until a whole cluster has caught up with its log.

use std::collections::BTreeMap;
use std::error::Error;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::api::{ListRequest, SearchRequest};
use pinfold_proto::connector::StatusAllCall;
use pinfold_proto::connector::tracker_client::TrackerClient;
use pinfold_proto::consensus::StatusCall;
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::status_reply::Role;
use pinfold_proto::types::TrackerStatus;
use pinfold_test_support::wait::eventually;
use tonic::Request;

use crate::cluster::{TestCluster, internal_channel};

/// Says which service is behind, and how far.
type Behind = Box<dyn Error + Send + Sync>;
/// The statuses of the copies on one peer, by CID.
type Statuses = BTreeMap<Vec<u8>, TrackerStatus>;

const UNFINISHED: [TrackerStatus; 4] =
    [TrackerStatus::PinQueued, TrackerStatus::Pinning, TrackerStatus::UnpinQueued, TrackerStatus::Unpinning];
const WITHOUT_COPY: [TrackerStatus; 2] = [TrackerStatus::Remote, TrackerStatus::Unpinned];

impl TestCluster {
    /// Waits until every state has applied the leader's log, every tracker has finished or failed its operations, and
    /// every search index shows the result. Leaves out peers with a service that has been stopped or killed.
    pub async fn settle(&self) {
        Barrier { cluster: self, credentials: None }.wait().await;
    }

    /// Like [`TestCluster::settle`], for a cluster with users. `credentials` are an administrator's, as `name:password`.
    pub async fn settle_as(&self, credentials: &str) {
        Barrier { cluster: self, credentials: Some(credentials) }.wait().await;
    }
}

struct Barrier<'a> {
    cluster: &'a TestCluster,
    credentials: Option<&'a str>,
}

impl Barrier<'_> {
    async fn wait(&self) {
        eventually("all states, trackers and indexes have caught up", || self.check()).await;
    }

    async fn check(&self) -> Result<(), Behind> {
        let is_running = |peer: &usize| self.cluster.peer(*peer).services().all(|service| service.pid().is_some());
        let peers: Vec<usize> = (0..self.cluster.len()).filter(is_running).collect();
        let log_index = self.check_states(&peers).await?;
        let mut trackers = BTreeMap::new();
        for &peer in &peers {
            trackers.insert(self.cluster.peer(peer).peer_id.to_bytes(), self.check_tracker(peer, log_index).await?);
        }
        for &peer in &peers {
            self.check_index(peer, &trackers).await?;
        }
        Ok(())
    }

    /// Returns the last index of the leader's log.
    async fn check_states(&self, peers: &[usize]) -> Result<u64, Behind> {
        let mut states = Vec::new();
        for &peer in peers {
            let mut client = PeersClient::new(internal_channel(self.cluster.peer(peer), ServiceKind::Consensus));
            states.push(client.status(StatusCall {}).await?.into_inner());
        }
        let leader = states.iter().filter(|state| state.role() == Role::Leader).max_by_key(|state| state.term);
        let log_index = leader.ok_or("there is no leader")?.last_log_index;
        let applied: Vec<u64> = states.iter().map(|state| state.applied_index).collect();
        if applied.iter().any(|index| *index < log_index) {
            return Err(format!("the states have applied {applied:?} of {log_index} entries").into());
        }
        Ok(log_index)
    }

    async fn check_tracker(&self, peer: usize, log_index: u64) -> Result<Statuses, Behind> {
        let channel = internal_channel(self.cluster.peer(peer), ServiceKind::Connector);
        let mut client = TrackerClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let call = StatusAllCall { min_index: log_index, ..StatusAllCall::default() };
        let mut replies = client.status_all(call).await?.into_inner();
        let mut infos = Vec::new();
        while let Some(reply) = replies.message().await? {
            infos.extend(reply.infos);
        }
        let unfinished = infos.iter().filter(|info| UNFINISHED.contains(&info.status())).count();
        if unfinished > 0 {
            let blocks: u64 = infos.iter().map(|info| info.blocks).sum();
            return Err(format!("peer {peer} has {unfinished} operations left, and has fetched {blocks} blocks").into());
        }
        let copies = infos.iter().filter(|info| !WITHOUT_COPY.contains(&info.status()));
        Ok(copies.map(|info| (info.cid.clone(), info.status())).collect())
    }

    /// Compares the index with the pinset, and with the statuses of the `trackers`, which are listed by peer ID.
    async fn check_index(&self, peer: usize, trackers: &BTreeMap<Vec<u8>, Statuses>) -> Result<(), Behind> {
        let mut client = self.cluster.pins(peer);
        let mut revisions = BTreeMap::new();
        let mut replies = client.list(self.request(ListRequest::default())).await?.into_inner();
        while let Some(reply) = replies.message().await? {
            revisions.extend(reply.pins.into_iter().map(|pin| (pin.cid, pin.revision)));
        }

        let mut outdated = 0;
        let mut search = SearchRequest { limit: 1000, ..SearchRequest::default() };
        loop {
            let reply = client.search(self.request(search.clone())).await?.into_inner();
            outdated += usize::from(reply.stale);
            for found in reply.pins {
                let pin = found.pin.unwrap_or_default();
                let has_revision = revisions.remove(&pin.cid) == (!found.unpinned).then_some(pin.revision);
                let has_statuses = trackers.iter().all(|(holder, statuses)| {
                    let indexed = found.peers.iter().find(|copy| copy.peer == *holder);
                    indexed.map(|copy| copy.status()) == statuses.get(&pin.cid).copied()
                });
                outdated += usize::from(!has_revision || !has_statuses);
            }
            if reply.next.is_empty() {
                break;
            }
            search.after = reply.next;
        }
        let missing = revisions.len();
        if missing + outdated > 0 {
            return Err(
                format!("the index of peer {peer} lacks {missing} pins, and has {outdated} outdated results").into()
            );
        }
        Ok(())
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(credentials) = self.credentials {
            let header = format!("Basic {}", BASE64_STANDARD.encode(credentials));
            request.metadata_mut().insert("authorization", header.parse().expect("a valid header"));
        }
        request
    }
}
