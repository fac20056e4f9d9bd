//! The files in which formats 1 to 3 kept blocks, spread over 32 × 32 folders. They are read and removed, but no new
//! ones are written.
//!
//! All functions do blocking I/O and must run on blocking threads.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ipfs_unixfs::Verified;
use pinfold_base::Cid;
use pinfold_base::files::sync_folder;
use rustix::io::Errno;

use crate::key::{Checksum, Key};

/// Maximum size of a small block. Formats 2 and 3 kept these in the database. Larger ones have a checksum in the index.
pub const MAX_SMALL_BYTES: usize = 64 * 1024;
pub const BLOCKS: &str = "blocks";
/// A folder for temporary files beside the index, which is emptied at each start.
pub const INCOMING: &str = "incoming";
/// Number of folders that can contain blocks.
const FOLDERS: usize = LETTERS.len() * LETTERS.len();
/// Number of files or folders that are read or removed in parallel.
const PARALLEL_WORK: usize = 8;
/// The letters of base32, which are the folder names on both levels.
const LETTERS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

#[derive(Debug)]
pub struct BlockFiles {
    blocks: PathBuf,
}

/// What a read has found.
pub enum Found {
    Intact(Verified),
    Absent,
    /// The data is wrong, or the disk cannot read it. Contains the reason.
    Damaged(String),
}

impl Found {
    pub fn check(cid: &Cid, data: Bytes) -> Found {
        Verified::check(*cid, data).map_or_else(|error| Found::Damaged(error.to_string()), Found::Intact)
    }

    /// Judges the result of a read. The hash function of the CID decides, unless the data matches `checksum`.
    pub fn of(cid: &Cid, read: io::Result<Option<Vec<u8>>>, checksum: Option<Checksum>) -> io::Result<Found> {
        let data = match read {
            Ok(Some(data)) => data,
            Ok(None) => return Ok(Found::Absent),
            Err(error) if is_unreadable(&error) => return Ok(Found::Damaged(error.to_string())),
            Err(error) => return Err(error),
        };
        if checksum.is_some_and(|checksum| checksum == Key::of(cid).checksum(&data)) {
            return Ok(Found::Intact(Verified::unchanged(*cid, data.into())));
        }
        Ok(Found::check(cid, data.into()))
    }
}

/// The unfinished blocks of earlier formats have numbers. Scratch files have a name only on file systems without
/// unnamed files.
fn is_temporary_name(name: &str) -> bool {
    name.parse::<u64>().is_ok() || name.starts_with(".tmp")
}

/// Creates the folders that every store has, and deletes unfinished files.
pub fn prepare_folder(folder: &Path) -> io::Result<()> {
    let incoming = folder.join(INCOMING);
    fs::create_dir_all(folder.join(BLOCKS))?;
    fs::create_dir_all(&incoming)?;
    for entry in fs::read_dir(&incoming)? {
        let entry = entry?;
        // If the folder of the store was chosen badly, other files belong to somebody else.
        if entry.file_name().to_str().is_some_and(is_temporary_name) && entry.file_type()?.is_file() {
            fs::remove_file(entry.path())?;
        }
    }
    sync_folder(folder)
}

/// Whether a folder exists, and is not empty.
pub fn has_entries(folder: &Path) -> io::Result<bool> {
    Ok(present(fs::read_dir(folder))?.is_some_and(|mut entries| entries.next().is_some()))
}

impl BlockFiles {
    pub fn of(folder: &Path) -> BlockFiles {
        BlockFiles { blocks: folder.join(BLOCKS) }
    }

    /// The folders are named after the third-last and second-last letters of the key, because these letters are evenly
    /// distributed. The last letter has fewer possible values, and the first letters depend only on the hash function.
    pub fn path(&self, key: &Key) -> PathBuf {
        let name = key.name();
        let letters = name.as_bytes();
        let letter = |from_end: usize| {
            let at = letters.len().checked_sub(from_end);
            char::from(at.and_then(|at| letters.get(at)).copied().unwrap_or(b'a')).to_string()
        };
        self.blocks.join(letter(3)).join(letter(2)).join(name)
    }

    /// Returns the data unchecked, or `None` if there is no file.
    pub fn read(&self, key: &Key) -> io::Result<Option<Vec<u8>>> {
        present(fs::read(self.path(key)))
    }

    /// The size of a block's file, if it exists.
    pub fn size(&self, key: &Key) -> io::Result<Option<u64>> {
        present(fs::metadata(self.path(key)).map(|metadata| metadata.len()))
    }

    /// Deletes the files of blocks, and returns an error message for each failure. Missing files are ignored. The
    /// folders are synced, because a file that returned without its row would be served again.
    pub fn remove(&self, keys: &[Key]) -> io::Result<Vec<String>> {
        let outcomes = in_parallel(keys, |key| {
            let failure = present(fs::remove_file(self.path(key))).err();
            Ok(failure.map(|error| format!("remove block {}: {error}", key.name())))
        })?;
        let mut failures: Vec<String> = outcomes.into_iter().flatten().collect();
        let folders: BTreeSet<PathBuf> =
            keys.iter().filter_map(|key| Some(self.path(key).parent()?.to_owned())).collect();
        for folder in folders {
            if let Err(error) = present(sync_folder(&folder)) {
                failures.push(format!("sync {}: {error}", folder.display()));
            }
        }
        Ok(failures)
    }

    fn folder(&self, number: usize) -> PathBuf {
        let letter = |at: usize| char::from(LETTERS[at % LETTERS.len()]).to_string();
        self.blocks.join(letter(number / LETTERS.len())).join(letter(number))
    }

    /// Returns the numbers of the folders that may exist.
    pub fn folders(&self) -> Vec<usize> {
        (0..FOLDERS).filter(|number| self.folder(*number).try_exists().unwrap_or(true)).collect()
    }

    /// Returns the keys of all blocks in the folder with this number.
    pub fn keys_in(&self, number: usize) -> io::Result<Vec<Key>> {
        let Some(entries) = present(fs::read_dir(self.folder(number)))? else { return Ok(Vec::new()) };
        let mut keys = Vec::new();
        for entry in entries {
            if let Some(key) = entry?.file_name().to_str().and_then(Key::from_name) {
                keys.push(key);
            }
        }
        Ok(keys)
    }

    /// Removes the folder with this number if it is empty.
    pub fn prune(&self, number: usize) {
        // This fails for a folder with files.
        let _ = fs::remove_dir(self.folder(number));
    }

    /// Removes all folders that are empty.
    pub fn prune_all(&self) {
        for number in 0..FOLDERS {
            for folder in self.folder(number).ancestors().take(2) {
                let _ = fs::remove_dir(folder);
            }
        }
    }
}

/// Whether the disk cannot read a file. Other errors, such as too many open files, say nothing about the file.
pub fn is_unreadable(error: &io::Error) -> bool {
    let codes = [Errno::IO, Errno::UCLEAN, Errno::BADMSG];
    codes.iter().any(|code| error.raw_os_error() == Some(code.raw_os_error()))
}

/// Whether the process lacks memory or file descriptors, which says nothing about a file.
pub fn is_shortage(error: &io::Error) -> bool {
    let codes = [Errno::MFILE, Errno::NFILE, Errno::NOMEM];
    codes.iter().any(|code| error.raw_os_error() == Some(code.raw_os_error()))
}

pub fn present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Runs `work` for all items on a few short-lived threads. Parallel removals are faster, because they can
/// share a commit of the file system's journal. A thread pool would be slower on a busy machine.
pub fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> io::Result<R> + Sync) -> io::Result<Vec<R>> {
    let share = items.len().div_ceil(PARALLEL_WORK).max(1);
    if items.len() <= share {
        return items.iter().map(work).collect();
    }
    let work = &work;
    std::thread::scope(|scope| {
        let threads: Vec<_> = items
            .chunks(share)
            .map(|chunk| scope.spawn(move || chunk.iter().map(work).collect::<io::Result<Vec<R>>>()))
            .collect();
        let mut results = Vec::with_capacity(items.len());
        for thread in threads {
            let chunk = thread.join().map_err(|_| io::Error::other("a file thread panicked"))?;
            results.extend(chunk?);
        }
        Ok(results)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_deletes_only_the_unfinished_files_of_the_store() {
        let folder = tempfile::tempdir().unwrap();
        let incoming = folder.path().join(INCOMING);
        fs::create_dir_all(incoming.join("scans")).unwrap();
        for name in ["7", "letter.pdf"] {
            fs::write(incoming.join(name), "data").unwrap();
        }
        prepare_folder(folder.path()).unwrap();
        assert_eq!(["7", "letter.pdf", "scans"].map(|name| incoming.join(name).exists()), [false, true, true]);
    }
}
