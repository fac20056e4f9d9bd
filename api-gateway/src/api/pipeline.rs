//! Steps that the HTTP APIs share: tracing, access control, CORS, finding the route of a request, and counting
//! responses.

use std::convert::Infallible;

use axum::body::Body;
use futures::FutureExt as _;
use http::header::{ORIGIN, RETRY_AFTER, VARY, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use metrics::Counter;
use pinfold_common::model::pin::MAX_REQUEST_KEY_BYTES;
use pinfold_common::telemetry::trace::{continue_caller, record_status};
use pinfold_common::{Error, Result};
use pinfold_http::Cors;
use tower::{Layer as _, ServiceExt as _, service_fn};
use tracing::{Instrument as _, Span};

use crate::api::revocation::{revocable_request, revocable_response};
use crate::auth::{Access, AccessControl, Refusal, User};

/// Header that makes retries safe: requests with the same value are applied only once.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// Placeholder for the rest of a path.
const PATH: &str = "{path}";

/// Creates the tracing span of a request. If the client sent a trace ID, the span becomes a part of the client's trace.
pub fn span_of(request: &Request<Body>) -> Span {
    let span = tracing::info_span!("request", method = %request.method(), path = request.uri().path());
    continue_caller(&span, request.headers());
    span
}

/// Answers a request within its span.
pub async fn in_span(span: Span, answering: impl Future<Output = Response<Body>>) -> Response<Body> {
    let answer = answering.instrument(span.clone()).await;
    record_status(&span, answer.status());
    answer
}

/// Whether the request is a health check of an HTTP API. Health checks need no credentials.
pub fn is_health_check<B>(request: &Request<B>) -> bool {
    request.method() == Method::GET && request.uri().path() == "/health"
}

/// Answers a request with `answer` if its credentials are valid and no foreign web page has sent it. Otherwise,
/// `refuse` builds the response from a status and a message, in the format of the API.
///
/// If the credentials are revoked while the body of the request or the response is being sent, the transfer fails.
pub async fn with_access_control<F: Future<Output = Response<Body>>>(
    access_control: &AccessControl,
    cors: &Cors,
    request: Request<Body>,
    refuse: impl FnOnce(StatusCode, &str) -> Response<Body>,
    answer: impl Fn(Request<Body>, User) -> F,
) -> Response<Body> {
    let is_open = request.method() == Method::OPTIONS || is_health_check(&request);
    let access = if is_open { Access::Open } else { Access::Restricted };
    let (parts, body) = request.into_parts();
    let head = Request::from_parts(parts, ());
    let user = match access_control.admit(&head, access).await {
        Ok(user) => user,
        Err(refusal) => return refused(&refusal, refuse),
    };
    let body = revocable_request(body, head.extensions(), access_control.revocation(&user));
    let request = head.map(|()| body);
    let answer = with_cors(cors, request, |request| answer(request, user.clone())).await;
    answer.map(|body| revocable_response(body, access_control.revocation(&user)))
}

/// Builds the response to a refused request. Its headers tell the client how to log in, or when to try again.
fn refused(refusal: &Refusal, refuse: impl FnOnce(StatusCode, &str) -> Response<Body>) -> Response<Body> {
    let denied = match refusal {
        Refusal::Denied(denied) => denied,
        Refusal::Browser(refusal) => return refuse(StatusCode::FORBIDDEN, &refusal.to_string()),
    };
    let mut response = refuse(denied.status(), denied.message());
    for challenge in denied.challenges() {
        response.headers_mut().append(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
    }
    if let Some(seconds) = denied.retry_after_seconds() {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

/// Answers a request with `answer`, and adds the CORS headers that browsers need.
pub async fn with_cors<F: Future<Output = Response<Body>>>(
    cors: &Cors,
    request: Request<Body>,
    answer: impl Fn(Request<Body>) -> F,
) -> Response<Body> {
    // Only browsers send `Origin`, and only they need CORS headers.
    let is_from_browser = request.headers().contains_key(ORIGIN);
    if !is_from_browser || request.method() == Method::OPTIONS && !Cors::is_preflight(&request) {
        let mut answer = answer(request).await;
        answer.headers_mut().append(VARY, HeaderValue::from_static("Origin"));
        return answer;
    }
    let answered = service_fn(|request| answer(request).map(Ok::<_, Infallible>));
    match cors.layer.layer(answered).oneshot(request).await {
        Ok(answer) => answer,
        Err(never) => match never {},
    }
}

/// Returns the value of the header `Idempotency-Key`. The key is empty if the client sent none.
pub fn request_key(headers: &HeaderMap) -> Result<Vec<u8>> {
    let key = headers.get(IDEMPOTENCY_KEY).map(HeaderValue::as_bytes).unwrap_or_default();
    if key.len() > MAX_REQUEST_KEY_BYTES {
        return Err(Error::invalid(format!("Idempotency-Key: longer than {MAX_REQUEST_KEY_BYTES} bytes")));
    }
    Ok(key.to_vec())
}

/// Counts the responses of an API by status class, from 1xx to 5xx.
pub struct ResponseCounters([Counter; 5]);

impl ResponseCounters {
    pub fn new(api: &'static str) -> ResponseCounters {
        let classes = ["1xx", "2xx", "3xx", "4xx", "5xx"];
        ResponseCounters(
            classes.map(|class| metrics::counter!("pinfold_gateway_requests_total", "api" => api, "status" => class)),
        )
    }

    pub fn count(&self, status: StatusCode) {
        if let Some(counter) = self.0.get(usize::from(status.as_u16() / 100).saturating_sub(1)) {
            counter.increment(1);
        }
    }
}

/// Why a request matches no route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoRoute {
    NotFound,
    WrongMethod,
}

/// Returns the first route that matches the method and the path, and the variable part of the path. This part is empty
/// if the pattern has none. `pattern_of` returns the method and the pattern of a route.
///
/// In a pattern, `{…}` stands for one segment. `{path}` at the end stands for one or more segments. The value of
/// `{path}` also includes the segment before it, as in `/ipfs/<cid>/file`.
pub fn find_route<'a, R>(
    routes: &'static [R],
    pattern_of: impl Fn(&'static R) -> (&'static Method, &'static str),
    method: &Method,
    path: &'a str,
) -> Result<(&'static R, &'a str), NoRoute> {
    let mut is_known = false;
    for route in routes {
        let (accepted, pattern) = pattern_of(route);
        let Some(value) = variable_part(pattern, path) else { continue };
        if accepted == method {
            return Ok((route, value));
        }
        is_known = true;
    }
    Err(if is_known { NoRoute::WrongMethod } else { NoRoute::NotFound })
}

/// Returns the variable part of a path, or `None` if the path does not match the pattern.
fn variable_part<'a>(pattern: &str, path: &'a str) -> Option<&'a str> {
    let mut value = "";
    let mut rest = path;
    let mut before = path;
    for expected in pattern.split('/').skip(1) {
        let start = rest;
        rest = rest.strip_prefix('/')?;
        if expected == PATH {
            return Some(before);
        }
        let (segment, left) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if expected.starts_with('{') {
            value = segment;
        } else if expected != segment {
            return None;
        }
        (before, rest) = (start, left);
    }
    rest.is_empty().then_some(value)
}
