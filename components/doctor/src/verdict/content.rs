//! Finds pins whose content is not safe. Contains only pure functions.

use pinfold_common::ids::{cid_from_bytes, peer_from_bytes};
use pinfold_common::model::content_backups::{is_overdue, new_disk_command};
use pinfold_common::model::phrases::count;
use pinfold_common::time::Timestamp;
use pinfold_proto::consensus::ReplicationReply;
use pinfold_proto::types::{ContentBackups, FailedBackup, Name};

use crate::finding::{Finding, Severity, list};

/// Maximum number of CIDs that a finding names.
const MAX_NAMED: usize = 3;
const WEEK_SECONDS: i64 = 7 * 24 * 3600;

/// Tells for a week of the uploads without a pin whose only peer has been removed.
pub fn departed_uploads(seconds: i64, now: Timestamp) -> Option<Finding> {
    let time = Timestamp::from_seconds(seconds);
    (seconds > 0 && now.seconds < seconds + WEEK_SECONDS).then(|| {
        Finding::new(
            Severity::Advice,
            "unpinned-departed",
            format!("Uploads without a pin have left the cluster with a removed peer, last at {time}."),
            "Only pins move to other peers. The content is back if a new peer has got the disk of the removed one.",
            "`ctl uploads ls` lists what is left. If you need the rest, upload it again with a pin.",
        )
    })
}

pub fn findings(counted: &ReplicationReply, now: Timestamp) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut add = |pins: u64, cids: &[Vec<u8>], finding: Finding| {
        if pins == 0 {
            return;
        }
        let names = names(pins, cids);
        let why = format!("{} This concerns {}.", finding.why, list(&names));
        let what = format!("{} {}", pins_have(pins, counted), finding.what);
        let command = format!("ctl pin explain {}", names[0]);
        findings.push(Finding { what, why, ..finding }.with_command(command));
    };
    add(
        counted.lost,
        &counted.lost_cids,
        Finding::new(
            Severity::Failure,
            "lost",
            "no complete copy in reach.",
            "This content cannot be read in full.",
            "Bring back a peer or a disk that had a copy, run `ctl backup restore <target> <cid>`, or upload the content \
         again. `ctl pin verify <cid>` names the files that are affected.",
        ),
    );
    add(
        counted.damaged,
        &counted.damaged_cids,
        Finding::new(
            Severity::Risk,
            "damaged",
            "a damaged copy.",
            "It is repaired from other copies, but the disk that damaged it may be failing.",
            "`ctl pin explain <cid>` names the peer. Check its disk.",
        ),
    );
    add(
        counted.unavailable,
        &counted.unavailable_cids,
        Finding::new(
            Severity::Risk,
            "unavailable",
            "never been available.",
            "The content has never arrived, and no reachable IPFS node provides it.",
            "Upload the content, or start an IPFS node that has it and run `ctl recover`. To give up, run `ctl pin rm <cid>`.",
        ),
    );
    add(
        counted.stalled,
        &counted.stalled_cids,
        Finding::new(
            Severity::Risk,
            "stalled",
            "a new copy that makes no progress.",
            "Until it is complete, the content is less safe than planned.",
            "`ctl pin explain <cid>` says what the copy waits for, and `ctl recover` tries again.",
        ),
    );
    findings.extend(counted.backups.iter().flat_map(|known| backups(known, now)));
    findings
}

/// The beginning of a sentence, such as "At least 2 pins have".
pub fn pins_have(pins: u64, counted: &ReplicationReply) -> String {
    let least = if counted.partial { "At least " } else { "" };
    format!("{least}{} {}", count(pins, "pin"), if pins == 1 { "has" } else { "have" })
}

/// Returns at least one text, such as "A", "B", "C" and "2 more".
fn names(pins: u64, cids: &[Vec<u8>]) -> Vec<String> {
    let named = cids.iter().take(MAX_NAMED).filter_map(|cid| cid_from_bytes(cid).ok());
    let mut names: Vec<String> = named.map(|cid| cid.to_string()).collect();
    let more = pins.saturating_sub(names.len() as u64);
    if more > 0 {
        names.push(format!("{more} more"));
    }
    names
}

fn backups(backups: &ContentBackups, now: Timestamp) -> Vec<Finding> {
    let last_good = match backups.last_good_seconds {
        0 => "No backup of the content has succeeded yet.".to_owned(),
        seconds => format!("The last good backup of the content is from {}.", Timestamp::from_seconds(seconds)),
    };
    if backups.failures.is_empty() && is_overdue(backups, now.seconds) {
        let finding = Finding::new(
            Severity::Risk,
            "content-backup",
            "The backup with content is overdue.",
            format!("{last_good} Newer content would be lost together with the site."),
            "See `ctl workers` on the peer that has `backup.target`, or run `ctl backup push <target>`. If that peer \
             was replaced or removed, set `backup.target` on another peer.",
        );
        return vec![finding.with_command("ctl workers")];
    }

    let finding = |failure: &FailedBackup| {
        let name = &failure.peername;
        let when = Timestamp::from_seconds(failure.seconds);
        let start = "ctl workers start content-backups";
        let (problem, action) = match failure.absent_target.as_str() {
            "" => (failure.error.clone(), format!("Remove the cause, and run `{start}` on {name}.")),
            target => (
                format!("{target} has had backups, and is now empty"),
                format!("Mount its disk on {name}. If the disk is new, run `{}` there.", new_disk_command(target)),
            ),
        };
        let what = format!("The scheduled backup of {name} has failed at {when}: {problem}.");
        let finding = Finding::new(Severity::Risk, "content-backup", what, last_good.clone(), action);
        Finding { peer: peer_from_bytes(&failure.peer_id).ok(), ..finding }.with_command(start)
    };
    backups.failures.iter().map(finding).collect()
}

/// `peer` has the schedule of the backups.
pub fn keys_without_backup(peer: &str, names: &[Name]) -> Option<Finding> {
    let with_key = names.iter().filter(|name| name.has_key && !name.is_only_listed).count();
    let command = "ctl config set backup.target_with_keys true";
    let finding = Finding::new(
        Severity::Advice,
        "backup-keys",
        format!("The scheduled backups of {peer} lack the keys of {}.", count(with_key, "name")),
        "If all peers are lost, a restore brings back the content, but each name gets another IPNS address.",
        format!(
            "If only you can read the target, run `{command}` on {peer}, and restart it. Whoever has a key can publish."
        ),
    );
    (with_key > 0).then(|| finding.with_command(command))
}

/// A restored or imported share publishes nothing until it has compared its pins with the last list.
pub fn waiting_share(name: &Name) -> Option<Finding> {
    let sharing = name.sharing.as_ref().filter(|sharing| sharing.is_taking_over && !sharing.problem.is_empty())?;
    let label = &name.name;
    let what = format!("The share {label} keeps its old list: {}.", sharing.problem.trim_end_matches('.'));
    let command = format!("ctl name history {label}");
    let action = format!("`{command}` says how to get the pins of that list back, or how to replace it.");
    let finding = Finding::new(Severity::Risk, "share", what, "Its mirrors get no new pins.", action);
    Some(finding.with_command(command).with_subject(label))
}
