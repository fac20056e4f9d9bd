//! `pinfold.consensus.v1.Space`: usage and quotas, for the services of this peer.

use pinfold_proto::consensus::space_server::Space;
use pinfold_proto::consensus::{
    AllowanceReply, CancelCall, DecideCall, DecideReply, EndedHoldsCall, EndedHoldsReply, FetchedCall,
    ReserveBlocksCall, ReserveCall, ReserveReply, UnpinnedCall, UseLinkCall, UseLinkReply, WithinCall, WithinReply,
};
use pinfold_proto::types::{ContentBackups, RecordBackupCall, UsageCall, UsageReply};
use pinfold_proto::types::{ReservationsCall, ReservationsReply};
use tonic::{Request, Response, Status};

use super::Services;
use crate::cluster::Origin;
use crate::settings::content_backups;
use crate::space::{fetches, ledger, links, unpinned, usage};

#[tonic::async_trait]
impl Space for Services {
    async fn usage(&self, request: Request<UsageCall>) -> Result<Response<UsageReply>, Status> {
        Ok(Response::new(usage::report(&self.cluster, &self.repin, request.into_inner(), Origin::Own).await))
    }

    async fn reserve(&self, request: Request<ReserveCall>) -> Result<Response<ReserveReply>, Status> {
        Ok(Response::new(ledger::reserve(&self.cluster, request.into_inner(), Origin::Own).await?))
    }

    async fn reserve_blocks(&self, request: Request<ReserveBlocksCall>) -> Result<Response<ReserveReply>, Status> {
        Ok(Response::new(ledger::reserve_blocks(&self.cluster, request.into_inner(), Origin::Own).await?))
    }

    async fn reservations(&self, _request: Request<ReservationsCall>) -> Result<Response<ReservationsReply>, Status> {
        Ok(Response::new(ledger::list(&self.cluster).await?))
    }

    async fn unpinned(&self, request: Request<UnpinnedCall>) -> Result<Response<ReservationsReply>, Status> {
        Ok(Response::new(unpinned::list(&self.cluster, request.into_inner()).await?))
    }

    async fn within(&self, request: Request<WithinCall>) -> Result<Response<WithinReply>, Status> {
        Ok(Response::new(unpinned::within(&self.cluster, request.into_inner()).await?))
    }

    async fn ended_holds(&self, _request: Request<EndedHoldsCall>) -> Result<Response<EndedHoldsReply>, Status> {
        Ok(Response::new(unpinned::ended_holds(&self.cluster).await?))
    }

    async fn decide(&self, request: Request<DecideCall>) -> Result<Response<DecideReply>, Status> {
        Ok(Response::new(unpinned::decide(&self.cluster, &self.allocator, request.into_inner(), Origin::Own).await?))
    }

    async fn use_link(&self, request: Request<UseLinkCall>) -> Result<Response<UseLinkReply>, Status> {
        Ok(Response::new(links::use_link(&self.cluster, request.into_inner(), Origin::Own).await?))
    }

    async fn cancel(&self, request: Request<CancelCall>) -> Result<Response<ReservationsReply>, Status> {
        Ok(Response::new(ledger::cancel(&self.cluster, request.into_inner(), Origin::Own).await?))
    }

    async fn fetched(&self, request: Request<FetchedCall>) -> Result<Response<AllowanceReply>, Status> {
        Ok(Response::new(fetches::fetched(&self.cluster, request.into_inner(), Origin::Own).await?))
    }

    async fn record_backup(&self, request: Request<RecordBackupCall>) -> Result<Response<ContentBackups>, Status> {
        Ok(Response::new(content_backups::record(&self.cluster, request.into_inner(), Origin::Own).await?))
    }
}
