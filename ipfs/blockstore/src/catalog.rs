//! Knows which packs exist, and on which disks. Their numbers are unique among all disks of a store.

use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use pinfold_base::files::sync_folder;

use crate::disks::DataDisk;
use crate::files::present;
use crate::key::Key;
use crate::packs::record::header_bytes;
use crate::packs::{OpenPack, PACKS, PAGE_BYTES, Pack, Place, name, path};

/// No I/O happens under its lock.
#[derive(Debug, Default)]
pub struct Packs(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    packs: BTreeMap<u32, Entry>,
    last_id: u32,
}

#[derive(Clone, Debug)]
struct Entry {
    marker: u64,
    /// `None` if its disk has been removed.
    disk: Option<Arc<DataDisk>>,
    /// Whether its file was there when its disk was last listed.
    is_listed: bool,
}

impl Entry {
    fn is_on(&self, disk: &DataDisk) -> bool {
        self.disk.as_ref().is_some_and(|own| own.id == disk.id)
    }
}

impl Known {
    fn next_id(&mut self) -> io::Result<u32> {
        self.last_id = self.last_id.checked_add(1).filter(|id| *id < 1 << 31).ok_or(io::ErrorKind::InvalidData)?;
        Ok(self.last_id)
    }
}

impl Packs {
    /// Adds a pack that the index knows.
    pub fn expect(&self, id: u32, marker: u64, disk: Option<Arc<DataDisk>>) {
        self.0.lock().packs.insert(id, Entry { marker, disk, is_listed: false });
        self.reserve_id(id);
    }

    /// New packs get higher numbers than this one, whose file may have vanished.
    pub fn reserve_id(&self, id: u32) {
        let mut known = self.0.lock();
        known.last_id = known.last_id.max(id);
    }

    pub fn last_id(&self) -> u32 {
        self.0.lock().last_id
    }

    pub fn has_listed(&self) -> bool {
        self.0.lock().packs.values().any(|entry| entry.is_listed)
    }

    pub fn listed_on(&self, disk: &DataDisk) -> Vec<u32> {
        let known = self.0.lock();
        known.packs.iter().filter(|(_, entry)| entry.is_listed && entry.is_on(disk)).map(|(id, _)| *id).collect()
    }

    pub fn is_listed(&self, id: u32) -> bool {
        self.0.lock().packs.get(&id).is_some_and(|entry| entry.is_listed)
    }

    /// `None` if the pack is unknown, or its disk has been removed.
    pub fn disk(&self, id: u32) -> Option<Arc<DataDisk>> {
        self.0.lock().packs.get(&id)?.disk.clone()
    }

    /// The packs whose disks have been removed.
    pub fn detached(&self) -> Vec<u32> {
        self.0.lock().packs.iter().filter(|(_, entry)| entry.disk.is_none()).map(|(id, _)| *id).collect()
    }

    /// The disk that should have one of these files.
    pub fn owner_of(&self, files: &[(u32, u64)]) -> Option<Arc<DataDisk>> {
        let known = self.0.lock();
        files.iter().find_map(|(id, marker)| known.packs.get(id).filter(|entry| entry.marker == *marker)?.disk.clone())
    }

    /// Takes over the files of a disk in `folder`. A file whose number belongs to another pack gets a new one, as when
    /// somebody has copied packs into the folder. Returns the packs whose disks had been removed.
    pub fn attach(&self, disk: &Arc<DataDisk>, folder: &Path, mut files: Vec<(u32, u64)>) -> Vec<u32> {
        self.reserve_id(files.iter().map(|(id, _)| *id).max().unwrap_or(0));
        let before = self.0.lock().packs.clone();
        let is_elsewhere = |entry: &&Entry| entry.disk.is_some() && !entry.is_on(disk);
        let elsewhere: HashSet<u64> = before.values().filter(is_elsewhere).map(|entry| entry.marker).collect();
        files.sort_by_key(|(id, marker)| before.get(id).is_none_or(|entry| entry.marker != *marker));

        let mut seen = HashSet::new();
        let mut listed = HashSet::new();
        let mut returned = Vec::new();
        for (id, marker) in files {
            // The records under a second name of a file would count as spare copies, and be erased.
            let is_link =
                path(folder, id, marker).metadata().is_ok_and(|file| !seen.insert((marker, file.dev(), file.ino())));
            if is_link || elsewhere.contains(&marker) {
                tracing::warn!(
                    file = name(id, marker),
                    "ignoring a link to another pack, or its copy; delete that file"
                );
                continue;
            }
            let entry = Entry { marker, disk: Some(disk.clone()), is_listed: true };
            let mut known = self.0.lock();
            if known.packs.get(&id).is_none_or(|owner| owner.marker == marker) {
                if known.packs.insert(id, entry).is_some_and(|owner| owner.disk.is_none()) {
                    returned.push(id);
                }
                listed.insert(id);
                continue;
            }
            drop(known);
            match self.renumber(folder, id, entry) {
                Ok(id) => listed.extend(id),
                Err(error) => {
                    tracing::warn!(%error, file = name(id, marker), "cannot use a pack that has the number of another one");
                }
            }
        }
        for (id, entry) in self.0.lock().packs.iter_mut().filter(|(_, entry)| entry.is_on(disk)) {
            entry.is_listed = listed.contains(id);
        }
        returned
    }

    fn renumber(&self, folder: &Path, id: u32, entry: Entry) -> io::Result<Option<u32>> {
        let old = path(folder, id, entry.marker);
        // A power cut can bring back an empty file that was removed before its number was used again.
        if old.metadata()?.len() == 0 {
            return fs::remove_file(old).map(|()| None);
        }
        let id = self.0.lock().next_id()?;
        fs::rename(old, path(folder, id, entry.marker))?;
        sync_folder(&folder.join(PACKS))?;
        self.0.lock().packs.insert(id, entry);
        Ok(Some(id))
    }

    /// The numbers of its packs stay taken, because blocks may still name them.
    pub fn detach(&self, disk: &DataDisk) {
        for entry in self.0.lock().packs.values_mut().filter(|entry| entry.is_on(disk)) {
            entry.disk = None;
            entry.is_listed = false;
        }
    }

    pub fn marker(&self, id: u32) -> Option<u64> {
        self.0.lock().packs.get(&id).map(|entry| entry.marker)
    }

    pub fn path(&self, id: u32) -> Option<PathBuf> {
        Some(path(&self.disk(id)?.folder(), id, self.marker(id)?))
    }

    /// `None` if the pack does not exist.
    pub fn for_reading(&self, id: u32) -> io::Result<Option<Pack>> {
        self.open_file(id, File::options().read(true))
    }

    /// Fails if its disk has vanished, because the pack still has its bytes then.
    pub fn for_erasing(&self, id: u32) -> io::Result<Option<Pack>> {
        let pack = self.open_file(id, File::options().read(true).write(true))?;
        if pack.is_none() {
            self.disk(id).map_or(Ok(()), |disk| disk.check_presence())?;
        }
        Ok(pack)
    }

    /// Finds out with a hole that lies beyond the end of this pack.
    pub fn lacks_holes(&self, disk: &DataDisk, id: u32) -> io::Result<bool> {
        if let Some(pack) = self.for_erasing(id)? {
            // The erasing reports other errors.
            let _ = pack.punch(&(Place::MAX_OFFSET..Place::MAX_OFFSET + PAGE_BYTES), &disk.has_holes);
        }
        Ok(!disk.has_holes.load(Ordering::Relaxed))
    }

    fn open_file(&self, id: u32, options: &fs::OpenOptions) -> io::Result<Option<Pack>> {
        let Some((path, marker)) = self.path(id).zip(self.marker(id)) else { return Ok(None) };
        Ok(present(options.open(path))?.map(|file| Pack { id, marker, file }))
    }

    /// Creates an empty pack, whose name is on disk.
    pub fn create(&self, disk: &Arc<DataDisk>) -> io::Result<OpenPack> {
        disk.check_presence()?;
        let folder = disk.folder();
        if !folder.join(PACKS).exists() {
            fs::create_dir(folder.join(PACKS))?;
        }
        let marker = RandomState::new().hash_one(0);
        let mut known = self.0.lock();
        let id = known.next_id()?;
        known.packs.insert(id, Entry { marker, disk: Some(disk.clone()), is_listed: true });
        drop(known);

        let create = || {
            let file = File::create_new(path(&folder, id, marker))?;
            sync_folder(&folder.join(PACKS))?;
            sync_folder(&folder)?;
            Ok(OpenPack::new(Pack { id, marker, file }))
        };
        create().inspect_err(|_: &io::Error| {
            // An empty file that stays is removed after the next start.
            let _ = self.remove_file(id);
            self.forget(id);
        })
    }

    /// The pack must be empty on the disk, because a power cut may bring it back.
    pub fn remove_file(&self, id: u32) -> io::Result<()> {
        self.path(id).map_or(Ok(()), |path| present(fs::remove_file(path)).map(drop))
    }

    pub fn forget(&self, id: u32) {
        self.0.lock().packs.remove(&id);
    }
}

/// Reads blocks by their places. It keeps the last pack open, because the next block is usually in it.
pub struct PackReader<'a> {
    packs: &'a Packs,
    last: Option<Pack>,
}

impl PackReader<'_> {
    pub fn new(packs: &Packs) -> PackReader<'_> {
        PackReader { packs, last: None }
    }

    /// Returns the data unchecked. `None` if the pack is gone, or ends before.
    pub fn read(&mut self, place: Place, key: &Key, size: u64) -> io::Result<Option<Vec<u8>>> {
        self.pack(place.pack)?.map_or(Ok(None), |pack| pack.read(place.offset, key, size))
    }

    /// See [`Pack::describes`].
    pub fn describes(&mut self, place: Place, key: &Key) -> io::Result<bool> {
        self.pack(place.pack)?.map_or(Ok(false), |pack| pack.describes(place.offset, key))
    }

    /// Whether the pack is long enough for this block.
    pub fn has(&mut self, place: Place, key: &Key, size: u64) -> io::Result<bool> {
        let end = (place.offset + header_bytes(key)).saturating_add(size);
        self.pack(place.pack)?.map_or(Ok(false), |pack| Ok(pack.length()? >= end))
    }

    fn pack(&mut self, id: u32) -> io::Result<Option<&Pack>> {
        if self.last.as_ref().is_none_or(|pack| pack.id != id) {
            self.last = self.packs.for_reading(id)?;
        }
        Ok(self.last.as_ref())
    }
}
