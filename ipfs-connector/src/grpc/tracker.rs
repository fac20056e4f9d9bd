//! The service `Tracker` reports the status of this peer's pins to other peers. Lists are read page by page while the
//! caller receives them, so they need little memory.

use std::sync::Arc;

use futures::StreamExt as _;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::status::Filter;
use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_common::{Error, VERSION};
use pinfold_proto::connector::tracker_server::Tracker;
use pinfold_proto::connector::{
    self, ApproveCall, ApproveReply, DescribeCall, DescribeReply, FollowStatusCall, FollowStatusReply, GcCall, GcKey,
    GcReply, HeldCall, HeldReply, NodeSettingsCall, NodeSettingsReply, RecoverAllCall, RecoverCall, RecoverReply,
    StatusAllCall, StatusAllReply, SwarmPeersCall, SwarmPeersReply, TrackerStatusCall, TrackerStatusReply,
    UnfinishedCall, UnfinishedReply,
};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::held_unpin::Cause;
use pinfold_proto::types::{self, HeldUnpin, PinInfo};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{Shared, followers};
use crate::error::ConnectorError;
use crate::node::{GcEvent, GcMode};
use crate::tracker::plan::item::{HoldReason, Item};

/// Maximum number of CIDs per request.
const MAX_CIDS: usize = 1000;
/// Maximum number of pin statuses per message.
const CHUNK: usize = 256;
/// Maximum total size of the pin statuses in one message of a list. A larger pin status gets a message of its own. The
/// options of one pin can have more than 80 kB.
const CHUNK_BYTES: usize = 1 << 20;
/// Maximum total size of the pin statuses in a reply to `Status`, which is a single message.
const REPLY_BYTES: usize = MAX_MESSAGE_BYTES - 64 * 1024;
/// Maximum number of messages that are buffered for a slow caller.
const REPLIES: usize = 4;

pub(super) struct TrackerService(pub Arc<Shared>);

type Infos = ReceiverStream<Result<StatusAllReply, Status>>;
type Replies = mpsc::Sender<Result<StatusAllReply, Status>>;

/// The caller has disconnected, so the list is not continued.
struct Ended;

#[tonic::async_trait]
impl Tracker for TrackerService {
    async fn status(&self, request: Request<TrackerStatusCall>) -> Result<Response<TrackerStatusReply>, Status> {
        let TrackerStatusCall { cids, min_index, with_verified } = request.into_inner();
        if cids.len() > MAX_CIDS {
            return Err(ConnectorError::Invalid(format!(
                "status: {} CIDs given, at most {MAX_CIDS} allowed",
                cids.len()
            ))
            .into());
        }
        for cid in &cids {
            cid_from_bytes(cid)?;
        }
        self.0.tracker.wait_for_index(min_index).await;
        let mut infos = self.0.tracker.status(CidBytes::of_list(&cids)).await?;
        if with_verified
            && let Some(node) = self.0.node.embedded()
            && let Some(info) = infos.first_mut()
        {
            // The status is useful without this.
            let time = node.verified_at(&cid_from_bytes(&info.cid)?).await.ok().flatten();
            info.verified = time.map(|seconds| pinfold_proto::types::Time { seconds, nanos: 0 });
            if let Some(announcer) = node.network().and_then(|network| network.announcer()) {
                let time = announcer.announced_at(&cid_from_bytes(&info.cid)?).await.ok().flatten();
                info.announced = time.map(|seconds| pinfold_proto::types::Time { seconds, nanos: 0 });
            }
        }
        if infos.iter().map(|info| info.encoded_len()).sum::<usize>() > REPLY_BYTES {
            // Leave out the pin options, because callers that ask for many pins already know them.
            infos = infos.into_iter().map(without_options).collect();
        }
        Ok(Response::new(TrackerStatusReply { infos }))
    }

    type StatusAllStream = Infos;

    async fn status_all(&self, request: Request<StatusAllCall>) -> Result<Response<Infos>, Status> {
        let call = request.into_inner();
        let shared = self.0.clone();
        let (replies, stream) = mpsc::channel(REPLIES);
        tokio::spawn(async move { shared.shutdown.race(list(&shared, call, &replies)).await });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn unfinished(&self, request: Request<UnfinishedCall>) -> Result<Response<UnfinishedReply>, Status> {
        self.0.tracker.wait_for_index(request.into_inner().min_index).await;
        let index = *self.0.tracker.store.position().borrow();
        let pins = self.0.tracker.unfinished().await?;
        Ok(Response::new(UnfinishedReply { more: pins.is_none(), pins: pins.unwrap_or_default(), index }))
    }

    type FollowStream = ReceiverStream<Result<FollowStatusReply, Status>>;

    async fn follow(&self, request: Request<FollowStatusCall>) -> Result<Response<Self::FollowStream>, Status> {
        let cursor = request.into_inner().cursor;
        let shared = self.0.clone();
        let (replies, stream) = mpsc::channel(REPLIES);
        tokio::spawn(async move { shared.shutdown.race(followers::follow(&shared, cursor, &replies)).await });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn recover(&self, request: Request<RecoverCall>) -> Result<Response<RecoverReply>, Status> {
        let cid = request.into_inner().cid;
        cid_from_bytes(&cid)?;
        let (info, requeued) = self.0.tracker.recover(CidBytes::of(&cid)).await?;
        Ok(Response::new(RecoverReply { info: Some(info), requeued }))
    }

    type RecoverAllStream = Infos;

    async fn recover_all(&self, _: Request<RecoverAllCall>) -> Result<Response<Infos>, Status> {
        let shared = self.0.clone();
        let (replies, stream) = mpsc::channel(REPLIES);
        tokio::spawn(async move { shared.shutdown.race(recover_all(&shared, &replies)).await });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn describe(&self, _: Request<DescribeCall>) -> Result<Response<DescribeReply>, Status> {
        Ok(Response::new(DescribeReply {
            peername: self.0.peername.clone(),
            version: VERSION.to_owned(),
            ipfs: Some(self.0.health.current().to_proto()),
            backend: self.0.node.name().to_owned(),
            gateway: match &self.0.gateway_url {
                Some(url) => url.clone(),
                None => self.0.node.gateway().await.unwrap_or_default(),
            },
        }))
    }

    async fn node_settings(&self, _: Request<NodeSettingsCall>) -> Result<Response<NodeSettingsReply>, Status> {
        let node = &self.0.node;
        let data_folder = self.0.data_folder.as_ref();
        if let Some(disk_failure) = self.0.health.current().disk_failure {
            let backend = node.name().to_owned();
            return Ok(Response::new(NodeSettingsReply { backend, disk_failure, ..NodeSettingsReply::default() }));
        }
        if let Some(folder) = data_folder.filter(|folder| node.embedded().is_none() && folder.is_absent()) {
            let backend = node.name().to_owned();
            let absent_folder = folder.path().to_owned();
            return Ok(Response::new(NodeSettingsReply { backend, absent_folder, ..NodeSettingsReply::default() }));
        }
        let several = node.embedded().filter(|node| !node.store().is_plain());
        let disks = match several {
            Some(node) => crate::layout::reports::described(node).await?,
            None => Vec::new(),
        };
        let unneeded_bytes = node.embedded().map_or(0, |node| node.garbage_bytes());
        let inherited_bytes = match node.embedded() {
            Some(node) if node.store().keeps_inherited().await.unwrap_or(false) => unneeded_bytes,
            Some(_) | None => 0,
        };
        let remains = node.embedded().map(|node| node.remains()).unwrap_or_default();
        let (stat, connections, maximum) = tokio::join!(node.repo_stat(), node.swarm_peers(), node.max_connections());
        let stat = stat.map_err(ConnectorError::from)?;
        let gc_mode = match self.0.health.current().gc_mode {
            GcMode::Unknown => connector::GcMode::Unknown,
            GcMode::OnRequest => connector::GcMode::OnRequest,
            GcMode::Automatic => connector::GcMode::Automatic,
        };
        Ok(Response::new(NodeSettingsReply {
            backend: node.name().to_owned(),
            gc_mode: gc_mode.into(),
            repo_size_bytes: stat.size_bytes,
            storage_max_bytes: stat.storage_max_bytes,
            disk_free_bytes: stat.disk.map_or(0, |disk| disk.free_bytes),
            // Report 0 if one of these requests fails, for example because a proxy blocks it.
            connections: connections.map_or(0, |connections| connections.len() as u64),
            max_connections: maximum.ok().flatten().unwrap_or(0),
            blocks: stat.blocks.unwrap_or(0),
            collects_only_on_request: node.embedded().is_some_and(|node| node.retention().is_none()),
            garbage_bytes: unneeded_bytes - inherited_bytes,
            inherited_bytes,
            network: node.embedded().and_then(|node| node.network()).map(crate::network::state),
            unpinned: self.0.collector.holds.unpinned_content().await,
            absent_folder: String::new(),
            disk_failure: String::new(),
            disks,
            index: several.and(self.0.layout.as_ref()).map(|layout| layout.describe_index(several)),
            emptied_seconds: data_folder.map_or(0, |folder| folder.emptied_seconds()),
            remains: remains.iter().map(|path| path.display().to_string()).collect(),
        }))
    }

    type GcStream = ReceiverStream<Result<GcReply, Status>>;

    async fn gc(&self, _: Request<GcCall>) -> Result<Response<Self::GcStream>, Status> {
        let shared = self.0.clone();
        let (replies, stream) = mpsc::channel(REPLIES);
        tokio::spawn(async move { shared.shutdown.race(collect(&shared, &replies)).await });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn swarm_peers(&self, _: Request<SwarmPeersCall>) -> Result<Response<SwarmPeersReply>, Status> {
        let peers = self.0.node.swarm_peers().await.map_err(ConnectorError::from)?;
        Ok(Response::new(SwarmPeersReply { peers: peers.iter().map(|peer| peer.to_bytes()).collect() }))
    }

    type HeldStream = ReceiverStream<Result<HeldReply, Status>>;

    async fn held(&self, request: Request<HeldCall>) -> Result<Response<Self::HeldStream>, Status> {
        let shared = self.0.clone();
        let (replies, stream) = mpsc::channel(REPLIES);
        let count = shared.tracker.count_held().await?;
        // Sending never blocks here, because the channel is empty.
        let _ = replies.send(Ok(HeldReply { items: Vec::new(), count })).await;
        if !request.into_inner().only_count {
            tokio::spawn(async move { shared.shutdown.race(list_held(&shared, &replies)).await });
        }
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn approve(&self, request: Request<ApproveCall>) -> Result<Response<ApproveReply>, Status> {
        let cids = request.into_inner().cids;
        if cids.len() > MAX_CIDS {
            return Err(ConnectorError::Invalid(format!(
                "approve: {} CIDs given, at most {MAX_CIDS} allowed",
                cids.len()
            ))
            .into());
        }
        for cid in &cids {
            cid_from_bytes(cid)?;
        }
        Ok(Response::new(ApproveReply { approved: self.0.tracker.approve(CidBytes::of_list(&cids)).await? }))
    }
}

const OF_OTHER_CLUSTER: &str = "belong to another cluster, which has used this disk before, and this \
    may be their only copy; to bring the disk back to that cluster, use `ctl rejoin`";

async fn list_held(shared: &Shared, replies: &mpsc::Sender<Result<HeldReply, Status>>) {
    let is_foreign = crate::tracker::provenance::has_changed(shared.node.as_ref()).await;
    let explain = |unpin: HeldUnpin| match (is_foreign, unpin.cause()) {
        (false, _) => unpin,
        (true, Cause::Adopted) => HeldUnpin { why: format!("on hold: these pins {OF_OTHER_CLUSTER}"), ..unpin },
        // An import gives the cluster a new ID too.
        (true, _) => HeldUnpin { why: format!("{}; the pins may {OF_OTHER_CLUSTER}", unpin.why), ..unpin },
    };
    for (reason, cause) in [(HoldReason::Guarded, Cause::Guard), (HoldReason::Adopted, Cause::Adopted)] {
        let mut after = CidBytes::default();
        loop {
            let items = match shared.tracker.held(reason, &after).await {
                Ok(items) => items,
                Err(error) => {
                    // Sending fails only if the caller has disconnected.
                    let _ = replies.send(Err(error.into())).await;
                    return;
                }
            };
            let Some(last) = items.last() else { break };
            after.clone_from(&last.cid);
            let items = items.iter().map(|item| explain(held_unpin(item, cause))).collect();
            if replies.send(Ok(HeldReply { items, count: 0 })).await.is_err() {
                return;
            }
        }
    }
}

fn held_unpin(item: &Item, cause: Cause) -> HeldUnpin {
    let options = types::Pin::decode(item.pin.as_slice()).ok().and_then(|pin| pin.options);
    HeldUnpin {
        cid: item.cid.to_vec(),
        name: options.unwrap_or_default().name,
        cause: cause as i32,
        why: item.error.clone(),
    }
}

async fn list(shared: &Shared, call: StatusAllCall, replies: &Replies) {
    shared.tracker.wait_for_index(call.min_index).await;
    let filter = Filter(call.filter);
    let mut left = if call.limit == 0 { u64::MAX } else { call.limit };
    let mut after = Some(call.after);
    while let Some(from) = after.filter(|_| left > 0) {
        let mut page = match shared.tracker.page(CidBytes::of(&from), filter).await {
            Ok(page) => page,
            Err(error) => return fail(replies, error).await,
        };
        page.infos.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        left -= page.infos.len() as u64;
        if send(replies, page.infos).await.is_err() {
            return;
        }
        after = page.next.map(Vec::from);
    }
}

async fn recover_all(shared: &Shared, replies: &Replies) {
    let mut after = Some(CidBytes::default());
    while let Some(from) = after {
        let page = match shared.tracker.recover_page(&from).await {
            Ok(page) => page,
            Err(error) => return fail(replies, error).await,
        };
        if send(replies, page.infos).await.is_err() {
            return;
        }
        after = page.next;
    }
}

async fn send(replies: &Replies, infos: Vec<PinInfo>) -> Result<(), Ended> {
    let mut chunk = Vec::new();
    let mut bytes = 0;
    for info in infos {
        let size = info.encoded_len();
        if chunk.len() == CHUNK || (!chunk.is_empty() && bytes + size > CHUNK_BYTES) {
            send_chunk(replies, std::mem::take(&mut chunk)).await?;
            bytes = 0;
        }
        chunk.push(info);
        bytes += size;
    }
    if chunk.is_empty() { Ok(()) } else { send_chunk(replies, chunk).await }
}

async fn send_chunk(replies: &Replies, infos: Vec<PinInfo>) -> Result<(), Ended> {
    replies.send(Ok(StatusAllReply { infos })).await.map_err(|_| Ended)
}

/// Removes the fields that were copied from the pinset and can be large.
fn without_options(info: PinInfo) -> PinInfo {
    PinInfo { name: String::new(), allocations: Vec::new(), origins: Vec::new(), metadata: Vec::new(), ..info }
}

async fn fail(replies: &Replies, error: ConnectorError) {
    // Sending fails only if the caller has disconnected.
    let _ = replies.send(Err(error.into())).await;
}

async fn collect(shared: &Shared, replies: &mpsc::Sender<Result<GcReply, Status>>) {
    let mut events = match shared.collector.collect().await {
        Ok((note, events)) => {
            if !note.is_empty() {
                let _ = replies.send(Ok(GcReply { keys: Vec::new(), note })).await;
            }
            events.ready_chunks(CHUNK)
        }
        Err(error) => {
            // Sending fails only if the caller has disconnected.
            let _ = replies.send(Err(error.into())).await;
            return;
        }
    };
    while let Some(chunk) = events.next().await {
        let mut keys = Vec::with_capacity(chunk.len());
        let mut failure = None;
        for event in chunk {
            match event {
                Ok(GcEvent::Removed(cid)) => keys.push(GcKey { cid: cid.to_bytes(), error: String::new() }),
                Ok(GcEvent::Failed(error)) => keys.push(GcKey { cid: Vec::new(), error }),
                Err(error) => failure = Some(error),
            }
        }
        if !keys.is_empty() && replies.send(Ok(GcReply { keys, note: String::new() })).await.is_err() {
            return;
        }
        if let Some(error) = failure {
            // The garbage collection failed. The blocks removed before the failure have already been reported.
            let _ = replies.send(Err(Error::from(error).into())).await;
            return;
        }
    }
    shared.trigger.hit();
}
