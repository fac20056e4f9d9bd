//! The files of blocks that readers have fetched from outside of the cluster. The index does not know them, so they are
//! never announced, and never count as a copy. They are not synced: a checksum at the end of each file shows a loss.
//!
//! The oldest block goes first, and reading a block does not prolong its life. Nobody can therefore keep content here
//! without providing it elsewhere.
//!
//! All functions but `bytes` and `contains` do blocking I/O.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use hashlink::LinkedHashMap;
use ipfs_unixfs::Verified;
use parking_lot::{Mutex, MutexGuard};
use pinfold_base::Cid;

use crate::files::present;
use crate::key::{Checksum, Key};

const FOLDER: &str = "fetched";
const LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of blocks. Each needs about 130 bytes of memory, and an inode.
const MAX_BLOCKS: usize = 250_000;
/// The unit in which file systems give space to files.
const PAGE_BYTES: u64 = 4096;

pub struct Cache {
    folder: PathBuf,
    /// The oldest comes first.
    entries: Mutex<LinkedHashMap<Key, Entry>>,
    bytes: AtomicU64,
    /// Whether `entries` has the files of the previous process.
    is_loaded: AtomicBool,
    /// Held while files are written or deleted.
    changing: Mutex<()>,
}

#[derive(Clone, Copy)]
struct Entry {
    disk_bytes: u64,
    written_at: SystemTime,
}

impl Entry {
    fn new(file_bytes: u64, written_at: SystemTime) -> Entry {
        Entry { disk_bytes: file_bytes.next_multiple_of(PAGE_BYTES), written_at }
    }

    /// A clock that was set back must not keep the block.
    fn has_expired(&self) -> bool {
        self.written_at.elapsed().unwrap_or_else(|ahead| ahead.duration()) >= LIFETIME
    }
}

impl Cache {
    pub fn new(store_folder: &Path) -> Cache {
        let folder = store_folder.join(FOLDER);
        Cache {
            is_loaded: AtomicBool::new(!folder.exists()),
            folder,
            entries: Mutex::default(),
            bytes: AtomicU64::new(0),
            changing: Mutex::default(),
        }
    }

    /// The space that the files take on the disk.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn is_loaded(&self) -> bool {
        self.is_loaded.load(Ordering::Acquire)
    }

    pub fn contains(&self, cid: &Cid) -> bool {
        self.entries.lock().contains_key(&Key::of(cid))
    }

    /// A damaged or unreadable block is deleted.
    pub fn read(&self, cid: &Cid) -> Option<Verified> {
        if self.is_loaded() && !self.contains(cid) {
            return None;
        }
        let key = Key::of(cid);
        let mut data = fs::read(self.folder.join(key.name())).unwrap_or_default();
        let checksum = data.split_off(data.len().saturating_sub(size_of::<Checksum>()));
        if checksum == key.checksum(&data) {
            return Some(Verified::unchanged(*cid, data.into()));
        }
        if self.contains(cid) {
            // After a failure, the next read tries again.
            let _ = self.begin_change().and_then(|_changing| self.delete(&key));
        }
        None
    }

    /// Makes room for the blocks within `max_bytes`, and adds them.
    pub fn add(&self, blocks: &[Verified], max_bytes: u64) -> io::Result<()> {
        let _changing = self.begin_change()?;
        fs::create_dir_all(&self.folder)?;
        for block in blocks.iter().filter(|block| !self.contains(block.cid())) {
            let entry = Entry::new((block.data().len() + size_of::<Checksum>()) as u64, SystemTime::now());
            let Some(for_others) = max_bytes.checked_sub(entry.disk_bytes) else { continue };
            self.delete_oldest(for_others)?;

            let key = Key::of(block.cid());
            if let Err(error) = self.write(&key, block.data()) {
                self.delete(&key)?;
                return Err(error);
            }
            self.insert(key, entry);
        }
        Ok(())
    }

    /// Deletes the expired blocks, and the oldest blocks beyond `max_bytes`.
    pub fn shrink(&self, max_bytes: u64) -> io::Result<()> {
        let _changing = self.begin_change()?;
        self.delete_oldest(max_bytes)
    }

    pub fn remove(&self, cid: &Cid) -> io::Result<()> {
        let _changing = self.begin_change()?;
        self.delete(&Key::of(cid))
    }

    fn begin_change(&self) -> io::Result<MutexGuard<'_, ()>> {
        let changing = self.changing.lock();
        if !self.is_loaded() {
            self.load()?;
            self.is_loaded.store(true, Ordering::Release);
        }
        Ok(changing)
    }

    fn load(&self) -> io::Result<()> {
        let mut found = Vec::new();
        for file in present(fs::read_dir(&self.folder))?.into_iter().flatten() {
            let file = file?;
            if let Some(key) = file.file_name().to_str().and_then(Key::from_name) {
                let metadata = file.metadata()?;
                found.push((key, Entry::new(metadata.len().max(1), metadata.modified()?)));
            }
        }
        found.sort_by_key(|(_, entry)| entry.written_at);
        for (key, entry) in found {
            self.insert(key, entry);
        }
        Ok(())
    }

    fn write(&self, key: &Key, data: &[u8]) -> io::Result<()> {
        let mut file = File::create(self.folder.join(key.name()))?;
        file.write_all(data)?;
        file.write_all(&key.checksum(data))
    }

    fn insert(&self, key: Key, entry: Entry) {
        self.entries.lock().insert(key, entry);
        self.bytes.fetch_add(entry.disk_bytes, Ordering::Relaxed);
    }

    fn delete_oldest(&self, max_bytes: u64) -> io::Result<()> {
        while let Some(key) = self.next_to_go(max_bytes) {
            self.delete(&key)?;
        }
        Ok(())
    }

    fn next_to_go(&self, max_bytes: u64) -> Option<Key> {
        let entries = self.entries.lock();
        let (key, oldest) = entries.front()?;
        (self.bytes() > max_bytes || entries.len() >= MAX_BLOCKS || oldest.has_expired()).then(|| key.clone())
    }

    fn delete(&self, key: &Key) -> io::Result<()> {
        present(fs::remove_file(self.folder.join(key.name())))?;
        if let Some(entry) = self.entries.lock().remove(key) {
            self.bytes.fetch_sub(entry.disk_bytes, Ordering::Relaxed);
        }
        Ok(())
    }
}
