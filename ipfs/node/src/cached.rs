//! The cache as a source for pins, so that content which has just been read is not fetched again.

use async_trait::async_trait;
use futures::stream::{self, BoxStream, StreamExt as _};
use ipfs_blockstore::store::Store;
use ipfs_network::Result;
use ipfs_network::exchange::{BlockExchange, Streamed, Want};
use ipfs_unixfs::content::check_in_background;
use ipfs_unixfs::{Block, Verified};
use pinfold_base::Cid;

const PARALLEL_READS: usize = 8;

#[derive(Clone)]
pub struct Cached(pub Store);

impl Cached {
    /// The checksum of the cache proves no copy, so the block is hashed.
    async fn read(self, cid: Cid) -> Option<Verified> {
        let data = self.0.cached_run(&[cid]).await.pop()?.into_data();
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
