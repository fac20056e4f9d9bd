//! Finds services of this peer that do not run, do not answer, or are not ready. Contains only pure functions.

use pinfold_common::config::announce_key;
use pinfold_common::machine::installation::{rejoin_advice, start_command};
use pinfold_common::model::disks::NO_WORKING_DISK;
use pinfold_common::rpc::channel::DIFFERENT_SECRET;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Code, Error};

use crate::facts::OwnFacts;
use crate::finding::{Finding, Severity, sentence, unknown};

pub fn findings(own: &OwnFacts) -> Vec<Finding> {
    if let Some(marker) = &own.removed {
        let finding = Finding::new(
            Severity::Failure,
            "removed",
            format!("This peer was removed from its cluster: {}.", marker.reason),
            "A removed peer does not start.",
            format!("To use this peer again, {}.", rejoin_advice(&own.folder)),
        );
        return vec![finding.with_command("ctl peers invite")];
    }
    if own.is_stopped() {
        let why = match &own.last_log_line {
            Some(line) => format!("The last line in the log of consensus-svc is: {line}"),
            None => "The log of consensus-svc says why the peer stopped.".to_owned(),
        };
        let command = start_command(&own.folder);
        let action = format!("Start the peer with `{command}`, and run this command again.");
        let finding = Finding::new(Severity::Failure, "stopped", "This peer is not running.", why, action);
        return vec![finding.with_command(command)];
    }

    let silent = own.services.iter().filter_map(|(service, answer)| Some((*service, answer.as_ref().err()?)));
    let mut findings: Vec<Finding> = silent.map(|(service, error)| silent_service(&own.name, service, error)).collect();
    if !own.is_gateway_listening {
        findings.push(silent_service(&own.name, ServiceKind::Gateway, &Error::unavailable("its port is closed")));
    }
    findings.extend(consensus(own));
    findings.extend(unreachable(own));
    findings.extend(node(own));
    if findings.iter().all(|finding| !finding.severity.needs_action()) {
        findings.extend(unanswered(own));
    }
    findings
}

fn silent_service(name: &str, service: ServiceKind, error: &Error) -> Finding {
    let action = match (error.code, announce_key(service)) {
        (Code::Incompatible, _) => format!("Install the same release of all programs on {name}, and restart it."),
        (Code::Unauthenticated, _) => format!("Restart {name}, because it may still use an old cluster secret."),
        (_, Ok(key)) => format!("Check the log of {service} on {name}. If the service is running, check {key} there."),
        (_, Err(_)) => format!("Check the log of {service} on {name}. `ctl daemon` restarts services that end."),
    };
    let what = format!("{service} of {name} does not respond: {error}.");
    Finding::new(Severity::Failure, "service", what, "A peer needs all four services.", action)
        .with_command("ctl health ready")
        .with_subject(service.name())
}

fn consensus(own: &OwnFacts) -> Option<Finding> {
    let name = &own.name;
    let reason = &own.status.as_ref().ok().filter(|status| !status.ready)?.not_ready_reason;
    let why = "Until the peer is ready, it cannot change the pinset, and its copy of the pinset may be outdated.";
    let not_ready = format!("{name} is not ready: {reason}.");
    let finding = if reason.contains(DIFFERENT_SECRET) {
        let action = format!("If {name} has missed a change of the secret, {}.", rejoin_advice(&own.folder));
        Finding::new(Severity::Failure, "secret", not_ready, why, action)
    } else if let Some(cause) = reason.strip_prefix("no leader: ") {
        Finding::new(
            Severity::Failure,
            "no-leader",
            format!("{name} has no leader: {cause}."),
            "It can change nothing, and its copy of the pinset may be outdated.",
            format!(
                "Start the other peers. If their addresses have changed, run `ctl peers connect <host>` on {name}, with \
                 each new address. `ctl doctor` on {name} shows which peers it reaches."
            ),
        )
    } else {
        let action = format!("If this lasts longer than a start, run `ctl doctor` on {name}.");
        Finding::new(Severity::Failure, "not-ready", not_ready, why, action)
    };
    Some(finding.with_command("ctl doctor"))
}

fn unreachable(own: &OwnFacts) -> Option<Finding> {
    let name = &own.name;
    let monitor = own.monitor.as_ref().ok().filter(|monitor| !monitor.unreachable.is_empty())?;
    let finding = Finding::new(
        Severity::Failure,
        "unreachable",
        format!("Other peers cannot connect to {name}: {}.", monitor.unreachable),
        "The address or port that it announces is wrong, or a firewall blocks it.",
        format!("On {name}, `ctl config show services` shows the addresses. Correct them, and restart the peer."),
    );
    Some(finding.with_command("ctl config show services").with_subject("announced"))
}

fn node(own: &OwnFacts) -> Option<Finding> {
    let name = &own.name;
    let node = own.node.as_ref().ok()?;
    if node.ready {
        let notice = node.ipfs.as_ref().map(|ipfs| &ipfs.notice).filter(|notice| !notice.is_empty())?;
        let what = format!("The IPFS node of {name} has a notice: {}", sentence(notice));
        let action = "If you did not expect this, check that node.";
        return Some(Finding::new(Severity::Advice, "ipfs-notice", what, "The node works.", action));
    }
    // The finding about the disk says the same, and what to do.
    if own
        .node_settings
        .as_ref()
        .is_ok_and(|settings| !settings.absent_folder.is_empty() || !settings.disk_failure.is_empty())
    {
        return None;
    }
    let action = match node.backend.as_str() {
        _ if node.not_ready_reason.contains(NO_WORKING_DISK) => {
            format!("Bring back a disk of {name}, or add one there with `ctl disks add`.")
        }
        "kubo" => format!("Start Kubo on {name}, and check `ipfs_connector.ipfshttp.node_multiaddress` there."),
        _ => format!("On {name}, check the disk with `ipfs.embedded.folder`, and the log of ipfs-connector."),
    };
    let what = format!("The IPFS node of {name} does not work: {}.", node.not_ready_reason);
    let why = "Nothing is pinned on that peer until the node is back.";
    Some(Finding::new(Severity::Failure, "ipfs", what, why, action).with_command("ctl health ready"))
}

/// A question that a running service has not answered.
fn unanswered(own: &OwnFacts) -> Option<Finding> {
    let errors = [
        own.status.as_ref().err(),
        own.monitor.as_ref().err(),
        own.node.as_ref().err(),
        own.node_settings.as_ref().err(),
        own.backups.as_ref().err(),
    ];
    let error = errors.into_iter().flatten().next()?;
    Some(unknown("services", format!("{} could not examine itself: {error}.", own.name)))
}
