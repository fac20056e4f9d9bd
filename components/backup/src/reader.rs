//! Reads the content of pins from a target, for a restore.

use std::collections::HashSet;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::Verified;
use pinfold_common::model::pin::Pin;
use pinfold_common::{Cid, Error, Result};

use crate::catalog::{Access, Catalog};
use crate::read::{Run, read_reached};
use crate::snapshot::Snapshot;
use crate::target::Target;
use crate::walk::{Gaps, walk, walk_on};

pub struct Reader {
    target: Target,
    catalog: Catalog,
    /// See [`Snapshot::unfinished`].
    unfinished: HashSet<Vec<u8>>,
    /// Set once blocks have been left out, because the server does not hand out their pack.
    pub withheld: Option<Error>,
}

/// What a target has of some pins, without the blocks that earlier pins have needed.
pub struct Content<'a> {
    /// What the backup lacks, although the cluster once had it.
    pub missing: Gaps,
    /// What the cluster did not have either.
    pub unfinished: Gaps,
    /// The size of `blocks`.
    pub bytes: u64,
    /// The earlier pin with which these seem to share the most.
    pub closest_pin: Option<Cid>,
    /// The other blocks, in groups. A block that is damaged or cannot be read is `None`.
    pub blocks: BoxStream<'a, Result<Vec<Option<Verified>>>>,
}

impl Reader {
    pub async fn open(target: &Target, snapshot: &Snapshot) -> Result<Reader> {
        let catalog = Catalog::load(target, Access::Read).await?;
        Ok(Reader { target: target.clone(), catalog, unfinished: snapshot.unfinished(), withheld: None })
    }

    pub async fn read(&mut self, pins: &[Pin]) -> Result<Content<'_>> {
        self.catalog.begin_part();
        let (missing, postponed) = walk(&mut self.catalog, pins.iter().cloned().map(Ok), &self.unfinished).await?;
        let unfinished = walk_on(&mut self.catalog, postponed).await?;
        let bytes = self.catalog.part_bytes().await?;
        let closest_pin = self.catalog.closest_pin().and_then(|pin| Cid::try_from(pin).ok());

        if missing.blocks > 0 && self.withheld.is_none() {
            self.withheld = self.catalog.packs.iter().find_map(|pack| pack.withheld.clone());
        }
        let runs = read_reached(&self.target, &mut self.catalog, |_| true);
        let blocks_of = |run: Run| {
            let withheld = run.withheld();
            let mut blocks: Vec<_> = run.blocks.into_iter().map(|(_, found)| found.into_block()).collect();
            if withheld.is_some() && blocks.iter().any(Option::is_none) {
                blocks.retain(Option::is_some);
                self.withheld = withheld;
            }
            blocks
        };
        let blocks = runs.map_ok(blocks_of).boxed();
        Ok(Content { missing, unfinished, bytes, closest_pin, blocks })
    }

    /// Says that the blocks of the last [`read`](Reader::read) have not arrived, so that later pins get them again.
    pub async fn take_back(&mut self) -> Result<()> {
        self.catalog.forget_part().await
    }
}
