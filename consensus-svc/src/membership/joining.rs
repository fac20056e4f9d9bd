//! Joins an existing cluster, with `--bootstrap` or at the invitation of a member.

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::backoff::Backoff;
use pinfold_common::channel::{Channels, MAX_MESSAGE_BYTES, call};
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::member::Member;
use pinfold_common::phrases::count;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tls::ServiceKind;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::membership_client::MembershipClient;
use pinfold_proto::consensus::{JoinCall, JoinReply};
use pinfold_proto::storage::{Introduction, KnownNode};
use pinfold_proto::types;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot, watch};
use tonic::transport::Channel;

use super::Membership;
use crate::config::{Config, KnownPeer};
use crate::store::State;

/// Deadline for one peer to answer a join request. A peer without a leader answers after `wait_for_leader_timeout`, by
/// default 15 seconds.
const JOIN_DEADLINE: Duration = Duration::from_secs(20);
/// Maximum number of redirects to another leader for one join request.
const MAX_REDIRECTS: usize = 3;
/// Pause after all `--bootstrap` addresses have been tried. It starts at the lower value and doubles up to the upper
/// one.
const JOIN_PAUSES: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));

/// An invitation: the member that sent it, and the channel that returns this peer's new node ID.
pub type Invitation = (KnownPeer, oneshot::Sender<u64>);

/// Asks the `targets` in turn to admit this peer, until one of them does. Also accepts invitations of members. Returns
/// `None` on `shutdown`. `reason` says why this peer has not joined yet.
pub async fn join(
    config: &Config,
    channels: &Channels,
    targets: &[KnownPeer],
    reason: &watch::Sender<String>,
    invitations: &mut mpsc::Receiver<Invitation>,
    shutdown: &Shutdown,
) -> Option<Member> {
    let mut backoff = JOIN_PAUSES;
    loop {
        for target in targets {
            match shutdown.race(join_at(config, channels, target)).await? {
                Ok(member) => return Some(member),
                Err(error) => {
                    log_failure(target, &error);
                    reason.send_replace(format!("joining through {}: {error}", target.host_port));
                }
            }
        }
        let invited = tokio::select! {
            () = shutdown.triggered() => return None,
            () = tokio::time::sleep(backoff.pause()) => None,
            invitation = invitations.recv() => invitation,
        };
        let Some((inviter, answer)) = invited else { continue };
        match shutdown.race(join_at(config, channels, &inviter)).await? {
            Ok(member) => {
                // Ignore the error: this peer has joined, even if the inviting member no longer waits for the answer.
                let _ = answer.send(member.node_id);
                return Some(member);
            }
            Err(error) => {
                tracing::warn!(peer = %inviter.peer_id, %error, "cannot accept an invitation to a cluster");
                reason.send_replace(format!("joining through {}: {error}", inviter.host_port));
            }
        }
    }
}

/// Whether this peer's cluster has no pins and has never had a second member. Only then may the peer give up its
/// cluster to join another one.
///
/// The state must have all committed entries. The first entries of every cluster that one peer has founded look empty.
pub fn is_empty(state: &State) -> bool {
    let never_arrived = |row: &&types::Peer| row.state() == types::peer::State::Removed && row.pending_since != 0;
    let facts = state.facts();
    facts.peers.rows.values().filter(|row| !never_arrived(row)).count() == 1 && state.pin_count() == 0
}

/// Moves this peer to another cluster. Its own cluster must have no pins and no other members. Returns the new node ID.
///
/// This peer's own cluster may get pins or members while the other cluster admits the peer. The peer then stays in its
/// own cluster, and the leader of the other cluster revokes the admission.
pub async fn join_other_cluster(membership: &Membership, target: &KnownPeer) -> Result<u64> {
    let cluster = &membership.cluster;
    let check = || match is_empty(&cluster.state) {
        true => Ok(()),
        false => Err(Error::rejected(format!(
            "peer {} is a member of cluster {} with {} and {}: to join another cluster, remove it from this \
             one, clean its state (consensus-svc state clean) and start it with --bootstrap",
            cluster.own,
            hex::encode(&cluster.state.facts().cluster_id),
            count(cluster.state.facts().peers.members().count(), "peer"),
            count(cluster.state.pin_count(), "pin")
        ))),
    };
    let _guard = membership.joining.lock().await;
    if membership.next.borrow().is_some() {
        return Err(membership.joining_other_cluster());
    }
    let loading = || Error::unavailable("this peer is still loading the state of its own cluster");
    if cluster.state.facts().cluster_id.is_empty() {
        return Err(loading());
    }
    let is_leading = cluster.leading_term().is_some();
    check()?;
    // The only member of a cluster leads it, and a leader has applied all earlier entries. A peer that does not lead may
    // be a new member that has received only the first entries.
    if !is_leading {
        return Err(loading());
    }
    let member = join_at(&cluster.config, &cluster.channels, target).await?;
    check()?;
    let node_id = member.node_id;
    membership.next.send_replace(Some(member));
    Ok(node_id)
}

/// With `--bootstrap`, tries to join another cluster. Meanwhile, this peer keeps serving its own, empty cluster, so
/// that two peers can name each other in `--bootstrap`. Ends when this peer has joined, or when its own cluster is no
/// longer empty.
pub async fn join_when_possible(membership: Arc<Membership>, shutdown: Shutdown) {
    let cluster = &membership.cluster;
    let mut backoff = JOIN_PAUSES;
    let mut facts = cluster.state.watch_facts();
    let mut leadership = cluster.leadership.clone();
    let work = async {
        // Wait until this peer has the whole state of its own cluster.
        if facts.wait_for(|facts| !facts.cluster_id.is_empty()).await.is_err()
            || leadership.wait_for(|leadership| leadership.caught_up).await.is_err()
        {
            return;
        }
        while !cluster.config.bootstrap.is_empty() && is_empty(&cluster.state) {
            for target in &cluster.config.bootstrap {
                match join_other_cluster(&membership, target).await {
                    Ok(_) => return,
                    Err(error) => log_failure(target, &error),
                }
            }
            // Two peers that ask each other at the same time refuse each other. The pause is random, so that this does
            // not keep happening.
            tokio::time::sleep(backoff.random_pause()).await;
        }
    };
    shutdown.race(work).await;
}

fn log_failure(target: &KnownPeer, error: &Error) {
    tracing::warn!(peer = %target.peer_id, address = %target.host_port, %error, "cannot join a cluster");
}

async fn join_at(config: &Config, channels: &Channels, target: &KnownPeer) -> Result<Member> {
    let channel = channels.to(ServiceKind::Consensus, &target.peer_id, &target.host_port);
    let request = join_call(config, Vec::new(), 0);
    let reply = ask_leader(channels, channel, &request, "join a cluster").await?;
    let cluster = hex::encode(&reply.cluster_id);
    tracing::info!(by = %target.peer_id, cluster, node = reply.node_id, "joined a cluster");
    let peerset = reply.peerset.unwrap_or_default();
    let known = |row: types::Peer| KnownNode { node_id: row.node_id, peer_id: row.peer_id };
    let introduction = Introduction {
        proof: reply.proof,
        members: peerset.peers.into_iter().map(known).collect(),
        index: peerset.index,
        term: reply.term,
    };
    Ok(Member {
        cluster_id: reply.cluster_id,
        node_id: reply.node_id,
        introduction: introduction.encode_to_vec(),
        ..Member::default()
    })
}

/// Sends a join request to the leader. `channel` may lead to any member, because a member that does not lead answers
/// with the leader's address.
pub async fn ask_leader(
    channels: &Channels,
    mut channel: Channel,
    request: &JoinCall,
    what: &str,
) -> Result<JoinReply> {
    for _ in 0..=MAX_REDIRECTS {
        let mut client = MembershipClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let reply = call(what, JOIN_DEADLINE, client.join(request.clone())).await?;
        let Some(leader) = reply.leader else {
            let row = reply.peerset.iter().flat_map(|set| &set.peers).find(|row| row.node_id == reply.node_id);
            if request.witness && row.is_some_and(|row| !row.witness) {
                return Err(Error::new(
                    Code::Incompatible,
                    format!("{what}: a witness needs a newer release on all peers; upgrade them first"),
                ));
            }
            return Ok(reply);
        };
        channel = channels.to(ServiceKind::Consensus, &peer_from_bytes(&leader.peer_id)?, &leader.address);
    }
    Err(Error::unavailable(format!("{what}: the leader has changed {MAX_REDIRECTS} times")))
}

/// Returns the request with which this peer joins a cluster or updates its row in the peerset.
pub fn join_call(config: &Config, cluster_id: Vec<u8>, node_id: u64) -> JoinCall {
    let row = config.own_row();
    JoinCall {
        name: row.name,
        addresses: row.addresses,
        multiaddresses: row.multiaddresses,
        version: row.version,
        wire_version: row.wire_version,
        witness: row.witness,
        machine: row.machine,
        cluster_id,
        node_id,
    }
}
