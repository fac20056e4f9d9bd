//! Keeps private blocks from strangers, and their CIDs from the sources outside of the cluster.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ipfs_blockstore::store::Reader;
use ipfs_network::exchange::Want;
use ipfs_unixfs::Verified;
use pinfold_base::Cid;
use tokio::time::timeout;

use crate::{EmbeddedNode, Inner, Result};

/// Maximum time for which a reader waits for the end of [`Seal::Starting`].
const START_DEADLINE: Duration = Duration::from_secs(10);

/// Whether strangers get the public blocks on the disk. They must not while the store may not know all that is private.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seal {
    Open,
    /// They wait.
    Starting,
    /// They get nothing.
    Closed,
}

impl EmbeddedNode {
    pub fn set_seal(&self, seal: Seal) {
        self.0.seal.send_replace(seal);
    }

    /// While this is set, users do not read from outside what a peer that does not answer may have.
    pub fn set_cluster_has_private(&self, has_private: bool) {
        self.0.cluster_has_private.store(has_private, Ordering::Relaxed);
    }

    pub fn seal(&self) -> Seal {
        *self.0.seal.borrow()
    }
}

impl Inner {
    pub(crate) async fn is_sealed(&self) -> bool {
        if *self.seal.borrow() == Seal::Starting {
            let _ = timeout(START_DEADLINE, self.seal.subscribe().wait_for(|seal| *seal != Seal::Starting)).await;
        }
        *self.seal.borrow() != Seal::Open
    }

    /// Reads the first blocks of a list, none of which has an identity CID.
    pub(crate) async fn read_stored(&self, cids: &[Cid], reader: Reader) -> Result<Vec<Option<Verified>>> {
        if reader != Reader::Member && self.is_sealed().await {
            return Ok(vec![None; cids.len()]);
        }
        Ok(self.store.get_run(cids, reader).await?)
    }

    /// Fetches a block that the store needs and has lost.
    pub(crate) async fn refetch(&self, want: Want, deadline: Duration) -> Result<Verified> {
        let stays_home = self.is_sealed().await || self.store.has_private(&[want.cid, want.root]).await?;
        let sources = if stays_home { &self.home } else { &self.sources };
        sources.fetch(want, deadline).await
    }
}
