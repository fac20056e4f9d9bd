//! Gets the small blocks out of a damaged database, page by page and without SQLite, so that a bad page hides no other
//! one. The space of a page goes back to the file system when its blocks are safe. Whatever cannot be read or
//! understood stays in the file.
//!
//! All functions do blocking I/O.

mod page;
mod wal;

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use ipfs_unixfs::{HashFunction, Verified, codec};
use pinfold_base::Cid;
use rustix::fs::{FallocateFlags, fallocate};

pub use self::page::PAGE_BYTES;
use self::page::{POINTER_BYTES, Page, Row, pointer};
use crate::files::{is_unreadable, present};
use crate::key::hash_function;

const SECTOR_BYTES: usize = 512;
/// The first page has the schema, and the second one is a pointer map.
const FIRST_PAGE: u32 = 3;
/// SQLite leaves this page unused.
const LOCK_PAGE: u32 = (1 << 30) / PAGE_BYTES as u32 + 1;
/// A pointer map says for each of the pages that follow it what it is, and which page points to it.
const MAP_ENTRY_BYTES: usize = 5;
const PAGES_PER_MAP: u32 = (PAGE_BYTES / MAP_ENTRY_BYTES) as u32 + 1;
const FIRST_OVERFLOW: u8 = 3;
const NEXT_OVERFLOW: u8 = 4;

/// Limits of a batch. They are approximate, and bound the extra space that a rebuild needs.
const BATCH_BYTES: usize = 1024 * 1024;
const BATCH_BLOCKS: usize = 1024;
const BATCH_PAGES: u32 = 1024;

pub struct DamagedDatabase {
    file: File,
    wal: Option<File>,
    /// The positions in `wal` of the pages that replace those in `file`.
    newer: HashMap<u32, u64>,
    /// False if the WAL cannot be read. Nothing in `file` is given up then.
    is_wal_known: bool,
    last_page: u32,
}

/// The blocks of some pages.
#[derive(Default)]
pub struct Batch {
    pub blocks: Vec<Verified>,
    bytes: usize,
    /// The pages that are no longer needed once these blocks are safe.
    pub spent_pages: Vec<u32>,
    /// Whether one of the other pages may contain more.
    pub has_remains: bool,
    /// Where the next batch begins. `None` at the end.
    pub next_page: Option<u32>,
}

/// A page whose unreadable sectors are zero.
struct ReadPage {
    bytes: Vec<u8>,
    is_complete: bool,
}

impl DamagedDatabase {
    pub fn open(path: &Path) -> io::Result<DamagedDatabase> {
        let file = File::options().read(true).write(true).open(path)?;
        let wal = present(File::open(path.with_extension("db-wal")))?;
        let (newer, is_wal_known) = match wal.as_ref().map(wal::committed_pages).transpose() {
            Ok(newer) => (newer.unwrap_or_default(), true),
            Err(error) if is_unreadable(&error) => (HashMap::new(), false),
            Err(error) => return Err(error),
        };
        let in_file = u32::try_from(file.metadata()?.len().div_ceil(PAGE_BYTES as u64)).unwrap_or(u32::MAX - 1);
        let last_page = newer.keys().copied().fold(in_file, u32::max);
        Ok(DamagedDatabase { file, wal, newer, is_wal_known, last_page })
    }

    /// Reads the blocks of some pages, from `first_page` on.
    pub fn batch(&self, first_page: u32) -> io::Result<Batch> {
        let mut batch = Batch { has_remains: !self.is_wal_known, ..Batch::default() };
        for number in first_page.max(FIRST_PAGE)..=self.last_page {
            if batch.bytes >= BATCH_BYTES || batch.blocks.len() >= BATCH_BLOCKS || number - first_page >= BATCH_PAGES {
                batch.next_page = Some(number);
                break;
            }
            if map_page(number) != number {
                self.add_page(number, &mut batch)?;
            }
        }
        Ok(batch)
    }

    fn add_page(&self, number: u32, batch: &mut Batch) -> io::Result<()> {
        let page = self.read(number)?;
        let (rows, mut is_understood) = match page::classify(&page.bytes) {
            Page::Derived => (Vec::new(), page.is_complete),
            Page::Rows(rows) => (rows, page.is_complete),
            Page::Unknown if page.is_complete && is_hole(&page.bytes) => return Ok(()),
            // The row to which it belongs reads it.
            Page::Unknown if matches!(self.map_entry(number), Some((FIRST_OVERFLOW | NEXT_OVERFLOW, _))) => {
                return Ok(());
            }
            Page::Unknown => (page::search(&page.bytes), false),
        };

        let mut spent_pages = Vec::new();
        for row in &rows {
            let mut data = page.bytes[row.local.clone()].to_vec();
            match self.read_overflow(number, row, &mut data)? {
                Some(pages) => spent_pages.extend(pages),
                None => is_understood = false,
            }
            if data.len() == row.bytes {
                // Wrong data gets another hash, so no pin will ever ask for it.
                let function = hash_function(row.function).unwrap_or(HashFunction::SHA2_256);
                batch.bytes += data.len();
                batch.blocks.push(Verified::unchanged(Cid::new_v1(codec::RAW, function.digest(&data)), data.into()));
            }
        }

        if !is_understood {
            batch.has_remains = true;
        } else if !rows.is_empty() {
            // If the process ends in between, no row is left that leads into a hole.
            batch.spent_pages.push(number);
            batch.spent_pages.extend(spent_pages);
        }
        Ok(())
    }

    /// Appends the rest of a block to `data`, and returns the pages that contain it. Returns `None` if one of them is
    /// unreadable, or may belong to another block.
    fn read_overflow(&self, leaf: u32, row: &Row, data: &mut Vec<u8>) -> io::Result<Option<Vec<u32>>> {
        let mut pages = Vec::new();
        let mut is_certain = true;
        let mut expected_entry = (FIRST_OVERFLOW, leaf);
        let mut number = row.overflow;
        while data.len() < row.bytes {
            if !(FIRST_PAGE..=self.last_page).contains(&number) {
                return Ok(None);
            }
            let page = self.read(number)?;
            is_certain &= page.is_complete && self.map_entry(number) == Some(expected_entry);
            let part = &page.bytes[POINTER_BYTES..];
            data.extend_from_slice(&part[..part.len().min(row.bytes - data.len())]);
            pages.push(number);
            expected_entry = (NEXT_OVERFLOW, number);
            number = pointer(&page.bytes, 0).unwrap_or(0);
        }
        Ok(if is_certain { Some(pages) } else { None })
    }

    /// Gives the space of these pages back. A file system that cannot do this keeps it until the file is deleted.
    pub fn release(&self, pages: &[u32]) {
        if !self.is_wal_known {
            return;
        }
        for number in pages {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let _ = fallocate(&self.file, flags, offset_of(*number), PAGE_BYTES as u64);
        }
    }

    /// Gives the space of all indexes and other tables back.
    pub fn release_derived(&self) -> io::Result<()> {
        for number in (FIRST_PAGE..=self.last_page).filter(|number| map_page(*number) != *number) {
            let page = self.read(number)?;
            if page.is_complete && page::classify(&page.bytes) == Page::Derived {
                self.release(&[number]);
            }
        }
        Ok(())
    }

    /// The kind of a page and the page that points to it, according to the pointer map.
    fn map_entry(&self, number: u32) -> Option<(u8, u32)> {
        let map = map_page(number);
        let position = number.checked_sub(map + 1)?;
        let (file, offset) = self.place_of(map);
        let mut entry = [0; MAP_ENTRY_BYTES];
        file.read_exact_at(&mut entry, offset + u64::from(position) * MAP_ENTRY_BYTES as u64).ok()?;
        Some((entry[0], pointer(&entry, 1)?))
    }

    fn place_of(&self, number: u32) -> (&File, u64) {
        match (&self.wal, self.newer.get(&number)) {
            (Some(wal), Some(offset)) => (wal, *offset),
            _ => (&self.file, offset_of(number)),
        }
    }

    fn read(&self, number: u32) -> io::Result<ReadPage> {
        let (file, offset) = self.place_of(number);
        let mut page = ReadPage { bytes: vec![0; PAGE_BYTES], is_complete: true };
        if file.read_exact_at(&mut page.bytes, offset).is_ok() {
            return Ok(page);
        }
        for (position, sector) in page.bytes.chunks_mut(SECTOR_BYTES).enumerate() {
            match file.read_exact_at(sector, offset + (position * SECTOR_BYTES) as u64) {
                Ok(()) => {}
                // The file has been cut off, and what was there will never come back.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                Err(error) if is_unreadable(&error) => {
                    sector.fill(0);
                    page.is_complete = false;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(page)
    }
}

fn offset_of(page: u32) -> u64 {
    u64::from(page - 1) * PAGE_BYTES as u64
}

/// The pointer map that describes a page.
fn map_page(number: u32) -> u32 {
    let map = (number - 2) / PAGES_PER_MAP * PAGES_PER_MAP + 2;
    if map == LOCK_PAGE { map + 1 } else { map }
}

fn is_hole(page: &[u8]) -> bool {
    static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];
    page == ZEROS
}
