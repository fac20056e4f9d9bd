//! Writes one folder with some other entries. Of a sharded folder, it writes only the nodes that lead to these.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use pinfold_base::Error;

use super::folders::{Entries, Folders, Layout, Slot, Slots};
use super::{EditError, Result, Target};
use crate::content::BlockSource;
use crate::directory::{SHARDING_THRESHOLD_BYTES, ShardLinks, index_at, max_levels};
use crate::murmur3::murmur3_x64_64;
use crate::{Attributes, CidFormat, DirectoryEntries, DirectorySize};

/// The new targets of entries. `None` removes one.
pub type Updates = BTreeMap<Bytes, Option<Target>>;

#[derive(Clone)]
struct Update {
    hash: u64,
    name: Bytes,
    target: Option<Target>,
}

pub async fn folder<S: BlockSource>(folders: &mut Folders<S>, stored: Target, updates: &Updates) -> Result<Target> {
    let mut changed = Vec::new();
    let mut may_shrink = false;
    for (name, target) in updates {
        let before = folders.find(stored.cid, name).await?;
        if before != *target {
            may_shrink |= entry_size(folders.format, *target) < entry_size(folders.format, before);
            changed.push(Update { hash: murmur3_x64_64(name), name: name.clone(), target: *target });
        }
    }
    if changed.is_empty() {
        return Ok(stored);
    }

    let top = folders.load(&stored.cid).await?.ok_or(EditError::NotFolder(Vec::new()))?;

    let (fanout, slots) = match &top.layout {
        Layout::Plain(entries) => return folders.write(listed(updated(entries.clone(), changed)), top.attributes),
        Layout::Sharded { fanout, slots } => (*fanout, slots.clone()),
    };
    changed.sort_unstable_by_key(|update| update.hash);
    let mut trie = Trie { folders, fanout };
    let slots = trie.update(slots, 0, &changed).await?;
    let sharded = trie.write(&slots, top.attributes)?;
    if !may_shrink {
        return Ok(sharded);
    }

    let max_entries = folders.format.sharding.max_entries;
    match folders.list(sharded.cid, |bytes, count| bytes <= SHARDING_THRESHOLD_BYTES && count <= max_entries).await? {
        Some(entries) => folders.write(listed(entries), top.attributes),
        None => Ok(sharded),
    }
}

/// What an entry adds to the size of its folder, apart from its name.
fn entry_size(format: CidFormat, target: Option<Target>) -> Option<usize> {
    target.map(|target| match format.sharding.size {
        DirectorySize::NamesAndCids => target.cid.encoded_len(),
        DirectorySize::Block => target.cid.encoded_len() + prost::encoding::encoded_len_varint(target.dag_bytes),
    })
}

fn updated(mut entries: Entries, updates: Vec<Update>) -> Entries {
    for Update { name, target, .. } in updates {
        match target {
            Some(target) => entries.insert(name, target),
            None => entries.remove(&name),
        };
    }
    entries
}

fn listed(entries: Entries) -> DirectoryEntries {
    let mut listed = DirectoryEntries::default();
    for (name, target) in entries {
        listed.push(name, &target.cid.to_bytes(), target.dag_bytes);
    }
    listed
}

/// The nodes of one sharded folder.
struct Trie<'a, S> {
    folders: &'a mut Folders<S>,
    fanout: usize,
}

impl<S: BlockSource> Trie<'_, S> {
    /// Returns the slots of a node below `level` others, after updates that are sorted by their hashes.
    fn update<'a>(&'a mut self, mut slots: Slots, level: usize, updates: &'a [Update]) -> BoxFuture<'a, Result<Slots>> {
        async move {
            let fanout = self.fanout;
            let index = |update: &Update| index_at(update.hash, level, fanout);
            for group in updates.chunk_by(|one, other| index(one) == index(other)) {
                let at = index(&group[0]);
                let slot = self.update_slot(slots.remove(&at), level + 1, group).await?;
                slots.extend(slot.map(|slot| (at, slot)));
            }
            Ok(slots)
        }
        .boxed()
    }

    /// `level` is that of the node which the slot has, or may get.
    async fn update_slot(&mut self, slot: Option<Slot>, level: usize, updates: &[Update]) -> Result<Option<Slot>> {
        let below = match slot {
            Some(Slot::Node(node)) => {
                let slots = self.folders.load_node(&node.cid, level, self.fanout).await?;

                self.update(slots, level, updates).await?
            }
            Some(Slot::Entry(name, target)) if updates.iter().all(|update| update.name != name) => {
                let staying = Update { hash: murmur3_x64_64(&name), name, target: Some(target) };
                self.new_node(level, updates.iter().cloned().chain([staying])).await?
            }
            Some(Slot::Entry(..)) | None => self.new_node(level, updates.iter().cloned()).await?,
        };
        // A single entry needs no node of its own.
        match below.values().collect::<Vec<_>>()[..] {
            [] => Ok(None),
            [only @ Slot::Entry(..)] => Ok(Some(only.clone())),
            _ => Ok(Some(Slot::Node(self.write(&below, Attributes::default())?))),
        }
    }

    async fn new_node(&mut self, level: usize, updates: impl Iterator<Item = Update>) -> Result<Slots> {
        let mut entries: Vec<Update> = updates.filter(|update| update.target.is_some()).collect();
        entries.sort_unstable_by_key(|entry| entry.hash);
        match &entries[..] {
            [] => Ok(Slots::new()),
            // Its index does not matter, because it moves into the node above.
            [Update { name, target: Some(target), .. }] => Ok(Slots::from([(0, Slot::Entry(name.clone(), *target))])),
            _ if level < max_levels(self.fanout) => self.update(Slots::new(), level, &entries).await,
            _ => Err(Error::invalid("sharded directory: two names have the same hash").into()),
        }
    }

    fn write(&mut self, slots: &Slots, attributes: Attributes) -> Result<Target> {
        let mut links = ShardLinks::new(self.fanout);
        for (index, slot) in slots {
            let name: &[u8] = match slot {
                Slot::Entry(name, _) => name,
                Slot::Node(_) => b"",
            };
            links.push(*index, name, &slot.target().cid.to_bytes(), slot.target().dag_bytes);
        }
        self.folders.keep(links.close(self.folders.format, attributes))
    }
}
