//! Lets a follower that has lost log entries, such as a restored snapshot of its machine, return as a new node.
//!
//! The follower cannot see the loss, so it asks the leader while it does not advance. It then records its plan, stops
//! voting, and joins again. Its state stays until the leader has removed the old node and admitted the new one.

use std::time::Duration;

use pinfold_common::idle::doze;
use pinfold_common::machine::member::PlannedJoin;
use pinfold_common::rpc::channel::call;
use pinfold_common::{PeerId, Result};
use pinfold_proto::consensus::membership_client::MembershipClient;
use pinfold_proto::consensus::{LeaderAddress, VetCall, VetReply};

use super::checks::check_others_are_majority;
use crate::cluster::{Cluster, Leader, Leadership, Origin, Route};
use crate::raft::{Following, Straggling};

/// Time for which a follower may be behind before it asks, and the interval between its questions.
const ASK_INTERVAL: Duration = Duration::from_secs(2);
const VET_DEADLINE: Duration = Duration::from_secs(10);

/// The part of the leader.
pub async fn vet(cluster: &Cluster, caller: PeerId) -> Result<VetReply> {
    if let Route::Remote(leader) = cluster.route(Origin::Own).await? {
        let leader = LeaderAddress { peer_id: leader.to_bytes(), address: cluster.consensus_address(&leader)? };
        return Ok(VetReply { leader: Some(leader), ..VetReply::default() });
    }
    let facts = cluster.state.facts();
    let Some(row) = facts.peers.member(&caller.into()) else { return Ok(VetReply::default()) };
    let has_lost_entries =
        cluster.raft.status().borrow().stragglers.get(&row.node_id) == Some(&Straggling::LostEntries);
    let obstacle = check_others_are_majority(cluster, row.node_id).await.err();
    Ok(VetReply {
        leader: None,
        obstacle: obstacle.map(|error| error.message).unwrap_or_default(),
        // A new node would forget that it is being drained or removed.
        renewable_node: if has_lost_entries && !row.draining { row.node_id } else { 0 },
    })
}

/// Waits until the leader says that this node has lost entries and can be spared. Returns the plan to record.
pub async fn renewal_is_due(cluster: &Cluster) -> PlannedJoin {
    let leader_ahead = |leadership: &Leadership| match leadership.leader {
        Leader::Other(leader) if !leadership.caught_up || leadership.following == Following::Stalled => Some(leader),
        Leader::Other(_) | Leader::This { .. } | Leader::Nobody => None,
    };
    if has_moved(cluster) {
        return std::future::pending().await;
    }
    let mut leadership = cluster.leadership.clone();
    loop {
        if leadership.wait_for(|leadership| leader_ahead(leadership).is_some()).await.is_err() {
            return std::future::pending().await;
        }
        doze(ASK_INTERVAL).await;
        let Some(leader) = leader_ahead(&leadership.borrow()) else { continue };
        match ask(cluster, &leader).await {
            Ok(Some(planned)) => return planned,
            Ok(None) => {}
            Err(error) => tracing::debug!(%error, "cannot ask the leader whether this peer has lost log entries"),
        }
    }
}

/// Whether the state was written at another address. It may then be a clone, whose original is only switched off.
fn has_moved(cluster: &Cluster) -> bool {
    let facts = cluster.state.facts();
    let recorded = facts.peers.node(cluster.node_id).and_then(|row| row.addresses.as_ref());
    recorded.is_some_and(|recorded| recorded.consensus != cluster.config.addresses.consensus)
}

async fn ask(cluster: &Cluster, leader: &PeerId) -> Result<Option<PlannedJoin>> {
    let mut client = MembershipClient::new(cluster.consensus_channel(leader)?);
    let reply = call("ask the leader about this node", VET_DEADLINE, client.vet(VetCall {})).await?;
    if reply.renewable_node != cluster.node_id || !reply.obstacle.is_empty() {
        return Ok(None);
    }
    let address = pinfold_common::address::multiaddr_of(&cluster.consensus_address(leader)?)?;
    let mut members = vec![format!("{address}/p2p/{leader}")];
    let facts = cluster.state.facts();
    members.extend(facts.peers.members().flat_map(|row| row.multiaddresses.iter().cloned()));
    Ok(Some(PlannedJoin { members, renews: cluster.node_id, returns: true, ..PlannedJoin::default() }))
}
