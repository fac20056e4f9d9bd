//! Builds responses.

use axum::body::Body;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, CONTENT_LENGTH, ETAG, LAST_MODIFIED,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use ipfs_unixfs::content::ReadError;
use pinfold_base::Code;
use pinfold_base::streamed::streamed;

use super::pages;

const METHODS: &str = "GET, HEAD, OPTIONS";
const RETRY_AFTER_SECONDS: &str = "10";

/// CORS headers that allow every web page to read the responses. This is safe, because the content is public and the
/// gateway has no credentials.
const CORS: [(HeaderName, &str); 4] = [
    (ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
    (ACCESS_CONTROL_ALLOW_METHODS, METHODS),
    (ACCESS_CONTROL_ALLOW_HEADERS, "Content-Type, Range, User-Agent, X-Requested-With"),
    (
        ACCESS_CONTROL_EXPOSE_HEADERS,
        "Content-Length, Content-Range, X-Chunked-Output, X-Ipfs-Path, X-Ipfs-Roots, X-Stream-Output",
    ),
];

/// A response that is being built.
pub struct Reply {
    status: StatusCode,
    headers: HeaderMap,
    body: Content,
}

enum Content {
    Whole(Bytes),
    Stream { data: BoxStream<'static, Result<Bytes, ReadError>>, length: Option<u64> },
}

impl Reply {
    pub fn new(status: StatusCode) -> Reply {
        Reply { status, headers: HeaderMap::new(), body: Content::Whole(Bytes::new()) }
    }

    pub fn preflight() -> Reply {
        Reply::new(StatusCode::NO_CONTENT).with("allow", METHODS)
    }

    pub fn html(status: StatusCode, page: impl Into<Bytes>) -> Reply {
        Reply::new(status)
            .with("content-type", "text/html; charset=utf-8")
            .with("content-security-policy", pages::POLICY)
            .body(page.into())
    }

    /// Sets a header. Bytes that a header cannot contain are dropped.
    pub fn with(mut self, name: &'static str, value: &str) -> Reply {
        // Paths in headers often contain UTF-8, which HTTP allows as opaque bytes.
        let value = HeaderValue::from_bytes(value.as_bytes()).or_else(|_| {
            let bytes: Vec<u8> = value.bytes().filter(|byte| !byte.is_ascii_control()).collect();
            HeaderValue::from_bytes(&bytes)
        });
        if let Ok(value) = value {
            self.headers.insert(HeaderName::from_static(name), value);
        }
        self
    }

    /// Adds to the header `Vary`.
    pub fn varying_by(self, names: &str) -> Reply {
        let all = match self.headers.get("vary").and_then(|earlier| earlier.to_str().ok()) {
            Some(earlier) => format!("{earlier}, {names}"),
            None => names.to_owned(),
        };
        self.with("vary", &all)
    }

    /// The value of the header `ETag`, or an empty string.
    pub fn etag(&self) -> &str {
        self.headers.get(ETAG).and_then(|tag| tag.to_str().ok()).unwrap_or_default()
    }

    /// The value of the header `Last-Modified`, or an empty string.
    pub fn last_modified(&self) -> &str {
        self.headers.get(LAST_MODIFIED).and_then(|time| time.to_str().ok()).unwrap_or_default()
    }

    pub fn has_type(&self, media_type: &str) -> bool {
        self.headers.get("content-type").is_some_and(|own| own == media_type)
    }

    pub fn media_type(&self) -> &str {
        self.headers.get("content-type").and_then(|own| own.to_str().ok()).unwrap_or_default()
    }

    pub fn has_header(&self, name: &str) -> bool {
        self.headers.contains_key(name)
    }

    pub fn status_code(&self) -> StatusCode {
        self.status
    }

    pub fn status(mut self, status: StatusCode) -> Reply {
        self.status = status;
        self
    }

    pub fn body(mut self, data: Bytes) -> Reply {
        self.body = Content::Whole(data);
        self
    }

    pub fn stream(mut self, data: BoxStream<'static, Result<Bytes, ReadError>>, length: Option<u64>) -> Reply {
        self.body = Content::Stream { data, length };
        self
    }

    /// The response to a `HEAD` request has the same headers as that to a `GET` request, but no body.
    pub fn into_response(self, method: &Method) -> Response<Body> {
        let length = match &self.body {
            Content::Whole(data) => Some(data.len() as u64),
            Content::Stream { length, .. } => *length,
        };
        let body = if method == Method::HEAD {
            Body::empty()
        } else {
            match self.body {
                Content::Whole(data) => Body::from(data),
                Content::Stream { data, length } => streamed(data, length),
            }
        };

        let mut response = Response::new(body);
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        *headers = self.headers;
        let has_length = !matches!(self.status, StatusCode::NOT_MODIFIED | StatusCode::NO_CONTENT);
        if has_length && let Some(length) = length {
            headers.insert(CONTENT_LENGTH, length.into());
        }
        response
    }

    /// The same with the headers that all responses of the gateway have.
    pub fn finish(self, method: &Method, extra: &[(HeaderName, HeaderValue)]) -> Response<Body> {
        let mut response = self.into_response(method);
        let headers = response.headers_mut();
        for (name, value) in CORS {
            headers.entry(name).or_insert(HeaderValue::from_static(value));
        }
        for (name, value) in extra {
            if name == http::header::VARY {
                headers.append(name.clone(), value.clone());
            } else {
                headers.insert(name.clone(), value.clone());
            }
        }
        response
    }
}

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub status: StatusCode,
    pub message: String,
}

impl From<ipfs_network::names::Failure> for Failure {
    fn from(failure: ipfs_network::names::Failure) -> Failure {
        Failure::new(failure.status, failure.message)
    }
}

impl Failure {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Failure {
        Failure { status, message: message.into() }
    }

    pub fn invalid(message: impl Into<String>) -> Failure {
        Failure::new(StatusCode::BAD_REQUEST, message)
    }

    /// Browsers get a page, other clients a line of text.
    pub fn into_reply(self, headers: &HeaderMap) -> Reply {
        let accept = headers.get(http::header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
        let reply = if accept.contains("text/html") {
            Reply::html(self.status, pages::error_page(self.status, &self.message))
        } else {
            Reply::new(self.status)
                .with("content-type", "text/plain; charset=utf-8")
                .body(format!("{}\n", self.message).into())
        };
        match self.status {
            StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => {
                reply.with("retry-after", RETRY_AFTER_SECONDS).with("cache-control", "no-store")
            }
            _ => reply,
        }
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Failure {
        let status = match &error {
            ReadError::NoSuchLink { .. } => StatusCode::NOT_FOUND,
            ReadError::Unsupported(_) => StatusCode::BAD_REQUEST,
            ReadError::Invalid(_) => StatusCode::UNPROCESSABLE_ENTITY,
            ReadError::Source(error) => match error.code {
                Code::NotFound => StatusCode::NOT_FOUND,
                Code::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
                Code::Unavailable | Code::UnknownMember | Code::Exhausted => StatusCode::SERVICE_UNAVAILABLE,
                Code::InvalidArgument | Code::Rejected => StatusCode::BAD_REQUEST,
                // A denylist forbids one of the blocks.
                Code::PermissionDenied => StatusCode::GONE,
                Code::NotEnoughPeers
                | Code::Unauthenticated
                | Code::Removed
                | Code::StorageFull
                | Code::OverQuota
                | Code::Incompatible
                | Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            },
        };
        Failure::new(status, error.to_string())
    }
}
