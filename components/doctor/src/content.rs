//! Finds pins whose content is not safe.

use pinfold_common::content_backups::{is_overdue, new_disk_command};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::phrases::count;
use pinfold_common::time::Timestamp;
use pinfold_proto::consensus::ReplicationReply;
use pinfold_proto::types::{ContentBackups, FailedBackup};

use super::finding::{Finding, Severity, list};

/// Maximum number of CIDs that a finding names.
const MAX_NAMED: usize = 3;

pub fn copies(counted: &ReplicationReply) -> Vec<Finding> {
    let mut findings = Vec::new();
    if counted.lost > 0 {
        findings.push(Finding::new(
            Severity::Failure,
            "lost",
            format!("No available peer has a complete copy of {}.", pins(counted.lost, &counted.lost_cids)),
            "This content cannot be read in full.",
            "Bring back a peer or a disk that had a copy, run `ctl backup restore <target> <cid>`, or upload the content \
             again. `ctl pin verify <cid>` names the files that are affected.",
        ));
    }
    if counted.damaged > 0 {
        findings.push(Finding::new(
            Severity::Risk,
            "damaged",
            format!("There are damaged copies of {}.", pins(counted.damaged, &counted.damaged_cids)),
            "They are repaired from other copies, but the disk that damaged them may be failing.",
            "`ctl pin explain <cid>` names the peer. Check its disk.",
        ));
    }
    if counted.unavailable > 0 {
        findings.push(Finding::new(
            Severity::Risk,
            "unavailable",
            format!("The content of {} has never arrived.", pins(counted.unavailable, &counted.unavailable_cids)),
            "No peer has a complete copy, and no reachable IPFS node provides one.",
            "Upload the content, or start an IPFS node that has it and run `ctl recover`. To give up, run `ctl pin rm <cid>`.",
        ));
    }
    if counted.badly_spread > 0 {
        findings.push(Finding::new(
            Severity::Advice,
            "spread",
            format!("The copies of {} share a failure domain.", count(counted.badly_spread, "pin")),
            "One failure can take several of their copies, although other domains are available.",
            "Run `ctl rebalance --apply`.",
        ));
    }
    findings.extend(counted.backups.iter().flat_map(backups));
    let explained = counted.lost + counted.unavailable + counted.damaged + counted.copying;
    if counted.under_replicated > explained {
        findings.push(Finding::new(
            Severity::Risk,
            "under-replicated",
            format!("There are too few complete copies of {}.", count(counted.under_replicated - explained, "pin")),
            "This content survives fewer failures than its owners have asked for.",
            "`ctl repin status` shows whether new copies are being made, and `ctl status --filter error` which ones fail.",
        ));
    }
    findings
}

fn backups(backups: &ContentBackups) -> Vec<Finding> {
    let last_good = match backups.last_good_seconds {
        0 => "No backup of the content has succeeded yet.".to_owned(),
        seconds => format!("The last good backup of the content is from {}.", Timestamp::from_seconds(seconds)),
    };
    if backups.failures.is_empty() && is_overdue(backups, Timestamp::now().seconds) {
        let why = "Newer content would be lost together with the site.";
        let action = "See `ctl workers` on the peer that has `backup.target`, or run `ctl backup push <target>`.";
        return vec![Finding::new(Severity::Risk, "content-backup", last_good, why, action)];
    }

    let finding = |failure: &FailedBackup| {
        let name = &failure.peername;
        let when = Timestamp::from_seconds(failure.seconds);
        let (problem, action) = match failure.absent_target.as_str() {
            "" => (
                failure.error.clone(),
                format!("Remove the cause, and run `ctl workers start content-backups` on {name}."),
            ),
            target => (
                format!("{target} has had backups, and is now empty"),
                format!("Mount its disk on {name}. If the disk is new, run `{}` there.", new_disk_command(target)),
            ),
        };
        let what = format!("The scheduled backup of {name} has failed at {when}: {problem}.");
        Finding::new(Severity::Risk, "content-backup", what, last_good.clone(), action)
    };
    backups.failures.iter().map(finding).collect()
}

/// Returns a text such as "5 pins (A, B, C and 2 more)".
fn pins(number: u64, cids: &[Vec<u8>]) -> String {
    let named = cids.iter().take(MAX_NAMED).filter_map(|cid| cid_from_bytes(cid).ok());
    let mut names: Vec<String> = named.map(|cid| cid.to_string()).collect();
    let more = number.saturating_sub(names.len() as u64);
    if more > 0 {
        names.push(format!("{more} more"));
    }
    format!("{} ({})", count(number, "pin"), list(&names))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pin_is_reported_with_its_own_problem_and_copying_is_none() {
        let kinds =
            |counted: ReplicationReply| copies(&counted).into_iter().map(|found| found.kind).collect::<Vec<_>>();
        let one = ReplicationReply { under_replicated: 1, ..ReplicationReply::default() };
        assert_eq!(kinds(one.clone()), ["under-replicated"]);
        assert_eq!(kinds(ReplicationReply { lost: 1, ..one.clone() }), ["lost"]);
        assert_eq!(kinds(ReplicationReply { unavailable: 1, ..one.clone() }), ["unavailable"]);
        assert_eq!(kinds(ReplicationReply { damaged: 1, ..one.clone() }), ["damaged"]);
        assert!(kinds(ReplicationReply { copying: 1, ..one }).is_empty());
        let cid: pinfold_common::Cid = "bafkqaaa".parse().unwrap();
        assert_eq!(pins(3, &[cid.to_bytes()]), "3 pins (bafkqaaa and 2 more)");
    }
}
