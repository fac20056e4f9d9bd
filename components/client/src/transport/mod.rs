//! Carries gRPC calls over HTTP/2, or as gRPC-web if a reverse proxy passes only HTTP/1.1.

mod proxied;
mod web;

use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, CONTENT_TYPE, SERVER, TE, VIA};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use pinfold_base::{Code, Error};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::{Service, ServiceExt as _};

use crate::credentials::Credentials;

pub(crate) use web::Web;

/// A method that changes nothing, and that a peer answers at once.
const PROBE: &str = "/grpc.health.v1.Health/Check";
/// The frame of an empty message.
const EMPTY_MESSAGE: &str = "\0\0\0\0\0";

/// What to check if an upload through a proxy breaks.
pub(crate) const PROXY_LIMITS: &str = "a proxy may limit the size or the time of a request: nginx needs \
    `client_max_body_size 0;`, and Traefik `readTimeout: 0`";

/// The connection below the gRPC services of a [`Client`](crate::Client).
#[derive(Clone)]
pub struct Transport(pub(crate) Route);

#[derive(Clone)]
pub(crate) enum Route {
    Direct(Channel),
    /// Through a proxy that passes gRPC.
    Proxied(Channel),
    Web(Web),
}

/// What has answered a harmless call.
pub(crate) enum Probed {
    Peer { has_proxy: bool },
    Other(StatusCode),
    Nothing,
}

impl Route {
    async fn send(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        match self {
            Route::Proxied(channel) if !is_upload(request.uri()) => proxied::send(channel, request).await,
            Route::Direct(channel) | Route::Proxied(channel) => {
                channel.oneshot(request).await.map_err(|error| Status::from_error(Box::new(error)))
            }
            Route::Web(web) => web.send(request).await,
        }
    }

    /// The credentials are for a proxy that checks them.
    pub async fn probe(self, credentials: &Credentials) -> Probed {
        let mut request = Request::post(PROBE).header(CONTENT_TYPE, "application/grpc").header(TE, "trailers");
        if let Some(value) = credentials.header() {
            request = request.header(AUTHORIZATION, value);
        }
        let Ok(request) = request.body(Body::new(EMPTY_MESSAGE.to_owned())) else { return Probed::Nothing };
        let Ok((head, mut body)) = self.send(request).await.map(Response::into_parts) else { return Probed::Nothing };
        if head.status != StatusCode::OK || !is_grpc(&head.headers) {
            return Probed::Other(head.status);
        }
        // A connection with HTTP/1.1 can be used again only after the whole response.
        while let Some(Ok(_)) = body.frame().await {}
        Probed::Peer { has_proxy: head.headers.contains_key(SERVER) || head.headers.contains_key(VIA) }
    }
}

impl Service<Request<Body>> for Transport {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let sending = self.0.clone().send(request);
        async move {
            let response = sending.await?;
            if is_grpc(response.headers()) { Ok(response) } else { Err(refusal(response.status()).into()) }
        }
        .boxed()
    }
}

/// Whether the request of a method is a stream.
fn is_upload(method: &http::Uri) -> bool {
    let name = method.path().trim_start_matches("/pinfold.api.v1.");
    matches!(name, "Add/Add" | "Add/Upload" | "Names/Upload" | "State/RestorePins")
}

fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// Explains a response that is no gRPC. It usually comes from a proxy.
pub(crate) fn refusal(status: StatusCode) -> Error {
    let (code, advice) = match status.as_u16() {
        300..=399 => (Code::Rejected, "if it is a proxy with TLS, begin --host with https://"),
        401 | 407 => (Code::Unauthenticated, "a proxy asks for its own credentials"),
        403 => (Code::PermissionDenied, "a proxy refuses the request"),
        408 | 413 => (Code::Rejected, PROXY_LIMITS),
        429 | 503 => (Code::Unavailable, "it is busy, or it is a proxy without a peer that is ready"),
        499.. => {
            let limits = "`proxy_read_timeout` in nginx or `readTimeout: 0` in Traefik";
            let why = format!("if it is a proxy, its peer is down, or the request needs {limits}");
            return Error::outcome_unknown(format!("the server answers with status {}; {why}", status.as_u16()));
        }
        _ => (Code::Rejected, "if it is a proxy, it must pass all paths to the REST API of a peer"),
    };
    Error::new(code, format!("the server answers {status}; {advice}"))
}
