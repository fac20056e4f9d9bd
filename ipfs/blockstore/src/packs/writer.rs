//! Appends records to the newest pack.

use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use pinfold_base::Cid;
use pinfold_base::Privacy;
use rustix::fs::{fstatfs, fstatvfs};

use super::file::ZEROS_BYTES;
use super::record::{Entry, Header, HoldRecord, Kind, encode_table};
use super::{Pack, Place, page_down, page_up};
use crate::key::{Checksum, Key};

/// A pack takes no more records once it has reached one of these limits.
const FULL_BYTES: u64 = 256 * 1024 * 1024;
const FULL_RECORDS: usize = 64 * 1024;
/// Small records share pages, in runs of about this length. Each run, and each record of this length, has its pages to
/// itself, so erasing a record moves only a few others.
pub const CELL_BYTES: u64 = 64 * 1024;
/// Groups up to this length overwrite zeros that an earlier one has appended. A sync then costs a hard disk one seek
/// instead of three, because the file system has nothing to record.
const SMALL_GROUP_BYTES: u64 = 256 * 1024;
/// No zeros are prepared on a disk with less free space.
const MIN_FREE_BYTES: u64 = 64 * 1024 * 1024;
/// The types of Btrfs, ZFS and bcachefs. They never overwrite, so they gain nothing from zeros.
const COPY_ON_WRITE: [u32; 3] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e];

/// A block whose hash has been checked.
#[derive(Clone, Debug)]
pub struct NewRecord {
    pub key: Key,
    pub data: Bytes,
    pub checksum: Checksum,
}

/// The hold of an upload whose root is among the new records.
#[derive(Clone, Debug)]
pub struct NewHold {
    pub id: u64,
    pub privacy: Privacy,
    pub root: Cid,
    /// The position of the root among the records.
    pub position: usize,
}

/// The pack that takes records. If it is dropped, it takes no more.
#[derive(Debug)]
pub struct OpenPack {
    pack: Pack,
    /// The synced records end here, on a page boundary.
    end: u64,
    /// The length of the file, with the prepared zeros.
    length: u64,
    entries: Vec<Entry>,
}

impl OpenPack {
    pub(crate) fn new(pack: Pack) -> OpenPack {
        OpenPack { pack, end: 0, length: 0, entries: Vec::new() }
    }

    /// Where the next record begins.
    pub fn end(&self) -> Place {
        Place { pack: self.pack.id, offset: self.end }
    }

    /// False also if somebody has deleted or shortened the file.
    pub fn takes_more(&self) -> bool {
        let is_there = self.pack.file.metadata().is_ok_and(|file| file.nlink() > 0 && file.len() >= self.end);
        is_there && self.end < FULL_BYTES && self.entries.len() < FULL_RECORDS
    }

    /// Returns the pack, and the places of the records when they are on disk.
    pub fn append(mut self, records: &[NewRecord], holds: &[NewHold]) -> io::Result<(OpenPack, Vec<Place>)> {
        let start = self.end;
        match self.write(records, holds) {
            Ok(places) => Ok((self, places)),
            Err(error) => {
                // If this fails too, the rest is erased when the pack is closed.
                let _ = self.pack.file.set_len(start);
                Err(error)
            }
        }
    }

    fn write(&mut self, records: &[NewRecord], holds: &[NewHold]) -> io::Result<Vec<Place>> {
        let file = &self.pack.file;
        let mut places = Vec::with_capacity(records.len());
        // The bytes from `written` on.
        let mut pending = Vec::new();
        let mut written = self.end;
        let mut cell_start = self.end;
        for NewRecord { key, data, checksum } in records {
            let header =
                Header { kind: Kind::Block, key: key.clone(), data_bytes: data.len() as u32, checksum: *checksum };
            let is_large = header.record_bytes() >= CELL_BYTES;
            let mut offset = written + pending.len() as u64;
            if is_large || offset - cell_start >= CELL_BYTES {
                offset = page_up(offset);
                pending.resize((offset - written) as usize, 0);
                cell_start = offset;
            }
            header.encode(self.pack.marker, offset, &mut pending);
            if is_large {
                // The data is not copied.
                file.write_all_at(&pending, written)?;
                file.write_all_at(data, written + pending.len() as u64)?;
                pending.clear();
                written = offset + header.record_bytes();
            } else {
                pending.extend_from_slice(data);
            }
            places.push(Place { pack: self.pack.id, offset });
            self.entries.push(Entry { offset, header });
        }
        for NewHold { id, privacy, root, position } in holds {
            let root_offset = places[*position].offset as u32;
            let cid_version = u64::from(root.version()) as u8;
            let header =
                HoldRecord { id: *id, privacy: *privacy, root_offset, cid_version, codec: root.codec() }.header();
            // It stays within a page, because erasing one half would leave the other as junk.
            let end = written + pending.len() as u64;
            let offset = end.max(page_down(end + header.record_bytes() - 1));
            pending.resize((offset - written) as usize, 0);
            header.encode(self.pack.marker, offset, &mut pending);
        }
        let end = page_up(written + pending.len() as u64);
        pending.resize((end - written) as usize, 0);
        file.write_all_at(&pending, written)?;

        if end > self.length {
            self.length = end;
            if end - self.end <= SMALL_GROUP_BYTES && self.gains_from_zeros() {
                self.length += ZEROS_BYTES as u64;
                self.pack.write_zeros(end..self.length)?;
            }
        }
        file.sync_data()?;
        self.end = end;
        Ok(places)
    }

    fn gains_from_zeros(&self) -> bool {
        let file = &self.pack.file;
        let overwrites = fstatfs(file).is_ok_and(|system| !COPY_ON_WRITE.contains(&(system.f_type as u32)));
        overwrites && fstatvfs(file).is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) >= MIN_FREE_BYTES)
    }

    /// See [`Pack::erase`].
    pub fn erase(&mut self, ranges: &[Range<u64>], has_holes: &AtomicBool) -> io::Result<()> {
        self.entries.retain(|entry| {
            let first = ranges.partition_point(|range| range.end <= entry.offset);
            ranges.get(first).is_none_or(|range| range.start >= entry.end())
        });
        self.pack.erase(ranges, has_holes)
    }

    /// Ends the pack with its table. Nothing depends on the table but speed, so it is not synced.
    pub fn finish(self) -> io::Result<()> {
        // Growing a file that somebody has shortened would hide the loss.
        if self.pack.length()? < self.end {
            return Ok(());
        }
        self.pack.file.set_len(self.end)?;
        if self.entries.is_empty() {
            return Ok(());
        }
        self.pack.file.write_all_at(&encode_table(&self.entries, self.pack.marker, self.end), self.end)
    }
}
