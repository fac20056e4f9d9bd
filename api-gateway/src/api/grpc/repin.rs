//! Implements the gRPC service `pinfold.api.v1.Repin`.

use pinfold_proto::api::repin_server;
use pinfold_proto::types::{
    self, MaintainCall, MaintainReply, RepinChangeCall, RepinStatusCall, RepinStatusReply, UnsatisfiedCall,
    UnsatisfiedReply,
};
use tonic::{Request, Response, Status};

use super::user_of;
use crate::operations::Operations;

pub struct RepinApi(pub Operations);

#[tonic::async_trait]
impl repin_server::Repin for RepinApi {
    async fn status(&self, request: Request<RepinStatusCall>) -> Result<Response<RepinStatusReply>, Status> {
        let user = user_of(&request)?;
        Ok(Response::new(self.0.repin_status(&user, request.into_inner()).await?))
    }

    async fn change(&self, request: Request<RepinChangeCall>) -> Result<Response<RepinStatusReply>, Status> {
        let user = user_of(&request)?;
        Ok(Response::new(self.0.change_repin(&user, request.into_inner()).await?))
    }

    async fn maintain(&self, request: Request<MaintainCall>) -> Result<Response<MaintainReply>, Status> {
        let user = user_of(&request)?;
        Ok(Response::new(self.0.maintain(&user, request.into_inner()).await?))
    }

    async fn r#move(&self, request: Request<types::MoveCall>) -> Result<Response<types::Pin>, Status> {
        Ok(Response::new(self.0.move_pin(&user_of(&request)?, request.into_inner()).await?))
    }

    async fn unsatisfied(&self, request: Request<UnsatisfiedCall>) -> Result<Response<UnsatisfiedReply>, Status> {
        let user = user_of(&request)?;
        Ok(Response::new(self.0.unsatisfied(&user, request.into_inner()).await?))
    }
}
