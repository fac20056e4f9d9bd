//! Builds the responses for browsers.

use axum::body::Body;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{Response, StatusCode};
use maud::Html;

pub type Answer = Response<Body>;

const HTML: HeaderValue = HeaderValue::from_static("text/html; charset=utf-8");
/// Pages can load files only from this peer. Other websites cannot embed the pages.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; \
     base-uri 'none'; frame-ancestors 'none'",
);
const OPENER_POLICY: HeaderName = HeaderName::from_static("cross-origin-opener-policy");

pub fn html(status: StatusCode, markup: Html) -> Answer {
    streamed_html(status, Body::from(markup.into_string()))
}

pub fn streamed_html(status: StatusCode, body: Body) -> Answer {
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HTML);
    answer
}

/// Redirects the browser to another page, which it requests with `GET`.
pub fn redirect(location: &str) -> Answer {
    let mut answer = Response::new(Body::empty());
    *answer.status_mut() = StatusCode::SEE_OTHER;
    if let Ok(location) = HeaderValue::from_bytes(location.as_bytes()) {
        answer.headers_mut().insert(LOCATION, location);
    }
    answer
}

/// Adds the headers that tell browsers what a page may do.
pub fn protect(answer: &mut Answer) {
    let headers = answer.headers_mut();
    // The files of users have a stricter one.
    headers.entry(CONTENT_SECURITY_POLICY).or_insert(POLICY);
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.insert(OPENER_POLICY, HeaderValue::from_static("same-origin"));
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("private, no-cache"));
}
