//! What a peer can find out about itself alone, and as the leader about its followers. Contains only pure functions.
//!
//! Other peers show these findings too, so they name the peer.

mod certificates;
mod disks;
mod followers;
mod ipfs;
mod machine;
mod network;
mod services;

pub use self::ipfs::{INHERITED, NEARLY_FULL};
use crate::facts::{Exposure, Facts, OwnFacts};
use crate::finding::{self, Finding, Severity};

/// Kind of the finding that the webhook does not accept messages.
pub const WEBHOOK: &str = "webhook";
const OPEN_API: &str = "open-api";

/// The worst come first.
pub fn troubles(own: &OwnFacts) -> Vec<Finding> {
    let name = &own.name;
    let mut findings = services::findings(own);
    findings.extend(machine::findings(own));
    findings.extend(own.certificates.iter().filter_map(|found| certificates::finding(name, found, own.now.seconds)));
    if let Ok(node) = &own.node_settings {
        findings.extend(ipfs::settings(name, node, own.peerset.peers.len() as u64, own.now.seconds));
        findings.extend(node.network.iter().flat_map(|state| network::findings(name, state)));
    }
    findings.extend(own.repeated_keys.iter().map(|repeated| {
        Finding::new(
            Severity::Risk,
            "repeated-key",
            format!("In the configuration of {name}, {repeated}."),
            "Only the last one has an effect, so the settings in the first one are ignored.",
            "Merge the two, run `ctl config check`, and restart that peer.",
        )
        .with_command("ctl config check")
        .with_subject(repeated.to_string())
    }));
    findings.extend(own.webhook_problem.iter().map(|problem| {
        Finding::new(
            Severity::Risk,
            WEBHOOK,
            format!("The webhook does not accept the messages of {name}: {problem}."),
            "Nobody is notified of problems. The messages wait on that peer.",
            format!("Check monitor.notify_url on {name}, and run `ctl health alerts --test` there."),
        )
        .with_command("ctl health alerts --test")
    }));

    findings.extend(own.exposure.map(|exposure| open_api(name, exposure)));
    let mut findings: Vec<Finding> = findings.into_iter().map(|finding| finding.about(own.peer)).collect();
    findings.extend(followers::findings(own));
    finding::sort(&mut findings, |finding| finding);
    findings
}

/// What is worth knowing for somebody who looks for a problem, but no trouble of the cluster.
pub fn hints(own: &OwnFacts) -> Option<Finding> {
    let state = own.node_settings.as_ref().ok()?.network.as_ref()?;
    Some(network::on_loopback(&own.name, &own.folder, state)?.about(own.peer))
}

fn open_api(name: &str, exposure: Exposure) -> Finding {
    let why = match exposure {
        Exposure::Reading => "Everybody who reaches the proxy can list and read all pins.",
        Exposure::Everything => {
            "Everybody who reaches the proxy can read and remove all pins, and take over the cluster."
        }
    };
    let command = "ctl user add --role admin admin";
    Finding::new(
        Severity::Failure,
        OPEN_API,
        format!("A proxy forwards requests from other machines to {name}, but the cluster has no users."),
        why,
        format!(
            "Run `{command}` on {name}. If the proxy checks passwords itself, set api.allow_insecure_listen and restart \
             the peer. If the proxy is gone, only restart the peer."
        ),
    )
    .with_command(command)
}

/// This peer's reported troubles that another program cannot find, because it lacks the variables and the memory of the
/// gateway.
pub fn known_only_to_gateway(facts: &Facts) -> impl Iterator<Item = Finding> {
    let reported = facts.troubles.iter().filter_map(|troubles| troubles.get(&facts.own.peer)).flatten();
    reported.filter(|finding| [certificates::KIND, WEBHOOK, OPEN_API].contains(&finding.kind.as_str())).cloned()
}
