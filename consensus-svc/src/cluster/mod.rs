//! The data that all parts of this service share: the replicated state, the Raft node, the connections to other peers,
//! and the current leader.

pub mod changes;
pub mod credits;
mod forwarding;
pub mod holdings;
mod leader;
mod leader_calls;
pub mod successions;
pub mod view;
mod whole_requests;

use std::sync::Arc;

pub use forwarding::{Origin, Retry, Route};
pub use leader::{Leader, Leadership, track_leader};
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES};
use pinfold_common::security::tls::{ServiceKind, Tls};
use pinfold_common::{Error, PeerId, Result};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::monitor::monitor_client::MonitorClient;
use tokio::sync::watch;
use tonic::transport::Channel;
pub use whole_requests::whole;

use self::successions::Successions;
use crate::config::Config;
use crate::raft::Node;
use crate::store::{self, State};

/// This peer's view of its cluster.
pub struct Cluster {
    pub config: Config,
    pub own: PeerId,
    pub own_bytes: PeerBytes,
    pub node_id: u64,
    pub state: State,
    pub raft: Node,
    pub tls: Arc<Tls>,
    pub channels: Channels,
    pub leadership: watch::Receiver<Leadership>,
    pub successions: Successions,
    pub copies: view::CopyView,
    /// Locked while the leader admits what counts against a quota, so that each decision sees the earlier ones.
    pub quota_turn: tokio::sync::Mutex<()>,
    pub credits: crate::cluster::credits::Credits,
}

impl Cluster {
    pub fn own_monitor(&self) -> MonitorClient<Channel> {
        let channel = self.channels.to(ServiceKind::Monitor, &self.own, &self.config.own_monitor);
        MonitorClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Returns the address of a peer's consensus service from the peerset, or else from Raft's configuration. The
    /// peerset has no addresses while this peer is joining, and no longer has the address of a leader that was just
    /// removed.
    pub fn consensus_address(&self, peer: &PeerId) -> Result<String> {
        let facts = self.state.facts();
        let row = facts.peers.member(&peer.into());
        let by_row = row.and_then(|row| row.addresses.as_ref()).map(|addresses| addresses.consensus.clone());
        let by_raft = || {
            let status = self.raft.status();
            let nodes = &status.borrow().nodes;
            nodes.values().find(|node| node.peer_id == *peer).map(|node| node.address.clone())
        };
        let address = by_row.or_else(by_raft).filter(|address| !address.is_empty());
        address.ok_or_else(|| Error::unavailable(format!("the address of peer {peer} is unknown")))
    }

    pub fn consensus_channel(&self, peer: &PeerId) -> Result<Channel> {
        Ok(self.channels.to(ServiceKind::Consensus, peer, &self.consensus_address(peer)?))
    }
}

/// The error for a failed read of the local state.
pub fn unreadable(error: store::Error) -> Error {
    let message = format!("read the pinset: {error}");
    Error::internal(message)
}
