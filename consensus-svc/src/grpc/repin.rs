//! `pinfold.consensus.v1.Repin` and `RepinForward`: status and control of re-pinning. `Repin` is for this peer's own
//! gateway. `RepinForward` is for requests that members forward to the leader.

use pinfold_proto::consensus::repin_forward_server::RepinForward;
use pinfold_proto::consensus::repin_server::Repin;
use pinfold_proto::types::{
    MaintainCall, MaintainReply, MoveCall, Pin, RepinChangeCall, RepinStatusCall, RepinStatusReply, UnsatisfiedCall,
    UnsatisfiedReply,
};
use tonic::{Request, Response, Status};

use super::Services;
use crate::cluster::{Origin, whole};
use crate::repin::control;

/// Implements one of the two services, which have the same methods. Only requests to `Repin` may be forwarded to the
/// leader.
macro_rules! repin_service {
    ($service:ident, $origin:expr) => {
        #[tonic::async_trait]
        impl $service for Services {
            async fn status(&self, request: Request<RepinStatusCall>) -> Result<Response<RepinStatusReply>, Status> {
                Ok(Response::new(control::status(&self.repin, whole(request)?, $origin).await?))
            }

            async fn change(&self, request: Request<RepinChangeCall>) -> Result<Response<RepinStatusReply>, Status> {
                Ok(Response::new(control::change(&self.repin, whole(request)?, $origin).await?))
            }

            async fn maintain(&self, request: Request<MaintainCall>) -> Result<Response<MaintainReply>, Status> {
                Ok(Response::new(control::maintain(&self.repin, whole(request)?, $origin).await?))
            }

            async fn r#move(&self, request: Request<MoveCall>) -> Result<Response<Pin>, Status> {
                Ok(Response::new(control::move_pin(&self.repin, whole(request)?, $origin).await?))
            }

            async fn unsatisfied(
                &self,
                request: Request<UnsatisfiedCall>,
            ) -> Result<Response<UnsatisfiedReply>, Status> {
                Ok(Response::new(control::unsatisfied(&self.repin, whole(request)?, $origin).await?))
            }
        }
    };
}

repin_service!(Repin, Origin::Own);
repin_service!(RepinForward, Origin::Forwarded);
