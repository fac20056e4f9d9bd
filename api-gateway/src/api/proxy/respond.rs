//! Builds responses in the format of Kubo.
//!
//! If an error occurs after a response has begun, Kubo reports it in a trailer. Clients in JavaScript do not read
//! trailers, and would take the incomplete response for a complete one. The proxy therefore closes the connection after
//! such an error. If the response consists of JSON documents, the last one describes the error, which Kubo's command
//! line shows.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream, Stream};
use http::header::{CONTENT_TYPE, HeaderValue, TRAILER};
use http::{HeaderMap, HeaderName, Response, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use pinfold_base::streamed::streamed;
use pinfold_common::formats::json::to_go_json;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::connector::ForwardReplyHead;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const ONE: HeaderValue = HeaderValue::from_static("1");
/// Header of responses that consist of several JSON documents.
const CHUNKED_OUTPUT: HeaderName = HeaderName::from_static("x-chunked-output");
/// Header of responses that are not JSON.
const STREAM_OUTPUT: HeaderName = HeaderName::from_static("x-stream-output");
/// Header with the size of the content. Clients need it to show their progress.
const CONTENT_BYTES: HeaderName = HeaderName::from_static("x-content-length");
const STREAM_ERROR: HeaderName = HeaderName::from_static("x-stream-error");

pub type Answer = Response<Body>;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorObject<'a> {
    message: &'a str,
    /// Error code of Kubo: 1 for an invalid request, 0 for any other error.
    code: u8,
    r#type: &'static str,
}

fn error_object(error: &Error) -> Vec<u8> {
    let code = u8::from(error.code == Code::InvalidArgument);
    to_go_json(&ErrorObject { message: &error.message, code, r#type: "error" })
}

pub fn error(error: &Error) -> Answer {
    let status = match error.code {
        // For clients of Kubo, status 404 means that the call does not exist.
        Code::NotFound => StatusCode::INTERNAL_SERVER_ERROR,
        code => StatusCode::from_u16(code.http()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
    };
    error_with_status(error, status)
}

pub fn error_with_status(error: &Error, status: StatusCode) -> Answer {
    let mut answer = document(error_object(error));
    *answer.status_mut() = status;
    answer
}

fn document(body: impl Into<Body>) -> Answer {
    let mut answer = Response::new(body.into());
    answer.headers_mut().insert(CONTENT_TYPE, JSON);
    answer
}

pub fn json(value: &impl Serialize) -> Answer {
    document(to_go_json(value))
}

pub fn nothing() -> Answer {
    document(Body::empty())
}

/// A complete response that also has an error in Kubo's trailer. Its documents say what has failed.
pub fn with_failure(documents: Vec<u8>, message: &'static str) -> Answer {
    let trailers = HeaderMap::from_iter([(STREAM_ERROR, HeaderValue::from_static(message))]);
    let frames = [Frame::data(Bytes::from(documents)), Frame::trailers(trailers)];
    let mut answer = document(Body::new(StreamBody::new(stream::iter(frames).map(Ok::<_, Error>))));
    answer.headers_mut().insert(TRAILER, HeaderValue::from_static("X-Stream-Error"));
    answer.headers_mut().insert(CHUNKED_OUTPUT, ONE);
    answer
}

/// Waits for the first item of a stream, so that an earlier error can still set the status of the response.
async fn begun<E>(mut items: BoxStream<'static, Result<Bytes, E>>) -> Result<BoxStream<'static, Result<Bytes, E>>>
where
    E: Send + 'static,
    Error: From<E>,
{
    match items.next().await {
        Some(Err(error)) => Err(error.into()),
        Some(Ok(first)) => Ok(stream::iter([Ok(first)]).chain(items).boxed()),
        None => Ok(stream::empty().boxed()),
    }
}

/// If a stream of JSON documents fails, adds a last document that describes the error, and then passes the error on.
fn with_error_object(documents: BoxStream<'static, Result<Bytes>>) -> BoxStream<'static, Result<Bytes>> {
    let documents = documents.flat_map(|document| match document {
        Ok(document) => stream::iter([Ok(document)]).left_stream(),
        Err(error) => {
            let last = Ok(Bytes::from(error_object(&error)));
            let failure = async move {
                // Lets the server send the last document before it closes the connection.
                tokio::task::yield_now().await;
                Err(error)
            };
            stream::iter([last]).chain(stream::once(failure)).right_stream()
        }
    });
    documents.boxed()
}

/// Streams JSON documents, one per line.
pub async fn lines(lines: BoxStream<'static, Result<Bytes>>) -> Result<Answer> {
    let mut answer = document(streamed(with_error_object(begun(lines).await?), None));
    answer.headers_mut().insert(CHUNKED_OUTPUT, ONE);
    Ok(answer)
}

/// Passes a response of Kubo on to the client.
pub fn forwarded(head: &ForwardReplyHead, data: BoxStream<'static, Result<Bytes>>) -> Result<Answer> {
    let status = u16::try_from(head.status).ok().and_then(|status| StatusCode::from_u16(status).ok());
    let status = status.ok_or_else(|| Error::internal(format!("Kubo answered with status {}", head.status)))?;
    let headers = head.headers.iter().filter_map(|header| {
        Some((
            HeaderName::from_bytes(header.key.as_bytes()).ok()?,
            HeaderValue::from_bytes(header.value.as_bytes()).ok()?,
        ))
    });
    let headers: HeaderMap = headers.collect();
    let is_json = headers.get(CONTENT_TYPE) == Some(&JSON);
    let mut answer = Response::new(streamed(if is_json { with_error_object(data) } else { data }, None));
    *answer.status_mut() = status;
    *answer.headers_mut() = headers;
    Ok(answer)
}

/// Streams one JSON document in pieces.
pub async fn pieces(pieces: BoxStream<'static, Result<Bytes>>) -> Result<Answer> {
    Ok(document(streamed(begun(pieces).await?, None)))
}

/// Streams a JSON list: `before`, the elements separated by commas, and `after`.
pub fn list(
    before: impl Into<Bytes>,
    elements: impl Stream<Item = Result<Vec<u8>>> + Send + 'static,
    after: &'static str,
) -> BoxStream<'static, Result<Bytes>> {
    let elements = elements.enumerate().map(|(at, element)| {
        let separator: &[u8] = if at == 0 { b"" } else { b"," };
        element.map(|element| Bytes::from([separator, element.trim_ascii_end()].concat()))
    });
    let end = Bytes::from_static(after.as_bytes());
    stream::iter([Ok(before.into())]).chain(elements).chain(stream::iter([Ok(end)])).boxed()
}

/// Streams data that is not JSON. Clients show `size_bytes` as the total size.
pub async fn data<E>(
    data: BoxStream<'static, Result<Bytes, E>>,
    media_type: &'static str,
    size_bytes: Option<u64>,
) -> Result<Answer>
where
    E: std::error::Error + Send + Sync + 'static,
    Error: From<E>,
{
    let mut answer = Response::new(streamed(begun(data).await?, None));
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    headers.insert(STREAM_OUTPUT, ONE);
    if let Some(size) = size_bytes {
        headers.insert(CONTENT_BYTES, HeaderValue::from(size));
    }
    Ok(answer)
}

/// Limits the time for a whole response. As after any timeout, a change may or may not have been made.
pub async fn within(limit: Option<Duration>, answer: impl Future<Output = Result<Answer>>) -> Result<Answer> {
    let Some(deadline) = limit.and_then(|limit| Instant::now().checked_add(limit)) else { return answer.await };
    // Clients of Kubo recognise this message.
    let too_late = |_| Error::outcome_unknown("context deadline exceeded");
    let answer = timeout_at(deadline, answer).await.map_err(too_late)??;
    // Such a response is complete already.
    if answer.headers().contains_key(TRAILER) {
        return Ok(answer);
    }
    Ok(answer.map(|body| {
        let data = stream::try_unfold(body.into_data_stream(), move |mut data| async move {
            let next = timeout_at(deadline, data.next()).await.map_err(too_late)?;
            let piece = next.transpose().map_err(|error| Error::internal(error.to_string()))?;
            Ok::<_, Error>(piece.map(|piece| (piece, data)))
        });
        streamed(data.boxed(), None)
    }))
}
