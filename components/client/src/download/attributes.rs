//! Restores the permissions and modification times that content has.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use ipfs_unixfs::Attributes;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT, utimensat};

/// Permission bits that are copied from the content. All others, such as setuid, are dropped.
const PERMISSIONS: u32 = 0o777;

/// Sets the attributes of a file, a folder or a link. The target of a link does not change.
pub fn restore(path: &Path, attributes: Attributes) -> io::Result<()> {
    if let Some(mtime) = attributes.mtime {
        let times = Timestamps {
            last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
            last_modification: Timespec { tv_sec: mtime.seconds, tv_nsec: mtime.nanoseconds.into() },
        };
        utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
    }
    match attributes.mode {
        Some(mode) if !path.is_symlink() => std::fs::set_permissions(path, Permissions::from_mode(mode & PERMISSIONS)),
        Some(_) | None => Ok(()),
    }
}
