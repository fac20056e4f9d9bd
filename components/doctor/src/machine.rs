//! Finds problems with open files, disks and backups in the answers of the services.

use std::time::Duration;

use pinfold_common::size::size_text;
use pinfold_common::tls::ServiceKind;
use pinfold_proto::process::DescribeReply;
use pinfold_proto::types::Backup;

use super::finding::{Finding, Severity, in_words};
use super::peers::AskedPeer;

/// Open files that a busy service needs: up to 1024 connections from other peers, its databases, and requests to its
/// IPFS node.
const ENOUGH_FILES: u64 = 4096;
/// A service may soon fail if it has this percentage of its allowed files open.
const MANY_FILES_PERCENT: u64 = 80;
/// A disk is reported as nearly full if its free space is below both this size and [`LOW_SPACE_PERCENT`].
const LOW_SPACE_BYTES: u64 = 10_000_000_000;
const LOW_SPACE_PERCENT: u64 = 10;
/// Free disk space below which a service may stop at any time.
const NO_SPACE_BYTES: u64 = 200_000_000;
/// Uptime after which a peer without any backup is reported.
const FIRST_BACKUP: Duration = Duration::from_secs(3600);

/// Checks how many files the services of a peer have open. Reports at most one service.
pub fn open_files(peer: &AskedPeer) -> Option<Finding> {
    let found = peer.services.iter().find_map(|asked| {
        let DescribeReply { open_files, max_open_files, .. } = asked.answer.as_ref().ok()?.described;
        let is_used_up = open_files * 100 >= max_open_files * MANY_FILES_PERCENT;
        (max_open_files > 0 && (max_open_files < ENOUGH_FILES || is_used_up)).then_some((
            asked.service,
            open_files,
            max_open_files,
            is_used_up,
        ))
    });
    let (service, open, maximum, is_used_up) = found?;
    Some(Finding::new(
        if is_used_up { Severity::Failure } else { Severity::Risk },
        "open-files",
        format!("{service} of {} may open only {maximum} files, and has {open} open.", peer.name),
        "Every connection counts as an open file. At the limit, the service refuses connections.",
        "Raise the limit: LimitNOFILE=1048576 in the systemd unit, or `ulimit -Hn` in the shell that starts the peer.",
    ))
}

/// Checks the file systems with the data of the services.
pub fn disks(peer: &AskedPeer) -> Vec<Finding> {
    let answers =
        peer.services.iter().filter_map(|asked| Some((asked.service, &asked.answer.as_ref().ok()?.described)));
    let mut seen = Vec::new();
    let mut findings = Vec::new();
    for (service, described) in answers {
        let DescribeReply { folder, disk_free_bytes: free, disk_size_bytes: size, disk_id, .. } = described;
        let is_low = *free < LOW_SPACE_BYTES && free * 100 < size * LOW_SPACE_PERCENT;
        let is_full = *free < NO_SPACE_BYTES;
        // Report each disk only once. Usually, all services use the same one.
        if *size == 0 || !(is_low || is_full) || seen.contains(disk_id) {
            continue;
        }
        seen.push(*disk_id);
        let consequence = match service {
            ServiceKind::Consensus => "When the disk is full, the peer stops.",
            ServiceKind::Monitor | ServiceKind::Connector | ServiceKind::Gateway | ServiceKind::Ctl => {
                "When the disk is full, pins fail on this peer."
            }
        };
        findings.push(Finding::new(
            if is_full { Severity::Failure } else { Severity::Risk },
            "disk",
            format!(
                "The disk of {} is nearly full: {} of {} are free in {folder}.",
                peer.name,
                size_text(*free),
                size_text(*size)
            ),
            consequence,
            "Free some space, enlarge the disk, or move the content to another disk.",
        ));
    }
    findings
}

/// Checks the age of this peer's newest backup. `now_seconds` is Unix time.
pub fn backups(backups: &[Backup], interval: Duration, uptime: Duration, now_seconds: i64) -> Option<Finding> {
    let newest = backups.iter().filter(|backup| backup.damage.is_empty()).filter_map(|backup| backup.created).next();
    let action = "Run `ctl backup create`, and look for errors in the log of consensus-svc.";
    let (what, action) = match newest {
        Some(created) => {
            let age = Duration::from_secs(u64::try_from(now_seconds.saturating_sub(created.seconds)).unwrap_or(0));
            let allowed = if interval.is_zero() { Duration::from_secs(7 * 86_400) } else { interval * 2 };
            if age <= allowed {
                return None;
            }
            (format!("The last backup of this peer is {} old.", in_words(age)), action)
        }
        None if interval.is_zero() => (
            "This peer has no backup, and does not create any.".to_owned(),
            "Set backup.interval to \"24h\", or run `ctl backup create` regularly.",
        ),
        None if uptime > FIRST_BACKUP => ("This peer has no backup.".to_owned(), action),
        None => return None,
    };
    Some(Finding::new(
        Severity::Risk,
        "backup",
        what,
        "Without a recent backup, the list of pins cannot be restored if all peers are lost.",
        action,
    ))
}
