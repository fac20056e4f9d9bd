//! `pinfold.consensus.v1.Repin`: status and control of re-pinning, for this peer's own gateway.

use pinfold_proto::consensus::repin_server::Repin;
use pinfold_proto::types::{
    MaintainCall, MaintainReply, MoveCall, Pin, RepinChangeCall, RepinStatusCall, RepinStatusReply, UnsatisfiedCall,
    UnsatisfiedReply,
};
use tonic::{Request, Response, Status};

use super::Services;
use crate::cluster::Origin;
use crate::repin::control;

#[tonic::async_trait]
impl Repin for Services {
    async fn status(&self, request: Request<RepinStatusCall>) -> Result<Response<RepinStatusReply>, Status> {
        Ok(Response::new(control::status(&self.repin, request.into_inner(), Origin::Own).await?))
    }

    async fn change(&self, request: Request<RepinChangeCall>) -> Result<Response<RepinStatusReply>, Status> {
        Ok(Response::new(control::change(&self.repin, request.into_inner(), Origin::Own).await?))
    }

    async fn maintain(&self, request: Request<MaintainCall>) -> Result<Response<MaintainReply>, Status> {
        Ok(Response::new(control::maintain(&self.repin, request.into_inner(), Origin::Own).await?))
    }

    async fn r#move(&self, request: Request<MoveCall>) -> Result<Response<Pin>, Status> {
        Ok(Response::new(control::move_pin(&self.repin, request.into_inner(), Origin::Own).await?))
    }

    async fn unsatisfied(&self, request: Request<UnsatisfiedCall>) -> Result<Response<UnsatisfiedReply>, Status> {
        Ok(Response::new(control::unsatisfied(&self.repin, request.into_inner(), Origin::Own).await?))
    }
}
