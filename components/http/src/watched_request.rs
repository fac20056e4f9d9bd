//! Tells when a handler has finished with the body of a request, and takes back what it has not read.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::future::{MaybeDone, maybe_done};
use futures::{FutureExt as _, StreamExt as _};
use http::{Extensions, Request};
use http_body::{Frame, SizeHint};
use pinfold_common::shutdown::Shutdown;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Maximum time to discard the rest of a request. The timeouts for a client that stalls apply as well.
const DISCARD_DEADLINE: Duration = Duration::from_secs(3600);

/// A signal that the server must not read what the handler leaves of a request. That aborts the upload, even if the client
/// reads no response while it sends.
#[derive(Clone, Debug)]
pub struct StopReading(pub Shutdown);

impl StopReading {
    /// Returns the signal from the extensions of a request. The rest of a request without one is never read.
    pub fn of(extensions: &Extensions) -> StopReading {
        extensions.get().cloned().unwrap_or_else(|| StopReading(Shutdown::new()))
    }
}

/// A request whose body a handler has.
pub struct WatchedRequest {
    unread: MaybeDone<oneshot::Receiver<Body>>,
    stop_reading: Shutdown,
}

/// Returns the request for the handler.
pub fn watch(mut request: Request<Body>) -> (Request<Body>, WatchedRequest) {
    let (sender, unread) = oneshot::channel();
    let stop_reading = Shutdown::new();
    request.extensions_mut().insert(StopReading(stop_reading.clone()));
    let request = request.map(|body| Body::new(Watched { body, unread: Some(sender) }));
    (request, WatchedRequest { unread: maybe_done(unread), stop_reading })
}

impl WatchedRequest {
    /// Completes when the handler has read the whole body, or has dropped it.
    pub fn end(&mut self) -> impl Future<Output = ()> + Unpin {
        &mut self.unread
    }

    pub fn has_ended(&mut self) -> bool {
        self.end().now_or_never().is_some()
    }

    /// Reads what the handler leaves, in a task of its own. Many clients read the response only after they have sent
    /// everything, and would otherwise see a closed connection instead of the reason for a refusal.
    pub fn discard_rest(mut self) -> JoinHandle<()> {
        tokio::spawn(async move {
            self.end().await;
            if let Some(Ok(rest)) = Pin::new(&mut self.unread).take_output()
                && !self.stop_reading.is_triggered()
            {
                let mut rest = rest.into_data_stream();
                let _ = timeout(DISCARD_DEADLINE, async { while let Some(Ok(_)) = rest.next().await {} }).await;
            }
        })
    }
}

/// The body of a request, which is handed back if the handler drops it before its end.
struct Watched {
    body: Body,
    unread: Option<oneshot::Sender<Body>>,
}

impl http_body::Body for Watched {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if !matches!(frame, Some(Ok(_))) || self.body.is_end_stream() {
            self.unread = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        if let Some(unread) = self.unread.take() {
            let _ = unread.send(std::mem::take(&mut self.body));
        }
    }
}
