//! The server side of the Raft network (`pinfold.consensus.v1.Raft`): checks the messages of other nodes and passes
//! them to `openraft`.
//!
//! [`Gate`] decides whether a message may be processed.

mod snapshot;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, stream};
use openraft::raft::{AppendError, TransferLeaderRequest};
use parking_lot::Mutex;
use pinfold_common::rpc::audience::caller;
use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_common::{Error, PeerId};
use pinfold_proto::consensus as wire;
use pinfold_proto::consensus::append_reply::Result as Outcome;
use pinfold_proto::consensus::raft_server::RaftServer;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::Node;
use super::election::Elections;
use super::gate::{Gate, missing};
use super::state_machine::Raft;
use super::types::{
    AppendEntriesRequest, AppendResult, Entry, Vote, VoteRequest, VoteResponse, entry_of, log_id_from_proto,
    log_id_to_proto, vote_from_proto, vote_to_proto,
};
use crate::store::{Record, State};

/// Maximum number of snapshots to receive at once. It is 2 because a transfer from the previous leader may still be
/// running.
const MAX_INCOMING_SNAPSHOTS: usize = 2;

/// The data that all handlers need.
pub struct Service {
    raft: Raft,
    elections: Elections,
    state: State,
    gate: Gate,
    response_timeout: Duration,
    incoming_snapshots: Semaphore,
    /// Ends all streams when the node stops.
    stopping: CancellationToken,
}

/// Creates the gRPC service of a node.
pub fn service(node: &Node) -> RaftServer<RaftHandlers> {
    let service = Service {
        raft: node.raft().clone(),
        elections: node.elections().clone(),
        state: node.stores().state.clone(),
        gate: Gate {
            state: node.stores().state.clone(),
            status: node.status(),
            contacts: node.contacts().clone(),
            cluster_id: node.cluster_id().to_vec(),
            own: node.id(),
            introduction: node.introduction().clone(),
            proven: Mutex::default(),
        },
        response_timeout: node.config().network_timeout,
        incoming_snapshots: Semaphore::new(MAX_INCOMING_SNAPSHOTS),
        stopping: node.stopping().clone(),
    };
    RaftServer::new(RaftHandlers(Arc::new(service)))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

pub struct RaftHandlers(Arc<Service>);

#[tonic::async_trait]
impl wire::raft_server::Raft for RaftHandlers {
    type AppendStream = BoxStream<'static, Result<wire::AppendReply, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let peer = caller(&request)?;
        let service = self.0.clone();
        let refused = Arc::new(Mutex::new(None));
        let input = service.clone().requests(peer, request.into_inner(), refused.clone());
        let answers = service.raft.stream_append(input).map(encode_append);
        // An invalid message ends the stream, because later messages depend on it. The last answer to the caller
        // contains the reason.
        let reason = stream::once(async move { refused.lock().take() }).filter_map(|reason| async { reason.map(Err) });
        let stopping = service.stopping.clone();
        Ok(Response::new(answers.chain(reason).take_until(stopping.cancelled_owned()).boxed()))
    }

    async fn vote(&self, request: Request<wire::VoteRequest>) -> Result<Response<wire::VoteReply>, Status> {
        let peer = caller(&request)?;
        let is_transfer = request.get_ref().leadership_transfer;
        let rpc = self.0.admit_vote(peer, request.into_inner())?;
        let answer = self.0.elections.answer_vote(rpc, is_transfer).await.map_err(stopped)?;
        Ok(Response::new(encode_vote(&answer)))
    }

    async fn pre_vote(&self, request: Request<wire::VoteRequest>) -> Result<Response<wire::VoteReply>, Status> {
        let peer = caller(&request)?;
        let rpc = self.0.admit_vote(peer, request.into_inner())?;
        let answer = self.0.elections.answer_pre_vote(&rpc).await.map_err(stopped)?;
        Ok(Response::new(encode_vote(&answer)))
    }

    async fn confirm_leader(
        &self,
        request: Request<wire::ConfirmLeaderRequest>,
    ) -> Result<Response<wire::ConfirmLeaderReply>, Status> {
        let peer = caller(&request)?;
        let request = request.into_inner();
        self.0.gate.admit(peer, request.target.as_ref())?;
        let leader = vote_from_proto(request.vote.as_ref().ok_or_else(|| missing("vote"))?);
        let vote = self.0.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(stopped)?;
        Ok(Response::new(wire::ConfirmLeaderReply { confirmed: vote.leader_id == leader.leader_id }))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotChunk>>,
    ) -> Result<Response<wire::SnapshotReply>, Status> {
        let peer = caller(&request)?;
        Ok(Response::new(self.0.receive_snapshot(peer, request.into_inner()).await?))
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferLeaderRequest>,
    ) -> Result<Response<wire::TransferLeaderReply>, Status> {
        let peer = caller(&request)?;
        let request = request.into_inner();
        let from = self.0.gate.admit_vote(peer, request.target.as_ref(), request.from_leader.as_ref())?;
        let last_log_id = request.last_log_id.as_ref().map(log_id_from_proto);
        let rpc = TransferLeaderRequest::new(from, request.to_node, last_log_id);
        let answer = self.0.raft.handle_transfer_leader(rpc).await.map_err(stopped)?;
        let refused = answer.err().map(|refusal| refusal.to_string()).unwrap_or_default();
        Ok(Response::new(wire::TransferLeaderReply { refused }))
    }
}

impl Service {
    fn admit_vote(&self, peer: PeerId, request: wire::VoteRequest) -> Result<VoteRequest, Error> {
        let vote = self.gate.admit_vote(peer, request.target.as_ref(), request.vote.as_ref())?;
        Ok(VoteRequest::new(vote, request.last_log_id.as_ref().map(log_id_from_proto)))
    }

    fn admit_append(&self, peer: PeerId, request: wire::AppendRequest) -> Result<AppendEntriesRequest, Error> {
        let vote = self.gate.admit_vote(peer, request.target.as_ref(), request.vote.as_ref())?;
        if !vote.committed {
            return Err(Error::invalid("append: the sender does not lead"));
        }
        if request.round_trip_us > 0 {
            self.gate.contacts.told(vote.leader_id.node_id, Duration::from_micros(request.round_trip_us.into()));
        }
        let previous = request.previous.as_ref().map(log_id_from_proto);
        let mut entries = Vec::with_capacity(request.entries.len());
        let first = previous.as_ref().map_or(0, |id| id.index() + 1);
        for (due, encoded) in (first..).zip(request.entries) {
            let entry = decode_entry(encoded)?;
            if entry.log_id.index() != due {
                return Err(Error::invalid(format!("append: got entry {}, expected {due}", entry.log_id.index())));
            }
            if entry.log_id.committed_leader_id().term > vote.leader_id.term {
                return Err(Error::invalid(format!(
                    "append: entry {due} has a higher term than the leader that sent it"
                )));
            }
            entries.push(entry);
        }
        let leader_commit = request.leader_commit.as_ref().map(log_id_from_proto);
        self.gate.contacts.appended(vote.leader_id.node_id, leader_commit.as_ref().map_or(0, |id| id.index()));
        Ok(AppendEntriesRequest { vote, prev_log_id: previous, entries, leader_commit })
    }

    /// Returns the requests of a stream until one is invalid. The error of that request is then in `refused`.
    fn requests(
        self: Arc<Self>,
        peer: PeerId,
        messages: Streaming<wire::AppendRequest>,
        refused: Arc<Mutex<Option<Status>>>,
    ) -> impl Stream<Item = AppendEntriesRequest> + Send + 'static {
        stream::unfold(messages, move |mut messages| {
            let service = self.clone();
            let refused = refused.clone();
            async move {
                let request = match messages.message().await {
                    Ok(Some(request)) => service.admit_append(peer, request),
                    // The caller ended the stream, or the connection broke.
                    Ok(None) | Err(_) => return None,
                };
                match request {
                    Ok(request) => Some((request, messages)),
                    Err(error) => {
                        tracing::warn!(%error, %peer, "rejected a Raft message");
                        *refused.lock() = Some(error.into());
                        None
                    }
                }
            }
        })
    }
}

fn decode_entry(encoded: Bytes) -> Result<Entry, Error> {
    let entry = Record::decode(encoded).and_then(|record| entry_of(&record));
    entry.map_err(|error| Error::invalid(format!("append: {error}")))
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Error::unavailable(format!("this node is stopping: {error}")).into()
}

fn encode_append<E: std::fmt::Display>(answer: Result<AppendResult, E>) -> Result<wire::AppendReply, Status> {
    let result = match answer.map_err(stopped)? {
        Ok(matching) => {
            let matching = matching.as_ref().map(log_id_to_proto);
            Outcome::Accepted(wire::append_reply::Accepted { matching })
        }
        Err(AppendError::Conflict { log_id, hint: _ }) => Outcome::Conflicting(log_id_to_proto(&log_id)),
        Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(vote_to_proto(&vote)),
    };
    Ok(wire::AppendReply { result: Some(result) })
}

fn encode_vote(answer: &VoteResponse) -> wire::VoteReply {
    let vote: &Vote = &answer.vote;
    wire::VoteReply {
        vote: Some(vote_to_proto(vote)),
        granted: answer.vote_granted,
        last_log_id: answer.last_log_id.as_ref().map(log_id_to_proto),
    }
}
