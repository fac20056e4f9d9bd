//! Finds the committed pages in the WAL of a database that SQLite may be unable to open.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use super::page::{PAGE_BYTES, pointer};

const HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;

/// Returns for each page where its newest version is. Like SQLite, this ends at the first frame that is invalid.
pub fn committed_pages(wal: &File) -> io::Result<HashMap<u32, u64>> {
    let length = wal.metadata()?.len();
    let mut committed = HashMap::new();
    let mut header = [0; HEADER_BYTES];
    if length < HEADER_BYTES as u64 {
        return Ok(committed);
    }
    wal.read_exact_at(&mut header, 0)?;

    let mut checksum = Checksum { is_big_endian: header[3] & 1 == 1, sums: [0, 0] };
    checksum.add(&header[..24]);
    let salt = &header[16..24];
    let mut uncommitted = Vec::new();
    let mut frame = vec![0; FRAME_HEADER_BYTES + PAGE_BYTES];
    let mut offset = HEADER_BYTES as u64;
    while offset + frame.len() as u64 <= length {
        wal.read_exact_at(&mut frame, offset)?;
        checksum.add(&frame[..8]);
        checksum.add(&frame[FRAME_HEADER_BYTES..]);
        if frame[8..16] != *salt || [pointer(&frame, 16), pointer(&frame, 20)] != checksum.sums.map(Some) {
            break;
        }
        uncommitted.push((pointer(&frame, 0).unwrap_or(0), offset + FRAME_HEADER_BYTES as u64));
        let is_commit = pointer(&frame, 4) != Some(0);
        if is_commit {
            committed.extend(uncommitted.drain(..));
        }
        offset += frame.len() as u64;
    }
    Ok(committed)
}

struct Checksum {
    is_big_endian: bool,
    sums: [u32; 2],
}

impl Checksum {
    fn add(&mut self, bytes: &[u8]) {
        let read = if self.is_big_endian { u32::from_be_bytes } else { u32::from_le_bytes };
        let (words, _) = bytes.as_chunks::<4>();
        for [first, second] in words.as_chunks::<2>().0 {
            self.sums[0] = self.sums[0].wrapping_add(read(*first)).wrapping_add(self.sums[1]);
            self.sums[1] = self.sums[1].wrapping_add(read(*second)).wrapping_add(self.sums[0]);
        }
    }
}
