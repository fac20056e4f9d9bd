//! Asks the other peers which of them have a block, and where their gateways are.

use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use ipfs_gateway::Neighbour;
use multiaddr::Multiaddr;
use pinfold_common::address::is_local;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::model::peerset::{PeerInfo, PeerState, PeersHandle};
use pinfold_common::rpc::channel::{Channels, call, traced};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::connector::holdings_client::HoldingsClient;
use pinfold_proto::connector::{KeepersCall, ProvidesCall};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Timeout for the answer of one peer. It is short, because clients wait for the slowest peer.
const PEER_DEADLINE: Duration = Duration::from_secs(2);
/// Number of peers that are asked in parallel.
const PARALLEL_REQUESTS: usize = 32;
/// Maximum number of client requests that query the other peers at the same time. Without this limit, strangers could
/// flood all peers with requests.
const PARALLEL_QUESTIONS: usize = 32;
/// Maximum time that a client request waits while too many others query the peers.
const TURN_DEADLINE: Duration = Duration::from_secs(5);

/// The other peers of the cluster.
pub struct Holders {
    channels: Channels,
    peers: PeersHandle,
    turns: Semaphore,
}

impl Holders {
    pub fn new(channels: Channels, peers: PeersHandle) -> Holders {
        Holders { channels, peers, turns: Semaphore::new(PARALLEL_QUESTIONS) }
    }

    /// Asks all other peers for the addresses of their gateways and, if `cid` is set, whether they have the block.
    /// Leaves out peers that do not answer in time. If too many clients are waiting, the result is empty.
    pub async fn ask(&self, cid: Option<&Cid>) -> Vec<Neighbour> {
        let Ok(Ok(_turn)) = timeout(TURN_DEADLINE, self.turns.acquire()).await else { return Vec::new() };
        let view = self.peers.current();
        let own = self.channels.own();
        let own_host = view.peerset.peers.iter().find(|peer| peer.peer_id == own).map(host_of).unwrap_or_default();
        let others = view.peerset.peers.iter().filter(|peer| match peer.state {
            PeerState::Healthy | PeerState::Draining | PeerState::Away => peer.peer_id != own,
            PeerState::Removed => false,
        });
        let requests: Vec<_> = others.map(|peer| self.ask_one(peer, own_host, cid)).collect();
        let answers: Vec<Result<Neighbour>> =
            stream::iter(requests).buffer_unordered(PARALLEL_REQUESTS).collect().await;
        let report = |error: Error| tracing::debug!(%error, "a peer did not return the address of its gateway");
        answers.into_iter().filter_map(|answer| answer.map_err(report).ok()).collect()
    }

    /// Whether a public pin on a peer that answers needs this block. Only embedded nodes can tell.
    pub async fn is_part_of_pin(&self, cid: &Cid) -> bool {
        let Ok(Ok(_turn)) = timeout(TURN_DEADLINE, self.turns.acquire()).await else { return false };
        let ask = |peer: &PeerInfo| {
            let channel = self.channels.to(ServiceKind::Connector, &peer.peer_id, &peer.addresses.connector);
            let request = traced(KeepersCall { cid: cid.to_bytes(), only_public: true, ..KeepersCall::default() });
            async move { call("ask what needs a block", PEER_DEADLINE, HoldingsClient::new(channel).keepers(request)).await }
        };
        let view = self.peers.current();
        let requests: Vec<_> = view.peerset.storing().filter(|peer| peer.state != PeerState::Away).map(ask).collect();
        let answers = stream::iter(requests).buffer_unordered(PARALLEL_REQUESTS);
        answers.any(|answer| std::future::ready(answer.is_ok_and(|reply| !reply.pins.is_empty()))).await
    }

    async fn ask_one(&self, peer: &PeerInfo, own_host: &str, cid: Option<&Cid>) -> Result<Neighbour> {
        let channel = self.channels.to(ServiceKind::Connector, &peer.peer_id, &peer.addresses.connector);
        let cid = cid.map(Cid::to_bytes).unwrap_or_default();
        let request = traced(ProvidesCall { cid, for_stranger: true, ..ProvidesCall::default() });
        let reply = call("find a holder", PEER_DEADLINE, HoldingsClient::new(channel).provides(request)).await?;
        let is_same_machine = host_of(peer) == own_host;
        // Ignore the loopback addresses of other machines, which would lead to the wrong gateway.
        let is_usable = |address: &Multiaddr| is_same_machine || !is_local(address);
        let addresses = reply.gateways.iter().filter_map(|address| address.parse().ok()).filter(is_usable).collect();
        Ok(Neighbour { id: peer_from_bytes(&reply.ipfs_id)?, addresses, has_block: reply.found })
    }
}

/// Returns the host name or IP address at which other peers reach this peer.
fn host_of(peer: &PeerInfo) -> &str {
    peer.addresses.connector.rsplit_once(':').map_or("", |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use pinfold_common::model::peerset::View;
    use pinfold_common::security::identity::Identity;
    use pinfold_common::security::tls::{ClusterSecret, Tls};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn strangers_cannot_make_a_gateway_flood_the_other_peers() {
        let tls = Tls::new(&ClusterSecret::generate(), &Identity::generate(), ServiceKind::Connector).unwrap();
        let holders = Holders::new(Channels::new(tls), PeersHandle::fixed(View::default()));
        let others = holders.turns.acquire_many(PARALLEL_QUESTIONS as u32).await.unwrap();
        let started = Instant::now();
        assert!(holders.ask(None).await.is_empty());
        assert!(started.elapsed() >= TURN_DEADLINE, "the query did not wait for its turn");
        drop(others);
        assert!(holders.ask(None).await.is_empty());
    }
}
