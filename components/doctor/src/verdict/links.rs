//! Finds running peers that do not hear each other. Contains only pure functions.

use pinfold_common::PeerId;

use crate::facts::Facts;
use crate::finding::{Finding, Severity};

/// Another peer has noticed a failure, and has reported it, within this time.
const REPORT_MS: u64 = 30_000;

/// Both ends must report the cut, because the report of one may be older than a restart of the other.
pub fn findings(facts: &Facts) -> Vec<Finding> {
    let own = &facts.own;
    let mut findings = Vec::new();
    for (one, unheard) in facts.unheard.iter().filter(|(peer, _)| is_running(facts, peer)) {
        let is_mutual = |other: &&PeerId| facts.unheard.get(other).is_some_and(|unheard| unheard.contains(one));
        for other in unheard.iter().filter(|other| one < *other && is_running(facts, other)).filter(is_mutual) {
            let names = format!("{} and {}", own.name_of(one), own.name_of(other));
            let finding = Finding::new(
                Severity::Risk,
                "cut-link",
                format!("{names} cannot reach each other."),
                "They cannot copy content from each other, and may be unable to elect a leader.",
                format!("Check the network and the firewalls between {names}. `ctl doctor` on them names the ports."),
            );
            findings.push(finding.with_command("ctl doctor").about(*one).with_subject(other.to_string()));
        }
    }
    findings
}

/// Returns a member that hears a peer which this one has not heard for some time.
pub fn listener_of(facts: &Facts, silent: PeerId) -> Option<PeerId> {
    facts.own.monitored(&silent).filter(|verdict| verdict.suspect_for_ms > REPORT_MS)?;
    let mut others = facts.unheard.iter().filter(|(peer, _)| ![silent, facts.own.peer].contains(peer));
    others.find(|(peer, unheard)| is_running(facts, peer) && !unheard.contains(&silent)).map(|(peer, _)| *peer)
}

fn is_running(facts: &Facts, peer: &PeerId) -> bool {
    facts.own.monitored(peer).is_some_and(|verdict| verdict.alive)
}
