//! Kubo and the other peers as the source of the gateway. Kubo is asked only for what it has on its disk.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt as _, stream};
use ipfs_gateway::{AnyBlockSource, Neighbour, Search, Standing};
use ipfs_network::exchange::Want;
use ipfs_node::{NodeError, Sources};
use ipfs_unixfs::Verified;
use ipfs_unixfs::content::BlockSource;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::{Cid, Error, PeerId, Result};

use super::holders::Holders;
use super::pinset::Pinset;
use crate::node::IpfsNode;

/// Timeout for fetching one block.
const BLOCK_DEADLINE: Duration = Duration::from_secs(30);
/// Number of blocks of one reader that are fetched in parallel.
const PARALLEL_FETCHES: usize = 8;

pub struct BesideKubo {
    pub kubo: Arc<dyn IpfsNode>,
    pub peers: Arc<Sources>,
    pub holders: Holders,
    pub pinset: Pinset,
}

#[async_trait]
impl ipfs_gateway::Node for BesideKubo {
    async fn id(&self) -> Result<PeerId> {
        Ok(self.kubo.id().await?.peer_id)
    }

    fn blocks(&self, root: Cid, search: Search, memory: ReaderMemory) -> AnyBlockSource {
        let peers = (search == Search::AllSources).then(|| self.peers.clone());
        self.pinset.awaiting(Blocks { kubo: self.kubo.clone(), peers, root, memory }, root, search)
    }

    async fn has_block(&self, cid: &Cid) -> Result<bool> {
        Ok(self.kubo.get_block_local(cid).await?.is_some())
    }

    async fn standing(&self, root: &Cid) -> Result<Standing> {
        self.pinset.standing(root, &self.holders).await
    }

    async fn neighbours(&self, cid: Option<&Cid>) -> Vec<Neighbour> {
        self.holders.ask(cid).await
    }
}

#[derive(Clone)]
struct Blocks {
    kubo: Arc<dyn IpfsNode>,
    peers: Option<Arc<Sources>>,
    root: Cid,
    memory: ReaderMemory,
}

impl Blocks {
    /// If Kubo is down, the other peers may still have the block.
    async fn block(&self, cid: Cid) -> Result<Verified> {
        let data = match (self.kubo.get_block_local(&cid).await, &self.peers) {
            (Ok(Some(data)), _) => data,
            (local, Some(peers)) => match (peers.read(Want { cid, root: self.root }, BLOCK_DEADLINE).await, local) {
                (Err(NodeError::NoProviders(_)), Err(of_kubo)) if of_kubo.is_node_trouble() => {
                    return Err(Error::unavailable(format!("block {cid}: this peer's IPFS node does not answer")));
                }
                (fetched, _) => fetched?.into_data(),
            },
            (_, None) => return Err(Error::not_found(format!("block {cid}: not on this node's disk"))),
        };
        Ok(Verified::unchanged(cid, self.memory.hold(data)))
    }
}

impl BlockSource for Blocks {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        let mut fetches = stream::iter(cids).map(|cid| self.block(cid)).buffered(PARALLEL_FETCHES);
        let mut blocks = Vec::new();
        while let Some(block) = fetches.next().await {
            match block {
                Ok(block) => blocks.push(block),
                Err(error) if blocks.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        Ok(blocks)
    }

    fn memory(&self) -> ReaderMemory {
        self.memory.clone()
    }
}
