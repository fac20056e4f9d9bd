//! The error type of the soak test, and a function that repeats an attempt until it succeeds.

use std::time::Duration;

use pinfold_test_support::wait::Wait;

pub type SoakError = Box<dyn std::error::Error + Send + Sync>;

/// Maximum time that the cluster may need to recover from an event.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);
/// Pause between two attempts.
const INTERVAL: Duration = Duration::from_millis(250);
/// Timeout of a single attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);

/// Repeats `attempt` until it succeeds. Returns the last error if this takes longer than `timeout`.
pub async fn eventually<T, F>(timeout: Duration, mut attempt: impl FnMut() -> F) -> Result<T, SoakError>
where
    F: Future<Output = Result<T, SoakError>>,
{
    let with_timeout = || {
        let outcome = tokio::time::timeout(ATTEMPT_TIMEOUT, attempt());
        async { outcome.await.unwrap_or_else(|_| Err(format!("no answer within {ATTEMPT_TIMEOUT:?}").into())) }
    };
    Ok(Wait::new("a successful attempt").with_limit(timeout).with_pause(INTERVAL).until(with_timeout).await?)
}
