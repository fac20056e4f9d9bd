//! Gets blocks from the connectors of the cluster, for copies, repairs and reads alike.
//!
//! A [`Fetch`] splits a list of blocks into short requests, and gives them to the peers that have the DAG. All fetches
//! of a process share one `link` to each peer, which limits the bytes in flight. A request fails only after silence,
//! and what it has not delivered is requested again.

mod arrival;
mod dag;
mod fetch;
mod link;
mod request;
mod window;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use moka::sync::Cache;
use parking_lot::Mutex;
use pinfold_common::model::peerset::{PeerState, PeersHandle};
use pinfold_common::rpc::channel::Channels;
use pinfold_common::{Cid, PeerId};

pub use self::arrival::{Arrivals, Awaited};
use self::dag::Dag;
pub use self::fetch::{Fetch, Shortfall, Step};
use self::link::Link;

/// Maximum number of CIDs in one request.
pub const MAX_CIDS: usize = 256;
/// Maximum number of DAGs whose holders are remembered, and the time after which an unused one is forgotten.
const MAX_DAGS: u64 = 4096;
const DAG_IDLE_TIME: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The blocks go to the disk, in any order. They come from all holders.
    Copy,
    /// A client waits for the blocks, so they pass the copies.
    Read,
    /// The same, but without content whose pin has been removed.
    PublicRead,
}

pub struct Wanted {
    pub cids: Vec<Cid>,
    /// A DAG that contains the blocks. A peer that had one of its blocks probably has the others too.
    pub root: Option<Cid>,
    /// A peer that a reader asks before all others, unless it knows a much faster holder.
    pub first_peer: Option<PeerId>,
    pub purpose: Purpose,
}

/// Clones share their connections and their limits.
#[derive(Clone)]
pub struct Transfers(Arc<Shared>);

struct Shared {
    channels: Channels,
    peers: PeersHandle,
    /// The address of this peer's connector, if it is asked too.
    own_connector: Option<String>,
    links: Mutex<HashMap<PeerId, Arc<Link>>>,
    dags: Cache<Cid, Arc<Dag>>,
}

/// A peer that can be asked.
#[derive(Clone)]
struct Candidate {
    id: PeerId,
    name: String,
    address: String,
    is_away: bool,
    /// Whether it is the connector of this peer.
    is_own: bool,
    link: Arc<Link>,
}

impl Transfers {
    /// `own_connector` is the address of this peer's connector. Without it, only other peers are asked.
    pub fn new(channels: Channels, peers: PeersHandle, own_connector: Option<String>) -> Transfers {
        let dags = Cache::builder().max_capacity(MAX_DAGS).time_to_idle(DAG_IDLE_TIME).build();
        Transfers(Arc::new(Shared { channels, peers, own_connector, links: Mutex::default(), dags }))
    }

    /// Nothing is requested before the first call of [`Fetch::next`].
    pub fn fetch(&self, wanted: Wanted) -> Fetch {
        let dag = match wanted.root {
            Some(root) => self.0.dags.get_with(root, Arc::default),
            None => Arc::default(),
        };
        Fetch::new(self.candidates(), dag, wanted)
    }

    /// Peers that have failed come last. They may have returned, but each one that has not delays a search.
    fn candidates(&self) -> Vec<Candidate> {
        let Shared { channels, peers, own_connector, links, .. } = &*self.0;
        let view = peers.current();
        let mut links = links.lock();
        if links.len() > view.peerset.peers.len() {
            links.retain(|peer, _| view.peerset.get(peer).is_some());
        }

        let mut candidates = Vec::new();
        for peer in view.peerset.peers.iter().filter(|peer| peer.state != PeerState::Removed) {
            let is_own = peer.peer_id == channels.own();
            let address = if is_own { own_connector.as_ref() } else { Some(&peer.addresses.connector) };
            let Some(address) = address.filter(|address| !address.is_empty()) else { continue };
            let link = links.entry(peer.peer_id).or_insert_with(|| Arc::new(Link::new(channels))).clone();
            candidates.push(Candidate {
                id: peer.peer_id,
                name: if peer.name.is_empty() { peer.peer_id.to_string() } else { peer.name.clone() },
                address: address.clone(),
                is_away: peer.state == PeerState::Away,
                is_own,
                link,
            });
        }
        candidates.sort_by_key(|candidate| candidate.is_away);
        candidates
    }
}
