//! Stores each block in its own file. The files are spread over 32 × 32 folders, so that a million blocks make only
//! about a thousand files per folder.
//!
//! A block's file is either complete or does not exist, because each file is written under a temporary name and then
//! renamed. Blocks are durable: large ones because their files and folders are synced, and small ones because they are in
//! the journal until a checkpoint.
//!
//! A full disk does not prevent a start, even if a crash has left blocks in the journal that have no files. These blocks
//! wait in memory, where they can be read, until there is space for their files.
//!
//! All functions do blocking I/O and must run on blocking threads.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use ipfs_unixfs::Verified;
use parking_lot::Mutex;
use pinfold_base::Cid;
use pinfold_base::files::sync_folder;
use rustix::io::Errno;

use super::index::now;
use super::journal::Journal;
use super::key::Key;
use super::recent::{FileVersion, VerifiedFiles};
use crate::error::is_full;

const BLOCKS: &str = "blocks";
const INCOMING: &str = "incoming";
const DAMAGED: &str = "damaged";
const JOURNAL: &str = "journal";
/// Name of the file that exists only after a proper shutdown. Without it, the index may not match the files.
const CLOSED: &str = "closed";
/// Maximum size of a block that goes to the journal. For a larger block, syncing its file costs less than writing its
/// data twice.
const MAX_JOURNALED_BYTES: usize = 64 * 1024;
/// Maximum total size of the blocks that wait in memory for disk space. This is enough for a whole journal, which is
/// only a little larger than 128 MiB.
const MAX_WAITING_BYTES: usize = 256 * 1024 * 1024;
/// Maximum number of damaged files on a working disk. If there are more, the whole disk may be failing.
const MAX_DAMAGED: usize = 100;
/// Number of files or folders that are flushed or removed in parallel.
const PARALLEL_WORK: usize = 8;
/// The letters of base32, which are the folder names on both levels.
const LETTERS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

#[derive(Debug)]
pub struct BlockFiles {
    blocks: PathBuf,
    incoming: PathBuf,
    damaged: PathBuf,
    /// Name of the next file in `incoming`.
    next: AtomicU64,
    journal: Journal,
    /// Blocks from the journal whose files do not fit on the disk.
    waiting: Mutex<BTreeMap<Key, Bytes>>,
    /// Path of the file that exists only after a proper shutdown.
    closed: PathBuf,
    was_closed: bool,
    /// Whether the index may lack rows for some files. If so, the next start compares the index with the files.
    may_lack_rows: AtomicBool,
    /// Whether there are more than `MAX_DAMAGED` damaged files. Updated whenever damaged files are added or listed.
    has_much_damage: AtomicBool,
    verified: VerifiedFiles,
}

/// Why a file does not contain its block: the data is wrong, or the disk cannot read it.
#[derive(Debug)]
pub struct Damage {
    /// The file that was read. `None` if it could not be opened.
    file: Option<FileVersion>,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Absent,
    Intact,
    Damaged,
}

/// A file that is being stored. It is deleted on drop, unless [`keep`](StagedFile::keep) was called.
#[derive(Debug)]
pub struct StagedFile {
    /// The current path: first a temporary one, and then `to`.
    path: PathBuf,
    to: PathBuf,
    is_kept: bool,
}

impl StagedFile {
    /// Keeps the file. Call this once the block is durable.
    fn keep(mut self) {
        self.is_kept = true;
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        if !self.is_kept {
            // If deleting the file fails, the next start deletes it, provided that it still has its temporary path.
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl BlockFiles {
    /// Creates the folders, deletes unfinished files, and restores blocks after a crash.
    pub fn open(folder: &Path) -> io::Result<BlockFiles> {
        let (blocks, closed) = (folder.join(BLOCKS), folder.join(CLOSED));
        let is_new = !blocks.exists();
        // Delete the file to record that the node is running. Deleting a file works even on a full disk.
        let was_closed = present(fs::remove_file(&closed))?.is_some() || is_new;
        let files = BlockFiles {
            blocks,
            incoming: folder.join(INCOMING),
            damaged: folder.join(DAMAGED),
            next: AtomicU64::new(0),
            journal: Journal::open(folder.join(JOURNAL))?,
            waiting: Mutex::default(),
            closed,
            was_closed,
            may_lack_rows: AtomicBool::new(false),
            has_much_damage: AtomicBool::new(false),
            verified: VerifiedFiles::default(),
        };
        for path in [&files.blocks, &files.incoming, &files.damaged] {
            fs::create_dir_all(path)?;
        }
        for entry in fs::read_dir(&files.incoming)? {
            fs::remove_file(entry?.path())?;
        }
        sync_folder(folder)?;
        files.restore()?;
        if !files.waiting.lock().is_empty() {
            files.expect_missing_rows();
            tracing::error!(
                "{}: the disk is full. All blocks can be read, but some could not be written again after a crash, and no \
                 new ones can be stored. Free some space on this disk, or enlarge it",
                folder.display()
            );
        }
        Ok(files)
    }

    /// Restores blocks whose files were lost or damaged by a crash. Blocks that do not fit on the disk wait for space.
    fn restore(&self) -> io::Result<()> {
        let waiting_bytes = Cell::new(0);
        let is_synced = !self.journal.has_unsynced();
        self.journal.replay(|key, data| {
            if is_synced && matches!(self.read(key), Ok(Some(found)) if found == *data) {
                return Ok(());
            }
            present(fs::remove_file(self.path(key)))?;
            match self.write_unsynced(key, data) {
                Err(error) if is_full(&error) && waiting_bytes.get() + data.len() <= MAX_WAITING_BYTES => {
                    waiting_bytes.set(waiting_bytes.get() + data.len());
                    // Copy `data`, because it can be a small part of a larger buffer, which would stay in memory.
                    self.waiting.lock().insert(key.clone(), Bytes::copy_from_slice(data));
                    Ok(())
                }
                written => written,
            }
        })?;
        match self.store_waiting() {
            // Start despite this error, because all blocks can be read, and the journals remain. `warning` describes
            // the problem.
            Err(_) if self.journal.failure().is_some() => Ok(()),
            stored => stored,
        }
    }

    /// Writes the files of the blocks that wait for space. If the disk is still full, the other blocks continue to
    /// wait.
    fn store_waiting(&self) -> io::Result<()> {
        loop {
            // Hold the lock while the file is written, so that no other thread writes or removes the same block.
            let mut waiting = self.waiting.lock();
            let Some(next) = waiting.first_entry() else { break };
            match self.write_unsynced(next.key(), next.get()) {
                Err(error) if is_full(&error) => return Ok(()),
                written => written?,
            }
            next.remove();
        }
        self.journal.forget_last_run()
    }

    /// Whether the folder is new or was closed properly. Otherwise, the index may not match the files.
    pub fn was_closed(&self) -> bool {
        self.was_closed
    }

    /// The folders are named after the third-last and second-last letters of the key, because these letters are evenly
    /// distributed. The last letter has fewer possible values, and the first letters depend only on the hash function.
    fn path(&self, key: &Key) -> PathBuf {
        let name = key.name();
        let letters = name.as_bytes();
        let letter = |from_end: usize| {
            let at = letters.len().checked_sub(from_end);
            char::from(at.and_then(|at| letters.get(at)).copied().unwrap_or(b'a')).to_string()
        };
        self.blocks.join(letter(3)).join(letter(2)).join(name)
    }

    /// A folder for temporary files, which is emptied at each start.
    pub fn scratch(&self) -> &Path {
        &self.incoming
    }

    pub fn read(&self, key: &Key) -> io::Result<Option<Vec<u8>>> {
        match self.waiting(key) {
            Some(data) => Ok(Some(data.to_vec())),
            None => present(fs::read(self.path(key))),
        }
    }

    /// The data of a block that waits for space. It stays in memory until the block has a file, so look here first.
    fn waiting(&self, key: &Key) -> Option<Bytes> {
        self.waiting.lock().get(key).cloned()
    }

    /// Reads and verifies a block. Returns `None` if it does not exist.
    pub fn read_verified(&self, cid: &Cid) -> io::Result<Option<Result<Verified, Damage>>> {
        let key = Key::of(cid);
        let check =
            |file, data| Verified::check(*cid, data).map_err(|error| Damage { file, reason: error.to_string() });
        if let Some(data) = self.waiting(&key) {
            return Ok(Some(check(None, data)));
        }
        let opened = File::open(self.path(&key)).and_then(|file| Ok((FileVersion::of(&file.metadata()?), file)));
        let (version, mut file) = match opened {
            Ok(opened) => opened,
            Err(error) if is_unreadable(&error) => {
                return Ok(Some(Err(Damage { file: None, reason: error.to_string() })));
            }
            Err(error) => return present(Err(error)),
        };
        let mut data = Vec::new();
        match file.read_to_end(&mut data) {
            Ok(_) => {}
            Err(error) if is_unreadable(&error) => {
                return Ok(Some(Err(Damage { file: Some(version), reason: error.to_string() })));
            }
            Err(error) => return Err(error),
        }
        if self.verified.contains(&key, version) {
            return Ok(Some(Ok(Verified::unchanged(*cid, data.into()))));
        }
        let block = check(Some(version), data.into());
        if block.is_ok() {
            self.verified.add(key, version, now());
        }
        Ok(Some(block))
    }

    /// The size of a block, if it exists.
    pub fn size(&self, key: &Key) -> io::Result<Option<u64>> {
        match self.waiting(key) {
            Some(data) => Ok(Some(data.len() as u64)),
            None => present(fs::metadata(self.path(key)).map(|metadata| metadata.len())),
        }
    }

    /// Compares the file of a block with the data that it should contain.
    pub fn compare(&self, key: &Key, data: &[u8]) -> io::Result<Comparison> {
        let is_equal = match self.size(key) {
            Ok(None) => return Ok(Comparison::Absent),
            Ok(Some(size)) if size != data.len() as u64 => Ok(false),
            Ok(Some(_)) => self.read(key).map(|found| found.as_deref() == Some(data)),
            Err(error) => Err(error),
        };
        match is_equal {
            Ok(true) => Ok(Comparison::Intact),
            Err(error) if !is_unreadable(&error) => Err(error),
            Ok(false) | Err(_) => Ok(Comparison::Damaged),
        }
    }

    /// Writes a file under a temporary name.
    fn write(&self, key: &Key, data: &[u8]) -> io::Result<(File, StagedFile)> {
        let path = self.incoming.join(self.next.fetch_add(1, Ordering::Relaxed).to_string());
        let mut file = File::create_new(&path)?;
        let staged = StagedFile { path, to: self.path(key), is_kept: false };
        file.write_all(data)?;
        Ok((file, staged))
    }

    /// Stores new blocks, or replaces damaged ones. Two calls must not store the same block at the same time. After an error, some of the blocks
    /// may be on disk.
    pub fn store(&self, blocks: &[(Key, Bytes)]) -> io::Result<()> {
        let has_journal = self.journal.failure().is_none();
        let is_journaled = |(_, data): &&(Key, Bytes)| has_journal && data.len() <= MAX_JOURNALED_BYTES;
        let (small, large): (Vec<_>, Vec<_>) = blocks.iter().partition(is_journaled);
        if !small.is_empty() {
            match self.journal.store(&small, |key, data| self.write_unsynced(key, data)) {
                // The blocks may fit on the disk if they are not also written to the journal.
                Err(error) if is_full(&error) => {
                    self.journal.checkpoint()?;
                    self.write_synced(&small)?;
                }
                stored => stored?,
            }
        }
        self.write_synced(&large)
    }

    /// Describes a problem that operators should solve, although blocks can still be stored.
    pub fn warning(&self) -> Option<String> {
        if self.has_much_damage() {
            return Some(format!(
                "more than {MAX_DAMAGED} blocks are damaged or cannot be read; check the disk; these blocks are read from \
                 other peers, and replaced slowly"
            ));
        }
        let failure = self.journal.failure()?;
        Some(format!(
            "syncing small blocks to the disk failed: {failure}; check the disk, then restart the peer, which writes them \
             again; until then, adding small files is slow"
        ))
    }

    /// Runs a checkpoint of the journal if it is due, and stores blocks that wait for space. This can take seconds, so
    /// first tell the callers of [`store`](BlockFiles::store) that their blocks are on disk.
    pub fn tidy_journal(&self) -> io::Result<()> {
        let stored = self.store_waiting();
        // Run the checkpoint even after an error, because the journal would grow without checkpoints.
        self.journal.checkpoint_if_due()?;
        stored
    }

    /// Empties the journal, so that the next start is faster. Fails if the next start has to restore blocks.
    pub fn close(&self) -> io::Result<()> {
        self.journal.checkpoint()?;
        self.journal.failure().map_or(Ok(()), |failure| Err(io::Error::other(failure)))
    }

    /// Makes the next start look for files without a row in the index.
    pub fn expect_missing_rows(&self) {
        self.may_lack_rows.store(true, Ordering::Relaxed);
    }

    /// Marks the folder as properly closed. Call this when the index is closed.
    pub fn mark_closed(&self) -> io::Result<()> {
        if self.may_lack_rows.load(Ordering::Relaxed) {
            return Ok(());
        }
        match File::create(&self.closed) {
            // A full disk does no harm here: without this file, the next start compares the index with the block files.
            Err(error) if is_full(&error) => Ok(()),
            created => created?.sync_all(),
        }
    }

    /// Writes the file of a block without a sync, because the block is in the journal.
    fn write_unsynced(&self, key: &Key, data: &[u8]) -> io::Result<()> {
        let (_, mut staged) = self.write(key, data)?;
        self.publish(&mut staged)?;
        staged.keep();
        Ok(())
    }

    /// Writes all files before the first one is synced, so that the file system can sync most of them at once. After an
    /// error, no file remains, because it would look like a durable block.
    fn write_synced(&self, blocks: &[&(Key, Bytes)]) -> io::Result<()> {
        let (files, mut staged): (Vec<File>, Vec<StagedFile>) =
            in_parallel(blocks, |(key, data)| self.write(key, data))?.into_iter().unzip();
        in_parallel(&files, File::sync_data)?;
        staged.iter_mut().try_for_each(|file| self.publish(file))?;
        let folders: BTreeSet<&Path> = staged.iter().filter_map(|file| file.path.parent()).collect();
        in_parallel(&folders.into_iter().collect::<Vec<_>>(), |folder| sync_folder(folder))?;
        staged.into_iter().for_each(StagedFile::keep);
        Ok(())
    }

    /// Renames a file to its final name.
    fn publish(&self, file: &mut StagedFile) -> io::Result<()> {
        match fs::rename(&file.path, &file.to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.create_folders(&file.to)?;
                fs::rename(&file.path, &file.to)?;
            }
            renamed => renamed?,
        }
        file.path.clone_from(&file.to);
        Ok(())
    }

    /// Creates the folder of this file and syncs the new entry to disk. Also creates the folders next to it, because one
    /// sync is enough for all of them.
    fn create_folders(&self, file: &Path) -> io::Result<()> {
        let Some(parent) = file.parent().and_then(Path::parent) else { return Ok(()) };
        for letter in LETTERS {
            fs::create_dir_all(parent.join(char::from(*letter).to_string()))?;
        }
        sync_folder(parent)?;
        sync_folder(&self.blocks)
    }

    /// Deletes the files of blocks, and returns an error message for each failure. Missing files are ignored.
    pub fn remove(&self, keys: &[Key]) -> io::Result<Vec<String>> {
        for key in keys {
            self.waiting.lock().remove(key);
        }
        let outcomes = in_parallel(keys, |key| {
            let failure = present(fs::remove_file(self.path(key))).err();
            Ok(failure.map(|error| format!("remove block {}: {error}", key.name())))
        })?;
        let failures: Vec<String> = outcomes.into_iter().flatten().collect();
        if !failures.is_empty() {
            self.expect_missing_rows();
        }
        Ok(failures)
    }

    /// Moves the file of a damaged block to a separate folder, where it stays until the block is replaced. Returns `false`
    /// if the file has been moved or replaced since the damage was found.
    pub fn quarantine(&self, key: &Key, damage: &Damage) -> io::Result<bool> {
        let Some(damaged) = damage.file else { return Err(io::Error::other("its file cannot be opened")) };
        let path = self.path(key);
        let current = present(fs::metadata(&path))?.map(|file| FileVersion::of(&file));
        if current != Some(damaged) {
            return Ok(false);
        }
        fs::rename(&path, self.damaged.join(key.name()))?;
        self.count_damaged();
        Ok(true)
    }

    /// Updates `has_much_damage`.
    fn count_damaged(&self) {
        let count = fs::read_dir(&self.damaged).map_or(0, |files| files.take(MAX_DAMAGED + 1).count());
        self.has_much_damage.store(count > MAX_DAMAGED, Ordering::Relaxed);
    }

    /// Whether so many blocks are damaged that the whole disk may be failing.
    pub fn has_much_damage(&self) -> bool {
        self.has_much_damage.load(Ordering::Relaxed)
    }

    /// Reads a damaged file again. Its block is intact if the disk had only a temporary problem.
    pub fn read_damaged(&self, cid: &Cid) -> Option<Verified> {
        let data = fs::read(self.damaged.join(Key::of(cid).name())).ok()?;
        Verified::check(*cid, data.into()).ok()
    }

    /// Records that the files of these blocks are missing, by adding empty files to the damaged ones.
    pub fn record_missing(&self, keys: &[Key]) -> io::Result<()> {
        // The files may return, for example if their disk was not mounted.
        self.expect_missing_rows();
        for key in keys {
            File::options().create(true).append(true).open(self.damaged.join(key.name()))?;
        }
        self.count_damaged();
        Ok(())
    }

    /// Returns at most `limit` blocks that must be replaced, because their files were damaged or missing. They follow the
    /// key `after`, and are ordered by key.
    pub fn damaged_after(&self, after: Option<&Key>, limit: usize) -> io::Result<Vec<Key>> {
        self.count_damaged();
        // Keep only `limit` keys in memory, because a failing disk may have millions of damaged blocks.
        let mut next = BTreeSet::new();
        for entry in fs::read_dir(&self.damaged)? {
            let found = entry?.file_name().to_str().and_then(Key::from_name);
            next.extend(found.filter(|key| after.is_none_or(|last| key > last)));
            if next.len() > limit {
                next.pop_last();
            }
        }
        Ok(next.into_iter().collect())
    }

    /// Deletes a damaged file.
    pub fn forget_damaged(&self, key: &Key) -> io::Result<()> {
        present(fs::remove_file(self.damaged.join(key.name())))?;
        Ok(())
    }

    /// All folders that can contain blocks.
    pub fn folders(&self) -> impl Iterator<Item = PathBuf> + '_ {
        LETTERS.iter().flat_map(move |first| {
            LETTERS.iter().map(move |second| {
                self.blocks.join(char::from(*first).to_string()).join(char::from(*second).to_string())
            })
        })
    }

    /// Returns the keys of all blocks in a folder.
    pub fn keys_in(&self, folder: &Path) -> io::Result<Vec<Key>> {
        let Some(entries) = present(fs::read_dir(folder))? else { return Ok(Vec::new()) };
        let mut keys = Vec::new();
        for entry in entries {
            keys.extend(entry?.file_name().to_str().and_then(Key::from_name));
        }
        Ok(keys)
    }
}

/// Whether the disk cannot read a file. Other errors, such as too many open files, say nothing about the file.
fn is_unreadable(error: &io::Error) -> bool {
    let codes = [Errno::IO, Errno::UCLEAN, Errno::BADMSG];
    codes.iter().any(|code| error.raw_os_error() == Some(code.raw_os_error()))
}

fn present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Runs `work` for all items on a few short-lived threads. Parallel flushes and removals are faster, because they can
/// share a commit of the file system's journal. A thread pool would be slower on a busy machine.
fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> io::Result<R> + Sync) -> io::Result<Vec<R>> {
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
    use std::os::unix::fs::PermissionsExt as _;

    use multihash_codetable::{Code, MultihashDigest as _};

    use super::*;

    fn key(data: &[u8]) -> Key {
        Key::of(&Cid::new_v1(0x55, Code::Sha2_256.digest(data)))
    }

    /// The next start removes files that still have their temporary name.
    #[test]
    fn a_file_exists_only_after_it_is_published() {
        let folder = tempfile::tempdir().unwrap();
        let files = BlockFiles::open(folder.path()).unwrap();
        let keys: Vec<Key> = (0..50u8).map(|n| key(&[n])).collect();
        let (file, mut staged) = files.write(&keys[0], b"data").unwrap();
        file.sync_data().unwrap();
        assert_eq!(files.read(&keys[0]).unwrap(), None);
        files.publish(&mut staged).unwrap();
        staged.keep();
        let rest: Vec<_> = keys[1..].iter().map(|key| (key.clone(), Bytes::from_static(b"data"))).collect();
        files.store(&rest).unwrap();
        assert_eq!(files.read(&keys[0]).unwrap().as_deref(), Some(b"data".as_slice()));
        assert_eq!(files.size(&keys[49]).unwrap(), Some(4));
        let mut listed: Vec<Key> = files.folders().flat_map(|folder| files.keys_in(&folder).unwrap()).collect();
        let mut expected = keys.clone();
        listed.sort();
        expected.sort();
        assert_eq!(listed, expected);
        assert_eq!(files.remove(&keys[..1]).unwrap(), Vec::<String>::new());
        assert_eq!(files.remove(&keys[..1]).unwrap(), Vec::<String>::new());
        assert_eq!(files.size(&keys[0]).unwrap(), None);

        drop(files.write(&keys[0], b"abandoned").unwrap());
        assert_eq!(fs::read_dir(folder.path().join(INCOMING)).unwrap().count(), 0);
        std::mem::forget(files.write(&keys[0], b"never published").unwrap());
        let files = BlockFiles::open(folder.path()).unwrap();
        assert_eq!(fs::read_dir(folder.path().join(INCOMING)).unwrap().count(), 0);
        assert_eq!(files.read(&keys[0]).unwrap(), None);
        assert_eq!(files.size(&keys[1]).unwrap(), Some(4));
    }

    /// If syncing the folder fails, the file must not look like a stored block.
    #[test]
    fn a_published_file_that_is_not_durable_does_not_remain() {
        let folder = tempfile::tempdir().unwrap();
        let files = BlockFiles::open(folder.path()).unwrap();
        let block = key(b"data");
        let (_, mut staged) = files.write(&block, b"data").unwrap();
        files.publish(&mut staged).unwrap();
        assert_eq!(files.size(&block).unwrap(), Some(4));
        drop(staged);
        assert_eq!(files.size(&block).unwrap(), None);
    }

    /// Two readers can find the same damage. The second one must keep the file that has replaced the damaged one.
    #[test]
    fn only_damaged_files_are_moved_aside() {
        let folder = tempfile::tempdir().unwrap();
        let files = BlockFiles::open(folder.path()).unwrap();
        let cid = Cid::new_v1(0x55, Code::Sha2_256.digest(b"data"));
        let block = [(Key::of(&cid), Bytes::from_static(b"data"))];
        let key = &block[0].0;
        files.store(&block).unwrap();
        fs::write(files.path(key), b"damage").unwrap();
        let damage = files.read_verified(&cid).unwrap().unwrap().unwrap_err();
        assert!(files.quarantine(key, &damage).unwrap());
        files.store(&block).unwrap();
        assert!(!files.quarantine(key, &damage).unwrap());
        assert_eq!(files.size(key).unwrap(), Some(4));
    }

    /// Damaged files must be moved, because they look like stored blocks.
    // guarantees: K3
    #[test]
    fn all_damaged_files_are_moved_aside_and_many_cause_a_warning() {
        let folder = tempfile::tempdir().unwrap();
        let files = BlockFiles::open(folder.path()).unwrap();
        for number in 0..=MAX_DAMAGED {
            assert_eq!(files.warning(), None);
            let cid = Cid::new_v1(0x55, Code::Sha2_256.digest(&number.to_be_bytes()));
            let key = Key::of(&cid);
            files.store(&[(key.clone(), Bytes::from_static(b"damage"))]).unwrap();
            let damage = files.read_verified(&cid).unwrap().unwrap().unwrap_err();
            assert!(files.quarantine(&key, &damage).unwrap());
            assert_eq!(files.size(&key).unwrap(), None);
        }
        assert!(files.warning().is_some());
        let first = files.damaged_after(None, MAX_DAMAGED).unwrap();
        let rest = files.damaged_after(first.last(), MAX_DAMAGED).unwrap();
        assert_eq!((first.len(), rest.len()), (MAX_DAMAGED, 1));
        files.forget_damaged(&rest[0]).unwrap();
        assert_eq!(files.damaged_after(None, MAX_DAMAGED + 1).unwrap(), first);
        assert_eq!(files.warning(), None);
    }

    #[test]
    fn files_without_rows_are_looked_for_after_the_next_start() {
        let folder = tempfile::tempdir().unwrap();
        let close = |files: &BlockFiles| files.close().and_then(|()| files.mark_closed()).unwrap();
        close(&BlockFiles::open(folder.path()).unwrap());
        let files = BlockFiles::open(folder.path()).unwrap();
        assert!(files.was_closed());
        files.expect_missing_rows();
        close(&files);
        assert!(!BlockFiles::open(folder.path()).unwrap().was_closed());
    }

    #[test]
    fn journals_do_not_accumulate_if_they_cannot_be_emptied() {
        let folder = tempfile::tempdir().unwrap();
        let files = BlockFiles::open(folder.path()).unwrap();
        let store = |data: &'static [u8]| files.store(&[(key(data), Bytes::from_static(data))]).unwrap();
        store(b"first");
        // Replace the journal with a folder, which a checkpoint cannot delete.
        let journal = folder.path().join(JOURNAL).join("0");
        fs::remove_file(&journal).unwrap();
        fs::create_dir(&journal).unwrap();
        assert!(files.warning().is_none() && files.close().is_err() && files.warning().is_some());
        store(b"second");
        assert_eq!(fs::read_dir(folder.path().join(JOURNAL)).unwrap().count(), 1);
        assert_eq!(files.read(&key(b"second")).unwrap().as_deref(), Some(b"second".as_slice()));
        assert!(files.close().is_err(), "the next start must look for blocks without an index entry");
    }

    /// After a failed sync, a file may look intact, although its data is only in the page cache.
    // guarantees: I12
    #[test]
    fn files_that_were_not_synced_are_replaced_by_the_next_start() {
        let folder = tempfile::tempdir().unwrap();
        let files = BlockFiles::open(folder.path()).unwrap();
        files.store(&[(key(b"data"), Bytes::from_static(b"data"))]).unwrap();
        let path = files.path(&key(b"data"));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o400)).unwrap();
        let is_replaced = || {
            assert_eq!(BlockFiles::open(folder.path()).unwrap().read(&key(b"data")).unwrap().unwrap(), b"data");
            fs::metadata(&path).unwrap().permissions().mode() & 0o777 != 0o400
        };
        let journal = folder.path().join(JOURNAL).join("0");
        let copy = fs::read(&journal).unwrap();
        assert!(!is_replaced());
        fs::write(journal.with_extension("unsynced"), copy).unwrap();
        assert!(is_replaced());
    }
}
