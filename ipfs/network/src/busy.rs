//! Recognizes the responses with which an HTTP server asks for a pause.

use std::time::Duration;

use http::{HeaderMap, StatusCode};
use pinfold_base::http_client::retry_after;

/// Minimum and maximum pause after a server has answered that it is busy. The minimum also applies if it names no time.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// Returns how long a server wants no requests, if its response says that it is busy. Without `Retry-After`, status 503
/// usually means that the server is broken.
pub fn busy_pause(status: StatusCode, headers: &HeaderMap) -> Option<Duration> {
    let asked = retry_after(headers);
    match status {
        StatusCode::TOO_MANY_REQUESTS => Some(asked.unwrap_or_default().clamp(MIN_PAUSE, MAX_PAUSE)),
        StatusCode::SERVICE_UNAVAILABLE => Some(asked?.clamp(MIN_PAUSE, MAX_PAUSE)),
        _ => None,
    }
}
