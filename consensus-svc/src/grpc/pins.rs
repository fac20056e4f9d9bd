//! `pinfold.consensus.v1.Pins`: the pinset, for this peer's own gateway and connector.

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::Error;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::identity;
use pinfold_common::model::names::payer;
use pinfold_common::time::Timestamp;
use pinfold_proto::consensus::pins_server::Pins;
use pinfold_proto::consensus::{
    AllocateCall, AllocateReply, Consistency, Cursor, FollowCall, FollowReply, GetCall, GetReply, ListCall, ListReply,
    PinCall, PinManyCall, PinManyReply, PinReply, PositionCall, RemovalsCall, RemovalsReply, ReplicationCall,
    ReplicationReply, UnpinCall,
};
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{Services, pin_many_reply};
use crate::cluster::changes;
use crate::cluster::{Cluster, Origin, unreadable};
use crate::coordinator::single;
use crate::raft::Following;
use crate::repin::counts::Group;
use crate::store::Chunk;

/// Number of pins in one read from the database.
const CHUNK_PINS: usize = 512;
/// Maximum number of messages queued for a slow reader.
const LIST_QUEUE: usize = 4;
/// While there is no leader, a local read waits this long for earlier writes of the same client. Most elections are
/// shorter.
const STALE_DEADLINE: Duration = Duration::from_secs(1);

#[tonic::async_trait]
impl Pins for Services {
    async fn pin(&self, request: Request<PinCall>) -> Result<Response<PinReply>, Status> {
        Ok(Response::new(self.pin_one(request.into_inner()).await?))
    }

    async fn pin_many(&self, request: Request<PinManyCall>) -> Result<Response<PinManyReply>, Status> {
        let call = request.into_inner();
        let answer = self.coordinator.pin(call.requests, call.request_key, Origin::Own).await?;
        Ok(Response::new(pin_many_reply(answer)))
    }

    async fn unpin(&self, request: Request<UnpinCall>) -> Result<Response<PinReply>, Status> {
        let (pin, index) = self.coordinator.unpin(request.into_inner(), Origin::Own).await?;
        Ok(Response::new(PinReply { pin: Some(pin), index, ..PinReply::default() }))
    }

    async fn get(&self, request: Request<GetCall>) -> Result<Response<GetReply>, Status> {
        let call = request.into_inner();
        cid_from_bytes(&call.cid)?;
        self.wait_for_unless_stale(call.consistency(), call.min_index).await?;
        let index = self.cluster.state.applied_index();
        let pin = self.cluster.state.get(&call.cid).await.map_err(unreadable)?;
        Ok(Response::new(GetReply { pin, index, stale: self.is_stale() }))
    }

    type ListStream = ReceiverStream<Result<ListReply, Status>>;

    async fn list(&self, request: Request<ListCall>) -> Result<Response<Self::ListStream>, Status> {
        let call = request.into_inner();
        self.wait_for_unless_stale(call.consistency(), call.min_index).await?;
        let (replies, stream) = mpsc::channel(LIST_QUEUE);
        let cluster = self.cluster.clone();
        let stale = self.is_stale();
        let shutdown = self.shutdown.clone();
        tokio::spawn(async move { shutdown.race(list(cluster, call, stale, replies)).await });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    type FollowStream = ReceiverStream<Result<FollowReply, Status>>;

    async fn follow(&self, request: Request<FollowCall>) -> Result<Response<Self::FollowStream>, Status> {
        let cursor = request.into_inner().cursor;
        Ok(Response::new(changes::follow(&self.cluster, cursor, self.shutdown.clone())))
    }

    async fn allocate_for_add(&self, request: Request<AllocateCall>) -> Result<Response<AllocateReply>, Status> {
        Ok(Response::new(self.coordinator.allocate_for_add(request.into_inner(), Origin::Own).await?))
    }

    async fn removals(&self, request: Request<RemovalsCall>) -> Result<Response<RemovalsReply>, Status> {
        let call = request.into_inner();
        if call.selection.is_none() {
            return Err(Error::invalid("selection: missing").into());
        }
        self.wait_for_unless_stale(Consistency::Local, call.min_index).await?;
        let mut reply = self.cluster.state.removals(call, Timestamp::now().seconds).await.map_err(unreadable)?;
        let facts = self.cluster.state.facts();
        for removal in &mut reply.removals {
            let seconds = removal.time.unwrap_or_default().seconds;
            removal.owner_since_seconds = identity::owned_since(&facts.accounts, payer(&removal.owner), seconds);
        }
        Ok(Response::new(reply))
    }

    async fn position(&self, request: Request<PositionCall>) -> Result<Response<Cursor>, Status> {
        self.wait_for(request.get_ref().consistency(), 0).await?;
        let index = self.cluster.state.applied_index();
        let facts = self.cluster.state.facts();
        if facts.cluster_id.is_empty() {
            return Err(Error::unavailable("this peer has no cluster yet").into());
        }
        Ok(Response::new(Cursor { cluster_id: facts.cluster_id.clone(), lineage: facts.lineage, index }))
    }

    async fn replication(&self, request: Request<ReplicationCall>) -> Result<Response<ReplicationReply>, Status> {
        let counted = self.repin.counted().await.map_err(unreadable)?;
        let spread = self.repin.spread();
        let listed = |group: &Group| if request.get_ref().list { group.cids.clone() } else { Vec::new() };
        Ok(Response::new(ReplicationReply {
            pins: self.cluster.state.pin_count(),
            under_replicated: counted.under_replicated.count,
            over_replicated: counted.over_replicated,
            lost: counted.lost.count,
            unavailable: counted.unavailable.count,
            damaged: counted.damaged.count,
            copying: counted.copying,
            badly_spread: spread.unwrap_or_default().badly_spread,
            spreadable: spread.unwrap_or_default().spreadable,
            spread_unknown: spread.is_none(),
            spreading_stalled: counted.has_spreading_stalled,
            awaiting_repair: counted.awaiting_repair,
            repair_stalled: counted.has_repair_stalled,
            stalled: counted.stalled.count,
            stalled_cids: CidBytes::into_list(listed(&counted.stalled)),
            uncounted_peers: PeerBytes::into_list(counted.uncounted_peers.clone()),
            backups: Some(crate::settings::content_backups::of(&self.cluster.state.facts())),
            partial: counted.is_partial,
            index: counted.index,
            under_replicated_cids: CidBytes::into_list(listed(&counted.under_replicated)),
            lost_cids: CidBytes::into_list(listed(&counted.lost)),
            unavailable_cids: CidBytes::into_list(listed(&counted.unavailable)),
            damaged_cids: CidBytes::into_list(listed(&counted.damaged)),
        }))
    }
}

impl Services {
    pub(super) async fn pin_one(&self, call: PinCall) -> Result<PinReply, Error> {
        let asked = call.request.ok_or_else(|| Error::invalid("request: missing"))?;
        let user_allocations = asked.user_allocations.clone();
        let wants_object = asked.object.is_some();
        let receivers = asked.upload.as_ref().map(|upload| upload.receivers.clone()).unwrap_or_default();
        let answer = self.coordinator.pin(vec![asked], call.request_key, Origin::Own).await?;
        let (pin, index) = single(answer)?;
        let object = if wants_object { Some(self.new_object(&pin, index).await?) } else { None };
        let departing =
            crate::coordinator::departing(&self.cluster, PeerBytes::from_list(receivers), &pin, index).await;
        Ok(PinReply { pin: Some(pin), index, user_allocations, object, departing: PeerBytes::into_list(departing) })
    }

    /// Returns the pin object that was added by the same log entry as this version of the pin.
    async fn new_object(&self, pin: &types::Pin, index: u64) -> Result<types::PinObject, Error> {
        // The pin is committed already, so a timeout must not be reported as a failure.
        let applied = self.cluster.wait_applied(index).await;
        applied.map_err(|error| Error::outcome_unknown(error.message).context("read the new pin object"))?;
        let object = self.cluster.state.object_added_by(pin.revision, &pin.cid).await.map_err(unreadable)?;
        object.ok_or_else(|| Error::not_found("the pin object has been removed in the meantime"))
    }

    /// Waits until this peer's state is as recent as the request demands.
    pub(super) async fn wait_for(&self, consistency: Consistency, min_index: u64) -> Result<(), Error> {
        let index = match consistency {
            Consistency::Local => min_index,
            Consistency::Linearizable => self.cluster.read_index(Origin::Own).await?.max(min_index),
        };
        self.cluster.wait_applied(index).await
    }

    /// Like `wait_for`, but a local read does not wait forever for changes that this peer cannot receive: while there
    /// is no contact with the leader, the read succeeds without them. The caller must then mark the answer as stale.
    async fn wait_for_unless_stale(&self, consistency: Consistency, min_index: u64) -> Result<(), Error> {
        if consistency == Consistency::Local {
            let applied = self.cluster.state.wait_applied(min_index);
            if tokio::time::timeout(STALE_DEADLINE, applied).await.is_ok() || self.is_stale() {
                return Ok(());
            }
        }
        self.wait_for(consistency, min_index).await
    }

    /// Whether this peer may lack committed changes, because there is no leader or this peer has not caught up.
    fn is_stale(&self) -> bool {
        let leadership = self.cluster.leadership.borrow();
        !leadership.caught_up || leadership.following != Following::Yes
    }
}

/// Sends the list in chunks, to limit the use of memory. The next chunk is read while the current one is sent. The
/// first chunk is sent even if it is empty, because it contains the log index.
async fn list(cluster: Arc<Cluster>, call: ListCall, stale: bool, replies: mpsc::Sender<Result<ListReply, Status>>) {
    let mut left = if call.limit == 0 { u64::MAX } else { call.limit };
    // If the list is filtered, always read a full chunk, because few of its pins may match.
    let rows = |left: u64| match call.types.as_slice() {
        [] => CHUNK_PINS.min(usize::try_from(left).unwrap_or(usize::MAX)),
        [..] => CHUNK_PINS,
    };
    let mut read = cluster.state.list(&call.after, rows(left), &call.types).await;
    let mut is_first = true;
    loop {
        let mut chunk = match read {
            Ok(chunk) => chunk,
            Err(error) => {
                let _ = replies.send(Err(unreadable(error).into())).await;
                return;
            }
        };
        chunk.pins.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        left = left.saturating_sub(chunk.pins.len() as u64);
        let next = chunk.next.take().filter(|_| left > 0);
        let must_send = is_first || !chunk.pins.is_empty();
        let sending = async { if must_send { send(&replies, chunk, stale).await } else { Ok(()) } };
        let Some(next) = next else {
            let _ = sending.await;
            return;
        };
        let (sent, ahead) = tokio::join!(sending, cluster.state.list(&next, rows(left), &call.types));
        if sent.is_err() {
            return;
        }
        read = ahead;
        is_first = false;
    }
}

/// Sends the pins of a chunk in one or more messages of limited size. An empty chunk is one message.
async fn send(
    replies: &mpsc::Sender<Result<ListReply, Status>>,
    chunk: Chunk,
    stale: bool,
) -> Result<(), mpsc::error::SendError<Result<ListReply, Status>>> {
    for pins in changes::group_by_size(chunk.pins.into_iter().map(|pin| (pin.len(), pin))) {
        replies.send(Ok(ListReply { pins, index: chunk.index, stale })).await?;
    }
    Ok(())
}
