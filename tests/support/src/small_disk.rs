//! A small tmpfs that tests can fill up. Only root can mount it.

use std::path::{Path, PathBuf};
use std::process::Command;

/// A mounted tmpfs. Dropping the value unmounts it.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a tmpfs on an existing folder. Returns `None` if this fails. `size` has the format of the mount option,
    /// such as `16m`.
    pub fn mount_over(folder: &Path, size: &str) -> Option<SmallDisk> {
        mount(&["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"], folder).then(|| SmallDisk(folder.to_owned()))
    }

    pub fn folder(&self) -> &Path {
        &self.0
    }

    /// Increases the size of the disk. All files are kept.
    pub fn grow(&self, size: &str) {
        assert!(mount(&["-o", &format!("remount,size={size}")], &self.0), "the disk can be resized");
    }
}

fn mount(arguments: &[&str], folder: &Path) -> bool {
    Command::new("mount").args(arguments).arg(folder).output().is_ok_and(|output| output.status.success())
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        unmount(&self.0);
    }
}

/// Unmounts the disk, even if a process of a failed test still has open files there.
pub fn unmount(folder: &Path) {
    let unmounted = Command::new("umount").arg("-l").arg(folder).status();
    if !unmounted.is_ok_and(|status| status.success()) {
        eprintln!("cannot unmount {0}; run: umount -l {0}", folder.display());
    }
}
