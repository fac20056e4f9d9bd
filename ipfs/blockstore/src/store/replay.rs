//! Brings the ends of the packs into the index after a start. A power cut may have cost the index its newest commits, so
//! they can have blocks and holds that were acknowledged.

use std::collections::{HashMap, HashSet};
use std::io;

use ipfs_unixfs::stored_links;
use pinfold_base::Cid;

use super::homes::{Home, HomeReader};
use super::{Shared, Store};
use crate::key::Key;
use crate::packs::Place;
use crate::packs::record::Entry;
use crate::{Result, StoreError};

#[derive(Default)]
pub(super) struct Replay {
    /// The packs up to this number are from earlier processes. In later packs, the index lacks only failed writes.
    pub last_pack: u32,
    /// While the disk refuses the replay: where the blocks are, and whether there are holds. This is one pack of each disk.
    blocks: HashMap<Key, Home>,
    /// The blocks that the public holds lead to.
    public: HashSet<Key>,
    has_holds: bool,
}

impl Replay {
    pub fn home(&self, key: &Key) -> Option<Home> {
        self.blocks.get(key).cloned()
    }

    pub fn is_public(&self, key: &Key) -> bool {
        self.public.contains(key)
    }

    pub fn finish(&mut self) {
        *self = Replay { last_pack: self.last_pack, ..Replay::default() };
    }
}

impl Store {
    /// A full, failing or read-only disk does not keep the store from opening. A rebuild indexes the packs later.
    pub(super) async fn replay(&self) -> Result<()> {
        if self.is_rebuilding() {
            return Ok(());
        }
        if !self.shared.options.is_read_only {
            let replayed = async {
                // A process that was killed may have left commits that are visible, but not on disk.
                self.shared.run("sync the index", self.shared.database.sync()).await?;
                self.index_packs(None).await
            };
            match replayed.await {
                Err(error @ StoreError::Closed(_)) => return Err(error),
                Err(error) => tracing::warn!(%error, "cannot close the last packs; retrying later"),
                Ok(()) => return Ok(()),
            }
        }
        for (pack, indexed) in self.shared.run("list packs", self.unclosed_packs()).await? {
            let Some(start) = indexed else { continue };
            let remembering = move |shared: &Shared| remember(shared, Place { pack, offset: start });
            if let Err(error) = self.shared.on_disk(self.shared.packs.disk(pack).as_ref(), remembering).await {
                tracing::warn!(%error, pack, "cannot read the end of a pack");
            }
        }
        Ok(())
    }

    /// Fails while garbage may belong to a hold that the index lacks.
    pub(super) async fn replay_holds(&self) -> Result<()> {
        if self.shared.replay.lock().has_holds {
            self.index_packs(None).await?;
        }
        Ok(())
    }
}

fn remember(shared: &Shared, start: Place) -> io::Result<()> {
    let Some(file) = shared.packs.for_reading(start.pack)? else { return Ok(()) };
    let scanned = file.scan(start.offset..Place::MAX_OFFSET)?;
    let public_holds = scanned.holds.iter().filter(|hold| !hold.privacy.is_private());
    let roots: Vec<Cid> = public_holds.filter_map(|hold| hold.root(&scanned.blocks)).collect();
    let home = |entry: Entry| {
        let place = Place { offset: entry.offset, ..start };
        (entry.header.key, Home::Pack { place, size: entry.header.data_bytes.into() })
    };
    let blocks: HashMap<Key, Home> = scanned.blocks.into_iter().map(home).collect();
    let public = below(shared, roots, &blocks);

    let mut replay = shared.replay.lock();
    replay.has_holds |= !scanned.holds.is_empty();
    replay.blocks.extend(blocks);
    replay.public.extend(public);
    Ok(())
}

/// Returns what can be reached from the roots through these blocks.
fn below(shared: &Shared, mut pending: Vec<Cid>, blocks: &HashMap<Key, Home>) -> HashSet<Key> {
    let mut reader = HomeReader::new(shared);
    let mut found = HashSet::new();
    while let Some(cid) = pending.pop() {
        let key = Key::of(&cid);
        if found.insert(key.clone())
            && let Some(home) = blocks.get(&key)
            && let Ok(Some(data)) = reader.read(&key, home.clone())
        {
            pending.extend(stored_links(&cid, &data.into()).unwrap_or_default());
        }
    }
    found
}
