//! Queued requests that are not yet part of a batch. Requests about the same CID run one after the other, in order of
//! arrival.
//!
//! Each CID has a queue of requests. A request is ready when it is first in the queues of all its CIDs. Requests that
//! wait for a busy CID therefore do not delay requests about other CIDs.
//!
//! The request key of an unpin request is treated like one of its CIDs. Unpin requests with the same key therefore run
//! one after the other, and each of them sees how much the earlier ones have stored for the key.

use std::collections::{BTreeMap, HashMap, VecDeque};

use pinfold_proto::ids::CidBytes;

use super::Work;
use super::job::Job;

/// Maximum number and total size of the operations in one batch. A larger request gets a batch of its own.
pub(super) const MAX_BATCH_ITEMS: usize = 256;
const MAX_BATCH_BYTES: usize = 256 << 10;

#[derive(Default)]
pub(super) struct PendingJobs {
    /// Sequence number of the next request.
    next_number: u64,
    /// Requests that can start now, by sequence number.
    ready: BTreeMap<u64, PendingJob>,
    ready_items: usize,
    /// Requests that wait for earlier requests, by sequence number.
    blocked: HashMap<u64, PendingJob>,
    /// Sequence numbers of the requests about each CID, in order of arrival. The first one is ready or running.
    queues: HashMap<CidBytes, VecDeque<u64>>,
}

struct PendingJob {
    job: Job,
    /// The CIDs of the request, without duplicates.
    cids: Vec<CidBytes>,
    /// Number of this request's CIDs for which an earlier request is still unfinished.
    blocked_cids: usize,
}

/// Requests that run together.
#[derive(Default)]
pub(super) struct Batch {
    pub jobs: Vec<Job>,
    /// The CIDs of these requests. Other requests about them wait until [`PendingJobs::release`].
    pub cids: Vec<CidBytes>,
}

impl PendingJobs {
    pub fn len(&self) -> usize {
        self.ready.len() + self.blocked.len()
    }

    /// Number of operations in the requests that can start now.
    pub fn ready_items(&self) -> usize {
        self.ready_items
    }

    pub fn push(&mut self, job: Job) {
        let number = self.next_number;
        self.next_number += 1;
        let mut cids = job.work.cids();
        if matches!(job.work, Work::Unpin(_)) && !job.key.is_empty() {
            cids.push(job.stored_key().into());
        }
        cids.sort_unstable();
        cids.dedup();
        let mut blocked_cids = 0;
        for cid in &cids {
            let queue = self.queues.entry(cid.clone()).or_default();
            blocked_cids += usize::from(!queue.is_empty());
            queue.push_back(number);
        }
        self.admit(number, PendingJob { job, cids, blocked_cids });
    }

    fn admit(&mut self, number: u64, pending: PendingJob) {
        if pending.blocked_cids == 0 {
            self.ready_items += pending.job.work.len();
            self.ready.insert(number, pending);
        } else {
            self.blocked.insert(number, pending);
        }
    }

    /// Takes the oldest ready requests that fit into one batch. `None` if no request is ready.
    pub fn take_batch(&mut self) -> Option<Batch> {
        let mut batch = Batch::default();
        let mut items = 0;
        let mut size_bytes = 0;
        while let Some(first) = self.ready.first_entry() {
            let job = &first.get().job;
            let more_items = job.work.len();
            let more_bytes = job.size_bytes;
            let is_abandoned = job.is_abandoned();
            let fits = batch.jobs.is_empty()
                || (items + more_items <= MAX_BATCH_ITEMS && size_bytes + more_bytes <= MAX_BATCH_BYTES);
            if !fits && !is_abandoned {
                break;
            }
            let PendingJob { job, cids, .. } = first.remove();
            self.ready_items -= more_items;
            if is_abandoned {
                self.release(&cids);
                continue;
            }
            items += more_items;
            size_bytes += more_bytes;
            batch.jobs.push(job);
            batch.cids.extend(cids);
        }
        (!batch.jobs.is_empty()).then_some(batch)
    }

    /// Marks the current requests about these CIDs as finished, so that the next ones can start.
    pub fn release(&mut self, cids: &[CidBytes]) {
        for cid in cids {
            let Some(queue) = self.queues.get_mut(cid) else { continue };
            queue.pop_front();
            let Some(next) = queue.front().copied() else {
                self.queues.remove(cid);
                continue;
            };
            if let Some(mut pending) = self.blocked.remove(&next) {
                pending.blocked_cids -= 1;
                self.admit(next, pending);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::Result;
    use tokio::sync::oneshot;

    use super::super::Answer;
    use super::super::job::tests::job;
    use super::*;

    type Answers = Vec<oneshot::Receiver<Result<Answer>>>;

    /// Queues one request for each list of CIDs.
    fn queued(requests: &[&[u32]]) -> (PendingJobs, Answers) {
        let mut pending = PendingJobs::default();
        let answers = requests.iter().map(|cids| {
            let (job, answered) = job(cids);
            pending.push(job);
            answered
        });
        let answers = answers.collect();
        (pending, answers)
    }

    fn sizes(batch: &Batch) -> Vec<usize> {
        batch.jobs.iter().map(|job| job.work.len()).collect()
    }

    #[tokio::test]
    async fn requests_about_one_cid_keep_their_order_and_never_run_together() {
        let (mut pending, _answers) = queued(&[&[1], &[1, 2], &[2, 3, 4], &[5]]);
        let first = pending.take_batch().unwrap();
        assert_eq!(sizes(&first), [1, 1], "only the requests for the CIDs 1 and 5 can start");
        assert!(pending.take_batch().is_none());
        pending.release(&first.cids);
        let second = pending.take_batch().unwrap();
        assert_eq!(sizes(&second), [2]);
        assert!(pending.take_batch().is_none());
        pending.release(&second.cids);
        let third = pending.take_batch().unwrap();
        assert_eq!((sizes(&third), pending.len(), pending.ready_items()), (vec![3], 0, 0));
        pending.release(&third.cids);
        assert!(pending.queues.is_empty(), "no queue remains after the last request");
    }

    #[tokio::test]
    async fn forming_a_batch_does_not_scan_requests_that_wait_for_a_busy_cid() {
        const BEHIND: usize = 10_000;
        let mut requests: Vec<&[u32]> = vec![&[1]; BEHIND + 1];
        requests.push(&[2]);
        let (mut pending, _answers) = queued(&requests);
        for left in (BEHIND - 3..=BEHIND).rev() {
            assert!(pending.ready.len() <= 2);
            let batch = pending.take_batch().unwrap();
            assert_eq!((batch.jobs.len(), pending.len()), (if left == BEHIND { 2 } else { 1 }, left));
            pending.release(&batch.cids);
        }
    }

    #[tokio::test]
    async fn a_batch_is_bounded_and_a_larger_request_forms_its_own() {
        let large: Vec<u32> = (0..300).collect();
        let singles: Vec<[u32; 1]> = (1000..1300).map(|number| [number]).collect();
        let mut requests: Vec<&[u32]> = vec![&large];
        requests.extend(singles.iter().map(<[u32; 1]>::as_slice));
        let (mut pending, _answers) = queued(&requests);
        let batches: Vec<usize> =
            std::iter::from_fn(|| pending.take_batch()).map(|batch| sizes(&batch).iter().sum()).collect();
        assert_eq!(batches, [300, MAX_BATCH_ITEMS, 300 - MAX_BATCH_ITEMS]);
    }

    #[tokio::test]
    async fn abandoned_requests_are_dropped_and_do_not_block_others() {
        let (mut pending, mut answers) = queued(&[&[1], &[1], &[1, 2]]);
        answers.drain(..2);
        let batch = pending.take_batch().unwrap();
        assert_eq!((sizes(&batch), pending.len()), (vec![2], 0));
    }
}
