//! Finds out how much of a partially downloaded file is correct, without fetching its content again. Only the inner
//! nodes of its DAG are fetched.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;
use ipfs_unixfs::content::{BlockSource, ReadError, load};
use ipfs_unixfs::{
    Attributes, CidFormat, EntityKind, FileBuilder, FileNode, HashFunction, Layout, MAX_BLOCK_BYTES, Verified, codec,
};
use pinfold_base::Cid;

/// Returns the number of correct bytes at the start of `file`.
pub async fn verified_bytes<S: BlockSource>(blocks: &S, root: &FileNode, file: &File) -> Result<u64, ReadError> {
    let mut node = root.clone();
    let mut pending = Vec::new();
    let mut at = 0;
    loop {
        let (data, parts) = node.select(&(0..node.size_bytes()));
        if !data.is_empty() && read(file, at, data.len()).as_ref() != Some(&data) {
            return Ok(at);
        }
        at += data.len() as u64;
        pending.extend(parts.into_iter().rev());
        node = loop {
            let Some(part) = pending.pop() else { return Ok(at) };
            let small = usize::try_from(part.bytes).ok().filter(|bytes| *bytes <= MAX_BLOCK_BYTES);
            match small.map(|bytes| read(file, at, bytes)) {
                Some(Some(data)) if is_leaf_with(&part.cid, &data) => {
                    at += part.bytes;
                    continue;
                }
                Some(Some(_) | None) if part.cid.codec() == codec::RAW => return Ok(at),
                // This block is not a correct leaf. It may be an inner node, whose children can still be correct.
                Some(Some(_) | None) | None => {}
            }
            match load(blocks, &part.cid).await?.kind {
                EntityKind::File(inner) if inner.size_bytes() == part.bytes => break inner,
                // Stop at an invalid block. The download will report the problem.
                EntityKind::File(_)
                | EntityKind::Directory(_)
                | EntityKind::Shard(_)
                | EntityKind::Symlink { .. }
                | EntityKind::Other(_) => return Ok(at),
            }
        };
    }
}

/// Returns `None` if the file is too short or cannot be read.
fn read(file: &File, at: u64, bytes: usize) -> Option<Bytes> {
    let mut data = vec![0; bytes];
    file.read_exact_at(&mut data, at).ok()?;
    Some(data.into())
}

/// Whether the block with this CID contains exactly this data, either as raw bytes or in a UnixFS node without
/// metadata.
pub fn is_leaf_with(cid: &Cid, data: &Bytes) -> bool {
    match (cid.codec(), HashFunction::of_hash(cid.hash())) {
        (codec::DAG_PB, Some(hash)) => {
            let format = CidFormat { hash, raw_leaves: false, ..CidFormat::V1 };
            [Layout::Balanced, Layout::Trickle].into_iter().any(|layout| {
                let mut blocks = Vec::new();
                let mut builder = FileBuilder::new(format, layout, Attributes::default());
                builder.push(data.clone(), &mut blocks);
                builder.finish(&mut blocks);
                // In both layouts, the first block is the leaf.
                blocks.first().is_some_and(|leaf| leaf.cid.hash() == cid.hash())
            })
        }
        (codec::RAW, Some(_)) => Verified::check(*cid, data.clone()).is_ok(),
        (_, Some(_) | None) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::Write as _;
    use std::sync::{Arc, Mutex};

    use pinfold_base::{Error, Result};

    use super::*;

    /// Blocks in memory, with a record of those that were read.
    #[derive(Clone, Default)]
    struct Memory {
        blocks: Arc<BTreeMap<Cid, Bytes>>,
        read: Arc<Mutex<Vec<Cid>>>,
    }

    impl BlockSource for Memory {
        async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
            self.read.lock().unwrap().push(cids[0]);
            let data = self.blocks.get(&cids[0]).ok_or_else(|| Error::not_found("no such block"))?;
            Ok(vec![Verified::check(cids[0], data.clone())?])
        }
    }

    const CHUNK_BYTES: usize = 100;
    const CHUNKS: usize = 1000;

    async fn add(layout: Layout, raw_leaves: bool) -> (Memory, FileNode, Vec<u8>) {
        let format = CidFormat { raw_leaves, ..CidFormat::V1 };
        let (mut builder, mut blocks) = (FileBuilder::new(format, layout, Attributes::default()), Vec::new());
        let content: Vec<u8> = (0..CHUNKS * CHUNK_BYTES).map(|at| (at / CHUNK_BYTES * 7 + at) as u8).collect();
        for chunk in content.chunks(CHUNK_BYTES) {
            builder.push(Bytes::copy_from_slice(chunk), &mut blocks);
        }
        let root = builder.finish(&mut blocks).cid;
        let blocks = blocks.into_iter().map(|block| (block.cid, block.data)).collect();
        let memory = Memory { blocks: Arc::new(blocks), ..Memory::default() };
        let EntityKind::File(node) = load(&memory, &root).await.unwrap().kind else { panic!("not a file") };
        memory.read.lock().unwrap().clear();
        (memory, node, content)
    }

    async fn check(memory: &Memory, node: &FileNode, saved: &[u8]) -> u64 {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(saved).unwrap();
        verified_bytes(memory, node, &file).await.unwrap()
    }

    // guarantees: D11
    #[tokio::test]
    async fn a_file_is_correct_up_to_its_end_or_its_first_damaged_chunk() {
        for (layout, raw_leaves) in [(Layout::Balanced, true), (Layout::Balanced, false), (Layout::Trickle, false)] {
            let (memory, node, content) = add(layout, raw_leaves).await;
            let size = content.len();
            assert_eq!(check(&memory, &node, &content).await, size as u64);
            let read = memory.read.lock().unwrap().len();
            assert!(read < CHUNKS / 20, "{read} blocks read, although only inner nodes are needed");
            assert_eq!(check(&memory, &node, &content[..12_345]).await, 12_300);
            assert_eq!(check(&memory, &node, &[]).await, 0);
            let mut damaged = content.clone();
            damaged[54_321] ^= 1;
            assert_eq!(check(&memory, &node, &damaged).await, 54_300);
        }
    }
}
