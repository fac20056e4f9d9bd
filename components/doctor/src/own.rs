//! Finds problems of this peer in the answers of its own services.

use pinfold_common::Code;
use pinfold_common::alert::{FLAPPING, FULL, IPFS, METRIC_PREFIX, REFUSED, REPIN};
use pinfold_common::channel::DIFFERENT_SECRET;
use pinfold_common::config::{Repeated, announce_key};
use pinfold_common::member::RemovedMarker;
use pinfold_common::metric::PING;
use pinfold_proto::connector::NodeStatusReply;
use pinfold_proto::consensus::StatusReply;
use pinfold_proto::monitor::{Alert, VerdictsReply};

use super::finding::{Finding, Severity};
use super::peers::AskedPeer;

/// The state of this peer.
pub struct Own {
    pub peer: AskedPeer,
    pub is_gateway_listening: bool,
    /// Set if the peer was removed from its cluster.
    pub removed: Option<RemovedMarker>,
    /// The last line in the log of consensus-svc, if there is a log file.
    pub last_log_line: Option<String>,
    pub status: Option<StatusReply>,
    pub monitor: Option<VerdictsReply>,
    pub node: Option<NodeStatusReply>,
}

/// Reports services of this peer that are not running, do not answer, or are not ready.
pub fn services(own: &Own) -> Vec<Finding> {
    if let Some(marker) = &own.removed {
        return vec![Finding::new(
            Severity::Failure,
            "removed",
            format!("This peer was removed from its cluster: {}.", marker.reason),
            "A removed peer does not start.",
            "To use this peer again, run `consensus-svc state clean`, and let it join a cluster as a new peer.",
        )];
    }
    let silent: Vec<String> =
        own.peer.services.iter().filter(|asked| asked.answer.is_err()).map(|asked| asked.service.to_string()).collect();
    if silent.len() == own.peer.services.len() && !own.is_gateway_listening {
        let why = match &own.last_log_line {
            Some(line) => format!("The last line in the log of consensus-svc is: {line}"),
            None => "The log of consensus-svc says why the peer stopped.".to_owned(),
        };
        let action = "Start the peer with `ctl daemon` or `systemctl start pinfold`, and run this command again.";
        return vec![Finding::new(Severity::Failure, "stopped", "This peer is not running.", why, action)];
    }
    let mut findings = silent_services(own);
    findings.extend(not_ready(own));
    findings
}

fn silent_services(own: &Own) -> Vec<Finding> {
    let failed = own.peer.services.iter().filter_map(|asked| Some((asked, asked.answer.as_ref().err()?)));
    let mut findings: Vec<Finding> = failed
        .map(|(asked, error)| {
            let service = asked.service;
            let action = match error.code {
                Code::Incompatible => "Install the same release of all programs, and restart the peer.".to_owned(),
                Code::Unauthenticated => "Restart the peer, because it may still use an old cluster secret.".to_owned(),
                _ => format!(
                    "Check the log of {service}. If the service is running, check {} in service.json.",
                    announce_key(service).unwrap_or_default()
                ),
            };
            Finding::new(
                Severity::Failure,
                "service",
                format!("{service} of this peer does not respond: {error}."),
                "The peer needs all four services.",
                action,
            )
        })
        .collect();
    if !own.is_gateway_listening {
        findings.push(Finding::new(
            Severity::Failure,
            "service",
            "api-gateway of this peer does not respond.",
            "Clients cannot use this peer.",
            "Check the log of api-gateway. `ctl daemon` restarts services that end.",
        ));
    }
    findings
}

fn not_ready(own: &Own) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(status) = own.status.as_ref().filter(|status| !status.ready) {
        let reason = &status.not_ready_reason;
        let (kind, action) = if reason.contains(DIFFERENT_SECRET) {
            (
                "secret",
                "Copy `cluster.secret` from the service.json of a working peer to that of this peer, and restart it.",
            )
        } else if reason.contains("no leader") {
            ("no-leader", "Start the other peers, and check that they can reach each other.")
        } else {
            ("not-ready", "Wait a moment. If the problem persists, follow the advice in the message.")
        };
        let why = "Until the peer is ready, it cannot change the pinset, and its copy of the pinset may be outdated.";
        findings.push(Finding::new(Severity::Failure, kind, format!("This peer is not ready: {reason}."), why, action));
    }
    if let Some(monitor) = own.monitor.as_ref().filter(|monitor| !monitor.unreachable.is_empty()) {
        findings.push(Finding::new(
            Severity::Failure,
            "unreachable",
            format!("Other peers cannot connect to this one: {}.", monitor.unreachable),
            "The address or port that this peer announces is wrong, or a firewall blocks it.",
            "`ctl config show services` shows the addresses. Correct them in service.json, and restart the peer.",
        ));
    }
    if let Some(node) = own.node.as_ref().filter(|node| !node.ready) {
        let action = match node.backend.as_str() {
            "kubo" => "Start Kubo, and check `ipfs_connector.ipfshttp.node_multiaddress` in service.json.",
            _ => "Check the disk with `ipfs.embedded.folder`, and the log of ipfs-connector.",
        };
        findings.push(Finding::new(
            Severity::Failure,
            "ipfs",
            format!("The IPFS node of this peer does not work: {}.", node.not_ready_reason),
            "Nothing is pinned on this peer until the node is back.",
            action,
        ));
    }
    findings
}

/// Explains the alerts that are firing, except for those about peers in `reported`.
pub fn alerts(alerts: &[Alert], reported: &[Vec<u8>]) -> Vec<Finding> {
    let firing = alerts.iter().filter(|alert| alert.resolved_at.is_none() && !reported.contains(&alert.peer_id));
    firing.map(explain).collect()
}

fn explain(alert: &Alert) -> Finding {
    let (severity, why, action) = match alert.subject.as_str() {
        PING => (
            Severity::Failure,
            "Either the peer or the network between the peers has failed.",
            "Run `ctl doctor` on that peer.",
        ),
        IPFS => (
            Severity::Failure,
            "The copies on this node are not available, and nothing is pinned there.",
            "Start the IPFS node of that peer.",
        ),
        FULL => (
            Severity::Risk,
            "The peer keeps its pins, but gets no new ones.",
            "Free some space there, for example with `ctl ipfs gc`, or add a peer.",
        ),
        FLAPPING => (
            Severity::Risk,
            "An unstable peer delays pins.",
            "Check the network connection and the power supply of that peer.",
        ),
        REFUSED => (Severity::Risk, "The peer gets no new pins.", "Install the same release on all peers."),
        REPIN => (
            Severity::Failure,
            "The copies on failed peers are not replaced.",
            "Start the failed peers. If they are gone for good, run `ctl repin resume`.",
        ),
        subject if subject.starts_with(METRIC_PREFIX) => (
            Severity::Risk,
            "Only peers with a current value of this metric get new pins.",
            "Check the log of ipfs-connector on that peer.",
        ),
        _ => (Severity::Failure, "A peer needs all four services.", "Run `ctl doctor` on that peer."),
    };
    Finding::new(severity, "alert", format!("{}.", alert.what), why, action)
}

pub fn repeated_key(repeated: &Repeated) -> Finding {
    Finding::new(
        Severity::Risk,
        "repeated-key",
        format!("In the configuration, {repeated}."),
        "Only the last one has an effect, so the settings in the first one are ignored.",
        "Merge the two, run `ctl config check`, and restart this peer.",
    )
}
