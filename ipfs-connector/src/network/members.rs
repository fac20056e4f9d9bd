//! Knows the IPFS nodes of the members, from the pings that this peer's monitor has received.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use pinfold_common::PeerId;
use pinfold_common::idle::doze;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::model::peerset::{PeerState, PeersHandle};
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::monitor::VerdictsCall;
use pinfold_proto::monitor::monitor_client::MonitorClient;
use tokio::sync::watch;
use tokio::time::Instant;

use super::choice::Candidates;

const INTERVAL: Duration = Duration::from_secs(1);
const MONITOR_DEADLINE: Duration = Duration::from_secs(5);

/// How long a peer that has started waits for the pings of all members, before it takes on their announcements.
const START_PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The IDs of their IPFS nodes.
    pub nodes: HashSet<PeerId>,
    /// `None` while too little is known.
    pub candidates: Option<Candidates>,
}

/// The IPFS node of a member.
struct MemberNode {
    id: PeerId,
    can_announce: bool,
}

/// Keeps `members` up to date. `monitor` is the address of this peer's monitor.
pub async fn follow(channels: Channels, monitor: String, peers: PeersHandle, members: watch::Sender<Members>) {
    let own = channels.own();
    let started = Instant::now();
    // Kept between rounds, because a monitor that has restarted does not know the nodes for a while.
    let mut known: HashMap<PeerId, MemberNode> = HashMap::new();
    loop {
        let mut client = MonitorClient::new(channels.to(ServiceKind::Monitor, &own, &monitor))
            .max_decoding_message_size(MAX_MESSAGE_BYTES);
        let reply =
            call("read the IPFS nodes of the members", MONITOR_DEADLINE, client.verdicts(VerdictsCall {})).await;
        for verdict in reply.unwrap_or_default().verdicts {
            if let Some(ipfs) = verdict.ipfs
                && let Ok(peer) = peer_from_bytes(&verdict.peer_id)
                && let Ok(id) = peer_from_bytes(&ipfs.id)
            {
                known.insert(peer, MemberNode { id, can_announce: ipfs.public && !ipfs.cut_off });
            }
        }
        let view = peers.current();
        known.retain(|peer, _| view.peerset.get(peer).is_some_and(|row| row.state != PeerState::Removed));

        let healthy = view.peerset.storing().filter(|row| row.state == PeerState::Healthy);
        let others: Vec<PeerId> = healthy.map(|row| row.peer_id).filter(|peer| *peer != own).collect();
        let is_known = known.contains_key(&own) && others.iter().all(|peer| known.contains_key(peer));
        let public = others.iter().filter(|peer| known.get(peer).is_some_and(|node| node.can_announce));
        let candidates = Candidates { own: own.into(), others: public.map(PeerBytes::from).collect() };

        members.send_if_modified(|members| {
            let is_ready = is_known || members.candidates.is_some() || started.elapsed() > START_PATIENCE;
            let now = Members {
                nodes: known.values().map(|node| node.id).collect(),
                candidates: is_ready.then_some(candidates),
            };
            let has_changed = now != *members;
            *members = now;
            has_changed
        });
        doze(INTERVAL).await;
    }
}
