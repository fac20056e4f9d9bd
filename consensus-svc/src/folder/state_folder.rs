//! Locks the folder `raft/`, decides whether this peer may start with the data in it, and moves the folder to
//! `raft.old.N`. This module handles only file names and the lock; `store` reads the databases.

mod replacement;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use pinfold_common::Code;
use pinfold_common::files::{PRIVATE, create_private_folder, sync_folder, write_atomically};
use pinfold_common::machine::installation::rejoin_advice;
use pinfold_common::machine::member::{MEMBER_FILE, Member, RemovedMarker};

pub use replacement::{Replacement, finish as finish_replacement};

use crate::error::{Error, Result};

/// The folder contains a log if and only if this file exists.
use crate::store::LOG_FILE;

/// The locked folder. The operating system releases the lock when the process ends.
#[derive(Debug)]
pub struct StateFolder {
    raft: PathBuf,
    _lock: File,
}

/// What a peer finds in the folder when it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// No membership. If the log is empty as well, this peer may create or join a cluster.
    Nothing,
    /// The peer is a member and has its log.
    Member(Member),
}

impl StateFolder {
    /// Creates the folder if necessary and locks it. A folder written by IPFS Cluster is rejected and stays unchanged.
    pub fn lock(raft: &Path) -> Result<StateFolder> {
        reject_ipfs_cluster_folder(raft)?;
        Ok(StateFolder { raft: raft.to_owned(), _lock: lock_folder(raft)? })
    }

    pub fn path(&self) -> &Path {
        &self.raft
    }

    /// The path for a temporary folder, `raft.scratch`. The lock covers this folder too.
    pub fn scratch(&self) -> PathBuf {
        sibling(&self.raft, "scratch")
    }

    /// Checks whether this peer may start. `folder` is the peer's folder, which contains `raft/`.
    pub fn examine(&self, folder: &Path) -> Result<Found> {
        if let Some(marker) = RemovedMarker::load(folder).map_err(small_file_error)? {
            return Err(removed(&marker, folder));
        }
        let has_log = self.raft.join(LOG_FILE).exists();
        match Member::load(folder).map_err(small_file_error)? {
            None if has_log => self.restore_membership(folder),
            None => Ok(Found::Nothing),
            Some(member) if has_log => Ok(Found::Member(member)),
            Some(member) => Err(Error::Refused(format!(
                "this peer is node {} of cluster {}, but its data in {} is missing; a peer that lost its log must not \
                 vote: {}",
                member.node_id,
                hex::encode(&member.cluster_id),
                self.raft.display(),
                rejoin_advice(folder)
            ))),
        }
    }
}

/// Creates a folder if necessary and locks it.
fn lock_folder(folder: &Path) -> Result<File> {
    pinfold_common::files::lock_folder(folder).map_err(|error| match error.code {
        Code::Rejected => Error::Locked(error.message),
        _ => Error::disk(error),
    })
}

/// Converts an error from reading a small file. The code `Internal` means a problem with the disk or with permissions.
/// All other codes mean that the contents are invalid.
fn small_file_error(error: pinfold_common::Error) -> Error {
    match error.code {
        Code::Internal => Error::disk(error),
        _ => Error::Common(error),
    }
}

/// Returns the error that a removed peer reports when it learns of its removal, and at every later start.
pub fn removed(marker: &RemovedMarker, folder: &Path) -> Error {
    Error::Removed(format!(
        "this peer was removed from cluster {} ({}); its state is kept in raft.old.0; to let it join \
         again as a new member, {}",
        hex::encode(&marker.cluster_id),
        marker.reason,
        rejoin_advice(folder)
    ))
}

impl StateFolder {
    /// If a `raft.old.N` was renamed back to `raft`, restores the membership from the copy of `member.json` in this
    /// folder.
    fn restore_membership(&self, folder: &Path) -> Result<Found> {
        let Some(member) = Member::load(&self.raft)? else { return Ok(Found::Nothing) };
        tracing::warn!(
            node = member.node_id,
            cluster = hex::encode(&member.cluster_id),
            "restored the membership of a raft.old folder that was renamed back"
        );
        member.save(folder).map_err(Error::disk)?;
        Ok(Found::Member(member))
    }
}

/// Names of files and folders that only IPFS Cluster creates.
const IPFS_CLUSTER_LOG: &str = "raft.db";
const IPFS_CLUSTER_SNAPSHOT: &str = "meta.json";
const IPFS_CLUSTER_STORES: [&str; 4] = ["pebble", "badger3", "badger", "leveldb"];

fn reject_ipfs_cluster_folder(raft: &Path) -> Result<()> {
    let found = match raft.parent() {
        _ if raft.join(IPFS_CLUSTER_LOG).exists() || has_ipfs_cluster_snapshot(raft) => Some(raft.to_owned()),
        // If Pinfold already has data of its own here, the data of IPFS Cluster is only a leftover.
        Some(folder) if !has_data(raft)? && !folder.join(MEMBER_FILE).exists() => {
            IPFS_CLUSTER_STORES.iter().map(|name| folder.join(name)).find(|path| path.is_dir())
        }
        Some(_) | None => None,
    };
    let Some(found) = found else { return Ok(()) };
    Err(Error::Refused(format!(
        "{} was written by ipfs-cluster-service and is left unchanged; to take over its pinset, run \
         ipfs-cluster-service state export -f pinset.jsonl, move that folder away, and run \
         consensus-svc state import pinset.jsonl",
        found.display()
    )))
}

fn has_ipfs_cluster_snapshot(raft: &Path) -> bool {
    let Ok(snapshots) = std::fs::read_dir(raft.join("snapshots")) else { return false };
    snapshots.flatten().any(|entry| entry.path().join(IPFS_CLUSTER_SNAPSHOT).exists())
}

/// Whether the folder contains anything except the lock file.
pub fn has_data(raft: &Path) -> Result<bool> {
    let entries = match std::fs::read_dir(raft) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(Error::Io(format!("read {}: {error}", raft.display()))),
    };
    for entry in entries {
        let entry = entry.map_err(|error| Error::Io(format!("read {}: {error}", raft.display())))?;
        if entry.file_name() != "lock" {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the path `<raft>.<suffix>`, which is next to `raft`.
fn sibling(raft: &Path, suffix: &str) -> PathBuf {
    raft.with_file_name(format!("{}.{suffix}", raft.file_name().unwrap_or_default().display()))
}

/// Copies `raft/` to `raft.old.0`, for example before a migration. The stores must be closed. Even after a crash,
/// `raft.old.0` is never incomplete.
pub fn copy_aside(raft: &Path, folder: &Path, keep: u64) -> Result<PathBuf> {
    let copy = sibling(raft, "copy");
    let failed = |error: io::Error| Error::Io(format!("copy {} to raft.old.0: {error}", raft.display()));
    if copy.exists() {
        std::fs::remove_dir_all(&copy).map_err(failed)?;
    }
    create_private_folder(&copy).map_err(failed)?;
    for entry in std::fs::read_dir(raft).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        if entry.file_type().map_err(failed)?.is_file() && entry.file_name() != "lock" {
            let target = copy.join(entry.file_name());
            std::fs::copy(entry.path(), &target).map_err(failed)?;
            File::open(&target).and_then(|file| file.sync_all()).map_err(failed)?;
        }
    }
    copy_member(folder, &copy).map_err(failed)?;
    sync_folder(&copy).map_err(failed)?;
    rotate(raft, &copy, keep)
}

/// Moves `raft/` to `raft.old.0`, and renumbers the older folders. At most `keep` of them remain. Adds a copy of
/// `member.json`, so that the peer can be restored by renaming the folder back. Returns the new path, or `None` if
/// there was no data. The stores must be closed.
pub fn set_aside(raft: &Path, folder: &Path, keep: u64) -> Result<Option<PathBuf>> {
    let failed = |error: io::Error| Error::Io(format!("move {} to raft.old.0: {error}", raft.display()));
    if !raft.exists() {
        return Ok(None);
    }
    if !has_data(raft)? {
        std::fs::remove_dir_all(raft).map_err(failed)?;
        return Ok(None);
    }
    copy_member(folder, raft).map_err(failed)?;
    rotate(raft, raft, keep).map(Some)
}

fn copy_member(folder: &Path, to: &Path) -> io::Result<()> {
    match std::fs::read(folder.join(MEMBER_FILE)) {
        Ok(bytes) => write_atomically(&to.join(MEMBER_FILE), &bytes, PRIVATE),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Renames `newest` to `raft.old.0` and renumbers the older folders.
fn rotate(raft: &Path, newest: &Path, keep: u64) -> Result<PathBuf> {
    let failed = |error: io::Error| Error::Io(format!("move {} to raft.old.0: {error}", newest.display()));
    let old = |number: u64| sibling(raft, &format!("old.{number}"));
    let keep = keep.max(1);
    // Remove folders beyond the limit. There may be several, because the limit may have been lowered.
    let mut number = keep;
    while old(number).exists() {
        std::fs::remove_dir_all(old(number)).map_err(failed)?;
        number += 1;
    }
    // If a number is free, for example after a crash, renumber only the folders before it, and delete none.
    let free = (0..keep).find(|number| !old(*number).exists()).unwrap_or(keep - 1);
    if old(free).exists() {
        std::fs::remove_dir_all(old(free)).map_err(failed)?;
    }
    for number in (0..free).rev() {
        std::fs::rename(old(number), old(number + 1)).map_err(failed)?;
    }
    std::fs::rename(newest, old(0)).map_err(failed)?;
    raft.parent().map_or(Ok(()), sync_folder).map_err(failed)?;
    Ok(old(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_process_can_lock_a_folder() {
        let folder = tempfile::tempdir().unwrap();
        let raft = folder.path().join("raft");
        let first = StateFolder::lock(&raft).unwrap();
        assert!(StateFolder::lock(&raft).is_err());
        drop(first);
        StateFolder::lock(&raft).unwrap();
    }

    /// A removed peer would create a new, empty cluster if it started. So would a peer whose log is missing.
    #[test]
    fn removed_peers_and_peers_without_their_log_do_not_start() {
        let folder = tempfile::tempdir().unwrap();
        let state = StateFolder::lock(&folder.path().join("raft")).unwrap();
        assert_eq!(state.examine(folder.path()).unwrap(), Found::Nothing);
        let member = Member { cluster_id: vec![1; 16], node_id: 7, ..Member::default() };
        member.save(folder.path()).unwrap();
        assert!(matches!(state.examine(folder.path()), Err(Error::Refused(_))));
        std::fs::write(state.path().join(LOG_FILE), b"").unwrap();
        assert_eq!(state.examine(folder.path()).unwrap(), Found::Member(member));
        RemovedMarker { cluster_id: vec![1; 16], node_id: 7, reason: "for a test".into() }.save(folder.path()).unwrap();
        assert!(matches!(state.examine(folder.path()), Err(Error::Removed(_))));
    }

    /// The newest folder gets the number 0. At most `keep` folders remain, even if the limit was higher before. Each
    /// folder contains a copy of the peer's membership.
    // guarantees: I3
    #[test]
    fn old_state_folders_are_rotated_and_limited_in_number() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let raft = folder.join("raft");
        let make = |round: u64, keep: u64| {
            std::fs::create_dir(&raft).unwrap();
            std::fs::write(raft.join("round"), round.to_string()).unwrap();
            Member { cluster_id: vec![1; 16], node_id: round, ..Member::default() }.save(folder).unwrap();
            assert_eq!(set_aside(&raft, folder, keep).unwrap(), Some(folder.join("raft.old.0")));
        };
        let round = |number: u64| {
            let text = std::fs::read_to_string(folder.join(format!("raft.old.{number}/round"))).ok()?;
            let member = Member::load(&folder.join(format!("raft.old.{number}"))).unwrap().unwrap();
            assert_eq!(member.node_id.to_string(), text);
            Some(member.node_id)
        };
        (0..4).for_each(|number| make(number, 3));
        assert_eq!((round(0), round(1), round(2), round(3)), (Some(3), Some(2), Some(1), None));
        // A crash between two renames leaves a gap. The next rotation fills it and deletes nothing.
        std::fs::remove_dir_all(folder.join("raft.old.1")).unwrap();
        make(4, 3);
        assert_eq!((round(0), round(1), round(2)), (Some(4), Some(3), Some(1)));
        make(5, 1);
        assert_eq!((round(0), round(1), round(2)), (Some(5), None, None));
        assert!(!raft.exists());
        std::fs::create_dir(&raft).unwrap();
        assert_eq!(set_aside(&raft, folder, 3).unwrap(), None, "an empty folder is deleted, not moved");
        assert_eq!((raft.exists(), round(0)), (false, Some(5)));
    }

    /// The error explains how to import the pinset of IPFS Cluster.
    // guarantees: I9
    #[test]
    fn a_state_folder_of_ipfs_cluster_is_refused_and_left_unchanged() {
        for store in ["raft/raft.db", "raft/snapshots/1-2-3/meta.json", "pebble/MANIFEST"] {
            let folder = tempfile::tempdir().unwrap();
            let file = folder.path().join(store);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(&file, "theirs").unwrap();
            let Err(Error::Refused(why)) = StateFolder::lock(&folder.path().join("raft")) else { panic!("{store}") };
            assert!(why.contains("ipfs-cluster-service state export"), "{why}");
            let names: Vec<_> = std::fs::read_dir(folder.path()).unwrap().collect();
            assert_eq!(names.len(), 1, "nothing was created");
            assert!(!folder.path().join("raft/lock").exists());
        }
    }
}
