//! Asks the certificate authority when to renew a certificate (RFC 9773). That is how an authority announces that it has
//! revoked a certificate, or will do so.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use super::order;
use crate::acme_config::AcmeConfig;

/// The authority chooses the interval between two questions within these limits.
const MIN_INTERVAL: Duration = Duration::from_secs(60);
const MAX_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Interval after a question without an answer, and after a renewal.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// What the authority advises for the stored certificate.
pub struct Hints {
    /// Unix time at which to renew it.
    pub renewal: Option<i64>,
    pub next_question: Instant,
    /// The place of the renewal in the suggested window, from 0 to 1.
    position: f64,
}

impl Hints {
    pub fn at_start() -> Hints {
        Hints { renewal: None, next_question: Instant::now(), position: rand::random() }
    }

    /// Waits with the first question, so that an authority that always advises a renewal causes no loop.
    pub fn after_renewal() -> Hints {
        Hints { next_question: Instant::now() + DEFAULT_INTERVAL, ..Hints::at_start() }
    }

    /// Asks the authority if that is due. Without an answer, the last advice stays.
    pub async fn refresh(&mut self, config: &AcmeConfig) {
        if Instant::now() < self.next_question {
            return;
        }
        let mut interval = DEFAULT_INTERVAL;
        if let Some((window, pause)) = ask(config).await {
            self.renewal = Some(window.start + ((window.end - window.start) as f64 * self.position) as i64);
            interval = pause.clamp(MIN_INTERVAL, MAX_INTERVAL);
        }
        self.next_question = Instant::now() + interval;
    }
}

/// Returns the suggested window in Unix times, and the pause before the next question.
async fn ask(config: &AcmeConfig) -> Option<(Range<i64>, Duration)> {
    let certificate = order::stored_identifier(config)?;
    let account = order::existing_account(config).await.ok()??;
    let answer = account.renewal_info(&certificate).await;
    let (advice, pause) = answer.inspect_err(|error| tracing::debug!(%error, "no hint for the renewal")).ok()?;
    let window = advice.suggested_window.start.unix_timestamp()..advice.suggested_window.end.unix_timestamp();
    (!window.is_empty()).then_some((window, pause))
}
