//! The folder for incomplete files, inside the destination folder.

use std::ffi::OsStr;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use ipfs_unixfs::codec;
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_base::Cid;
use rustix::io::Errno;

use super::disk::{Conflict, create_folder, create_link, is_full};
use super::places::{Place, folded};

const NAME: &str = ".ctl-get";
const OWNER_READS_AND_WRITES: u32 = 0o600;
/// Maximum number of attempts to create a part.
const ATTEMPTS: usize = 5;

pub struct Parts {
    /// The destination folder.
    top: PathBuf,
    /// The CID of the content.
    root: Cid,
    folder: OnceLock<PathBuf>,
    /// Whether a file has not fitted on the disk.
    has_been_full: AtomicBool,
}

impl Parts {
    pub fn new(top: &Path, root: Cid) -> Parts {
        Parts { top: top.to_owned(), root, folder: OnceLock::new(), has_been_full: AtomicBool::new(false) }
    }

    /// Chooses a name that no file system takes for one of the entries of the destination folder, unless a name is chosen
    /// already. No content contains its own CID.
    pub fn avoid<'a>(&self, entries: impl IntoIterator<Item = &'a OsStr>) -> &Path {
        self.folder.get_or_init(|| {
            let usual = folded(OsStr::new(NAME));
            let is_taken = entries.into_iter().any(|entry| folded(entry) == usual)
                || self.top.join(NAME).symlink_metadata().is_ok_and(|found| !found.is_dir());
            self.top.join(if is_taken { format!("{NAME}-{}", self.root) } else { NAME.to_owned() })
        })
    }

    pub fn folder(&self) -> &Path {
        self.avoid([])
    }

    /// Returns where an entry is stored until it is complete. The same download always uses the same path, so it can
    /// continue after an interruption. That path is free, or has a file that can be continued.
    fn prepare(&self, path: &Path, cid: &Cid) -> io::Result<PathBuf> {
        match create_folder(&Place::alone(self.folder().to_owned()), Conflict::Refuse) {
            // Another download has just created it.
            Err(_) if self.folder().symlink_metadata().is_ok_and(|found| found.is_dir()) => {}
            created => created?,
        }
        let identity = [path.strip_prefix(&self.top).unwrap_or(path).as_os_str().as_bytes(), &cid.to_bytes()].concat();
        let part = self.folder().join(Cid::new_v1(codec::RAW, Code::Sha2_256.digest(&identity)).to_string());
        if let Ok(found) = part.symlink_metadata() {
            let is_writable = found.permissions().mode() & OWNER_READS_AND_WRITES == OWNER_READS_AND_WRITES;
            if !found.is_file() || !is_writable {
                // Another download may have set the permissions, and be about to move the file.
                if found.is_file()
                    && let Ok(file) = File::open(&part)
                {
                    check_unused(file.try_lock_shared())?;
                }
                std::fs::remove_file(&part)?;
            }
        }
        Ok(part)
    }

    /// Opens the part of a file. No other download writes to it as long as it is open.
    pub fn open(&self, path: &Path, cid: &Cid) -> io::Result<(PathBuf, File)> {
        despite_other_downloads(|| {
            let part = self.prepare(path, cid)?;
            let file = OpenOptions::new().read(true).append(true).create(true).open(&part)?;
            check_unused(file.try_lock())?;
            // Another download may have moved the file before it released its lock.
            part.symlink_metadata()?;
            Ok((part, file))
        })
    }

    /// Creates the part of a symlink. It has a name of its own, because a symlink cannot be locked.
    pub fn link(&self, path: &Path, cid: &Cid, target: &Path) -> io::Result<PathBuf> {
        despite_other_downloads(|| {
            let part = self.prepare(path, cid)?.with_extension(format!("{:08x}", rand::random::<u32>()));
            create_link(&part, target)?;
            Ok(part)
        })
    }

    /// Fails if a file would be downloaded in vain. The free space counts only once the disk has been full, because
    /// some file systems compress files or report no numbers.
    pub fn check_space(&self, bytes: u64) -> io::Result<()> {
        if !self.has_been_full.load(Ordering::Relaxed) {
            return Ok(());
        }
        let disk = rustix::fs::statvfs(self.folder())?;
        let is_too_large = disk.f_blocks > 0 && bytes > disk.f_bavail.saturating_mul(disk.f_frsize);
        if is_too_large { Err(Errno::NOSPC.into()) } else { Ok(()) }
    }

    /// Leaves the space of a part that cannot be finished to other files.
    pub fn give_up(&self, part: &Path, error: &io::Error) {
        self.has_been_full.fetch_or(is_full(error), Ordering::Relaxed);
        // If it stays, the next download continues it.
        let _ = std::fs::remove_file(part);
    }

    pub fn remove_if_empty(&self) {
        // The folder may not exist, or still contain files of another incomplete download.
        let _ = std::fs::remove_dir(self.folder());
    }
}

/// Each download that ends removes the folder if it is empty, also just after another one has created it.
fn despite_other_downloads<T>(create: impl Fn() -> io::Result<T>) -> io::Result<T> {
    (1..ATTEMPTS).find_map(|_| create().ok()).map_or_else(&create, Ok)
}

/// A file system without locks must still take downloads.
fn check_unused(locking: Result<(), TryLockError>) -> io::Result<()> {
    match locking {
        Err(TryLockError::WouldBlock) => {
            Err(io::Error::other("another download is saving this file; repeat the command when that has ended"))
        }
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    }
}
