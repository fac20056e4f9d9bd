//! The files that users upload. They are few and share blocks, so that operations meet often. Their blocks and CIDs are
//! computed here, from the UnixFS specification.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::LazyLock;

use cid::Cid;
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_tests::content;

/// The size into which all APIs cut a file by default.
pub const LEAF_BYTES: usize = 262_144;
const RAW: u64 = 0x55;
const DAG_PB: u64 = 0x70;

/// The leaves of each small file. A file with one leaf is that leaf.
const SMALL: [&[u8]; 7] = [&[0], &[1], &[0, 1], &[1, 2, 3], &[4, 5], &[0, 1, 2, 6], &[7, 8, 7]];
/// The large file has the leaf 4, and these.
const LARGE_LEAVES: std::ops::Range<u8> = 100..163;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct File(u8);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Block {
    Leaf(u8),
    Root(File),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// Only the root block.
    Direct,
    Recursive,
}

/// The blocks of a pin or an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Content {
    pub file: File,
    pub mode: Mode,
}

impl File {
    /// Has 16 MiB, so that its upload needs a reservation.
    pub const LARGE: File = File(SMALL.len() as u8);

    pub fn small() -> impl Iterator<Item = File> {
        (0..File::LARGE.0).map(File)
    }

    pub fn all() -> impl Iterator<Item = File> {
        File::small().chain([File::LARGE])
    }

    pub fn with_cid(cid: &str) -> Option<File> {
        File::all().find(|file| file.cid() == cid)
    }

    fn leaves(self) -> Vec<Block> {
        match SMALL.get(usize::from(self.0)) {
            Some(numbers) => numbers.iter().copied().map(Block::Leaf).collect(),
            None => [4].into_iter().chain(LARGE_LEAVES).map(Block::Leaf).collect(),
        }
    }

    pub fn root(self) -> Block {
        match self.leaves()[..] {
            [leaf] => leaf,
            _ => Block::Root(self),
        }
    }

    pub fn cid(self) -> String {
        self.root().cid().to_string()
    }

    pub fn data(self) -> Vec<u8> {
        self.leaves().into_iter().map(Block::data).collect::<Vec<_>>().concat()
    }

    pub fn whole(self) -> Content {
        Content { file: self, mode: Mode::Recursive }
    }
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match SMALL.get(usize::from(self.0)) {
            Some(numbers) => write!(f, "F{}", numbers.iter().map(u8::to_string).collect::<String>()),
            None => f.write_str("Large"),
        }
    }
}

impl Content {
    pub fn blocks(self) -> BTreeSet<Block> {
        let mut blocks = BTreeSet::from([self.file.root()]);
        if self.mode == Mode::Recursive {
            blocks.extend(self.file.leaves());
        }
        blocks
    }

    /// The total size of the distinct blocks.
    pub fn size_bytes(self) -> u64 {
        self.blocks().into_iter().map(Block::size_bytes).sum()
    }

    /// A CAR file of version 1 with these blocks.
    pub fn car(self) -> Vec<u8> {
        let root = self.file.root().cid().to_bytes();
        let link = [b"\xd8\x2a\x58", &[root.len() as u8 + 1, 0][..], &root].concat();
        let mut car = with_length(&[b"\xa2\x65roots\x81", &link[..], b"\x67version\x01"].concat());
        for block in self.blocks() {
            car.extend(with_length(&[&block.cid().to_bytes(), block.data()].concat()));
        }
        car
    }
}

static BLOCKS: LazyLock<BTreeMap<Block, (Cid, Vec<u8>)>> = LazyLock::new(|| {
    let mut blocks = BTreeMap::new();
    for block in File::all().flat_map(|file| file.whole().blocks()) {
        // The leaves of a file come before its root.
        let (codec, data) = match block {
            Block::Leaf(number) => (RAW, content::bytes(u64::from(number) << 32, LEAF_BYTES)),
            Block::Root(file) => (DAG_PB, file_node(file.leaves().iter().map(|leaf| &blocks[leaf]))),
        };
        blocks.insert(block, (Cid::new_v1(codec, Code::Sha2_256.digest(&data)), data));
    }
    blocks
});

impl Block {
    /// The blocks that each check asks for. Two leaves stand for the large file.
    pub fn watched() -> impl Iterator<Item = Block> {
        let inner = LARGE_LEAVES.start + 1..LARGE_LEAVES.end - 1;
        BLOCKS.keys().copied().filter(move |block| !matches!(block, Block::Leaf(number) if inner.contains(number)))
    }

    pub fn cid(self) -> Cid {
        BLOCKS[&self].0
    }

    pub fn data(self) -> &'static [u8] {
        &BLOCKS[&self].1
    }

    pub fn size_bytes(self) -> u64 {
        self.data().len() as u64
    }
}

fn file_node<'a>(leaves: impl Iterator<Item = &'a (Cid, Vec<u8>)>) -> Vec<u8> {
    let mut node = Vec::new();
    let mut sizes = Vec::new();
    let mut total_bytes = 0;
    for (cid, data) in leaves {
        let link = [bytes_field(1, &cid.to_bytes()), bytes_field(2, b""), number_field(3, data.len())].concat();
        node.extend(bytes_field(2, &link));
        sizes.extend(number_field(4, data.len()));
        total_bytes += data.len();
    }
    let type_file = number_field(1, 2);
    node.extend(bytes_field(1, &[type_file, number_field(3, total_bytes), sizes].concat()));
    node
}

fn varint(value: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(value as u64, &mut bytes);
    bytes
}

fn with_length(data: &[u8]) -> Vec<u8> {
    [&varint(data.len()), data].concat()
}

fn number_field(field: usize, value: usize) -> Vec<u8> {
    [varint(field << 3), varint(value)].concat()
}

fn bytes_field(field: usize, data: &[u8]) -> Vec<u8> {
    [varint(field << 3 | 2), with_length(data)].concat()
}
