//! Ends running requests when their credentials are revoked: long uploads and downloads fail with an error.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::Extensions;
use http_body::{Body as _, Frame, SizeHint};
use pinfold_http::StopReading;

/// Time in which a response can still be completed after the credentials have been revoked. Users who change their own
/// password revoke the credentials of this very request, but must get its response.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);

/// A body that fails when `revoked` completes.
struct RevocableBody {
    body: Body,
    /// Completes when the credentials are revoked. `None` after the body has failed for this reason.
    revoked: Option<BoxFuture<'static, ()>>,
}

/// Makes the body of a request fail as soon as its credentials are revoked. The server then reads no more of it.
pub fn revocable_request(body: Body, extensions: &Extensions, revoked: Option<BoxFuture<'static, ()>>) -> Body {
    if body.is_end_stream() {
        return body;
    }
    let StopReading(stop_reading) = StopReading::of(extensions);
    revocable(body, revoked.map(|revoked| revoked.map(move |()| stop_reading.trigger()).boxed()))
}

/// Makes the body of a response fail soon after the credentials are revoked, unless the whole response is ready.
pub fn revocable_response(body: Body, revoked: Option<BoxFuture<'static, ()>>) -> Body {
    if body.size_hint().exact().is_some() {
        return body;
    }
    revocable(body, revoked.map(|revoked| revoked.then(|()| tokio::time::sleep(RESPONSE_GRACE)).boxed()))
}

fn revocable(body: Body, revoked: Option<BoxFuture<'static, ()>>) -> Body {
    match revoked {
        Some(revoked) => Body::new(RevocableBody { body, revoked: Some(revoked) }),
        None => body,
    }
}

impl http_body::Body for RevocableBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some(revoked) = &mut self.revoked else { return Poll::Ready(None) };
        if revoked.poll_unpin(context).is_ready() {
            self.revoked = None;
            let error = io::Error::new(io::ErrorKind::PermissionDenied, "the credentials were revoked");
            return Poll::Ready(Some(Err(axum::Error::new(error))));
        }
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.revoked.is_none() || self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use futures::stream;
    use http_body_util::BodyExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_body_fails_when_the_credentials_are_revoked() {
        let (revoke, revoked) = oneshot::channel::<()>();
        let first = stream::iter([Ok::<_, io::Error>(Bytes::from_static(b"data"))]);
        let body = Body::from_stream(first.chain(stream::pending()));
        let mut body = revocable(body, Some(revoked.map(drop).boxed()));
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "data");
        revoke.send(()).unwrap();
        assert!(body.frame().await.unwrap().is_err());
        assert!(body.frame().await.is_none());
    }
}
