//! Runs the embedded node's part in the IPFS network, with the whole cluster as its content.

mod choice;
pub mod config;
mod duties;
mod members;
mod pacing;
pub mod trial;
mod web_address;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use ipfs_gateway::Denylist;
use ipfs_network::exchange::{BlockExchange as _, Want};
use ipfs_network::{Content, Mode, Network};
use ipfs_node::EmbeddedNode;
use ipfs_node::Reader;
use ipfs_unixfs::{Verified, codec};
use pinfold_common::model::peerset::{PeerInfo, PeerState, PeersHandle};
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_proto::connector::tracker_client::TrackerClient;
use pinfold_proto::connector::{NetworkState, TrackerStatusCall};
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types;
use prost::Message as _;
use tokio::sync::watch;

use self::duties::Duties;
use self::members::Members;
pub use self::web_address::WebAddress;
use crate::node::PeerExchange;
use crate::tracker::plan::item::{Assignment, Item, PinsetEntry};
use crate::tracker::store::Store;

const STATUS_DEADLINE: Duration = Duration::from_secs(2);

/// What the network needs besides the tracker's table.
pub struct Participant {
    pub node: EmbeddedNode,
    pub network: Network,
    pub others: Arc<PeerExchange>,
    pub denylist: Denylist,
    pub web_address: WebAddress,
}

impl Participant {
    /// `monitor` is the address of this peer's monitor.
    pub async fn run(self, store: Store, channels: Channels, monitor: String, peers: PeersHandle, shutdown: Shutdown) {
        let network = self.network.clone();
        let (updates, members) = watch::channel(Members::default());
        let duties = network.announcer().cloned().map(|announcer| Duties {
            store: store.clone(),
            announcer,
            members: members.clone(),
        });
        let web_address = self.web_address.clone();
        let announcing = async {
            if let Some(duties) = duties {
                tokio::join!(duties.run(), web_address.announce(&network));
            }
        };
        let content =
            Arc::new(ClusterContent { parts: self, store, members, channels: channels.clone(), peers: peers.clone() });
        let work = async {
            tokio::join!(network.run(content), announcing, members::follow(channels, monitor, peers, updates))
        };
        shutdown.race(work).await;
    }
}

pub fn state(network: &Network) -> NetworkState {
    let addresses = &network.swarm().addresses;
    let findability = network.findability();
    NetworkState {
        public: network.config().mode == Mode::Public,
        listening: addresses.listening.iter().map(ToString::to_string).collect(),
        public_addresses: addresses.public().iter().map(ToString::to_string).collect(),
        reachable: addresses.is_reachable(),
        only_self_checked: addresses.is_only_self_checked(),
        dht_servers: network.known_servers() as u64,
        private_swarm: network.config().swarm_key.is_some(),
        relay_addresses: addresses.relayed().iter().map(ToString::to_string).collect(),
        upnp_port: addresses.mapped_port().map(u32::from),
        upnp_problem: findability.upnp_problem.unwrap_or_default(),
        web_addresses: addresses.web().iter().map(ToString::to_string).collect(),
        web_problem: addresses.web_problem().unwrap_or_default(),
        closest_servers: findability.servers as u32,
        informed_servers: findability.informed_servers as u32,
        overdue_keys: network.announcer().map_or(0, |announcer| announcer.overdue_keys()),
    }
}

struct ClusterContent {
    parts: Participant,
    store: Store,
    members: watch::Receiver<Members>,
    channels: Channels,
    peers: PeersHandle,
}

impl ClusterContent {
    async fn rows(&self, cids: &[Vec<u8>]) -> Result<HashMap<CidBytes, Item>> {
        self.store.get(CidBytes::of_list(cids)).await.map_err(|error| Error::internal(error.to_string()))
    }

    /// The CIDs of the pins of which a peer has a complete copy. Empty if it does not answer.
    async fn complete_on(&self, peer: &PeerInfo, pins: &[Item]) -> Vec<Vec<u8>> {
        let id = peer.peer_id.to_bytes();
        let is_held = |item: &&Item| {
            let Ok(pin) = types::Pin::decode(item.pin.as_slice()) else { return false };
            matches!(PinsetEntry::of(&pin, PeerBytes::of(&id)).assignment, Assignment::Local | Assignment::Leaving)
        };
        let cids: Vec<Vec<u8>> = pins.iter().filter(is_held).map(|item| item.cid.to_vec()).collect();
        if cids.is_empty() {
            return cids;
        }

        let channel = self.channels.to(ServiceKind::Connector, &peer.peer_id, &peer.addresses.connector);
        let mut tracker = TrackerClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let request = TrackerStatusCall { cids, min_index: 0, with_verified: false };
        let reply = call("read the status of pins", STATUS_DEADLINE, tracker.status(request)).await.unwrap_or_default();
        let pinned =
            reply.infos.into_iter().filter(|info| TrackerStatus::from_proto(info.status) == TrackerStatus::Pinned);
        pinned.map(|info| info.cid).collect()
    }
}

/// Whether a denylist names a block by any of its CIDs. The hashes in older denylists include the codec, which whoever asks
/// for the block can choose freely.
pub fn is_denied(denylist: &Denylist, cid: &Cid) -> bool {
    let documents = [codec::DAG_CBOR, codec::DAG_JSON].map(|codec| Cid::new_v1(codec, *cid.hash()));
    equivalent_cids(cid).chain(documents).any(|cid| denylist.blocks(&cid))
}

#[async_trait]
impl Content for ClusterContent {
    fn is_member(&self, node: &PeerId) -> bool {
        self.members.borrow().nodes.contains(node)
    }

    fn allows(&self, cid: &Cid) -> bool {
        !is_denied(&self.parts.denylist, cid)
    }

    async fn sizes(&self, cids: &[Cid]) -> Result<Vec<Option<u64>>> {
        Ok(self.parts.node.needed(cids, Reader::Stranger).await?.into_iter().map(|(_, size)| size).collect())
    }

    async fn read(&self, cids: &[Cid]) -> Result<Vec<Option<Verified>>> {
        Ok(self.parts.node.read_public(cids).await?)
    }

    async fn pin_modes(&self, cids: &[Cid]) -> Result<Vec<Option<PinMode>>> {
        let keys: Vec<Vec<u8>> = cids.iter().flat_map(equivalent_cids).map(|cid| cid.to_bytes()).collect();
        let items = self.rows(&keys).await?;
        let needed = self.parts.node.needed(cids, Reader::Stranger).await?;
        let mode = |(cid, (is_needed, _)): (&Cid, (bool, _))| {
            let pins = equivalent_cids(cid).filter_map(|cid| items.get(&cid.to_bytes().into()));
            let modes = pins.filter(|item| item.assignment != Assignment::Removed).filter_map(Item::public_mode);
            match modes.max_by_key(|mode| *mode == PinMode::Recursive) {
                None if is_needed => Some(PinMode::Recursive),
                strongest => strongest,
            }
        };
        Ok(cids.iter().zip(needed).map(mode).collect())
    }

    async fn are_complete(&self, pins: &[Cid]) -> Result<Vec<bool>> {
        let keys: Vec<Vec<u8>> = pins.iter().map(Cid::to_bytes).collect();
        let (complete, open): (Vec<Item>, Vec<Item>) =
            self.rows(&keys).await?.into_values().partition(Item::is_complete);
        let view = self.peers.current();
        let own = self.channels.own();
        let others = view.peerset.peers.iter().filter(|peer| peer.peer_id != own && peer.state != PeerState::Away);
        let answers = join_all(others.map(|peer| self.complete_on(peer, &open))).await;
        let complete: HashSet<Vec<u8>> =
            complete.into_iter().map(|item| item.cid.into()).chain(answers.into_iter().flatten()).collect();
        Ok(keys.iter().map(|key| complete.contains(key)).collect())
    }

    async fn fetch_from_member(&self, want: Want) -> Option<Verified> {
        self.parts.others.fetch_for_stranger(want).await.ok().flatten()
    }
}

/// The usual CIDs of a block. Others may ask for it by any of them.
pub fn equivalent_cids(cid: &Cid) -> impl Iterator<Item = Cid> + use<> {
    let cid = *cid;
    let hash = *cid.hash();
    let others = [Cid::new_v1(codec::RAW, hash), Cid::new_v1(codec::DAG_PB, hash)].into_iter().chain(Cid::new_v0(hash));
    std::iter::once(cid).chain(others.filter(move |other| *other != cid))
}
