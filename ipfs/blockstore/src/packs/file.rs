//! Reads and erases the records of a pack.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::atomic::{AtomicBool, Ordering};

use ipfs_unixfs::MAX_BLOCK_BYTES;
use rustix::fs::{Advice, FallocateFlags, SeekFrom, fadvise, fallocate, seek};
use rustix::io::Errno;

use super::record::{Entry, Header, Kind, decode_table, header_bytes};
use super::scan::{Pages, Scanned, scan};
use super::{PAGE_BYTES, page_down};
use crate::files::is_unreadable;
use crate::key::Key;

/// Number of zeros that are written at once.
pub(super) const ZEROS_BYTES: usize = 1024 * 1024;
/// The unit of [`std::fs::Metadata::blocks`].
const SECTOR_BYTES: u64 = 512;

#[derive(Debug)]
pub struct Pack {
    pub id: u32,
    pub(crate) marker: u64,
    pub(crate) file: File,
}

impl Pack {
    pub fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// The space that the pack takes on the disk, without its table.
    pub fn used_bytes(&self) -> io::Result<u64> {
        let metadata = self.file.metadata()?;
        let table_bytes = self.table_start()?.map_or(0, |start| metadata.len().saturating_sub(start));
        Ok(metadata.len().min(metadata.blocks() * SECTOR_BYTES).saturating_sub(table_bytes))
    }

    /// Returns the data of the record at `offset`, unchecked. `None` if the pack ends before.
    pub fn read(&self, offset: u64, key: &Key, size: u64) -> io::Result<Option<Vec<u8>>> {
        // The size may come from a damaged index.
        if size > MAX_BLOCK_BYTES as u64 && size > self.length()? {
            return Ok(None);
        }
        let mut data = vec![0; size as usize];
        match self.file.read_exact_at(&mut data, offset + header_bytes(key)) {
            Ok(()) => Ok(Some(data)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether the record at `offset` has an intact header with this key, so that a rebuild would find it.
    pub(crate) fn describes(&self, offset: u64, key: &Key) -> io::Result<bool> {
        let mut bytes = vec![0; header_bytes(key) as usize];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(Header::decode(&bytes, self.marker, offset).is_some_and(|header| header.key == *key))
    }

    pub fn scan(&self, range: Range<u64>) -> io::Result<Scanned> {
        scan(self, self.marker, range.start..range.end.min(self.length()?))
    }

    /// Makes later reads show what is on the disk. After a failed sync, the kernel keeps pages that it has not written.
    pub fn forget_unwritten(&self, start: u64) -> io::Result<()> {
        self.file.sync_data()?;
        self.forget_cached(start);
        Ok(())
    }

    pub fn forget_cached(&self, start: u64) {
        // Some file systems have no cache to drop.
        let _ = fadvise(&self.file, page_down(start), None, Advice::DontNeed);
    }

    /// The blocks of the pack, if it has an intact table.
    pub fn table(&self) -> io::Result<Option<Vec<Entry>>> {
        let Some(start) = self.table_start()? else { return Ok(None) };
        let mut record = vec![0; self.length()?.saturating_sub(start) as usize];
        Ok(self.read_if_possible(&mut record, start)?.then(|| decode_table(&record, self.marker, start)).flatten())
    }

    fn table_start(&self) -> io::Result<Option<u64>> {
        let length = self.length()?;
        let mut last = [0; 4];
        if length < PAGE_BYTES || !self.read_if_possible(&mut last, length - 4)? {
            return Ok(None);
        }
        let start = u64::from(u32::from_le_bytes(last));
        let mut page = [0; PAGE_BYTES as usize];
        let header = self.read_page(start, &mut page)?.then(|| Header::decode(&page, self.marker, start)).flatten();
        let is_table =
            header.is_some_and(|header| header.kind == Kind::Table && start + header.record_bytes() == length);
        Ok(is_table.then_some(start))
    }

    fn read_if_possible(&self, bytes: &mut [u8], offset: u64) -> io::Result<bool> {
        match self.file.read_exact_at(bytes, offset) {
            Ok(()) => Ok(true),
            Err(error) if is_unreadable(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Erases whole pages of a pack that takes no more records, and syncs. It loses its table, which would name erased
    /// blocks, and becomes shorter if the last range reaches its end.
    pub fn erase_closed(&self, ranges: &[Range<u64>], has_holes: &AtomicBool) -> io::Result<()> {
        let length = self.length()?;
        let mut end = self.table_start()?.unwrap_or(length);
        for range in ranges.iter().rev() {
            if range.end >= end {
                end = end.min(range.start);
            }
        }
        if end < length {
            self.file.set_len(end)?;
        }
        self.erase(ranges, has_holes)
    }

    /// Erases whole pages, and syncs.
    pub fn erase(&self, ranges: &[Range<u64>], has_holes: &AtomicBool) -> io::Result<()> {
        let length = self.length()?;
        for range in ranges.iter().filter(|range| range.start < length) {
            if !self.punch(range, has_holes)? {
                self.write_zeros(range.start..range.end.min(length))?;
            }
        }
        self.file.sync_all()
    }

    /// Returns false if the file system has no holes.
    pub(crate) fn punch(&self, range: &Range<u64>, has_holes: &AtomicBool) -> io::Result<bool> {
        if has_holes.load(Ordering::Relaxed) {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            match fallocate(&self.file, flags, range.start, range.end - range.start) {
                Ok(()) => return Ok(true),
                Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => has_holes.store(false, Ordering::Relaxed),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(false)
    }

    pub(super) fn write_zeros(&self, range: Range<u64>) -> io::Result<()> {
        let zeros = vec![0; ZEROS_BYTES];
        for start in range.clone().step_by(ZEROS_BYTES) {
            self.file.write_all_at(&zeros[..ZEROS_BYTES.min((range.end - start) as usize)], start)?;
        }
        Ok(())
    }
}

impl Pages for Pack {
    fn read_page(&self, offset: u64, page: &mut [u8]) -> io::Result<bool> {
        let mut filled = 0;
        while filled < page.len() {
            match self.file.read_at(&mut page[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(bytes) => filled += bytes,
                Err(error) if is_unreadable(&error) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        page[filled..].fill(0);
        Ok(true)
    }

    fn skip_hole(&self, offset: u64) -> u64 {
        match seek(&self.file, SeekFrom::Data(offset)) {
            Ok(data) => data.max(offset),
            Err(Errno::NXIO) => u64::MAX,
            Err(_) => offset,
        }
    }
}
