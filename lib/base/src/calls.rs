//! Awaits gRPC calls with a deadline, and says what their failures mean for the outcome.

use std::time::Duration;

use crate::{Error, Result};

/// The connection could not be established, so the request was not sent.
#[derive(Clone, Debug, thiserror::Error)]
#[error(transparent)]
pub struct NotConnected(pub Error);

/// Awaits the response to a request. `what` names the request in error messages.
///
/// Returns an error from the server unchanged. If no connection could be made, the code is `Unavailable`. After a
/// timeout or a broken connection, the code is `OutcomeUnknown`, because the server may have handled the request.
pub fn call<T>(
    what: &str,
    deadline: Duration,
    future: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> impl Future<Output = Result<T>> {
    // The future of a gRPC call takes several kilobytes. Without the box, the future of every caller would contain it
    // twice, and be expensive to move.
    let future = Box::pin(future);
    async move {
        match tokio::time::timeout(deadline, future).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(explain_call(what, status)),
            Err(_) => Err(no_reply(what, deadline)),
        }
    }
}

/// The error for a request whose deadline has passed.
pub fn no_reply(what: &str, deadline: Duration) -> Error {
    let seconds = deadline.as_secs_f32();
    Error::outcome_unknown(format!("{what}: no reply within {seconds}s, so the outcome is unknown"))
}

/// Like [`explain`], but prefixes transport errors with `what`, the action that failed. Messages from the server stay
/// unchanged, because clients compare them.
pub fn explain_call(what: &str, status: tonic::Status) -> Error {
    let is_from_server = std::error::Error::source(&status).is_none();
    let error = explain(status);
    if is_from_server { error } else { error.context(what) }
}

/// Converts the gRPC status of a failed stream to an error. Unlike `Error::from`, distinguishes a failed connection
/// attempt from a broken connection. For single requests, use [`call`].
pub fn explain(status: tonic::Status) -> Error {
    // A status from the server has no source. A status with a source is a local transport error.
    let mut cause = std::error::Error::source(&status);
    if cause.is_none() {
        return Error::from(status);
    }
    while let Some(error) = cause {
        if let Some(NotConnected(error)) = error.downcast_ref::<NotConnected>() {
            return error.clone();
        }
        cause = error.source();
    }
    Error::outcome_unknown(format!("the connection was lost, so the outcome is unknown: {}", status.message()))
}
