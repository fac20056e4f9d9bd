//! Joins an existing cluster, with an invitation, with `--bootstrap`, or at the request of a member.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::backoff::Backoff;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::machine::installation::{rejoin_advice, used_disk_advice};
use pinfold_common::machine::member::{Member, PlannedJoin};
use pinfold_common::model::phrases::count;
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::membership_client::MembershipClient;
use pinfold_proto::consensus::{JoinCall, JoinReply};
use pinfold_proto::storage::{Introduction, KnownNode};
use pinfold_proto::types;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot, watch};
use tonic::transport::Channel;

use super::other_peers::{self, Survey};
use super::{Membership, addresses, founder, old_disk, ports};
use crate::config::{Config, KnownPeer};
use crate::store::State;

/// Deadline for one peer to answer a join request. A peer without a leader answers after `wait_for_leader_timeout`, by
/// default 15 seconds.
const JOIN_DEADLINE: Duration = Duration::from_secs(20);
/// Maximum number of redirects to another leader for one join request.
const MAX_REDIRECTS: usize = 3;
/// Pause after all `--bootstrap` addresses have been tried. It starts at the lower value and doubles up to the upper
/// one.
const JOIN_PAUSES: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));

/// An invitation: the member that sent it, and the channel that returns this peer's new node ID.
pub type Invitation = (KnownPeer, oneshot::Sender<u64>);

/// How a peer gets into a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Way {
    /// Members to ask in turn. If there are none, the peer asks `cluster.other_peers`.
    pub targets: Vec<KnownPeer>,
    pub planned: PlannedJoin,
    /// Whether the peer creates a cluster if none of `cluster.other_peers` has one.
    pub may_found: bool,
}

pub enum Joined {
    /// A member of an existing cluster, or the founder of a new one.
    As(Member),
    /// The peer wanted to renew its node, but has been removed.
    Removed(String),
}

/// A join that has failed.
struct Failure {
    error: Error,
    /// If not, the error says little, because an invitation has addresses in networks that this machine is not in.
    has_reached_member: bool,
}

/// Asks members in turn to admit this peer, until one of them does. Also accepts invitations of members. Returns `None`
/// on `shutdown`. `reason` says why this peer has not joined yet.
pub async fn join(
    config: &Config,
    channels: &Channels,
    way: &Way,
    reason: &watch::Sender<String>,
    invitations: &mut mpsc::Receiver<Invitation>,
    shutdown: &Shutdown,
) -> Option<Joined> {
    let mut backoff = JOIN_PAUSES;
    let mut logged: HashMap<String, String> = HashMap::new();
    let mut has_reached_member = false;
    loop {
        let is_told_to_found = PlannedJoin::load(&config.folder).is_ok_and(|now| now.is_some_and(|now| now.founds));
        if is_told_to_found && way.planned.renews == 0 {
            return Some(Joined::As(founder(config)));
        }
        let targets = match way.targets.as_slice() {
            [] => match shutdown.race(other_peers::survey(config, channels)).await? {
                Survey::Members(members) => members,
                Survey::NoState if way.may_found => return Some(Joined::As(founder(config))),
                Survey::NoState if way.planned.has_used_disk => wait_because(reason, used_disk_advice(&config.folder)),
                Survey::NoState => {
                    wait_because(reason, format!("no other member is known; {}", rejoin_advice(&config.folder)))
                }
                Survey::Incomplete(why) => wait_because(reason, why),
            },
            targets => targets.to_vec(),
        };
        let had_reached_member = std::mem::take(&mut has_reached_member);
        for (position, target) in targets.iter().enumerate() {
            let failure = match shutdown.race(join_at(config, channels, target, &way.planned)).await? {
                Ok(member) => return Some(Joined::As(member)),
                Err(Failure { error, .. }) if error.code == Code::Removed && way.planned.renews != 0 => {
                    return Some(Joined::Removed(error.message));
                }
                Err(failure) => failure,
            };
            let text = format!("joining through {}: {}", target.host_port, failure.error);
            if logged.insert(target.host_port.clone(), text.clone()).as_ref() != Some(&text) {
                log_failure(target, &failure.error);
            }
            if failure.has_reached_member || (position == 0 && !had_reached_member) {
                reason.send_replace(text);
            }
            has_reached_member |= failure.has_reached_member;
        }
        let invited = tokio::select! {
            () = shutdown.triggered() => return None,
            () = tokio::time::sleep(backoff.pause()) => None,
            invitation = invitations.recv() => invitation,
        };
        let Some((inviter, answer)) = invited else { continue };
        match shutdown.race(join_at(config, channels, &inviter, &way.planned)).await? {
            Ok(member) => {
                // Ignore the error: this peer has joined, even if the inviting member no longer waits for the answer.
                let _ = answer.send(member.node_id);
                return Some(Joined::As(member));
            }
            Err(Failure { error, .. }) => {
                tracing::warn!(peer = %inviter.peer_id, %error, "cannot accept an invitation to a cluster");
                reason.send_replace(format!("joining through {}: {error}", inviter.host_port));
            }
        }
    }
}

/// Records why there is no member to ask.
fn wait_because(reason: &watch::Sender<String>, why: String) -> Vec<KnownPeer> {
    if *reason.borrow() != why {
        tracing::warn!("{why}");
        reason.send_replace(why);
    }
    Vec::new()
}

/// Whether this peer's cluster has nothing to lose: no pin, kept upload, name or user, and never a second member. Only
/// then may the peer give up its cluster to join another one.
///
/// The state must have all committed entries. The first entries of every cluster that one peer has founded look empty.
pub fn is_empty(state: &State) -> bool {
    let never_arrived = |row: &&types::Peer| row.state() == types::peer::State::Removed && row.pending_since != 0;
    let facts = state.facts();
    let is_alone = facts.peers.rows.values().filter(|row| !never_arrived(row)).count() == 1;
    let keeps_uploads = state.unpinned_sums().of_peers.values().any(|sum| sum.kept_bytes > 0);
    is_alone && state.pin_count() == 0 && !keeps_uploads && facts.names.is_empty() && facts.accounts.users.is_empty()
}

/// Moves this peer to another cluster. Its own cluster must be [empty](is_empty). Returns the new node ID.
///
/// This peer's own cluster may get pins or members while the other cluster admits the peer. The peer then stays in its
/// own cluster, and the leader of the other cluster revokes the admission.
pub async fn join_other_cluster(membership: &Membership, target: &KnownPeer) -> Result<u64> {
    let cluster = &membership.cluster;
    let check = || match is_empty(&cluster.state) {
        true => Ok(()),
        false => Err(Error::rejected(format!(
            "peer {} is a member of cluster {} with {} and {}: to join another cluster, it must have no uploads, names or users either. Otherwise, remove it from this \
             one, and run `ctl rejoin` there with an invitation",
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
    let joined = join_at(&cluster.config, &cluster.channels, target, &PlannedJoin::default()).await;
    let member = joined.map_err(|failure| failure.error)?;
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

async fn join_at(
    config: &Config,
    channels: &Channels,
    target: &KnownPeer,
    planned: &PlannedJoin,
) -> Result<Member, Failure> {
    let config = &config.at(addresses::towards(config, &target.host_port).await);
    let checked = ports::ask_member(config, channels, target).await;
    let checked = checked.map_err(|error| Failure { error, has_reached_member: false })?;
    let refused = |error| Failure { error, has_reached_member: true };
    ports::require_open(channels, target, checked).await.map_err(refused)?;

    let needs_old_disk = planned.replaces != 0 && !planned.force && !config.own_row().witness;
    let has_old_disk =
        needs_old_disk && old_disk::is_here(config, channels, target, planned.replaces).await.map_err(refused)?;

    let channel = channels.to(ServiceKind::Consensus, &target.peer_id, &target.host_port);
    let request = JoinCall {
        replaces: planned.replaces,
        may_give_up_copies: planned.force || has_old_disk,
        renews: planned.renews,
        invitation: planned.invitation,
        ..join_call(config, Vec::new(), 0)
    };
    let reply = ask_leader(channels, channel, &request, "join a cluster").await.map_err(refused)?;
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
        guessed_address: config.guessed_ip(),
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
        let Some(leader) = reply.leader else { return Ok(reply) };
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
        instance: config.instance,
        stores_in_kubo: config.stores_in_kubo,
        ..JoinCall::default()
    }
}
