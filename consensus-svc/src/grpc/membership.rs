//! `pinfold.consensus.v1.Membership`: lets peers join this cluster, or invite this peer to theirs. Any peer with the
//! cluster secret may call it. `Rendezvous` is for this peer's operator.

use pinfold_common::rpc::audience::caller;
use pinfold_proto::consensus::membership_server::Membership;
use pinfold_proto::consensus::rendezvous_server::Rendezvous;
use pinfold_proto::consensus::{
    CheckPortsCall, CheckPortsReply, ConnectCall, ConnectReply, IdentifyCall, IdentifyReply, IntroduceCall,
    IntroduceReply, InviteCall, InviteReply, JoinCall, JoinReply, OnlyCopiesCall, OnlyCopiesReply, VetCall, VetReply,
};
use tonic::{Request, Response, Status};

use super::Services;
use crate::config::KnownPeer;
use crate::membership;

#[tonic::async_trait]
impl Membership for Services {
    async fn join(&self, request: Request<JoinCall>) -> Result<Response<JoinReply>, Status> {
        let caller = caller(&request)?;
        Ok(Response::new(membership::admit(&self.membership, request.into_inner(), caller).await?))
    }

    async fn invite(&self, request: Request<InviteCall>) -> Result<Response<InviteReply>, Status> {
        let peer_id = caller(&request)?;
        let InviteCall { cluster_id, address } = request.into_inner();
        // Compare with the cluster ID in Raft, because the replicated state of a new member is empty until it has
        // caught up.
        if cluster_id == self.cluster.raft.cluster_id() {
            return Ok(Response::new(InviteReply { node_id: self.cluster.node_id }));
        }
        let inviter = KnownPeer { peer_id, host_port: address };
        let node_id = membership::join_other_cluster(&self.membership, &inviter).await?;
        Ok(Response::new(InviteReply { node_id }))
    }

    async fn identify(&self, _: Request<IdentifyCall>) -> Result<Response<IdentifyReply>, Status> {
        let cluster_id = self.cluster.raft.cluster_id().to_vec();
        Ok(Response::new(IdentifyReply { instance: self.cluster.config.instance, cluster_id, has_state: true }))
    }

    async fn check_ports(&self, request: Request<CheckPortsCall>) -> Result<Response<CheckPortsReply>, Status> {
        let caller = caller(&request)?;
        Ok(Response::new(membership::check_ports(&self.membership, request.into_inner(), caller).await?))
    }

    async fn vet(&self, request: Request<VetCall>) -> Result<Response<VetReply>, Status> {
        Ok(Response::new(membership::vet(&self.cluster, caller(&request)?).await?))
    }

    async fn only_copies(&self, request: Request<OnlyCopiesCall>) -> Result<Response<OnlyCopiesReply>, Status> {
        Ok(Response::new(membership::only_copies(&self.cluster, request.into_inner()).await?))
    }

    async fn introduce(&self, request: Request<IntroduceCall>) -> Result<Response<IntroduceReply>, Status> {
        let caller = caller(&request)?;
        membership::introduce(&self.membership, request.into_inner(), caller).await?;
        Ok(Response::new(IntroduceReply {}))
    }
}

#[tonic::async_trait]
impl Rendezvous for Services {
    async fn connect_members(&self, request: Request<ConnectCall>) -> Result<Response<ConnectReply>, Status> {
        Ok(Response::new(membership::connect(&self.membership, request.into_inner()).await?))
    }
}
