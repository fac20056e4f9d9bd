//! The Pinning Service API, a vendor-neutral standard that `ipfs pin remote` and many applications use.
//! `docs/reference/pinning-service-api.md` describes it for its users.

mod input;
mod openapi;
mod output;
mod routes;

#[cfg(test)]
pub use routes::ROUTES;

use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use metrics::Histogram;
use pinfold_common::formats::pin_object;
use pinfold_common::query::Query;
use pinfold_common::{Code, Error, Result};
use pinfold_http::{Cors, Handler, HttpConfig};

use self::routes::{Route, route};
use crate::api::pipeline::{self, NoRoute, ResponseCounters, in_span, request_key, span_of, with_access_control};
use crate::auth::{AccessControl, User};
use crate::config::Config;
use crate::operations::Operations;

/// Handles requests to the Pinning Service API. All clones share the same state.
#[derive(Clone)]
pub struct Pinning(Arc<Shared>);

struct Shared {
    operations: Operations,
    access_control: Arc<AccessControl>,
    cors: Cors,
    /// Headers from the configuration, which are added to each response.
    headers: Vec<(HeaderName, HeaderValue)>,
    is_traced: bool,
    /// Time from the arrival of a request to the start of its response.
    duration: Histogram,
    responses: ResponseCounters,
}

impl Pinning {
    pub fn new(
        config: &Config,
        http: &HttpConfig,
        operations: Operations,
        access_control: Arc<AccessControl>,
    ) -> Pinning {
        Pinning(Arc::new(Shared {
            operations,
            access_control,
            cors: http.cors.clone(),
            headers: http.headers.clone(),
            is_traced: config.is_traced,
            duration: metrics::histogram!("pinfold_gateway_request_seconds", "api" => "pinning"),
            responses: ResponseCounters::new("pinning"),
        }))
    }
}

impl Handler for Pinning {
    fn is_health_check<B>(request: &Request<B>) -> bool {
        pipeline::is_health_check(request)
    }

    async fn handle(self, request: Request<Body>) -> Response<Body> {
        if !self.0.is_traced {
            return self.0.answer(request).await;
        }
        let span = span_of(&request);
        in_span(span, Box::pin(self.0.answer(request))).await
    }
}

impl Shared {
    async fn answer(&self, request: Request<Body>) -> Response<Body> {
        let started = Instant::now();
        let routed = |request, user| self.routed(request, user);
        let mut answer = with_access_control(&self.access_control, &self.cors, request, output::failure, routed).await;
        for (name, value) in &self.headers {
            answer.headers_mut().append(name.clone(), value.clone());
        }
        self.duration.record(started.elapsed());
        self.responses.count(answer.status());
        answer
    }

    async fn routed(&self, request: Request<Body>, user: User) -> Response<Body> {
        let (parts, body) = request.into_parts();
        let (route, entry) = match route(&parts.method, parts.uri.path()) {
            Ok(found) => found,
            Err(NoRoute::WrongMethod) => return output::empty(StatusCode::METHOD_NOT_ALLOWED),
            Err(NoRoute::NotFound) => return output::error(&Error::not_found("there is no such path")),
        };
        let mut query = match Query::parse_strictly(parts.uri.query()) {
            Ok(query) => query,
            Err(error) => return output::error(&error),
        };
        // Clients write filters also as `meta[app]` and `cid[]`.
        query.retain(|name| entry.parameters.iter().any(|known| name.starts_with(known)));
        let handled = match entry.permission.map(|permission| user.require_role(permission)) {
            Some(Err(error)) => Err(error),
            Some(Ok(())) | None => self.handle(route, &query, &parts.headers, body, &user).await,
        };
        handled.unwrap_or_else(|error| {
            tracing::debug!(method = %parts.method, path = parts.uri.path(), %error, "request failed");
            output::error(&error)
        })
    }

    async fn handle(
        &self,
        route: Route<'_>,
        query: &Query<'_>,
        headers: &HeaderMap,
        body: Body,
        user: &User,
    ) -> Result<Response<Body>> {
        let key = || request_key(headers);
        match route {
            Route::List => {
                let request = input::list(query)?;
                output::list(&self.operations.list_objects(user, request).await?)
            }
            Route::Add => {
                let request = input::pin(body).await?;
                let created = self.operations.create_object(user, request, None, key()?).await?;
                output::status(StatusCode::ACCEPTED, &created)
            }
            Route::Get { id } => output::status(StatusCode::OK, &self.operations.object(user, object_id(id)?).await?),
            Route::Replace { id } => {
                let id = object_id(id)?;
                let request = input::pin(body).await?;
                let created = self.operations.create_object(user, request, Some(id), key()?).await?;
                output::status(StatusCode::ACCEPTED, &created)
            }
            Route::Remove { id } => {
                self.operations.remove_object(user, object_id(id)?, key()?).await?;
                Ok(output::empty(StatusCode::ACCEPTED))
            }
            Route::Token => {
                self.operations.prepare_sessions(user).await?;
                let token = self.access_control.credentials.session_token(user)?;
                let token = token.ok_or_else(|| Error::new(Code::Unauthenticated, "the request has no credentials"))?;
                Ok(output::json(StatusCode::OK, &serde_json::json!({ "token": token })))
            }
            Route::Health => Ok(output::empty(StatusCode::NO_CONTENT)),
            Route::OpenApi => Ok(openapi::document()),
        }
    }
}

/// Parses the ID of a pin object. Invalid text leads to the same error as an unknown ID.
fn object_id(text: &str) -> Result<i64> {
    pin_object::parse_id(text).ok_or_else(|| Error::not_found("there is no such pin object"))
}
