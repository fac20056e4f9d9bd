//! Finds other members that run, but do not follow the log or have a closed port. Contains only pure functions.

use pinfold_common::PeerId;
use pinfold_common::ids::peer_from_bytes;
use pinfold_proto::consensus::Straggler;
use pinfold_proto::monitor::{ConnectionTest, Verdict};

use crate::facts::OwnFacts;
use crate::finding::{Finding, Severity};

pub fn findings(own: &OwnFacts) -> Vec<Finding> {
    let stragglers = own.status.iter().flat_map(|status| &status.stragglers);
    let mut findings: Vec<Finding> = stragglers.filter_map(|straggler| behind(own, straggler)).collect();
    for verdict in own.monitor.iter().flat_map(|monitor| &monitor.verdicts) {
        let Ok(peer) = peer_from_bytes(&verdict.peer_id) else { continue };
        // If all ports are closed, the peer has probably just stopped. Otherwise, it says so itself.
        if verdict.alive && verdict.closed_ports.len() < crate::SERVICES.len() {
            let closed = verdict.closed_ports.iter().filter(|test| !verdict.degraded.contains(&test.service));
            findings.extend(closed.map(|test| closed_port(own, peer, test)));
        }
    }
    findings
}

fn behind(own: &OwnFacts, straggler: &Straggler) -> Option<Finding> {
    let peer = peer_from_bytes(&straggler.peer_id).ok()?;
    let name = own.name_of(&peer);
    if straggler.lost_entries {
        let voters = own.peerset.peers.iter().filter(|info| info.voter);
        let is_one_of_two = voters.clone().count() == 2 && voters.clone().any(|info| info.peer_id == peer);
        let action = if is_one_of_two {
            format!("The cluster has only two voters, so restart the leader, {}. {name} then catches up.", own.name)
        } else {
            format!(
                "It joins again by itself when the other voters are a majority. Start those that are down, and keep {} \
                 running. If this stays, run `ctl rejoin <invitation>` on {name}.",
                own.name
            )
        };
        let finding = Finding::new(
            Severity::Failure,
            "lost-entries",
            format!("{name} has lost log entries that it had confirmed, and cannot catch up."),
            "Its folder is probably an older copy, such as a restored snapshot. It misses all changes, and its vote is of \
             no use.",
            action,
        );
        return Some(finding.with_command("ctl peers ls").about(peer));
    }
    // A peer that has failed has an alert.
    let has_failed = |verdict: &Verdict| !verdict.alive || !verdict.degraded.is_empty();
    if own.monitored(&peer).is_some_and(has_failed) {
        return None;
    }
    let finding = Finding::new(
        Severity::Failure,
        "behind",
        format!("{name} does not follow the log."),
        "It misses all changes, its vote is of no use, and it gets new pins last.",
        format!("Run `ctl doctor` on {name}. Check that {} can connect to it, and that its disk works.", own.name),
    );
    Some(finding.with_command("ctl doctor").about(peer))
}

fn closed_port(own: &OwnFacts, peer: PeerId, test: &ConnectionTest) -> Finding {
    let name = own.name_of(&peer);
    let ConnectionTest { service, address, error } = test;
    Finding::new(
        Severity::Failure,
        "unreachable",
        format!("{} cannot connect to {service} of {name}: {error}.", own.name),
        "The peer runs, but it gets new pins last, and its copies may be out of reach.",
        format!("Check that firewalls allow {address}, and run `ctl doctor` on {name}."),
    )
    .with_command("ctl doctor")
    .about(peer)
    .with_subject(service)
}
