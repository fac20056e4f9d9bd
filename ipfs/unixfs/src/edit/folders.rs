//! The folder blocks that an editor has read or written.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use pinfold_base::{Cid, Error};

use super::error::too_large;
use super::{EditError, Result, Target};
use crate::content::BlockSource;
use crate::directory::{index_at, max_levels};
use crate::murmur3::murmur3_x64_64;
use crate::{
    Attributes, Block, Child, CidFormat, DirectoryEntries, Entity, EntityKind, InvalidBlock, Link, Node, Shard,
    Verified, codec, dag_pb_links,
};

/// Maximum size of all folder blocks that one editor reads and writes.
const MAX_BYTES: usize = 64 << 20;
/// Number of nodes of a sharded folder that are read together.
const NODES_AT_ONCE: usize = 32;
/// The size of the shortest name with the shortest CID that has a hash.
const MIN_ENTRY_BYTES: usize = 35;

pub type Entries = BTreeMap<Bytes, Target>;

/// A decoded block of a folder.
pub struct FolderBlock {
    pub layout: Layout,
    pub attributes: Attributes,
    pub bytes: usize,
}

pub enum Layout {
    Plain(Entries),
    Sharded { fanout: usize, slots: Slots },
}

pub type Slots = BTreeMap<usize, Slot>;

/// What an index of a sharded folder's node leads to.
#[derive(Clone)]
pub enum Slot {
    Entry(Bytes, Target),
    Node(Target),
}

pub struct Folders<S> {
    source: S,
    pub format: CidFormat,
    /// `None` for a block that belongs to no folder.
    decoded: HashMap<Cid, Option<Arc<FolderBlock>>>,
    written: HashMap<Cid, Bytes>,
    bytes: usize,
}

impl<S: BlockSource> Folders<S> {
    pub fn new(source: S, format: CidFormat) -> Folders<S> {
        Folders { source, format, decoded: HashMap::new(), written: HashMap::new(), bytes: 0 }
    }

    /// The top of the tree, whose size no link tells.
    pub async fn top(&mut self, cid: Cid) -> Result<Target> {
        let top = self.load(&cid).await?.ok_or(EditError::NotFolder(Vec::new()))?;
        let sizes: Vec<u64> = match &top.layout {
            Layout::Plain(entries) => entries.values().map(|entry| entry.dag_bytes).collect(),
            Layout::Sharded { slots, .. } => slots.values().map(|slot| slot.target().dag_bytes).collect(),
        };
        Ok(Target { cid, dag_bytes: sizes.into_iter().fold(top.bytes as u64, u64::saturating_add) })
    }

    pub async fn is_folder(&mut self, cid: &Cid) -> Result<bool> {
        Ok(self.load(cid).await?.is_some())
    }

    pub async fn load(&mut self, cid: &Cid) -> Result<Option<Arc<FolderBlock>>> {
        self.read(&[*cid]).await?;
        Ok(self.decoded.get(cid).cloned().flatten())
    }

    /// Loads a node of a sharded folder that lies below `level` others.
    pub async fn load_node(&mut self, cid: &Cid, level: usize, fanout: usize) -> Result<Slots> {
        match self.load(cid).await?.as_deref().map(|block| &block.layout) {
            Some(Layout::Sharded { fanout: own, slots }) if *own == fanout && level < max_levels(fanout) => {
                Ok(slots.clone())
            }
            Some(_) | None => Err(stray_node(cid)),
        }
    }

    async fn read(&mut self, cids: &[Cid]) -> Result<()> {
        let mut missing = Vec::new();
        for cid in cids.iter().filter(|cid| cid.codec() == codec::DAG_PB) {
            if self.decoded.contains_key(cid) {
                continue;
            }
            match self.written.get(cid).cloned().or_else(|| Verified::inline(cid).map(Verified::into_data)) {
                Some(data) => self.decode(*cid, &data)?,
                None => missing.push(*cid),
            }
        }
        while let Some(first) = missing.first() {
            let blocks = self.source.blocks(missing.clone()).await?;
            if blocks.is_empty() {
                return Err(Error::internal(format!("block {first}: the source returned nothing")).into());
            }
            for (cid, block) in missing.drain(..blocks.len().min(missing.len())).zip(blocks) {
                self.decode(cid, block.data())?;
            }
        }
        Ok(())
    }

    fn decode(&mut self, cid: Cid, data: &Bytes) -> Result<()> {
        let Entity { kind, attributes } = Entity::decode(&cid, data)?;
        let layout = match kind {
            EntityKind::Directory(links) => Some(plain(&cid, links)?),
            EntityKind::Shard(shard) => Some(sharded(&cid, &shard)?),
            EntityKind::File(_) | EntityKind::Symlink { .. } | EntityKind::Other(_) => None,
        };
        if layout.is_some() {
            self.count(data)?;
        }
        self.decoded.insert(cid, layout.map(|layout| Arc::new(FolderBlock { layout, attributes, bytes: data.len() })));
        Ok(())
    }

    fn count(&mut self, data: &Bytes) -> Result<()> {
        self.bytes += data.len();
        if self.bytes > MAX_BYTES { Err(too_large()) } else { Ok(()) }
    }

    /// `None` if there is no such entry, or no folder.
    pub async fn find(&mut self, folder: Cid, name: &Bytes) -> Result<Option<Target>> {
        let Some(mut block) = self.load(&folder).await? else { return Ok(None) };
        let hash = murmur3_x64_64(name);
        for level in 0.. {
            let slot = match &block.layout {
                Layout::Plain(entries) if level == 0 => return Ok(entries.get(name).copied()),
                Layout::Sharded { fanout, slots } if level < max_levels(*fanout) => {
                    slots.get(&index_at(hash, level, *fanout)).cloned()
                }
                Layout::Plain(_) | Layout::Sharded { .. } => break,
            };
            block = match slot {
                Some(Slot::Node(below)) => self.load(&below.cid).await?.ok_or_else(|| stray_node(&below.cid))?,
                Some(Slot::Entry(own, target)) if own == name => return Ok(Some(target)),
                Some(Slot::Entry(..)) | None => return Ok(None),
            };
        }
        Err(stray_node(&folder))
    }

    /// Returns all entries of a folder. Gives up as soon as `fits` refuses the size of their names and CIDs, and their
    /// number, as far as these are known.
    pub async fn list(&mut self, folder: Cid, fits: impl Fn(usize, usize) -> bool) -> Result<Option<Entries>> {
        let size = |name: &Bytes, target: &Target| name.len() + target.cid.encoded_len();
        let top = self.load(&folder).await?.ok_or_else(|| stray_node(&folder))?;
        let fanout = match &top.layout {
            Layout::Plain(entries) => {
                let bytes = entries.iter().map(|(name, target)| size(name, target)).sum();
                return Ok(fits(bytes, entries.len()).then(|| entries.clone()));
            }
            Layout::Sharded { fanout, .. } => *fanout,
        };

        let mut entries = Entries::new();
        let mut bytes = 0;
        let mut pending = VecDeque::from([(folder, 0)]);
        while let Some((cid, level)) = pending.pop_front() {
            if !self.decoded.contains_key(&cid) {
                let next = pending.iter().take(NODES_AT_ONCE - 1).map(|(cid, _)| *cid);
                self.read(&[cid].into_iter().chain(next).collect::<Vec<_>>()).await?;
            }
            let slots = self.load_node(&cid, level, fanout).await?;
            if slots.is_empty() && level > 0 {
                return Err(stray_node(&cid));
            }
            for slot in slots.into_values() {
                match slot {
                    Slot::Node(below) => pending.push_back((below.cid, level + 1)),
                    Slot::Entry(name, target) => {
                        bytes += size(&name, &target);
                        if entries.insert(name, target).is_some() {
                            return Err(repeated(&folder));
                        }
                    }
                }
            }
            // Each node below the top has at least two entries.
            let unread = 2 * pending.len();
            if !fits(bytes + unread * MIN_ENTRY_BYTES, entries.len() + unread) {
                return Ok(None);
            }
        }
        Ok(Some(entries))
    }

    /// Writes a folder as an upload does.
    pub fn write(&mut self, entries: DirectoryEntries, attributes: Attributes) -> Result<Target> {
        let mut top = None;
        for next in entries.into_blocks(self.format, attributes) {
            top = Some(self.keep(next?)?);
        }
        Ok(top.unwrap_or_else(|| unreachable!("a directory has at least one block")))
    }

    pub fn keep(&mut self, (block, node): (Block, Node)) -> Result<Target> {
        if !self.written.contains_key(&block.cid) {
            self.count(&block.data)?;
            self.written.insert(block.cid, block.data);
        }
        Ok(Target { cid: node.cid, dag_bytes: node.dag_bytes })
    }

    /// The written blocks to which `root` leads.
    pub fn into_blocks(mut self, root: &Cid) -> Result<Vec<Block>> {
        let mut blocks = Vec::new();
        let mut pending = vec![*root];
        while let Some(cid) = pending.pop() {
            let Some(data) = self.written.remove(&cid) else { continue };
            if !self.written.is_empty() {
                pending.extend(dag_pb_links(&cid, &data)?.into_iter().map(|link| link.cid));
            }
            blocks.push(Block { cid, data });
        }
        blocks.reverse();
        Ok(blocks)
    }
}

impl Slot {
    pub fn target(&self) -> &Target {
        let (Slot::Entry(_, target) | Slot::Node(target)) = self;
        target
    }
}

fn plain(cid: &Cid, links: Vec<Link>) -> Result<Layout> {
    let count = links.len();
    let entry = |Link { name, cid, dag_bytes }| (name, Target { cid, dag_bytes });
    let entries: Entries = links.into_iter().map(entry).collect();
    if entries.len() < count { Err(repeated(cid)) } else { Ok(Layout::Plain(entries)) }
}

fn sharded(cid: &Cid, shard: &Shard) -> Result<Layout> {
    let mut slots = Slots::new();
    for indexed in shard.indexed_children() {
        let (index, child, dag_bytes) = indexed.ok_or_else(|| InvalidBlock::new(cid, "a link has no valid index"))?;
        let slot = match child {
            Child::Entry(Link { name, cid, .. }) => Slot::Entry(name, Target { cid, dag_bytes }),
            Child::Shard(cid) => Slot::Node(Target { cid, dag_bytes }),
        };
        if slots.insert(index, slot).is_some() {
            return Err(repeated(cid));
        }
    }
    Ok(Layout::Sharded { fanout: shard.fanout(), slots })
}

/// An edit would lose one of the two.
fn repeated(cid: &Cid) -> EditError {
    InvalidBlock::new(cid, "the folder has an entry twice").into()
}

fn stray_node(cid: &Cid) -> EditError {
    InvalidBlock::new(cid, "not a node of the sharded directory that links to it").into()
}
