//! Connects this peer's IPFS node to the IPFS nodes of the other peers, some time after the node has started,
//! whenever a peer joins, and at intervals. The nodes could also find each other on their own, but that takes longer.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use multiaddr::Multiaddr;
use pinfold_common::address::is_http;
use pinfold_common::model::peerset::{PeerInfo, PeersHandle};
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Error, PeerId};
use pinfold_proto::connector::DescribeCall;
use pinfold_proto::connector::tracker_client::TrackerClient;

use crate::error::Result;
use crate::health::Health;
use crate::node::IpfsNode;

/// Timeout for asking a peer's connector about its IPFS node.
const DESCRIBE_DEADLINE: Duration = Duration::from_secs(15);
/// The default of [`SwarmConnect::renewal`].
pub const RENEWAL: Duration = Duration::from_secs(60);

pub struct SwarmConnect {
    pub own: PeerId,
    pub node: Arc<dyn IpfsNode>,
    pub health: Health,
    pub channels: Channels,
    pub peers: PeersHandle,
    /// Delay before connections are made or retried; 0 disables connecting.
    pub delay: Duration,
    /// Pause before all connections are made again, because a quick restart of the node can go unnoticed.
    pub renewal: Duration,
    /// Timeout for connecting to one IPFS node.
    pub deadline: Duration,
}

impl SwarmConnect {
    pub async fn run(self, shutdown: Shutdown) {
        if self.delay.is_zero() || !self.node.capabilities().dials_peers {
            shutdown.triggered().await;
            return;
        }
        shutdown.race(self.connect_repeatedly()).await;
    }

    async fn connect_repeatedly(&self) {
        let mut view = self.peers.subscribe();
        let mut reconnects = self.health.reconnects();
        let mut last_reconnect = 0;
        let mut connected: HashSet<PeerId> = HashSet::new();
        loop {
            self.health.wait_until_up().await;
            tokio::time::sleep(self.delay).await;
            let reconnect = *reconnects.borrow_and_update();
            if std::mem::replace(&mut last_reconnect, reconnect) != reconnect {
                // The node may have restarted, and then has no connections.
                connected.clear();
            }
            let members = view.borrow_and_update().peerset.peers.clone();
            connected.retain(|peer| members.iter().any(|member| member.peer_id == *peer));
            let mut missing = 0_usize;
            for member in members.iter().filter(|member| member.peer_id != self.own) {
                if connected.contains(&member.peer_id) {
                    continue;
                }
                match self.connect(member).await {
                    Ok(()) => {
                        connected.insert(member.peer_id);
                    }
                    Err(error) => {
                        missing += 1;
                        tracing::debug!(peer = %member.peer_id, %error, "failed to connect to a peer's IPFS node");
                    }
                }
            }
            // Retry failed connections after the delay. If all nodes are connected, wait until the peerset changes, or
            // until this peer's node has restarted.
            if missing == 0 {
                tokio::select! {
                    changed = view.changed() => if changed.is_err() { return },
                    // This wait never fails, because `self.health` owns the sender.
                    _ = reconnects.changed() => {}
                    () = tokio::time::sleep(self.renewal) => connected.clear(),
                }
            }
        }
    }

    async fn connect(&self, member: &PeerInfo) -> Result<()> {
        let host_port = member
            .address(ServiceKind::Connector)
            .ok_or_else(|| Error::unavailable(format!("peer {} has no connector address", member.peer_id)))?;
        let channel = self.channels.to(ServiceKind::Connector, &member.peer_id, host_port);
        let mut client = TrackerClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let described = call("describe", DESCRIBE_DEADLINE, client.describe(DescribeCall {})).await?;
        let node = described.ipfs.unwrap_or_default();
        let mut addresses: Vec<Multiaddr> = node.addresses.iter().filter_map(|text| text.parse().ok()).collect();
        addresses.retain(|address| !is_http(address));
        if addresses.is_empty() && !node.error.is_empty() {
            return Err(Error::unavailable(node.error).into());
        }
        if addresses.is_empty() {
            // An embedded node without libp2p exchanges blocks through its connector.
            return Ok(());
        }
        match tokio::time::timeout(self.deadline, self.node.swarm_connect(&addresses)).await {
            Ok(connected) => Ok(connected?),
            Err(_) => Err(Error::outcome_unknown("swarm/connect: no answer").into()),
        }
    }
}
