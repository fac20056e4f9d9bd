//! The pack files, to which blocks are appended. The README of this crate explains their format.
//!
//! Only whole pages are written or erased, and never one that has a part of a record that must stay. All functions that
//! touch a file do blocking I/O.

mod file;
pub mod record;
pub mod scan;
mod writer;

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

pub use self::file::Pack;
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

pub(crate) fn name(id: u32, marker: u64) -> String {
    format!("{id:08}-{marker:016x}.pack")
}

pub(crate) fn path(folder: &Path, id: u32, marker: u64) -> PathBuf {
    folder.join(PACKS).join(name(id, marker))
}

fn parse_name(text: &str) -> Option<(u32, u64)> {
    let (id, marker) = text.strip_suffix(".pack")?.split_once('-')?;
    let (id, marker) = (id.parse().ok()?, u64::from_str_radix(marker, 16).ok()?);
    (name(id, marker) == text).then_some((id, marker))
}

/// The number and the marker of each pack on a disk. The marker is part of the file name, where no bad sector of the
/// pack can cost it.
pub(crate) fn list(folder: &Path) -> io::Result<Vec<(u32, u64)>> {
    let mut packs = Vec::new();
    for entry in present(fs::read_dir(folder.join(PACKS)))?.into_iter().flatten() {
        packs.extend(entry?.file_name().to_str().and_then(parse_name));
    }
    packs.sort_unstable();
    Ok(packs)
}

/// Opens the packs of a disk for reading, without a store.
pub fn open_all(folder: &Path) -> io::Result<Vec<(PathBuf, Pack)>> {
    let mut packs = Vec::new();
    for (id, marker) in list(folder)? {
        let path = path(folder, id, marker);
        if let Some(file) = present(File::open(&path))? {
            packs.push((path, Pack { id, marker, file }));
        }
    }
    Ok(packs)
}
