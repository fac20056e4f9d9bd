//! Detects that Kubo no longer accepts the data of an upload.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// What an upload is waiting for. Clones describe the same upload.
#[derive(Clone)]
pub struct Upload(Arc<Mutex<Waiting>>);

/// The timeout applies only to Kubo, not to the source of the data.
#[derive(Clone, Copy)]
enum Waiting {
    ForSource,
    ForKubo { since: Instant },
}

impl Upload {
    pub fn new() -> Upload {
        Upload(Arc::new(Mutex::new(Waiting::ForKubo { since: Instant::now() })))
    }

    pub fn wait_for_source(&self) {
        *self.0.lock() = Waiting::ForSource;
    }

    pub fn wait_for_kubo(&self) {
        *self.0.lock() = Waiting::ForKubo { since: Instant::now() };
    }

    /// Resolves when Kubo has accepted no data for `timeout`.
    pub async fn stalled(&self, timeout: Duration) {
        loop {
            let waiting = *self.0.lock();
            let look_again = match waiting {
                Waiting::ForSource => Instant::now() + timeout,
                Waiting::ForKubo { since } if since.elapsed() >= timeout => return,
                Waiting::ForKubo { since } => since + timeout,
            };
            sleep_until(look_again).await;
        }
    }
}
