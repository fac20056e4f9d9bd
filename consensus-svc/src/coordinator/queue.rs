//! Groups queued requests into batches. Batches run concurrently if they have no CID in common. A single request starts
//! immediately. Under load, the next batch grows while earlier ones are being written.

use std::collections::HashMap;
use std::sync::Arc;

use pinfold_common::shutdown::Shutdown;
use pinfold_proto::ids::CidBytes;
use tokio::sync::mpsc;
use tokio::task::{Id, JoinSet};
use tokio::time::Instant;

use super::batch::Retries;
use super::decide::Decider;
use super::pending::{MAX_BATCH_ITEMS, PendingJobs};
use super::{Job, forward};
use crate::cluster::{Cluster, Leader, Origin};

/// Thresholds for starting another batch. For example, `(4, 64)` means: while fewer than 4 batches are running, start
/// another one as soon as 64 operations are ready. The last pair also limits the number of running batches.
///
/// With only one batch at a time, the processor would be idle during disk writes. Many small batches would need too
/// many log entries.
const BATCH_THRESHOLDS: [(usize, usize); 4] = [(1, 1), (2, 16), (4, 64), (12, MAX_BATCH_ITEMS)];

pub(super) async fn run(
    cluster: Arc<Cluster>,
    decider: Arc<Decider>,
    mut jobs: mpsc::Receiver<Job>,
    shutdown: Shutdown,
) {
    let mut pending = PendingJobs::default();
    let mut batches: JoinSet<()> = JoinSet::new();
    let mut cids_of: HashMap<Id, Vec<CidBytes>> = HashMap::new();
    loop {
        // `pending` needs no limit of its own, because `Coordinator` limits the number of requests.
        while let Ok(job) = jobs.try_recv() {
            pending.push(job);
        }
        while is_due(batches.len(), pending.ready_items()) {
            let Some(batch) = pending.take_batch() else { break };
            let task = batches.spawn(run_batch(cluster.clone(), decider.clone(), batch.jobs));
            cids_of.insert(task.id(), batch.cids);
        }
        metrics::gauge!("pinfold_consensus_requests_waiting").set(pending.len() as f64);
        tokio::select! {
            () = shutdown.triggered() => return,
            job = jobs.recv() => match job {
                // Let other waiting callers add their requests to the same batch.
                Some(job) => {
                    pending.push(job);
                    tokio::task::yield_now().await;
                }
                None => return,
            },
            Some(ended) = batches.join_next_with_id() => {
                let id = match &ended {
                    Ok((id, ())) => *id,
                    Err(error) => error.id(),
                };
                pending.release(&cids_of.remove(&id).unwrap_or_default());
            }
        }
    }
}

/// Whether to start another batch, given the number of running batches and ready operations.
fn is_due(running: usize, items: usize) -> bool {
    BATCH_THRESHOLDS.iter().find(|(batches, _)| running < *batches).is_some_and(|(_, min_items)| items >= *min_items)
}

/// Processes a batch if this peer leads, or forwards it to the leader. Retries until every request has an answer.
async fn run_batch(cluster: Arc<Cluster>, decider: Arc<Decider>, mut jobs: Vec<Job>) {
    let mut leadership = cluster.leadership.clone();
    let mut retries = Retries::new(cluster.config.commit_retries, cluster.config.commit_retry_delay);
    let mut has_keys = false;
    loop {
        jobs.retain(|job| !job.is_abandoned());
        let Some(deadline) = jobs.iter().map(|job| job.deadline).max() else { return };
        let leader = leadership.borrow_and_update().leader.clone();
        jobs = match leader {
            Leader::This { term } => {
                let unanswered = decider.batch(term, jobs, &mut retries).await;
                if !unanswered.is_empty() {
                    // This peer no longer leads, but `leadership` may not show that yet. Wait for the update before
                    // trying again.
                    let _ = tokio::time::timeout(cluster.config.commit_retry_delay, leadership.changed()).await;
                }
                fail_expired(unanswered, &cluster)
            }
            Leader::Other(peer) => {
                let mut own = refuse_second_hop(jobs, &cluster);
                if !has_keys {
                    forward::give_keys(&mut own);
                    has_keys = true;
                }
                forward::batch(&cluster, &peer, own, &mut leadership).await
            }
            Leader::Nobody => {
                let kept = fail_expired(jobs, &cluster);
                let _ = tokio::time::timeout_at(deadline, leadership.changed()).await;
                kept
            }
        };
    }
}

/// Fails the requests whose deadline has passed, and returns the others.
fn fail_expired(jobs: Vec<Job>, cluster: &Cluster) -> Vec<Job> {
    let now = Instant::now();
    let (expired, kept): (Vec<Job>, Vec<Job>) = jobs.into_iter().partition(|job| job.deadline <= now);
    for job in expired {
        let error = match job.origin {
            Origin::Own => cluster.no_leader(),
            Origin::Forwarded => cluster.not_leading(),
        };
        job.fail(&error);
    }
    kept
}

/// Refuses requests that were forwarded to this peer although it does not lead. The peer that forwarded them tries
/// again. Returns the requests of this peer's own clients.
fn refuse_second_hop(jobs: Vec<Job>, cluster: &Cluster) -> Vec<Job> {
    let (own, forwarded): (Vec<Job>, Vec<Job>) = jobs.into_iter().partition(|job| job.origin == Origin::Own);
    for job in forwarded {
        job.fail(&cluster.not_leading());
    }
    own
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_request_starts_immediately_and_further_batches_must_be_larger() {
        assert!(is_due(0, 1) && !is_due(0, 0));
        assert!(is_due(1, 16) && !is_due(1, 15));
        assert!(is_due(2, 64) && is_due(3, 64) && !is_due(2, 63));
        assert!(is_due(4, MAX_BATCH_ITEMS) && is_due(11, MAX_BATCH_ITEMS) && !is_due(4, MAX_BATCH_ITEMS - 1));
        assert!(!is_due(12, usize::MAX));
    }
}
