//! `pinfold.consensus.v1.Space`: usage and quotas, for the services of this peer.

use pinfold_proto::consensus::space_server::Space;
use pinfold_proto::consensus::{AllowanceReply, FetchedCall, UploadedCall};
use pinfold_proto::types::{ContentBackups, RecordBackupCall, UsageCall, UsageReply};
use tonic::{Request, Response, Status};

use super::Services;
use crate::cluster::Origin;
use crate::content_backups;
use crate::space::usage;

#[tonic::async_trait]
impl Space for Services {
    async fn usage(&self, request: Request<UsageCall>) -> Result<Response<UsageReply>, Status> {
        Ok(Response::new(
            usage::report(&self.cluster, &self.repin, &self.meter, request.into_inner(), Origin::Own).await,
        ))
    }

    async fn uploaded(&self, request: Request<UploadedCall>) -> Result<Response<AllowanceReply>, Status> {
        Ok(Response::new(self.meter.uploaded(&self.cluster, request.into_inner(), Origin::Own).await?))
    }

    async fn fetched(&self, request: Request<FetchedCall>) -> Result<Response<AllowanceReply>, Status> {
        Ok(Response::new(self.meter.fetched(&self.cluster, request.into_inner(), Origin::Own).await?))
    }

    async fn record_backup(&self, request: Request<RecordBackupCall>) -> Result<Response<ContentBackups>, Status> {
        Ok(Response::new(content_backups::record(&self.cluster, request.into_inner(), Origin::Own).await?))
    }
}
