//! Turns the paths in the arguments of a call into CIDs and blocks.

use pinfold_common::{Cid, Result};

use super::Call;
use crate::config::NodeKind;
use crate::operations::{NameLookUp, PathReader, Search, clean_path};

impl Call<'_> {
    pub(super) fn is_offline(&self) -> Result<bool> {
        Ok(self.query.flag("offline", false)? || self.query.flag("local", false)?)
    }

    pub(super) fn blocks(&self) -> Result<PathReader> {
        let search = Search {
            fetches: self.config.fetches,
            is_offline: self.is_offline()?,
            has_timeout: self.deadline.is_some(),
        };
        self.operations.path_reader(&self.user, self.memory.clone(), search)
    }

    /// Returns the CID to which the path of a pin leads. Unless the call is offline, this may ask the IPFS network.
    pub(super) async fn cid_of(&self, path: &str) -> Result<Cid> {
        let path = clean_path(path)?;
        match self.config.node {
            NodeKind::Kubo => self.operations.resolve(&self.user, &path).await,
            NodeKind::Embedded if self.config.fetches || self.is_offline()? => {
                Ok(self.blocks()?.follow(&path).await?.cid)
            }
            NodeKind::Embedded => {
                let immutable = self.operations.without_name(&self.user, &path, NameLookUp::default()).await?;
                self.operations.resolve(&self.user, &immutable).await
            }
        }
    }

    /// Resolves the name at the start of a path, as the option `recursive` demands.
    pub(super) async fn resolve_name(&self, path: &str) -> Result<String> {
        let is_one_step = !self.query.flag("recursive", true)?;
        let how = NameLookUp { is_offline: self.is_offline()?, is_one_step, is_fresh: true };
        self.operations.without_name(&self.user, path, how).await
    }
}
