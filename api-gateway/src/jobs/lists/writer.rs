//! Cuts a shared list into blocks. Contains only pure functions.

use ipfs_unixfs::{Attributes, Block, FileBuilder, Layout, Profile};
use pinfold_common::Cid;
use pinfold_common::formats::shared_list::{Entry, HEADER, hash};

/// Average number of lines in a block.
const LINES_PER_BLOCK: u64 = 512;
const MAX_BLOCK_BYTES: usize = 512 * 1024;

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
        self.lines.push_str(&entry.line());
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

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use ipfs_unixfs::is_leaf;
    use pinfold_common::formats::shared_list::Reader;

    use super::*;

    fn entry(number: u32) -> Entry {
        let cid = Cid::try_from([[1, 0x55, 0, 4], number.to_be_bytes()].concat()).unwrap();
        Entry { cid, size_bytes: number.into(), is_direct: number.is_multiple_of(7), name: String::new() }
    }

    fn write(numbers: impl Iterator<Item = u32>) -> Vec<Block> {
        let (mut writer, mut blocks) = (Writer::new(), Vec::new());
        numbers.for_each(|number| writer.push(&entry(number), &mut blocks));
        writer.finish(&mut blocks);
        blocks
    }

    #[test]
    fn a_list_reads_back() {
        for count in [0, 1, 5000] {
            let bytes: Vec<u8> = write(0..count)
                .iter()
                .filter(|block| is_leaf(&block.cid))
                .flat_map(|block| block.data.to_vec())
                .collect();
            assert_eq!(Reader::default().feed(&bytes), Ok((0..count).map(entry).collect()));
        }
    }

    #[test]
    #[ignore = "slow; run it with make chaos"]
    fn a_change_of_one_pin_among_a_million_rewrites_a_few_blocks() {
        let before: HashSet<Cid> = write(0..1_000_000).iter().map(|block| block.cid).collect();
        // The worst case is a pin that ends a block.
        let last =
            (1000..).find(|number| hash(&[&entry(*number).cid.to_bytes()]).is_multiple_of(LINES_PER_BLOCK)).unwrap();
        let after = write((0..1_000_000).filter(|number| *number != last));
        let new = after.iter().filter(|block| !before.contains(&block.cid)).count();
        assert!(before.len() > 1500 && (1..=4).contains(&new), "{new} of {} blocks", before.len());
    }
}
