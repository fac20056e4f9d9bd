//! WebDAV (RFC 4918) below `/dav/`, where each name is a folder. See `docs/reference/webdav.md`.
//!
//! Each request that changes something becomes one edit, so it happens wholly or not at all. Libraries for WebDAV servers
//! cannot do that, because they copy and delete a folder file by file.

mod changes;
mod conditions;
mod dates;
mod failed_puts;
mod locks;
mod place;
mod properties;
mod respond;
mod xml;

use std::sync::Arc;

use axum::body::{Body, BodyDataStream};
use http::header::{ALLOW, LAST_MODIFIED};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Request, StatusCode};
use ipfs_gateway::{Download, http_date};
use pinfold_common::time::Timestamp;
use pinfold_http::Cors;
use pinfold_proto::Permission;

use self::failed_puts::FailedPuts;
use self::place::{Place, ROOT, Resource};
use self::respond::{Answer, Failure, Result};
use super::downloads::disconnect;
use super::pipeline::{ResponseCounters, with_access_control};
use crate::auth::{AccessControl, User};
use crate::config::Config;
use crate::operations::Operations;

const METHODS: &str = "OPTIONS, GET, HEAD, PUT, DELETE, MKCOL, COPY, MOVE, PROPFIND, PROPPATCH, LOCK, UNLOCK";

pub struct Dav {
    operations: Operations,
    access_control: Arc<AccessControl>,
    cors: Cors,
    /// Configured headers that are added to responses.
    headers: Vec<(HeaderName, HeaderValue)>,
    responses: ResponseCounters,
    failed_puts: FailedPuts,
}

/// A request with everything that its handler needs.
struct Call<'a> {
    operations: &'a Operations,
    user: User,
    head: &'a Parts,
    place: Place,
}

pub fn is_for_dav<B>(request: &Request<B>) -> bool {
    request.uri().path().strip_prefix(ROOT).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Dav {
    pub fn new(config: &Config, operations: Operations, access_control: Arc<AccessControl>) -> Dav {
        Dav {
            operations,
            access_control,
            cors: config.rest.cors.clone(),
            headers: config.rest.headers.clone(),
            responses: ResponseCounters::new("webdav"),
            failed_puts: FailedPuts::new(Timestamp::now()),
        }
    }

    pub async fn answer(&self, request: Request<Body>) -> Answer {
        let routed = |request, user| self.routed(request, user);
        let mut answer = with_access_control(&self.access_control, &self.cors, request, respond::error, routed).await;
        for (name, value) in &self.headers {
            answer.headers_mut().append(name.clone(), value.clone());
        }
        self.responses.count(answer.status());
        answer
    }

    async fn routed(&self, request: Request<Body>, user: User) -> Answer {
        let (head, body) = request.into_parts();
        let mut body = body.into_data_stream();
        let failure = match self.handle(&head, user, &mut body).await {
            Ok(answer) => return answer,
            Err(failure) => failure,
        };
        tracing::debug!(method = %head.method, path = head.uri.path(), error = failure.message, "request failed");
        let mut answer = respond::error(failure.status, &failure.message);
        if failure.status == StatusCode::METHOD_NOT_ALLOWED {
            answer.headers_mut().insert(ALLOW, HeaderValue::from_static(METHODS));
        }
        answer
    }

    async fn handle(&self, head: &Parts, user: User, body: &mut BodyDataStream) -> Result<Answer> {
        let method = head.method.as_str();
        if method == "OPTIONS" {
            return Ok(options());
        }
        let only_reads = ["GET", "HEAD", "PROPFIND"].contains(&method);
        user.require_role(if only_reads { Permission::Read } else { Permission::Pin })?;
        let call = Call { operations: &self.operations, user, head, place: Place::parse(head.uri.path())? };
        match method {
            "GET" | "HEAD" => call.get().await,
            "PROPFIND" => call.find_properties(body).await,
            "PROPPATCH" => call.patch_properties(body).await,
            "PUT" => {
                let attempt = self.failed_puts.begin(call.key());
                call.put(body).await.inspect(|_| attempt.succeed())
            }
            "MKCOL" => call.make_folder(body).await,
            "DELETE" => call.delete(&self.failed_puts).await,
            "COPY" => call.transfer(changes::Source::Stays).await,
            "MOVE" => call.transfer(changes::Source::Goes).await,
            "LOCK" => call.lock(body).await,
            "UNLOCK" => call.unlock().await,
            _ => Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, format!("WebDAV has only the methods {METHODS}"))),
        }
    }
}

fn options() -> Answer {
    let mut answer = respond::empty(StatusCode::OK);
    // Finder writes only to class 2, and Windows looks for its own header.
    for (name, value) in [("allow", METHODS), ("dav", "1, 2"), ("ms-author-via", "DAV")] {
        answer.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    answer
}

impl Call<'_> {
    fn header(&self, name: &str) -> Option<&str> {
        self.head.headers.get(name).map(|value| value.to_str().unwrap_or_default().trim())
    }

    /// All lines of a header that is a list, whatever bytes they have.
    fn list_header(&self, name: &str) -> Option<String> {
        let lines = self.head.headers.get_all(name).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
        let separator = if name == "if" { " " } else { "," };
        self.head.headers.contains_key(name).then(|| Vec::from_iter(lines).join(separator))
    }

    fn key(&self) -> failed_puts::Key {
        (self.user.name().to_owned(), self.place.href(false))
    }

    /// What the path of the request names.
    async fn resource(&self) -> Result<Resource> {
        Resource::find(self.operations, &self.user, &self.place).await
    }

    async fn get(&self) -> Result<Answer> {
        if self.place.name.is_empty() {
            let names = self.operations.names(&self.user).await?;
            return Ok(respond::text(StatusCode::OK, names.iter().map(|name| format!("{}/\n", name.name)).collect()));
        }
        let resource = self.resource().await?;
        let found = resource.existing()?;
        self.check_lists(&[(&self.place, Some(found.cid))])?;
        let source = self.operations.file_source(&self.user, found.cid, disconnect(self.head))?;
        let name = self.place.path.last().map_or(self.place.name.as_str().into(), |last| String::from_utf8_lossy(last));
        let url = self.place.href(false);
        let download =
            Download { blocks: source.blocks, top: found.cid, name: &name, url: &url, query: "", path: Vec::new() };
        let mut answer = download.answer(self.head).await;
        // Browsers add a password by themselves, so a foreign page could embed a picture.
        answer.headers_mut().insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
        if let Ok(time) = HeaderValue::from_str(&http_date::format(dates::modified_at(&resource.folder.name, found))) {
            answer.headers_mut().insert(LAST_MODIFIED, time);
        }
        Ok(answer)
    }
}
