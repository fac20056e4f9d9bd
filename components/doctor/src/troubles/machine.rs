//! Finds problems with open files, disks and backups in the answers of the services. Contains only pure functions.

use std::time::Duration;

use pinfold_common::security::tls::ServiceKind;
use pinfold_common::size::size_text;
use pinfold_proto::process::DescribeReply;
use pinfold_proto::types::Backup;

use crate::facts::OwnFacts;
use crate::finding::{Finding, Severity, in_words};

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

pub fn findings(own: &OwnFacts) -> Vec<Finding> {
    let answers: Vec<(ServiceKind, &DescribeReply)> =
        own.services.iter().filter_map(|(service, answer)| Some((*service, answer.as_ref().ok()?))).collect();
    let mut findings = disks(&own.name, &answers);
    findings.extend(open_files(&own.name, &answers));
    if let Ok(list) = &own.backups {
        let consensus = answers.iter().find(|(service, _)| *service == ServiceKind::Consensus);
        let uptime = Duration::from_millis(consensus.map_or(0, |(_, described)| described.uptime_ms));
        findings.extend(backups(&own.name, list, own.backup_interval, uptime, own.now.seconds));
    }
    findings
}

/// Checks how many files the services have open. Reports at most one service.
fn open_files(name: &str, answers: &[(ServiceKind, &DescribeReply)]) -> Option<Finding> {
    let found = answers.iter().find_map(|(service, described)| {
        let DescribeReply { open_files, max_open_files, .. } = **described;
        let is_used_up = open_files * 100 >= max_open_files * MANY_FILES_PERCENT;
        (max_open_files > 0 && (max_open_files < ENOUGH_FILES || is_used_up)).then_some((
            service,
            max_open_files,
            is_used_up,
        ))
    });
    let (service, maximum, is_used_up) = found?;
    Some(Finding::new(
        if is_used_up { Severity::Failure } else { Severity::Risk },
        "open-files",
        // The exact number of open files would change the report all the time.
        match is_used_up {
            true => format!("{service} of {name} has opened almost all of the {maximum} files that it may."),
            false => format!("{service} of {name} may open only {maximum} files."),
        },
        "Every connection counts as an open file. At the limit, the service refuses connections.",
        "Raise the limit: LimitNOFILE=1048576 in the systemd unit, or `ulimit -Hn` in the shell that starts the peer.",
    ).with_command("ulimit -Hn"))
}

/// Checks the file systems with the data of the services.
fn disks(name: &str, answers: &[(ServiceKind, &DescribeReply)]) -> Vec<Finding> {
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
        findings.push(
            Finding::new(
                if is_full { Severity::Failure } else { Severity::Risk },
                "disk",
                format!(
                    "The disk of {name} is nearly full: {} of {} are free in {folder}.",
                    size_text(*free),
                    size_text(*size)
                ),
                consequence,
                "Free some space, enlarge the disk, or move the content to another disk.",
            )
            .with_command("ctl usage")
            .with_subject(folder),
        );
    }
    findings
}

/// Checks the age of this peer's newest backup. `now_seconds` is Unix time.
fn backups(name: &str, backups: &[Backup], interval: Duration, uptime: Duration, now_seconds: i64) -> Option<Finding> {
    let newest = backups.iter().filter(|backup| backup.damage.is_empty()).filter_map(|backup| backup.created).next();
    let action = format!("On {name}, run `ctl backup create`, and look for errors in the log of consensus-svc.");
    let (what, action) = match newest {
        Some(created) => {
            let age = Duration::from_secs(u64::try_from(now_seconds.saturating_sub(created.seconds)).unwrap_or(0));
            let allowed = if interval.is_zero() { Duration::from_secs(7 * 86_400) } else { interval * 2 };
            if age <= allowed {
                return None;
            }
            (format!("The last backup of {name} is {} old.", in_words(age)), action)
        }
        None if interval.is_zero() => (
            format!("{name} has no backup, and does not create any."),
            format!("On {name}, set backup.interval to \"24h\", or run `ctl backup create` regularly."),
        ),
        None if uptime > FIRST_BACKUP => (format!("{name} has no backup."), action),
        None => return None,
    };
    Some(
        Finding::new(
            Severity::Risk,
            "backup",
            what,
            "Without a recent backup, the list of pins cannot be restored if all peers are lost.",
            action,
        )
        .with_command("ctl backup create"),
    )
}

#[cfg(test)]
mod tests {
    use pinfold_proto::types::Time;

    use super::*;

    #[test]
    fn each_nearly_full_disk_is_reported_once() {
        let described = [(1, "a"), (1, "b"), (2, "c")].map(|(disk_id, folder)| DescribeReply {
            disk_id,
            folder: folder.to_owned(),
            disk_size_bytes: 100_000_000_000,
            disk_free_bytes: 1_000_000_000,
            ..DescribeReply::default()
        });
        let found = disks("oslo", &described.each_ref().map(|described| (ServiceKind::Consensus, described)));
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].what.ends_with("in a.") && found[1].what.ends_with("in c."), "{found:?}");
    }

    #[test]
    fn a_missing_or_old_backup_is_reported() {
        const DAY: u64 = 86_400;
        let made = |seconds| vec![Backup { created: Some(Time { seconds, nanos: 0 }), ..Backup::default() }];
        let what = |list: &[Backup], interval_days, uptime_days| {
            let days = |days: u64| Duration::from_secs(days * DAY);
            backups("oslo", list, days(interval_days), days(uptime_days), 10 * DAY as i64).map(|finding| finding.what)
        };
        assert_eq!(what(&made(9 * DAY as i64), 1, 5), None);
        assert_eq!(what(&made(DAY as i64), 1, 5).unwrap(), "The last backup of oslo is 9 days old.");
        assert_eq!(what(&[], 1, 0), None);
        assert_eq!(what(&[], 1, 5).unwrap(), "oslo has no backup.");
        assert_eq!(what(&[], 0, 0).unwrap(), "oslo has no backup, and does not create any.");
        assert_eq!(what(&made(5 * DAY as i64), 0, 0), None);
    }
}
