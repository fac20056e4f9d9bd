//! `pinfold.monitor.v1.Lifetime`: a stream that stays open as long as this process.

use futures::stream::{self, BoxStream, StreamExt as _};
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::monitor::lifetime_server::Lifetime;
use pinfold_proto::monitor::{LifetimeCall, LifetimeReply};
use tonic::{Request, Response, Status};

pub(super) struct LifetimeService(pub(super) Shutdown);

#[tonic::async_trait]
impl Lifetime for LifetimeService {
    type WatchStream = BoxStream<'static, Result<LifetimeReply, Status>>;

    async fn watch(&self, _: Request<LifetimeCall>) -> Result<Response<Self::WatchStream>, Status> {
        Ok(Response::new(stream::pending().take_until(self.0.triggered()).boxed()))
    }
}
