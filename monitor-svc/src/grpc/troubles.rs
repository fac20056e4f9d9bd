//! `pinfold.monitor.v1.Troubles`: takes what this peer has found out about itself, and returns that of all peers.

use pinfold_proto::monitor::troubles_server::Troubles;
use pinfold_proto::monitor::{ReportReply, ReportsCall, ReportsReply, TroubleReport};
use tonic::{Request, Response, Status};

use crate::state_task::StateHandle;

pub(super) struct TroublesService {
    pub(super) state: StateHandle,
}

#[tonic::async_trait]
impl Troubles for TroublesService {
    async fn report(&self, request: Request<TroubleReport>) -> Result<Response<ReportReply>, Status> {
        self.state.report_troubles(request.into_inner()).await?;
        Ok(Response::new(ReportReply {}))
    }

    async fn reports(&self, _: Request<ReportsCall>) -> Result<Response<ReportsReply>, Status> {
        Ok(Response::new(ReportsReply { peers: self.state.troubles().await? }))
    }
}
