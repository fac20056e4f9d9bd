//! Finds out what the entries of a folder are.

use bstr::BString;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use pinfold_base::Cid;

use super::ReadError;
use super::source::{BlockSource, read_block};
use crate::{Attributes, Entity, EntityKind, Link, codec, is_identity};

/// Limits of one request. The size is approximate.
const BATCH_BLOCKS: usize = 64;
const BATCH_BYTES: u64 = 1024 * 1024;
const PARALLEL_BATCHES: usize = 4;
/// Larger DAGs are assumed to begin with a small block.
const MAX_LEAF_BYTES: u64 = 1024 * 1024 + 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub cid: Cid,
    pub kind: EntryKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryKind {
    File { bytes: u64 },
    Folder,
    Symlink { target: BString },
    Other,
}

impl Entry {
    pub fn new(cid: Cid, kind: &EntityKind) -> Entry {
        let kind = match kind {
            EntityKind::File(node) => EntryKind::File { bytes: node.size_bytes() },
            EntityKind::Directory(_) | EntityKind::Shard(_) => EntryKind::Folder,
            EntityKind::Symlink { target } => EntryKind::Symlink { target: target.to_vec().into() },
            EntityKind::Other(_) => EntryKind::Other,
        };
        Entry { cid, kind }
    }
}

/// Returns one entry for each link. Reads their first blocks, except for raw blocks, which are always files.
pub async fn describe<S: BlockSource>(source: &S, links: &[Link]) -> Result<Vec<Entry>, ReadError> {
    Ok(describe_with_attributes(source, links).await?.into_iter().map(|(entry, _)| entry).collect())
}

pub async fn describe_with_attributes<S: BlockSource>(
    source: &S,
    links: &[Link],
) -> Result<Vec<(Entry, Attributes)>, ReadError> {
    let mut batches: Vec<Vec<Link>> = Vec::new();
    let mut bytes = 0;
    for link in links {
        match batches.last_mut().filter(|batch| batch.len() < BATCH_BLOCKS && bytes < BATCH_BYTES) {
            Some(batch) => batch.push(link.clone()),
            None => {
                batches.push(vec![link.clone()]);
                bytes = 0;
            }
        }
        if link.dag_bytes <= MAX_LEAF_BYTES {
            bytes += link.dag_bytes;
        }
    }
    let source = source.clone();
    let described = stream::iter(batches).map(move |batch| describe_batch(source.clone(), batch));
    described.buffered(PARALLEL_BATCHES).try_concat().await
}

async fn describe_batch<S: BlockSource>(source: S, links: Vec<Link>) -> Result<Vec<(Entry, Attributes)>, ReadError> {
    let is_stored = |link: &&Link| link.cid.codec() != codec::RAW && !is_identity(&link.cid);
    let mut entries = Vec::with_capacity(links.len());
    let mut blocks = Vec::new().into_iter();
    for (at, link) in links.iter().enumerate() {
        if link.cid.codec() == codec::RAW {
            entries.push((
                Entry { cid: link.cid, kind: EntryKind::File { bytes: link.dag_bytes } },
                Attributes::default(),
            ));
            continue;
        }
        if is_stored(&link) && blocks.len() == 0 {
            blocks =
                source.blocks(links[at..].iter().filter(is_stored).map(|link| link.cid).collect()).await?.into_iter();
        }
        let fetched = if is_stored(&link) { blocks.next() } else { None };
        let block = match fetched {
            Some(block) => block,
            None => read_block(&source, &link.cid).await?,
        };
        let entity = Entity::decode(block.cid(), block.data())?;
        entries.push((Entry::new(link.cid, &entity.kind), entity.attributes));
    }
    Ok(entries)
}
