//! Puts entries in their places on the disk, and explains why it cannot. Never follows a symlink.

use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::places::Place;
use crate::failure::Failure;
use crate::progress::Progress;

/// Maximum length of the part of its name that a replaced folder keeps.
const MAX_KEPT_NAME_BYTES: usize = 200;

/// What to do if something else is in the place of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    Refuse,
    Replace,
}

impl Conflict {
    /// Fails unless what exists may be replaced.
    pub(super) fn check(self, place: &Place, what_exists: &str) -> io::Result<()> {
        match self {
            _ if place.is_shared => {
                Err(io::Error::other("another of the given folders has other content here; save it in another folder"))
            }
            Conflict::Replace => Ok(()),
            Conflict::Refuse => {
                Err(io::Error::other(format!("{what_exists}; use --force to replace it, or save into another folder")))
            }
        }
    }
}

/// Creates a folder, unless its place has one.
pub fn create_folder(place: &Place, conflict: Conflict) -> io::Result<()> {
    match try_create_folder(place, conflict) {
        // Another download has just created it.
        Err(_) if place.has_own_folder() => Ok(()),
        created => created,
    }
}

fn try_create_folder(place: &Place, conflict: Conflict) -> io::Result<()> {
    if let Some(earlier) = place.earlier()? {
        if earlier.is_dir() {
            return Ok(());
        }
        conflict
            .check(place, if earlier.is_symlink() { "this is a link, not a folder" } else { "this is not a folder" })?;
        std::fs::remove_file(&place.path)?;
    }
    std::fs::create_dir(&place.path)
}

/// Moves a finished file or symlink to its place, and replaces what is there.
pub fn install(part: &Path, place: &Place, progress: &dyn Progress) -> io::Result<()> {
    if place.earlier()?.is_some_and(|earlier| earlier.is_dir()) && std::fs::remove_dir(&place.path).is_err() {
        // The folder may have files that no download has saved.
        let aside = path_aside(&place.path);
        std::fs::rename(&place.path, &aside)?;
        progress.warn(&format!("{} is no longer a folder; its files are in {}", place.path.display(), aside.display()));
    }
    std::fs::rename(part, &place.path)
}

fn path_aside(folder: &Path) -> PathBuf {
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    let start = &name[..name.floor_char_boundary(MAX_KEPT_NAME_BYTES)];
    folder.with_file_name(format!("{start}.replaced-{:08x}", rand::random::<u32>()))
}

pub fn create_link(path: &Path, target: &Path) -> io::Result<()> {
    std::os::unix::fs::symlink(target, path).map_err(|error| match Errno::from_io_error(&error) {
        Some(Errno::PERM | Errno::NOSYS | Errno::OPNOTSUPP | Errno::NAMETOOLONG | Errno::NOENT) => io::Error::other(
            format!("this file system cannot store a link to {target:?}: {error}; save it on another disk"),
        ),
        Some(_) | None => error,
    })
}

pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The failure to save the entry at `path`.
pub fn failed(path: &Path, error: io::Error) -> Failure {
    let is_name_refused = match Errno::from_io_error(&error) {
        Some(Errno::INVAL | Errno::ILSEQ | Errno::NAMETOOLONG) => true,
        // The answer of exfat-fuse.
        Some(Errno::NOENT) => path.with_file_name(".").is_dir(),
        Some(_) | None => false,
    };
    let message = if is_name_refused {
        "this file system refuses the name, for its length or its characters; save it on another disk".to_owned()
    } else if is_full(&error) {
        format!("{error}; free some space, and repeat the command")
    } else if error.kind() == io::ErrorKind::FileTooLarge {
        "the file is too large for this file system; save it on another disk".to_owned()
    } else {
        error.to_string()
    };
    Failure::local(format!("saving {}", path.display()), message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_shared_with_another_download_but_not_with_another_entry() {
        let outer = tempfile::tempdir().unwrap();
        let places = Place::all_in(outer.path(), &["shared", "twice", "twice"].map(std::ffi::OsStr::new));
        std::fs::create_dir(&places[0].path).unwrap();
        create_folder(&places[0], Conflict::Refuse).unwrap();
        create_folder(&places[2], Conflict::Refuse).unwrap();
        assert!(create_folder(&places[1], Conflict::Refuse).unwrap_err().to_string().contains("has taken this name"));
    }

    #[test]
    fn a_symlink_is_not_taken_for_a_folder() {
        let outer = tempfile::tempdir().unwrap();
        let create = |name: &str| create_folder(&Place::alone(outer.path().join(name)), Conflict::Refuse);
        create("folder").unwrap();
        create("folder").unwrap();
        std::os::unix::fs::symlink("folder", outer.path().join("link")).unwrap();
        assert!(create("link").unwrap_err().to_string().contains("this is a link"));
    }
}
