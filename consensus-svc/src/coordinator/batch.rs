//! A batch of requests that the leader is processing, with the results so far.

use std::time::Duration;

use pinfold_common::{Error, Result};
use pinfold_proto::types;
use prost::Message as _;

use super::job::Job;
use crate::raft::ProposeError;

/// Maximum number of attempts to pin or unpin one CID.
pub const MAX_ATTEMPTS: usize = 3;

/// Identifies one operation in a batch: a CID to pin or to unpin.
pub struct Item {
    /// Offset of the job in the batch.
    pub job: usize,
    /// Offset of the operation in the job.
    pub offset: usize,
}

/// A job that the leader is processing.
pub struct OpenJob {
    pub job: Job,
    pub answer_bytes: usize,
    /// The error of the last proposal that failed.
    proposal_error: Option<ProposeError>,
}

impl OpenJob {
    pub fn new(job: Job) -> OpenJob {
        OpenJob { job, answer_bytes: 0, proposal_error: None }
    }

    /// Recomputes the total size of the results so far.
    pub fn count_answer(&mut self) {
        self.answer_bytes = self.job.pins().map(types::Pin::encoded_len).sum();
    }

    /// Records that an operation could not be proposed, or that the outcome of its proposal is unknown.
    pub fn fail_proposal(&mut self, offset: usize, error: &ProposeError) {
        match error {
            ProposeError::NotLeader(_) | ProposeError::Unavailable(_) => {}
            // The request key makes it safe to try again.
            ProposeError::OutcomeUnknown(_) if !self.job.key.is_empty() => self.job.mark_uncertain(offset),
            ProposeError::OlderMembers(_) | ProposeError::OutcomeUnknown(_) | ProposeError::Fatal(_) => {
                self.job.settle(offset, 0, Err(error.clone().into()));
            }
        }
        self.proposal_error = Some(error.clone());
    }
}

pub fn settle(open: &mut [OpenJob], item: &Item, index: u64, result: Result<types::Pin>) {
    open[item.job].job.settle(item.offset, index, result);
}

/// Answers the jobs that are complete or have failed. Returns the others, which must be retried.
pub async fn finish(open: Vec<OpenJob>, retries: &mut Retries) -> Vec<Job> {
    let mut to_retry = Vec::new();
    let mut uncommitted = Vec::new();
    for OpenJob { job, proposal_error, .. } in open {
        match proposal_error {
            _ if job.is_settled() => job.finish(),
            Some(ProposeError::Unavailable(_)) => uncommitted.push(job),
            Some(
                ProposeError::NotLeader(_)
                | ProposeError::OlderMembers(_)
                | ProposeError::OutcomeUnknown(_)
                | ProposeError::Fatal(_),
            ) => to_retry.push(job),
            None => job.fail(&Error::internal("an operation got no result")),
        }
    }
    if !uncommitted.is_empty() && retries.again().await {
        to_retry.append(&mut uncommitted);
    }
    let error = Error::unavailable("the leader could not commit the request; nothing was changed");
    uncommitted.into_iter().for_each(|job| job.fail(&error));
    to_retry
}

/// Number of retries left for requests that could not be committed (`commit_retries`), and the pause before each retry
/// (`commit_retry_delay`). Only requests that wrote nothing are retried.
pub struct Retries {
    left: u64,
    pause: Duration,
}

impl Retries {
    pub fn new(retries: u64, pause: Duration) -> Retries {
        Retries { left: retries, pause }
    }

    /// Waits until the next retry may begin. Returns false immediately if no retry is left.
    async fn again(&mut self) -> bool {
        let Some(left) = self.left.checked_sub(1) else { return false };
        self.left = left;
        tokio::time::sleep(self.pause).await;
        true
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::Code;
    use tokio::time::Instant;

    use super::super::job::tests::job;
    use super::*;

    /// A job whose pending operations could not be committed.
    fn refused(job: Job) -> OpenJob {
        let mut open = OpenJob::new(job);
        for offset in open.job.open_items() {
            open.fail_proposal(
                offset,
                &ProposeError::Unavailable("a majority of the voters does not respond".to_owned()),
            );
        }
        open
    }

    // guarantees: C5
    #[tokio::test(start_paused = true)]
    async fn a_refused_commit_is_retried_as_often_as_configured() {
        let pause = Duration::from_millis(200);
        for retries in [0, 1, 3] {
            let started = Instant::now();
            let mut left = Retries::new(retries, pause);
            let (mut job, mut answered) = job(&[7]);
            for retry in 0..retries {
                let mut back = finish(vec![refused(job)], &mut left).await;
                assert!(answered.try_recv().is_err(), "retry {retry} of {retries}: no answer yet");
                job = back.pop().expect("the request comes back");
            }
            assert!(finish(vec![refused(job)], &mut left).await.is_empty());
            let error = answered.try_recv().expect("an answer").map(drop).unwrap_err();
            assert_eq!(error.code, Code::Unavailable);
            assert!(error.message.contains("nothing was changed"), "{error}");
            assert_eq!(started.elapsed(), pause * retries as u32);
        }
    }

    #[tokio::test]
    async fn items_committed_before_a_failure_are_answered_as_committed() {
        let (mut job, mut answered) = job(&[1, 2]);
        job.settle(0, 5, Ok(types::Pin { revision: 5, ..types::Pin::default() }));
        assert!(finish(vec![refused(job)], &mut Retries::new(0, Duration::ZERO)).await.is_empty());
        let answer = answered.try_recv().unwrap().unwrap();
        assert_eq!(answer.results[0].as_ref().unwrap().revision, 5);
        assert_eq!(answer.results[1].as_ref().unwrap_err().code, Code::Unavailable);
    }

    #[tokio::test]
    async fn a_proposal_with_unknown_outcome_is_never_answered_as_unchanged() {
        let lost = ProposeError::OutcomeUnknown("no result in time".to_owned());
        let mut no_retries = Retries::new(0, Duration::ZERO);
        let (unkeyed, mut answered) = job(&[1]);
        let mut open = OpenJob::new(unkeyed);
        open.fail_proposal(0, &lost);
        assert!(
            finish(vec![open], &mut no_retries).await.is_empty(),
            "the request is not repeated, because it has no key"
        );
        assert_eq!(answered.try_recv().unwrap().unwrap().results[0].as_ref().unwrap_err().code, Code::OutcomeUnknown);

        let (mut keyed, mut answered) = job(&[1]);
        keyed.key = b"key".to_vec();
        let mut open = OpenJob::new(keyed);
        open.fail_proposal(0, &lost);
        let back = finish(vec![open], &mut no_retries).await.pop().expect("the request comes back");
        assert!(finish(vec![refused(back)], &mut no_retries).await.is_empty());
        assert_eq!(answered.try_recv().unwrap().unwrap_err().code, Code::OutcomeUnknown);
    }
}
