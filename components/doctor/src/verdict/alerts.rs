//! Explains the alerts of the monitor. Contains only pure functions.

use pinfold_common::PeerId;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::model::alert::{FLAPPING, FULL, IPFS, METRIC_PREFIX, REFUSED, REPIN};
use pinfold_common::model::metric::PING;
use pinfold_proto::monitor::verdict::State;
use pinfold_proto::monitor::{Alert, Verdict};

use crate::facts::OwnFacts;
use crate::finding::{Finding, Severity, sentence};

/// The subject of such a finding is the name of the alert.
pub const KIND: &str = "alert";

pub fn findings(own: &OwnFacts, alerts: &[Alert]) -> Vec<Finding> {
    let mut findings = Vec::new();
    // Only the leader has the alert about stopped repairs, so all peers take that from its status.
    for alert in alerts.iter().filter(|alert| alert.resolved_at.is_none() && alert.subject != REPIN) {
        if let Ok(peer) = peer_from_bytes(&alert.peer_id) {
            findings.push(explain(own, peer, &alert.subject, &alert.what));
        }
    }
    // The monitor raises alerts only at its next check.
    for verdict in own.monitor.iter().flat_map(|monitor| &monitor.verdicts) {
        let Ok(peer) = peer_from_bytes(&verdict.peer_id) else { continue };
        let failures = failures(verdict, &own.name_of(&peer));
        findings.extend(failures.iter().map(|(subject, what)| explain(own, peer, subject, what)));
    }
    findings
}

/// The name and the text of each alert that is due.
fn failures<'a>(verdict: &'a Verdict, name: &str) -> Vec<(&'a str, String)> {
    if matches!(verdict.state(), State::Suspect | State::Away) {
        return vec![(PING, format!("no messages arrive from {name}"))];
    }
    let silent =
        verdict.degraded.iter().map(|service| (service.as_str(), format!("{service} of {name} does not answer")));
    silent.chain(verdict.ipfs_down.then(|| (IPFS, format!("the IPFS node of {name} is down")))).collect()
}

/// `advice` replaces the actions for a silent and for a full peer.
fn explain(own: &OwnFacts, peer: PeerId, subject: &str, alert: &str) -> Finding {
    let name = own.name_of(&peer);
    let examine = format!("Run `ctl doctor` on {name}.");
    let finding = |severity, why: &str, action: &str, command: &str| {
        Finding::new(severity, KIND, sentence(&capitalized(alert, &name)), why, action).with_command(command)
    };
    let is_silent = own.monitored(&peer).is_none_or(|verdict| !verdict.alive);
    let explained = match subject {
        PING if is_silent => Finding::new(
            Severity::Failure,
            KIND,
            format!("{name} does not respond."),
            "Either the peer or the network between the peers has failed. Its copies and its vote are not available.",
            examine,
        )
        .with_command("ctl doctor"),
        IPFS => finding(
            Severity::Failure,
            "The copies on this node are not available, and nothing is pinned there.",
            &format!("Start the IPFS node of {name}."),
            "ctl doctor",
        ),
        FULL => finding(Severity::Risk, "The peer keeps its pins, but gets no new ones.", &examine, "ctl doctor"),
        FLAPPING => finding(
            Severity::Risk,
            "An unstable peer delays pins.",
            "Check the network connection and the power supply of that peer.",
            "ctl health alerts",
        ),
        REFUSED => finding(
            Severity::Risk,
            "The peer gets no new pins.",
            "Install the same release on all peers.",
            "ctl peers ls",
        ),
        _ if subject.starts_with(METRIC_PREFIX) => finding(
            Severity::Risk,
            "Only peers with a current value of this metric get new pins.",
            "Check the log of ipfs-connector on that peer.",
            "ctl health alerts",
        ),
        _ => finding(Severity::Failure, "A peer needs all four services.", &examine, "ctl doctor"),
    };
    explained.about(peer).with_subject(subject)
}

/// Capitalizes the words with which alerts begin, but no name of a peer, a service or a metric.
fn capitalized(alert: &str, name: &str) -> String {
    match alert.split_once(' ') {
        Some(("no", rest)) if name != "no" => format!("No {rest}"),
        Some(("the", rest)) if name != "the" => format!("The {rest}"),
        Some(_) | None => alert.to_owned(),
    }
}
