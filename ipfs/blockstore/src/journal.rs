//! Makes small blocks durable without a sync for each of their files.
//!
//! Small blocks are first appended to a journal, which needs a single sync for many blocks. Their files are then written
//! without a sync. A checkpoint syncs the whole file system and deletes the journal. After a crash, the blocks of the
//! remaining journals are written again. If the disk is full, these journals are kept until there is space. A journal is a
//! CAR file.
//!
//! If a checkpoint fails, its journals stay on disk until the next start. The caller must then sync all further blocks
//! itself, so that no more journals accumulate.
//!
//! All functions do blocking I/O and must run on blocking threads.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use ipfs_unixfs::car::{CarReader, writer};
use parking_lot::{Mutex, RwLock};
use pinfold_base::files::sync_folder;

use super::key::Key;

/// Size of the journal at which a checkpoint is due.
const MAX_BYTES: u64 = 128 * 1024 * 1024;
const BUFFER_BYTES: usize = 1024 * 1024;
/// Extension of the journals that a failed checkpoint has left.
const UNSYNCED: &str = "unsynced";

#[derive(Debug)]
pub struct Journal {
    folder: PathBuf,
    /// The open folder. A sync through this handle reports all write errors since the folder was opened.
    opened: File,
    /// Held for reading while blocks are added and their files are written. A checkpoint takes the write lock to make sure
    /// that all blocks in the journal have files.
    storing: RwLock<()>,
    state: Mutex<State>,
    /// Journals that still existed when this process started. If the previous process crashed, they may contain blocks
    /// that have no files yet.
    last_run: Mutex<Vec<PathBuf>>,
    /// Name of the next journal.
    next: AtomicU64,
    /// The error of the first checkpoint that failed.
    failure: OnceLock<String>,
}

#[derive(Debug, Default)]
struct State {
    /// The journal to which blocks are appended.
    open: Option<File>,
    bytes: u64,
    /// The journals since the last checkpoint. There is usually one. After each error, a new journal is begun.
    paths: Vec<PathBuf>,
}

impl Journal {
    /// Opens the folder of the journals. Call [`replay`](Journal::replay) before anything else.
    pub fn open(folder: PathBuf) -> io::Result<Journal> {
        fs::create_dir_all(&folder)?;
        let opened = File::open(&folder)?;
        let last_run = fs::read_dir(&folder)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        let numbers = last_run.iter().filter_map(|path| path.file_stem()?.to_str()?.parse::<u64>().ok());
        let next = AtomicU64::new(numbers.max().map_or(0, |last| last + 1));
        let (storing, state) = (RwLock::default(), Mutex::default());
        Ok(Journal { folder, opened, storing, state, last_run: Mutex::new(last_run), next, failure: OnceLock::new() })
    }

    /// Calls `write` for each block in the journals of the previous process. `write` need not sync the file. When all
    /// blocks have files, call [`forget_last_run`](Journal::forget_last_run).
    pub fn replay(&self, write: impl Fn(&Key, &Bytes) -> io::Result<()>) -> io::Result<()> {
        self.last_run.lock().iter().try_for_each(|path| read_blocks(path, &write))
    }

    /// Whether the previous process failed to sync the files of a journal. Such files may look intact, although their
    /// data is only in the page cache.
    pub fn has_unsynced(&self) -> bool {
        self.last_run.lock().iter().any(|path| path.extension().is_some_and(|extension| extension == UNSYNCED))
    }

    /// Syncs the files of the replayed blocks, and then deletes the journals of the previous process.
    pub fn forget_last_run(&self) -> io::Result<()> {
        let finished = std::mem::take(&mut *self.last_run.lock());
        if finished.is_empty() {
            return Ok(());
        }
        self.sync_and_delete(&self.opened, &finished)
    }

    /// The error of the first checkpoint that failed. After such an error, add no further blocks to the journal.
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    /// Adds blocks to the journal, and calls `write` for each of them. `write` need not sync the file.
    pub fn store(&self, blocks: &[&(Key, Bytes)], write: impl Fn(&Key, &Bytes) -> io::Result<()>) -> io::Result<()> {
        let _storing = self.storing.read();
        self.append(blocks)?;
        blocks.iter().try_for_each(|(key, data)| write(key, data))
    }

    fn append(&self, blocks: &[&(Key, Bytes)]) -> io::Result<()> {
        let mut state = self.state.lock();
        // After an error, the journal may end with an incomplete block. `open` then stays empty, so that the next call
        // creates a new journal.
        let mut output = match state.open.take() {
            Some(file) => BufWriter::with_capacity(BUFFER_BYTES, file),
            None => BufWriter::with_capacity(BUFFER_BYTES, self.create(&mut state)?),
        };
        let mut head = Vec::new();
        for (key, data) in blocks {
            let cid = key.to_cid().ok_or_else(|| io::Error::other("a key is not a multihash"))?;
            head.clear();
            if state.bytes == 0 {
                // The header of a CAR file must name a root, although nothing reads it here.
                head = writer::header(&cid);
            }
            writer::begin_section(&cid, data.len(), &mut head);
            output.write_all(&head)?;
            output.write_all(data)?;
            state.bytes += (head.len() + data.len()) as u64;
        }
        let file = output.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.sync_data()?;
        state.open = Some(file);
        Ok(())
    }

    fn create(&self, state: &mut State) -> io::Result<File> {
        let path = self.folder.join(self.next.fetch_add(1, Ordering::Relaxed).to_string());
        let file = File::create_new(&path)?;
        state.paths.push(path);
        state.bytes = 0;
        sync_folder(&self.folder)?;
        Ok(file)
    }

    /// Runs a checkpoint if the journal is large, or if an error has left more than one journal.
    pub fn checkpoint_if_due(&self) -> io::Result<()> {
        let is_due = {
            let state = self.state.lock();
            state.bytes >= MAX_BYTES || state.paths.len() > 1
        };
        if is_due { self.checkpoint() } else { Ok(()) }
    }

    /// Syncs the files of all blocks in the journal, and then deletes the journal. Meanwhile, other blocks can be
    /// stored.
    pub fn checkpoint(&self) -> io::Result<()> {
        let finished = {
            let _all_files_are_written = self.storing.write();
            std::mem::take(&mut *self.state.lock())
        };
        if finished.paths.is_empty() {
            return Ok(());
        }
        self.sync_and_delete(finished.open.as_ref().unwrap_or(&self.opened), &finished.paths)
    }

    /// Syncs the file system that contains `file`, and then deletes these journals. `file` must have been opened before
    /// the files of the blocks were written, because a sync reports only errors that occurred after `file` was opened.
    fn sync_and_delete(&self, file: &File, journals: &[PathBuf]) -> io::Result<()> {
        let synced = rustix::fs::syncfs(file).map_err(io::Error::from);
        synced.and_then(|()| journals.iter().try_for_each(fs::remove_file)).inspect_err(|error| {
            // Keep the first reason.
            let _ = self.failure.set(error.to_string());
            for journal in journals {
                // Rename the journal, so that the next start replaces even files that look intact.
                let _ = fs::rename(journal, journal.with_extension(UNSYNCED));
            }
        })
    }
}

fn read_blocks(path: &Path, write: impl Fn(&Key, &Bytes) -> io::Result<()>) -> io::Result<()> {
    let mut file = File::open(path)?;
    let (mut reader, mut buffer) = (CarReader::default(), vec![0; BUFFER_BYTES]);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(()),
            read => reader.feed(&buffer[..read]),
        }
        loop {
            match reader.next_block() {
                Ok(Some(block)) => write(&Key::of(&block.cid), &block.data)?,
                Ok(None) => break,
                // A crash may have interrupted the last write, whose blocks were never reported as stored.
                Err(error) => {
                    tracing::info!(journal = %path.display(), %error, "the last blocks in the journal are incomplete");
                    return Ok(());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use multihash_codetable::{Code, MultihashDigest as _};
    use pinfold_base::Cid;

    use super::*;

    fn block(number: u32) -> (Key, Bytes) {
        let data = Bytes::from(vec![number as u8; 1000 + number as usize]);
        (Key::of(&Cid::new_v1(0x55, Code::Sha2_256.digest(&data))), data)
    }

    fn replayed(folder: &Path) -> Vec<(Key, Bytes)> {
        let found = Mutex::new(Vec::new());
        let journal = Journal::open(folder.to_owned()).unwrap();
        journal
            .replay(|key, data| {
                found.lock().push((key.clone(), data.clone()));
                Ok(())
            })
            .unwrap();
        journal.forget_last_run().unwrap();
        found.into_inner()
    }

    #[test]
    fn a_crash_loses_no_block_whose_journal_was_synced() {
        let folder = tempfile::tempdir().unwrap();
        let blocks: Vec<_> = (0..20).map(block).collect();
        let journal = Journal::open(folder.path().to_owned()).unwrap();
        for pair in blocks.chunks(2) {
            journal.store(&pair.iter().collect::<Vec<_>>(), |_, _| Ok(())).unwrap();
        }
        drop(journal);
        // Simulate a crash in the middle of the last write.
        let path = folder.path().join("0");
        let mut cut = fs::read(&path).unwrap();
        cut.truncate(cut.len() - 7);
        fs::write(&path, cut).unwrap();
        assert_eq!(replayed(folder.path()), blocks[..19]);
        assert_eq!(replayed(folder.path()), []);
    }

    #[test]
    fn after_an_error_blocks_go_to_a_new_journal() {
        let folder = tempfile::tempdir().unwrap();
        let journal = Journal::open(folder.path().to_owned()).unwrap();
        let (first, second) = (block(1), block(2));
        journal.store(&[&first], |_, _| Ok(())).unwrap();
        assert!(journal.store(&[&(Key::from_bytes(vec![1]), Bytes::new())], |_, _| Ok(())).is_err());
        journal.store(&[&second], |_, _| Ok(())).unwrap();
        let found = Mutex::new(Vec::new());
        for name in ["0", "1"] {
            let keep = |key: &Key, data: &Bytes| {
                found.lock().push((key.clone(), data.clone()));
                Ok(())
            };
            read_blocks(&folder.path().join(name), keep).unwrap();
        }
        assert_eq!(found.into_inner(), [first, second]);
        journal.checkpoint_if_due().unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
