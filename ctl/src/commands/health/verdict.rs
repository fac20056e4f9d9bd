//! The answer to "is it well?", with which `ctl health` begins.

use std::fmt::Write as _;

use pinfold_common::content_backups::is_overdue;
use pinfold_common::time::Timestamp;
use pinfold_proto::api::{PeerHealth, SummaryReply};

use crate::output::count;

/// What is wrong, and the command that has the details.
pub type Concern = (String, &'static str);

pub fn text(summary: &SummaryReply) -> String {
    let concerns = concerns(summary);
    if concerns.is_empty() {
        return "All is well.\n".to_owned();
    }
    let mut text = "Needs attention:\n".to_owned();
    for (what, command) in concerns {
        let _ = writeln!(text, "  - {what}: see `ctl {command}`");
    }
    text
}

/// The worst comes first.
pub fn concerns(summary: &SummaryReply) -> Vec<Concern> {
    let mut concerns = Vec::new();
    let states = [
        (summary.leaderless, "this peer has no leader, so nothing can be changed", "doctor"),
        (!summary.pins_error.is_empty() || !summary.monitor_error.is_empty(), "a service cannot report", "doctor"),
        (summary.at_least, "not all copies could be counted", "peers ls"),
        (summary.repairs_paused, "repairs are paused", "repin status"),
    ];
    for (_, what, command) in states.into_iter().filter(|(holds, ..)| *holds) {
        concerns.push((what.to_owned(), command));
    }
    let peers =
        |matches: &dyn Fn(&PeerHealth) -> bool| summary.peers.iter().filter(|peer| matches(peer)).count() as u64;
    let is_failing = |peer: &PeerHealth| {
        matches!(peer.state.as_str(), "suspect" | "away") || peer.ipfs_down || !peer.degraded.is_empty()
    };
    let backups = summary.backups.clone().unwrap_or_default();
    let lacking = summary.under_replicated.saturating_sub(summary.copying + summary.unavailable + summary.lost);
    let counted = [
        (summary.lost, "pin", "without a complete copy in reach", "doctor"),
        (summary.damaged, "pin", "with a damaged copy", "doctor"),
        (lacking, "pin", "with too few copies", "repin status"),
        (summary.unavailable, "pin", "whose content has never arrived", "status --filter error"),
        (peers(&is_failing), "peer", "not working", "doctor"),
        (peers(&|peer| peer.lacks_zone), "peer", "without a zone", "doctor"),
        (summary.missing_peers, "peer", "missing for the default number of copies", "peers invite"),
        (summary.peers.iter().map(|peer| peer.held_unpins).sum(), "unpin", "waiting for approval", "approve"),
        (summary.firing.len() as u64, "alert", "firing", "health alerts"),
        (backups.failures.len() as u64, "backup", "failed", "doctor"),
        (u64::from(is_overdue(&backups, Timestamp::now().seconds)), "backup", "overdue", "doctor"),
    ];
    for (number, noun, what, command) in counted {
        if number > 0 {
            concerns.push((format!("{} {what}", count(number, noun)), command));
        }
    }
    concerns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copying_is_well_and_each_problem_points_to_its_details() {
        let copying = SummaryReply { pins: 9, under_replicated: 2, copying: 2, ..SummaryReply::default() };
        assert_eq!(text(&copying), "All is well.\n");
        for unwell in [
            SummaryReply { at_least: true, ..copying.clone() },
            SummaryReply { leaderless: true, ..copying.clone() },
            SummaryReply { repairs_paused: true, ..copying.clone() },
        ] {
            assert_eq!(concerns(&unwell).len(), 1);
        }
        let peer = |lacks_zone| PeerHealth { lacks_zone, ..PeerHealth::default() };
        let lacking = SummaryReply { under_replicated: 5, peers: vec![peer(false), peer(true)], ..copying };
        let expected = "Needs attention:\n  - 3 pins with too few copies: see `ctl repin status`\n  \
                        - 1 peer without a zone: see `ctl doctor`\n";
        assert_eq!(text(&lacking), expected);
    }
}
