//! Tells the other members when this peer has hidden content. If this peer was late, they may have fetched that content
//! for strangers after they had emptied their caches.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use ipfs_node::EmbeddedNode;
use pinfold_common::model::peerset::{PeerInfo, PeerState, PeersHandle};
use pinfold_common::rpc::channel::{Channels, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::connector::PrivacyCall;
use pinfold_proto::connector::holdings_client::HoldingsClient;
use tokio::sync::Notify;

const PEER_DEADLINE: Duration = Duration::from_secs(5);
const PARALLEL_CALLS: usize = 16;
/// The changes of this time share one notice.
const PAUSE: Duration = Duration::from_secs(2);

/// All clones share their state.
#[derive(Clone)]
pub struct CacheNotices {
    channels: Channels,
    is_due: Arc<Notify>,
}

impl CacheNotices {
    pub fn new(channels: Channels) -> CacheNotices {
        CacheNotices { channels, is_due: Arc::default() }
    }

    pub fn request(&self) {
        self.is_due.notify_one();
    }

    pub async fn send(&self, node: &EmbeddedNode, peers: PeersHandle) {
        loop {
            self.is_due.notified().await;
            // After a failure, the node gives strangers nothing.
            let _ = node.store().finish_hiding().await;

            let view = peers.current();
            let is_told = |peer: &&PeerInfo| {
                view.has_had_private && peer.peer_id != self.channels.own() && peer.state != PeerState::Removed
            };
            let notices: Vec<_> = view.peerset.peers.iter().filter(is_told).map(|peer| self.tell(peer)).collect();
            stream::iter(notices).for_each_concurrent(PARALLEL_CALLS, |notice| notice).await;
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// A peer empties its cache with each report about privacy.
    async fn tell(&self, peer: &PeerInfo) {
        let channel = self.channels.to(ServiceKind::Connector, &peer.peer_id, &peer.addresses.connector);
        let mut client = HoldingsClient::new(channel);
        if let Err(error) = call("empty the cache", PEER_DEADLINE, client.privacy(PrivacyCall::default())).await {
            tracing::debug!(peer = peer.name, %error, "a peer was not told that content has been hidden");
        }
    }
}
