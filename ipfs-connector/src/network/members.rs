//! Knows the IPFS nodes of the members, from the pings that this peer's monitor has received.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use pinfold_common::PeerId;
use pinfold_common::channel::{Channels, MAX_MESSAGE_BYTES, call};
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::peerset::{PeerState, PeersHandle};
use pinfold_common::tls::ServiceKind;
use pinfold_proto::monitor::VerdictsCall;
use pinfold_proto::monitor::monitor_client::MonitorClient;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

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

/// Keeps `members` up to date. `monitor` is the address of this peer's monitor.
pub async fn follow(channels: Channels, monitor: String, peers: PeersHandle, members: watch::Sender<Members>) {
    let own = channels.own();
    let started = Instant::now();
    // The node of each member, and whether it can announce. A monitor that has restarted does not know this for a while.
    let mut known: HashMap<PeerId, (PeerId, bool)> = HashMap::new();
    loop {
        let mut client = MonitorClient::new(channels.to(ServiceKind::Monitor, &own, &monitor))
            .max_decoding_message_size(MAX_MESSAGE_BYTES);
        let reply =
            call("read the IPFS nodes of the members", MONITOR_DEADLINE, client.verdicts(VerdictsCall {})).await;
        known.extend(reply.unwrap_or_default().verdicts.into_iter().filter_map(|verdict| {
            let ipfs = verdict.ipfs?;
            Some((
                peer_from_bytes(&verdict.peer_id).ok()?,
                (peer_from_bytes(&ipfs.id).ok()?, ipfs.public && !ipfs.cut_off),
            ))
        }));
        let view = peers.current();
        known.retain(|peer, _| view.peerset.get(peer).is_some_and(|row| row.state != PeerState::Removed));
        let others = view
            .peerset
            .peers
            .iter()
            .filter(|row| row.peer_id != own && row.state == PeerState::Healthy && !row.witness);
        let others: Vec<PeerId> = others.map(|row| row.peer_id).collect();
        let is_known = known.contains_key(&own) && others.iter().all(|peer| known.contains_key(peer));
        let public = others.iter().filter(|peer| known.get(peer).is_some_and(|(_, can)| *can));
        let candidates = Candidates { own: own.to_bytes(), others: public.map(|peer| peer.to_bytes()).collect() };
        members.send_if_modified(|members| {
            let is_ready = is_known || members.candidates.is_some() || started.elapsed() > START_PATIENCE;
            let now = Members {
                nodes: known.values().map(|(node, _)| *node).collect(),
                candidates: is_ready.then_some(candidates),
            };
            std::mem::replace(members, now) != *members
        });
        sleep(INTERVAL).await;
    }
}
