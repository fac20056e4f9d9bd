//! Imports a CAR file with one root. Blocks are verified and stored unchanged. Rejects incomplete DAGs, unlike IPFS
//! Cluster.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};

use bytes::Bytes;
use futures::Stream;
use ipfs_unixfs::car::{CarReader, links, unixfs_size};
use ipfs_unixfs::{Block, is_identity};
use pinfold_common::ids::{Cid, cid_from_bytes};
use pinfold_common::{Error, Result};

use super::importer::{QUEUE_BYTES, next_input};
use super::upload::Upload;
use super::{Event, Input};

/// Maximum number of blocks in one file, and of linked blocks that have not arrived yet.
const MAX_CAR_BLOCKS: usize = 1 << 20;
/// Approximate memory of an entry in [`Contents::present`].
const PRESENT_BYTES: usize = 40;
/// Approximate memory of an entry in [`Contents::missing`].
const MISSING_BYTES: usize = 140;

/// Stores the blocks of the first file, and returns its root. Further entries are ignored.
pub(super) async fn import<S>(input: &mut S, upload: &mut Upload<'_>) -> Result<Cid>
where
    S: Stream<Item = Result<Input>> + Unpin,
{
    let name = match next_input(input).await? {
        Some(Input::File { path, .. }) => path,
        Some(Input::Directory { .. } | Input::Symlink { .. } | Input::Data(_) | Input::EndOfFile) => {
            return Err(Error::invalid("expected CAR file is not of type file"));
        }
        None => return Err(Error::invalid("add: nothing to add")),
    };
    let mut reader = CarReader::default();
    let mut contents = Contents::new();
    let mut memory = upload.budget().reservation();
    let (mut bytes, mut size, mut root_block) = (0, 0, None);
    loop {
        let root_bytes = root_block.as_ref().map_or(0, |root: &Block| root.data.len());
        memory.resize(QUEUE_BYTES + contents.memory_bytes() + reader.memory_bytes() + root_bytes).await?;
        match next_input(input).await? {
            Some(Input::Data(data)) => reader.feed(&data),
            Some(Input::EndOfFile) => break,
            Some(Input::Directory { .. } | Input::File { .. } | Input::Symlink { .. }) | None => {
                return Err(Error::invalid("add: the upload ended before the end of the CAR file"));
            }
        }
        while let Some(block) = reader.next_block()? {
            bytes += block.data.len() as u64;
            if contents.add(&block)? {
                if reader.root() == Some(&block.cid) {
                    size = unixfs_size(&block);
                    // Keep the root for the end, because an upload must end with it. Copy its data, because a reference
                    // would keep the whole buffer with the other blocks in memory.
                    root_block = Some(Block { cid: block.cid, data: Bytes::copy_from_slice(&block.data) });
                } else {
                    upload.put(block).await?;
                }
            }
        }
    }
    let root = reader.finish()?;
    contents.check(&root)?;
    if let Some(block) = root_block {
        upload.put(block).await?;
    }
    while next_input(input).await?.is_some() {}
    upload.emit(Event::Added { name, cid: root, bytes: Some(bytes), size, allocations: upload.allocations() }).await?;
    Ok(root)
}

/// Tracks which blocks have arrived, and which linked blocks are missing. To save memory, a block is identified by a
/// 128-bit hash. The hash has a random key, so that nobody can construct a collision.
struct Contents {
    keys: [RandomState; 2],
    present: HashSet<u128>,
    /// The binary CIDs, for error messages.
    missing: HashMap<u128, Box<[u8]>>,
}

impl Contents {
    fn new() -> Contents {
        Contents { keys: [RandomState::new(), RandomState::new()], present: HashSet::new(), missing: HashMap::new() }
    }

    /// Records a block and its links. Returns whether the block is new.
    fn add(&mut self, block: &Block) -> Result<bool> {
        let key = self.key(&block.cid);
        if !self.present.insert(key) {
            return Ok(false);
        }
        self.missing.remove(&key);
        for link in links(block)? {
            let key = self.key(&link);
            if !self.present.contains(&key) {
                self.missing.entry(key).or_insert_with(|| link.to_bytes().into_boxed_slice());
            }
        }
        if self.present.len() > MAX_CAR_BLOCKS || self.missing.len() > MAX_CAR_BLOCKS {
            return Err(Error::invalid(format!(
                "car: more than {MAX_CAR_BLOCKS} blocks, or links to more than {MAX_CAR_BLOCKS} \
                 blocks that have not arrived yet"
            )));
        }
        Ok(true)
    }

    fn memory_bytes(&self) -> usize {
        self.present.len() * PRESENT_BYTES + self.missing.len() * MISSING_BYTES
    }

    fn check(&self, root: &Cid) -> Result<()> {
        if !self.present.contains(&self.key(root)) || is_identity(root) {
            return Err(Error::invalid(format!("car: the root {root} is not in the file")));
        }
        match self.missing.values().next() {
            None => Ok(()),
            Some(one) => {
                let (count, one) = (self.missing.len(), cid_from_bytes(one)?);
                Err(Error::invalid(format!("car: {count} linked blocks are not in the file, for example {one}")))
            }
        }
    }

    /// The key ignores the CID version, because CIDs of both versions can name the same block.
    fn key(&self, cid: &Cid) -> u128 {
        let block = (cid.codec(), cid.hash().code(), cid.hash().digest());
        let [high, low] = self.keys.each_ref().map(|key| u128::from(key.hash_one(block)));
        high << 64 | low
    }
}
