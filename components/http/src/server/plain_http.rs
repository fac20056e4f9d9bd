//! Redirects a browser to HTTPS if it sends plain HTTP to a port with TLS. Operators can therefore forward both ports
//! of a domain, 80 and 443, to the same port of a peer.

use axum::body::Body;
use http::header::{HOST, LOCATION};
use http::{HeaderValue, Request, Response, StatusCode};
use tokio::net::TcpStream;

use super::Handler;

/// Whether a connection begins with the method GET or HEAD. Requests with other methods get a TLS error instead of a
/// redirect, because they may not be safe to repeat.
pub async fn is_used_by(socket: &TcpStream) -> bool {
    let mut start = [0; 3];
    socket.peek(&mut start).await.is_ok() && matches!(&start, b"GET" | b"HEA")
}

/// Answers all requests with a redirect.
#[derive(Clone)]
pub struct RedirectToHttps;

impl Handler for RedirectToHttps {
    fn is_health_check<B>(_: &Request<B>) -> bool {
        false
    }

    async fn handle(self, request: Request<Body>) -> Response<Body> {
        let mut answer = Response::new(Body::empty());
        match location(&request) {
            Some(location) => {
                *answer.status_mut() = StatusCode::PERMANENT_REDIRECT;
                answer.headers_mut().insert(LOCATION, location);
            }
            None => *answer.status_mut() = StatusCode::BAD_REQUEST,
        }
        answer
    }
}

/// Returns the requested URL with the scheme `https`. If the host has no port, the new URL refers to port 443.
fn location(request: &Request<Body>) -> Option<HeaderValue> {
    let host = request.headers().get(HOST)?.to_str().ok()?;
    let host: http::uri::Authority = host.parse().ok()?;
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    HeaderValue::from_bytes(format!("https://{host}{path}").as_bytes()).ok()
}
