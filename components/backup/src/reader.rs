//! Reads the content of pins from a target, for a restore.

use std::collections::HashSet;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::Verified;
use pinfold_common::Result;
use pinfold_common::pin::Pin;

use crate::catalog::{Access, Catalog};
use crate::read::read_reached;
use crate::snapshot::Snapshot;
use crate::target::Target;
use crate::walk::{Gaps, walk, walk_on};

pub struct Reader {
    target: Target,
    catalog: Catalog,
    /// See [`Snapshot::unfinished`].
    unfinished: HashSet<Vec<u8>>,
}

/// What a target has of some pins.
pub struct Content<'a> {
    /// What the backup lacks, although the cluster once had it.
    pub missing: Gaps,
    /// What the cluster did not have either.
    pub unfinished: Gaps,
    /// The other blocks, in groups. A block that is damaged or cannot be read is `None`.
    pub blocks: BoxStream<'a, Result<Vec<Option<Verified>>>>,
}

impl Reader {
    pub async fn open(target: &Target, snapshot: &Snapshot) -> Result<Reader> {
        let catalog = Catalog::load(target, Access::Read).await?;
        Ok(Reader { target: target.clone(), catalog, unfinished: snapshot.unfinished() })
    }

    pub async fn read(&mut self, pins: &[Pin]) -> Result<Content<'_>> {
        self.catalog.forget_reached().await?;
        let (missing, postponed) = walk(&mut self.catalog, pins.iter().cloned().map(Ok), &self.unfinished).await?;
        let unfinished = walk_on(&mut self.catalog, postponed).await?;

        let runs = read_reached(&self.target, &mut self.catalog, |_| true);
        let blocks = runs.map_ok(|run| run.blocks.into_iter().map(|(_, found)| found.into_block()).collect()).boxed();
        Ok(Content { missing, unfinished, blocks })
    }
}
