//! Brings the ends of the packs into the index after a start. A power cut may have cost the index its newest commits, so
//! they can have blocks and holds that were acknowledged.

use std::collections::HashMap;
use std::io;

use super::homes::Home;
use super::{Shared, Store};
use crate::key::Key;
use crate::packs::Place;
use crate::{Result, StoreError};

#[derive(Default)]
pub(super) struct Replay {
    /// The packs up to this number are from earlier processes. In later packs, the index lacks only failed writes.
    pub last_pack: u32,
    /// While the disk refuses the replay: where the blocks are, and whether there are holds. This is one pack at most.
    blocks: HashMap<Key, Home>,
    has_holds: bool,
}

impl Replay {
    pub fn home(&self, key: &Key) -> Option<Home> {
        self.blocks.get(key).cloned()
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
            if let Err(error) =
                self.shared.in_thread(move |shared| remember(shared, Place { pack, offset: start })).await
            {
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
    let mut replay = shared.replay.lock();
    replay.has_holds |= !scanned.holds.is_empty();
    for entry in scanned.blocks {
        let home = Home::Pack { place: Place { offset: entry.offset, ..start }, size: entry.header.data_bytes.into() };
        replay.blocks.insert(entry.header.key, home);
    }
    Ok(())
}
