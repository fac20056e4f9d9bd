//! Reads files.

use std::ops::Range;

use bytes::Bytes;
use futures::stream::{self, Stream};
use pinfold_base::Cid;

use super::ReadError;
use super::source::{BlockSource, read_block};
use super::walk::{Visit, Walk};
use crate::{Entity, EntityKind, FileNode, InvalidBlock, Piece, Verified};

/// Number of bytes that may be read from blocks to get one byte of a file. Files from Kubo need fewer than 256, even if
/// each leaf contains only one byte. In a malicious file, it could be millions.
const MAX_BYTES_PER_BYTE: u64 = 1024;
/// Number of bytes that may always be read in addition. They are needed for the inner nodes above the first and the
/// last byte of a range, and for leaves that are only partly in the range.
const EXTRA_BYTES: u64 = 16 * 1024 * 1024;

/// Reads the block of a CID, and returns what it is: a file, a directory, or something else.
pub async fn load<S: BlockSource>(source: &S, cid: &Cid) -> Result<Entity, ReadError> {
    let block = read_block(source, cid).await?;
    Ok(Entity::decode(cid, block.data())?)
}

/// Reads a range of the file with the root `node`. Requests only the blocks that are needed for this range. Fails if
/// the blocks are much larger than the content in them.
pub fn read_file<S: BlockSource>(
    source: S,
    node: &FileNode,
    range: Range<u64>,
) -> impl Stream<Item = Result<Bytes, ReadError>> + Send + use<S> {
    let mut walk = Walk::new(source);
    let (first, pieces) = node.select(&range);
    walk.push(visits(pieces));
    let reader = FileReader { first, walk, allowed_bytes: EXTRA_BYTES };
    stream::try_unfold(reader, |mut reader| async move { Ok(reader.next().await?.map(|data| (data, reader))) })
}

struct FileReader<S> {
    /// The data in the root node itself, until it has been returned.
    first: Bytes,
    walk: Walk<S, Expected>,
    /// Number of bytes of blocks that may still be read. Content increases it.
    allowed_bytes: u64,
}

impl<S: BlockSource> FileReader<S> {
    async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        if !self.first.is_empty() {
            return Ok(Some(std::mem::take(&mut self.first)));
        }
        while let Some((expected, block)) = self.walk.next().await? {
            let (data, pieces) = expected.decode(&block)?.select(&expected.range);

            self.allowed_bytes += data.len() as u64 * MAX_BYTES_PER_BYTE;
            let block_bytes = block.data().len() as u64;
            if block_bytes > self.allowed_bytes {
                let reason = format!("the file needs over {MAX_BYTES_PER_BYTE} bytes of blocks per byte of content");
                return Err(InvalidBlock::new(block.cid(), reason).into());
            }
            self.allowed_bytes -= block_bytes;

            self.walk.push(visits(pieces));
            if !data.is_empty() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }
}

/// A part of a file, as its parent node describes it.
pub(super) struct Expected {
    /// Size of the content.
    bytes: u64,
    /// The part of the content to read.
    pub range: Range<u64>,
}

pub(super) fn visits(pieces: Vec<Piece>) -> impl DoubleEndedIterator<Item = Visit<Expected>> {
    pieces.into_iter().map(|Piece { cid, bytes, range }| Visit {
        cid,
        expected_bytes: bytes,
        tag: Expected { bytes, range },
    })
}

impl Expected {
    /// Whether `range` is the whole content.
    pub fn is_whole(&self) -> bool {
        self.range == (0..self.bytes)
    }

    /// Decodes the block. Fails if the size of its content differs from the size in the parent node, because the reader
    /// would then get more or less data than announced.
    pub fn decode(&self, block: &Verified) -> Result<FileNode, InvalidBlock> {
        let cid = block.cid();
        match Entity::decode(cid, block.data())?.kind {
            EntityKind::File(node) if node.size_bytes() == self.bytes => Ok(node),
            EntityKind::File(node) => {
                let reason =
                    format!("contains {} bytes of a file, but its parent node says {}", node.size_bytes(), self.bytes);
                Err(InvalidBlock::new(cid, reason))
            }
            EntityKind::Directory(_) | EntityKind::Shard(_) | EntityKind::Symlink { .. } | EntityKind::Other(_) => {
                Err(InvalidBlock::new(cid, "not a part of a file, although a file links to it"))
            }
        }
    }
}
