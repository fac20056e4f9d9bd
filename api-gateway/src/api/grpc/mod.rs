//! The gRPC API `pinfold.api.v1`, with the standard health and reflection services. Web pages call it with gRPC-web.

mod accounts;
mod add;
mod cluster;
mod content;
mod names;
mod pins;
mod repin;
mod state;

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use metrics::Counter;
use pinfold_common::model::phrases::HTTP2_FOR_PROXIES;
use pinfold_common::model::pin::MAX_REQUEST_KEY_BYTES;
use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::essential;
use pinfold_common::{Code, Error, Result};
use pinfold_http::{Cors, is_grpc, is_grpc_web};
use pinfold_proto::api::accounts_server::AccountsServer;
use pinfold_proto::api::add_server::AddServer;
use pinfold_proto::api::cluster_server::ClusterServer;
use pinfold_proto::api::content_server::ContentServer;
use pinfold_proto::api::names_server::NamesServer;
use pinfold_proto::api::pins_server::PinsServer;
use pinfold_proto::api::repin_server::RepinServer;
use pinfold_proto::api::state_server::StateServer;
use pinfold_proto::{DESCRIPTORS, PERMISSIONS};
use tonic::Status;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tonic_web::GrpcWebLayer;
use tower::{Layer as _, Service as _, ServiceExt as _, service_fn};

use crate::api::revocation::{revocable_request, revocable_response};
use crate::auth::{Access, AccessControl, User};
use crate::cluster::Cluster;
use crate::operations::Operations;

/// The health service needs no credentials, like `GET /health`.
const HEALTH_PATH: &str = "/grpc.health.v1.Health/";
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// Metadata key for the name of Pinfold's error code.
const CODE: HeaderName = HeaderName::from_static("pinfold-code");
/// Headers that clients in web pages send with each call.
const WEB_PAGE_HEADERS: [HeaderName; 5] = [
    CONTENT_TYPE,
    AUTHORIZATION,
    HeaderName::from_static("x-grpc-web"),
    HeaderName::from_static("x-user-agent"),
    HeaderName::from_static("grpc-timeout"),
];

pub struct Grpc {
    routes: Routes,
    access_control: Arc<AccessControl>,
    /// CORS rules for web pages that call gRPC methods.
    cors: Cors,
    requests: Counter,
}

impl Grpc {
    pub fn new(
        operations: &Operations,
        access_control: Arc<AccessControl>,
        cors: &Cors,
        shutdown: Shutdown,
    ) -> Result<Grpc> {
        let requests = metrics::counter!("pinfold_gateway_requests_total", "api" => "grpc", "status" => "any");
        // The configured methods and headers are those of the REST API, but gRPC-web needs others.
        let layer = cors.layer.clone().allow_methods([Method::POST]).allow_headers(WEB_PAGE_HEADERS);
        let cors = Cors { layer: layer.expose_headers([GRPC_STATUS, GRPC_MESSAGE, CODE]), ..cors.clone() };
        Ok(Grpc { routes: routes(operations, &access_control, shutdown)?, access_control, cors, requests })
    }

    pub async fn answer(self: Arc<Grpc>, request: Request<Body>) -> Response<Body> {
        if !is_grpc_web(&request) && !is_preflight(&request) {
            return self.call(request).await;
        }
        let cors = self.cors.layer.clone();
        let calls = service_fn(move |request: Request<tonic::body::Body>| {
            let this = self.clone();
            async move { Ok::<_, Infallible>(this.call(request.map(Body::new)).await.map(tonic::body::Body::new)) }
        });
        match cors.layer(GrpcWebLayer::new().layer(calls)).oneshot(request).await {
            Ok(response) => response.map(Body::new),
            Err(never) => match never {},
        }
    }

    async fn call(&self, request: Request<Body>) -> Response<Body> {
        self.requests.increment(1);
        let (parts, body) = request.into_parts();
        let head = Request::from_parts(parts, ());
        let user = match self.admit(&head).await {
            Ok(user) => user,
            Err(error) => return Status::from(error).into_http(),
        };
        let revoked = self.access_control.revocation(&user);
        let body = revocable_request(body, head.extensions(), self.access_control.revocation(&user));
        let mut request = head.map(|()| body);
        request.extensions_mut().insert(user);
        // `Routes` is always ready, so there is no need for `poll_ready`.
        match self.routes.clone().call(request).await {
            Ok(response) => {
                mark_undecodable_as_invalid(response).map(|body| revocable_response(Body::new(body), revoked))
            }
            Err(never) => match never {},
        }
    }

    async fn admit(&self, request: &Request<()>) -> Result<User> {
        // The protection against cross-site requests does not cover GET, because GET requests normally change nothing.
        // gRPC calls can make changes, so they must not use GET.
        if request.method() != Method::POST {
            return Err(Error::invalid("gRPC requests must use the method POST"));
        }
        let path = request.uri().path();
        let access = if is_health_check(request) { Access::Open } else { Access::Restricted };
        let user = self.access_control.admit(request, access).await?;
        // The health and reflection services need no permission, so `PERMISSIONS` does not contain them.
        if let Ok(at) = PERMISSIONS.binary_search_by_key(&path, |(method, _)| method) {
            user.require_role(PERMISSIONS[at].1)?;
        }
        Ok(user)
    }
}

/// Answers a call that a proxy has passed on with HTTP/1. Returns `None` for all other requests.
pub fn refuse_without_http2<B>(request: &Request<B>) -> Option<Response<Body>> {
    let is_call = request.headers().get(CONTENT_TYPE)?.as_bytes().starts_with(b"application/grpc");
    let has_method = ["/pinfold.", "/grpc."].iter().any(|package| request.uri().path().starts_with(package));
    if !is_call || !has_method || is_grpc(request) {
        return None;
    }
    let error = Error::rejected(format!("gRPC needs HTTP/2, but a proxy has used HTTP/1; {HTTP2_FOR_PROXIES}"));
    let mut answer = Status::from(error).into_http();
    *answer.status_mut() = StatusCode::BAD_REQUEST;
    Some(answer)
}

pub fn is_health_check<B>(request: &Request<B>) -> bool {
    request.uri().path().starts_with(HEALTH_PATH)
}

/// Whether the request is a CORS preflight, with which a browser asks whether a web page may call a method.
pub fn is_preflight<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();
    Cors::is_preflight(request) && PERMISSIONS.binary_search_by_key(&path, |(method, _)| method).is_ok()
}

/// The user that `Grpc::call` attached to the request.
fn user_of<T>(request: &tonic::Request<T>) -> Result<User> {
    let user = request.extensions().get::<User>().cloned();
    user.ok_or_else(|| Error::internal("the request has no user attached"))
}

/// Checks the length of an idempotency key.
fn check_key(key: &[u8]) -> Result<()> {
    if key.len() > MAX_REQUEST_KEY_BYTES {
        return Err(Error::invalid(format!("request_key: longer than {MAX_REQUEST_KEY_BYTES} bytes")));
    }
    Ok(())
}

/// Reports messages that cannot be decoded as INVALID_ARGUMENT. tonic reports them as INTERNAL.
fn mark_undecodable_as_invalid<B>(mut response: Response<B>) -> Response<B> {
    let is_undecodable = response.headers().get(GRPC_MESSAGE).is_some_and(|message| {
        let message = message.as_bytes();
        message.starts_with(b"failed%20to%20decode%20Protobuf") || message.starts_with(b"failed to decode Protobuf")
    });
    if is_undecodable {
        response.headers_mut().insert(GRPC_STATUS, HeaderValue::from(tonic::Code::InvalidArgument as i32));
        response.headers_mut().insert(CODE, HeaderValue::from_static(Code::InvalidArgument.name()));
    }
    response
}

/// The services that clients can discover by reflection. `DESCRIPTORS` also contains the internal services.
const PUBLIC_SERVICES: [&str; 8] = [
    "pinfold.api.v1.Accounts",
    "pinfold.api.v1.Cluster",
    "pinfold.api.v1.Pins",
    "pinfold.api.v1.Add",
    "pinfold.api.v1.Content",
    "pinfold.api.v1.Names",
    "pinfold.api.v1.Repin",
    "pinfold.api.v1.State",
];

fn routes(operations: &Operations, access_control: &Arc<AccessControl>, shutdown: Shutdown) -> Result<Routes> {
    let (reporter, health) = tonic_health::server::health_reporter();
    let reporting = report_health(operations.cluster.clone(), reporter, shutdown.clone());
    tokio::spawn(essential("health reporter", reporting, shutdown));
    let cluster_service = ClusterServer::new(cluster::ClusterApi(operations.clone()));
    let pins_service = PinsServer::new(pins::PinsApi(operations.clone()));
    let state_service = StateServer::new(state::StateApi(operations.clone()));
    let add_service = AddServer::new(add::AddApi(operations.clone()));
    let repin_service = RepinServer::new(repin::RepinApi(operations.clone()));
    let mut routes = Routes::new(cluster_service.max_decoding_message_size(MAX_MESSAGE_BYTES))
        .add_service(pins_service.max_decoding_message_size(pins::MAX_REQUEST_BYTES))
        .add_service(state_service.max_decoding_message_size(MAX_MESSAGE_BYTES))
        .add_service(add_service.max_decoding_message_size(MAX_MESSAGE_BYTES))
        .add_service(repin_service.max_decoding_message_size(MAX_MESSAGE_BYTES))
        .add_service(NamesServer::new(names::NamesApi(operations.clone())))
        .add_service(ContentServer::new(content::ContentApi(operations.clone())))
        .add_service(AccountsServer::new(accounts::AccountsApi(operations.clone(), access_control.clone())))
        .add_service(health);
    let failed = |error| Error::internal(format!("cannot start the gRPC reflection service: {error}"));
    routes = routes.add_service(reflection().build_v1().map_err(failed)?);
    // Older clients support only the v1alpha version of reflection.
    routes = routes.add_service(reflection().build_v1alpha().map_err(failed)?);
    Ok(routes.prepare())
}

fn reflection() -> tonic_reflection::server::Builder<'static> {
    let builder = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .with_service_name("grpc.health.v1.Health");
    PUBLIC_SERVICES.into_iter().fold(builder, |builder, name| builder.with_service_name(name))
}

/// Updates the health service whenever the readiness of consensus-svc changes. The empty service name stands for the
/// whole server.
async fn report_health(cluster: Arc<Cluster>, reporter: HealthReporter, shutdown: Shutdown) {
    let mut views = cluster.peers.subscribe();
    loop {
        let is_ready = views.borrow_and_update().ready;
        let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
        for name in PUBLIC_SERVICES.into_iter().chain([""]) {
            reporter.set_service_status(name, status).await;
        }
        match shutdown.race(views.changed()).await {
            Some(Ok(())) => {}
            Some(Err(_)) | None => return,
        }
    }
}
