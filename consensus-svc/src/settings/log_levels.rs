//! Log levels that an administrator changes while this peer is running. They take effect in this process immediately.
//! The other services of this peer learn about them from `grpc::peers`.

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::Result;
use pinfold_common::telemetry::logs;
use tokio::sync::watch;

/// The changed levels. Empty if the configured levels apply. Clones share this value.
#[derive(Clone, Default)]
pub struct LogLevels(Arc<watch::Sender<Arc<str>>>);

impl LogLevels {
    /// Changes the levels, for a limited time or until the process ends. An empty text restores the configured levels.
    pub fn change(&self, levels: &str, duration: Option<Duration>) -> Result<()> {
        logs::change_levels(levels)?;
        let levels: Arc<str> = levels.into();
        self.0.send_replace(levels.clone());
        if let Some(duration) = duration {
            let changed = self.0.clone();
            tokio::spawn(async move {
                tokio::time::sleep(duration).await;
                restore(&changed, &levels);
            });
        }
        Ok(())
    }

    pub fn subscribe(&self) -> watch::Receiver<Arc<str>> {
        self.0.subscribe()
    }
}

/// Restores the configured levels at the end of a temporary change, unless the levels were changed again.
fn restore(changed: &watch::Sender<Arc<str>>, expired: &Arc<str>) {
    changed.send_if_modified(|now| {
        let is_current = Arc::ptr_eq(now, expired);
        if is_current {
            *now = Arc::default();
            // This never fails, because the configured levels were valid before.
            let _ = logs::change_levels("");
            tracing::info!("the changed log levels have expired");
        }
        is_current
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_ends_after_its_time_unless_another_one_follows() {
        const MINUTE: Duration = Duration::from_secs(60);
        let levels = LogLevels::default();
        let now = levels.subscribe();
        levels.change("raft:debug", Some(MINUTE)).unwrap();
        assert_eq!(&**now.borrow(), "raft:debug");
        tokio::time::sleep(2 * MINUTE).await;
        assert_eq!(&**now.borrow(), "");

        levels.change("raft:debug", Some(MINUTE)).unwrap();
        levels.change("raft:debug", None).unwrap();
        tokio::time::sleep(2 * MINUTE).await;
        assert_eq!(&**now.borrow(), "raft:debug");
    }
}
