//! `pinfold.consensus.v1.Names`: the names of the cluster, for the services of this peer.

use pinfold_proto::consensus::names_server::Names;
use pinfold_proto::consensus::{ChangeNameCall, ChangeNameReply, ReadNamesCall, ReadNamesReply};
use tonic::{Request, Response, Status};

use super::Services;
use crate::cluster::Origin;

#[tonic::async_trait]
impl Names for Services {
    async fn read(&self, request: Request<ReadNamesCall>) -> Result<Response<ReadNamesReply>, Status> {
        let read = self.shutdown.race(self.names.read(request.into_inner())).await;
        Ok(Response::new(read.ok_or_else(|| pinfold_common::Error::unavailable("this peer is stopping"))??))
    }

    async fn change(&self, request: Request<ChangeNameCall>) -> Result<Response<ChangeNameReply>, Status> {
        Ok(Response::new(self.names.change(request.into_inner(), Origin::Own).await?))
    }

    async fn rehearse(&self, request: Request<ChangeNameCall>) -> Result<Response<ChangeNameReply>, Status> {
        Ok(Response::new(self.names.rehearse(request.into_inner()).await?))
    }
}
