//! Replaces `raft/` with a new folder, for imports, restores, recoveries and the switch to another cluster.
//!
//! The new folder is built as `raft.new`, while `raft` stays unchanged. When all new files are on disk, the file
//! `READY`, which contains the new membership, marks the folder as complete. If the process is interrupted later, the
//! next start or `state` command finishes the replacement ([`finish`]).

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use pinfold_common::files::{PRIVATE, read_small, sync_folder, write_atomically};
use pinfold_common::machine::member::{self, Member, PlannedJoin};

use super::{lock_folder, set_aside, sibling};
use crate::error::{Error, Result};

const READY: &str = "READY";
const MAX_READY_BYTES: u64 = 64 * 1024;

/// A new folder that is being built. If this is dropped before [`Replacement::commit`], the folder is deleted.
pub struct Replacement {
    raft: PathBuf,
    new: PathBuf,
    is_ready: bool,
    _lock: File,
}

impl Replacement {
    /// Starts a replacement. The caller must hold the lock of `raft`.
    pub fn begin(raft: &Path) -> Result<Replacement> {
        let new = sibling(raft, "new");
        let lock = lock_folder(&new)?;
        let replacement = Replacement { raft: raft.to_owned(), new, is_ready: false, _lock: lock };
        replacement.remove_contents()?;
        Ok(replacement)
    }

    /// The folder for the new files.
    pub fn path(&self) -> &Path {
        &self.new
    }

    /// Removes the files that an earlier attempt has left behind.
    fn remove_contents(&self) -> Result<()> {
        let failed = |error| failed(&self.new, &error);
        for entry in fs::read_dir(&self.new).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if entry.file_name() == "lock" {
                continue;
            }
            let path = entry.path();
            let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.map_err(failed)?;
        }
        Ok(())
    }

    /// Completes the replacement. The old folder becomes `raft.old.0`, the new one becomes `raft`, and `member.json`
    /// gets the new membership. Returns the new path of the old folder, if there was one. The new files must have been
    /// synced.
    pub fn commit(mut self, folder: &Path, member: &Member, keep: u64) -> Result<Option<PathBuf>> {
        let failed = |error| failed(&self.new, &error);
        let bytes = serde_json::to_vec(member).map_err(|error| failed(error.into()))?;
        sync_folder(&self.new).map_err(failed)?;
        write_atomically(&self.new.join(READY), &bytes, PRIVATE).map_err(failed)?;
        self.is_ready = true;
        replace(&self.raft, &self.new, folder, keep)
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        if !self.is_ready
            && let Err(error) = fs::remove_dir_all(&self.new)
        {
            tracing::warn!(%error, path = %self.new.display(), "could not remove an unfinished folder");
        }
    }
}

/// Completes a replacement that was interrupted after `READY` was written, and discards one that was interrupted
/// earlier. Fails while another process is replacing the state. During a replacement, the folder `raft` is missing for
/// a moment, and a peer that starts without it could create an empty cluster.
pub fn finish(raft: &Path, folder: &Path, keep: u64) -> Result<()> {
    let new = sibling(raft, "new");
    if !new.exists() {
        // The replacement may be complete except for its last step, which is to remove `READY`.
        return remove_ready(raft);
    }
    let _lock = lock_folder(&new)?;
    if new.join(READY).exists() {
        tracing::warn!(path = %new.display(), "completing an interrupted replacement of the state");
        replace(raft, &new, folder, keep)?;
        return Ok(());
    }
    fs::remove_dir_all(&new).map_err(|error| failed(&new, &error))
}

fn replace(raft: &Path, new: &Path, folder: &Path, keep: u64) -> Result<Option<PathBuf>> {
    let failed = |error| failed(new, &error);
    let ready = read_small(&new.join(READY), MAX_READY_BYTES).map_err(failed)?;
    let ready = ready.ok_or_else(|| Error::Refused(format!("{} has no {READY}", new.display())))?;
    let member: Member = serde_json::from_slice(&ready).map_err(|error| failed(error.into()))?;
    let old = set_aside(raft, folder, keep)?;
    member::forget(folder)?;
    member.save(folder).map_err(Error::disk)?;
    PlannedJoin::remove(folder).map_err(Error::disk)?;
    fs::rename(new, raft).map_err(failed)?;
    raft.parent().map_or(Ok(()), sync_folder).map_err(failed)?;
    remove_ready(raft)?;
    Ok(old)
}

fn remove_ready(raft: &Path) -> Result<()> {
    match fs::remove_file(raft.join(READY)) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(failed(raft, &error)),
    }
}

fn failed(path: &Path, error: &std::io::Error) -> Error {
    Error::Io(format!("replace the state with {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node_id: u64) -> Member {
        Member { cluster_id: vec![9; 16], node_id, ..Member::default() }
    }

    #[test]
    fn a_peer_does_not_start_while_its_state_is_being_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let raft = folder.path().join("raft");
        let new = Replacement::begin(&raft).unwrap();
        assert!(matches!(finish(&raft, folder.path(), 3), Err(Error::Locked(_))));
        drop(new);
        finish(&raft, folder.path(), 3).unwrap();
    }

    /// A crash at any step leaves either the old state or the new one, complete and with the right membership.
    #[test]
    fn a_replacement_is_atomic() {
        for crash_after in 0..4 {
            let folder = tempfile::tempdir().unwrap();
            let folder = folder.path();
            let raft = folder.join("raft");
            fs::create_dir(&raft).unwrap();
            fs::write(raft.join("log.db"), "old").unwrap();
            member(1).save(folder).unwrap();
            let new = Replacement::begin(&raft).unwrap();
            fs::write(new.path().join("log.db"), "new").unwrap();
            let path = new.path().to_owned();
            if crash_after == 0 {
                std::mem::forget(new);
            } else {
                fs::write(path.join(READY), serde_json::to_vec(&member(2)).unwrap()).unwrap();
                std::mem::forget(new);
                if crash_after >= 2 {
                    set_aside(&raft, folder, 3).unwrap();
                }
                if crash_after >= 3 {
                    member(2).save(folder).unwrap();
                    // Simulate a start that created an empty folder for its lock.
                    fs::create_dir(&raft).unwrap();
                    fs::write(raft.join("lock"), "").unwrap();
                }
            }
            // A real crash would release the lock. In this test, the leaked value still holds it.
            fs::remove_file(path.join("lock")).unwrap();
            finish(&raft, folder, 3).unwrap();
            finish(&raft, folder, 3).unwrap();
            let (text, node) = if crash_after == 0 { ("old", 1) } else { ("new", 2) };
            assert_eq!(fs::read_to_string(raft.join("log.db")).unwrap(), text, "{crash_after}");
            assert_eq!(Member::load(folder).unwrap(), Some(member(node)), "{crash_after}");
            assert!(!path.exists() && !raft.join(READY).exists());
            let old = folder.join("raft.old.0");
            assert_eq!(old.exists(), crash_after > 0);
            if crash_after > 0 {
                assert_eq!(fs::read_to_string(old.join("log.db")).unwrap(), "old");
                assert_eq!(Member::load(&old).unwrap(), Some(member(1)), "renaming the folder restores it");
            }
        }
    }
}
