//! Explains in plain words why no certificate was issued, and what to do about it. Pure functions.

use std::io;
use std::path::Path;
use std::time::Duration;

use instant_acme::{Error, Problem};
use pinfold_common::error::root_cause;
use pinfold_common::time::Timestamp;

const PROBLEM_TYPE: &str = "urn:ietf:params:acme:error:";
const AGAIN: &str = "No action is needed unless this happens again.";

/// Why an attempt to obtain a certificate failed, and what to do. Both texts are complete sentences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub kind: Kind,
    pub what: String,
    pub action: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The certificate authority was not reached, so the attempt does not count towards its rate limits.
    Unreachable,
    /// The certificate authority has received requests, so the attempt counts towards its rate limits.
    Refused,
    /// The certificate authority does not know the account of this peer.
    UnknownAccount,
    /// The certificate authority has rejected a nonce, which only asks for another attempt (RFC 8555, section 6.5).
    StaleNonce,
}

impl Failure {
    fn new(kind: Kind, what: impl Into<String>, action: impl Into<String>) -> Failure {
        Failure { kind, what: what.into(), action: action.into() }
    }

    /// Explains an error in the communication with the certificate authority at `directory`.
    pub fn of(error: &Error, directory: &str) -> Failure {
        match error {
            Error::Api(problem) => Failure::of_problem(problem, None),
            Error::Timeout(_) => Failure::new(Kind::Refused, format!("{directory} did not finish in time."), AGAIN),
            Error::Other(error) => Failure::unreachable(directory, &root_cause(error.as_ref()).to_string()),
            error => Failure::unreachable(directory, &root_cause(error).to_string()),
        }
    }

    pub fn unreachable(directory: &str, cause: &str) -> Failure {
        Failure::new(
            Kind::Unreachable,
            format!("The certificate authority at {directory} cannot be used: {cause}."),
            "Check that this machine can open this URL. For a private authority, set tls.acme_ca_file.",
        )
    }

    /// Explains an error that the certificate authority reported. `domain` is the domain that it was checking.
    pub fn of_problem(problem: &Problem, domain: Option<&str>) -> Failure {
        let kind = problem.r#type.as_deref().unwrap_or_default();
        let kind = kind.strip_prefix(PROBLEM_TYPE).unwrap_or(kind);
        let domain = domain.unwrap_or("the domain");
        let (what, action) = match kind {
            "accountDoesNotExist" => {
                return Failure::new(
                    Kind::UnknownAccount,
                    "The certificate authority no longer knows the account of this peer.",
                    AGAIN,
                );
            }
            "badNonce" => {
                return Failure::new(
                    Kind::StaleNonce,
                    "The certificate authority keeps rejecting its own nonces.",
                    AGAIN,
                );
            }
            "dns" => (
                format!("{domain} has no address in DNS"),
                format!("Create an A or AAAA record for {domain} with the public address of this peer."),
            ),
            "connection" | "tls" => (
                format!("The certificate authority cannot connect to port 443 of {domain}"),
                format!("Forward port 443 of {domain} to an HTTPS port of this peer, and open it in the firewall."),
            ),
            "unauthorized" | "incorrectResponse" => (
                format!("Port 443 of {domain} does not lead to this peer"),
                format!(
                    "Make {domain} point only to this peer. A proxy in front of it must not decrypt the connections."
                ),
            ),
            "caa" => (
                format!("A CAA record forbids certificates for {domain}"),
                "Allow the certificate authority in the CAA record, or choose another one with tls.acme_directory."
                    .to_owned(),
            ),
            "rateLimited" => (
                "The rate limit of the certificate authority is exhausted".to_owned(),
                "The peer retries, but a weekly limit can last for days. For many subdomains, use a wildcard certificate.".to_owned(),
            ),
            "rejectedIdentifier" | "unsupportedIdentifier" => (
                "The certificate authority refuses a domain".to_owned(),
                "Correct tls.acme_domains, and restart the peer.".to_owned(),
            ),
            "invalidContact" | "unsupportedContact" => (
                "The certificate authority refuses the contact address".to_owned(),
                "Correct tls.acme_email, and restart the peer.".to_owned(),
            ),
            "externalAccountRequired" => (
                "The certificate authority requires an account that was created on its website".to_owned(),
                "Choose another authority with tls.acme_directory.".to_owned(),
            ),
            _ => (format!("The certificate authority refuses a certificate for {domain}"), AGAIN.to_owned()),
        };
        Failure::new(Kind::Refused, format!("{what}{}.", details(problem)), action)
    }

    pub fn unwritable(folder: &Path, error: &io::Error) -> Failure {
        let what = format!("The certificate cannot be written to {}: {error}.", folder.display());
        Failure::new(Kind::Refused, what, "Check the free space and the permissions of this folder.")
    }

    pub fn too_slow(limit: Duration) -> Failure {
        let what = format!("The certificate authority did not finish within {} minutes.", limit.as_secs() / 60);
        Failure::new(Kind::Refused, what, AGAIN)
    }

    pub fn no_challenge(domain: &str) -> Failure {
        let what =
            format!("The certificate authority cannot check {domain} by a connection to port 443 (TLS-ALPN-01).");
        Failure::new(Kind::Refused, what, "Choose another authority with tls.acme_directory.")
    }

    pub fn unusable() -> Failure {
        Failure::new(Kind::Refused, "The certificate authority did not issue a usable certificate.", AGAIN)
    }

    pub fn wrong_clock(valid_until: Timestamp) -> Failure {
        Failure::new(
            Kind::Refused,
            format!(
                "By this machine's clock, the new certificate is already due for renewal (valid until {valid_until})."
            ),
            "Correct the clock of this machine.",
        )
    }
}

/// Returns the certificate authority's own description of the problem, in parentheses and without a final full stop.
fn details(problem: &Problem) -> String {
    let parts = problem.subproblems.iter().filter_map(|part| part.detail.as_deref());
    let texts: Vec<&str> = problem.detail.as_deref().into_iter().chain(parts).collect();
    if texts.is_empty() { String::new() } else { format!(" ({})", texts.join("; ").trim_end_matches('.')) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(kind: &str) -> Problem {
        let text = format!(r#"{{"type": "{PROBLEM_TYPE}{kind}", "detail": "10.0.0.1: Connection refused."}}"#);
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn the_next_step_fits_the_answer_of_the_authority() {
        let explain = |kind| Failure::of_problem(&problem(kind), Some("a.example"));
        let closed = explain("connection");
        assert_eq!(
            closed.what,
            "The certificate authority cannot connect to port 443 of a.example (10.0.0.1: Connection refused)."
        );
        assert!(closed.action.contains("firewall") && closed.kind == Kind::Refused);
        assert!(explain("dns").action.contains("AAAA record for a.example"));
        assert!(explain("invalidContact").action.contains("tls.acme_email"));
        assert_eq!(explain("accountDoesNotExist").kind, Kind::UnknownAccount);
        assert_eq!(explain("badNonce").kind, Kind::StaleNonce);
        assert!(explain("somethingNew").what.contains("Connection refused"));
    }

    #[test]
    fn an_unreachable_authority_is_named_with_the_innermost_cause() {
        let refused = io::Error::other(io::Error::from(io::ErrorKind::ConnectionRefused));
        let failure = Failure::of(&Error::Other(Box::new(refused)), "https://ca.example");
        assert!(failure.kind == Kind::Unreachable && failure.what.contains("https://ca.example"), "{failure:?}");
        assert!(failure.what.ends_with("connection refused."), "{failure:?}");
    }
}
