//! Judges the age of the last backup of the content.

use pinfold_proto::types::ContentBackups;

/// Whether a backup is expected, and the last good one is too old. `now` is the Unix time.
pub fn is_overdue(backups: &ContentBackups, now: i64) -> bool {
    let age = now.saturating_sub(backups.last_good_seconds.max(backups.expected_since_seconds));
    backups.max_age_seconds > 0 && u64::try_from(age).is_ok_and(|age| age > backups.max_age_seconds)
}
