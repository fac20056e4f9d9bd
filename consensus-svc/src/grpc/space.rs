//! `pinfold.consensus.v1.Space` and `SpaceForward`: usage and quotas. `Space` is for the services of this peer.
//! `SpaceForward` is for requests that members forward to the leader.

use pinfold_common::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::{PeerId, Result};
use pinfold_proto::consensus::space_forward_client::SpaceForwardClient;
use pinfold_proto::consensus::space_forward_server::SpaceForward;
use pinfold_proto::consensus::space_server::Space;
use pinfold_proto::consensus::{AllowanceReply, FetchedCall, UploadedCall};
use pinfold_proto::types::{ContentBackups, RecordBackupCall, UsageCall, UsageReply};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::Services;
use crate::cluster::{FORWARD_DEADLINE, Origin, Route, whole, with_size};
use crate::content_backups;
use crate::space::usage;

const WHAT: &str = "ask the leader about the space of the cluster";

impl Services {
    fn space_at(&self, leader: &PeerId) -> Result<SpaceForwardClient<Channel>> {
        Ok(SpaceForwardClient::new(self.cluster.consensus_channel(leader)?)
            .max_decoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// Only the leader knows the running uploads. Everything else comes from this peer, so it works without a leader.
    async fn space_usage(&self, request: UsageCall, origin: Origin) -> Result<UsageReply> {
        let leader = pinfold_common::ids::peer_from_bytes(&self.cluster.leader_bytes()).ok();
        if let Some(leader) = leader.filter(|leader| origin == Origin::Own && *leader != self.cluster.own)
            && let Ok(reply) = call(WHAT, FORWARD_DEADLINE, self.space_at(&leader)?.usage(with_size(request))).await
        {
            return Ok(reply);
        }
        Ok(usage::report(&self.cluster, &self.repin, &self.meter).await)
    }

    async fn space_uploaded(&self, request: UploadedCall, origin: Origin) -> Result<AllowanceReply> {
        match self.cluster.route(origin).await? {
            Route::Local { .. } => self.meter.uploaded(&self.cluster, &request),
            Route::Remote(leader) => {
                call(WHAT, FORWARD_DEADLINE, self.space_at(&leader)?.uploaded(with_size(request))).await
            }
        }
    }

    async fn space_fetched(&self, request: FetchedCall, origin: Origin) -> Result<AllowanceReply> {
        match self.cluster.route(origin).await? {
            Route::Local { term } => self.meter.fetched(&self.cluster, term, request).await,
            Route::Remote(leader) => {
                call(WHAT, FORWARD_DEADLINE, self.space_at(&leader)?.fetched(with_size(request))).await
            }
        }
    }

    async fn space_record_backup(&self, request: RecordBackupCall, origin: Origin) -> Result<ContentBackups> {
        match self.cluster.route(origin).await? {
            Route::Local { term } => content_backups::record(&self.cluster, term, request).await,
            Route::Remote(leader) => {
                call(WHAT, FORWARD_DEADLINE, self.space_at(&leader)?.record_backup(with_size(request))).await
            }
        }
    }
}

/// Implements one of the two services, which have the same methods.
macro_rules! space_service {
    ($service:ident, $origin:expr) => {
        #[tonic::async_trait]
        impl $service for Services {
            async fn usage(&self, request: Request<UsageCall>) -> Result<Response<UsageReply>, Status> {
                Ok(Response::new(self.space_usage(whole(request)?, $origin).await?))
            }

            async fn uploaded(&self, request: Request<UploadedCall>) -> Result<Response<AllowanceReply>, Status> {
                Ok(Response::new(self.space_uploaded(whole(request)?, $origin).await?))
            }

            async fn fetched(&self, request: Request<FetchedCall>) -> Result<Response<AllowanceReply>, Status> {
                Ok(Response::new(self.space_fetched(whole(request)?, $origin).await?))
            }

            async fn record_backup(
                &self,
                request: Request<RecordBackupCall>,
            ) -> Result<Response<ContentBackups>, Status> {
                Ok(Response::new(self.space_record_backup(whole(request)?, $origin).await?))
            }
        }
    };
}

space_service!(Space, Origin::Own);
space_service!(SpaceForward, Origin::Forwarded);
