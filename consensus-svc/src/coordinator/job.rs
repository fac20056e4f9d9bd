//! A queued or running request, with the result of each of its operations.

use pinfold_common::{Code, Error, Result};
use pinfold_proto::types;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use super::{Answer, Origin, Work};

/// A request in the coordinator. If it is dropped without an answer, the caller gets the error that this peer is
/// stopping.
#[derive(Debug)]
pub(super) struct Job {
    pub work: Work,
    /// The request key. Empty if the request has none.
    pub key: Vec<u8>,
    pub origin: Origin,
    /// The request fails if there is no leader by this time.
    pub deadline: Instant,
    pub size_bytes: usize,
    /// Whether to send this request to the leader alone, because the leader has refused a message with several
    /// requests.
    pub is_separate: bool,
    /// Whether the refusal of one operation refuses all of them.
    pub is_indivisible: bool,
    /// The progress of each operation of `work`, in order.
    progress: Vec<Progress>,
    /// Index of the log entry that a peer must have applied before the results can be read from its state.
    index: u64,
    reply: oneshot::Sender<Result<Answer>>,
    /// This request's share of the memory for all requests.
    _permit: OwnedSemaphorePermit,
}

/// What is known about one operation.
#[derive(Clone, Debug, PartialEq)]
enum Progress {
    /// No result yet, and nothing was written.
    Open,
    /// No result yet. An earlier attempt may have taken effect, or may still take effect.
    Uncertain,
    Settled(Box<Result<types::Pin>>),
}

impl Job {
    pub fn new(
        work: Work,
        key: Vec<u8>,
        origin: Origin,
        deadline: Instant,
        size_bytes: usize,
        permit: OwnedSemaphorePermit,
    ) -> (Job, oneshot::Receiver<Result<Answer>>) {
        let (reply, answered) = oneshot::channel();
        let progress = vec![Progress::Open; work.len()];
        let job = Job {
            work,
            key,
            origin,
            deadline,
            size_bytes,
            is_separate: false,
            is_indivisible: false,
            progress,
            index: 0,
            reply,
            _permit: permit,
        };
        (job, answered)
    }

    /// The key under which the results are stored. Empty if the request has no key. For the removal of a pin object, it
    /// also depends on the ID of the object, because a retry may not know the CID.
    pub fn stored_key(&self) -> Vec<u8> {
        match self.work.removed_object() {
            Some(id) if !self.key.is_empty() => {
                let name = [b"pin object".as_slice(), &id.to_be_bytes(), &self.key].concat();
                ring::digest::digest(&ring::digest::SHA256, &name).as_ref().to_vec()
            }
            Some(_) | None => self.key.clone(),
        }
    }

    /// Whether the caller has stopped waiting.
    pub fn is_abandoned(&self) -> bool {
        self.reply.is_closed()
    }

    /// Offsets of the operations that have no result yet.
    pub fn open_items(&self) -> Vec<usize> {
        let is_open = |progress: &Progress| match progress {
            Progress::Open | Progress::Uncertain => true,
            Progress::Settled(_) => false,
        };
        (0..).zip(&self.progress).filter(|(_, progress)| is_open(progress)).map(|(offset, _)| offset).collect()
    }

    pub fn is_settled(&self) -> bool {
        self.progress.iter().all(|progress| matches!(progress, Progress::Settled(_)))
    }

    /// The pins in the successful results.
    pub fn pins(&self) -> impl Iterator<Item = &types::Pin> {
        self.results().flatten()
    }

    /// The results so far.
    pub fn results(&self) -> impl Iterator<Item = &Result<types::Pin>> {
        self.progress.iter().filter_map(|progress| match progress {
            Progress::Settled(result) => Some(result.as_ref()),
            Progress::Open | Progress::Uncertain => None,
        })
    }

    /// Records that an attempt may have taken effect. The next attempt must then use the same request key.
    pub fn mark_uncertain(&mut self, offset: usize) {
        if self.progress[offset] == Progress::Open {
            self.progress[offset] = Progress::Uncertain;
        }
    }

    pub fn mark_all_uncertain(&mut self) {
        (0..self.progress.len()).for_each(|offset| self.mark_uncertain(offset));
    }

    /// Sets the result of an operation. `index` is the log entry that a peer must have applied to read this result.
    pub fn settle(&mut self, offset: usize, index: u64, result: Result<types::Pin>) {
        let result = match self.progress[offset] {
            Progress::Uncertain => result.map_err(|error| unknown(&error)),
            Progress::Open | Progress::Settled(_) => result,
        };
        self.progress[offset] = Progress::Settled(Box::new(result));
        self.index = self.index.max(index);
    }

    /// Answers the request. Every operation must have a result.
    pub fn finish(self) {
        let answer = Answer { results: results(self.progress), index: self.index, is_partial: false };
        // It does not matter if the caller has stopped waiting.
        let _ = self.reply.send(Ok(answer));
    }

    /// Answers the request with the results so far. Operations without a result fail with `error`.
    pub fn fail(mut self, error: &Error) {
        let open = self.open_items();
        let answer = if open.len() < self.progress.len() {
            open.into_iter().for_each(|offset| self.settle(offset, 0, Err(error.clone())));
            Ok(Answer { results: results(self.progress), index: self.index, is_partial: true })
        } else if self.progress.contains(&Progress::Uncertain) {
            Err(unknown(error))
        } else {
            Err(error.clone())
        };
        let _ = self.reply.send(answer);
    }
}

fn results(progress: Vec<Progress>) -> Vec<Result<types::Pin>> {
    let result = |progress| match progress {
        Progress::Settled(result) => *result,
        Progress::Open | Progress::Uncertain => Err(Error::internal("an operation was left without a result")),
    };
    progress.into_iter().map(result).collect()
}

/// Returns the error for a failed operation if an earlier attempt may have taken effect. The message must not claim
/// that nothing was changed.
fn unknown(last: &Error) -> Error {
    if last.code == Code::OutcomeUnknown {
        return last.clone();
    }
    Error::outcome_unknown(format!(
        "the outcome is unknown: an earlier attempt may have taken effect, and the last one failed: {last}"
    ))
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use pinfold_common::model::pin::PinRequest;
    use tokio::sync::Semaphore;

    use super::*;

    /// Creates a request that pins one CID per number.
    pub fn job(cids: &[u32]) -> (Job, oneshot::Receiver<Result<Answer>>) {
        let requests = cids.iter().map(|number| {
            let bytes = [&[1, 0x55, 0, 20][..], &number.to_be_bytes(), &[0; 16]].concat();
            PinRequest::new(pinfold_common::ids::cid_from_bytes(&bytes).unwrap())
        });
        job_of(Work::Pin(requests.collect()))
    }

    pub fn job_of(work: Work) -> (Job, oneshot::Receiver<Result<Answer>>) {
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        Job::new(work, Vec::new(), Origin::Own, Instant::now(), 256, permit)
    }

    fn codes(answer: Answer) -> Vec<Option<Code>> {
        answer.results.into_iter().map(|result| result.err().map(|error| error.code)).collect()
    }

    #[tokio::test]
    async fn a_failure_after_an_uncertain_attempt_never_claims_that_nothing_was_changed() {
        for last in [Error::unavailable("no leader"), Error::rejected("a rule"), Error::not_in_pinset()] {
            let (fresh, answered) = job(&[1]);
            fresh.fail(&last);
            assert_eq!(answered.await.unwrap().unwrap_err(), last);

            let (mut uncertain, answered) = job(&[1]);
            uncertain.mark_all_uncertain();
            uncertain.fail(&last);
            let error = answered.await.unwrap().unwrap_err();
            assert_eq!(error.code, Code::OutcomeUnknown);
            assert!(error.message.ends_with(&last.message), "{error}");

            let (mut refused, answered) = job(&[1, 2]);
            refused.mark_uncertain(0);
            (0..2).for_each(|offset| refused.settle(offset, 0, Err(last.clone())));
            refused.finish();
            assert_eq!(codes(answered.await.unwrap().unwrap()), [Some(Code::OutcomeUnknown), Some(last.code)]);
        }
    }

    #[tokio::test]
    async fn a_later_success_settles_an_uncertain_item() {
        let (mut job, answered) = job(&[1]);
        job.mark_uncertain(0);
        job.settle(0, 7, Ok(types::Pin::default()));
        job.finish();
        let answer = answered.await.unwrap().unwrap();
        assert_eq!((answer.index, answer.is_partial, codes(answer)), (7, false, vec![None]));
    }

    #[tokio::test]
    async fn each_item_keeps_its_own_outcome_when_the_rest_fails() {
        let (mut job, answered) = job(&[1, 2, 3, 4]);
        job.settle(0, 7, Ok(types::Pin::default()));
        job.settle(1, 0, Err(Error::rejected("a rule")));
        job.mark_uncertain(2);
        job.fail(&Error::unavailable("no majority"));
        let answer = answered.await.unwrap().unwrap();
        assert_eq!((answer.index, answer.is_partial), (7, true));
        let expected = [None, Some(Code::Rejected), Some(Code::OutcomeUnknown), Some(Code::Unavailable)];
        assert_eq!(codes(answer), expected);
    }
}
