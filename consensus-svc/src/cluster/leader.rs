//! Tracks who leads the cluster, and commits commands.
//!
//! A new leader decides about requests only after it has applied the first log entry of its term. A follower has caught
//! up when it has applied the commit index that it received from the current leader.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, PeerId, Result};
use pinfold_proto::consensus::{ReadIndexCall, Straggler};
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::storage::{self, RequireVersion};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Cluster;
use crate::pinset::privacy;
use crate::pinset::votes::Votes;
use crate::pinset::{Outcome, versions};
use crate::raft::{Following, ProposeError, RaftStatus, Straggling};
use crate::store::Facts;

/// Maximum time to wait until this peer has applied a committed log entry.
const APPLY_DEADLINE: Duration = Duration::from_secs(5);
/// Pause between attempts to catch up with the leader.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(200);

/// The current leader, as this peer sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leader {
    This { term: u64 },
    Other(PeerId),
    Nobody,
}

impl fmt::Display for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Leader::This { term } => write!(f, "this peer, in term {term}"),
            Leader::Other(peer) => write!(f, "{peer}"),
            Leader::Nobody => f.write_str("nobody"),
        }
    }
}

/// Who leads the cluster, and whether this peer has caught up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Leader,
    /// Whether this peer has caught up since the leader last changed.
    pub caught_up: bool,
    /// Whether this peer has its final Raft role. A joining peer starts as a learner and becomes a voter later, unless
    /// the cluster already has `max_voters`, or a voter on the same machine.
    pub has_final_role: bool,
    pub following: Following,
}

impl Leadership {
    pub const UNKNOWN: Leadership =
        Leadership { leader: Leader::Nobody, caught_up: false, has_final_role: false, following: Following::Yes };

    pub fn is_ready(&self) -> bool {
        self.leader != Leader::Nobody && self.caught_up && self.has_final_role
    }
}

impl Cluster {
    /// Returns the current term if this peer leads.
    pub fn leading_term(&self) -> Option<u64> {
        match self.leadership.borrow().leader {
            Leader::This { term } => Some(term),
            Leader::Other(_) | Leader::Nobody => None,
        }
    }

    /// Returns the leader's peer ID. Returns an empty vector if there is no leader.
    pub fn leader_bytes(&self) -> Vec<u8> {
        match &self.leadership.borrow().leader {
            Leader::This { .. } => self.own_bytes.to_vec(),
            Leader::Other(peer) => peer.to_bytes(),
            Leader::Nobody => Vec::new(),
        }
    }

    /// The members that do not follow the log, if this peer leads.
    pub fn stragglers(&self) -> Vec<Straggler> {
        let peers = &self.state.facts().peers;
        let stragglers = self.raft.status().borrow().stragglers.clone();
        let straggler = |(node, why): (u64, Straggling)| {
            let row = peers.node(node).filter(|_| !peers.is_removed(node))?;
            Some(Straggler { peer_id: row.peer_id.clone(), lost_entries: why == Straggling::LostEntries })
        };
        stragglers.into_iter().filter_map(straggler).collect()
    }

    pub fn not_leading(&self) -> Error {
        Error::unavailable(format!("peer {} is not the leader", self.own))
    }

    pub fn no_leader(&self) -> Error {
        let why = self.raft.timer_problem().unwrap_or_else(|| "is a majority of the peers running?".to_owned());
        Error::unavailable(format!("no leader was elected within {:?}: {why}", self.config.wait_for_leader))
    }

    /// Commits a command if this peer is still the leader in `term` and all members support this kind of command.
    /// Returns the command's log index and outcome.
    pub async fn propose(&self, term: u64, kind: Kind) -> Result<(u64, Outcome), ProposeError> {
        self.require_version(term, versions::needed_by(&kind)).await?;
        let facts = self.state.facts();
        if !privacy::was_used(&facts.settings) && (facts.has_private || privacy::is_used_by(&kind)) {
            self.commit(term, Kind::Setting(privacy::mark_of_use())).await?;
        }
        self.commit(term, kind).await
    }

    /// Makes sure that all members support this minor wire version, and that no peer with a lower one can join from now
    /// on.
    async fn require_version(&self, term: u64, minor: u32) -> Result<(), ProposeError> {
        let facts = self.state.facts();
        if minor <= versions::required(&facts.settings) {
            return Ok(());
        }
        let check = |now: &Facts| {
            versions::check_members(&now.settings, &now.peers, minor)
                .map_err(|error| ProposeError::OlderMembers(error.message))
        };
        check(&facts)?;
        match self.commit(term, Kind::RequireVersion(RequireVersion { minor })).await? {
            (_, Outcome::Done) => {
                tracing::info!(minor, "all peers must have this minor wire version from now on");
                Ok(())
            }
            // A peer with an older release has joined since the check, and may have left again.
            (_, Outcome::Refused(_) | Outcome::Items(_) | Outcome::Peer(_)) => {
                check(&self.state.facts())?;
                Err(ProposeError::Unavailable("the members of the cluster have changed".to_owned()))
            }
        }
    }

    async fn commit(&self, term: u64, kind: Kind) -> Result<(u64, Outcome), ProposeError> {
        let command = storage::Command { at: Some(Timestamp::now().into()), command: Some(kind) };
        self.raft.propose_in_term(command, term).await
    }

    /// Waits until this peer has applied `index`, for at most [`APPLY_DEADLINE`].
    pub async fn wait_applied(&self, index: u64) -> Result<()> {
        Ok(self.raft.wait_applied(index, APPLY_DEADLINE).await?)
    }
}

/// The part of Raft's status that determines [`Leadership`]. The rest of the status changes with every log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RaftRole {
    is_leader: bool,
    is_ready_to_lead: bool,
    leader: Option<PeerId>,
    term: u64,
    has_final_role: bool,
    following: Following,
}

impl RaftRole {
    /// `had_final_role` is the previous value of `has_final_role`. While the voters are being changed, the value stays
    /// the same.
    fn new(cluster: &Cluster, status: &RaftStatus, had_final_role: bool) -> RaftRole {
        let has_final_role = if status.voters.contains(&cluster.node_id) {
            had_final_role || !status.is_joint
        } else {
            // A learner has its final role if its vote is not wanted. The role stays final even if a voter is removed
            // later.
            let is_wanted = || {
                let Facts { peers, settings, .. } = &*cluster.state.facts();
                Votes { peers, voters: &status.voters, max_voters: cluster.config.max_voters, settings }
                    .wants(cluster.node_id)
            };
            status.learners.contains(&cluster.node_id) && (had_final_role || !is_wanted())
        };
        RaftRole {
            is_leader: status.is_leader(),
            // A leader that has lost its majority must not make decisions.
            is_ready_to_lead: status.is_ready_to_lead && status.has_quorum,
            leader: status.leader.as_ref().map(|leader| leader.peer_id),
            term: status.term,
            has_final_role,
            following: status.following,
        }
    }

    fn leader(&self) -> Leader {
        match self {
            RaftRole { is_leader: true, is_ready_to_lead: true, term, .. } => Leader::This { term: *term },
            RaftRole { is_leader: false, leader: Some(peer), .. } => Leader::Other(*peer),
            RaftRole { is_leader: true, .. } | RaftRole { leader: None, .. } => Leader::Nobody,
        }
    }
}

/// Updates `leadership` until `shutdown`.
pub async fn track_leader(cluster: Arc<Cluster>, leadership: watch::Sender<Leadership>, shutdown: Shutdown) {
    let mut status = cluster.raft.status();
    loop {
        let had_final_role = leadership.borrow().has_final_role;
        let role = RaftRole::new(&cluster, &status.borrow_and_update(), had_final_role);
        let leader = role.leader();
        let RaftRole { has_final_role, following, .. } = role;
        let is = |condition: bool| if condition { 1.0 } else { 0.0 };
        metrics::gauge!("pinfold_consensus_has_leader").set(is(leader != Leader::Nobody));
        metrics::gauge!("pinfold_consensus_is_leader").set(is(matches!(leader, Leader::This { .. })));
        if leadership.borrow().leader != leader {
            tracing::info!("the leader is now {leader}");
            if leader != Leader::Nobody {
                metrics::counter!("pinfold_consensus_leader_changes_total").increment(1);
            }
            let caught_up = matches!(leader, Leader::This { .. });
            leadership.send_replace(Leadership { leader: leader.clone(), caught_up, has_final_role, following });
        } else if had_final_role != has_final_role || leadership.borrow().following != following {
            leadership.send_modify(|leadership| {
                leadership.has_final_role = has_final_role;
                leadership.following = following;
            });
        }
        let catch_up = async {
            if let Leader::Other(peer) = &leader {
                catch_up(&cluster, peer, &leadership).await;
            }
            std::future::pending::<()>().await;
        };
        let changed = status.wait_for(|status| RaftRole::new(&cluster, status, has_final_role) != role);
        tokio::select! {
            () = shutdown.triggered() => return,
            () = catch_up => {}
            changed = changed => if changed.is_err() { return },
        }
    }
}

/// Retries until this peer has applied the leader's commit index.
async fn catch_up(cluster: &Cluster, leader: &PeerId, leadership: &watch::Sender<Leadership>) {
    let started = Instant::now();
    while !leadership.borrow().caught_up {
        let caught_up = match cluster.forward(leader, ReadIndexCall {}).await {
            Ok(reply) => cluster.wait_applied(reply.index).await,
            Err(error) => Err(error),
        };
        match caught_up {
            Ok(()) => {
                let index = cluster.state.applied_index();
                tracing::info!(took = ?started.elapsed(), index, "caught up with the leader");
                leadership.send_modify(|leadership| leadership.caught_up = true);
            }
            Err(error) => {
                tracing::debug!(%error, "cannot catch up with the leader yet");
                tokio::time::sleep(CATCH_UP_PAUSE).await;
            }
        }
    }
}
