//! Restores the permissions and modification times that content has.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use ipfs_unixfs::Attributes;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT, utimensat};

use super::disk::Conflict;

/// Permission bits that are copied from the content. All others, such as setuid, are dropped.
const PERMISSIONS: u32 = 0o777;
const OWNER_MAY_ALL: u32 = 0o700;

/// Sets the attributes of a file, a folder or a link, as far as possible. The target of a link does not change.
pub fn restore(path: &Path, attributes: Attributes) -> io::Result<()> {
    let mode_result = match attributes.mode {
        Some(mode) if !path.is_symlink() => std::fs::set_permissions(path, Permissions::from_mode(mode & PERMISSIONS)),
        Some(_) | None => Ok(()),
    };
    if let Some(mtime) = attributes.mtime {
        let times = Timestamps {
            last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
            last_modification: Timespec { tv_sec: mtime.seconds, tv_nsec: mtime.nanoseconds.into() },
        };
        utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
    }
    mode_result
}

/// The folders that get attributes at the end of a download, because saving an entry needs the permission to write, and
/// changes the time. Dropping the value makes folders read-only again that were so before.
#[derive(Default)]
pub struct OpenFolders(Mutex<Vec<OpenFolder>>);

struct OpenFolder {
    path: PathBuf,
    attributes: Attributes,
    /// `None` if the permissions have not been changed.
    earlier: Option<Permissions>,
}

impl OpenFolders {
    /// Lets the owner write to a folder, if an earlier download may have taken that permission. Add parents first.
    pub fn unlock(&self, path: &Path, content: Attributes, conflict: Conflict) {
        let Ok(earlier) = path.metadata().map(|found| found.permissions()) else { return };
        let may_unlock = conflict == Conflict::Replace || content.mode.is_some();
        if may_unlock
            && earlier.mode() & OWNER_MAY_ALL != OWNER_MAY_ALL
            && std::fs::set_permissions(path, Permissions::from_mode(earlier.mode() | OWNER_MAY_ALL)).is_ok()
        {
            self.push(OpenFolder { path: path.to_owned(), attributes: Attributes::default(), earlier: Some(earlier) });
        }
    }

    /// Call this after [`OpenFolders::unlock`] for the same folder.
    pub fn set_later(&self, path: &Path, attributes: Attributes) {
        let mut folders = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match folders.last_mut() {
            Some(unlocked) if unlocked.path == path => unlocked.attributes = attributes,
            Some(_) | None if attributes == Attributes::default() => {}
            Some(_) | None => folders.push(OpenFolder { path: path.to_owned(), attributes, earlier: None }),
        }
    }

    fn push(&self, folder: OpenFolder) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(folder);
    }

    /// Calls `set` for each folder, subfolders first.
    pub fn close(&self, set: impl Fn(&Path, Attributes)) {
        let folders = std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        for folder in folders.into_iter().rev() {
            if let Some(earlier) = folder.earlier {
                // Otherwise, only the owner keeps further permissions.
                let _ = std::fs::set_permissions(&folder.path, earlier);
            }
            set(&folder.path, folder.attributes);
        }
    }
}

impl Drop for OpenFolders {
    fn drop(&mut self) {
        self.close(|_, _| {});
    }
}
