//! Forwards batches from a follower to the leader. Each request has a key, which makes it safe to send the request
//! again if the answer is lost.

use futures::future::join_all;
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::consensus::{PinManyCall, UnpinCall, pin_result};
use pinfold_proto::types;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Answer, Job, MAX_ITEMS, Work};
use crate::cluster::{Cluster, Leader, Leadership};

const KEY_BYTES: usize = 16;

/// Adds a random key to all requests that have none. Pin requests get the same key, so that they can be merged. Each
/// unpin request gets its own, because the leader limits how many pins can be removed with one key.
pub(super) fn give_keys(jobs: &mut [Job]) {
    let random_key = || rand::random::<[u8; KEY_BYTES]>().to_vec();
    let pin_key = random_key();
    for job in jobs.iter_mut().filter(|job| job.key.is_empty()) {
        job.key = match job.work {
            Work::Pin(_) => pin_key.clone(),
            Work::Unpin(_) => random_key(),
        };
    }
}

/// Sends the jobs to `leader` and answers them. Returns unfinished jobs, so that the caller can retry them.
pub(super) async fn batch(
    cluster: &Cluster,
    leader: &PeerId,
    jobs: Vec<Job>,
    leadership: &mut watch::Receiver<Leadership>,
) -> Vec<Job> {
    let groups = group(jobs);
    let sent = join_all(groups.iter().map(|group| send(cluster, leader, group)));
    let results: Vec<Result<Answer>> = tokio::select! {
        results = sent => results,
        () = leadership_lost(leadership, leader) => {
            let mut unanswered: Vec<Job> = groups.into_iter().flatten().collect();
            unanswered.iter_mut().for_each(Job::mark_all_uncertain);
            return unanswered;
        }
    };
    let now = Instant::now();
    let mut to_retry = Vec::new();
    for (mut jobs, result) in groups.into_iter().zip(results) {
        let failure = record_results(&mut jobs, result);
        let is_shared = jobs.len() > 1;
        for mut job in jobs {
            match &failure {
                // The leader runs an older release that does not understand one of these requests. Send each request
                // alone, because the leader may understand the others.
                Some(error) if !job.is_settled() && error.code == Code::Incompatible && is_shared => {
                    job.is_separate = true;
                    to_retry.push(job);
                }
                Some(error) if !job.is_settled() => {
                    if may_retry(error) && job.deadline > now {
                        to_retry.push(job)
                    } else {
                        job.fail(error)
                    }
                }
                Some(_) | None => job.finish(),
            }
        }
    }
    if !to_retry.is_empty() {
        // The leader refused the requests or did not answer. Wait briefly, in case a new leader is being elected.
        let _ = tokio::time::timeout(cluster.config.commit_retry_delay, leadership.changed()).await;
    }
    to_retry
}

/// Records the leader's answer to one forwarded request in the jobs that belong to it. Returns the error if some
/// operations have no result.
fn record_results(jobs: &mut [Job], result: Result<Answer>) -> Option<Error> {
    let answer = match result {
        Ok(answer) => answer,
        Err(error) => {
            if error.code == Code::OutcomeUnknown {
                jobs.iter_mut().for_each(Job::mark_all_uncertain);
            }
            return Some(error);
        }
    };
    let mut results = answer.results.into_iter();
    let mut failure = None;
    for job in jobs {
        for (offset, result) in job.open_items().into_iter().zip(results.by_ref()) {
            match result {
                Err(error) if answer.is_partial && may_retry(&error) => {
                    if error.code == Code::OutcomeUnknown {
                        job.mark_uncertain(offset);
                    }
                    failure = Some(error);
                }
                Ok(_) | Err(_) => job.settle(offset, answer.index, result),
            }
        }
    }
    failure
}

/// Whether operations may be sent again after this error. An unknown outcome is safe to retry, because the request has
/// a key.
fn may_retry(error: &Error) -> bool {
    error.code == Code::OutcomeUnknown || error.code.is_retryable() && error.code != Code::Exhausted
}

/// Waits until `leader` no longer leads.
async fn leadership_lost(leadership: &mut watch::Receiver<Leadership>, leader: &PeerId) {
    let still_leads = |leadership: &Leadership| matches!(&leadership.leader, Leader::Other(peer) if peer == leader);
    if leadership.wait_for(|leadership| !still_leads(leadership)).await.is_err() {
        std::future::pending().await
    }
}

/// Groups the jobs into requests to the leader. Merges consecutive pin requests with the same key, but never unpin
/// requests.
fn group(jobs: Vec<Job>) -> Vec<Vec<Job>> {
    let mut groups: Vec<Vec<Job>> = Vec::new();
    for job in jobs {
        let fits = |group: &&mut Vec<Job>| {
            let items: usize = group.iter().map(|job| job.work.len()).sum();
            let pins = matches!(group[0].work, Work::Pin(_)) && matches!(job.work, Work::Pin(_));
            let is_separate = group[0].is_separate || job.is_separate;
            pins && !is_separate && group[0].key == job.key && items + job.work.len() <= MAX_ITEMS
        };
        match groups.last_mut().filter(|group| fits(group)) {
            Some(group) => group.push(job),
            None => groups.push(vec![job]),
        }
    }
    groups
}

async fn send(cluster: &Cluster, leader: &PeerId, jobs: &[Job]) -> Result<Answer> {
    let key = jobs[0].key.clone();
    if let Work::Unpin(call) = &jobs[0].work {
        let request = UnpinCall { request_key: key, ..call.clone() };
        let reply = cluster.forward(leader, request).await?;
        let results = vec![Ok(reply.pin.unwrap_or_default())];
        return Ok(Answer { results, index: reply.index, is_partial: false });
    }
    let requests: Vec<types::PinRequest> = jobs.iter().flat_map(open_requests).collect();
    let asked = requests.len();
    let request = PinManyCall { requests, request_key: key };
    // A span can have only one parent, so the leader's span belongs to the trace of the first request. In the log
    // entry, each pin has the trace of its own request.
    let causes = jobs.iter().flat_map(|job| job.open_items().into_iter().map(move |offset| job.work.cause(offset)));
    let cause = causes.into_iter().find(|cause| cause.is_known()).unwrap_or_default();
    let reply = cluster.forward::<PinManyCall>(leader, cause.traced(request)).await?;
    if reply.results.len() != asked {
        return Err(Error::internal(format!("the leader sent {} results for {asked} pins", reply.results.len())));
    }
    let results = reply
        .results
        .into_iter()
        .map(|result| match result.result {
            Some(pin_result::Result::Pin(pin)) => Ok(pin),
            Some(pin_result::Result::Failure(failure)) => Err(failure.into()),
            None => Err(Error::internal("the leader sent an empty result for a pin")),
        })
        .collect();
    Ok(Answer { results, index: reply.index, is_partial: reply.partial })
}

/// The pins of a job that have no result yet.
fn open_requests(job: &Job) -> Vec<types::PinRequest> {
    match &job.work {
        Work::Pin(requests) => job.open_items().into_iter().map(|offset| requests[offset].clone().into()).collect(),
        Work::Unpin(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::super::job::tests::{job, job_of};
    use super::*;

    fn partial(results: Vec<Result<types::Pin>>) -> Result<Answer> {
        Ok(Answer { results, index: 5, is_partial: true })
    }

    #[tokio::test]
    async fn only_items_without_a_final_result_are_sent_to_the_next_leader() {
        let (jobs, mut answers): (Vec<Job>, Vec<_>) = [job(&[1]), job(&[2, 3]), job(&[4])].into_iter().unzip();
        let mut jobs = jobs;
        let lost = Error::outcome_unknown("no result in time");
        let results = vec![
            Ok(types::Pin::default()),
            Err(Error::rejected("a rule")),
            Err(lost),
            Err(Error::unavailable("not the leader")),
        ];
        assert!(record_results(&mut jobs, partial(results)).is_some_and(|error| may_retry(&error)));
        let open: Vec<usize> = jobs.iter().map(|job| open_requests(job).len()).collect();
        assert_eq!(open, [0, 1, 1]);

        jobs.into_iter().for_each(|job| job.fail(&Error::unavailable("no leader")));
        let last = answers.pop().unwrap().await.unwrap().unwrap_err();
        let pair = answers.pop().unwrap().await.unwrap().unwrap().results;
        let codes: Vec<Code> = pair.into_iter().map(|result| result.unwrap_err().code).collect();
        assert_eq!((codes, last.code), (vec![Code::Rejected, Code::OutcomeUnknown], Code::Unavailable));
    }

    /// The leader limits how many pins can be removed with one key, so unpin requests of different users must not share
    /// one.
    #[tokio::test]
    async fn only_pin_requests_share_a_random_key() {
        let unpin = || job_of(Work::Unpin(UnpinCall { cid: vec![1], ..UnpinCall::default() }));
        let (mut jobs, _answers): (Vec<Job>, Vec<_>) = [job(&[1]), job(&[2]), unpin(), unpin()].into_iter().unzip();
        give_keys(&mut jobs);
        assert!(jobs[0].key == jobs[1].key && !jobs[0].key.is_empty());
        let different: HashSet<Vec<u8>> = jobs.into_iter().map(|job| job.key).collect();
        assert_eq!(different.len(), 3);
    }

    #[tokio::test]
    async fn requests_that_the_leader_refuses_together_are_sent_separately() {
        let (jobs, _answers): (Vec<Job>, Vec<_>) = [job(&[1]), job(&[2]), job(&[3])].into_iter().unzip();
        let mut groups = group(jobs);
        assert_eq!(groups.len(), 1);
        groups[0][1].is_separate = true;
        assert_eq!(group(groups.remove(0)).len(), 3);
    }

    #[tokio::test]
    async fn a_lost_answer_makes_the_outcome_unknown() {
        let (job, answered) = job(&[1]);
        let mut jobs = vec![job];
        assert!(record_results(&mut jobs, Err(Error::outcome_unknown("the connection broke"))).is_some());
        assert!(record_results(&mut jobs, Err(Error::unavailable("connection refused"))).is_some());
        jobs.remove(0).fail(&Error::unavailable("no leader"));
        assert_eq!(answered.await.unwrap().unwrap_err().code, Code::OutcomeUnknown);
    }
}
