//! Tracks who leads the cluster, routes requests to the leader, and commits commands.
//!
//! A new leader decides about requests only after it has applied the first log entry of its term. A follower has caught
//! up when it has applied the commit index that it received from the current leader.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::channel::call;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::consensus::ReadIndexCall;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::storage::{self, RequireVersion};
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Cluster, with_size};
use crate::pinset::{Outcome, versions};
use crate::raft::{ProposeError, RaftStatus};
use crate::store::Facts;

/// Deadline for a request that is forwarded to the leader, including its processing there.
pub const FORWARD_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum time to wait until this peer has applied a committed log entry.
const APPLY_DEADLINE: Duration = Duration::from_secs(5);
/// Deadline for asking the leader for its commit index.
const READ_INDEX_DEADLINE: Duration = Duration::from_secs(2);
/// Pause before the leader is asked again for its commit index.
const READ_INDEX_PAUSE: Duration = Duration::from_millis(50);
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
    /// the cluster already has `max_voters`.
    pub has_final_role: bool,
}

impl Leadership {
    pub const UNKNOWN: Leadership = Leadership { leader: Leader::Nobody, caught_up: false, has_final_role: false };

    pub fn is_ready(&self) -> bool {
        self.leader != Leader::Nobody && self.caught_up && self.has_final_role
    }
}

/// Who sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The request comes from a service of this peer, and may be forwarded to the leader.
    Own,
    /// The request comes from the consensus service of another peer, and is never forwarded again.
    Forwarded,
}

/// Where a request that needs the leader is handled.
pub enum Route {
    /// This peer leads in this term, and handles the request itself.
    Local { term: u64 },
    /// This other peer leads, so the request must be forwarded to it.
    Remote(PeerId),
}

/// What the earlier attempts of a request have done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Earlier {
    NoEffect,
    Unknown,
}

impl Cluster {
    /// Finds the leader for a request. Requests of this peer's own services wait for an election. A forwarded request
    /// fails immediately if this peer does not lead.
    pub async fn route(&self, origin: Origin) -> Result<Route> {
        let mut leadership = self.leadership.clone();
        let leader = match origin {
            Origin::Forwarded => leadership.borrow().leader.clone(),
            Origin::Own => {
                let found = leadership.wait_for(|leadership| leadership.leader != Leader::Nobody);
                match tokio::time::timeout(self.config.wait_for_leader, found).await {
                    Ok(Ok(leadership)) => leadership.leader.clone(),
                    Ok(Err(_)) => return Err(Error::unavailable("this peer is stopping")),
                    Err(_) => return Err(self.no_leader()),
                }
            }
        };
        match leader {
            Leader::This { term } => Ok(Route::Local { term }),
            Leader::Other(peer) if origin == Origin::Own => Ok(Route::Remote(peer)),
            Leader::Other(_) | Leader::Nobody => Err(self.not_leading()),
        }
    }

    /// Runs `attempt` for the current leader. A request of this peer's own services is repeated if the leader changes or
    /// does not answer, so `attempt` must be safe to repeat. Its second argument tells whether an earlier attempt may
    /// have had an effect.
    pub async fn at_leader<T, F>(&self, origin: Origin, mut attempt: impl FnMut(Route, Earlier) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let deadline = Instant::now() + self.config.wait_for_leader;
        let (mut leadership, mut earlier) = (self.leadership.clone(), Earlier::NoEffect);
        let error = loop {
            leadership.mark_unchanged();
            let route = match self.route(origin).await {
                Ok(route) => route,
                Err(error) => break error,
            };
            let leader = match &route {
                Route::Local { .. } => None,
                Route::Remote(leader) => Some(Leader::Other(*leader)),
            };
            let mut watched = leadership.clone();
            let is_replaced = |now: &Leadership| leader.as_ref().is_some_and(|leader| now.leader != *leader);
            let error = tokio::select! {
                biased;
                outcome = attempt(route, earlier) => match outcome {
                    Ok(value) => return Ok(value),
                    Err(error) => error,
                },
                true = async { watched.wait_for(is_replaced).await.is_ok() } => {
                    Error::outcome_unknown("the leader changed before it answered")
                }
            };
            if error.code == Code::OutcomeUnknown {
                earlier = Earlier::Unknown;
            }
            let may_retry = matches!(error.code, Code::Unavailable | Code::UnknownMember | Code::OutcomeUnknown);
            if origin == Origin::Forwarded || !may_retry {
                return Err(error);
            }
            if Instant::now() >= deadline {
                break error;
            }
            // Wait briefly, in case a new leader is being elected.
            let _ = tokio::time::timeout(self.config.commit_retry_delay, leadership.changed()).await;
        };
        Err(if earlier == Earlier::Unknown { Error::outcome_unknown(error.message) } else { error })
    }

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
            Leader::This { .. } => self.own_bytes.clone(),
            Leader::Other(peer) => peer.to_bytes(),
            Leader::Nobody => Vec::new(),
        }
    }

    pub fn not_leading(&self) -> Error {
        Error::unavailable(format!("peer {} is not the leader", self.own))
    }

    pub fn no_leader(&self) -> Error {
        Error::unavailable(format!(
            "no leader was elected within {:?}: is a majority of the peers running?",
            self.config.wait_for_leader
        ))
    }

    /// Commits a command if this peer is still the leader in `term` and all members support this kind of command.
    /// Returns the command's log index and outcome.
    pub async fn propose(&self, term: u64, kind: Kind) -> Result<(u64, Outcome), ProposeError> {
        self.require_version(term, versions::needed_by(&kind)).await?;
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

    /// Returns a log index that covers every write acknowledged so far (Raft's ReadIndex). A read is linearizable once
    /// this peer has applied that index.
    pub async fn read_index(&self, origin: Origin) -> Result<u64> {
        let deadline = Instant::now() + self.config.wait_for_leader;
        loop {
            match self.read_index_once(origin).await {
                // The leader has probably changed. Try again, because a read changes nothing.
                Err(error) if origin == Origin::Own && error.code == Code::Unavailable && Instant::now() < deadline => {
                    tokio::time::sleep(READ_INDEX_PAUSE).await;
                }
                answer => return answer,
            }
        }
    }

    async fn read_index_once(&self, origin: Origin) -> Result<u64> {
        match self.route(origin).await? {
            Route::Local { .. } => Ok(self.raft.read_index().await?),
            Route::Remote(leader) => self.read_index_at(&leader).await,
        }
    }

    async fn read_index_at(&self, leader: &PeerId) -> Result<u64> {
        let mut client = self.forward_client(leader)?;
        let reply = call(
            "ask the leader for its commit index",
            READ_INDEX_DEADLINE,
            client.read_index(with_size(ReadIndexCall {})),
        )
        .await;
        // A read changes nothing, so the client may always retry.
        Ok(reply.map_err(|error| Error::unavailable(error.message))?.index)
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
}

impl RaftRole {
    /// `had_final_role` is the previous value of `has_final_role`. While the voters are being changed, the value stays
    /// the same.
    fn new(cluster: &Cluster, status: &RaftStatus, had_final_role: bool) -> RaftRole {
        let has_final_role = if status.voters.contains(&cluster.node_id) {
            had_final_role || !status.is_joint
        } else {
            // A learner has its final role if there are enough voters. The role stays final even if a voter is removed
            // later.
            status.learners.contains(&cluster.node_id)
                && (had_final_role || status.voters.len() >= cluster.config.max_voters)
        };
        RaftRole {
            is_leader: status.is_leader(),
            // A leader that has lost its majority must not make decisions.
            is_ready_to_lead: status.is_ready_to_lead && status.has_quorum,
            leader: status.leader.as_ref().map(|leader| leader.peer_id),
            term: status.term,
            has_final_role,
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
        let (leader, has_final_role) = (role.leader(), role.has_final_role);
        let is = |condition: bool| if condition { 1.0 } else { 0.0 };
        metrics::gauge!("pinfold_consensus_has_leader").set(is(leader != Leader::Nobody));
        metrics::gauge!("pinfold_consensus_is_leader").set(is(matches!(leader, Leader::This { .. })));
        if leadership.borrow().leader != leader {
            tracing::info!("the leader is now {leader}");
            if leader != Leader::Nobody {
                metrics::counter!("pinfold_consensus_leader_changes_total").increment(1);
            }
            let caught_up = matches!(leader, Leader::This { .. });
            leadership.send_replace(Leadership { leader: leader.clone(), caught_up, has_final_role });
        } else if had_final_role != has_final_role {
            leadership.send_modify(|leadership| leadership.has_final_role = has_final_role);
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
        let caught_up = match cluster.read_index_at(leader).await {
            Ok(index) => cluster.wait_applied(index).await,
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
