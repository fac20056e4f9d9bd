//! Keeps a response back until its request has been read. No usual proxy passes on the rest of a request once the response
//! has begun.

use std::time::Duration;

use axum::body::Body;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response};
use http_body::{Body as _, Frame};
use http_body_util::{BodyStream, StreamBody};
use pinfold_common::Result;
use tokio::time::timeout;

use crate::spool::Spools;
use crate::watched_request::watch;

/// Maximum time for which a response waits for the rest of a request that the handler does not want.
const REFUSAL_DELAY: Duration = Duration::from_secs(15);

/// Passes a request to `handle`, and returns the response when its body has ended.
pub async fn answer_after_request<F>(
    request: Request<Body>,
    spools: &Spools,
    handle: impl FnOnce(Request<Body>) -> F,
) -> Result<Response<Body>>
where
    F: Future<Output = Response<Body>>,
{
    let (watched, mut request) = watch(request);
    let (head, mut answer) = handle(watched).await.into_parts();
    if answer.size_hint().exact().is_none() && !request.has_ended() {
        answer = run_ahead(answer, spools, request.end()).await?;
    }
    let _ = timeout(REFUSAL_DELAY, request.discard_rest()).await;
    Ok(Response::from_parts(head, answer))
}

/// Takes data from a response until `request_end`, because its handler would otherwise stop reading the request. Returns
/// the whole response.
async fn run_ahead(answer: Body, spools: &Spools, request_end: impl Future<Output = ()> + Unpin) -> Result<Body> {
    let mut spool = spools.start();
    let mut frames = BodyStream::new(answer).fuse();
    let mut early = (&mut frames).take_until(request_end);
    // The trailers or the error with which the response has ended.
    let last = loop {
        match early.next().await {
            Some(Ok(frame)) if frame.is_data() => spool.push(&frame.into_data().unwrap_or_default()).await?,
            other => break other,
        }
    };
    let kept = spool.into_stream().map_ok(Frame::data).map_err(axum::Error::new);
    Ok(Body::new(StreamBody::new(kept.chain(stream::iter(last)).chain(frames))))
}

/// Asks nginx to pass on events and progress at once. Events always get the header, because nginx cannot always be detected.
pub fn forbid_buffering(answer: &mut Response<Body>, has_proxy: bool) {
    let media_type = answer.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    let has_events = media_type.starts_with(b"text/event-stream") || media_type.starts_with(b"application/grpc-web");
    let has_lines = media_type == b"application/json" && answer.body().size_hint().exact().is_none();
    if has_events || (has_proxy && has_lines) {
        answer.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn no_response_begins_before_the_end_of_its_request() {
        let echo = |body| body;
        let refusal = |_| Body::from("no");
        for (handle, expected) in [(echo as fn(Body) -> Body, "aaa"), (refusal, "no")] {
            let pieces = stream::repeat("a").take(3).then(|piece| async move {
                tokio::time::sleep(Duration::from_secs(1)).await;
                std::io::Result::Ok(piece)
            });
            let started = tokio::time::Instant::now();
            let spools = Spools::new(&std::env::temp_dir());
            let handle = |request: Request<Body>| std::future::ready(Response::new(handle(request.into_body())));
            let answer = answer_after_request(Request::new(Body::from_stream(pieces)), &spools, handle).await.unwrap();
            assert_eq!(started.elapsed().as_secs(), 3);
            assert_eq!(axum::body::to_bytes(answer.into_body(), 9).await.unwrap(), expected);
        }
    }
}
