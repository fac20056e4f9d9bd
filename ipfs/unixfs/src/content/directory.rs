//! Lists directories.

use std::collections::VecDeque;

use futures::stream::{self, Stream};
use pinfold_base::Cid;

use super::ReadError;
use super::source::BlockSource;
use super::walk::{Visit, Walk};
use crate::{Child, Entity, EntityKind, InvalidBlock, Link, Shard};

/// Expected size of a node of a sharded directory.
const SHARD_BYTES: u64 = 16 * 1024;
/// Maximum number of nodes on a path through a sharded directory: the hash of a name has 64 bits, and each level uses at
/// least 3 of them.
const MAX_DEPTH: u32 = 22;

/// Returns the entries of a directory. The entries of a sharded directory are sorted by the hashes of their names.
/// Fails if `kind` is not a directory.
pub fn list<S: BlockSource>(source: S, kind: EntityKind) -> impl Stream<Item = Result<Link, ReadError>> + Send {
    let mut walk = Walk::new(source);
    let first = match kind {
        EntityKind::Directory(links) => Ok(links.into()),
        EntityKind::Shard(shard) => Ok(take_entries(&shard, 0, &mut walk)),
        EntityKind::File(_) | EntityKind::Symlink { .. } | EntityKind::Other(_) => {
            Err(ReadError::Unsupported("not a directory".to_owned()))
        }
    };
    stream::try_unfold((first, walk), |(entries, mut walk): (Result<VecDeque<Link>, _>, _)| async move {
        let mut entries = entries?;
        let mut nodes = 0;
        loop {
            walk.set_caller_bytes(entries.capacity() * size_of::<Link>());
            if let Some(entry) = entries.pop_front() {
                return Ok(Some((entry, (Ok(entries), walk))));
            }

            let Some((depth, block)) = walk.next().await? else { return Ok(None) };
            // In a valid directory, every path leads to an entry after at most `MAX_DEPTH` nodes. Without this check, a
            // malicious directory could keep the reader busy forever: its nodes can link to the same nodes again and
            // again.
            nodes += 1;
            if nodes > MAX_DEPTH {
                return Err(InvalidBlock::new(block.cid(), "the nodes of the sharded directory have no entries").into());
            }
            let shard = shard_of(block.cid(), Entity::decode(block.cid(), block.data())?.kind, depth)?;
            entries = take_entries(&shard, depth, &mut walk);
        }
    })
}

/// Returns the entries in this node, and adds the nodes below it to the walk.
fn take_entries<S: BlockSource>(shard: &Shard, depth: u32, walk: &mut Walk<S, u32>) -> VecDeque<Link> {
    let mut entries = VecDeque::new();
    let mut shards = Vec::new();
    for child in shard.children() {
        match child {
            Child::Entry(entry) => entries.push_back(entry),
            Child::Shard(cid) => shards.push(cid),
        }
    }
    walk.push(below(shards, depth));
    entries
}

/// Creates visits for the children of a node at `depth` in a sharded directory. Each visit has the depth of its own
/// node as its tag.
pub(super) fn below(shards: Vec<Cid>, depth: u32) -> impl DoubleEndedIterator<Item = Visit<u32>> {
    shards.into_iter().map(move |cid| Visit { cid, expected_bytes: SHARD_BYTES, tag: depth + 1 })
}

/// Checks that a block is a node of a sharded directory, and that it is not nested too deeply.
pub(super) fn shard_of(cid: &Cid, kind: EntityKind, depth: u32) -> Result<Shard, InvalidBlock> {
    match kind {
        EntityKind::Shard(shard) if depth <= MAX_DEPTH => Ok(shard),
        EntityKind::Shard(_)
        | EntityKind::File(_)
        | EntityKind::Directory(_)
        | EntityKind::Symlink { .. }
        | EntityKind::Other(_) => Err(InvalidBlock::new(cid, "not a node of the sharded directory that links to it")),
    }
}
