//! The cache as a source for the pins of all peers, so that content which has just been read is not fetched again.

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use ipfs_blockstore::store::Store;
use ipfs_network::Result;
use ipfs_network::exchange::{BlockExchange, Streamed, Want};
use ipfs_unixfs::content::check_in_background;
use ipfs_unixfs::{Block, Verified};
use pinfold_base::Cid;

use crate::EmbeddedNode;
use crate::denied::Denied;

const PARALLEL_READS: usize = 8;
/// Maximum size of the cached blocks that are added to one run.
const RUN_BYTES: usize = 4 * 1024 * 1024;

impl EmbeddedNode {
    /// Fills the gaps in a result of [`get_run`](EmbeddedNode::get_run) for these CIDs from the cache. May shorten it.
    pub async fn add_cached(&self, cids: &[Cid], run: &mut Vec<Option<Bytes>>) {
        let cache = Cached { store: self.0.store.clone(), denied: self.0.denied.clone() };
        let mut added_bytes = 0;
        for (at, cid) in cids[..run.len()].iter().enumerate() {
            if added_bytes >= RUN_BYTES {
                return run.truncate(at);
            }
            if run[at].is_none() {
                run[at] = cache.clone().read(*cid).await.map(Verified::into_data);
                added_bytes += run[at].as_ref().map_or(0, Bytes::len);
            }
        }
    }
}

#[derive(Clone)]
pub struct Cached {
    pub store: Store,
    pub denied: Denied,
}

impl Cached {
    /// The checksum of the cache proves no copy, so the block is hashed.
    async fn read(self, cid: Cid) -> Option<Verified> {
        let data = self.store.cached_run(&[cid]).await.pop().filter(|_| !self.denied.contains(&cid))?.into_data();
        check_in_background(vec![Block { cid, data }]).await.pop()?.ok()
    }
}

#[async_trait]
impl BlockExchange for Cached {
    fn name(&self) -> &'static str {
        "the cache"
    }

    async fn fetch(&self, want: Want) -> Result<Option<Verified>> {
        Ok(self.clone().read(want.cid).await)
    }

    fn fetch_many(&self, _root: Cid, cids: Vec<Cid>) -> BoxStream<'static, Streamed> {
        let cache = self.clone();
        let reads = stream::iter(cids).map(move |cid| cache.clone().read(cid)).buffered(PARALLEL_READS);
        reads.filter_map(std::future::ready).map(Streamed::Block).boxed()
    }
}
