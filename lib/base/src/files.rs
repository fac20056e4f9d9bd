//! Atomic writes of small files, and a lock that reserves a folder for one process.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::{Code, Error, Result};

/// Mode of files that contain keys or the cluster secret.
pub const PRIVATE: u32 = 0o600;
/// Mode of a peer's folders.
const PRIVATE_FOLDER: u32 = 0o700;

const LOCK_FILE: &str = "lock";
const OTHERS_READ: u32 = 0o004;
const OTHERS_ENTER: u32 = 0o001;
/// Permissions of everyone except the owner.
const NOT_OWNER: u32 = 0o077;
/// The sticky bit, which marks folders that several users share, such as `/tmp`.
const STICKY: u32 = 0o1000;
const SET_GROUP: u32 = 0o2000;

/// Replaces a file atomically: readers see either the old content or the new one, even after a power failure.
pub fn write_atomically(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    write_with(path, bytes, mode, |temporary| std::fs::rename(temporary, path))
}

/// Like [`write_atomically`], but an existing file keeps its owner, group and mode, as far as this process may set them.
/// A new file is private, and so is one that cannot keep its group.
pub fn replace_keeping_access(path: &Path, bytes: &[u8]) -> io::Result<()> {
    // The file may be a link into another folder.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    write_with(&path, bytes, PRIVATE, |temporary| {
        if let Ok(before) = path.metadata() {
            let _ = chown(temporary, Some(before.uid()), None);
            if chown(temporary, None, Some(before.gid())).is_ok() {
                let _ = std::fs::set_permissions(temporary, before.permissions());
            }
        }
        std::fs::rename(temporary, &path)
    })
}

/// Creates a file atomically: even after a power failure, the file is either complete or missing. Fails if the file
/// exists.
pub fn write_once(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    write_with(path, bytes, mode, |temporary| match std::fs::hard_link(temporary, path) {
        Ok(()) => std::fs::remove_file(temporary),
        // Some file systems, such as exFAT, have no hard links. If the file existed, the error would be a different
        // one.
        Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported) => {
            std::fs::rename(temporary, path)
        }
        Err(error) => Err(error),
    })
}

/// Writes a complete temporary file beside `path`, which `publish` then moves to `path`.
fn write_with(path: &Path, bytes: &[u8], mode: u32, publish: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let folder = parent(path);
    let name = path.file_name().ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "path names no file"))?;
    let unique = format!(".{}.{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    let mut temporary = name.to_owned();
    temporary.push(unique);
    let temporary = folder.join(temporary);

    // Remove the temporary file of a crashed process that had the same ID. In containers, IDs often repeat.
    let _ = std::fs::remove_file(&temporary);
    let written = write_new(&temporary, bytes, mode).and_then(|()| publish(&temporary));
    if let Err(error) = written {
        let _ = std::fs::remove_file(&temporary); // report the first error
        return Err(error);
    }
    sync_folder(folder)
}

fn write_new(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Syncs the list of the files in a folder to disk.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Checks that a file with a key is not readable by every user of the machine. A missing file is not an error.
pub fn check_private(path: &Path) -> Result<()> {
    let mode = |path: &Path| std::fs::metadata(path).map_or(0, |metadata| metadata.permissions().mode());
    if mode(path) & OTHERS_READ == 0 || mode(parent(path)) & OTHERS_ENTER == 0 {
        return Ok(());
    }
    let path = path.display();
    Err(Error::invalid(format!(
        "{path}: contains a key and is readable by every user of this machine; run chmod 600 {path}"
    )))
}

/// Creates a folder that only its owner can access. An existing folder stays as it is.
pub fn create_private_folder(folder: &Path) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(PRIVATE_FOLDER).create(folder)
}

/// Removes the access of other users to a folder, because logs, indexes and blocks reveal what users have pinned. Logs
/// a warning if this is not possible.
pub fn protect_folder(folder: &Path) {
    match restrict(folder) {
        Ok(None) => {}
        Ok(Some(mode)) => {
            let folder = folder.display();
            tracing::info!(
                "{folder}: changed the mode from {mode:o} to 700, so that other users cannot read the files"
            );
        }
        Err(error) => {
            tracing::warn!(%error, "{}: other users of this machine can read the files", folder.display());
        }
    }
}

/// Lets only the owner access a folder. Returns the old mode if it was different.
fn restrict(folder: &Path) -> io::Result<Option<u32>> {
    let metadata = std::fs::metadata(folder)?;
    let mode = metadata.permissions().mode() & 0o7777;
    // Kubernetes leaves a volume to root, and gives it to the group of the pod. The pod has no other users.
    let is_volume = std::os::unix::fs::MetadataExt::uid(&metadata) == 0
        && mode & SET_GROUP != 0
        && !rustix::process::geteuid().is_root();
    if mode & NOT_OWNER == 0 || is_volume {
        return Ok(None);
    }
    if mode & STICKY != 0 {
        return Err(io::Error::other("the folder is shared; choose one that only Pinfold uses"));
    }
    std::fs::set_permissions(folder, std::fs::Permissions::from_mode(PRIVATE_FOLDER))?;
    Ok(Some(mode))
}

/// Reads a regular file of at most `max_bytes`. Returns `None` if it does not exist.
pub fn read_small(path: &Path, max_bytes: u64) -> io::Result<Option<Vec<u8>>> {
    // Check the type before opening, because opening a FIFO blocks until a writer opens it too.
    match std::fs::metadata(path) {
        Ok(metadata) if metadata.is_file() => {}
        Ok(_) => return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(max_bytes + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("larger than {max_bytes} bytes")));
    }
    Ok(Some(bytes))
}

/// Reads at most `max_bytes` from the end of a file.
pub fn read_end(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = file.seek(io::SeekFrom::End(0))?;
    file.seek(io::SeekFrom::Start(length.saturating_sub(max_bytes)))?;
    let mut bytes = Vec::new();
    file.take(max_bytes).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Whether a process has [locked](lock_folder) this folder.
pub fn is_locked(folder: &Path) -> bool {
    File::open(folder.join(LOCK_FILE)).is_ok_and(|file| file.try_lock().is_err())
}

/// Locks a folder for this process until the returned file is dropped. Creates the folder if it does not exist, and
/// removes the access of other users. If another process has the lock, the error names its process ID.
pub fn lock_folder(folder: &Path) -> Result<File> {
    let failed = |error: io::Error| Error::internal(format!("lock folder {}: {error}", folder.display()));
    create_private_folder(folder).map_err(failed)?;
    let path = folder.join(LOCK_FILE);
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(PRIVATE)
        .open(&path)
        .map_err(failed)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(std::fs::TryLockError::WouldBlock) => {
            let mut holder = String::new();
            let _ = (&mut file).take(32).read_to_string(&mut holder); // used only in the message
            let holder = if holder.trim().is_empty() { String::new() } else { format!(" ({})", holder.trim()) };
            return Err(Error::new(
                Code::Rejected,
                format!("lock folder {}: another process{holder} uses it; stop that process first", folder.display()),
            ));
        }
        Err(std::fs::TryLockError::Error(error)) => return Err(failed(error)),
    }
    let written = file.set_len(0).and_then(|()| file.rewind());
    if let Err(error) = written.and_then(|()| writeln!(file, "process {}", std::process::id())) {
        // Ignore the error, for example on a full disk, because the process ID is only needed for the message above.
        tracing::debug!(%error, "cannot write the process ID to {}", path.display());
    }
    protect_folder(folder);
    Ok(file)
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        Some(_) | None => Path::new("."),
    }
}

/// Fails if nobody could write a file at this path, even after its folders have been created. Changes nothing.
pub fn check_writable(path: &Path) -> Result<()> {
    match path.ancestors().find(|ancestor| ancestor.exists()) {
        Some(existing) if existing == path && path.is_dir() => {
            Err(Error::invalid(format!("{} is a folder", path.display())))
        }
        Some(existing) if existing != path && !existing.is_dir() => {
            Err(Error::invalid(format!("{} is not a folder", existing.display())))
        }
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_atomic_write_replaces_the_file_and_leaves_no_temporary_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state");
        write_atomically(&path, b"first, and long", PRIVATE).unwrap();
        write_atomically(&path, b"second", PRIVATE).unwrap();
        assert_eq!(read_small(&path, 100).unwrap().unwrap(), b"second");
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, PRIVATE);
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    /// A new file must never be visible while it is incomplete, because a crash or a full disk could leave it in this
    /// state.
    #[test]
    fn a_new_file_appears_only_when_it_is_complete() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("identity");
        let bytes = vec![7u8; 32 << 20];
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| write_once(&path, &bytes, PRIVATE));
            while !writer.is_finished() {
                if let Ok(file) = std::fs::metadata(&path) {
                    assert_eq!(file.len(), bytes.len() as u64);
                }
            }
            writer.join().unwrap().unwrap();
        });
        assert_eq!(write_once(&path, b"second", PRIVATE).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read(&path).unwrap().len(), bytes.len());
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn temporary_files_of_a_crashed_process_do_not_prevent_a_write() {
        let folder = tempfile::tempdir().unwrap();
        for number in 0..1000 {
            std::fs::write(folder.path().join(format!("state.{}.{number}", std::process::id())), "half").unwrap();
        }
        let path = folder.path().join("state");
        write_atomically(&path, b"whole", PRIVATE).unwrap();
        assert_eq!(read_small(&path, 100).unwrap().unwrap(), b"whole");
    }

    #[test]
    fn read_small_refuses_folders_and_large_files() {
        let folder = tempfile::tempdir().unwrap();
        assert!(read_small(&folder.path().join("none"), 10).unwrap().is_none());
        assert!(read_small(folder.path(), 10).is_err());
        let path = folder.path().join("large");
        write_once(&path, &[0; 11], PRIVATE).unwrap();
        assert!(read_small(&path, 10).is_err());
    }

    #[test]
    fn read_end_returns_the_last_bytes() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        std::fs::write(&path, "first\nlast\n").unwrap();
        assert_eq!(read_end(&path, 5).unwrap(), b"last\n");
        assert_eq!(read_end(&path, 100).unwrap(), b"first\nlast\n");
    }

    #[test]
    fn a_locked_folder_is_refused_until_the_lock_is_dropped() {
        let outer = tempfile::tempdir().unwrap();
        let folder = outer.path().join("raft");
        let first = lock_folder(&folder).unwrap();
        let refused = lock_folder(&folder).unwrap_err();
        assert!(refused.message.contains(&format!("process {}", std::process::id())), "{refused}");
        drop(first);
        lock_folder(&folder).unwrap();
    }

    // guarantees: S14
    #[test]
    fn other_users_lose_access_to_a_folder_unless_it_is_shared() {
        let outer = tempfile::tempdir().unwrap();
        let mode = |folder: &Path| std::fs::metadata(folder).unwrap().permissions().mode() & 0o7777;
        for (before, after) in [(0o755, 0o700), (0o770, 0o700), (0o700, 0o700), (0o1777, 0o1777)] {
            std::fs::set_permissions(outer.path(), std::fs::Permissions::from_mode(before)).unwrap();
            protect_folder(outer.path());
            assert_eq!(mode(outer.path()), after, "{before:o}");
        }
        let locked = outer.path().join("a/b");
        let _lock = lock_folder(&locked).unwrap();
        assert_eq!((mode(&locked), mode(&outer.path().join("a"))), (0o700, 0o700));
    }

    #[test]
    fn a_replaced_file_keeps_its_owner_group_and_mode() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        write_atomically(&path, b"old", 0o640).unwrap();
        // Only root can give a file away.
        let _ = chown(&path, None, Some(65534));
        let access = || path.metadata().map(|file| (file.uid(), file.gid(), file.mode())).unwrap();
        let before = access();

        replace_keeping_access(&path, b"new").unwrap();

        assert_eq!((access(), std::fs::read(&path).unwrap()), (before, b"new".to_vec()));
    }
}
