//! Creates the blocks of directories and symlinks. A directory is one dag-pb node with sorted links. Large directories
//! are sharded: they become a HAMT (hash array mapped trie) of such nodes.

use std::ops::Range;

use bytes::Bytes;
use pinfold_base::{Error, Result};

use super::dag::{Block, Links, Node, UnixFs, UnixFsKind};
use super::murmur3::murmur3_x64_64;
use super::shard::MURMUR3;
use super::{Attributes, CidFormat, DirectorySize};

/// Size above which a directory is sharded, the same as in Kubo.
pub(crate) const SHARDING_THRESHOLD_BYTES: usize = 256 * 1024;

/// The entries of a directory, in a compact form, because a directory may have a million entries.
#[derive(Debug, Default)]
pub struct DirectoryEntries {
    /// The name and the binary CID of each entry, without separators.
    bytes: Vec<u8>,
    entries: Vec<Entry>,
}

/// Positions of an entry in [`DirectoryEntries::bytes`]. Each entry starts where the previous one ends.
#[derive(Debug)]
struct Entry {
    name_end: usize,
    cid_end: usize,
    dag_bytes: u64,
}

/// An entry with its name and its binary CID.
struct EntryRef<'a> {
    name: &'a [u8],
    cid: &'a [u8],
    dag_bytes: u64,
}

impl DirectoryEntries {
    /// Adds an entry. Entries must be added in the order of their names, without duplicates. `cid` is binary.
    pub fn push(&mut self, name: impl AsRef<[u8]>, cid: &[u8], dag_bytes: u64) {
        debug_assert!(self.entries.is_empty() || self.get(self.entries.len() - 1).name < name.as_ref());
        self.bytes.extend_from_slice(name.as_ref());
        let name_end = self.bytes.len();
        self.bytes.extend_from_slice(cid);
        self.entries.push(Entry { name_end, cid_end: self.bytes.len(), dag_bytes });
    }

    fn get(&self, at: usize) -> EntryRef<'_> {
        let start = if at == 0 { 0 } else { self.entries[at - 1].cid_end };
        let Entry { name_end, cid_end, dag_bytes } = self.entries[at];
        EntryRef { name: &self.bytes[start..name_end], cid: &self.bytes[name_end..cid_end], dag_bytes }
    }

    /// Creates the blocks of the directory.
    pub fn into_blocks(self, format: CidFormat, attributes: Attributes) -> DirectoryBlocks {
        if self.bytes.len() > SHARDING_THRESHOLD_BYTES || self.entries.len() > format.sharding.max_entries {
            return DirectoryBlocks::sharded(self, format, attributes);
        }

        let mut links = Links::default();
        for at in 0..self.entries.len() {
            let EntryRef { name, cid, dag_bytes } = self.get(at);
            links.push(name, cid, dag_bytes);
        }
        let unixfs = UnixFs::new(UnixFsKind::Directory).with(attributes);
        if format.sharding.size == DirectorySize::Block && links.block_bytes(&unixfs) > SHARDING_THRESHOLD_BYTES {
            return DirectoryBlocks::sharded(self, format, attributes);
        }

        let only = links.close(format, &unixfs, 0);
        DirectoryBlocks {
            only: Some(only),
            entries: DirectoryEntries::default(),
            hashed: Vec::new(),
            path: Vec::new(),
            format,
            attributes,
        }
    }
}

/// Creates the blocks of a directory one after the other, so that they are never all in memory. Returns each block
/// together with a description of its subtree. Children come before their parents, so the last block is the root.
#[derive(Debug)]
pub struct DirectoryBlocks {
    /// The only block of a directory that is not sharded.
    only: Option<(Block, Node)>,
    entries: DirectoryEntries,
    /// The hash of each name with the position of its entry, sorted by hash.
    hashed: Vec<(u64, usize)>,
    /// The incomplete nodes from the root of the HAMT to the current one.
    path: Vec<Shard>,
    format: CidFormat,
    /// Only the root has attributes.
    attributes: Attributes,
}

/// An incomplete node of a HAMT. The hashes of all its entries begin with the same bits, which the levels above the node
/// have used. The next bits of a hash are the index of the entry. If only one entry has an index, this node links to the
/// entry. Entries that share an index go to a child node.
#[derive(Debug)]
struct Shard {
    /// Entries that are not in `links` yet, as a range of [`DirectoryBlocks::hashed`].
    pending: Range<usize>,
    links: ShardLinks,
    /// The index of this node in its parent.
    index: usize,
}

/// The links of a HAMT node.
#[derive(Debug)]
pub(crate) struct ShardLinks {
    links: Links,
    /// One bit for each index that is in use.
    bits: Vec<u8>,
}

impl DirectoryBlocks {
    fn sharded(entries: DirectoryEntries, format: CidFormat, attributes: Attributes) -> DirectoryBlocks {
        let mut hashed: Vec<(u64, usize)> =
            (0..entries.entries.len()).map(|at| (murmur3_x64_64(entries.get(at).name), at)).collect();
        hashed.sort_unstable();
        let path = vec![Shard::new(0..hashed.len(), 0, format.sharding.fanout)];
        DirectoryBlocks { only: None, entries, hashed, path, format, attributes }
    }

    /// Completes the current node, and links its parent to it.
    fn close_shard(&mut self) -> Option<(Block, Node)> {
        let shard = self.path.pop()?;
        let attributes = if self.path.is_empty() { self.attributes } else { Attributes::default() };
        let index = shard.index;
        let (block, node) = shard.links.close(self.format, attributes);
        if let Some(parent) = self.path.last_mut() {
            parent.links.push(index, b"", &node.cid.to_bytes(), node.dag_bytes);
        }
        Some((block, node))
    }
}

impl Iterator for DirectoryBlocks {
    type Item = Result<(Block, Node)>;

    fn next(&mut self) -> Option<Result<(Block, Node)>> {
        if let Some(only) = self.only.take() {
            return Some(Ok(only));
        }
        let fanout = self.format.sharding.fanout;
        loop {
            let level = self.path.len().checked_sub(1)?;
            let shard = &mut self.path[level];
            let pending = &self.hashed[shard.pending.clone()];
            let Some((hash, first)) = pending.first() else { return self.close_shard().map(Ok) };

            let index = index_at(*hash, level, fanout);
            let count = pending.partition_point(|(hash, _)| index_at(*hash, level, fanout) == index);

            let same = shard.pending.start..shard.pending.start + count;
            shard.pending.start = same.end;

            if count == 1 {
                let EntryRef { name, cid, dag_bytes } = self.entries.get(*first);
                shard.links.push(index, name, cid, dag_bytes);
            } else if level + 1 < max_levels(fanout) {
                self.path.push(Shard::new(same, index, fanout));
            } else {
                self.path.clear();
                return Some(Err(Error::invalid("sharded directory: two names have the same hash")));
            }
        }
    }
}

impl Shard {
    fn new(pending: Range<usize>, index: usize, fanout: usize) -> Shard {
        Shard { pending, links: ShardLinks::new(fanout), index }
    }
}

impl ShardLinks {
    pub(crate) fn new(fanout: usize) -> ShardLinks {
        ShardLinks { links: Links::default(), bits: vec![0; fanout / 8] }
    }

    /// Adds the link with the next index. `name` is empty if it leads to a child node.
    pub(crate) fn push(&mut self, index: usize, name: &[u8], cid: &[u8], dag_bytes: u64) {
        let fanout = self.bits.len() * 8;
        self.bits[fanout / 8 - 1 - index / 8] |= 1 << (index % 8);
        self.links.push(&link_name(index, name, fanout), cid, dag_bytes);
    }

    pub(crate) fn close(self, format: CidFormat, attributes: Attributes) -> (Block, Node) {
        let first_byte = self.bits.iter().position(|byte| *byte != 0).unwrap_or(self.bits.len());
        let unixfs = UnixFs {
            data: Some(Bytes::copy_from_slice(&self.bits[first_byte..])),
            hash_type: Some(MURMUR3),
            fanout: Some(self.bits.len() as u64 * 8),
            ..UnixFs::new(UnixFsKind::HamtShard)
        };
        self.links.close(format, &unixfs.with(attributes), 0)
    }
}

/// Number of levels after which all bits of a hash are used.
pub(crate) fn max_levels(fanout: usize) -> usize {
    (u64::BITS / fanout.ilog2()) as usize
}

/// Returns the bits of the hash that select a child at this level. Level 0 uses the most significant bits.
pub(crate) fn index_at(hash: u64, level: usize, fanout: usize) -> usize {
    let bits = fanout.ilog2();
    (hash << (level as u32 * bits) >> (u64::BITS - bits)) as usize
}

/// The name of a link in a HAMT node: the index, and the name of the entry unless the link leads to a child node.
fn link_name(index: usize, name: &[u8], fanout: usize) -> Vec<u8> {
    let digits = fanout.ilog2().div_ceil(4) as usize;
    [format!("{index:0digits$X}").as_bytes(), name].concat()
}

/// Creates a symlink. Its mode is not stored, because the mode of the target applies.
pub fn symlink(format: CidFormat, target: &[u8], attributes: Attributes) -> (Block, Node) {
    let data = Some(Bytes::copy_from_slice(target));
    let unixfs = UnixFs { data, ..UnixFs::new(UnixFsKind::Symlink) };
    Links::default().close(format, &unixfs.with(Attributes { mode: None, ..attributes }), 0)
}
