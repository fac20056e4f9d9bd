//! `pinfold.consensus.v1.Protection` and `Standing`: what the cluster would survive, and whether this peer would help.

use pinfold_proto::consensus::protection_server::Protection;
use pinfold_proto::consensus::standing_server::Standing;
use pinfold_proto::consensus::{OnlyCopiesReply, OnlyOnCall, ReadinessCall, ReadinessReply};
use pinfold_proto::types::{SurvivalCall, SurvivalReply};
use tonic::{Request, Response, Status};

use super::Services;
use crate::survival;

impl Services {
    fn is_ready(&self) -> bool {
        self.membership.readiness(&self.cluster.state.facts()).is_ok()
    }
}

#[tonic::async_trait]
impl Protection for Services {
    async fn survival(&self, request: Request<SurvivalCall>) -> Result<Response<SurvivalReply>, Status> {
        Ok(Response::new(survival::assess(&self.cluster, self.is_ready(), request.into_inner()).await?))
    }

    async fn only_on(&self, request: Request<OnlyOnCall>) -> Result<Response<OnlyCopiesReply>, Status> {
        let OnlyOnCall { peer_id, after } = request.into_inner();
        Ok(Response::new(survival::only_copies::list(&self.cluster, &peer_id.into(), after).await?))
    }
}

#[tonic::async_trait]
impl Standing for Services {
    async fn readiness(&self, _: Request<ReadinessCall>) -> Result<Response<ReadinessReply>, Status> {
        Ok(Response::new(survival::standing(&self.cluster, self.is_ready()).await))
    }
}
