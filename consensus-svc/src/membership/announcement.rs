//! Keeps this peer's own row in the peerset up to date: its name, machine, addresses and version.

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::backoff::Backoff;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::consensus::{JoinCall, JoinReply};
use pinfold_proto::types;
use tonic::transport::Channel;

use super::joining::{ask_leader, join_call};
use super::{Membership, admission, has_same_description};
use crate::cluster::{Cluster, Leader};
use crate::pinset::privacy;

/// Pause between attempts to update this peer's row. It starts at the lower value and doubles up to the upper one.
const ANNOUNCE_PAUSES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// Why this process cannot go on as a member.
pub enum Expulsion {
    /// The peer was removed, for this reason.
    Removed(String),
    /// Another process with the same identity runs at this address.
    Clone(String),
}

/// Keeps this peer's name, addresses and version in the peerset up to date, until `shutdown` or until a member refuses
/// this process for good.
pub async fn announce(membership: Arc<Membership>, shutdown: Shutdown) -> Option<Expulsion> {
    let cluster = &membership.cluster;
    let rejection = &membership.rejection;
    let work = async {
        let mut backoff = ANNOUNCE_PAUSES;
        loop {
            if is_announced(cluster) {
                rejection.send_replace(None);
                backoff.reset();
                until_outdated(cluster).await;
                // An election usually ends within this time.
                tokio::time::sleep(backoff.pause()).await;
                if is_announced(cluster) {
                    continue;
                }
            }
            match announce_once(&membership).await {
                Ok(reply) if !reply.original_address.is_empty() => return Expulsion::Clone(reply.original_address),
                Ok(_) => {
                    backoff.reset();
                    rejection.send_replace(None);
                }
                Err(error) if error.code == Code::Removed => return Expulsion::Removed(error.message),
                Err(error) => {
                    tracing::debug!(%error, "cannot announce this peer's addresses");
                    let needs_operator = matches!(error.code, Code::Incompatible | Code::Unauthenticated);
                    rejection.send_replace(needs_operator.then_some(error.message));
                }
            }
            tokio::time::sleep(backoff.pause()).await;
        }
    };
    shutdown.race(work).await
}

fn is_announced(cluster: &Cluster) -> bool {
    let facts = cluster.state.facts();
    let Some(row) = facts.peers.node(cluster.node_id) else { return false };
    let own = types::Peer { node_id: cluster.node_id, ..cluster.config.own_row() };
    cluster.leadership.borrow().caught_up
        && has_same_description(row, &own)
        && privacy::stores_in_kubo(&facts.settings, &cluster.own_bytes) == cluster.config.stores_in_kubo
}

/// Waits until this peer's row differs from what it announces, or until the leader no longer reaches it.
async fn until_outdated(cluster: &Cluster) {
    let mut facts = cluster.state.watch_facts();
    let mut leadership = cluster.leadership.clone();
    while is_announced(cluster) {
        let changed = tokio::select! {
            changed = facts.changed() => changed,
            changed = leadership.changed() => changed,
        };
        if changed.is_err() {
            std::future::pending().await
        }
    }
}

async fn announce_once(membership: &Membership) -> Result<JoinReply> {
    let cluster = &membership.cluster;
    let leadership = cluster.leadership.borrow().clone();
    let request = join_call(&cluster.config, cluster.raft.cluster_id().to_vec(), cluster.node_id);
    match leadership.leader {
        // Wait, because this peer's row may be in a log entry that this peer has not applied yet.
        Leader::Other(_) if !leadership.caught_up => Ok(JoinReply::default()),
        Leader::This { .. } => admission::admit(membership, request, cluster.own).await,
        Leader::Other(leader) => {
            let channel = cluster.consensus_channel(&leader)?;
            ask_leader(&cluster.channels, channel, &request, "announce this peer's addresses to the leader").await
        }
        Leader::Nobody => ask_members(cluster, request).await,
    }
}

/// Asks other members whether this peer was removed, because that may be why it has no leader. If this peer does not
/// know the members yet, it asks the peers in `init_peerset` and `--bootstrap`.
async fn ask_members(cluster: &Cluster, request: JoinCall) -> Result<JoinReply> {
    let mut last_error = Error::unavailable("no other member is known");
    let founders =
        cluster.config.known_peers.iter().filter(|known| cluster.config.init_peerset.contains(&known.peer_id));
    let known_before = founders.chain(&cluster.config.bootstrap);
    let facts = cluster.state.facts();
    let others = facts.peers.members().filter(|row| *row.peer_id() != cluster.own_bytes);
    let others: Vec<PeerId> = others.filter_map(|row| peer_from_bytes(&row.peer_id).ok()).collect();
    let targets: Vec<(PeerId, Channel)> = match others {
        none if none.is_empty() => known_before
            .map(|known| (known.peer_id, cluster.channels.to(ServiceKind::Consensus, &known.peer_id, &known.host_port)))
            .collect(),
        members => {
            members.into_iter().filter_map(|peer| Some((peer, cluster.consensus_channel(&peer).ok()?))).collect()
        }
    };
    for (peer, channel) in targets {
        let what = format!("ask {peer} whether this peer is a member");
        match ask_leader(&cluster.channels, channel, &request, &what).await {
            Ok(reply) => return Ok(reply),
            Err(error) if error.code == Code::Removed => return Err(error),
            // An error about an incompatible version or secret takes precedence over later errors, because an operator
            // has to fix its cause.
            Err(_) if last_error.code == Code::Incompatible => {}
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}
