//! What a gateway needs from the IPFS node behind it.

use std::sync::Arc;

use async_trait::async_trait;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use ipfs_unixfs::Verified;
use ipfs_unixfs::content::BlockSource;
use multiaddr::Multiaddr;
use pinfold_base::memory::ReaderMemory;
use pinfold_base::{Cid, PeerId, Result};

#[async_trait]
pub trait Node: Send + Sync + 'static {
    async fn id(&self) -> Result<PeerId>;

    /// Returns the blocks of the DAG below `root`. Blocks in use count towards the limit of `memory`.
    fn blocks(&self, root: Cid, search: Search, memory: ReaderMemory) -> AnyBlockSource;

    /// Whether the block is on the node's own disk.
    async fn has_block(&self, cid: &Cid) -> Result<bool>;

    /// What the owner of the node has promised about this content.
    async fn standing(&self, root: &Cid) -> Result<Standing>;

    /// Returns the other nodes whose blocks this node serves, and asks them whether they have the block `cid`.
    async fn neighbours(&self, cid: Option<&Cid>) -> Vec<Neighbour>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    Pinned,
    /// It was pinned, and has been removed or purged.
    Removed,
    Unknown,
}

/// Where the node may look for blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Search {
    OwnDisk,
    /// Wherever its configuration allows.
    AllSources,
}

/// Another node with a gateway.
#[derive(Clone, Debug)]
pub struct Neighbour {
    pub id: PeerId,
    pub addresses: Vec<Multiaddr>,
    pub has_block: bool,
}

type Read = dyn Fn(Vec<Cid>) -> BoxFuture<'static, Result<Vec<Verified>>> + Send + Sync;

/// A [`BlockSource`] of any type.
#[derive(Clone)]
pub struct AnyBlockSource {
    read: Arc<Read>,
    memory: ReaderMemory,
}

impl AnyBlockSource {
    pub fn new(source: impl BlockSource) -> AnyBlockSource {
        let memory = source.memory();
        let read = move |cids| {
            let source = source.clone();
            async move { source.blocks(cids).await }.boxed()
        };
        AnyBlockSource { read: Arc::new(read), memory }
    }
}

impl BlockSource for AnyBlockSource {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        (self.read)(cids).await
    }

    fn memory(&self) -> ReaderMemory {
        self.memory.clone()
    }
}
