//! The public APIs. Each API parses its protocol, calls an operation and encodes the result. APIs do not use each
//! other.
//!
//! To add an API, create a folder here and a section in the configuration, and serve it with
//! [`pinfold_http::serve`].

mod dav;
#[cfg(test)]
mod description;
mod downloads;
mod grpc;
mod multipart;
mod pin_options;
mod pinning;
mod pipeline;
mod proxy;
mod rest;
mod revocation;
mod web;

pub use pinning::Pinning;
#[cfg(test)]
pub use pinning::ROUTES as PINNING_ROUTES;
pub use proxy::Proxy;

#[cfg(test)]
pub use proxy::{CALLS, KUBO_READS};
#[cfg(test)]
pub use rest::ROUTES;

use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use http::{Request, Response};
use metrics::Histogram;
use pinfold_common::Result;
use pinfold_common::shutdown::Shutdown;
use pinfold_http::{Handler, is_grpc};

use self::dav::Dav;
use self::grpc::Grpc;
use self::pipeline::{in_span, span_of};
use self::rest::Rest;
use self::web::{Web, is_for_web_page};
use crate::auth::AccessControl;
use crate::config::Config;
use crate::operations::Operations;

/// The REST and gRPC APIs, WebDAV and the web page, which share a port. gRPC requests are recognised by their content
/// type.
#[derive(Clone)]
pub struct RestAndGrpc {
    rest: Arc<Rest>,
    grpc: Arc<Grpc>,
    web: Arc<Web>,
    dav: Arc<Dav>,
    is_traced: bool,
    durations: Durations,
}

/// Time from the arrival of a request to the start of its response.
#[derive(Clone)]
struct Durations {
    rest: Histogram,
    grpc: Histogram,
    web: Histogram,
    dav: Histogram,
}

impl RestAndGrpc {
    pub fn new(
        config: &Config,
        operations: Operations,
        access_control: Arc<AccessControl>,
        shutdown: Shutdown,
    ) -> Result<RestAndGrpc> {
        let grpc = Grpc::new(&operations, access_control.clone(), &config.rest.cors, shutdown.clone())?;
        let web = Arc::new(Web::new(config, operations.clone(), access_control.clone(), shutdown));
        let dav = Arc::new(Dav::new(config, operations.clone(), access_control.clone()));
        let rest = Arc::new(Rest::new(config, operations, access_control));
        let durations = Durations {
            rest: metrics::histogram!("pinfold_gateway_request_seconds", "api" => "rest"),
            grpc: metrics::histogram!("pinfold_gateway_request_seconds", "api" => "grpc"),
            web: metrics::histogram!("pinfold_gateway_request_seconds", "api" => "web"),
            dav: metrics::histogram!("pinfold_gateway_request_seconds", "api" => "webdav"),
        };
        Ok(RestAndGrpc { rest, grpc: Arc::new(grpc), web, dav, is_traced: config.is_traced, durations })
    }

    async fn answer(self, request: Request<Body>) -> Response<Body> {
        let started = Instant::now();
        let (duration, answer) = if is_grpc(&request) || grpc::is_preflight(&request) {
            (self.durations.grpc, self.grpc.answer(request).await)
        } else if let Some(refusal) = grpc::refuse_without_http2(&request) {
            (self.durations.grpc, refusal)
        } else if is_for_web_page(&request) {
            // Box this large future. Otherwise, every request to the APIs would reserve memory for it.
            (self.durations.web, Box::pin(self.web.answer(request)).await)
        } else if dav::is_for_dav(&request) {
            (self.durations.dav, Box::pin(self.dav.answer(request)).await)
        } else {
            (self.durations.rest, self.rest.answer(request).await)
        };
        duration.record(started.elapsed());
        answer
    }
}

impl Handler for RestAndGrpc {
    fn is_health_check<B>(request: &Request<B>) -> bool {
        if is_grpc(request) { grpc::is_health_check(request) } else { pipeline::is_health_check(request) }
    }

    async fn handle(self, request: Request<Body>) -> Response<Body> {
        if !self.is_traced {
            return self.answer(request).await;
        }
        let span = span_of(&request);
        in_span(span, Box::pin(self.answer(request))).await
    }
}
