//! Says ahead when a certificate of the public ports will fail. Contains only pure functions.

use std::path::Path;
use std::time::Duration;

use pinfold_common::security::acme::AcmeProblem;

use crate::facts::Certificate;
use crate::finding::{Finding, Severity, in_words};

pub const KIND: &str = "certificate";
/// Certificates that expire within this time are reported. Tools that renew certificates do so earlier.
const WARNING_PERIOD: Duration = Duration::from_secs(14 * 86_400);
/// The gateway retries at least twice a day. An older failure belongs to a domain that no name has any more.
const RETRY_SECONDS: i64 = 86_400;

/// `now` is the Unix time.
pub fn finding(name: &str, certificate: &Certificate, now: i64) -> Option<Finding> {
    match certificate {
        Certificate::Provided { key, path, valid_until } => {
            let finding = provided(name, path, valid_until, now)?;
            Some(finding.with_command(format!("ctl config show {key}")).with_subject(path.to_string_lossy()))
        }
        Certificate::Automatic { domain: None, valid_until, problem } => {
            let finding = match problem {
                Some(problem) => failed_order(name, problem, *valid_until, now),
                None => expired(name, valid_until.filter(|until| *until < now)?, now),
            };
            Some(finding.with_command("ctl config show tls"))
        }
        Certificate::Automatic { domain: Some(domain), valid_until, problem } => {
            let problem = problem.as_ref().filter(|problem| now - problem.failed_at < RETRY_SECONDS)?;
            let finding = failed_order(name, problem, *valid_until, now);
            // The owner of a new name may not have pointed its domain here yet.
            let severity = if valid_until.is_none() { Severity::Advice } else { finding.severity };
            Some(Finding { severity, ..finding }.with_command("ctl name ls").with_subject(domain))
        }
    }
}

fn failed_order(name: &str, problem: &AcmeProblem, valid_until: Option<i64>, now: i64) -> Finding {
    let domains = problem.domains.join(", ");
    let left = valid_until.and_then(|until| u64::try_from(until.saturating_sub(now)).ok()).map(Duration::from_secs);
    let (severity, verb, why) = match left {
        Some(left) => (
            Severity::Risk,
            "renew its",
            format!("The current certificate expires in {}. After that, browsers refuse it.", in_words(left)),
        ),
        None => (
            Severity::Failure,
            "obtain a",
            "Without a valid certificate, browsers show a warning instead of the web page.".to_owned(),
        ),
    };
    let what = format!("{name} cannot {verb} certificate for {domains}. {}", problem.what);
    Finding::new(severity, KIND, what, why, &problem.action)
}

fn expired(name: &str, valid_until: i64, now: i64) -> Finding {
    let since = in_words(Duration::from_secs(valid_until.abs_diff(now)));
    Finding::new(
        Severity::Failure,
        KIND,
        format!("The automatic certificate of {name} expired {since} ago."),
        "Clients refuse an expired certificate.",
        format!("Check the clock of {name}, and the log of its api-gateway."),
    )
}

fn provided(name: &str, path: &Path, valid_until: &Result<i64, String>, now: i64) -> Option<Finding> {
    let certificate = format!("The certificate {} of {name}", path.display());
    let renew =
        format!("Renew the certificate and write it to {}. The peer then loads it automatically.", path.display());
    let until = match valid_until {
        Ok(until) => *until,
        Err(error) => {
            let what = format!("{certificate} cannot be read: {error}.");
            return Some(Finding::new(Severity::Failure, KIND, what, "The API cannot start without this file.", renew));
        }
    };
    let (severity, what) = match u64::try_from(until.saturating_sub(now)).map(Duration::from_secs) {
        Ok(left) if left > WARNING_PERIOD => return None,
        Ok(left) => (Severity::Risk, format!("{certificate} expires in {}.", in_words(left))),
        Err(_) => {
            let since = Duration::from_secs(until.abs_diff(now));
            (Severity::Failure, format!("{certificate} expired {} ago.", in_words(since)))
        }
    };
    Some(Finding::new(severity, KIND, what, "Clients refuse an expired certificate.", renew))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    fn automatic(domain: Option<&str>, valid_until: Option<i64>, failed_at: Option<i64>) -> Option<Finding> {
        let problem = failed_at.map(|failed_at| AcmeProblem {
            what: "It fails.".to_owned(),
            action: "Repair it.".to_owned(),
            domains: vec!["a.example".to_owned()],
            failed_at,
            earliest_retry: 0,
        });
        finding("oslo", &Certificate::Automatic { domain: domain.map(str::to_owned), valid_until, problem }, 0)
    }

    #[test]
    fn a_failed_renewal_is_a_risk_until_the_certificate_expires() {
        assert_eq!((automatic(None, None, None), automatic(None, Some(DAY), None)), (None, None));
        let without_any = automatic(None, None, Some(0)).unwrap();
        assert_eq!(without_any.severity, Severity::Failure);
        assert_eq!(without_any.what, "oslo cannot obtain a certificate for a.example. It fails.");
        let valid = automatic(None, Some(3 * DAY), Some(0)).unwrap();
        assert!(valid.severity == Severity::Risk && valid.why.contains("expires in 3 days"), "{valid:?}");
        assert_eq!(automatic(None, Some(-DAY), Some(0)).unwrap().severity, Severity::Failure);
        assert_eq!(automatic(None, Some(-DAY), None).unwrap().severity, Severity::Failure);
    }

    #[test]
    fn the_domain_of_a_name_needs_attention_only_once_it_has_had_a_certificate() {
        let of = |valid_until, failed_at| {
            automatic(Some("a.example"), valid_until, Some(failed_at)).map(|found| found.severity)
        };
        assert_eq!(
            [of(None, 0), of(Some(DAY), 0), of(Some(DAY), -2 * DAY)],
            [Some(Severity::Advice), Some(Severity::Risk), None]
        );
    }

    #[test]
    fn certificates_are_reported_before_they_expire() {
        let of = |valid_until| {
            finding(
                "oslo",
                &Certificate::Provided { key: "api.restapi.ssl_cert_file", path: "api.crt".into(), valid_until },
                0,
            )
        };
        assert_eq!(of(Ok(30 * DAY)), None);
        let soon = of(Ok(3 * DAY)).unwrap();
        assert_eq!(
            (soon.severity, soon.what.as_str()),
            (Severity::Risk, "The certificate api.crt of oslo expires in 3 days.")
        );
        assert_eq!(soon.command, "ctl config show api.restapi.ssl_cert_file");
        let late = of(Ok(-2 * DAY)).unwrap();
        assert!(late.severity == Severity::Failure && late.what.ends_with("expired 2 days ago."), "{late:?}");
        assert_eq!(of(Err("damaged".to_owned())).unwrap().severity, Severity::Failure);
    }
}
