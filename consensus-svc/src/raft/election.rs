//! Decides when this node starts an election, and when it supports that of another node.
//!
//! openraft's timers are fixed, and also limit how long it waits for an answer. They are therefore set so high that they
//! fit the slowest line, and the timers here follow the distance to the leader. Safety depends on none of them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::{FuturesUnordered, StreamExt as _};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{Fatal, RaftError};
use openraft::vote::RaftLeaderId as _;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::config::RaftConfig;
use super::network::Context;
use super::read_index::is_majority;
use super::state_machine::Raft;
use super::status::{RaftStatus, Role};
use super::types::{LeaderId, Membership, Types, Vote, VoteRequest, VoteResponse};

/// After a pre-vote, a node waits this many times as long for the election that follows it.
const ELECTION_ROUND_TRIPS: u32 = 3;
/// A leader or a learner has no timer. It looks at its role when that changes, and after this time.
const OTHER_ROLES_PAUSE: Duration = Duration::from_secs(10);

type Result<T> = std::result::Result<T, Fatal<Types>>;

#[derive(Clone)]
pub struct Elections {
    pub raft: Raft,
    pub network: Arc<Context>,
    pub config: RaftConfig,
    pub stopping: CancellationToken,
}

/// What this node has voted for.
struct Standing {
    vote: Vote,
    /// The time since the vote has changed, or since the leader last sent something.
    silence: Duration,
    /// The time for which this node stays with a silent leader. Zero if it has none.
    loyalty: Duration,
}

impl Elections {
    /// Starts an election whenever the leader has been silent for too long. Returns when openraft has stopped.
    pub async fn run(self) {
        while self.campaign_when_due().await.is_ok() {}
    }

    async fn campaign_when_due(&self) -> Result<()> {
        let began = Instant::now();
        let timeout = rand::random_range(self.config.election_timeout_min..self.config.election_timeout_max);
        let before = loop {
            let mut status = self.network.status.clone();
            let place =
                |status: &RaftStatus| (status.role, status.term, status.leader.as_ref().map(|leader| leader.node_id));
            let known @ (role, ..) = place(&status.borrow());
            let mut pause = OTHER_ROLES_PAUSE;
            if role == Role::Follower || role == Role::Candidate {
                let standing = self.standing().await?;
                let for_leader = (standing.loyalty + timeout).saturating_sub(standing.silence);
                let left = for_leader.max(timeout.saturating_sub(began.elapsed()));
                if left.is_zero() {
                    break standing;
                }
                pause = left.min(self.config.election_timeout_max + timeout);
            }
            if let Ok(Err(_)) = tokio::time::timeout(pause, status.wait_for(|now| place(now) != known)).await {
                return Err(Fatal::Stopped);
            }
        };

        let asked_at = Instant::now();
        if !self.would_win(&before.vote).await? {
            return Ok(());
        }
        let took = asked_at.elapsed();
        let after = self.standing().await?;
        if after.vote == before.vote && after.silence >= before.silence {
            self.raft.trigger().elect(false).await?;
            sleep((took * ELECTION_ROUND_TRIPS).max(self.config.heartbeat_interval)).await;
        }
        Ok(())
    }

    /// Asks the voters whether they would vote for this node. A node that is cut off therefore never raises the term.
    async fn would_win(&self, vote: &Vote) -> Result<bool> {
        let own = self.network.own;
        let membership: Membership =
            self.raft.with_raft_state(|state| state.membership_state.effective().membership().clone()).await?;
        let next = Vote { leader_id: LeaderId::new(vote.leader_id.term.saturating_add(1), own), committed: false };
        let request = VoteRequest::new(next, self.raft.data_metrics().borrow_watched().last_log);

        let mut answers = FuturesUnordered::new();
        for (voter, address) in membership.nodes() {
            if *voter != own && membership.voter_ids().any(|id| id == *voter) {
                let request = &request;
                answers.push(async move { (*voter, self.network.would_vote(*voter, address, request).await) });
            }
        }
        let configs = membership.get_joint_config();
        let mut supporters = BTreeSet::from([own]);
        // A voter that is down must not hold up the next attempt for long after another one has answered.
        let mut patience = self.config.network_timeout;
        while !is_majority(&supporters, configs) {
            let Ok(Some((voter, answer))) = tokio::time::timeout(patience, answers.next()).await else {
                return Ok(false);
            };
            let Some(is_granted) = answer else { continue };
            patience = self.config.election_timeout_max;
            if is_granted {
                supporters.insert(voter);
            }
        }
        Ok(true)
    }

    async fn standing(&self) -> Result<Standing> {
        // openraft would log an error.
        if self.stopping.is_cancelled() {
            return Err(Fatal::Stopped);
        }
        let (vote, changed_at) =
            self.raft.with_raft_state(|state| (*state.vote_ref(), state.vote_last_modified())).await?;
        let leader = vote.leader_id.node_id;
        let contacts = &self.network.contacts;
        // After a start, the vote still names the leader of earlier times.
        let has_leader = vote.committed && contacts.last(leader).is_some();
        let slack = if self.config.follows_round_trips { contacts.slack([leader]) } else { Duration::ZERO };
        let loyalty = if has_leader { self.config.election_timeout_max + slack } else { Duration::ZERO };
        Ok(Standing { vote, silence: changed_at.map_or(Duration::MAX, |at| at.elapsed()), loyalty })
    }

    /// Whether this node leads a majority, or has recently heard from a leader.
    fn is_content(&self, standing: &Standing) -> bool {
        standing.silence < standing.loyalty || self.network.status.borrow().has_quorum
    }

    /// The term does not matter here. A candidate that is behind learns it in the election.
    pub async fn answer_pre_vote(&self, request: &VoteRequest) -> Result<VoteResponse> {
        let standing = self.standing().await?;
        let last_log = self.raft.data_metrics().borrow_watched().last_log;
        let is_granted = !self.is_content(&standing) && request.last_log_id >= last_log;
        Ok(VoteResponse::new(standing.vote, last_log, is_granted))
    }

    /// `is_transfer` means that a leader has told the candidate to take over.
    pub async fn answer_vote(&self, mut request: VoteRequest, is_transfer: bool) -> Result<VoteResponse> {
        let standing = self.standing().await?;
        // If a request names the leader that this node follows, openraft does not wait for its own timer. That timer
        // protects only reads by lease, which Pinfold does not use.
        if is_transfer || !self.is_content(&standing) {
            request.leadership_transfer_from = Some(standing.vote);
        }
        self.raft.vote(request).await.map_err(|RaftError::Fatal(fatal)| fatal)
    }
}
