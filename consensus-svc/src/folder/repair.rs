//! Opens the stores, and repairs a damaged state if the log is intact.
//!
//! A damaged state is rebuilt from the newest usable backup and the log entries after it. If the log was never purged,
//! no backup is needed. A damaged log cannot be rebuilt, because only the log contains this peer's votes. The peer must
//! then join as a new node.

use std::path::{Path, PathBuf};

use pinfold_common::machine::member::Member;

use crate::config::Config;
use crate::error::Result;
use crate::folder::state_backup::{self, Manifest, STATE_FILE};
use crate::store::{self, Stores};

/// Opens the stores in `raft`. If the state is damaged and cannot be rebuilt, fails with the error of [`Stores::open`].
pub async fn open(config: &Config, raft: &Path) -> Result<Stores> {
    let error = match Stores::open(raft).await {
        Ok(stores) => return Ok(stores),
        Err(error @ store::Error::Damaged(_)) => error,
        Err(error) => return Err(error.into()),
    };
    let Some(log) = Stores::log_if_only_state_is_damaged(raft).await? else { return Err(error.into()) };
    let earlier = match log.purged {
        None => None,
        Some(purged) => {
            let last = log.last.map_or(purged.index, |id| id.index);
            let Some(found) = newest_backup(config, purged.index..=last)? else { return Err(error.into()) };
            Some(found)
        }
    };
    let damaged = Stores::replace_state(raft, earlier.as_deref()).await?;
    tracing::error!(
        %error,
        from = earlier.as_deref().map_or_else(|| "the whole log".to_owned(), |path| path.display().to_string()),
        damaged = %damaged.display(),
        "the state is damaged: rebuilding it from the log"
    );
    Ok(Stores::open(raft).await?)
}

/// Returns the state file of this cluster's newest intact backup with a log index in the given range.
fn newest_backup(config: &Config, indexes: std::ops::RangeInclusive<u64>) -> Result<Option<PathBuf>> {
    let Some(member) = Member::load(&config.folder)? else { return Ok(None) };
    for backup in state_backup::list(&config.backup.folder)? {
        let path = PathBuf::from(&backup.path);
        if !backup.damage.is_empty() || backup.cluster_id != member.cluster_id || !indexes.contains(&backup.index) {
            continue;
        }
        match Manifest::load(&path).and_then(|manifest| manifest.verify(&path)) {
            Ok(()) => return Ok(Some(path.join(STATE_FILE))),
            Err(error) => tracing::warn!(%error, "cannot rebuild the state from this backup, because it is damaged"),
        }
    }
    Ok(None)
}
