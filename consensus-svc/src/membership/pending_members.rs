//! Finds out whether pending members still want to join. These are peers that were admitted, but have not switched to
//! this cluster yet.
//!
//! A peer with an empty cluster of its own joins another cluster in two steps: the other cluster admits the peer, and
//! then the peer switches to it. In between, the peer may crash. It may also decline, because somebody has added pins to
//! its own cluster.
//!
//! The leader therefore repeats its invitation until the peer has switched. If the peer declines, the leader removes it
//! from the members. If the peer does not answer, it stays a pending member, because it may already have switched.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pinfold_common::Code;
use pinfold_common::idle::doze;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::types;

use super::departure::{Condition, remove_member};
use super::invite::ask_to_join;
use crate::cluster::Cluster;

/// Interval between invitations to pending members. Normally, a peer switches to this cluster before the first
/// invitation.
const ASK_INTERVAL: Duration = Duration::from_secs(2);

/// While this peer leads, regularly asks pending members whether they still want to join.
pub async fn resolve_pending_members(cluster: Arc<Cluster>, shutdown: Shutdown) {
    let work = async {
        loop {
            doze(ASK_INTERVAL).await;
            let Some(term) = cluster.leading_term() else { continue };
            let facts = cluster.state.facts();
            let pending = facts.peers.members().filter(|row| row.pending_since != 0);
            join_all(pending.map(|row| ask(&cluster, row, term))).await;
        }
    };
    shutdown.race(work).await;
}

async fn ask(cluster: &Cluster, row: &types::Peer, term: u64) {
    let Ok(peer) = peer_from_bytes(&row.peer_id) else { return };
    let address = row.addresses.as_ref().map(|addresses| addresses.consensus.as_str()).unwrap_or_default();
    match ask_to_join(cluster, &peer, address).await {
        Ok(()) => {}
        Err(error) if error.code == Code::Rejected => {
            tracing::warn!(%peer, node = row.node_id, %error, "revoking the admission of a peer that declined to join");
            if let Err(error) = remove_member(cluster, row, term, Condition::StillPending).await {
                tracing::debug!(%peer, %error, "cannot revoke an admission");
            }
        }
        Err(error) => tracing::debug!(%peer, %error, "an admitted peer has not switched to this cluster yet"),
    }
}
