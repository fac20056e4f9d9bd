//! Decides which votes of other nodes may reach `openraft`, which would adopt any higher vote. This module contains
//! only pure functions.
//!
//! A vote consists of a term and a node. The requests of candidates and leaders contain a vote, and so do the answers.

use pinfold_common::{Code, Error, Result};

use super::status::{RaftStatus, Role};
use super::types::Vote;

/// Maximum difference between the term in a message and this node's term. With one election per second, it would take
/// eight years to reach this difference. A malicious node that repeats the largest jump would need months to reach
/// [`MAX_TERM`].
pub const MAX_TERM_JUMP: u64 = 1 << 28;
/// Maximum term. It must stay far below `u64::MAX`, because every election increments the term.
const MAX_TERM: u64 = 1 << 62;

/// Checks the vote in a request from the node `from`, which must be a candidate or the leader. `own_term` is the
/// highest term that this node knows.
pub fn check_request(status: &RaftStatus, own_term: u64, from: u64, vote: &Vote) -> Result<()> {
    if vote.leader_id.node_id != from {
        return Err(Error::new(
            Code::PermissionDenied,
            format!("node {from:x} sent a vote of node {:x}", vote.leader_id.node_id),
        ));
    }
    check_term(own_term, vote.leader_id.term)?;
    // If this node does not know yet that `from` has become a voter, it accepts the vote only after it has lost contact
    // with the current leader.
    if vote.leader_id.term >= status.term && !status.voters.contains(&from) && hears_other_leader(status, from) {
        return Err(Error::unavailable(format!("node {from:x} is not a voter and cannot replace the leader")));
    }
    Ok(())
}

/// Checks the vote in an answer from the node `from`. `sent` is the vote in the request. If this function accepts a
/// higher vote, this node stops being the leader or a candidate.
pub fn check_answer(status: &RaftStatus, from: u64, sent: &Vote, answered: &Vote) -> Result<()> {
    let rank = |vote: &Vote| (vote.leader_id.term, vote.leader_id.node_id);
    if rank(answered) <= rank(sent) {
        return Ok(());
    }
    check_term(sent.leader_id.term, answered.leader_id.term)?;
    if status.role == Role::Leader && status.learners.contains(&from) {
        return Err(Error::unavailable(format!("the learner {from:x} answered with a higher vote")));
    }
    Ok(())
}

fn check_term(own: u64, received: u64) -> Result<()> {
    if received > own.saturating_add(MAX_TERM_JUMP).min(MAX_TERM) {
        return Err(Error::invalid(format!("raft message: term {received} is impossible after term {own}")));
    }
    Ok(())
}

fn hears_other_leader(status: &RaftStatus, than: u64) -> bool {
    match status.role {
        Role::Leader => status.has_quorum,
        Role::Joining | Role::Learner | Role::Follower | Role::Candidate | Role::Stopped => {
            status.leader.as_ref().is_some_and(|leader| leader.node_id != than)
        }
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::security::identity::Identity;
    use pinfold_proto::storage;

    use super::super::NodeAndPeer;
    use super::super::types::vote_from_proto;
    use super::*;

    const VOTER: u64 = 2;
    const LEARNER: u64 = 3;

    fn vote(term: u64, node: u64) -> Vote {
        vote_from_proto(&storage::Vote { leader: Some(storage::LeaderId { term, node }), committed: true })
    }

    fn status(role: Role, leader: Option<u64>) -> RaftStatus {
        let node = |node_id| NodeAndPeer { node_id, peer_id: Identity::generate().peer_id, address: String::new() };
        RaftStatus {
            role,
            term: 7,
            leader: leader.map(node),
            has_quorum: true,
            voters: [1, VOTER].into(),
            learners: [LEARNER].into(),
            ..RaftStatus::default()
        }
    }

    #[test]
    fn impossible_terms_are_refused_in_requests_and_answers() {
        let status = status(Role::Follower, None);
        for (own, term, is_accepted) in [
            (7, 7 + MAX_TERM_JUMP, true),
            (7, 8 + MAX_TERM_JUMP, false),
            (7, u64::MAX, false),
            (MAX_TERM - 1, MAX_TERM, true),
            (MAX_TERM, MAX_TERM + 1, false),
            (u64::MAX, u64::MAX, false),
        ] {
            let requested = check_request(&status, own, VOTER, &vote(term, VOTER));
            assert_eq!(requested.is_ok(), is_accepted, "{own} {term}");
            let answered = check_answer(&status, VOTER, &vote(own, 1), &vote(term, VOTER));
            assert_eq!(answered.is_ok(), is_accepted, "{own} {term}");
        }
    }

    /// A follower that was offline has no contact with a leader. It therefore follows a new leader even if it does not
    /// know that the leader is a voter.
    #[test]
    fn only_a_voter_can_replace_a_leader_that_is_heard() {
        let follower = status(Role::Follower, Some(1));
        let leader = status(Role::Leader, Some(1));
        for status in [&follower, &leader] {
            assert!(check_request(status, 7, VOTER, &vote(8, VOTER)).is_ok());
            for stranger in [LEARNER, 99] {
                assert!(check_request(status, 7, stranger, &vote(8, stranger)).is_err());
                assert!(
                    check_request(status, 7, stranger, &vote(7, stranger)).is_err(),
                    "a stranger cannot lead in the current term either"
                );
            }
        }
        assert!(check_request(&status(Role::Follower, None), 7, LEARNER, &vote(8, LEARNER)).is_ok());
        assert!(check_request(&status(Role::Follower, Some(LEARNER)), 7, LEARNER, &vote(7, LEARNER)).is_ok());
        let cut_off = RaftStatus { has_quorum: false, ..leader.clone() };
        assert!(check_request(&cut_off, 7, LEARNER, &vote(8, LEARNER)).is_ok());

        assert!(check_answer(&leader, VOTER, &vote(7, 1), &vote(8, VOTER)).is_ok());
        assert!(check_answer(&leader, LEARNER, &vote(7, 1), &vote(8, LEARNER)).is_err());
        assert!(check_answer(&leader, LEARNER, &vote(7, 1), &vote(7, 1)).is_ok());
    }

    #[test]
    fn a_node_speaks_only_for_itself() {
        let refused = check_request(&status(Role::Follower, None), 7, VOTER, &vote(8, 1)).unwrap_err();
        assert_eq!(refused.code, Code::PermissionDenied);
    }
}
