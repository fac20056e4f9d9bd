//! Finds a log index that covers everything committed so far, for linearizable reads (Raft's ReadIndex).
//!
//! The leader reads its commit index and then asks the voters whether they still follow it. If a majority does, no
//! other node led when the index was read, so the index covers every acknowledged write. Leases would save this
//! request, but they depend on clocks.
//!
//! openraft has a check of its own, but it is not safe: after a pause of the process, the answer to an earlier request
//! could confirm a new read.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Instant;

use futures::stream::{self, BoxStream, StreamExt as _};
use openraft::vote::RaftLeaderId as _;
use pinfold_common::{Error, Result};
use tokio::sync::Mutex;
use tokio_stream::StreamMap;

use super::ProposeError;
use super::network::Context;
use super::state_machine::Raft;
use super::types::{Membership, Vote, log_id_to_store};
use crate::store::LogId;

pub struct ReadIndex {
    raft: Raft,
    network: Arc<Context>,
    shared: Mutex<Shared>,
}

/// State that all reads share. Only one read at a time asks the voters.
#[derive(Default)]
struct Shared {
    /// The last result that a majority has confirmed. It is valid for all reads that arrived before the leader read its
    /// commit index.
    last: Option<Confirmed>,
    requests: Requests,
}

#[derive(Clone, Copy)]
struct Confirmed {
    taken_at: Instant,
    committed: LogId,
}

impl ReadIndex {
    pub fn new(raft: Raft, network: Arc<Context>) -> ReadIndex {
        ReadIndex { raft, network, shared: Mutex::default() }
    }

    /// Returns the last committed log entry. Its term is the one in which this node leads. Fails if this node does not
    /// lead or no majority answers.
    pub async fn get(&self) -> Result<LogId, ProposeError> {
        let arrived = Instant::now();
        let mut shared = self.shared.lock().await;
        if let Some(confirmed) = shared.last
            && confirmed.taken_at >= arrived
        {
            return Ok(confirmed.committed);
        }
        let taken_at = Instant::now();
        let committed = self.confirm(&mut shared.requests).await?;
        shared.last = Some(Confirmed { taken_at, committed });
        Ok(committed)
    }

    async fn confirm(&self, requests: &mut Requests) -> Result<LogId, ProposeError> {
        let state = self.raft.with_raft_state(|state| {
            let membership = state.membership_state.effective().membership().clone();
            (*state.vote_ref(), state.cluster_committed().cloned(), membership)
        });
        let (vote, committed, membership) = state.await.map_err(|error| ProposeError::Fatal(error.to_string()))?;
        if !vote.committed || vote.leader_id.node_id != self.network.own {
            return Err(ProposeError::NotLeader(None));
        }
        // Before the leader has committed an entry of its own term, it may not know all committed entries.
        let committed = committed.filter(|log_id| *log_id.committed_leader_id() == vote.leader_id.to_committed());
        let Some(committed) = committed else {
            return Err(ProposeError::Unavailable("the leader has not committed an entry of its term yet".to_owned()));
        };
        if self.has_majority(requests, vote, &membership).await {
            Ok(log_id_to_store(&committed))
        } else {
            Err(ProposeError::Unavailable("a majority of the voters does not respond".to_owned()))
        }
    }

    async fn has_majority(&self, requests: &mut Requests, vote: Vote, membership: &Membership) -> bool {
        let ask = |voter: u64| {
            let network = self.network.clone();
            let address = membership.get_node(&voter).cloned();
            async move {
                let address = address.ok_or_else(|| Error::internal("the voter has no address"))?;
                network.confirms_leader(voter, &address, &vote).await
            }
        };
        requests.confirm(self.network.own, membership.get_joint_config(), ask).await
    }
}

/// The unanswered requests to voters, at most one per voter.
///
/// Requests that are no longer needed, because enough other voters have answered, are kept here instead of being
/// cancelled. A slow voter would otherwise receive many cancelled requests at once, and could close the connection.
#[derive(Default)]
struct Requests(StreamMap<u64, BoxStream<'static, Result<bool>>>);

impl Requests {
    /// Asks the other voters whether they still follow the node `own`. Returns whether a majority does. While the
    /// voters are being changed, `configs` contains the old and the new ones, and a majority of each is needed.
    async fn confirm<F>(&mut self, own: u64, configs: &[BTreeSet<u64>], ask: impl Fn(u64) -> F) -> bool
    where
        F: Future<Output = Result<bool>> + Send + 'static,
    {
        let mut confirmed = BTreeSet::from([own]);
        let mut unasked: BTreeSet<u64> = configs.iter().flatten().copied().filter(|voter| *voter != own).collect();
        while !is_majority(&confirmed, configs) {
            // Do not ask voters that still have to answer an earlier read. Their turn comes after that answer.
            unasked.retain(|voter| {
                let is_busy = self.0.contains_key(voter);
                if !is_busy {
                    self.0.insert(*voter, stream::once(ask(*voter)).boxed());
                }
                is_busy
            });
            let Some((voter, answer)) = self.0.next().await else { return false };
            self.0.remove(&voter);
            match answer {
                // This voter answered the request of an earlier read, which says nothing about the time since then.
                _ if unasked.contains(&voter) => {}
                Ok(true) => drop(confirmed.insert(voter)),
                Ok(false) | Err(_) => tracing::debug!(node = voter, ?answer, "a voter does not confirm the leader"),
            }
        }
        true
    }
}

pub(super) fn is_majority(confirmed: &BTreeSet<u64>, configs: &[BTreeSet<u64>]) -> bool {
    configs.iter().all(|config| config.intersection(confirmed).count() > config.len() / 2)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::sync::watch;

    use super::*;

    #[tokio::test]
    async fn a_slow_voter_gets_one_request_at_a_time_and_its_late_answer_confirms_no_new_read() {
        const SLOW: u64 = 3;
        let configs = [BTreeSet::from([1, 2, SLOW])];
        let (release, released) = watch::channel(false);
        let sent_to_slow = Cell::new(0);
        let ask = |voter: u64, answer: bool| {
            let mut released = released.clone();
            sent_to_slow.set(sent_to_slow.get() + u32::from(voter == SLOW));
            async move {
                if voter == SLOW {
                    drop(released.wait_for(|is_released| *is_released).await.unwrap());
                }
                Ok(answer)
            }
        };
        let mut requests = Requests::default();
        for _ in 0..3 {
            assert!(requests.confirm(1, &configs, |voter| ask(voter, true)).await);
        }
        assert_eq!(sent_to_slow.get(), 1);
        // Both voters now follow another leader, but the slow one has not answered the first read yet.
        release.send_replace(true);
        assert!(!requests.confirm(1, &configs, |voter| ask(voter, false)).await);
        assert_eq!(sent_to_slow.get(), 2);
    }

    #[test]
    fn a_changing_membership_needs_a_majority_of_both_configurations() {
        let (old, new) = (BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4, 5, 6]));
        assert!(is_majority(&BTreeSet::from([1, 2]), std::slice::from_ref(&old)));
        assert!(!is_majority(&BTreeSet::from([1, 4, 5]), std::slice::from_ref(&old)));
        let both = [old, new];
        assert!(!is_majority(&BTreeSet::from([1, 2]), &both));
        assert!(!is_majority(&BTreeSet::from([1, 3, 4]), &both), "half is no majority");
        assert!(is_majority(&BTreeSet::from([1, 3, 4, 5]), &both));
    }
}
