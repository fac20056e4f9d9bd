//! Keeps the index up to date. Each source streams its changes, starting at the position that the index has stored for
//! it.

pub mod pinset;
pub mod statuses;

use std::time::Duration;

use pinfold_common::backoff::Backoff;

/// Timeout for opening a stream. Later, keep-alive messages detect a broken connection.
const OPEN_DEADLINE: Duration = Duration::from_secs(10);
/// The delays before reconnects.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// Pause after all changes of the pinset have been written. A new pin changes several times within this time, because
/// each of its peers reports it. Thanks to the pause, the index writes the pin only once.
const PAUSE: Duration = Duration::from_millis(300);
