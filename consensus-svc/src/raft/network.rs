//! The client side of the Raft network (`pinfold.consensus.v1.Raft`).
//!
//! There are three connections to each node: for log entries, for control messages (heartbeats, votes, leadership
//! transfers) and for snapshots. A large transfer therefore never delays a heartbeat.

mod append;
mod heartbeat;
mod lost_entries;
mod revocable;
mod snapshot;

pub use lost_entries::LostEntries;
pub use snapshot::meta_to_proto;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RaftNetworkFactory,
};
use openraft::raft::{SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse};
use pinfold_common::backoff;
use pinfold_common::rpc::channel::{Channels, Hints, MAX_MESSAGE_BYTES, call};
use pinfold_common::security::tls::{ServiceKind, Tls};
use pinfold_common::{Code, Error, ids};
use pinfold_proto::consensus as wire;
use pinfold_proto::consensus::raft_client::RaftClient;
use pinfold_proto::storage::{self, Admission};
use tokio::sync::watch;
use tonic::transport::Channel;

use self::heartbeat::Heartbeats;
use super::contact::Contacts;
use super::state_machine::{RaftSnapshot, SnapshotData, Transfers};
use super::status::RaftStatus;
use super::types::{
    Address, AppendEntriesRequest, AppendResult, RpcError, Types, Vote, VoteRequest, VoteResponse, log_id_from_proto,
    log_id_to_proto, vote_from_proto, vote_to_proto,
};
use super::{NodeAndPeer, votes};

/// Pause after a failed snapshot transfer. It doubles with each failure, up to the maximum.
const SNAPSHOT_PAUSE: Duration = Duration::from_millis(250);
const MAX_SNAPSHOT_PAUSE: Duration = Duration::from_secs(30);

/// The connections to other nodes, by purpose.
#[derive(Clone, Debug)]
pub struct Links {
    replication: Channels,
    control: Channels,
    snapshots: Channels,
}

impl Links {
    pub fn new(tls: &Arc<Tls>, hints: &Hints) -> Links {
        let channels = || Channels::with_hints(tls.clone(), hints.clone());
        Links { replication: channels(), control: channels(), snapshots: channels() }
    }

    /// Makes all connections to a node use its new address. This is needed because openraft keeps its clients when an
    /// address changes.
    pub fn redirect(&self, node: &NodeAndPeer) {
        for channels in [&self.replication, &self.control, &self.snapshots] {
            channels.redirect(node.peer_id, node.address.clone());
        }
    }
}

/// The data that the clients for all nodes share.
#[derive(Clone)]
pub struct Context {
    pub links: Links,
    pub cluster_id: Vec<u8>,
    pub own: u64,
    /// The proof that this node was admitted to the cluster.
    pub proof: Vec<Admission>,
    pub status: watch::Receiver<RaftStatus>,
    pub contacts: Contacts,
    pub transfers: Transfers,
    pub lost_entries: LostEntries,
    /// Set when another node reports that this node was removed.
    pub removed: watch::Sender<bool>,
    /// Time after which a stream is closed if a request has no answer.
    pub response_timeout: Duration,
    pub install_timeout: Duration,
}

#[derive(Clone)]
pub struct Network(pub Arc<Context>);

impl RaftNetworkFactory<Types> for Network {
    type Network = NodeClient;

    async fn new_client(&mut self, target: u64, node: &Address) -> NodeClient {
        self.client_for(target, node, &self.0.links.replication, Purpose::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Address) -> NodeClient {
        self.client_for(target, node, &self.0.links.control, Purpose::Control)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Address) -> NodeClient {
        self.client_for(target, node, &self.0.links.snapshots, Purpose::Snapshots)
    }
}

impl Network {
    fn client_for(&self, target: u64, node: &Address, channels: &Channels, purpose: Purpose) -> NodeClient {
        let link = |channels: &Channels| {
            let peer = ids::peer_from_bytes(&node.peer_id)?;
            Ok(channels.to(ServiceKind::Consensus, &peer, &node.host_port))
        };
        let control = link(&self.0.links.control);
        NodeClient {
            context: self.0.clone(),
            target,
            purpose,
            link: link(channels),
            control,
            heartbeats: Heartbeats::default(),
        }
    }
}

#[derive(Clone, Copy)]
enum Purpose {
    Replication,
    Control,
    Snapshots,
}

/// The client of one other node.
pub struct NodeClient {
    context: Arc<Context>,
    target: u64,
    purpose: Purpose,
    /// The connection for this client's purpose, except for votes and leadership transfers, which always use `control`.
    link: Result<Channel, Error>,
    control: Result<Channel, Error>,
    heartbeats: Heartbeats,
}

fn client(link: &Result<Channel, Error>) -> Result<RaftClient<Channel>, Error> {
    let client = RaftClient::new(link.clone()?);
    Ok(client.max_decoding_message_size(MAX_MESSAGE_BYTES).max_encoding_message_size(MAX_MESSAGE_BYTES))
}

impl NodeClient {
    fn wire_target(&self) -> Option<wire::Target> {
        Some(self.context.target_with_proof(self.target))
    }

    fn observe<T>(&self, answer: Result<T, Error>) -> Result<T, RpcError> {
        self.context.observe(self.target, answer)
    }

    async fn ask_vote(&mut self, ask: Ballot, rpc: VoteRequest, option: RPCOption) -> Result<VoteResponse, RpcError> {
        let request = self.context.vote_request(self.target, &rpc);
        let deadline = option.soft_ttl();
        let answer = async {
            let mut client = client(&self.control)?;
            match ask {
                Ballot::Vote => call("ask for a vote", deadline, client.vote(request)).await,
                Ballot::PreVote => call("ask for a pre-vote", deadline, client.pre_vote(request)).await,
            }
        };
        let reply = self.observe(answer.await)?;
        // An answer without a vote counts as no answer, so that it cannot help to elect a leader.
        let vote = reply.vote.ok_or_else(|| unreachable("the answer to a vote request has no vote"))?;
        let vote = self.context.checked_vote(self.target, &rpc.vote, &vote).map_err(unreachable)?;
        let last_log_id = reply.last_log_id.as_ref().map(log_id_from_proto);
        Ok(VoteResponse::new(vote, last_log_id, reply.granted))
    }
}

#[derive(Clone, Copy)]
enum Ballot {
    Vote,
    PreVote,
}

impl Context {
    fn wire_target(&self, target: u64) -> wire::Target {
        wire::Target { cluster_id: self.cluster_id.clone(), to: target, from: self.own, proof: Vec::new() }
    }

    /// Returns the header of a message to a node that may not know this one yet. It contains the proof that this node
    /// was admitted.
    fn target_with_proof(&self, target: u64) -> wire::Target {
        wire::Target { proof: self.proof.clone(), ..self.wire_target(target) }
    }

    fn vote_request(&self, target: u64, rpc: &VoteRequest) -> wire::VoteRequest {
        wire::VoteRequest {
            target: Some(self.target_with_proof(target)),
            vote: Some(vote_to_proto(&rpc.vote)),
            last_log_id: rpc.last_log_id.as_ref().map(log_id_to_proto),
            leadership_transfer: rpc.leadership_transfer_from.is_some(),
        }
    }

    /// Asks a voter for a pre-vote. Returns `None` if it does not answer.
    pub async fn would_vote(&self, voter: u64, address: &Address, rpc: &VoteRequest) -> Option<bool> {
        let peer = ids::peer_from_bytes(&address.peer_id).ok()?;
        let mut client = RaftClient::new(self.links.control.to(ServiceKind::Consensus, &peer, &address.host_port));
        let answer = call("ask for a pre-vote", self.response_timeout, client.pre_vote(self.vote_request(voter, rpc)));
        Some(self.observe(voter, answer.await).ok()?.granted)
    }

    /// Checks and returns the vote in the answer of another node. `sent` is the vote in the request.
    fn checked_vote(&self, target: u64, sent: &Vote, answered: &storage::Vote) -> Result<Vote, Error> {
        let answered = vote_from_proto(answered);
        votes::check_answer(&self.status.borrow(), target, sent, &answered)?;
        Ok(answered)
    }

    /// Asks a voter whether it still follows this node as the leader.
    pub async fn confirms_leader(&self, voter: u64, address: &Address, vote: &Vote) -> Result<bool, Error> {
        let peer = ids::peer_from_bytes(&address.peer_id)?;
        let link = self.links.control.to(ServiceKind::Consensus, &peer, &address.host_port);
        let request =
            wire::ConfirmLeaderRequest { target: Some(self.wire_target(voter)), vote: Some(vote_to_proto(vote)) };
        let mut client = RaftClient::new(link);
        Ok(call("confirm the leader", self.response_timeout, client.confirm_leader(request)).await?.confirmed)
    }

    /// Records that a node has answered, or that it has reported this node as removed. Converts every error to
    /// `Unreachable`, so that openraft waits before it retries.
    fn observe<T>(&self, target: u64, answer: Result<T, Error>) -> Result<T, RpcError> {
        match answer {
            Ok(answer) => {
                self.contacts.heard(target);
                Ok(answer)
            }
            Err(error) => {
                if error.code == Code::Removed {
                    self.removed.send_if_modified(|removed| !std::mem::replace(removed, true));
                }
                Err(unreachable(error))
            }
        }
    }
}

fn unreachable(why: impl ToString) -> RpcError {
    RpcError::Unreachable(Unreachable::from_string(why))
}

fn network_error(why: impl ToString) -> RpcError {
    RpcError::Network(NetworkError::from_string(why))
}

impl NetVote<Types> for NodeClient {
    async fn vote(&mut self, rpc: VoteRequest, option: RPCOption) -> Result<VoteResponse, RpcError> {
        self.ask_vote(Ballot::Vote, rpc, option).await
    }

    async fn pre_vote(&mut self, rpc: VoteRequest, option: RPCOption) -> Result<VoteResponse, RpcError> {
        self.ask_vote(Ballot::PreVote, rpc, option).await
    }
}

impl NetTransferLeader<Types> for NodeClient {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RpcError> {
        let request = wire::TransferLeaderRequest {
            target: self.wire_target(),
            from_leader: Some(vote_to_proto(req.from_leader())),
            to_node: *req.to_node_id(),
            last_log_id: req.last_log_id().map(log_id_to_proto),
        };
        let answer = async {
            let mut client = client(&self.control)?;
            call("transfer leadership", option.soft_ttl(), client.transfer_leader(request)).await
        };
        let reply = self.observe(answer.await)?;
        // Return a rejected transfer as an error, because openraft would only log it.
        if reply.refused.is_empty() { Ok(Ok(())) } else { Err(network_error(reply.refused)) }
    }
}

impl NetStreamAppend<Types> for NodeClient {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult, RpcError>>, RpcError>>
    where
        S: futures::Stream<Item = AppendEntriesRequest> + OptionalSend + Unpin + 'static,
    {
        let client = client(&self.link);
        match self.purpose {
            Purpose::Replication | Purpose::Snapshots => {
                Box::pin(append::run(&self.context, self.target, client, input))
            }
            Purpose::Control => Box::pin(async move {
                let Some(request) = input.next().await else { return Ok(stream::empty().boxed()) };
                let exchange = self.heartbeats.exchange(&self.context, self.target, client, request);
                let answer = tokio::time::timeout(option.hard_ttl(), exchange).await.ok().transpose()?;
                Ok(stream::iter(answer.map(Ok)).boxed())
            }),
        }
    }
}

impl NetSnapshot<Types> for NodeClient {
    type SnapshotData = SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let _ = option;
        tokio::select! {
            sent = snapshot::send(&self.context, self.target, client(&self.link), vote, snapshot) => sent,
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }
}

impl NetBackoff<Types> for NodeClient {
    /// After a failed snapshot transfer, the pause grows with each attempt, because each attempt copies the whole
    /// state. All other retries use the configured pause.
    fn backoff(&self) -> Option<Backoff> {
        match self.purpose {
            Purpose::Replication | Purpose::Control => None,
            Purpose::Snapshots => {
                let mut pauses = backoff::Backoff::new(SNAPSHOT_PAUSE, MAX_SNAPSHOT_PAUSE);
                Some(Backoff::new(std::iter::repeat_with(move || pauses.pause())))
            }
        }
    }
}
