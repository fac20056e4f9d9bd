//! The file that lists shared pins: `docs/reference/shared-lists.md`. Contains only pure functions.

use std::fmt::Write as _;

use ipfs_unixfs::{Attributes, Block, FileBuilder, Layout, Profile};
use pinfold_common::ids::{parse_cid, shorten};
use pinfold_common::{Cid, Error, Result};

const HEADER: &str = "pinfold-list 1";
const DIRECT: &str = "direct";
/// Average number of lines in a block.
const LINES_PER_BLOCK: u64 = 512;
const MAX_BLOCK_BYTES: usize = 512 * 1024;
const MAX_LINE_BYTES: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub cid: Cid,
    pub size_bytes: u64,
    pub is_direct: bool,
}

/// A number that depends on all of its input, and is the same in every release.
pub fn hash(parts: &[&[u8]]) -> u64 {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    for part in parts {
        context.update(part);
    }
    context.finish().as_ref().first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
}

/// Turns entries into the blocks of a UnixFS file. The CIDs decide where a block ends, so other entries do not move it.
pub struct Writer {
    builder: FileBuilder,
    lines: String,
}

impl Writer {
    pub fn new() -> Writer {
        let builder = FileBuilder::new(Profile::V1Of2025.format(), Layout::Balanced, Attributes::default());
        Writer { builder, lines: format!("{HEADER}\n") }
    }

    pub fn push(&mut self, entry: &Entry, blocks: &mut Vec<Block>) {
        let mode = if entry.is_direct { format!(" {DIRECT}") } else { String::new() };
        // Writing to a string cannot fail.
        let _ = writeln!(self.lines, "{} {}{mode}", entry.cid, entry.size_bytes);
        if hash(&[&entry.cid.to_bytes()]).is_multiple_of(LINES_PER_BLOCK) || self.lines.len() >= MAX_BLOCK_BYTES {
            self.builder.push(std::mem::take(&mut self.lines).into(), blocks);
        }
    }

    /// Returns the root.
    pub fn finish(mut self, blocks: &mut Vec<Block>) -> Cid {
        if !self.lines.is_empty() {
            self.builder.push(self.lines.into(), blocks);
        }
        self.builder.finish(blocks).cid
    }
}

/// Turns the bytes of a list into entries. The list comes from strangers.
#[derive(Default)]
pub struct Reader {
    /// The beginning of the next line.
    line: Vec<u8>,
    number: u64,
}

pub fn not_a_list() -> Error {
    Error::invalid(
        "the content is not a list of pins that this release can read; to keep it as it is, use `ctl pin follow`",
    )
}

impl Reader {
    pub fn feed(&mut self, bytes: &[u8]) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.line.len() + piece.len() > MAX_LINE_BYTES {
                return Err(if self.number == 0 { not_a_list() } else { self.invalid("is too long") });
            }
            self.line.extend_from_slice(piece);
            if piece.ends_with(b"\n") {
                entries.extend(self.parse()?);
                self.line.clear();
                self.number += 1;
            }
        }
        Ok(entries)
    }

    /// Fails if the list ends within a line, because the rest may be missing.
    pub fn finish(self) -> Result<()> {
        if self.number == 0 {
            return Err(not_a_list());
        }
        if !self.line.is_empty() {
            return Err(self.invalid("has no end"));
        }
        Ok(())
    }

    fn parse(&self) -> Result<Option<Entry>> {
        let line = String::from_utf8_lossy(&self.line);
        let line = line.trim_start_matches('\u{feff}').trim();
        if self.number == 0 {
            return if line == HEADER { Ok(None) } else { Err(not_a_list()) };
        }
        let mut words = line.split_whitespace();
        let Some(first) = words.next() else { return Ok(None) };
        let (Ok(cid), Some(Ok(size_bytes))) = (parse_cid(first), words.next().map(str::parse)) else {
            return Err(self.invalid(&format!("is not a CID and a size: {:?}", shorten(line))));
        };
        Ok(Some(Entry { cid, size_bytes, is_direct: words.any(|word| word == DIRECT) }))
    }

    fn invalid(&self, why: &str) -> Error {
        Error::invalid(format!("line {} of the list {why}", self.number + 1))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use ipfs_unixfs::is_leaf;

    use super::*;

    fn entry(number: u32) -> Entry {
        let cid = Cid::try_from([[1, 0x55, 0, 4], number.to_be_bytes()].concat()).unwrap();
        Entry { cid, size_bytes: number.into(), is_direct: number.is_multiple_of(7) }
    }

    fn write(numbers: impl Iterator<Item = u32>) -> Vec<Block> {
        let (mut writer, mut blocks) = (Writer::new(), Vec::new());
        numbers.for_each(|number| writer.push(&entry(number), &mut blocks));
        writer.finish(&mut blocks);
        blocks
    }

    fn read(bytes: &[u8]) -> Result<Vec<Entry>> {
        let mut reader = Reader::default();
        let entries: Vec<Vec<Entry>> = bytes.chunks(100).map(|piece| reader.feed(piece)).collect::<Result<_>>()?;
        reader.finish().map(|()| entries.concat())
    }

    #[test]
    fn a_list_reads_back() {
        for count in [0, 1, 5000] {
            let bytes: Vec<u8> = write(0..count)
                .iter()
                .filter(|block| is_leaf(&block.cid))
                .flat_map(|block| block.data.to_vec())
                .collect();
            assert_eq!(read(&bytes), Ok((0..count).map(entry).collect()));
        }
    }

    #[test]
    fn a_change_of_one_pin_among_a_million_rewrites_a_few_blocks() {
        let before: HashSet<Cid> = write(0..1_000_000).iter().map(|block| block.cid).collect();
        // The worst case is a pin that ends a block.
        let last =
            (1000..).find(|number| hash(&[&entry(*number).cid.to_bytes()]).is_multiple_of(LINES_PER_BLOCK)).unwrap();
        let after = write((0..1_000_000).filter(|number| *number != last));
        let new = after.iter().filter(|block| !before.contains(&block.cid)).count();
        assert!(before.len() > 1500 && (1..=4).contains(&new), "{new} of {} blocks", before.len());
    }

    #[test]
    fn other_content_and_damaged_lists_are_refused() {
        for (text, why) in [
            ("", "not a list"),
            ("<html>\n", "not a list"),
            ("pinfold-list 2\n", "not a list"),
            ("pinfold-list 1\nbafkqaaa\n", "line 2"),
            ("pinfold-list 1\nbafkqaaa 0\nbafkqaaa 1", "line 3"),
        ] {
            assert!(read(text.as_bytes()).unwrap_err().message.contains(why), "{text}");
        }
        assert_eq!(read(b"\xef\xbb\xbfpinfold-list 1\r\n\r\nbafkqaaa 0 later-word\r\n").unwrap().len(), 1);
    }
}
