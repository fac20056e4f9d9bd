//! Finds the records of a pack without an index. It reads only their headers, and after a bad one looks for the next.

use std::io;
use std::ops::Range;

use super::record::{Entry, Header, HoldRecord, Kind, find_marker};
use super::{PAGE_BYTES, page_down};

const PAGE: usize = PAGE_BYTES as usize;

/// The bytes of a pack.
pub trait Pages {
    /// Fills `page`, with zeros beyond the end. Returns false if the disk cannot read it.
    fn read_page(&self, offset: u64, page: &mut [u8]) -> io::Result<bool>;

    /// The first offset from `offset` on that is not in a hole.
    fn skip_hole(&self, offset: u64) -> u64 {
        offset
    }
}

impl Pages for &[u8] {
    fn read_page(&self, offset: u64, page: &mut [u8]) -> io::Result<bool> {
        let rest = self.get(offset as usize..).unwrap_or_default();
        let length = rest.len().min(page.len());
        page[..length].copy_from_slice(&rest[..length]);
        page[length..].fill(0);
        Ok(true)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Scanned {
    pub blocks: Vec<Entry>,
    pub holds: Vec<HoldRecord>,
    /// The ranges that belong to no record, and are not zeros.
    pub junk: Vec<Range<u64>>,
    pub has_unreadable: bool,
    /// Where the last record or junk ends.
    pub end: u64,
}

/// Returns the records that begin in `range`.
pub fn scan(pages: &impl Pages, marker: u64, range: Range<u64>) -> io::Result<Scanned> {
    let mut scanned = Scanned { end: range.start, ..Scanned::default() };
    // A header may reach into the next page.
    let mut window = vec![0; 2 * PAGE];
    let mut window_start = None;
    let mut offset = range.start;
    while offset < range.end {
        let start = page_down(offset);
        if window_start.replace(start) != Some(start) {
            for (number, page) in (0..).zip(window.chunks_mut(PAGE)) {
                if !pages.read_page(start + number * PAGE_BYTES, page)? {
                    page.fill(0);
                    scanned.has_unreadable |= number == 0;
                }
            }
        }

        let at = (offset - start) as usize;
        if let Some(header) = Header::decode(&window[at..], marker, offset) {
            let entry = Entry { offset, header };
            offset = entry.end();
            scanned.end = offset;
            match entry.header.kind {
                Kind::Block => scanned.blocks.push(entry),
                Kind::Hold => scanned.holds.extend(HoldRecord::of(&entry.header)),
                Kind::Table => {}
            }
            continue;
        }

        let next = find_marker(&window[at + 1..], marker).map_or(PAGE, |found| PAGE.min(at + 1 + found));
        let skipped = offset..start + next as u64;
        if window[at..next] == [0; PAGE][at..next] {
            offset = if at == 0 && next == PAGE { pages.skip_hole(skipped.end) } else { skipped.end };
        } else {
            offset = skipped.end;
            scanned.end = offset;
            match scanned.junk.last_mut() {
                Some(last) if last.end == skipped.start => last.end = skipped.end,
                Some(_) | None => scanned.junk.push(skipped),
            }
        }
    }
    Ok(scanned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::Key;

    const MARKER: u64 = 0x0102_0304_0506_0708;

    fn append(pack: &mut Vec<u8>, data: &[u8]) -> Entry {
        let key = Key::from_bytes(vec![1; 34]);
        let header = Header { kind: Kind::Block, checksum: key.checksum(data), key, data_bytes: data.len() as u32 };
        let entry = Entry { offset: pack.len() as u64, header };
        entry.header.encode(MARKER, entry.offset, pack);
        pack.extend(data);
        entry
    }

    fn scan_all(pack: &[u8]) -> Scanned {
        scan(&pack, MARKER, 0..pack.len() as u64).unwrap()
    }

    #[test]
    fn a_bad_sector_hides_only_the_records_whose_headers_are_in_it() {
        let mut pack = Vec::new();
        let entries: Vec<Entry> = (0..60).map(|number| append(&mut pack, &vec![3; 1 + number * number * 2])).collect();
        assert_eq!(scan_all(&pack), Scanned { blocks: entries.clone(), end: pack.len() as u64, ..Scanned::default() });

        for start in (0..pack.len()).step_by(512) {
            let mut damaged = pack.clone();
            damaged[start..pack.len().min(start + 512)].fill(0xff);
            let is_hit = |entry: &&Entry| {
                entry.offset < start as u64 + 512 && entry.end() - u64::from(entry.header.data_bytes) > start as u64
            };
            let expected: Vec<Entry> = entries.iter().filter(|entry| !is_hit(entry)).cloned().collect();
            let scanned = scan_all(&damaged);
            assert_eq!((scanned.junk.is_empty(), &scanned.blocks), (expected == entries, &expected), "{start}");
        }
    }

    #[test]
    fn a_pack_that_is_stored_in_itself_adds_no_records() {
        let mut pack = Vec::new();
        let first = append(&mut pack, b"first");
        let copy = pack.clone();
        let outer = append(&mut pack, &copy);
        pack[outer.offset as usize] ^= 1;
        assert_eq!(scan_all(&pack).blocks, [first]);
    }
}
