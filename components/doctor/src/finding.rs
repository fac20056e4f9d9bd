//! A problem, why it matters and what to do about it.

use std::time::Duration;

use pinfold_common::PeerId;
use pinfold_common::ids::peer_from_bytes;
use pinfold_proto::api;
use pinfold_proto::api::finding::Severity as WireSeverity;
use serde_json::{Value, json};

/// Kind of the findings about what could not be asked.
pub const UNKNOWN: &str = "unknown";
/// The kinds of findings that a restart does not cause, so that waiting for their end is useless.
const LASTING_KINDS: [&str; 4] = ["certificate", "content-backup", "lost-entries", "open-api"];

/// How urgent a finding is. Reports list the findings in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Something does not work.
    Failure,
    /// Everything still works, but something will fail if nobody acts.
    Risk,
    /// A possible improvement. No action is necessary.
    Advice,
}

impl Severity {
    pub const ALL: [Severity; 3] = [Severity::Failure, Severity::Risk, Severity::Advice];

    pub const fn name(self) -> &'static str {
        match self {
            Severity::Failure => "failure",
            Severity::Risk => "risk",
            Severity::Advice => "advice",
        }
    }

    /// Whether somebody must act.
    pub const fn needs_action(self) -> bool {
        match self {
            Severity::Failure | Severity::Risk => true,
            Severity::Advice => false,
        }
    }
}

/// A problem, described in plain words. All texts are full sentences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub severity: Severity,
    /// Stable name of the kind of problem, for programs.
    pub kind: String,
    pub what: String,
    pub why: String,
    pub action: String,
    /// The command that mends the problem, or else shows more. Only advice may lack one.
    pub command: String,
    /// The affected peer. `None`: the whole cluster.
    pub peer: Option<PeerId>,
    /// Tells findings of the same kind and peer apart.
    pub subject: String,
}

impl Finding {
    pub fn new(
        severity: Severity,
        kind: &str,
        what: impl Into<String>,
        why: impl Into<String>,
        action: impl Into<String>,
    ) -> Finding {
        let mut what = what.into();
        // Callers append a full stop to error messages, but some of these messages end with a question mark.
        if what.ends_with("?.") {
            what.pop();
        }
        Finding {
            severity,
            kind: kind.to_owned(),
            what,
            why: why.into(),
            action: action.into(),
            command: String::new(),
            peer: None,
            subject: String::new(),
        }
    }

    pub fn with_command(self, command: impl Into<String>) -> Finding {
        Finding { command: command.into(), ..self }
    }

    pub fn about(self, peer: PeerId) -> Finding {
        Finding { peer: Some(peer), ..self }
    }

    pub fn with_subject(self, subject: impl Into<String>) -> Finding {
        Finding { subject: subject.into(), ..self }
    }

    /// Stays the same while the problem lasts, although its texts and its severity may change.
    pub fn key(&self) -> String {
        let peer = self.peer.map(|peer| peer.to_string()).unwrap_or_default();
        format!("{} {peer} {}", self.kind, self.subject)
    }

    pub fn may_come_from_restart(&self) -> bool {
        !LASTING_KINDS.contains(&self.kind.as_str())
    }

    pub fn to_json(&self) -> Value {
        json!({
            "severity": self.severity.name(),
            "kind": self.kind,
            "what": self.what,
            "why": self.why,
            "action": self.action,
            "command": self.command,
            "peer": self.peer.map(|peer| peer.to_string()).unwrap_or_default(),
            "subject": self.subject,
        })
    }
}

impl From<Finding> for api::Finding {
    fn from(finding: Finding) -> api::Finding {
        let Finding { severity, kind, what, why, action, command, peer, subject } = finding;
        let severity = match severity {
            Severity::Failure => WireSeverity::Failure,
            Severity::Risk => WireSeverity::Risk,
            Severity::Advice => WireSeverity::Advice,
        };
        let peer_id = peer.map(|peer| peer.to_bytes()).unwrap_or_default();
        api::Finding { severity: severity.into(), kind, what, why, action, command, peer_id, subject }
    }
}

impl From<api::Finding> for Finding {
    fn from(finding: api::Finding) -> Finding {
        let severity = match finding.severity() {
            WireSeverity::Failure | WireSeverity::Unspecified => Severity::Failure,
            WireSeverity::Risk => Severity::Risk,
            WireSeverity::Advice => Severity::Advice,
        };
        let api::Finding { kind, what, why, action, command, peer_id, subject, .. } = finding;
        Finding { severity, kind, what, why, action, command, peer: peer_from_bytes(&peer_id).ok(), subject }
    }
}

pub fn unknown(subject: &str, what: impl Into<String>) -> Finding {
    let why = "What could not be asked may hide a problem.";
    Finding::new(Severity::Risk, UNKNOWN, what, why, "If this lasts longer than a start, run `ctl doctor`.")
        .with_command("ctl doctor")
        .with_subject(subject)
}

/// Whether nobody needs to act.
pub fn is_well<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> bool {
    !findings.into_iter().any(|finding| finding.severity.needs_action())
}

/// The JSON of `GET /health/findings`.
pub fn verdict_json(findings: &[Finding]) -> Value {
    json!({"well": is_well(findings), "findings": findings.iter().map(Finding::to_json).collect::<Vec<_>>()})
}

/// Puts the worst findings first, and keeps only the first one of each problem.
pub fn sort<T>(items: &mut Vec<T>, finding_of: impl Fn(&T) -> &Finding) {
    items.sort_by_key(|item| finding_of(item).severity);
    let mut seen = std::collections::HashSet::new();
    items.retain(|item| seen.insert(finding_of(item).key()));
}

/// Turns a message into a sentence. Its first word stays as it is, because it may be a name.
pub fn sentence(message: &str) -> String {
    if message.ends_with(['.', '?']) { message.to_owned() } else { format!("{message}.") }
}

/// A duration in words, rounded down to its largest unit: "7 minutes".
pub fn in_words(duration: Duration) -> String {
    const UNITS: [(u64, &str); 4] = [(86_400, "day"), (3600, "hour"), (60, "minute"), (1, "second")];
    let seconds = duration.as_secs();
    let (unit, name) = UNITS.into_iter().find(|(unit, _)| seconds >= 2 * unit).unwrap_or((1, "second"));
    let count = seconds / unit;
    format!("{count} {name}{}", if count == 1 { "" } else { "s" })
}

/// Joins names for use in a sentence: "a", "a and b", or "a, b and c".
pub fn list(names: &[String]) -> String {
    match names {
        [] => String::new(),
        [only] => only.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_findings_come_first_and_only_once() {
        let finding = |severity, what: &str| Finding::new(severity, "test", what, "", "").with_subject(what);
        let mut findings = vec![
            finding(Severity::Advice, "c"),
            finding(Severity::Failure, "a"),
            finding(Severity::Risk, "b"),
            finding(Severity::Failure, "a"),
        ];
        sort(&mut findings, |finding| finding);
        let texts: Vec<&str> = findings.iter().map(|finding| finding.what.as_str()).collect();
        assert_eq!(texts, ["a", "b", "c"]);
    }

    #[test]
    fn durations_and_lists_read_well() {
        let words = |seconds| in_words(Duration::from_secs(seconds));
        assert_eq!(
            [0, 1, 119, 120, 7300, 3 * 86_400].map(words),
            ["0 seconds", "1 second", "119 seconds", "2 minutes", "2 hours", "3 days"]
        );
        let names = |names: &[&str]| list(&names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>());
        assert_eq!((names(&["a"]), names(&["a", "b", "c"])), ("a".to_owned(), "a, b and c".to_owned()));
    }
}
