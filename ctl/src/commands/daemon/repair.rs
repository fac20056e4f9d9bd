//! `ctl daemon --repair-file`: keeps a container alive while its peer is stopped, so that commands can repair the peer.

use std::path::Path;
use std::time::Duration;

use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause before the next start of a peer that has refused to run.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// Returns when the file exists, and never without a file.
pub async fn requested(file: Option<&Path>) {
    let Some(file) = file else { return std::future::pending().await };
    while !file.exists() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits after a refusal, until the next attempt or a repair is due.
pub async fn pause(file: &Path) {
    tracing::error!("the next start is in a minute; to repair the peer, first create {}", file.display());
    let _ = timeout(RETRY_PAUSE, requested(Some(file))).await;
}

/// Writes into the file that the peer has stopped, and returns when the file is gone.
pub async fn wait_for_end(file: &Path) {
    if file.exists() {
        tracing::warn!("the peer stays stopped until {} is removed", file.display());
    }
    while let Ok(metadata) = file.metadata() {
        if metadata.len() == 0
            && let Ok(mut open) = std::fs::OpenOptions::new().write(true).open(file)
        {
            // After a failure, the next round tries again.
            let _ = std::io::Write::write_all(&mut open, b"stopped\n");
        }
        sleep(POLL_INTERVAL).await;
    }
}
