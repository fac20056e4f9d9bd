//! `ctl health`: a summary of the cluster's health.

use std::fmt::Write as _;

use pinfold_common::formats::json::AlertJson;
use pinfold_common::ids;
use pinfold_common::model::content_backups::is_overdue;
use pinfold_common::time::Timestamp;
use pinfold_doctor::{Finding, is_well, survival};
use pinfold_proto::api::{PeerHealth, SummaryReply, SummaryRequest};
use pinfold_proto::types::{ContentBackups, FailedBackup, SurvivalCall, SurvivalReply};

use super::verdict;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output;

/// With `check`, exits with 1 if something needs attention.
pub async fn run(client: &Client, encoding: Encoding, check: bool) -> Outcome {
    let (mut one, mut other) = (client.cluster(), client.cluster());
    let (summary, survival) = tokio::join!(one.summary(SummaryRequest {}), other.survival(SurvivalCall::default()));
    let summary = summary?.into_inner();
    // If a service is down, the findings say so.
    let survival = survival.ok().map(tonic::Response::into_inner);
    let judged = summary.verdict.clone().ok_or_else(|| Failure::local("reading the health", "no verdict"))?;
    let findings: Vec<Finding> = judged.findings.into_iter().map(Finding::from).collect();
    match encoding {
        Encoding::Text => {
            output::print(&format!("{}\n{}", verdict::text(&findings, survival.as_ref()), text(&summary, &findings)?))?;
        }
        Encoding::Json => output::print_json(&json(&summary, &findings, survival.as_ref())?)?,
    }
    if check && !is_well(&findings) { Err(Failure::Exit(1)) } else { Ok(()) }
}

fn text(summary: &SummaryReply, findings: &[Finding]) -> Outcome<String> {
    let mut text = String::new();
    let least = if summary.at_least { "at least " } else { "" };
    let mut line = |name: &str, value: &dyn std::fmt::Display| {
        let _ = writeln!(text, "{name:<18}{value}");
    };
    if summary.pins_error.is_empty() {
        line("Pins:", &output::number_text(summary.pins));
        let copying = match summary.copying {
            0 => String::new(),
            pins => format!(", {} of them being copied", output::number_text(pins)),
        };
        line("Under-replicated:", &format_args!("{least}{}{copying}", output::number_text(summary.under_replicated)));
        line("Over-replicated:", &format_args!("{least}{}", output::number_text(summary.over_replicated)));
        line("Lost:", &format_args!("{least}{}", output::number_text(summary.lost)));
        for (name, pins) in [
            ("Never available:", summary.unavailable),
            ("Damaged copies:", summary.damaged),
            ("Badly spread:", summary.badly_spread),
        ] {
            if pins > 0 {
                line(name, &format_args!("{least}{}", output::number_text(pins)));
            }
        }
    } else {
        line("Pins:", &format_args!("unknown: {}", summary.pins_error));
    }
    let backups = summary.backups.clone().unwrap_or_default();
    if backups.last_good_seconds > 0 || backups.max_age_seconds > 0 {
        let overdue = if is_overdue(&backups, Timestamp::now().seconds) { ", overdue" } else { "" };
        let last_good = last_good(&backups).map_or_else(|| "none".to_owned(), |time| time.to_string());
        line("Last good backup:", &format_args!("{last_good}{overdue}"));
    }
    for failure in &backups.failures {
        let when = Timestamp::from_seconds(failure.seconds);
        line("Failed backup:", &format_args!("{when} on {}: {}", failure.peername, output::one_line(&failure.error)));
    }
    if !summary.monitor_error.is_empty() {
        line("Peers:", &format_args!("unknown: {}", summary.monitor_error));
        return Ok(text);
    }
    let troubled = findings.iter().filter(|finding| finding.severity.needs_action()).filter_map(|finding| finding.peer);
    let troubled: Vec<Vec<u8>> = troubled.map(|peer| peer.to_bytes()).collect();
    let healthy =
        summary.peers.iter().filter(|peer| problems(peer).is_empty() && !troubled.contains(&peer.peer_id)).count();
    line("Peers:", &format_args!("{}, {healthy} of them healthy", summary.peers.len()));
    let public: Vec<String> =
        summary.peers.iter().filter(|peer| peer.public).map(display_name).collect::<Outcome<_>>()?;
    if !public.is_empty() {
        line("Public:", &format_args!("anybody can read the pins of all users, through {}", public.join(", ")));
    }
    line("Alerts firing:", &summary.firing.len());
    for peer in summary.peers.iter().filter(|peer| !problems(peer).is_empty()) {
        let _ = writeln!(text, "  > {}: {}", display_name(peer)?, problems(peer).join(", "));
    }
    for peer in summary.peers.iter().filter(|peer| peer.held_unpins > 0) {
        let waiting = output::waiting_unpins(peer.held_unpins);
        let _ = writeln!(text, "  > {}: {waiting} for approval: see `ctl approve`", display_name(peer)?);
    }
    for alert in &summary.firing {
        let _ = writeln!(text, "  ! {}", alert.what);
    }
    for cid in &summary.lost_cids {
        let _ = writeln!(text, "  ! lost: see `ctl pin explain {}`", ids::cid_from_bytes(cid)?);
    }
    Ok(text)
}

fn last_good(backups: &ContentBackups) -> Option<Timestamp> {
    (backups.last_good_seconds > 0).then(|| Timestamp::from_seconds(backups.last_good_seconds))
}

fn backups_json(backups: &ContentBackups) -> serde_json::Value {
    let failure = |failure: &FailedBackup| {
        let time = Timestamp::from_seconds(failure.seconds);
        serde_json::json!({"peername": failure.peername, "time": time, "error": failure.error})
    };
    serde_json::json!({
        "last_good": last_good(backups),
        "overdue": is_overdue(backups, Timestamp::now().seconds),
        "failures": backups.failures.iter().map(failure).collect::<Vec<_>>(),
    })
}

fn display_name(peer: &PeerHealth) -> Outcome<String> {
    Ok(if peer.peername.is_empty() { ids::peer_from_bytes(&peer.peer_id)?.to_string() } else { peer.peername.clone() })
}

/// Describes what is wrong with a peer. Returns an empty list for a healthy peer.
fn problems(peer: &PeerHealth) -> Vec<String> {
    let mut problems = Vec::new();
    if peer.state != "healthy" {
        problems.push(peer.state.clone());
    }
    if peer.ipfs_down {
        problems.push("its IPFS node is down".to_owned());
    }
    problems.extend(peer.degraded.iter().map(|service| format!("{service} does not respond")));
    problems
}

fn json(summary: &SummaryReply, findings: &[Finding], survival: Option<&SurvivalReply>) -> Outcome<serde_json::Value> {
    let peers: Vec<serde_json::Value> = summary
        .peers
        .iter()
        .map(|peer| {
            Ok(serde_json::json!({
                "id": ids::peer_from_bytes(&peer.peer_id)?.to_string(),
                "peername": peer.peername,
                "state": peer.state,
                "ipfs_down": peer.ipfs_down,
                "degraded": peer.degraded,
                "held_unpins": peer.held_unpins,
                "public": peer.public,
                "zone": peer.zone,
            }))
        })
        .collect::<Outcome<_>>()?;
    let lost_cids = summary.lost_cids.iter().map(|cid| Ok(ids::cid_from_bytes(cid)?.to_string()));
    let lost_cids: Vec<String> = lost_cids.collect::<Outcome<_>>()?;
    let firing: Vec<AlertJson> = summary.firing.iter().map(AlertJson::try_from).collect::<Result<_, _>>()?;
    Ok(serde_json::json!({
        "well": is_well(findings),
        "findings": findings.iter().map(Finding::to_json).collect::<Vec<_>>(),
        "survival": survival.map(survival::to_json),
        "pins": summary.pins,
        "under_replicated": summary.under_replicated,
        "over_replicated": summary.over_replicated,
        "lost": summary.lost,
        "lost_cids": lost_cids,
        "unavailable": summary.unavailable,
        "damaged": summary.damaged,
        "copying": summary.copying,
        "badly_spread": summary.badly_spread,
        "at_least": summary.at_least,
        "pins_error": summary.pins_error,
        "peers": peers,
        "monitor_error": summary.monitor_error,
        "firing": firing,
        "backups": summary.backups.as_ref().map(backups_json),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pinfold_proto::api::Alert;

    // guarantees: H10
    #[test]
    fn the_summary_lists_unhealthy_peers_and_shows_missing_values_as_unknown() {
        let healthy = PeerHealth {
            peername: "p0".to_owned(),
            state: "healthy".to_owned(),
            held_unpins: 1,
            ..PeerHealth::default()
        };
        let failing = PeerHealth {
            peername: "p1".to_owned(),
            state: "suspect".to_owned(),
            ipfs_down: true,
            degraded: vec!["api-gateway".to_owned()],
            ..PeerHealth::default()
        };
        let summary = SummaryReply {
            pins: 1000,
            under_replicated: 3,
            lost: 1,
            peers: vec![healthy, failing],
            firing: vec![Alert { what: "no pings of p1 are heard".to_owned(), ..Alert::default() }],
            ..SummaryReply::default()
        };
        let expected = "Pins:             1,000\nUnder-replicated: 3\nOver-replicated:  0\nLost:             1\n\
                        Peers:            2, 1 of them healthy\nAlerts firing:    1\n  \
                        > p1: suspect, its IPFS node is down, api-gateway does not respond\n  \
                        > p0: 1 unpin waits for approval: see `ctl approve`\n  \
                        ! no pings of p1 are heard\n";
        assert_eq!(text(&summary, &[]).unwrap(), expected);
        let unavailable = SummaryReply {
            pins_error: "no answer".to_owned(),
            monitor_error: "no answer".to_owned(),
            ..SummaryReply::default()
        };
        assert_eq!(
            text(&unavailable, &[]).unwrap(),
            "Pins:             unknown: no answer\nPeers:            unknown: no answer\n"
        );
    }
}
