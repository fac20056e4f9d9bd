//! Content that was uploaded without a pin. The methods of the same names in [`Store`](ipfs_blockstore::store::Store) have
//! the details.

use std::time::Duration;

use ipfs_blockstore::store::{KeptUpload, UnpinnedSums};
use pinfold_base::Cid;

use crate::{EmbeddedNode, Result};

impl EmbeddedNode {
    pub fn unpinned_sums(&self) -> UnpinnedSums {
        self.0.store.unpinned_sums()
    }

    pub async fn unpinned_after(&self, after: i64, user: Option<&str>) -> Result<Vec<KeptUpload>> {
        Ok(self.0.store.unpinned_after(after, user).await?)
    }

    /// When this returns, the released blocks count as garbage.
    pub async fn release_unpinned(&self, ids: &[i64]) -> Result<()> {
        if !ids.is_empty() {
            self.0.store.end_temp_pins().await?;
            self.0.store.release_unpinned(ids).await?;
            self.0.store.settle().await?;
        }
        Ok(())
    }

    pub async fn release_unpinned_within(&self, roots: &[Cid], user: Option<&str>) -> Result<()> {
        Ok(self.0.store.release_unpinned_within(roots, user).await?)
    }

    pub async fn measure_unpinned(&self) -> Result<u64> {
        Ok(self.0.store.measure_unpinned().await?)
    }

    pub async fn save_unpinned_list(&self) -> Result<()> {
        Ok(self.0.store.save_unpinned_list().await?)
    }

    pub async fn lack_of_pins(&self) -> Result<u64> {
        // What failed uploads have left goes first.
        self.0.store.end_temp_pins().await?;
        Ok(self.0.store.lack_of_pins())
    }

    /// Returns its size, and for how long its oldest part has been garbage.
    pub async fn never_pinned_garbage(&self) -> Result<(u64, Duration)> {
        let (bytes, released_at) = self.0.store.never_pinned_garbage().await?;
        Ok((bytes, Duration::from_secs(u64::try_from(self.running_time() - released_at).unwrap_or(0))))
    }
}
