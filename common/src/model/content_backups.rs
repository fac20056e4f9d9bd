//! What the cluster knows about the backups of its content.

use std::path::{Path, PathBuf};

use pinfold_proto::types::ContentBackups;
use ring::digest::{SHA256, digest};

/// The name of the worker that makes the scheduled backups.
pub const WORKER: &str = "content-backups";
/// Length of the ID of a target.
pub const TARGET_ID_BYTES: usize = 16;

/// Whether a backup is expected, and the last good one is too old. `now` is the Unix time.
pub fn is_overdue(backups: &ContentBackups, now: i64) -> bool {
    let age = now.saturating_sub(backups.last_good_seconds.max(backups.expected_since_seconds));
    backups.max_age_seconds > 0 && u64::try_from(age).is_ok_and(|age| age > backups.max_age_seconds)
}

/// Returns the one spelling of a folder or of a target in S3 by which it is remembered. Links are not followed, because
/// they may lead nowhere while the disk is absent.
pub fn place_name(text: &str) -> String {
    if text.contains("://") {
        return text.trim_end_matches('/').to_owned();
    }
    let absolute = std::path::absolute(text).unwrap_or_else(|_| Path::new(text).to_owned());
    absolute.components().collect::<PathBuf>().to_string_lossy().into_owned()
}

/// The value by which the cluster remembers a target. Every user can read it, so it does not contain the name.
pub fn target_id(target: &str) -> Vec<u8> {
    digest(&SHA256, place_name(target).as_bytes()).as_ref()[..TARGET_ID_BYTES].to_vec()
}

/// The command which says that a place is empty because its disk is new.
pub fn new_disk_command(place: &str) -> String {
    format!("ctl new-disk {}", crate::machine::terminal::shell_word(&place_name(place)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_target_have_one_id() {
        assert_eq!(target_id("/mnt//nas/./backups/"), target_id("/mnt/nas/backups"));
        assert_eq!(target_id("s3://bucket/site/"), target_id("s3://bucket/site"));
        assert_eq!(target_id("backups"), target_id(std::env::current_dir().unwrap().join("backups").to_str().unwrap()));
        assert_ne!(target_id("/mnt/a"), target_id("/mnt/b"));
    }

    #[test]
    fn the_command_can_be_pasted_into_a_shell() {
        assert_eq!(new_disk_command("/mnt/nas/"), "ctl new-disk /mnt/nas");
        assert_eq!(new_disk_command("/media/Ann's disk"), r"ctl new-disk '/media/Ann'\''s disk'");
    }
}
