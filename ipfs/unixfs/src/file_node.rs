//! A node in the tree of blocks that make up a file. Its content is its own data, followed by the content of its
//! children.

use std::ops::Range;

use bytes::Bytes;
use pinfold_base::Cid;

use super::verified::InvalidBlock;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileNode {
    data: Bytes,
    parts: Vec<Part>,
    size_bytes: u64,
}

/// A child of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub cid: Cid,
    /// Size of the file content below this child.
    pub bytes: u64,
}

/// The part of a child that is needed to read a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    pub cid: Cid,
    /// Size of all content below the child.
    pub bytes: u64,
    /// The needed content, relative to the start of the child.
    pub range: Range<u64>,
}

impl FileNode {
    pub fn leaf(data: Bytes) -> FileNode {
        let size_bytes = data.len() as u64;
        FileNode { data, parts: Vec::new(), size_bytes }
    }

    pub fn new(cid: &Cid, data: Bytes, parts: Vec<Part>) -> Result<FileNode, InvalidBlock> {
        let size = parts.iter().try_fold(data.len() as u64, |sum, part| sum.checked_add(part.bytes));
        let size_bytes = size.ok_or_else(|| InvalidBlock::new(cid, "the file size exceeds 64 bits"))?;
        Ok(FileNode { data, parts, size_bytes })
    }

    /// Size of the content in this node and below.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the data of this node that is in `range`, followed by the pieces of its children that are in `range`.
    /// `range` is relative to the start of this node.
    pub fn select(&self, range: &Range<u64>) -> (Bytes, Vec<Piece>) {
        let own_bytes = self.data.len() as u64;
        // Both positions fit into a `usize`, because they are not greater than `own_bytes`.
        let from = range.start.min(own_bytes) as usize;
        let to = range.end.min(own_bytes) as usize;
        let data = if from < to { self.data.slice(from..to) } else { Bytes::new() };

        let mut start = own_bytes;
        let mut pieces = Vec::new();
        for part in &self.parts {
            let end = start + part.bytes;
            let needed = range.start.max(start)..range.end.min(end);
            if needed.start < needed.end {
                let range = needed.start - start..needed.end - start;
                pieces.push(Piece { cid: part.cid, bytes: part.bytes, range });
            }
            start = end;
            if start >= range.end {
                break;
            }
        }
        (data, pieces)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cid(number: u8) -> Cid {
        Cid::new_v1(0x55, multihash::Multihash::wrap(0, &[number]).unwrap())
    }

    /// A node with 3 bytes of its own and children of 10, 0 and 5 bytes.
    fn node() -> FileNode {
        let parts = [(1, 10), (2, 0), (3, 5)].map(|(number, bytes)| Part { cid: cid(number), bytes });
        FileNode::new(&cid(0), Bytes::from_static(b"abc"), parts.into()).unwrap()
    }

    #[test]
    fn a_range_needs_only_the_children_that_overlap_it() {
        let select = |range: Range<u64>| {
            let (data, pieces) = node().select(&range);
            let pieces =
                pieces.into_iter().map(|piece| (piece.cid.hash().digest()[0], piece.range)).collect::<Vec<_>>();
            (String::from_utf8(data.to_vec()).unwrap(), pieces)
        };
        assert_eq!(node().size_bytes(), 18);
        assert_eq!(select(0..18), ("abc".into(), vec![(1, 0..10), (3, 0..5)]));
        assert_eq!(select(1..3), ("bc".into(), vec![]));
        assert_eq!(select(12..14), (String::new(), vec![(1, 9..10), (3, 0..1)]));
        assert_eq!(select(13..100), (String::new(), vec![(3, 0..5)]));
        assert_eq!(select(5..5), (String::new(), vec![]));
        assert_eq!(select(18..18), (String::new(), vec![]));
    }

    #[test]
    fn sizes_that_exceed_64_bits_are_refused() {
        let parts = vec![Part { cid: cid(1), bytes: u64::MAX }, Part { cid: cid(2), bytes: 1 }];
        assert!(FileNode::new(&cid(0), Bytes::new(), parts).is_err());
    }
}
