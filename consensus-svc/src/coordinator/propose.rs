//! Writes decisions to the log and converts the outcomes to results. A batch becomes one log entry with the pins to
//! write and one with the pins to remove. Large batches are split, because an entry that does not fit in a message
//! would stop replication forever.

use std::collections::HashMap;

use futures::future::join_all;
use pinfold_common::Error;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{storage, types};
use prost::Message as _;
use tokio::time::Instant;

use super::Work;
use super::batch::{Item, MAX_ATTEMPTS, OpenJob, settle};
use super::draft::Draft;
use super::proposal::Proposal;
use crate::cluster::Cluster;
use crate::pinset::{ItemOutcome, Outcome, Stale};
use crate::raft::ProposeError;

/// Maximum size of the pins in one log entry. It is far below the message limit, because one message carries several
/// entries.
const MAX_ENTRY_BYTES: usize = 1 << 20;

/// The pins that one log entry writes, and the operations that they belong to.
#[derive(Default)]
struct Puts {
    puts: Vec<storage::Put>,
    items: Vec<(Item, Box<Draft>)>,
    size_bytes: usize,
}

/// The pins that one log entry removes, and the operations that they belong to. If an operation removes two pins, the
/// second one has `None`.
#[derive(Default)]
struct Unpins {
    unpins: Vec<storage::Unpin>,
    items: Vec<Option<Item>>,
}

type Committed = Result<(u64, Vec<ItemOutcome>), ProposeError>;

/// Proposes all changes concurrently and records the results. Returns the operations to try again, because their
/// results were stale.
pub(super) async fn propose(
    cluster: &Cluster,
    term: u64,
    open: &mut [OpenJob],
    proposals: Vec<(Item, Proposal)>,
    is_last: bool,
) -> Vec<Item> {
    let (mut batches, unpins) = log_entries(open, proposals);
    let put = batches
        .iter_mut()
        .map(|batch| commit(cluster, term, put_command(std::mem::take(&mut batch.puts)), batch.items.len()));
    let unpin = commit(cluster, term, unpin_command(unpins.unpins), unpins.items.len());
    let (put, unpin) = tokio::join!(join_all(put), unpin);

    let mut again = Vec::new();
    for (batch, committed) in batches.into_iter().zip(put) {
        settle_puts(cluster, open, batch.items, committed, is_last, &mut again).await;
    }
    settle_unpins(cluster, open, unpins.items, unpin, is_last, &mut again).await;
    again
}

fn put_command(mut puts: Vec<storage::Put>) -> Kind {
    // The log keeps this list in memory for a while, so release its unused capacity.
    puts.shrink_to_fit();
    let has_objects = puts.iter().any(|put| put.object.is_some());
    let many = storage::PutMany { puts };
    if has_objects { Kind::PutObjects(many) } else { Kind::PutMany(many) }
}

fn unpin_command(unpins: Vec<storage::Unpin>) -> Kind {
    let has_objects = unpins.iter().any(|unpin| unpin.object != 0);
    let many = storage::UnpinMany { unpins };
    if has_objects { Kind::RemoveObjects(many) } else { Kind::UnpinMany(many) }
}

fn log_entries(open: &[OpenJob], proposals: Vec<(Item, Proposal)>) -> (Vec<Puts>, Unpins) {
    let mut batches: Vec<Puts> = Vec::new();
    let mut unpins = Unpins::default();
    for (item, proposal) in proposals {
        let request_key = open[item.job].job.stored_key();
        match proposal {
            Proposal::Put(draft) => {
                let cause = open[item.job].job.work.cause(item.offset).to_bytes();
                let put = storage::Put { request_key, cause, ..draft.to_put() };
                let size_bytes = put.encoded_len();
                if batches.last().is_none_or(|batch| batch.size_bytes + size_bytes > MAX_ENTRY_BYTES) {
                    batches.push(Puts::default());
                }
                if let Some(batch) = batches.last_mut() {
                    batch.puts.push(put);
                    batch.items.push((item, draft));
                    batch.size_bytes += size_bytes;
                }
            }
            Proposal::Unpin { unpin, cluster_dag } => {
                let unpin = storage::Unpin { request_key, ..unpin };
                // Check only the revision of the requested pin, not that of its cluster DAG.
                let second =
                    cluster_dag.map(|cid| storage::Unpin { cid: cid.into(), expected_revision: 0, ..unpin.clone() });
                unpins.unpins.push(unpin);
                unpins.items.push(Some(item));
                if let Some(second) = second {
                    unpins.unpins.push(second);
                    unpins.items.push(None);
                }
            }
        }
    }
    (batches, unpins)
}

async fn commit(cluster: &Cluster, term: u64, kind: Kind, count: usize) -> Committed {
    if count == 0 {
        return Ok((0, Vec::new()));
    }
    let started = Instant::now();
    let (index, outcome) = cluster.propose(term, kind).await?;
    metrics::histogram!("pinfold_consensus_proposal_seconds").record(started.elapsed().as_secs_f64());
    match outcome {
        Outcome::Items(items) if items.len() == count => Ok((index, items)),
        Outcome::Items(_) | Outcome::Peer(_) | Outcome::Done | Outcome::Refused(_) => {
            unreachable!("`apply` returns one result for each item of a batch")
        }
    }
}

async fn settle_puts(
    cluster: &Cluster,
    open: &mut [OpenJob],
    items: Vec<(Item, Box<Draft>)>,
    committed: Committed,
    is_last: bool,
    again: &mut Vec<Item>,
) {
    let (index, outcomes) = match committed {
        Ok(committed) => committed,
        Err(error) => {
            items.iter().for_each(|(item, _)| open[item.job].fail_proposal(item.offset, &error));
            return;
        }
    };
    metrics::counter!("pinfold_consensus_pins_committed_total").increment(items.len() as u64);
    // If a request key was used before, the result is the outcome of its first use.
    let is_repeated = |outcome: &ItemOutcome| matches!(outcome, ItemOutcome::Written(revision) if *revision != index);
    let repeated = items.iter().zip(&outcomes).filter(|(_, outcome)| is_repeated(outcome));
    let stored = stored_pins(cluster, repeated.map(|((_, draft), _)| draft.pin.cid().clone()).collect()).await;
    for ((item, draft), outcome) in items.into_iter().zip(outcomes) {
        match outcome {
            ItemOutcome::Written(revision) if revision == index => {
                settle(open, &item, index, Ok(types::Pin { revision, ..draft.pin }));
            }
            ItemOutcome::Written(revision) => {
                settle(open, &item, index, Ok(pin_of_first_use(&stored, draft.pin, revision)));
            }
            ItemOutcome::Stale(stale) => retry(open, item, stale, is_last, again),
            ItemOutcome::Removed(_) | ItemOutcome::Absent => {
                settle(open, &item, index, Err(Error::invalid("request_key: already used to unpin a CID")));
            }
        }
    }
}

async fn settle_unpins(
    cluster: &Cluster,
    open: &mut [OpenJob],
    items: Vec<Option<Item>>,
    committed: Committed,
    is_last: bool,
    again: &mut Vec<Item>,
) {
    let (index, outcomes) = match committed {
        Ok(committed) => committed,
        Err(error) => {
            items.iter().flatten().for_each(|item| open[item.job].fail_proposal(item.offset, &error));
            return;
        }
    };
    metrics::counter!("pinfold_consensus_unpins_committed_total").increment(items.len() as u64);
    for (item, outcome) in items.into_iter().zip(outcomes) {
        let Some(item) = item else { continue };
        let cid_of_object = match &open[item.job].job.work {
            Work::Unpin(call) if call.object != 0 => Some(call.cid.clone()),
            Work::Unpin(_) | Work::Pin(_) => None,
        };
        match outcome {
            ItemOutcome::Removed(pin) => settle(open, &item, index, Ok(pin.as_ref().clone())),
            ItemOutcome::Absent => settle(open, &item, index, Err(Error::not_in_pinset())),
            ItemOutcome::Stale(stale) => retry(open, item, stale, is_last, again),
            // Other users or pin objects still need the pin, so it stays.
            ItemOutcome::Written(revision) => match cid_of_object {
                Some(cid) => {
                    let stored = stored_pins(cluster, vec![cid.clone().into()]).await;
                    let pin = pin_of_first_use(&stored, types::Pin { cid, ..types::Pin::default() }, revision);
                    settle(open, &item, index, Ok(pin));
                }
                None => settle(open, &item, index, Err(Error::invalid("request_key: already used to pin a CID"))),
            },
        }
    }
}

/// Reads pins for [`pin_of_first_use`]. A failed read finds nothing, because a committed request must not fail.
async fn stored_pins(cluster: &Cluster, cids: Vec<CidBytes>) -> HashMap<CidBytes, types::Pin> {
    cluster.state.get_many(&cids).await.unwrap_or_default()
}

/// Returns the pin that the first request with this key wrote. If the pin has changed since, returns what this request
/// would have written.
fn pin_of_first_use(stored: &HashMap<CidBytes, types::Pin>, pin: types::Pin, revision: u64) -> types::Pin {
    let unchanged = stored.get(pin.cid()).filter(|stored| stored.revision == revision);
    unchanged.cloned().unwrap_or(types::Pin { revision, ..pin })
}

/// Queues an operation with a stale result for another attempt. After the last attempt, the operation fails.
fn retry(open: &mut [OpenJob], item: Item, stale: Stale, is_last: bool, again: &mut Vec<Item>) {
    metrics::counter!("pinfold_consensus_stale_total").increment(1);
    if !is_last {
        again.push(item);
        return;
    }
    let why = match stale {
        Stale::Moved => "the pin kept changing",
        Stale::Peer => "whenever peers were chosen for the pin, one of them became unavailable",
    };
    settle(open, &item, 0, Err(Error::unavailable(format!("{why}; gave up after {MAX_ATTEMPTS} attempts"))));
}
