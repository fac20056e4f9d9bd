//! The pack files, to which blocks are appended. The README of this crate explains their format.
//!
//! Only whole pages are written or erased, and never one that has a part of a record that must stay. All functions that
//! touch a file do blocking I/O.

mod file;
pub mod record;
pub mod scan;
mod writer;

use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use pinfold_base::files::sync_folder;

pub use self::file::{Pack, PackReader};
pub use self::writer::{CELL_BYTES, NewHold, NewRecord, OpenPack};
use crate::files::present;

pub const PACKS: &str = "packs";
/// The unit in which packs are written and erased.
pub const PAGE_BYTES: u64 = 4096;
/// Number of the bits of a place that are the offset.
const OFFSET_BITS: u32 = 32;

pub fn page_down(offset: u64) -> u64 {
    offset - offset % PAGE_BYTES
}

pub fn page_up(offset: u64) -> u64 {
    offset.next_multiple_of(PAGE_BYTES)
}

/// Where a record begins. The index has it as one number, so that neighbours are neighbours there too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place {
    pub pack: u32,
    pub offset: u64,
}

impl Place {
    /// No record reaches this offset.
    pub const MAX_OFFSET: u64 = (1 << OFFSET_BITS) - PAGE_BYTES;
    pub const WHOLE_PACK: Range<u64> = 0..Place::MAX_OFFSET;

    pub fn of_number(number: i64) -> Place {
        let number = number.cast_unsigned();
        Place { pack: (number >> OFFSET_BITS) as u32, offset: number % (1 << OFFSET_BITS) }
    }

    pub fn number(self) -> i64 {
        ((u64::from(self.pack) << OFFSET_BITS) + self.offset).cast_signed()
    }
}

/// The folder of the packs.
#[derive(Debug)]
pub struct Packs {
    folder: PathBuf,
    known: Mutex<Known>,
    /// False once the file system has refused to punch a hole.
    pub has_holes: AtomicBool,
}

#[derive(Debug, Default)]
struct Known {
    /// The marker of each pack. It is part of the file name, where no bad sector of the pack can cost it.
    markers: BTreeMap<u32, u64>,
    /// Further files with the same numbers, until [`Packs::match_index`] has run.
    namesakes: Vec<(u32, u64)>,
    last_id: u32,
}

impl Known {
    fn next_id(&mut self) -> io::Result<u32> {
        self.last_id = self.last_id.checked_add(1).filter(|id| *id < 1 << 31).ok_or(io::ErrorKind::InvalidData)?;
        Ok(self.last_id)
    }
}

fn name(id: u32, marker: u64) -> String {
    format!("{id:08}-{marker:016x}.pack")
}

fn parse_name(text: &str) -> Option<(u32, u64)> {
    let (id, marker) = text.strip_suffix(".pack")?.split_once('-')?;
    let (id, marker) = (id.parse().ok()?, u64::from_str_radix(marker, 16).ok()?);
    (name(id, marker) == text).then_some((id, marker))
}

impl Packs {
    /// Lists the packs of a store, and changes nothing.
    pub fn open(store: &Path) -> io::Result<Packs> {
        let folder = store.join(PACKS);
        let mut known = Known::default();
        for entry in present(fs::read_dir(&folder))?.into_iter().flatten() {
            let entry = entry?;
            let Some((id, marker)) = entry.file_name().to_str().and_then(parse_name) else { continue };
            if let Some(other) = known.markers.insert(id, marker) {
                known.namesakes.push((id, other));
            }
            known.last_id = known.last_id.max(id);
        }
        Ok(Packs { folder, known: Mutex::new(known), has_holes: AtomicBool::new(true) })
    }

    pub fn ids(&self) -> Vec<u32> {
        self.known.lock().markers.keys().copied().collect()
    }

    /// New packs get higher numbers than this one, whose file may have vanished.
    pub fn reserve_id(&self, id: u32) {
        let mut known = self.known.lock();
        known.last_id = known.last_id.max(id);
    }

    /// Gives a new number to each file whose number belongs to another pack, as when somebody has copied packs into the
    /// folder. `indexed` has the markers that the index knows. A file that cannot be renamed is left out.
    pub fn match_index(&self, indexed: &BTreeMap<u32, u64>) {
        let mut known = self.known.lock();
        let mut files = std::mem::take(&mut known.namesakes);
        files.extend(std::mem::take(&mut known.markers));
        files.sort_by_key(|(id, marker)| indexed.get(id) != Some(marker));
        let mut seen = HashSet::new();
        for (id, marker) in files {
            // The records under a second name of a file would count as spare copies, and be erased.
            let file = self.folder.join(name(id, marker)).metadata();
            if file.is_ok_and(|file| !seen.insert((marker, file.dev(), file.ino()))) {
                tracing::warn!(file = name(id, marker), "ignoring a link to another pack; delete the link");
                continue;
            }
            let owner = indexed.get(&id).or(known.markers.get(&id));
            if owner.is_none_or(|owner| *owner == marker) {
                known.markers.insert(id, marker);
            } else if let Err(error) = self.renumber(&mut known, id, marker) {
                tracing::warn!(%error, file = name(id, marker), "cannot use a pack that has the number of another one");
            }
        }
    }

    fn renumber(&self, known: &mut Known, id: u32, marker: u64) -> io::Result<()> {
        let path = self.folder.join(name(id, marker));
        // A power cut can bring back an empty file that was removed before its number was used again.
        if path.metadata()?.len() == 0 {
            return fs::remove_file(path);
        }
        let id = known.next_id()?;
        fs::rename(path, self.folder.join(name(id, marker)))?;
        sync_folder(&self.folder)?;
        known.markers.insert(id, marker);
        Ok(())
    }

    pub fn marker(&self, id: u32) -> Option<u64> {
        self.known.lock().markers.get(&id).copied()
    }

    pub fn path(&self, id: u32) -> Option<PathBuf> {
        Some(self.folder.join(name(id, self.marker(id)?)))
    }

    /// `None` if the pack does not exist.
    pub fn for_reading(&self, id: u32) -> io::Result<Option<Pack>> {
        self.open_file(id, File::options().read(true))
    }

    pub fn for_erasing(&self, id: u32) -> io::Result<Option<Pack>> {
        self.open_file(id, File::options().read(true).write(true))
    }

    /// Finds out with a hole that lies beyond the end of this pack.
    pub fn lacks_holes(&self, id: u32) -> io::Result<bool> {
        if let Some(pack) = self.for_erasing(id)? {
            // The erasing reports other errors.
            let _ = pack.punch(&(Place::MAX_OFFSET..Place::MAX_OFFSET + PAGE_BYTES), &self.has_holes);
        }
        Ok(!self.has_holes.load(Ordering::Relaxed))
    }

    fn open_file(&self, id: u32, options: &fs::OpenOptions) -> io::Result<Option<Pack>> {
        let Some(marker) = self.marker(id) else { return Ok(None) };
        let file = present(options.open(self.folder.join(name(id, marker))))?;
        Ok(file.map(|file| Pack { id, marker, file }))
    }

    /// Creates an empty pack, whose name is on disk.
    pub fn create(&self) -> io::Result<OpenPack> {
        let marker = RandomState::new().hash_one(0);
        let id = self.known.lock().next_id()?;
        if !self.folder.exists() {
            fs::create_dir(&self.folder)?;
        }
        let file = File::create_new(self.folder.join(name(id, marker)))?;
        self.known.lock().markers.insert(id, marker);
        for folder in self.folder.ancestors().take(2) {
            sync_folder(folder).inspect_err(|_| drop(self.remove(id)))?;
        }
        Ok(OpenPack::new(Pack { id, marker, file }))
    }

    /// The pack must be empty on the disk, because a power cut may bring it back.
    pub fn remove(&self, id: u32) -> io::Result<()> {
        if let Some(path) = self.path(id) {
            present(fs::remove_file(path))?;
        }
        self.known.lock().markers.remove(&id);
        Ok(())
    }
}
