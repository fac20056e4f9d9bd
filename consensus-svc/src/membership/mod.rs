//! Manages the members of the cluster: lets peers join and leave, and adapts Raft's configuration.
//!
//! A request changes only the replicated peerset. The leader then adapts Raft's configuration to the peerset, step by
//! step (`supervise`). If the leader fails, the next leader continues.

mod addresses;
mod admission;
mod announcement;
mod checks;
mod clones;
mod departure;
mod founding;
pub mod invitations;
mod invite;
mod joining;
mod old_disk;
mod other_peers;
mod pending_members;
mod pinned_everywhere;
mod ports;
mod removals;
mod rendezvous;
mod renewal;
mod replacement;
mod secret_change;
mod secret_rotation;
mod supervise;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pinfold_common::config::{announce_key, listen_key_name};
use pinfold_common::machine::member::Member;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types;
use tokio::sync::watch;

use crate::cluster::{Cluster, Leader};
use crate::pinset::{JOINER_BIT, Outcome, Refusal};
use crate::raft::Following;
use crate::repin::Repin;
use crate::store::Facts;
pub use addresses::{Relocation, choose_address, follow_address};
pub use admission::admit;
pub use announcement::{Expulsion, announce};
pub use clones::{clone_text, find_original};
pub use departure::{departures, drain, leave, remove};
pub use founding::{CLUSTER_ID_BYTES, check_role, found, founder, founder_node_id, founders, introduction};
pub use invite::invite;
pub use joining::{Invitation, Joined, Way, is_empty, join, join_other_cluster, join_when_possible};
pub use old_disk::only_copies;
pub use pending_members::resolve_pending_members;
pub use ports::check_ports;
pub use removals::finish_removals;
pub use rendezvous::{connect, introduce};
pub use renewal::{renewal_is_due, vet};
pub use secret_change::SecretChange;
pub use secret_rotation::SecretRotation;
pub use supervise::supervise;

/// Maximum time for which a removed peer keeps voting. Raft may need this vote to remove the peer from its
/// configuration.
const MAX_VOTING_AFTER_REMOVAL: Duration = Duration::from_secs(10);

/// This peer as a member of its cluster.
pub struct Membership {
    cluster: Arc<Cluster>,
    repin: Arc<Repin>,
    /// Why removals are delayed, by node ID. Empty unless this peer leads.
    waiting_removals: Mutex<BTreeMap<u64, String>>,
    /// Why other members reject this peer, if only an operator can fix the cause, such as a wrong version or secret.
    rejection: watch::Sender<Option<String>>,
    /// Locked while this peer, as the leader, admits a peer or begins to change the cluster secret.
    admissions: tokio::sync::Mutex<()>,
    /// Locked while this peer, as the leader, changes the record of an invitation.
    invitations: tokio::sync::Mutex<()>,
    /// Locked while this peer, as the leader, removes a peer.
    removals: tokio::sync::Mutex<()>,
    /// Until this time, a second voter is allowed even if `max_voters` is 1, so that the first one can be removed.
    second_voter_until: Mutex<Option<Instant>>,
    /// Locked while this peer asks another cluster to admit it, so that two peers never join each other's clusters.
    joining: tokio::sync::Mutex<()>,
    /// Set when another cluster has admitted this peer. The service then restarts as a member of that cluster, if its own
    /// one is still empty.
    next: watch::Sender<Option<Member>>,
    /// Set when this peer has found that others reach it at another of its addresses.
    relocation: watch::Sender<Option<Relocation>>,
}

impl Membership {
    pub fn new(cluster: Arc<Cluster>, repin: Arc<Repin>) -> Membership {
        Membership {
            cluster,
            repin,
            waiting_removals: Mutex::default(),
            rejection: watch::Sender::new(None),
            admissions: tokio::sync::Mutex::default(),
            invitations: tokio::sync::Mutex::default(),
            removals: tokio::sync::Mutex::default(),
            second_voter_until: Mutex::default(),
            joining: tokio::sync::Mutex::default(),
            next: watch::Sender::new(None),
            relocation: watch::Sender::new(None),
        }
    }

    /// Signals when other members begin or cease to reject this peer, which changes the result of
    /// [`Membership::readiness`].
    pub fn watch_rejection(&self) -> watch::Receiver<Option<String>> {
        self.rejection.subscribe()
    }

    /// Waits until this peer has joined another cluster.
    pub async fn joined_other_cluster(&self) -> Member {
        let mut next = self.next.subscribe();
        let joined = next.wait_for(Option::is_some).await.ok().and_then(|member| member.clone());
        match joined {
            Some(member) => member,
            None => std::future::pending().await,
        }
    }

    /// Whether this peer may soon give up its cluster for another one.
    fn is_joining_other_cluster(&self) -> bool {
        self.joining.try_lock().is_err() || self.next.borrow().is_some()
    }

    fn joining_other_cluster(&self) -> Error {
        Error::unavailable(format!("peer {} is joining another cluster", self.cluster.own))
    }

    /// Whether this peer can serve requests. The error says why it cannot.
    pub fn readiness(&self, facts: &Facts) -> Result<(), String> {
        let cluster = &self.cluster;
        let leadership = cluster.leadership.borrow();
        let is_outdated =
            |row: &types::Peer| !row.wire_version.is_empty() && row.wire_version != cluster.config.wire_version;
        match (&leadership.leader, leadership.caught_up) {
            (Leader::Nobody, _) => Err(match self.rejection.borrow().as_ref() {
                Some(rejection) => format!("no leader: {rejection}"),
                // This peer has joined, but has not received any log entry yet.
                None if cluster.node_id & JOINER_BIT != 0 && facts.cluster_id.is_empty() => format!(
                    "waiting for the leader to connect to {}; if this takes long, check the settings {} and {}",
                    cluster.config.addresses.consensus,
                    listen_key_name(ServiceKind::Consensus),
                    announce_key(ServiceKind::Consensus).unwrap_or_default(),
                ),
                None => "no leader: waiting for a majority of the peers".to_owned(),
            }),
            (Leader::This { .. } | Leader::Other(_), false) => {
                Err(format!("catching up with the leader: applied index {}", cluster.state.applied_index()))
            }
            (Leader::Other(_), true) if leadership.following == Following::NotReached => Err(format!(
                "the leader cannot connect to {}; if this lasts, check DNS, firewalls and the setting {}",
                cluster.config.addresses.consensus,
                announce_key(ServiceKind::Consensus).unwrap_or_default(),
            )),
            (Leader::Other(_), true) if leadership.following == Following::Stalled => {
                Err(format!("the log does not advance beyond index {}", cluster.state.applied_index()))
            }
            (Leader::This { .. } | Leader::Other(_), true) if !facts.has_admitted(cluster.node_id) => {
                Err("waiting for the leader to record this peer as a member".to_owned())
            }
            (Leader::This { .. } | Leader::Other(_), true)
                if facts.peers.node(cluster.node_id).is_some_and(is_outdated) =>
            {
                Err("waiting for the leader to record the new release of this peer".to_owned())
            }
            (Leader::This { .. } | Leader::Other(_), true) if !leadership.has_final_role => {
                Err("waiting for the leader to make this peer a voter".to_owned())
            }
            (Leader::This { .. } | Leader::Other(_), true) => Ok(()),
        }
    }
}

/// Commits a command about a peer. Returns the peer's row, or an error if the command was refused.
async fn propose(cluster: &Cluster, term: u64, kind: Kind) -> Result<Option<types::Peer>> {
    let (_, outcome) = cluster.propose(term, kind).await?;
    match outcome {
        Outcome::Peer(row) => Ok(Some(*row)),
        Outcome::Done | Outcome::Items(_) => Ok(None),
        Outcome::Refused(refusal) => Err(match refusal {
            Refusal::NotAMember => Error::not_found("that peer is not a member of this cluster"),
            Refusal::NodeRemoved => Error::new(Code::Removed, "that node was removed from this cluster"),
            Refusal::LastPeer => Error::rejected("cannot remove ourselves from a one-peer cluster"),
            Refusal::AlreadyFounded => Error::rejected("this cluster already exists"),
            Refusal::NotRemoving => Error::rejected("the removal of that peer was cancelled"),
            Refusal::NotPending => Error::rejected("that peer has already joined, or was admitted again"),
            Refusal::TooOld => {
                Error::new(Code::Incompatible, "upgrade that peer: its release lacks features that this cluster uses")
            }
            Refusal::AccountsChanged | Refusal::NameChanged | Refusal::ReservationChanged | Refusal::OlderMembers => {
                Error::internal("a command about a peer was refused for an unexpected reason")
            }
        }),
    }
}

fn has_same_description(row: &types::Peer, announced: &types::Peer) -> bool {
    row.node_id == announced.node_id
        && row.name == announced.name
        && row.machine == announced.machine
        && row.addresses == announced.addresses
        && row.multiaddresses == announced.multiaddresses
        && row.version == announced.version
        && row.wire_version == announced.wire_version
        && row.pending_since == announced.pending_since
}

/// Waits until this peer has applied its own removal.
pub async fn removed(cluster: &Cluster) -> String {
    let mut facts = cluster.state.watch_facts();
    let node_id = cluster.node_id;
    if facts.wait_for(|facts| facts.peers.is_removed(node_id)).await.is_err() {
        return std::future::pending().await;
    }
    "its removal was applied".to_owned()
}

/// Waits until this node is no longer in Raft's configuration. In a cluster of two voters, the other voter needs this
/// node's vote to remove it.
pub async fn wait_until_out_of_raft(cluster: &Cluster) {
    let mut status = cluster.raft.status();
    let node_id = cluster.node_id;
    let _ = tokio::time::timeout(MAX_VOTING_AFTER_REMOVAL, status.wait_for(|status| !status.is_member(node_id))).await;
}
