//! Runs the embedded node's part in the IPFS network, with the whole cluster as its content.

mod choice;
pub mod config;
mod duties;
mod members;

use std::sync::Arc;

use async_trait::async_trait;
use ipfs_gateway::Denylist;
use ipfs_network::exchange::{BlockExchange as _, Want};
use ipfs_network::{Content, Mode, Network};
use ipfs_node::EmbeddedNode;
use ipfs_unixfs::{Verified, codec};
use pinfold_common::channel::Channels;
use pinfold_common::peerset::PeersHandle;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_proto::connector::NetworkState;
use tokio::sync::watch;

use self::duties::Duties;
use self::members::Members;
use crate::node::PeerExchange;
use crate::tracker::plan::item::Assignment;
use crate::tracker::store::Store;

/// What the network needs besides the tracker's table.
pub struct Participant {
    pub node: EmbeddedNode,
    pub network: Network,
    pub others: Arc<PeerExchange>,
    pub denylist: Denylist,
}

impl Participant {
    /// `monitor` is the address of this peer's monitor.
    pub async fn run(self, store: Store, channels: Channels, monitor: String, peers: PeersHandle, shutdown: Shutdown) {
        let (network, (updates, members)) = (self.network.clone(), watch::channel(Members::default()));
        let duties = network.announcer().cloned().map(|announcer| Duties {
            store: store.clone(),
            announcer,
            members: members.clone(),
        });
        let announcing = async {
            if let Some(duties) = duties {
                duties.run().await;
            }
        };
        let content = Arc::new(ClusterContent { parts: self, store, members });
        shutdown
            .race(async {
                tokio::join!(network.run(content), announcing, members::follow(channels, monitor, peers, updates))
            })
            .await;
    }
}

pub fn state(network: &Network) -> NetworkState {
    let addresses = &network.swarm().addresses;
    NetworkState {
        public: network.config().mode == Mode::Public,
        listening: addresses.listening.iter().map(ToString::to_string).collect(),
        public_addresses: addresses.public().iter().map(ToString::to_string).collect(),
        reachable: addresses.is_reachable(),
        dht_servers: network.known_servers() as u64,
        private_swarm: network.config().swarm_key.is_some(),
    }
}

struct ClusterContent {
    parts: Participant,
    store: Store,
    members: watch::Receiver<Members>,
}

#[async_trait]
impl Content for ClusterContent {
    fn is_member(&self, node: &PeerId) -> bool {
        self.members.borrow().nodes.contains(node)
    }

    fn allows(&self, cid: &Cid) -> bool {
        !spellings(cid).any(|cid| self.parts.denylist.blocks(&cid))
    }

    async fn sizes(&self, cids: &[Cid]) -> Result<Vec<Option<u64>>> {
        Ok(self.parts.node.public_sizes(cids).await?)
    }

    async fn read(&self, cids: &[Cid]) -> Result<Vec<Option<Verified>>> {
        Ok(self.parts.node.read_public(cids).await?)
    }

    async fn are_pinned(&self, cids: &[Cid]) -> Result<Vec<bool>> {
        let keys: Vec<Vec<u8>> = cids.iter().flat_map(spellings).map(|cid| cid.to_bytes()).collect();
        let items = self.store.get(&keys).await.map_err(|error| Error::internal(error.to_string()))?;
        let is_pin = |cid: Cid| items.get(&cid.to_bytes()).is_some_and(|item| item.assignment != Assignment::Removed);
        Ok(cids.iter().map(|cid| spellings(cid).any(is_pin)).collect())
    }

    async fn borrow(&self, want: Want) -> Option<Verified> {
        self.parts.others.fetch_for_stranger(want).await.ok().flatten()
    }
}

/// The usual CIDs of a block. Others may ask for it by any of them.
fn spellings(cid: &Cid) -> impl Iterator<Item = Cid> + use<> {
    let (cid, hash) = (*cid, *cid.hash());
    let others = [Cid::new_v1(codec::RAW, hash), Cid::new_v1(codec::DAG_PB, hash)].into_iter().chain(Cid::new_v0(hash));
    std::iter::once(cid).chain(others.filter(move |other| *other != cid))
}
