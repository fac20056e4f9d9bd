//! Decides which messages a peer owes to the webhook. Pure: the caller passes in the time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use pinfold_doctor::{Finding, Severity, Source, Verdict, WEBHOOK};
use serde::{Deserialize, Serialize};

/// Time that the speaker has to post a problem. A peer that becomes the speaker earlier posts it too, because the last
/// speaker may have failed before it could.
const HANDOVER: Duration = Duration::from_secs(120);
/// A problem has ended when it has been absent for this fraction of the delay.
const END_DIVISOR: u32 = 4;
/// Maximum number of messages that wait for the webhook. Beyond it, the oldest ones are dropped.
const MAX_WAITING: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Teller {
    Nobody,
    ThisPeer,
    AnotherPeer,
}

/// A problem. Its times count from the start of the process, so they are not saved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    what: String,
    action: String,
    is_failure: bool,
    source: String,
    teller: Teller,
    #[serde(skip)]
    began: Duration,
    /// Since when the problem must be posted.
    #[serde(skip)]
    due: Option<Duration>,
    #[serde(skip)]
    absent_since: Option<Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    /// By [`Finding::key`].
    #[serde(default)]
    findings: BTreeMap<String, Entry>,
    /// The messages that the webhook has not accepted yet, oldest first.
    pub waiting: VecDeque<String>,
}

impl Ledger {
    /// Queues the messages that are due after this verdict. A problem that a restart may have caused must first last for
    /// `delay`.
    pub fn update(&mut self, verdict: &Verdict, is_speaker: bool, now: Duration, delay: Duration) {
        let mut present = BTreeSet::new();
        for (source, finding) in &verdict.findings {
            // Once the webhook could learn that it has failed, it works again.
            if finding.severity.needs_action() && finding.kind != WEBHOOK {
                present.insert(finding.key());
                let entry = self.observe(*source, finding, now);
                let has_lasted = now.saturating_sub(entry.began) >= delay && !verdict.is_announced(finding);
                if has_lasted || !finding.may_come_from_restart() {
                    entry.due.get_or_insert(now);
                }
            }
        }
        let silent: BTreeSet<String> = verdict.silent.iter().map(Source::to_string).collect();
        for (_, entry) in self.findings.iter_mut().filter(|(key, _)| !present.contains(*key)) {
            let is_news = entry.due.is_some() || entry.teller != Teller::Nobody;
            let is_unknown = is_news && silent.contains(&entry.source);
            entry.absent_since = if is_unknown { None } else { entry.absent_since.or(Some(now)) };
        }

        let are_posts_accepted = verdict.findings.iter().all(|(_, finding)| finding.kind != WEBHOOK);
        for entry in self.findings.values_mut().filter(|entry| entry.teller == Teller::Nobody) {
            let Some(due) = entry.due else { continue };
            if is_speaker {
                self.waiting.push_back(format!("Alert: {} {}", entry.what, entry.action));
                entry.teller = Teller::ThisPeer;
            } else if are_posts_accepted && now.saturating_sub(due) > HANDOVER {
                entry.teller = Teller::AnotherPeer;
            }
        }
        self.end(is_speaker, now, delay / END_DIVISOR);
        let excess = self.waiting.len().saturating_sub(MAX_WAITING);
        self.waiting.drain(..excess);
    }

    fn observe(&mut self, source: Source, finding: &Finding, now: Duration) -> &mut Entry {
        let found = Entry {
            what: finding.what.clone(),
            action: finding.action.clone(),
            is_failure: finding.severity == Severity::Failure,
            source: source.to_string(),
            teller: Teller::Nobody,
            began: now,
            due: None,
            absent_since: None,
        };
        let entry = self.findings.entry(finding.key()).or_insert_with(|| found.clone());
        if entry.teller == Teller::Nobody {
            *entry = Entry { began: entry.began, due: entry.due, ..found };
        } else if found.is_failure && !entry.is_failure {
            // A risk that has come true is posted again.
            *entry = Entry { due: Some(now), ..found };
        } else {
            entry.source = found.source;
            entry.absent_since = None;
        }
        entry
    }

    /// Every peer posts the end of what it has posted. The speaker posts all ends, because the other peer may be gone.
    fn end(&mut self, is_speaker: bool, now: Duration, patience: Duration) {
        self.findings.retain(|_, entry| {
            let absence = entry.absent_since.map(|since| now.saturating_sub(since));
            let Some(absence) = absence.filter(|absence| *absence >= patience) else { return true };
            match entry.teller {
                Teller::Nobody => return entry.due.is_some() && absence <= HANDOVER,
                Teller::AnotherPeer if !is_speaker => {}
                Teller::ThisPeer | Teller::AnotherPeer => self.waiting.push_back(format!("Resolved: {}", entry.what)),
            }
            false
        });
    }

    /// The part that must survive a restart.
    pub fn durable(&self) -> Ledger {
        let told = self.findings.iter().filter(|(_, entry)| entry.teller != Teller::Nobody);
        let timeless = |entry: &Entry| Entry { began: Duration::ZERO, due: None, absent_since: None, ..entry.clone() };
        Ledger {
            findings: told.map(|(key, entry)| (key.clone(), timeless(entry))).collect(),
            waiting: self.waiting.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::security::identity::Identity;

    use super::*;

    const DELAY: Duration = Duration::from_secs(120);
    const NOTHING: [&str; 0] = [];

    fn finding(kind: &str) -> Finding {
        Finding::new(Severity::Risk, kind, format!("{kind}."), "It matters.", "Act.")
    }

    fn verdict(findings: impl IntoIterator<Item = Finding>) -> Verdict {
        Verdict {
            findings: findings.into_iter().map(|finding| (Source::Pins, finding)).collect(),
            ..Verdict::default()
        }
    }

    fn messages(ledger: &mut Ledger, verdict: &Verdict, is_speaker: bool, second: u64) -> Vec<String> {
        ledger.update(verdict, is_speaker, Duration::from_secs(second), DELAY);
        ledger.waiting.drain(..).collect()
    }

    fn step(ledger: &mut Ledger, kinds: &[&str], is_speaker: bool, second: u64) -> Vec<String> {
        messages(ledger, &verdict(kinds.iter().copied().map(finding)), is_speaker, second)
    }

    fn restarted(ledger: &Ledger) -> Ledger {
        serde_json::from_str(&serde_json::to_string(&ledger.durable()).unwrap()).unwrap()
    }

    #[test]
    fn what_a_restart_can_cause_is_posted_only_if_it_lasts() {
        let mut ledger = Ledger::default();
        assert_eq!(step(&mut ledger, &["brief", "lasting", "certificate"], true, 0), ["Alert: certificate. Act."]);
        assert_eq!(step(&mut ledger, &["brief", "lasting", "certificate"], true, 110), NOTHING);
        assert_eq!(step(&mut ledger, &["lasting", "certificate"], true, 120), ["Alert: lasting. Act."]);
        assert_eq!(step(&mut ledger, &["lasting", "certificate"], true, 150), NOTHING);
        assert_eq!(step(&mut ledger, &["brief", "lasting", "certificate"], true, 160), NOTHING, "another restart");
    }

    #[test]
    fn a_problem_that_comes_and_goes_is_posted_once() {
        let mut ledger = Ledger::default();
        let mut posted = Vec::new();
        for second in (0..600).step_by(15) {
            posted.extend(step(&mut ledger, if second % 30 == 0 { &["a"] } else { &[] }, true, second));
        }
        posted.extend(step(&mut ledger, &[], true, 630));
        assert_eq!(posted, ["Alert: a. Act.", "Resolved: a."]);
    }

    #[test]
    fn advice_the_webhook_itself_and_announced_downtime_are_not_posted() {
        let peer = Identity::generate().peer_id;
        let advice = Finding { severity: Severity::Advice, ..finding("voters") };
        let mut verdict =
            verdict([advice, finding(WEBHOOK), finding("alert").about(peer), finding("under-replicated")]);
        verdict.in_maintenance.insert(peer);
        let mut ledger = Ledger::default();
        assert_eq!(
            [messages(&mut ledger, &verdict, true, 0), messages(&mut ledger, &verdict, true, 999)],
            [NOTHING; 2]
        );
        verdict.in_maintenance.clear();
        assert_eq!(
            messages(&mut ledger, &verdict, true, 1000),
            ["Alert: alert. Act.", "Alert: under-replicated. Act."]
        );
    }

    #[test]
    fn a_problem_does_not_end_while_its_source_is_silent() {
        let mut ledger = Ledger::default();
        step(&mut ledger, &["certificate"], true, 0);
        let silent = Verdict { silent: BTreeSet::from([Source::Pins]), ..Verdict::default() };
        assert_eq!([messages(&mut ledger, &silent, true, 10), messages(&mut ledger, &silent, true, 999)], [NOTHING; 2]);
        assert_eq!(step(&mut ledger, &[], true, 1000), NOTHING);
        assert_eq!(step(&mut ledger, &[], true, 1030), ["Resolved: certificate."]);
    }

    #[test]
    fn a_risk_that_becomes_a_failure_is_posted_again() {
        let mut ledger = Ledger::default();
        step(&mut ledger, &["certificate"], true, 0);
        let expired =
            verdict([Finding { severity: Severity::Failure, what: "Expired.".into(), ..finding("certificate") }]);
        assert_eq!(messages(&mut ledger, &expired, true, 1), ["Alert: Expired. Act."]);
        assert_eq!(messages(&mut ledger, &expired, true, 2), NOTHING);
    }

    #[test]
    fn a_peer_posts_the_end_of_what_it_has_posted_even_if_it_no_longer_speaks() {
        let mut ledger = Ledger::default();
        assert_eq!(step(&mut ledger, &["certificate", "brief"], true, 500), ["Alert: certificate. Act."]);
        let mut ledger = restarted(&ledger);
        assert_eq!(step(&mut ledger, &["certificate", "brief"], true, 0), NOTHING);
        assert_eq!(step(&mut ledger, &[], false, 1), NOTHING);
        assert_eq!(step(&mut ledger, &[], false, 31), ["Resolved: certificate."]);
    }

    #[test]
    fn a_new_speaker_posts_only_what_the_last_one_may_have_missed() {
        let mut ledger = Ledger::default();
        for (second, kinds) in
            [(0, &["old"][..]), (120, &["old", "recent"]), (241, &["old", "recent"]), (250, &["old"])]
        {
            assert_eq!(step(&mut ledger, kinds, false, second), NOTHING);
        }
        assert_eq!(step(&mut ledger, &["old"], true, 290), ["Alert: recent. Act.", "Resolved: recent."]);
        step(&mut ledger, &[], true, 300);
        assert_eq!(step(&mut ledger, &[], true, 330), ["Resolved: old."]);
    }

    #[test]
    fn a_new_speaker_posts_what_waits_on_a_peer_whose_posts_fail() {
        let mut ledger = Ledger::default();
        step(&mut ledger, &["certificate", WEBHOOK], false, 0);
        step(&mut ledger, &["certificate", WEBHOOK], false, 900);
        assert_eq!(step(&mut ledger, &["certificate"], true, 910), ["Alert: certificate. Act."]);
    }

    #[test]
    fn the_newest_messages_wait_for_a_webhook_that_is_down() {
        let mut ledger = Ledger::default();
        let findings = (0..=MAX_WAITING).map(|number| finding(&format!("{number:04}")));
        ledger.update(&verdict(findings), true, Duration::ZERO, Duration::ZERO);
        assert_eq!((ledger.waiting.len(), ledger.waiting[0].as_str()), (MAX_WAITING, "Alert: 0001. Act."));
    }

    #[test]
    fn the_messages_that_waited_under_0_4_0_are_kept() {
        let saved =
            r#"{"entries":{"Alerts":{"k":{"text":"a","is_told":true,"ended_at":null}}},"waiting":["Alert: a"]}"#;
        assert_eq!(serde_json::from_str::<Ledger>(saved).unwrap().waiting, ["Alert: a"]);
    }
}
