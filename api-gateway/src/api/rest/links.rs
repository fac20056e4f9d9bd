//! Issues upload links, and takes their uploads.

use axum::body::Body;
use http::header::{ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN, CACHE_CONTROL};
use http::{HeaderValue, Method, Request, StatusCode};
use pinfold_common::ids::peers_to_bytes;
use pinfold_common::size::parse_size;
use pinfold_common::time::{Timestamp, parse_duration};
use pinfold_common::{Code, Error, Result};
use pinfold_http::ClientAddress;
use pinfold_proto::api::CreateUploadLinkRequest;
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::respond::{self, Answer};
use super::{Call, Rest};
use crate::api::multipart::{self, Escaping};
use crate::api::pin_options;
use crate::api::revocation::revocable_request;
use crate::auth::User;
use crate::auth::links::Link;
use crate::operations::add::link::{PARAMETER, TOO_LARGE};

/// Maximum number of received pieces that wait to be stored.
const QUEUE_SIZE: usize = 4;

impl Rest {
    /// The link is the only credential, and no browser adds one by itself. Pages of any origin may therefore send this.
    pub(super) async fn answer_link(&self, request: Request<Body>) -> Answer {
        let mut answer = match request.method() == Method::OPTIONS {
            true => respond::no_content(),
            false => self.routed(request, User::Nobody).await,
        };
        answer.headers_mut().insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
        answer.headers_mut().insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("*"));
        answer.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        answer
    }
}

impl Call<'_> {
    pub(super) async fn create_upload_link(&self) -> Result<Answer> {
        let query = &self.query;
        let max_bytes = match query.get("max-size") {
            "" => return Err(Error::invalid("parameter max-size is required, such as max-size=20MB")),
            text => parse_size(text).map_err(|error| error.context("parameter max-size invalid"))?,
        };
        let lifetime_seconds = match query.get("lifetime") {
            "" => 0,
            text => parse_duration(text).map_err(|error| error.context("parameter lifetime invalid"))?.as_secs().max(1),
        };
        let options = pin_options::parse(query, Timestamp::now())?;
        let terms = CreateUploadLinkRequest {
            max_bytes,
            lifetime_seconds,
            pin: Some(options.pin.into()),
            user_allocations: peers_to_bytes(&options.user_allocations),
            wrap_with_directory: query.flag("wrap-with-directory", false)?,
            cid_version: u32::try_from(query.integer("cid-version")?).unwrap_or(u32::MAX),
        };
        let link = self.rest.operations.create_upload_link(&self.user, terms).await?;
        let expire_at = Timestamp::from_seconds(link.expire_at_seconds);
        let mut answer = respond::json(&json!({ "path": link.path, "expire_at": expire_at }));
        answer.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Ok(answer)
    }

    async fn link(&self) -> Result<Link> {
        let client = self.parts.extensions.get().map(|ClientAddress(address)| *address);
        match self.query.get(PARAMETER) {
            "" => Err(Error::invalid(format!("parameter {PARAMETER} is required; see POST /upload-links"))),
            text => self.rest.access_control.credentials.check_link(text, client).await,
        }
    }

    pub(super) async fn result_of_link(&self) -> Result<Answer> {
        let root = self.rest.operations.result_of_link(&self.link().await?).await?;
        let root = root.ok_or_else(|| Error::not_found("nothing has been uploaded with this link"))?;
        Ok(respond::json(&json!({ "cid": root.to_string() })))
    }

    /// Answers only when the upload has ended, because pages cannot read trailers.
    pub(super) async fn upload_with_link(&self, body: Body) -> Result<Answer> {
        let credentials = &self.rest.access_control.credentials;
        let link = self.link().await.and_then(Link::unexpired);
        let boundary = multipart::boundary(&self.parts.headers)?;
        let request_bytes = http_body::Body::size_hint(&body).lower();
        let revoked = link.as_ref().ok().and_then(|link| credentials.revocation(&link.user));
        let body = revocable_request(body, &self.parts.extensions, revoked);

        let (inputs, input) = mpsc::channel(QUEUE_SIZE);
        tokio::spawn(multipart::feed(body, boundary, Escaping::ByClient, inputs));
        match self.rest.operations.upload_with_link(&link?, request_bytes, ReceiverStream::new(input)).await {
            Ok(root) => Ok(respond::json(&json!({ "cid": root.to_string() }))),
            Err(error) if error.message.starts_with(TOO_LARGE) => {
                Ok(respond::error_with_status(&error, StatusCode::PAYLOAD_TOO_LARGE))
            }
            Err(error) if error.code == Code::Rejected => Ok(respond::error_with_status(&error, StatusCode::CONFLICT)),
            // The end of the link may be the cause.
            Err(error) => self.link().await.and_then(Link::unexpired).and(Err(error)),
        }
    }
}
