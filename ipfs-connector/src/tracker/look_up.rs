//! Prepares pins before their first attempt: asks the node whether it already has them, and records who owns them.

use std::sync::Arc;

use futures::StreamExt as _;
use pinfold_common::Cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::PinMode;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::LOOK_UP_DEADLINE;
use super::scheduler::{Event, Latency, Prepared};
use super::worker::Worker;
use crate::node::{NodeError, PinState};
use crate::tracker::plan::item::{Item, Ownership};
use crate::tracker::plan::operation::{self, Outcome};
use crate::tracker::store::RowUpdate;

/// Maximum number of concurrent look-ups.
pub const MAX_LOOK_UPS: usize = 16;
/// Maximum number of look-up results per write.
const MAX_RESULTS_PER_WRITE: usize = 128;
/// Maximum number of concurrent writes of look-up results.
const PARALLEL_WRITES: usize = 16;

/// The result of one look-up.
struct LookedUp {
    item: Item,
    /// What the look-up has found out. `None` if the IPFS node is down.
    outcome: Option<Outcome>,
    latency: Option<Latency>,
}

/// Prepares pins for their first attempt, and reports each of them to the scheduler once.
pub async fn prepare(worker: Arc<Worker>, items: Vec<Item>, cancel: CancellationToken) {
    worker.pin_list.request_if_useful();
    let rebuilt_index = worker.store.rebuilt_index();
    // Look-ups continue while the results of earlier ones are written.
    futures::stream::iter(items)
        .map(|item| look_up(&worker, item, rebuilt_index, &cancel))
        .buffer_unordered(MAX_LOOK_UPS)
        .ready_chunks(MAX_RESULTS_PER_WRITE)
        .map(|chunk| record(&worker, chunk))
        .buffer_unordered(PARALLEL_WRITES)
        .collect::<()>()
        .await;
}

/// Writes the results of several look-ups at once, and reports them to the scheduler.
async fn record(worker: &Worker, chunk: Vec<LookedUp>) {
    let rules = worker.store.rules();
    let mut prepared = Vec::with_capacity(chunk.len());
    let mut updates = Vec::new();
    let mut updated = Vec::new();
    for LookedUp { item, outcome, latency } in chunk {
        let position = prepared.len();
        prepared.push(Prepared { cid: item.cid.clone(), ready: None, latency });
        // While the node is down, the row stays unchanged. The row is read again when the node is back.
        let Some(outcome) = outcome else { continue };
        let is_claim = matches!(outcome, Outcome::Claim(_));
        let after = operation::apply_outcome(&item, outcome, &rules, rand::random());
        let row_update = if is_claim { RowUpdate::ownership } else { RowUpdate::new };
        updates.push(row_update(&item, after.clone()));
        updated.push((position, is_claim.then_some(after)));
    }
    match worker.store.update(updates).await {
        Ok(written) => {
            for ((position, ready), is_written) in updated.into_iter().zip(written) {
                prepared[position].ready = ready.filter(|_| is_written);
            }
        }
        Err(error) => tracing::warn!(%error, "failed to record the owners of pins; retrying"),
    }
    worker.report(Event::Prepared(prepared)).await;
}

async fn look_up(worker: &Worker, item: Item, rebuilt_index: u64, cancel: &CancellationToken) -> LookedUp {
    let cid = match cid_from_bytes(&item.cid) {
        Ok(cid) => cid,
        Err(error) => return LookedUp { item, outcome: Some(Outcome::Refused(error.to_string())), latency: None },
    };
    let reconnects = *worker.health.reconnects().borrow();
    let (state, latency) = if worker.pin_list.is_not_pinned(&item.cid, reconnects) {
        (Ok(PinState::NotPinned), None)
    } else {
        match cancel.run_until_cancelled(ask(worker, &cid)).await {
            Some(answer) => answer,
            None => return LookedUp { item, outcome: None, latency: None },
        }
    };
    let is_embedded = worker.node.embedded().is_some();
    let owner_if_pinned = match item.ownership {
        Ownership::Foreign | Ownership::Adopted | Ownership::Widened => item.ownership,
        Ownership::Inherited => Ownership::Claimed,
        Ownership::Unknown | Ownership::Claimed if item.revision <= rebuilt_index => Ownership::Adopted,
        // Nobody else can pin on an embedded node.
        Ownership::Unknown | Ownership::Claimed if is_embedded => Ownership::Claimed,
        Ownership::Unknown | Ownership::Claimed => Ownership::Foreign,
    };
    let outcome = match (state, item.mode) {
        (Ok(PinState::NotPinned), _) => Some(Outcome::Claim(Ownership::Claimed)),
        // Somebody else has pinned this CID directly. The pin becomes recursive for as long as the cluster needs it.
        (Ok(PinState::Direct), PinMode::Recursive) if owner_if_pinned == Ownership::Foreign => {
            Some(Outcome::Claim(Ownership::Widened))
        }
        // The attempt hashes the copy on an adopted disk.
        (Ok(state), mode) if is_embedded && item.ownership == Ownership::Inherited && state.is(mode) => {
            Some(Outcome::Claim(Ownership::Inherited))
        }
        // The pin exists, but its blocks must be repaired.
        (Ok(PinState::Recursive | PinState::Direct), _) if item.is_damaged() => Some(Outcome::Claim(owner_if_pinned)),
        (Ok(PinState::Recursive), _) | (Ok(PinState::Direct), PinMode::Direct) => {
            Some(Outcome::AlreadyPinned(owner_if_pinned))
        }

        (Ok(PinState::Direct), PinMode::Recursive) => Some(Outcome::Claim(owner_if_pinned)),
        (Err(error), _) => match worker.failure(error).await {
            Outcome::NodeDown(_) => None,
            outcome => Some(outcome),
        },
    };
    LookedUp { item, outcome, latency }
}

async fn ask(worker: &Worker, cid: &Cid) -> (Result<PinState, NodeError>, Option<Latency>) {
    // This never fails, because the semaphore is never closed.
    let _permit = worker.look_ups.acquire().await;
    let asked_at = Instant::now();
    match tokio::time::timeout(LOOK_UP_DEADLINE, worker.node.pin_state(cid)).await {
        Ok(Ok(state)) => (Ok(state), Some(Latency::Answered(asked_at.elapsed()))),
        Ok(Err(error @ NodeError::Timeout(_))) => (Err(error), Some(Latency::TimedOut)),
        Ok(Err(error)) => (Err(error), None),
        Err(_) => {
            let error = NodeError::Timeout(format!("pin state: no answer within {LOOK_UP_DEADLINE:?}"));
            (Err(error), Some(Latency::TimedOut))
        }
    }
}
