//! Keeps an upload going while its client does not read the response. Many clients read only after they have sent
//! everything, and a handler whose lines have filled the connection would stop reading: both sides would wait.

use std::future::ready;

use axum::body::Body;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use http::{Request, Response};
use http_body::{Body as _, Frame};
use http_body_util::{BodyStream, StreamBody};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::spool::{Spool, Spools};
use crate::watched_request::{WatchedRequest, watch};

/// Consecutive frames of a response.
type Frames = BoxStream<'static, Result<Frame<Bytes>, axum::Error>>;

/// Passes a request to `handle`. Until its body ends, what the client has not taken of the response waits
/// in `spools`.
pub async fn answer_during_request<F>(
    request: Request<Body>,
    spools: &Spools,
    handle: impl FnOnce(Request<Body>) -> F,
) -> Response<Body>
where
    F: Future<Output = Response<Body>>,
{
    let (watched, mut request) = watch(request);
    let answer = handle(watched).await;
    if answer.body().size_hint().exact().is_some() || request.has_ended() {
        request.discard_rest();
        return answer;
    }
    answer.map(|body| {
        let (client, sections) = mpsc::channel(1);
        let task = AbortOnDropHandle::new(tokio::spawn(pass_on(body, request, spools.clone(), client)));
        // The task ends with the response.
        let sections = stream::unfold((sections, task), |(mut sections, task)| async move {
            Some((sections.recv().await?, (sections, task)))
        });
        Body::new(StreamBody::new(sections.flatten().fuse()))
    })
}

async fn pass_on(answer: Body, mut request: WatchedRequest, spools: Spools, client: mpsc::Sender<Frames>) {
    let mut frames = BodyStream::new(answer).boxed();
    let mut spool = spools.start();
    let rest = loop {
        let next = tokio::select! {
            biased;
            Ok(room) = client.reserve(), if !spool.is_empty() => {
                room.send(frames_of(std::mem::replace(&mut spool, spools.start())));
                continue;
            }
            () = request.end() => break frames,
            next = frames.next() => next,
        };
        match next {
            Some(Ok(frame)) if frame.is_data() => {
                if let Err(error) = spool.push(&frame.into_data().unwrap_or_default()).await {
                    tracing::warn!(%error, "an upload waits until its client reads the response");
                    break frames;
                }
            }
            last => {
                drop(frames);
                break end_with(last);
            }
        }
    };
    request.discard_rest();
    // This fails only if the client has disconnected.
    let _ = client.send(frames_of(spool).chain(rest).boxed()).await;
}

fn frames_of(spool: Spool) -> Frames {
    spool.into_stream().map_ok(Frame::data).map_err(axum::Error::new).boxed()
}

/// `last` has the trailers or the error with which a response has ended, if any.
fn end_with(last: Option<Result<Frame<Bytes>, axum::Error>>) -> Frames {
    let delayed = async move {
        // Lets the server send the data before an error closes the connection.
        tokio::task::yield_now().await;
        last
    };
    stream::once(delayed).filter_map(ready).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn without_a_temporary_file_the_response_still_arrives_whole() {
        let folder = tempfile::tempdir().unwrap();
        let spools = Spools::new(&folder.path().join("missing"));
        let pieces: Vec<Vec<u8>> = (0..10).map(|byte| vec![byte; 100_000]).collect();
        let upload = Body::from_stream(stream::iter(pieces.clone()).map(std::io::Result::Ok));
        let echo = |request: Request<Body>| ready(Response::new(request.into_body()));

        let answer = answer_during_request(Request::new(upload), &spools, echo).await;

        assert!(axum::body::to_bytes(answer.into_body(), usize::MAX).await.unwrap() == pieces.concat());
    }
}
