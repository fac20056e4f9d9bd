//! One Raft node. Connects `openraft` to this service's storage and network, and hides the interface of `openraft`.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::ChangeMembers;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use openraft::vote::RaftLeaderId as _;
use pinfold_common::{Error, Result};
use pinfold_proto::storage::{self, Introduction};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::config::RaftConfig;
use super::contact::Contacts;
use super::election::Elections;
use super::error::{from_change_error, from_write_error};
use super::log_store::LogStore;
use super::network::{Context, Links, LostEntries, Network};
use super::read_index::ReadIndex;
use super::state_machine::{Raft, StateMachine, Transfers};
use super::status::{RaftStatus, has_been_in_cluster};
use super::types::{Address, LeaderId, Proposal, Types};
use super::{ChangeError, NodeAndPeer, ProposeError, background, stall};
use crate::pinset::Outcome;
use crate::store::{self, Stores};

/// Maximum number of concurrent proposals. Further proposals wait, and fail after [`PROPOSAL_QUEUE_DEADLINE`].
const MAX_PROPOSALS: usize = 4096;
/// Maximum size of a command. If a command did not fit into a message to a follower, replication would stop forever.
const MAX_PROPOSAL_BYTES: usize = 4 << 20;
/// Maximum time for which a proposal waits until fewer than [`MAX_PROPOSALS`] are in progress.
const PROPOSAL_QUEUE_DEADLINE: Duration = Duration::from_secs(5);
/// Maximum time to wait until openraft has reported the state that it loaded.
const FIRST_METRICS_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum time to wait until a majority has confirmed that this node leads.
const READ_INDEX_DEADLINE: Duration = Duration::from_secs(5);
/// Maximum duration of one step of a membership change.
const CHANGE_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum time to wait for the new leader after this node has asked it to take over.
const TRANSFER_DEADLINE: Duration = Duration::from_secs(1);
/// Only a voter that has answered within this many heartbeats can take over the leadership.
const MAX_SILENT_HEARTBEATS: u32 = 5;
/// A fixed election timeout is too short if it has no room for this many round trips.
const MIN_ROUND_TRIPS: u32 = 4;
/// Maximum time to wait until openraft has shut down.
const STOP_DEADLINE: Duration = Duration::from_secs(10);

/// The parameters of [`Node::start`].
pub struct Start {
    pub config: RaftConfig,
    pub cluster_id: Vec<u8>,
    /// The ID of this node. It must never have been used with other stores.
    pub node_id: u64,
    pub stores: Stores,
    pub links: Links,
    /// The members of the cluster and the proof that this node was admitted. The node needs them until it has received
    /// the peerset.
    pub introduction: Introduction,
}

/// A handle to a node. All clones refer to the same node.
#[derive(Clone)]
pub struct Node(Arc<Inner>);

struct Inner {
    raft: Raft,
    elections: Elections,
    read_index: ReadIndex,
    links: Links,
    stores: Stores,
    config: RaftConfig,
    cluster_id: Vec<u8>,
    id: u64,
    introduction: Introduction,
    contacts: Contacts,
    status: watch::Receiver<RaftStatus>,
    removed: watch::Receiver<bool>,
    proposals: Semaphore,
    stopping: CancellationToken,
}

impl Node {
    /// Applies committed entries that are missing in the state, and connects to the other nodes. Fails if the
    /// configuration is invalid or the disk fails.
    pub async fn start(start: Start) -> Result<Node> {
        let Start { config, cluster_id, node_id, stores, links, introduction } = start;
        let library = Arc::new(config.library(&cluster_id)?);
        let contacts = Contacts::default();
        let transfers = Transfers::default();
        let lost_entries = LostEntries::default();
        let removed = watch::Sender::new(false);
        let (status_sender, status) = watch::channel(RaftStatus::default());
        let network = Arc::new(Context {
            links: links.clone(),
            cluster_id: cluster_id.clone(),
            own: node_id,
            proof: introduction.proof.clone(),
            status: status.clone(),
            contacts: contacts.clone(),
            transfers: transfers.clone(),
            lost_entries: lost_entries.clone(),
            removed: removed.clone(),
            response_timeout: config.network_timeout,
            install_timeout: config.install_snapshot_timeout,
        });
        let machine = StateMachine::new(stores.state.clone(), stores.log.clone(), transfers);
        let log = LogStore(stores.log.clone());
        let raft = Raft::new(node_id, library, Network(network.clone()), log, machine).await;
        let raft = raft.map_err(|error| Error::internal(format!("start raft: {error}")))?;
        // openraft's first metrics are always those of an empty node. Wait for the next ones, so that `status` is never
        // wrong.
        let is_initialized = raft.is_initialized().await;
        if is_initialized.map_err(|error| Error::internal(format!("start raft: {error}")))? {
            let metrics = raft.wait(Some(FIRST_METRICS_DEADLINE));
            let known = metrics.metrics(has_been_in_cluster, "first metrics").await;
            known.map_err(|error| Error::internal(format!("start raft: {error}")))?;
        }
        let stopping = CancellationToken::new();
        background::spawn(&raft, &stores.state, &config, &contacts, lost_entries, status_sender, &stopping);
        let elections = Elections {
            raft: raft.clone(),
            network: network.clone(),
            config: config.clone(),
            stopping: stopping.clone(),
        };
        tokio::spawn(stopping.clone().run_until_cancelled_owned(elections.clone().run()));
        let read_index = ReadIndex::new(raft.clone(), network);
        let proposals = Semaphore::new(MAX_PROPOSALS);
        let removed = removed.subscribe();
        let node = Node(Arc::new(Inner {
            raft,
            elections,
            read_index,
            links,
            stores,
            config,
            cluster_id,
            id: node_id,
            introduction,
            contacts,
            status,
            removed,
            proposals,
            stopping,
        }));
        let stall_watch = node.clone().hand_over_when_stalled();
        tokio::spawn(node.stopping().clone().run_until_cancelled_owned(stall_watch));
        Ok(node)
    }

    pub fn id(&self) -> u64 {
        self.0.id
    }

    pub fn cluster_id(&self) -> &[u8] {
        &self.0.cluster_id
    }

    pub fn stores(&self) -> &Stores {
        &self.0.stores
    }

    pub fn config(&self) -> &RaftConfig {
        &self.0.config
    }

    /// Returns when this node last received a message from each other node.
    pub fn contacts(&self) -> &Contacts {
        &self.0.contacts
    }

    /// Returns what this node learned about the cluster when it was admitted.
    pub fn introduction(&self) -> &Introduction {
        &self.0.introduction
    }

    pub(super) fn raft(&self) -> &Raft {
        &self.0.raft
    }

    pub(super) fn elections(&self) -> &Elections {
        &self.0.elections
    }

    /// Says so if the configuration names timers that are too short for the distance between the peers.
    pub fn timer_problem(&self) -> Option<String> {
        let round_trip = self.0.contacts.longest_round_trip();
        let timeout = self.0.config.election_timeout_min;
        if self.0.config.follows_round_trips || round_trip * MIN_ROUND_TRIPS < timeout {
            return None;
        }
        Some(format!(
            "a round trip takes {} ms, which is too long for an election timeout of {timeout:?}; remove \
             consensus.raft.election_timeout and heartbeat_timeout from the configuration",
            round_trip.as_millis()
        ))
    }

    pub(super) fn stopping(&self) -> &CancellationToken {
        &self.0.stopping
    }

    /// The current status, updated on every change.
    pub fn status(&self) -> watch::Receiver<RaftStatus> {
        self.0.status.clone()
    }

    /// Becomes true when another node reports that this node was removed from the cluster.
    pub fn removed(&self) -> watch::Receiver<bool> {
        self.0.removed.clone()
    }

    /// Waits until the disk or openraft has failed. The process must then end.
    pub fn failed(&self) -> impl Future<Output = Error> + Send + 'static {
        let failure = self.0.stores.failure().clone();
        let mut status = self.0.status.clone();
        let stopping = self.0.stopping.clone();
        async move {
            let library = async {
                let has_stopped = status.wait_for(|status| status.role == super::Role::Stopped).await.is_ok();
                if !has_stopped || stopping.is_cancelled() {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                biased;
                error = failure.occurred() => Error::internal(error.to_string()),
                () = library => Error::internal("the consensus library ended unexpectedly"),
            }
        }
    }

    /// Proposes a command. Returns its index and outcome after it is committed and this node has applied it. Fails
    /// unless this node leads in `term`. If this node loses the leadership, its old decisions are therefore never
    /// written, even if it leads again later.
    pub async fn propose_in_term(&self, command: storage::Command, term: u64) -> Result<(u64, Outcome), ProposeError> {
        self.refuse_without_majority()?;
        let permit = tokio::time::timeout(PROPOSAL_QUEUE_DEADLINE, self.0.proposals.acquire()).await;
        let Ok(Ok(_permit)) = permit else {
            return Err(ProposeError::Unavailable("too many proposals are in progress".to_owned()));
        };
        let proposal = Proposal(Arc::new(store::Proposal::new(command)));
        if proposal.0.size_bytes() > MAX_PROPOSAL_BYTES {
            return Err(ProposeError::Unavailable(format!("{proposal} is too large for one entry")));
        }
        let (responder, completed) = ProgressResponder::<Types, ClientWriteResult<Types>>::complete_only();
        let request = self.0.raft.write(proposal).responder(responder).with_leader(LeaderId::new(term, self.0.id));
        let timeout = self.0.config.propose_timeout;
        let unknown = || ProposeError::OutcomeUnknown(format!("the proposal has no result after {timeout:?}"));
        let written = tokio::time::timeout(timeout, async {
            request.await.map_err(|error| ProposeError::Fatal(error.to_string()))?;
            completed.await.map_err(|_| ProposeError::OutcomeUnknown("this node stopped in the meantime".to_owned()))
        });
        let response = written.await.map_err(|_| unknown())??.map_err(from_write_error)?;
        match response.data.0 {
            Some(outcome) => Ok((response.log_id.index(), outcome)),
            None => Err(ProposeError::Fatal("a command was applied without an outcome".to_owned())),
        }
    }

    /// Rejects proposals while no majority answers, because they could not be committed.
    fn refuse_without_majority(&self) -> Result<(), ProposeError> {
        let status = self.0.status.borrow();
        if status.is_ready_to_lead && !status.has_quorum {
            return Err(ProposeError::Unavailable("a majority of the voters does not respond".to_owned()));
        }
        Ok(())
    }

    /// Confirms with a majority that this node leads, and returns a log index. A state that has applied this index
    /// contains everything that was committed before the call. [`Node::wait_applied`] waits for such a state, on this
    /// node or on another one.
    pub async fn read_index(&self) -> Result<u64, ProposeError> {
        Ok(self.confirmed_commit().await?.index)
    }

    /// Like [`Node::read_index`], but fails unless this node leads in `term`. If it succeeds, no other node has led
    /// since this node began to lead in `term`. Everything that this node has read from its state since then was up to
    /// date.
    pub async fn read_index_in_term(&self, term: u64) -> Result<u64, ProposeError> {
        let committed = self.confirmed_commit().await?;
        if committed.term != term {
            return Err(ProposeError::NotLeader(self.0.status.borrow().leader.clone()));
        }
        Ok(committed.index)
    }

    async fn confirmed_commit(&self) -> Result<store::LogId, ProposeError> {
        match tokio::time::timeout(READ_INDEX_DEADLINE, self.0.read_index.get()).await {
            Ok(Err(ProposeError::NotLeader(None))) => {
                Err(ProposeError::NotLeader(self.0.status.borrow().leader.clone()))
            }
            Ok(committed) => committed,
            Err(_) => Err(ProposeError::Unavailable("a majority of the voters does not respond".to_owned())),
        }
    }

    /// Waits until the local state has applied `index`.
    pub async fn wait_applied(&self, index: u64, deadline: Duration) -> Result<(), ProposeError> {
        let state = &self.0.stores.state;
        tokio::time::timeout(deadline, state.wait_applied(index)).await.map_err(|_| {
            let applied = state.applied_index();
            ProposeError::Unavailable(format!(
                "this peer has applied log entry {applied}, but entry {index} is needed; try again, or ask another peer"
            ))
        })
    }

    /// Creates a cluster. Must be called on exactly one of the founders, while the others wait. None of them may have
    /// been a member of another cluster.
    pub async fn initialize(&self, founders: &[NodeAndPeer]) -> Result<(), ChangeError> {
        let members = founders.iter().map(|founder| (founder.node_id, address_of(founder)));
        let members: std::collections::BTreeMap<u64, Address> = members.collect();
        match self.0.raft.initialize(members).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(error)) => Err(ChangeError::Refused(error.to_string())),
            Err(RaftError::Fatal(error)) => Err(ChangeError::Fatal(error.to_string())),
        }
    }

    /// Adds a node that receives the log but has no vote. Returns when the change is committed, which may be before the
    /// node has caught up.
    pub async fn add_learner(&self, node: &NodeAndPeer) -> Result<(), ChangeError> {
        let added = self.0.raft.add_learner(node.node_id, address_of(node), false);
        self.change_in_time(added).await
    }

    /// Turns learners into voters. They should have caught up before (see [`RaftStatus::lag`]).
    pub async fn promote(&self, ids: BTreeSet<u64>) -> Result<(), ChangeError> {
        self.change(ChangeMembers::AddVoterIds(ids), true).await
    }

    /// Turns a voter into a learner.
    pub async fn demote(&self, id: u64) -> Result<(), ChangeError> {
        self.change(ChangeMembers::RemoveVoters([id].into()), true).await
    }

    /// Removes nodes from the membership. Ignores IDs that are not members. To remove itself, a leader must transfer
    /// its leadership first.
    pub async fn remove_nodes(&self, ids: BTreeSet<u64>) -> Result<(), ChangeError> {
        let (voters, learners) = {
            let status = self.0.status.borrow();
            let voters: BTreeSet<u64> = ids.intersection(&status.voters).copied().collect();
            let learners: BTreeSet<u64> = ids.intersection(&status.learners).copied().collect();
            (voters, learners)
        };
        if !voters.is_empty() {
            self.change(ChangeMembers::RemoveVoters(voters), false).await?;
        }
        if !learners.is_empty() {
            self.change(ChangeMembers::RemoveNodes(learners), false).await?;
        }
        Ok(())
    }

    /// Sets a new address for a member. New connections try this address first.
    pub fn redirect(&self, node: &NodeAndPeer) {
        self.0.links.redirect(node);
    }

    /// Changes the address of a member.
    pub async fn set_address(&self, node: &NodeAndPeer) -> Result<(), ChangeError> {
        self.redirect(node);
        self.change(ChangeMembers::SetNodes([(node.node_id, address_of(node))].into()), true).await
    }

    /// Completes an interrupted change of the voters (see [`RaftStatus::is_joint`]). Removes the voters that are only
    /// in the old configuration.
    pub async fn finish_joint(&self) -> Result<(), ChangeError> {
        if !self.0.status.borrow().is_joint {
            return Ok(());
        }
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), false).await
    }

    async fn change(&self, change: ChangeMembers<u64, Address>, retain: bool) -> Result<(), ChangeError> {
        self.change_in_time(self.0.raft.change_membership(change, retain)).await
    }

    async fn change_in_time<T>(
        &self,
        change: impl Future<Output = Result<T, RaftError<Types, ClientWriteError<Types>>>>,
    ) -> Result<(), ChangeError> {
        match tokio::time::timeout(CHANGE_DEADLINE, change).await {
            Ok(changed) => changed.map(|_| ()).map_err(from_change_error),
            Err(_) => {
                Err(ChangeError::OutcomeUnknown(format!("the membership has not changed after {CHANGE_DEADLINE:?}")))
            }
        }
    }

    /// Transfers the leadership to another voter. Returns when another node leads.
    pub async fn transfer_leader(&self, to: u64) -> Result<(), ChangeError> {
        let mut status = self.status();
        if !status.borrow().is_leader() {
            return Err(ChangeError::NotLeader(status.borrow().leader.clone()));
        }
        if !status.borrow().voters.contains(&to) || to == self.0.id {
            return Err(ChangeError::Refused(format!("node {to:x} is not another voter")));
        }
        let triggered = self.0.raft.trigger().transfer_leader(to).await;
        triggered.map_err(|error| ChangeError::Fatal(error.to_string()))?;
        let own = self.0.id;
        let other_leads = status.wait_for(|status| status.leader.as_ref().is_some_and(|leader| leader.node_id != own));
        match tokio::time::timeout(TRANSFER_DEADLINE + self.0.contacts.slack([to]), other_leads).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ChangeError::Fatal("this node has stopped".to_owned())),
            Err(_) => Err(ChangeError::OutcomeUnknown(format!("node {to:x} does not lead yet"))),
        }
    }

    /// Transfers the leadership whenever the disk hangs for so long that the clients have given up.
    async fn hand_over_when_stalled(self) {
        let state = &self.0.stores.state;
        let limit = self.0.config.propose_timeout;
        while let Some(waited) = stall::as_leader(state, self.status(), limit).await {
            tracing::warn!(?waited, "the disk of the leader does not answer; check the disk of the state folder");
            // This node learns of the new leader only after it has written its vote, so it often cannot confirm the
            // transfer. It stops its heartbeats in any case.
            if let Some(successor) = self.successor()
                && let Err(error) = self.transfer_leader(successor).await
            {
                tracing::info!(%error, "the leadership transfer is not confirmed");
            }
        }
    }

    /// Stops the node and closes the stores. First transfers the leadership, if this node leads and another voter can
    /// take over. Idempotent.
    pub async fn shutdown(&self) {
        if let Some(successor) = self.successor()
            && let Err(error) = self.transfer_leader(successor).await
        {
            tracing::info!(%error, "stopping without a leadership transfer");
        }
        self.stop().await;
        self.0.stores.close().await;
    }

    /// Stops openraft without a leadership transfer.
    pub(super) async fn stop(&self) {
        self.0.stopping.cancel();
        match tokio::time::timeout(STOP_DEADLINE, self.0.raft.shutdown()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the consensus library reported an error on shutdown"),
            Err(_) => tracing::warn!(deadline = ?STOP_DEADLINE, "the consensus library did not shut down in time"),
        }
    }

    /// Returns the best next leader: the voter with the longest log, among those that answer.
    fn successor(&self) -> Option<u64> {
        let status = self.0.status.borrow();
        if !status.is_leader() {
            return None;
        }
        let recent = MAX_SILENT_HEARTBEATS * self.0.config.heartbeat_interval;
        let answers = |id: u64, at: Instant| at.elapsed() < recent + self.0.contacts.round_trip(id);
        let candidates = status.followers.iter().filter(|(id, follower)| {
            let is_answering = follower.last_contact.is_some_and(|at| answers(**id, at));
            status.voters.contains(id) && follower.matched.is_some() && is_answering
        });
        candidates.max_by_key(|(_, follower)| follower.matched).map(|(id, _)| *id)
    }
}

fn address_of(node: &NodeAndPeer) -> Address {
    Address { peer_id: node.peer_id.to_bytes(), host_port: node.address.clone() }
}
