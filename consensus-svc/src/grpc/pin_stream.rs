//! `pinfold.consensus.v1.PinStream`: requests for single pins from this peer's gateway, all on one stream.

use std::collections::HashMap;
use std::sync::Arc;

use futures::future::{AbortHandle, BoxFuture, abortable};
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _};
use pinfold_common::Result;
use pinfold_proto::consensus::pin_stream_server::PinStream;
use pinfold_proto::consensus::{PinReply, PinStreamCall, PinStreamReply, pin_stream_reply};
use tonic::{Request, Response, Status, Streaming};

use super::Services;

#[tonic::async_trait]
impl PinStream for Services {
    type OpenStream = BoxStream<'static, Result<PinStreamReply, Status>>;

    async fn open(&self, request: Request<Streaming<PinStreamCall>>) -> Result<Response<Self::OpenStream>, Status> {
        let session = Session {
            services: Arc::new(self.clone()),
            calls: request.into_inner(),
            running: FuturesUnordered::new(),
            cancel: HashMap::new(),
            stopping: self.shutdown.triggered().boxed(),
        };
        let replies = stream::unfold(session, async |mut session| Some((Ok(session.next_reply().await?), session)));
        Ok(Response::new(replies.boxed()))
    }
}

/// The state of an open stream. The coordinator limits the number of running requests.
struct Session {
    services: Arc<Services>,
    calls: Streaming<PinStreamCall>,
    /// Each request yields its number, and its result unless it was cancelled.
    running: FuturesUnordered<BoxFuture<'static, (u64, Option<Result<PinReply>>)>>,
    cancel: HashMap<u64, AbortHandle>,
    stopping: BoxFuture<'static, ()>,
}

impl Session {
    /// Returns the next reply, and starts new requests while it waits. Returns `None` if the caller has ended the
    /// stream, or if this service stops and has answered all requests.
    async fn next_reply(&mut self) -> Option<PinStreamReply> {
        loop {
            tokio::select! {
                // Read first, so that a request never starts if its cancellation has already arrived.
                biased;
                message = self.calls.message() => self.receive(message.ok()??),
                Some((number, result)) = self.running.next() => {
                    self.cancel.remove(&number);
                    let result = match result {
                        Some(Ok(reply)) => pin_stream_reply::Result::Reply(reply),
                        Some(Err(error)) => pin_stream_reply::Result::Failure(error.into()),
                        None => continue,
                    };
                    return Some(PinStreamReply { number, result: Some(result) });
                }
                () = &mut self.stopping, if self.cancel.is_empty() => return None,
            }
        }
    }

    fn receive(&mut self, PinStreamCall { number, call }: PinStreamCall) {
        if let Some(call) = call {
            let services = self.services.clone();
            let (pinning, cancel) = abortable(async move { services.pin_one(call).await });
            self.cancel.insert(number, cancel);
            self.running.push(pinning.map(move |result| (number, result.ok())).boxed());
        } else if let Some(cancel) = self.cancel.get(&number) {
            cancel.abort();
        }
    }
}
