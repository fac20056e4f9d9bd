//! The connectors of the other peers, as a source of blocks for an IPFS node.

use async_trait::async_trait;
use futures::stream::{self, BoxStream, StreamExt as _};
use ipfs_network::exchange::{BlockExchange, Streamed, Want};
use ipfs_network::{FetchError, Result};
use ipfs_unixfs::Verified;
use pinfold_common::Cid;
use pinfold_common::model::peerset::PeersHandle;
use pinfold_common::rpc::channel::Channels;
use pinfold_transfer::{Fetch, Purpose, Shortfall, Step, Transfers, Wanted};

pub struct PeerExchange(Transfers);

impl PeerExchange {
    pub fn new(channels: Channels, peers: PeersHandle) -> PeerExchange {
        PeerExchange(Transfers::new(channels, peers, None))
    }

    fn begin(&self, root: Cid, cids: Vec<Cid>, purpose: Purpose) -> Fetch {
        self.0.fetch(Wanted { cids, root: Some(root), first_peer: None, purpose })
    }

    async fn fetch_one(&self, want: Want, purpose: Purpose) -> Result<Option<Verified>> {
        let mut blocks = self.begin(want.root, vec![want.cid], purpose).in_order().boxed();
        match blocks.next().await.transpose() {
            Ok(found) => Ok(found.map(|(_, block)| block)),
            Err(Shortfall { failures, .. }) if failures.is_empty() => Ok(None),
            Err(Shortfall { failures, is_worth_waiting: true }) => Err(FetchError::Busy(failures.join("; "))),
            Err(Shortfall { failures, is_worth_waiting: false }) => Err(FetchError::Down(failures.join("; "))),
        }
    }
}

#[async_trait]
impl BlockExchange for PeerExchange {
    fn name(&self) -> &'static str {
        "other peers"
    }

    async fn fetch(&self, want: Want) -> Result<Option<Verified>> {
        self.fetch_one(want, Purpose::Copy).await
    }

    async fn fetch_for_member(&self, want: Want) -> Result<Option<Verified>> {
        self.fetch_one(want, Purpose::Read).await
    }

    async fn fetch_for_stranger(&self, want: Want) -> Result<Option<Verified>> {
        self.fetch_one(want, Purpose::PublicRead).await
    }

    fn fetch_many(&self, root: Cid, cids: Vec<Cid>) -> BoxStream<'static, Streamed> {
        let steps = stream::unfold(self.begin(root, cids, Purpose::Copy), |mut fetch| async move {
            loop {
                let streamed = match fetch.next().await? {
                    Step::Block { block, .. } => Streamed::Block(block),
                    Step::Waiting => Streamed::Waiting,
                    Step::LeftOut { .. } if fetch.shortfall().is_worth_waiting => Streamed::Interrupted,
                    Step::LeftOut { .. } => continue,
                };
                return Some((streamed, fetch));
            }
        });
        steps.boxed()
    }
}
