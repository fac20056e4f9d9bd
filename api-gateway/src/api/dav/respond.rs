//! Builds the responses of WebDAV, and gives each failure its status.

use axum::body::Body;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Response, StatusCode};
use ipfs_unixfs::edit::EditError;
use pinfold_common::{Code, Error};
use quick_xml::escape::escape;

pub type Answer = Response<Body>;
pub type Result<T, E = Failure> = std::result::Result<T, E>;

pub const XML_START: &str = r#"<?xml version="1.0" encoding="utf-8"?>"#;

#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    pub status: StatusCode,
    pub message: String,
}

impl Failure {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Failure {
        Failure { status, message: message.into() }
    }

    pub fn invalid(message: impl Into<String>) -> Failure {
        Failure::new(StatusCode::BAD_REQUEST, message)
    }

    pub fn forbidden(message: impl Into<String>) -> Failure {
        Failure::new(StatusCode::FORBIDDEN, message)
    }

    /// For the failures of a destination, where 404 would mean the source.
    pub fn of_destination(self) -> Failure {
        if self.status == StatusCode::NOT_FOUND { Failure { status: StatusCode::CONFLICT, ..self } } else { self }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let status = match error.code {
            Code::Rejected | Code::Incompatible => StatusCode::FORBIDDEN,
            Code::OverQuota | Code::StorageFull => StatusCode::INSUFFICIENT_STORAGE,
            Code::Unavailable | Code::NotEnoughPeers => StatusCode::SERVICE_UNAVAILABLE,
            Code::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
            code => StatusCode::from_u16(code.http()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
        };
        Failure::new(status, error.message)
    }
}

impl From<EditError> for Failure {
    fn from(error: EditError) -> Failure {
        let status = match &error {
            EditError::Missing(_) => StatusCode::NOT_FOUND,
            EditError::NoParent(_) | EditError::NotFolder(_) => StatusCode::CONFLICT,
            EditError::Exists(_) | EditError::Changed(_) => StatusCode::PRECONDITION_FAILED,
            EditError::IsFolder(_) => StatusCode::METHOD_NOT_ALLOWED,
            EditError::Invalid(_) => StatusCode::BAD_REQUEST,
            EditError::Read(_) => return Error::from(error).into(),
        };
        Failure::new(status, error.to_string())
    }
}

pub fn empty(status: StatusCode) -> Answer {
    let mut answer = Response::new(Body::empty());
    *answer.status_mut() = status;
    answer
}

fn with_body(status: StatusCode, media_type: &'static str, body: Body) -> Answer {
    let mut answer = empty(status).map(|_| body);
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("private, no-cache"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    answer
}

pub fn text(status: StatusCode, text: String) -> Answer {
    with_body(status, "text/plain; charset=utf-8", text.into())
}

pub fn xml(status: StatusCode, body: impl Into<Body>) -> Answer {
    with_body(status, "application/xml; charset=utf-8", body.into())
}

/// The form of SabreDAV, whose message rclone and other clients show.
pub fn error(status: StatusCode, message: &str) -> Answer {
    let message = message.replace(char::is_control, " ");
    let error = r#"<d:error xmlns:d="DAV:" xmlns:s="http://sabredav.org/ns">"#;
    xml(status, format!("{XML_START}\n{error}<s:message>{}</s:message></d:error>\n", escape(&message)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_says_whether_something_may_have_changed() {
        assert_eq!(Failure::from(Error::unavailable("")).status, 503);
        assert_eq!(Failure::from(Error::outcome_unknown("")).status, 504);
    }
}
