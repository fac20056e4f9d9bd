//! Makes calls as gRPC-web over HTTP/1.1. The replies begin only after the last request of a call.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http::header::{TE, VIA};
use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt as _;
use pinfold_base::error::root_cause;
use pinfold_base::{Error, http_client};
use pinfold_proto::MAX_MESSAGE_BYTES;
use pinfold_proto::phrases::HTTP2_FOR_PROXIES;
use tokio::sync::oneshot;
use tokio_util::codec::LengthDelimitedCodec;
use tokio_util::io::StreamReader;
use tonic::Status;
use tonic::body::Body;
use tonic_web::{GrpcWebCall, GrpcWebClientService};
use tower::{ServiceExt as _, service_fn};

use super::{PROXY_LIMITS, is_upload};
use crate::tls::Connector;

/// The method whose requests depend on its replies.
const DUPLEX: &str = "/pinfold.api.v1.Add/Upload";
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
/// HTTP/1.1 has no pings, so TCP must notice a dead line.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub struct Web {
    client: reqwest::Client,
    origin: Arc<str>,
    /// Maximum time until a response begins. As with HTTP/2, it does not limit uploads.
    timeout: Option<Duration>,
}

impl Web {
    pub fn new(authority: &str, tls: Option<&Connector>, timeout: Option<Duration>) -> Result<Web, String> {
        let mut builder = http_client::http1_only(reqwest::Client::builder())
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_DEADLINE)
            .tcp_keepalive(KEEP_ALIVE);
        // By default, an upload would fail when the peer takes no data for 30 seconds.
        #[cfg(target_os = "linux")]
        {
            builder = builder.tcp_user_timeout(None);
        }
        if let Some(connector) = tls {
            builder = builder.tls_backend_preconfigured(connector.for_http1());
        }
        let origin = format!("{}://{authority}", if tls.is_some() { "https" } else { "http" });
        Ok(Web { client: builder.build().map_err(|error| error.to_string())?, origin: origin.into(), timeout })
    }

    pub async fn send(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        if request.uri().path() == DUPLEX {
            return Err(Error::rejected(format!("this call needs a proxy with HTTP/2; {HTTP2_FOR_PROXIES}")).into());
        }
        let service = GrpcWebClientService::new(service_fn(move |request| self.clone().post(request)));
        Ok(service.oneshot(request).await?.map(|body| Body::new(Body::new(body).map_err(broken_off))))
    }

    async fn post(self, request: Request<GrpcWebCall<Body>>) -> Result<Response<reqwest::Body>, Status> {
        let (mut head, body) = request.into_parts();
        head.headers.remove(TE);
        // Tells the peer about the proxy, which may not do so itself.
        head.headers.insert(VIA, HeaderValue::from_static("1.1 proxy"));
        let (end, _is_awaited) = oneshot::channel();
        let body = reqwest::Body::wrap_stream(unless_cancelled(Body::new(body), end));
        let sending =
            self.client.post(format!("{}{}", self.origin, head.uri.path())).headers(head.headers).body(body).send();
        let limit = self.timeout.filter(|_| !is_upload(&head.uri)).unwrap_or(Duration::MAX);
        let too_late = |_| Status::cancelled(tonic::TimeoutExpired(()).to_string());
        let response = tokio::time::timeout(limit, sending).await.map_err(too_late)?.map_err(broken)?;
        Ok(Response::from(response).map(in_frames))
    }
}

/// Cuts a response between its frames. tonic-web keeps all data until a piece happens to end with a frame.
fn in_frames(body: reqwest::Body) -> reqwest::Body {
    // A frame has a byte of flags, four bytes with the length, and the message.
    let frames = LengthDelimitedCodec::builder()
        .length_field_offset(1)
        .length_adjustment(5)
        .num_skip(0)
        .max_frame_length(MAX_MESSAGE_BYTES)
        .new_read(StreamReader::new(body.into_data_stream().map_err(std::io::Error::other)));
    reqwest::Body::wrap_stream(frames)
}

/// Ends with an error if nobody waits for the response any more. After a proper end, the peer would pin a truncated file.
fn unless_cancelled(body: Body, end: oneshot::Sender<()>) -> impl Stream<Item = Result<Bytes, Status>> + Send {
    let last = async move { end.send(()).map(|()| Bytes::new()).map_err(|()| Status::cancelled("cancelled")) };
    body.into_data_stream().chain(stream::once(last))
}

/// Marks a failure of a response as one of the connection, after which callers connect again.
fn broken_off(cause: Status) -> Status {
    let mut status = Status::unknown("the response has broken off");
    status.set_source(Arc::new(std::io::Error::other(cause.message().to_owned())));
    status
}

fn broken(error: reqwest::Error) -> Status {
    let cause = root_cause(&error).to_string();
    let mut status = if error.is_connect() {
        Status::unavailable(cause)
    } else {
        Status::unknown(format!("{cause}; {PROXY_LIMITS}"))
    };
    status.set_source(Arc::new(error));
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_request_of_a_cancelled_call_has_no_proper_end() {
        for is_awaited in [true, false] {
            let (end, has_ended) = oneshot::channel();
            let _caller = is_awaited.then_some(has_ended);
            let pieces: Vec<_> = unless_cancelled(Body::new("a".to_owned()), end).collect().await;
            assert_eq!(pieces.iter().all(Result::is_ok), is_awaited);
        }
    }

    #[test]
    fn a_response_that_breaks_off_is_worth_another_attempt() {
        assert!(matches!(broken_off(Status::internal("tonic-web")).into(), crate::Failure::Broken(_)));
    }

    #[tokio::test]
    async fn a_response_is_cut_between_its_frames() {
        let frames = ["\0\0\0\0\x02ab", "\0\0\0\0\0"];
        let pieces: Vec<Bytes> = in_frames(frames.concat().into()).into_data_stream().try_collect().await.unwrap();
        assert_eq!(pieces, frames);
    }
}
