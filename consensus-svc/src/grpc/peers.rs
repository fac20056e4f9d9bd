//! `pinfold.consensus.v1.Peers`: the peerset, for this peer's own services. Status requests work even without a leader,
//! because they are answered from the local state.

use pinfold_proto::consensus::peers_server::Peers;
use pinfold_proto::consensus::status_reply::Role;
use pinfold_proto::consensus::{
    AddPeerCall, AddPeerReply, DeparturesCall, DeparturesReply, DigestCall, DigestReply, DrainPeerCall, DrainPeerReply,
    RemovePeerCall, RemovePeerReply, StatusCall, StatusReply, WatchCall, WatchReply,
};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::{InvitationsCall, InvitationsReply};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::Services;
use crate::cluster::{Origin, unreadable};
use crate::membership;
use crate::pinset::privacy;
use crate::raft;
use crate::raft::RaftConfig;
use crate::store;

/// Maximum number of messages queued for a slow client. Each message contains the complete state.
const WATCH_QUEUE: usize = 2;

#[tonic::async_trait]
impl Peers for Services {
    async fn status(&self, _request: Request<StatusCall>) -> Result<Response<StatusReply>, Status> {
        let cluster = &self.cluster;
        let facts = cluster.state.facts();
        let raft = cluster.raft.status().borrow().clone();
        let role = match raft.role {
            _ if facts.peers.is_removed(cluster.node_id) => Role::Removed,
            raft::Role::Leader => Role::Leader,
            raft::Role::Follower => Role::Follower,
            raft::Role::Learner => Role::Learner,
            raft::Role::Candidate => Role::Candidate,
            raft::Role::Joining => Role::Joining,
            raft::Role::Stopped => Role::Unspecified,
        };
        let readiness = self.membership.readiness(&facts);
        Ok(Response::new(StatusReply {
            peer_id: cluster.own_bytes.to_vec(),
            node_id: cluster.node_id,
            cluster_id: facts.cluster_id.clone(),
            lineage: facts.lineage,
            role: role as i32,
            leader: cluster.leader_bytes(),
            term: raft.term,
            last_log_index: raft.last_log_index.max(cluster.state.applied_index()),
            applied_index: cluster.state.applied_index(),
            pins: cluster.state.pin_count(),
            ready: readiness.is_ok(),
            not_ready_reason: readiness.err().unwrap_or_default(),
            peerset: Some(facts.peers.to_set(&facts.cluster_id, facts.lineage)),
            election_timeout_ms: fixed_election_timeout_ms(&cluster.config.raft),
            stragglers: cluster.stragglers(),
        }))
    }

    type WatchStream = ReceiverStream<Result<WatchReply, Status>>;

    async fn watch(&self, _request: Request<WatchCall>) -> Result<Response<Self::WatchStream>, Status> {
        let (replies, stream) = mpsc::channel(WATCH_QUEUE);
        let services = self.clone();
        tokio::spawn(async move { services.shutdown.race(watch(&services, replies)).await });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn add(&self, request: Request<AddPeerCall>) -> Result<Response<AddPeerReply>, Status> {
        let peer = membership::invite(&self.cluster, request.into_inner()).await?;
        Ok(Response::new(AddPeerReply { peer: Some(peer) }))
    }

    async fn remove(&self, request: Request<RemovePeerCall>) -> Result<Response<RemovePeerReply>, Status> {
        let departure = membership::remove(&self.membership, request.into_inner(), Origin::Own).await?;
        Ok(Response::new(RemovePeerReply { departure: Some(departure), index: self.cluster.state.applied_index() }))
    }

    async fn invitations(&self, request: Request<InvitationsCall>) -> Result<Response<InvitationsReply>, Status> {
        Ok(Response::new(membership::invitations::change(&self.membership, request.into_inner(), Origin::Own).await?))
    }

    async fn drain(&self, request: Request<DrainPeerCall>) -> Result<Response<DrainPeerReply>, Status> {
        let departure = membership::drain(&self.membership, request.into_inner(), Origin::Own).await?;
        Ok(Response::new(DrainPeerReply { departure: Some(departure), index: self.cluster.state.applied_index() }))
    }

    async fn digest(&self, _request: Request<DigestCall>) -> Result<Response<DigestReply>, Status> {
        let store::Digest { index, lineage, pins, sha256 } = self.cluster.state.digest().await.map_err(unreadable)?;
        Ok(Response::new(DigestReply { index, lineage, pins, sha256 }))
    }

    async fn departures(&self, _request: Request<DeparturesCall>) -> Result<Response<DeparturesReply>, Status> {
        Ok(Response::new(DeparturesReply { departures: membership::departures(&self.membership).await? }))
    }
}

/// Sends the state, first immediately and then after each change.
async fn watch(services: &Services, replies: mpsc::Sender<Result<WatchReply, Status>>) {
    let Services { cluster, membership, log_levels, .. } = services;
    let mut facts = cluster.state.watch_facts();
    let mut leadership = cluster.leadership.clone();
    let mut rejection = membership.watch_rejection();
    let mut log_levels = log_levels.subscribe();
    let mut last_sent: Option<WatchReply> = None;
    loop {
        facts.mark_unchanged();
        let repair_bytes_per_second = services.repin.bytes_per_second();
        let now = {
            let facts = facts.borrow();
            leadership.borrow_and_update();
            rejection.borrow_and_update();
            let readiness = membership.readiness(&facts);
            let mut peerset = facts.peers.to_set(&facts.cluster_id, facts.lineage);
            if !facts.has_admitted(cluster.node_id) {
                // This removal ended an earlier membership. The other services would stop because of it.
                peerset.removed.retain(|row| *row.peer_id() != cluster.own_bytes);
            }
            WatchReply {
                peerset: Some(peerset),
                leader: cluster.leader_bytes(),
                ready: readiness.is_ok(),
                not_ready_reason: readiness.err().unwrap_or_default(),
                log_levels: log_levels.borrow_and_update().to_string(),
                repair_bytes_per_second,
                has_private: facts.has_private,
                has_had_private: facts.has_private || privacy::was_used(&facts.settings),
                with_unlisted_private: PeerBytes::into_list(privacy::members_with_unlisted(
                    &facts.settings,
                    &facts.peers,
                )),
            }
        };
        if last_sent.as_ref() != Some(&now) {
            if replies.send(Ok(now.clone())).await.is_err() {
                return;
            }
            last_sent = Some(now);
        }
        tokio::select! {
            changed = facts.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
            changed = rejection.changed() => if changed.is_err() { return },
            changed = log_levels.changed() => if changed.is_err() { return },
            () = replies.closed() => return,
        }
    }
}

/// Returns 0 if the timeout follows the round trips.
fn fixed_election_timeout_ms(config: &RaftConfig) -> u32 {
    if config.follows_round_trips {
        return 0;
    }
    u32::try_from(config.election_timeout_min.as_millis()).unwrap_or(u32::MAX)
}
