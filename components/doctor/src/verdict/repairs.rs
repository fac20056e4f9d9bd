//! Judges the pins that have too few copies or are badly spread, by whether the cluster is mending them. Contains only
//! pure functions.

use pinfold_common::model::alert::REPIN;
use pinfold_common::model::phrases::count;
use pinfold_proto::consensus::ReplicationReply;
use pinfold_proto::types::RepinStatusReply;
use pinfold_proto::types::repin_status_reply::Phase;

use super::content::pins_have;
use crate::finding::{Finding, Severity};

pub const UNDER_REPLICATED: &str = "under-replicated";
const NOTHING_TO_DO: &str = "Nothing. `ctl repin status` shows the progress.";

/// `repairs` is `None` if the leader has not answered.
pub fn findings(counted: &ReplicationReply, repairs: Option<&RepinStatusReply>) -> Vec<Finding> {
    let is_at_work = repairs.is_some_and(|repairs| match repairs.phase() {
        // A new leader has no phase yet.
        Phase::Unspecified | Phase::Idle | Phase::Moving | Phase::Waiting => true,
        Phase::Paused | Phase::Stopped | Phase::Disabled => false,
    });
    let unsatisfied = repairs.map_or(0, |repairs| repairs.unsatisfied);
    let lacking = counted.under_replicated.saturating_sub(counted.lost + counted.unavailable + counted.copying);
    let advancing = match is_at_work && !counted.repair_stalled {
        true => counted.awaiting_repair.min(lacking).saturating_sub(unsatisfied),
        false => 0,
    };

    let mut findings = Vec::new();
    if lacking > advancing {
        let finding = Finding::new(
            Severity::Risk,
            UNDER_REPLICATED,
            format!("{} too few copies.", pins_have(lacking - advancing, counted)),
            "This content survives fewer failures than its owners have asked for.",
            "`ctl repin status` shows whether new copies are being made, and `ctl status --filter error` which ones fail.",
        );
        findings.push(finding.with_command("ctl repin status"));
    }
    if unsatisfied > 0 {
        let finding = Finding::new(
            Severity::Risk,
            "unrepairable",
            format!("There are too few peers with room for {}.", count(unsatisfied, "pin")),
            "Their copies can be neither replaced nor moved.",
            "Start the missing peers, free some space, or add a peer. `ctl repin ls` lists the pins with the reasons.",
        );
        findings.push(finding.with_command("ctl repin ls"));
    }
    if advancing > 0 {
        let what = format!("The missing copies of {} are being replaced.", count(advancing, "pin"));
        let why = "Until then, this content survives fewer failures.";
        findings.push(
            Finding::new(Severity::Advice, "repairing", what, why, NOTHING_TO_DO).with_command("ctl repin status"),
        );
    }
    findings.extend(spread(counted, is_at_work));
    findings
}

fn spread(counted: &ReplicationReply, is_at_work: bool) -> Option<Finding> {
    if counted.badly_spread == 0 {
        return None;
    }
    let what = format!("The copies of {} share a zone or a machine", count(counted.badly_spread, "pin"));
    let why = "One failure can take several of their copies, although other places are available.";
    let risk = |action: &str, command: &str| {
        Finding::new(Severity::Risk, "spread", format!("{what}."), why, action).with_command(command)
    };
    Some(if counted.spreadable < counted.badly_spread {
        risk(
            "The peers in the other places have no room, or do not work. Free some space there, or add a peer.",
            "ctl usage",
        )
    } else if !is_at_work {
        risk("They move as soon as repairs run again. `ctl repin status` says why these do not.", "ctl repin status")
    } else if counted.spreading_stalled {
        risk("The cluster has not managed to move them. Run `ctl rebalance --apply`.", "ctl rebalance --apply")
    } else {
        let what = format!("{what}, and are being moved apart.");
        Finding::new(Severity::Advice, "spread", what, why, NOTHING_TO_DO).with_command("ctl repin status")
    })
}

/// Reports repairs that wait for an operator.
pub fn halted(repairs: &RepinStatusReply) -> Option<Finding> {
    let why = "The copies on failed peers are not replaced.";
    let finding = match repairs.phase() {
        Phase::Paused => Finding::new(Severity::Risk, "paused", "Repairs are paused.", why, "Run `ctl repin resume`."),
        Phase::Stopped => Finding::new(
            Severity::Failure,
            "alert",
            format!("Repairs have stopped: {}.", repairs.reason),
            why,
            "Start the failed peers. If they are gone for good, run `ctl repin resume`.",
        )
        .with_subject(REPIN),
        Phase::Unspecified | Phase::Idle | Phase::Moving | Phase::Waiting | Phase::Disabled => return None,
    };
    Some(finding.with_command("ctl repin resume"))
}
