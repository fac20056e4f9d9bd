//! Reads the content of pins from a target, for a restore.

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::Verified;
use pinfold_common::Result;
use pinfold_common::pin::Pin;

use crate::catalog::{Access, Catalog};
use crate::read::read_reached;
use crate::target::Target;
use crate::walk::{Gaps, walk};

pub struct Reader {
    target: Target,
    catalog: Catalog,
}

impl Reader {
    pub async fn open(target: &Target) -> Result<Reader> {
        Ok(Reader { target: target.clone(), catalog: Catalog::load(target, Access::Read).await? })
    }

    /// Returns what the target lacks of these pins, and their other blocks in groups. A block that is damaged or
    /// cannot be read is `None`.
    pub async fn read(&mut self, pins: &[Pin]) -> Result<(Gaps, BoxStream<'_, Result<Vec<Option<Verified>>>>)> {
        self.catalog.forget_reached().await?;
        let gaps = walk(&mut self.catalog, pins.iter().cloned().map(Ok)).await?;
        let runs = read_reached(&self.target, &mut self.catalog, |_| true);
        Ok((gaps, runs.map_ok(|run| run.blocks.into_iter().map(|(_, found)| found.into_block()).collect()).boxed()))
    }
}
