//! `pinfold.consensus.v1.Secret`: changes the cluster secret, for this peer's own gateway.

use pinfold_proto::consensus::secret_server::Secret;
use pinfold_proto::types::{RotateSecretCall, RotateSecretReply};
use tonic::{Request, Response, Status};

use super::Services;
use crate::cluster::Origin;

#[tonic::async_trait]
impl Secret for Services {
    async fn rotate(&self, request: Request<RotateSecretCall>) -> Result<Response<RotateSecretReply>, Status> {
        Ok(Response::new(self.secret.rotate(request.into_inner(), Origin::Own).await?))
    }
}
