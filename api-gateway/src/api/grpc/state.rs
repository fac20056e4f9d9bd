//! Implements the gRPC service `pinfold.api.v1.State`.

use futures::StreamExt;
use futures::stream::BoxStream;
use pinfold_common::model::privacy;
use pinfold_common::rpc::channel::explain;
use pinfold_common::{Code, Error};
use pinfold_proto::api::state_server;
use pinfold_proto::consensus::{CreateBackupCall, ExportCall};
use pinfold_proto::{api, types};
use tonic::{Request, Response, Status, Streaming};

use super::user_of;
use crate::cluster::public_export;
use crate::operations::Operations;

pub struct StateApi(pub Operations);

#[tonic::async_trait]
impl state_server::State for StateApi {
    type ExportStream = BoxStream<'static, Result<api::ExportReply, Status>>;

    async fn export(&self, request: Request<api::ExportRequest>) -> Result<Response<Self::ExportStream>, Status> {
        let user = user_of(&request)?;
        let api::ExportRequest { consistent, accounts, name_keys, keeps_privacy } = request.into_inner();
        let call = ExportCall { consistent, accounts, name_keys, ..ExportCall::default() };
        let view = self.0.members(&user)?;
        if accounts && !keeps_privacy && view.is_starting {
            return Err(Error::unavailable(format!("this peer is not ready yet: {}", view.not_ready_reason)).into());
        }
        if accounts && !keeps_privacy && view.has_private {
            let why = "this cluster has private content, which this client's backup would make public; \
                use ctl 0.6.0 or later";
            return Err(Error::new(Code::Incompatible, why).into());
        }
        let replies = self.0.export(&user, call).await?.map(move |reply| {
            let mut reply = public_export(reply?, &view.peerset.cluster_id);
            if !keeps_privacy {
                reply.pins.iter_mut().for_each(privacy::mark);
            }
            Ok(reply)
        });
        Ok(Response::new(replies.boxed()))
    }

    async fn create_backup(
        &self,
        request: Request<api::CreateBackupRequest>,
    ) -> Result<Response<types::Backup>, Status> {
        let user = user_of(&request)?;
        let call = CreateBackupCall { with_keys: request.into_inner().with_keys };
        Ok(Response::new(self.0.create_backup(&user, call).await?))
    }

    async fn record_backup(
        &self,
        request: Request<types::RecordBackupCall>,
    ) -> Result<Response<types::ContentBackups>, Status> {
        Ok(Response::new(self.0.record_backup(&user_of(&request)?, request.into_inner()).await?))
    }

    async fn restore_pins(
        &self,
        request: Request<Streaming<api::RestorePinsRequest>>,
    ) -> Result<Response<api::RestoreReply>, Status> {
        let user = user_of(&request)?;
        self.0.restore_pins(&user, request.into_inner().map(|message| message.map_err(explain))).await?;
        Ok(Response::new(api::RestoreReply {}))
    }

    async fn restore_records(
        &self,
        request: Request<api::RestoreRecordsRequest>,
    ) -> Result<Response<api::RestoreReply>, Status> {
        self.0.restore_records(&user_of(&request)?, request.into_inner()).await?;
        Ok(Response::new(api::RestoreReply {}))
    }

    async fn list_backups(
        &self,
        request: Request<api::ListBackupsRequest>,
    ) -> Result<Response<api::ListBackupsReply>, Status> {
        Ok(Response::new(api::ListBackupsReply { backups: self.0.backups(&user_of(&request)?).await? }))
    }
}
