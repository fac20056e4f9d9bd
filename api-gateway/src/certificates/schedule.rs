//! Decides when to obtain the next certificate. Times are Unix times in seconds. Pure functions.

use std::time::Duration;

use pinfold_common::backoff::Backoff;
use pinfold_common::security::acme::{AcmeProblem, StoredCertificate};

use super::failure::Kind;

/// Pause after the first failed attempt, in seconds. The pause doubles with each further failure.
const FIRST_PAUSE: i64 = 60;
const LONGEST_PAUSE: i64 = 12 * 3600;
/// Minimum pause after a failed attempt that counts towards the rate limits of the certificate authority, in seconds.
/// After five failed checks, Let's Encrypt refuses a domain for an hour.
const PAUSE_AFTER_REFUSAL: i64 = 15 * 60;

/// Returns the time of the next attempt. `renewal` is `None` if there is no certificate. `failures` is the number of
/// failures since the last success or the start of this process.
pub fn next_attempt(renewal: Option<i64>, problem: Option<&AcmeProblem>, failures: u32, now: i64) -> i64 {
    let needed = renewal.unwrap_or(i64::MIN);
    let allowed = problem
        .map(|problem| problem.earliest_retry.max(problem.failed_at.saturating_add(pause(failures))))
        // Ignore a time that is further in the future than the longest pause. It was computed while the clock was
        // wrong.
        .filter(|allowed| *allowed <= now.saturating_add(LONGEST_PAUSE));
    needed.max(allowed.unwrap_or(i64::MIN))
}

/// Returns when a certificate must be renewed: after two thirds of its lifetime, as Let's Encrypt recommends, or
/// earlier if the authority has given this `hint`.
pub fn renewal(certificate: &StoredCertificate, hint: Option<i64>) -> i64 {
    let lifetime = certificate.valid_until.saturating_sub(certificate.valid_from);
    certificate.valid_until.saturating_sub(lifetime / 3).min(hint.unwrap_or(i64::MAX))
}

/// Minimum pause after a failure, in seconds. It respects the rate limits of the certificate authority, and also
/// applies after a restart.
pub const fn minimum_pause(kind: Kind) -> i64 {
    match kind {
        Kind::Refused => PAUSE_AFTER_REFUSAL,
        Kind::Unreachable | Kind::UnknownAccount | Kind::StaleNonce => 0,
    }
}

fn pause(failures: u32) -> i64 {
    let seconds = |pause: i64| Duration::from_secs(pause.unsigned_abs());
    Backoff::new(seconds(FIRST_PAUSE), seconds(LONGEST_PAUSE)).after(failures).as_secs() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    fn certificate(valid_from: i64, valid_until: i64) -> StoredCertificate {
        StoredCertificate { domains: Default::default(), valid_from, valid_until }
    }

    fn problem(kind: Kind) -> AcmeProblem {
        let (what, action) = (String::new(), String::new());
        AcmeProblem { what, action, domains: Vec::new(), failed_at: 0, earliest_retry: minimum_pause(kind) }
    }

    #[test]
    fn a_certificate_is_renewed_after_two_thirds_of_its_lifetime() {
        assert_eq!(next_attempt(None, None, 0, 0), i64::MIN, "at once");
        assert_eq!(renewal(&certificate(0, 90 * DAY), None), 60 * DAY);
        assert_eq!(renewal(&certificate(0, 90 * DAY), Some(DAY)), DAY);
        assert_eq!(renewal(&certificate(0, 90 * DAY), Some(99 * DAY)), 60 * DAY, "a hint delays nothing");
        assert_eq!(renewal(&certificate(DAY, 7 * DAY), None), 5 * DAY);
    }

    // guarantees: K10
    #[test]
    fn failures_are_repeated_ever_more_rarely_and_within_the_limits_of_the_authority() {
        let after = |kind, failures| next_attempt(None, Some(&problem(kind)), failures, 0);
        assert_eq!([1, 2, 3, 40].map(|failures| after(Kind::Unreachable, failures)), [60, 120, 240, 12 * 3600]);
        assert_eq!([1, 4, 5, 6].map(|failures| after(Kind::Refused, failures)), [900, 900, 960, 1920]);
        assert_eq!(after(Kind::Unreachable, 0), 0, "after a restart, the next attempt begins at once");
        assert_eq!(after(Kind::Refused, 0), 900, "a restart does not shorten the pause for rate limits");
        assert_eq!(next_attempt(Some(60 * DAY), Some(&problem(Kind::Refused)), 1, 0), 60 * DAY);
    }

    #[test]
    fn a_failure_while_the_clock_was_ahead_delays_nothing_after_its_correction() {
        assert_eq!(next_attempt(None, Some(&problem(Kind::Refused)), 1, -365 * DAY), i64::MIN);
    }
}
