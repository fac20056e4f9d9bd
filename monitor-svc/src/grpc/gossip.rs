//! `pinfold.monitor.v1.Gossip`: exchanges metrics between members. Metrics always count as those of the sender, which
//! is identified by its certificate.

use pinfold_common::rpc::audience::caller;
use pinfold_proto::monitor::gossip_server::Gossip;
use pinfold_proto::monitor::{PullCall, PullReply, PushCall, PushReply};
use tonic::{Request, Response, Status};

use crate::state_task::StateHandle;

pub(super) struct GossipService {
    pub(super) state: StateHandle,
}

#[tonic::async_trait]
impl Gossip for GossipService {
    async fn push(&self, request: Request<PushCall>) -> Result<Response<PushReply>, Status> {
        let from = caller(&request)?;
        let message = request.into_inner();
        let connection_tests = self.state.push(from, message.metrics, message.ping).await?;
        Ok(Response::new(PushReply { connection_tests }))
    }

    async fn pull(&self, _: Request<PullCall>) -> Result<Response<PullReply>, Status> {
        Ok(Response::new(self.state.export().await?))
    }
}
