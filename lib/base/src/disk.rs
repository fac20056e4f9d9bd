//! The capacity of file systems.

use std::io;
use std::path::Path;

/// The capacity of a file system for unprivileged processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disk {
    pub free_bytes: u64,
    pub size_bytes: u64,
    /// `None` if the number of files is not limited, or unknown.
    pub inodes: Option<Inodes>,
}

/// The number of files that a file system can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inodes {
    pub free: u64,
    pub total: u64,
}

impl Disk {
    /// Returns the capacity of the file system that contains a folder.
    pub fn of(folder: &Path) -> io::Result<Disk> {
        let stat = rustix::fs::statvfs(folder)?;
        Ok(Disk {
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            size_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
            inodes: (stat.f_files > 0).then_some(Inodes { free: stat.f_favail, total: stat.f_files }),
        })
    }
}
