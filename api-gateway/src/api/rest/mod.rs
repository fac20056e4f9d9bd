//! The REST API of IPFS Cluster, with the same paths, status codes, JSON and error messages. Requests are checked in
//! the same order as in IPFS Cluster, so that a request with several errors gets the same response.
//! `docs/reference/rest-api.md` describes the API for its users.

mod add;
mod downloads;
mod events;
mod links;
mod monitor;
mod names;
mod openapi;
mod paths;
mod peers;
mod pins;
mod respond;
mod routes;
mod search;

#[cfg(test)]
pub use routes::ROUTES;

use std::sync::Arc;

use axum::body::Body;
use http::header::{CONTENT_TYPE, LOCATION};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Request, StatusCode};
use pinfold_common::formats::json::{ErrorJson, to_go_json};
use pinfold_common::query::{Plus, Query, unescape};
use pinfold_common::{Code, Error, Result};
use pinfold_http::{Cors, Forwarded};

use self::paths::{Cleaned, clean, escape_path};
use self::respond::Answer;
use self::routes::{Route, route};
use super::pipeline::with_cors;
use crate::api::pipeline::{NoRoute, ResponseCounters, with_access_control};
use crate::auth::{AccessControl, User};
use crate::config::Config;
use crate::operations::DOWNLOAD_PATH;
use crate::operations::Operations;
use crate::operations::add::link;

pub struct Rest {
    operations: Operations,
    access_control: Arc<AccessControl>,
    cors: Cors,
    /// Headers from the configuration, which are added to each response.
    headers: Vec<(HeaderName, HeaderValue)>,
    responses: ResponseCounters,
}

/// A request with everything that its handler needs.
struct Call<'a> {
    rest: &'a Rest,
    query: Query<'a>,
    parts: &'a Parts,
    user: User,
}

impl Rest {
    pub fn new(config: &Config, operations: Operations, access_control: Arc<AccessControl>) -> Rest {
        Rest {
            operations,
            access_control,
            cors: config.rest.cors.clone(),
            headers: config.rest.headers.clone(),
            responses: ResponseCounters::new("rest"),
        }
    }

    pub async fn answer(&self, request: Request<Body>) -> Answer {
        let refuse = |status: StatusCode, message: &str| {
            let body = ErrorJson { code: status.as_u16(), message: message.to_owned() };
            self.finish(respond::document(status, to_go_json(&body)))
        };
        let routed = |request, user| self.routed(request, user);
        let answer = if request.uri().path() == link::PATH {
            Box::pin(self.answer_link(request)).await
        } else if request.uri().path().strip_prefix(DOWNLOAD_PATH).is_some_and(|rest| rest.starts_with('/')) {
            Box::pin(with_cors(&self.cors, request, |request| routed(request, User::Nobody))).await
        } else {
            with_access_control(&self.access_control, &self.cors, request, refuse, routed).await
        };
        self.responses.count(answer.status());
        answer
    }

    async fn routed(&self, request: Request<Body>, user: User) -> Answer {
        let (parts, body) = request.into_parts();
        let Some(path) = unescape(parts.uri.path(), Plus::IsPlus) else {
            return self.finish(respond::error(&Error::invalid("error parsing path: broken percent escape")));
        };
        match clean(parts.uri.path(), &path) {
            Cleaned::Clean => {}
            Cleaned::Trailing(target) => return redirect_trailing(&parts, &target),
            Cleaned::Moved(target) => return redirect(StatusCode::MOVED_PERMANENTLY, &location(&parts, &target)),
        }
        let is_file = path.starts_with("/files/") || path.starts_with(DOWNLOAD_PATH);
        let method = if is_file && parts.method == Method::HEAD { &Method::GET } else { &parts.method };
        match route(method, &path) {
            Err(NoRoute::WrongMethod) => respond::bare(StatusCode::METHOD_NOT_ALLOWED),
            Err(NoRoute::NotFound) => self.finish(respond::error(&Error::not_found("not found"))),
            Ok((route, entry)) => {
                let mut query = Query::parse(parts.uri.query());
                query.retain(|name| entry.has_parameter(name));
                let call = Call { rest: self, query, parts: &parts, user };
                let handled = match entry.permission.map(|permission| call.user.require_role(permission)) {
                    Some(Err(error)) => Err(error),
                    Some(Ok(())) | None => call.handle(route, body).await,
                };
                let answer = handled.unwrap_or_else(|error| {
                    tracing::debug!(method = %parts.method, path = %path, %error, "request failed");
                    respond::error(&error)
                });
                let has_proxy = parts.extensions.get::<Forwarded>().is_some();
                self.finish(if has_proxy { respond::with_visible_failure(answer) } else { answer })
            }
        }
    }

    fn finish(&self, mut answer: Answer) -> Answer {
        for (name, value) in &self.headers {
            answer.headers_mut().append(name.clone(), value.clone());
        }
        answer
    }
}

impl Call<'_> {
    async fn handle(&self, route: Route<'_>, body: Body) -> Result<Answer> {
        match route {
            Route::Id => self.id().await,
            Route::Version => self.version(),
            Route::Health => Ok(respond::no_content()),
            Route::Peers => self.peers().await,
            Route::AddPeer => self.add_peer(body).await,
            Route::RemovePeer { peer } => self.remove_peer(peer).await,
            Route::Add => self.add(body).await,
            Route::CreateUploadLink => self.create_upload_link().await,
            Route::ResultOfLink => self.result_of_link().await,
            Route::UploadWithLink => Box::pin(self.upload_with_link(body)).await,
            Route::File => Box::pin(self.file()).await,
            Route::DownloadWithLink => Box::pin(self.download_with_link()).await,
            Route::CreateDownloadLink => Box::pin(self.create_download_link()).await,
            Route::EndLinks => self.end_links().await,
            Route::Allocations => self.allocations().await,
            Route::Allocation { cid } => self.allocation(cid).await,
            Route::StatusAll => self.status_all().await,
            Route::Status { cid } => self.status(cid).await,
            Route::RecoverAll => self.recover_all().await,
            Route::Recover { cid } => self.recover(cid).await,
            Route::Pin { cid } => self.pin(cid).await,
            Route::Unpin { cid } => self.unpin(cid).await,
            Route::PinPath { path } => self.pin_path(path).await,
            Route::UnpinPath { path } => self.unpin_path(path).await,
            Route::Gc => self.gc().await,
            Route::Graph => self.graph().await,
            Route::Alerts => self.alerts().await,
            Route::Findings => self.findings().await,
            Route::Survival => self.survival().await,
            Route::Bandwidth => Ok(respond::json(&None::<()>)),
            Route::MetricNames => self.metric_names().await,
            Route::Metrics { name } => self.metrics(name).await,
            Route::Token => self.token().await,
            Route::Search => self.search().await,
            Route::Usage => self.usage().await,
            Route::Names => self.names().await,
            Route::Name { name } => self.name(name).await,
            Route::Publish { name } => self.publish(name, body).await.or_else(names::conflict),
            Route::Rollback { name } => self.roll_back(name).await.or_else(names::conflict),
            Route::Promote { name } => self.promote(name).await.or_else(names::conflict),
            Route::ConfigureName { name } => self.configure_name(name).await.or_else(names::conflict),
            Route::RemoveName { name } => self.remove_name(name).await,
            Route::Events => self.events().await,
            Route::OpenApi => Ok(openapi::document()),
        }
    }

    async fn token(&self) -> Result<Answer> {
        self.rest.operations.prepare_sessions(&self.user).await?;
        match self.rest.access_control.credentials.session_token(&self.user)? {
            Some(token) => Ok(respond::json(&serde_json::json!({ "token": token }))),
            None => Err(Error::new(Code::Unauthenticated, "unauthorized")),
        }
    }
}

/// Builds the target of a redirect from the cleaned path and the original query.
fn location(parts: &Parts, path: &str) -> String {
    let path = escape_path(path);
    match parts.uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path,
    }
}

fn redirect(status: StatusCode, location: &str) -> Answer {
    let mut answer = respond::bare(status);
    if let Ok(location) = HeaderValue::from_bytes(location.as_bytes()) {
        answer.headers_mut().insert(LOCATION, location);
    }
    answer
}

/// Redirects to the path without its trailing slash. For GET, the body contains a link, like that of Go's
/// `http.Redirect`.
fn redirect_trailing(parts: &Parts, target: &str) -> Answer {
    let location = location(parts, target);
    let mut answer = redirect(StatusCode::TEMPORARY_REDIRECT, &location);
    if parts.method == Method::GET {
        let escaped = location.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&#34;");
        let link = format!("<a href=\"{}\">Temporary Redirect</a>.\n\n", escaped.replace('\'', "&#39;"));
        *answer.body_mut() = Body::from(link);
        answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    }
    answer
}
