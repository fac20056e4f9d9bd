//! Builds responses in the format of IPFS Cluster: JSON documents, errors, and streams of JSON lines with a trailer for
//! errors.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue, TRAILER};
use http::{HeaderMap, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use pinfold_common::formats::json::{ErrorJson, to_go_json};
use pinfold_common::{Error, Result};
use serde::Serialize;

pub const STREAM_ERROR: HeaderName = HeaderName::from_static("x-stream-error");
const STREAM_ERROR_LINE: HeaderValue = HeaderValue::from_static("X-Stream-Error");
/// Header with the name of Pinfold's error code. Unlike the HTTP status, this code tells clients whether a failed
/// request may have taken effect.
const CODE: HeaderName = HeaderName::from_static("x-pinfold-code");
/// Header that is `true` if the response may lack recent changes.
const STALE: HeaderName = HeaderName::from_static("x-pinfold-stale");
const JSON: HeaderValue = HeaderValue::from_static("application/json");

pub type Answer = Response<Body>;

/// A response without a body and without a content type.
pub fn bare(status: StatusCode) -> Answer {
    let mut answer = Response::new(Body::empty());
    *answer.status_mut() = status;
    answer
}

pub fn document(status: StatusCode, body: impl Into<Body>) -> Answer {
    let mut answer = Response::new(body.into());
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, JSON);
    answer
}

pub fn json(value: &impl Serialize) -> Answer {
    document(StatusCode::OK, to_go_json(value))
}

/// Adds the header [`STALE`] if the response may lack recent changes.
pub fn mark_stale(mut answer: Answer, stale: bool) -> Answer {
    if stale {
        answer.headers_mut().insert(STALE, HeaderValue::from_static("true"));
    }
    answer
}

/// Creates a response with status 204. As in IPFS Cluster, it has a content type, but no body.
pub fn no_content() -> Answer {
    document(StatusCode::NO_CONTENT, Body::empty())
}

pub fn error(error: &Error) -> Answer {
    let status = StatusCode::from_u16(error.code.http()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    error_with_status(error, status)
}

/// Like [`error`], but with a status that differs from the usual status of the error.
pub fn error_with_status(error: &Error, status: StatusCode) -> Answer {
    let body = ErrorJson { code: status.as_u16(), message: error.message.clone() };
    let mut answer = document(status, to_go_json(&body));
    answer.headers_mut().insert(CODE, HeaderValue::from_static(error.code.name()));
    answer
}

/// Streams JSON lines as they become available. Each chunk contains complete lines.
///
/// An empty stream becomes status 204. An error before the first line becomes an error response. A later error is
/// reported in the trailer.
pub async fn stream(mut lines: BoxStream<'static, Result<Bytes>>) -> Answer {
    let mut answer = match lines.next().await {
        None => no_content(),
        Some(Err(failure)) => error(&failure),
        Some(Ok(first)) => document(StatusCode::OK, lines_body(first, lines, SuccessTrailer::Empty)),
    };
    answer.headers_mut().insert(TRAILER, STREAM_ERROR_LINE);
    answer
}

/// Turns an error in the trailer into a last line, and then breaks the response off. A proxy may drop the trailer.
pub fn with_visible_failure(answer: Answer) -> Answer {
    if answer.status() != StatusCode::OK || !answer.headers().contains_key(TRAILER) {
        return answer;
    }
    let expose = |frame: Result<Frame<Bytes>, axum::Error>| {
        let trailer = frame.as_ref().ok().and_then(|frame| frame.trailers_ref()?.get(STREAM_ERROR));
        let Some(trailer) = trailer.filter(|trailer| !trailer.is_empty()) else {
            return futures::stream::iter([frame]).left_stream();
        };
        let message = String::from_utf8_lossy(trailer.as_bytes()).into_owned();
        // Clients would take a line of JSON for an element of the list.
        let line = Frame::data(format!("error: {message}\n").into());
        let failure = async move {
            // Lets the server send the line before it closes the connection.
            tokio::task::yield_now().await;
            Err(axum::Error::new(message))
        };
        futures::stream::iter([Ok(line)]).chain(futures::stream::once(failure)).right_stream()
    };
    answer.map(|body| Body::new(StreamBody::new(BodyStream::new(body).flat_map(expose))))
}

/// The form of the `X-Stream-Error` trailer after a successful stream.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SuccessTrailer {
    Empty,
    Absent,
}

/// A body of JSON lines, followed by the trailer `X-Stream-Error`.
pub fn lines_body(first: Bytes, rest: BoxStream<'static, Result<Bytes>>, on_success: SuccessTrailer) -> Body {
    Body::new(Lines { first: Some(first).filter(|first| !first.is_empty()), rest: Some(rest), on_success })
}

struct Lines {
    first: Option<Bytes>,
    /// The remaining data of the response. `None` after the stream has ended.
    rest: Option<BoxStream<'static, Result<Bytes>>>,
    on_success: SuccessTrailer,
}

impl http_body::Body for Lines {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }
        let Some(rest) = &mut self.rest else { return Poll::Ready(None) };
        let next = ready!(Pin::new(rest).poll_next(context));
        if let Some(Ok(lines)) = next {
            return Poll::Ready(Some(Ok(Frame::data(lines))));
        }
        self.rest = None;
        let value = match next.and_then(Result::err) {
            Some(failure) => trailer_value(&failure.message),
            None if self.on_success == SuccessTrailer::Absent => return Poll::Ready(None),
            None => HeaderValue::from_static(""),
        };
        let trailers: HeaderMap = [(STREAM_ERROR, value)].into_iter().collect();
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}

/// Converts an error message to a header value, which must not contain control characters.
fn trailer_value(message: &str) -> HeaderValue {
    let line: String = message.chars().map(|character| if character.is_control() { ' ' } else { character }).collect();
    HeaderValue::from_bytes(line.as_bytes()).unwrap_or(HeaderValue::from_static("failed"))
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http_body_util::BodyExt;

    use super::*;

    async fn read(items: Vec<Result<&'static str>>) -> (u16, String, Option<String>) {
        let lines = stream::iter(items).map(|item| item.map(Bytes::from)).boxed();
        let answer = super::stream(lines).await;
        assert_eq!(answer.headers()[CONTENT_TYPE], "application/json");
        assert_eq!(answer.headers()[TRAILER], "X-Stream-Error");
        let status = answer.status().as_u16();
        let body = answer.into_body().collect().await.unwrap();
        let trailer = body.trailers().map(|trailers| trailers[STREAM_ERROR].to_str().unwrap().to_owned());
        (status, String::from_utf8(body.to_bytes().to_vec()).unwrap(), trailer)
    }

    #[tokio::test]
    async fn stream_errors_are_in_the_response_before_the_first_line_and_in_the_trailer_after_it() {
        let failure = || Err(Error::internal("disk\nbroke"));
        assert_eq!(read(vec![Ok("1\n"), Ok("2\n")]).await, (200, "1\n2\n".into(), Some(String::new())));
        assert_eq!(read(vec![Ok("1\n"), failure()]).await, (200, "1\n".into(), Some("disk broke".into())));
        assert_eq!(read(vec![]).await, (204, String::new(), None));
        let body = "{\"code\":500,\"message\":\"disk\\nbroke\"}\n".to_owned();
        assert_eq!(read(vec![failure()]).await, (500, body, None));
    }

    #[test]
    fn a_header_shows_whether_a_failed_request_may_have_taken_effect() {
        for (failure, code) in
            [(Error::unavailable(""), "unavailable"), (Error::outcome_unknown(""), "outcome_unknown")]
        {
            let answer = error(&failure);
            assert_eq!((answer.status().as_u16(), answer.headers()[CODE].to_str().unwrap()), (500, code));
        }
    }

    #[tokio::test]
    async fn behind_a_proxy_a_broken_list_names_its_error_and_breaks_off() {
        let lines = futures::stream::iter([Ok(Bytes::from("1\n")), Err(Error::unavailable("gone"))]);
        let body = with_visible_failure(super::stream(lines.boxed()).await).into_body();
        let pieces: Vec<_> = body.into_data_stream().map(Result::ok).collect().await;
        assert_eq!(pieces, [Some("1\n".into()), Some("error: gone\n".into()), None::<Bytes>]);
    }
}
