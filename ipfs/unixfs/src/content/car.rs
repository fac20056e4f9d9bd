//! Streams CAR files with the blocks that prove a path and its content, as trustless gateways do.

use std::ops::Range;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::stream::{self, Stream};
use pinfold_base::Cid;

use super::ReadError;
use super::directory::{below, shard_of};
use super::file::{Expected, visits};
use super::read_ahead::ReadAhead;
use super::resolve::Resolved;
use super::source::BlockSource;
use super::visited::Duplicates;
use super::walk::{Visit, Walk};
use crate::car::writer::{begin_section, header};
use crate::{
    Child, Entity, EntityKind, Link, MAX_BLOCK_BYTES, Piece, Verified, codec, dag_pb_links, is_identity, is_leaf, links,
};

/// Blocks below this size are copied to a buffer and sent together.
const SMALL_BLOCK_BYTES: usize = 16 * 1024;
const BUFFER_BYTES: usize = 64 * 1024;

/// Which blocks a CAR file contains, in addition to those that prove the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Only the block at the end of the path.
    Block,
    /// The blocks that are needed to read a part of a file, or to list a directory.
    Entity(ByteRange),
    /// The whole DAG.
    All,
}

/// A part of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteRange {
    /// The first byte. Negative numbers count from the end of the file.
    pub first: i64,
    /// The last byte. Negative numbers count from the end of the file. `None` means the end.
    pub last: Option<i64>,
}

impl ByteRange {
    pub const ALL: ByteRange = ByteRange { first: 0, last: None };

    /// Converts this range to positions in a file of `size` bytes. The result is empty if the range lies outside the
    /// file.
    pub fn within(self, size: u64) -> Range<u64> {
        let position = |at: i64| match u64::try_from(at) {
            Ok(at) => Some(at),
            Err(_) => size.checked_sub(at.unsigned_abs()),
        };
        let start = position(self.first).unwrap_or(0);
        let end = match self.last {
            None => size,
            Some(last) => position(last).map_or(0, |last| last.saturating_add(1).min(size)),
        };
        start.min(end)..end
    }
}

/// Returns a CAR file in depth-first order. Its root is the CID at the end of the path.
pub fn write_car<S: BlockSource>(
    source: S,
    resolved: &Resolved,
    scope: Scope,
    duplicates: Duplicates,
) -> impl Stream<Item = Result<Bytes, ReadError>> + Send + use<S> {
    write(source, resolved, scope, duplicates, false)
}

/// Returns a whole DAG with the same bytes as `ipfs dag export`, which also has the blocks of identity CIDs.
pub fn write_export<S: BlockSource>(
    source: S,
    cid: Cid,
) -> impl Stream<Item = Result<Bytes, ReadError>> + Send + use<S> {
    let resolved = Resolved { cid, roots: vec![cid], proof: Vec::new(), remainder: Vec::new() };
    write(source, &resolved, Scope::All, Duplicates::Omit, true)
}

fn write<S: BlockSource>(
    source: S,
    resolved: &Resolved,
    scope: Scope,
    duplicates: Duplicates,
    sends_inline: bool,
) -> impl Stream<Item = Result<Bytes, ReadError>> + Send + use<S> {
    let source = ReadAhead::new(source, (scope == Scope::All).then_some(resolved.cid), duplicates);
    let mut walk = match duplicates {
        Duplicates::Send => Walk::new(source),
        Duplicates::Omit => Walk::without_repetition(source),
    };
    let target = match scope {
        Scope::Block => Need::Block,
        Scope::Entity(range) => Need::Entity(range),
        Scope::All => Need::All,
    };
    let mut first: Vec<Visit<Need>> = resolved.proof.iter().map(|cid| visit(*cid, Need::Block)).collect();
    first.push(visit(resolved.cid, target));
    walk.push(first.into_iter());

    let writer = Writer { walk, buffer: BytesMut::from(header(&resolved.cid).as_slice()), large: None, sends_inline };
    stream::try_unfold(writer, |mut writer| async move { Ok(writer.next().await?.map(|data| (data, writer))) })
}

/// Why a block is visited. The reason determines which of its children are needed.
enum Need {
    Block,
    Entity(ByteRange),
    FilePart(Expected),
    Shard(u32),
    All,
}

impl Need {
    /// Whether this visit adds all children of the block that any visit can need.
    fn has_all_children(&self) -> bool {
        match self {
            Need::All | Need::Shard(_) => true,
            Need::FilePart(expected) => expected.is_whole(),
            // Only blocks on the path are visited for these reasons, and each of them occurs only once.
            Need::Block | Need::Entity(_) => false,
        }
    }
}

fn visit(cid: Cid, need: Need) -> Visit<Need> {
    Visit { cid, expected_bytes: MAX_BLOCK_BYTES as u64, tag: need }
}

struct Writer<S> {
    /// Whether the blocks of identity CIDs are sent, although the CIDs contain their data.
    sends_inline: bool,
    walk: Walk<S, Need>,
    buffer: BytesMut,
    /// The data of a large block, to be sent after `buffer`.
    large: Option<Bytes>,
}

impl<S: BlockSource> Writer<S> {
    async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        while self.large.is_none() && self.buffer.len() < BUFFER_BYTES {
            // Send the buffered blocks now, so that they do not wait for a slow source.
            if !self.buffer.is_empty() && !self.walk.is_ready() {
                break;
            }
            let Some((need, block)) = self.walk.next().await? else { break };
            self.add(need, block)?;
        }
        if !self.buffer.is_empty() {
            return Ok(Some(self.buffer.split().freeze()));
        }
        Ok(self.large.take())
    }

    fn add(&mut self, need: Need, block: Verified) -> Result<(), ReadError> {
        let is_new = match &mut self.walk.visited {
            Some(visited) => {
                if need.has_all_children() {
                    visited.add_node(block.cid())?;
                }
                visited.add_block(block.cid())?
            }
            None => true,
        };
        self.follow(need, &block)?;
        if !is_new || (is_identity(block.cid()) && !self.sends_inline) {
            return Ok(());
        }

        let cid = *block.cid();
        let data = block.into_data();
        let mut section = Vec::with_capacity(cid.encoded_len() + 4);
        begin_section(&cid, data.len(), &mut section);
        self.buffer.put_slice(&section);
        if data.len() < SMALL_BLOCK_BYTES {
            self.buffer.put_slice(&data);
        } else {
            self.large = Some(data);
        }
        Ok(())
    }

    /// Decides which children of a block are needed, and adds them to the walk.
    fn follow(&mut self, need: Need, block: &Verified) -> Result<(), ReadError> {
        let cid = block.cid();
        let data = block.data();
        match need {
            Need::Block => {}
            Need::All if is_leaf(cid) => {}
            Need::All => {
                // The links of dag-pb nodes contain the sizes of the linked subtrees. With these sizes, small blocks can
                // be requested together.
                if cid.codec() == codec::DAG_PB
                    && let Ok(sized) = dag_pb_links(cid, data)
                {
                    let visit = |link: Link| Visit { cid: link.cid, expected_bytes: link.dag_bytes, tag: Need::All };
                    self.walk.push(sized.into_iter().map(visit));
                } else {
                    self.walk.push(links(cid, data)?.into_iter().map(|cid| visit(cid, Need::All)));
                }
            }
            Need::Entity(range) => match Entity::decode(cid, data)?.kind {
                EntityKind::File(node) => {
                    let (_, pieces) = node.select(&range.within(node.size_bytes()));
                    self.push_parts(pieces);
                }
                EntityKind::Shard(shard) => self.push_shards(shard.children(), 0),
                EntityKind::Directory(_) | EntityKind::Symlink { .. } | EntityKind::Other(_) => {}
            },
            Need::FilePart(expected) => {
                let (_, pieces) = expected.decode(block)?.select(&expected.range);
                self.push_parts(pieces);
            }
            Need::Shard(depth) => {
                let shard = shard_of(cid, Entity::decode(cid, data)?.kind, depth)?;
                self.push_shards(shard.children(), depth);
            }
        }
        Ok(())
    }

    fn push_parts(&mut self, pieces: Vec<Piece>) {
        let visits = visits(pieces).map(|part| Visit {
            cid: part.cid,
            expected_bytes: part.expected_bytes,
            tag: Need::FilePart(part.tag),
        });
        self.walk.push(visits);
    }

    fn push_shards(&mut self, children: impl Iterator<Item = Child>, depth: u32) {
        let shards = children.filter_map(|child| match child {
            Child::Shard(cid) => Some(cid),
            Child::Entry(_) => None,
        });
        let visits = below(shards.collect(), depth).map(|shard| Visit {
            cid: shard.cid,
            expected_bytes: shard.expected_bytes,
            tag: Need::Shard(shard.tag),
        });
        self.walk.push(visits);
    }
}

#[cfg(test)]
mod range_tests {
    use super::*;

    #[test]
    fn byte_ranges_may_count_from_the_end_and_are_cut_to_the_file() {
        let within = |first, last| ByteRange { first, last }.within(1026);
        assert_eq!(within(0, None), 0..1026);
        assert_eq!(within(512, Some(1023)), 512..1024);
        assert_eq!(within(-5, None), 1021..1026);
        assert_eq!(within(-9999, Some(-3)), 0..1024);
        assert_eq!(within(0, Some(0)), 0..1);
        assert!(within(2000, None).is_empty() && within(5, Some(4)).is_empty() && within(0, Some(-9999)).is_empty());
        assert!(ByteRange::ALL.within(0).is_empty());
    }
}
