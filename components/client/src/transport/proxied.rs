//! nginx ends each connection after 1,000 requests or an hour. The calls that it has not taken by then go to a new one.

use std::error::Error;

use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::ServiceExt as _;

const MAX_ATTEMPTS: usize = 5;

/// The request must be a single message.
pub async fn send(channel: Channel, request: Request<Body>) -> Result<Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let request = Request::from_parts(head, Full::new(body.collect().await?.to_bytes()));
    let mut attempts = 1;
    loop {
        match channel.clone().oneshot(request.clone().map(Body::new)).await {
            Err(error) if attempts < MAX_ATTEMPTS && is_unprocessed(&error) => attempts += 1,
            result => return result.map_err(|error| Status::from_error(Box::new(error))),
        }
    }
}

/// Whether the request was never sent, or the server has said that it ignores it (RFC 9113, section 8.7).
fn is_unprocessed(error: &(dyn Error + 'static)) -> bool {
    if error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled) {
        return true;
    }
    match error.downcast_ref::<h2::Error>() {
        Some(error) => error.is_remote() && (error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM)),
        None => error.source().is_some_and(is_unprocessed),
    }
}
