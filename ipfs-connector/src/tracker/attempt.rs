//! Carries out a single attempt to pin or unpin a CID. `operation::apply_outcome` decides whether another attempt
//! follows.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use multiaddr::Multiaddr;
use pinfold_common::Cid;
use pinfold_common::ids::{cid_from_bytes, optional_cid};
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_proto::consensus::GetCall;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::types::{self, Reason};
use prost::Message as _;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::field::Empty;
use tracing::{Instrument as _, Span};

use super::ASK_DEADLINE;
use super::meter::{self, Meter};
use super::running::StopReason;
use super::scheduler::{EndedAttempt, Event, Start};
use super::worker::Worker;
use super::{LOOK_UP_DEADLINE, displacing, lost_disks};
use crate::node::KUBO_CANNOT_HIDE;
use crate::node::{NodeError, PinAdd, PinEvent, PinEvents, PinProgress, PinState};
use crate::tracker::plan::item::{Fetched, Item, Operation, Ownership, PriorityClass};
use crate::tracker::plan::operation::Outcome;

/// Maximum time that an attempt waits for the first block before another pin may start in its place.
const FIRST_BLOCK: Duration = Duration::from_secs(1);
/// Maximum time that an attempt waits for a further block before another pin may start in its place. This is longer
/// than `FIRST_BLOCK`, because the blocks of a large DAG arrive in bursts.
const NEXT_BLOCK: Duration = Duration::from_secs(10);
/// Delay before checking that an unpinned CID is still unpinned. The check is needed only after a cancelled `pin/add`,
/// because the node may still complete the cancelled call.
const LATE_PIN: Duration = Duration::from_secs(1);

/// Runs the attempt and reports its end.
pub async fn run(worker: Arc<Worker>, start: Start, stopped: oneshot::Receiver<StopReason>) {
    let span = span_of(&worker, &start);
    carry_out(worker, start, stopped).instrument(span).await;
}

/// Returns a span in the trace of the request that added the pin. Returns an empty span for unpin operations, and if
/// the request is not known.
fn span_of(worker: &Worker, start: &Start) -> Span {
    let cause = worker.causes.of(&start.item.cid);
    match (start.operation, cid_from_bytes(&start.item.cid)) {
        (Operation::Pin, Ok(cid)) if cause.is_known() => {
            let span = tracing::info_span!("pin", %cid, attempt = start.item.attempts + 1, outcome = Empty);
            cause.continue_in(&span);
            span
        }
        (Operation::Pin | Operation::Unpin, _) => Span::none(),
    }
}

async fn carry_out(worker: Arc<Worker>, start: Start, stopped: oneshot::Receiver<StopReason>) {
    let Start { item, operation, is_uncertain } = start;
    let started = Instant::now();
    let mut fetched = Fetched::default();
    let work = async {
        match (operation, cid_from_bytes(&item.cid)) {
            (_, Err(error)) => Outcome::Refused(error.to_string()),
            (Operation::Pin, Ok(cid)) => {
                worker.trigger.hit();
                let outcome = match pin(&worker, &item, cid, &mut fetched).await {
                    Ok(outcome) => outcome,
                    Err(refusal) => {
                        limit_to_charge(&worker, &item, cid).await;
                        refusal
                    }
                };
                worker.trigger.hit();
                outcome
            }
            (Operation::Unpin, Ok(cid)) => unpin(&worker, &cid, item.ownership, is_uncertain).await,
        }
    };
    let ended = tokio::select! {
        outcome = work => Ok(outcome),
        // Receiving never fails, because the sender is dropped only after the attempt has ended.
        reason = stopped => Err(reason.unwrap_or(StopReason::Cancelled)),
    };
    let outcome = match ended {
        Ok(outcome) => Some(outcome),
        Err(StopReason::Cancelled) => None,
        Err(StopReason::GivenUp) => Some(given_up(fetched, started.elapsed())),
    };
    if let Some(outcome) = &outcome {
        Span::current().record("outcome", tracing::field::debug(outcome));
    }
    let ended = EndedAttempt { cid: item.cid, outcome, fetched, took: started.elapsed() };
    worker.report(Event::AttemptEnded(ended)).await;
}

/// Fails if the quota has stopped the pin.
async fn pin(worker: &Worker, item: &Item, cid: Cid, fetched: &mut Fetched) -> Result<Outcome, Outcome> {
    if let Some(postponed) = wait_for_disk(worker, item, cid).await {
        return Ok(postponed);
    }
    let is_metered = types::Pin::decode(item.pin.as_slice()).is_ok_and(|pin| pin.metered) && !item.keeps_only_root();
    let mut meter = is_metered.then(|| Meter::new(worker.consensus.clone(), cid, worker.unreported.clone()));
    if let Some(meter) = &mut meter {
        meter.report(0, false).await?;
    }

    let outcome = loop {
        let outcome = match start_pin(worker, item, cid).await {
            Ok(events) => follow(worker, item, events, fetched, &mut meter).await?,
            Err(error) => worker.failure(error).await,
        };
        if !matches!(outcome, Outcome::Failed { reason: Reason::DiskFull, .. }) || item.keeps_only_root() {
            break outcome;
        }
        let made = displacing::make_room(worker, &cid).await;
        if !made.inspect_err(|error| tracing::debug!(%error, "the uploads without a pin stay")).unwrap_or(false) {
            break outcome;
        }
    };
    if outcome == Outcome::Pinned {
        worker.sizes.record_pinned(cid, item.mode, fetched.bytes);
    }

    let Some(meter) = &mut meter else { return Ok(outcome) };
    let size =
        if outcome == Outcome::Pinned { worker.sizes.measure(cid, item.mode).await.ok().flatten() } else { None };
    let allowed = meter.report(size.unwrap_or(fetched.bytes), size.is_some()).await;
    if allowed.is_err()
        && outcome == Outcome::Pinned
        && item.ownership == Ownership::Claimed
        && let Err(error) = remove(worker, &cid, item.ownership).await
    {
        tracing::debug!(%error, "cannot unpin content that exceeds the quota");
    }
    allowed.map(|()| outcome)
}

/// A disk that is only absent may bring the blocks of a damaged copy back.
async fn wait_for_disk(worker: &Worker, item: &Item, cid: Cid) -> Option<Outcome> {
    let node = worker.node.embedded().filter(|_| item.is_damaged())?;
    let awaited = node.store().awaited_disk(&cid, item.mode).await.ok()??;
    // Other damage may be unknown to the index, so the reason must survive the wait.
    let reason = if lost_disks::needs_refill(item) { lost_disks::WHY } else { "a block is missing or damaged" };
    let why = format!("{reason}; the repair waits for the disk with {}", awaited.folder.display());
    Some(Outcome::Postponed { why, delay: awaited.time_left })
}

/// Makes a pin that a quota has stopped protect no more than it is charged for. Otherwise, one small block could keep
/// any amount of removed content.
async fn limit_to_charge(worker: &Worker, item: &Item, cid: Cid) {
    let Some(node) = worker.node.embedded().filter(|_| item.mode == PinMode::Recursive) else { return };
    let Some(charged) = meter::charged_bytes(worker.consensus.clone(), &cid).await else { return };
    let Ok(exposure) = worker.store.current_exposure(item).await else { return };
    if let Err(error) = node.hold_unfinished(&cid, charged, exposure).await {
        tracing::debug!(%error, "cannot limit what a stopped pin protects");
    }
}

/// Whether other peers wait for this copy before they delete theirs.
fn has_former_holders(item: &Item) -> bool {
    types::Pin::decode(item.pin.as_slice()).is_ok_and(|pin| !pin.leaving.is_empty())
}

/// Starts to pin the CID. If the node has the pin already, but its copy is damaged or has never been hashed by this peer,
/// starts a repair instead.
async fn start_pin(worker: &Worker, item: &Item, cid: Cid) -> Result<PinEvents, NodeError> {
    let request = request(worker, item, cid).await?;
    if item.ownership == Ownership::Inherited {
        return Ok(worker.repairs.start(cid, item.mode));
    }
    if item.mode == PinMode::Direct || item.is_damaged() {
        let state = worker.node.pin_state(&cid).await?;
        // Nodes refuse to change a recursive pin to a direct one, so the recursive pin must be removed first.
        let is_narrowing = item.mode == PinMode::Direct && state == PinState::Recursive;
        if is_narrowing && item.ownership == Ownership::Claimed {
            remove(worker, &cid, item.ownership).await?;
        } else if lost_disks::needs_refill(item) && state.is(item.mode) {
            let rate = Some(worker.repair_rate.clone());
            return Ok(worker.node.pin_add(PinAdd { rate, is_refill: true, ..request }));
        } else if is_narrowing || (item.is_damaged() && state.is(item.mode)) {
            return Ok(worker.repairs.start(cid, item.mode));
        }
    }
    let is_repair = has_former_holders(item) || PriorityClass::of(item) == PriorityClass::Repin;
    let rate = if is_repair { Some(worker.repair_rate.clone()) } else { None };
    Ok(worker.node.pin_add(PinAdd { rate, ..request }))
}

/// Waits for the end of a pin. Tells the scheduler when blocks stop arriving and when they arrive again, because stalled
/// attempts do not count towards the limit on concurrent pins.
async fn follow(
    worker: &Worker,
    item: &Item,
    mut events: PinEvents,
    fetched: &mut Fetched,
    meter: &mut Option<Meter>,
) -> Result<Outcome, Outcome> {
    let mut seen = PinProgress::default();
    let mut stalled_at = Instant::now() + FIRST_BLOCK;
    let mut is_stalled = false;
    loop {
        let event = tokio::select! {
            event = events.next() => event,
            () = tokio::time::sleep_until(stalled_at), if !is_stalled => {
                is_stalled = true;
                worker.report(Event::Stalled(item.cid.clone())).await;
                continue;
            }
        };
        match event {
            Some(Ok(PinEvent::Done(progress))) => {
                *fetched = worker.running.record(&item.cid, progress);
                return Ok(Outcome::Pinned);
            }
            Some(Ok(PinEvent::Progress(progress))) => {
                *fetched = worker.running.record(&item.cid, progress);
                if let Some(meter) = meter {
                    meter.report(progress.bytes, false).await?;
                }
                let before = std::mem::replace(&mut seen, progress);
                if progress.blocks <= before.blocks && progress.bytes <= before.bytes {
                    continue;
                }
            }
            Some(Ok(PinEvent::Waiting)) => {}
            Some(Err(error)) => return Ok(worker.failure(error).await),
            None => {
                let error = "pin/add: the response ended without a result".to_owned();
                return Ok(Outcome::Failed { reason: Reason::None, error });
            }
        }
        stalled_at = Instant::now() + NEXT_BLOCK;
        if std::mem::take(&mut is_stalled) {
            worker.report(Event::Continued(item.cid.clone())).await;
        }
    }
}

/// Returns the result of a stalled attempt that was ended to make room for others.
fn given_up(fetched: Fetched, after: Duration) -> Outcome {
    let seconds = after.as_secs();
    if fetched == Fetched::default() {
        let error = format!("no block arrived within {seconds} s, and too many other pins are waiting");
        return Outcome::Failed { reason: Reason::NoProviders, error };
    }
    let error = format!(
        "stalled after {} blocks and {} bytes ({seconds} s after the start), and too many other pins are waiting",
        fetched.blocks, fetched.bytes
    );
    Outcome::Failed { reason: Reason::Stalled, error }
}

async fn request(worker: &Worker, item: &Item, cid: Cid) -> Result<PinAdd, NodeError> {
    let exposure = worker.store.current_exposure(item).await.map_err(|error| NodeError::Other(error.to_string()))?;
    let is_public = exposure.public_mode(item.mode) == Some(item.mode);
    if !is_public && worker.node.capabilities().publishes_everything {
        return Err(NodeError::Refused(KUBO_CANNOT_HIDE.to_owned()));
    }
    let stays_home = !is_public && !may_ask_network(worker, item).await;
    // These options are only hints, so values that cannot be decoded are ignored.
    let options = types::Pin::decode(item.pin.as_slice()).ok().and_then(|pin| pin.options).unwrap_or_default();
    // `pin_update` is used only in the first attempt, and not to restore a lost pin.
    let is_first = item.attempts == 0 && item.status != TrackerStatus::UnexpectedlyUnpinned;
    let pin_update = if is_first { optional_cid(&options.pin_update).ok().flatten() } else { None };
    Ok(PinAdd {
        exposure,
        stays_home,
        origins: options.origins.into_iter().filter_map(|bytes| Multiaddr::try_from(bytes).ok()).collect(),
        pin_update: pin_update.filter(|from| *from != cid),
        is_shared: item.ownership != Ownership::Claimed,
        earlier: PinProgress { blocks: item.fetched.blocks, bytes: item.fetched.bytes },
        ..PinAdd::new(cid, item.mode)
    })
}

/// Whether a private pin has been made by its CID, and the cluster has never had its content. The row does not say that.
async fn may_ask_network(worker: &Worker, item: &Item) -> bool {
    if !types::Pin::decode(item.pin.as_slice()).is_ok_and(|pin| pin.asks_network) {
        return false;
    }
    let request = GetCall { cid: item.cid.to_vec(), ..GetCall::default() };
    let mut pinset = PinsClient::new(worker.consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let reply = call("read the pin", ASK_DEADLINE, pinset.get(request)).await;
    reply.is_ok_and(|reply| reply.pin.is_some_and(|pin| !pin.stored))
}

/// Unpins the CID, unless the node has been replaced since the last health probe. Pins on another node do not belong to
/// this peer.
async fn remove(worker: &Worker, cid: &Cid, ownership: Ownership) -> Result<(), NodeError> {
    let answering = tokio::time::timeout(LOOK_UP_DEADLINE, worker.node.id()).await;
    let late = |_| NodeError::Timeout(format!("id: no answer within {LOOK_UP_DEADLINE:?}"));
    let answering = answering.map_err(late)??.peer_id;
    if worker.store.node() != Some(answering.to_bytes()) {
        return Err(NodeError::Down(format!("the IPFS node was replaced by {answering}")));
    }
    if ownership == Ownership::Widened { worker.node.narrow_pin(cid).await } else { worker.node.pin_rm(cid).await }
}

async fn unpin(worker: &Worker, cid: &Cid, ownership: Ownership, is_uncertain: bool) -> Outcome {
    if worker.unpin_disable {
        return Outcome::Refused("unpinning is disabled by ipfs_connector.ipfshttp.unpin_disable".to_owned());
    }
    // Otherwise, the hold of an upload would keep the content public a little longer than its pin.
    if let Err(error) = super::pinned_holds::end_pinned(&worker.holds, &worker.store).await {
        tracing::debug!(%error, "cannot end the holds of pinned uploads");
    }
    if let Err(error) = remove(worker, cid, ownership).await {
        return worker.failure(error).await;
    }
    if !is_uncertain {
        return Outcome::Unpinned;
    }
    tokio::time::sleep(LATE_PIN).await;
    match worker.node.pin_state(cid).await {
        Ok(PinState::NotPinned) => Outcome::Unpinned,
        Ok(PinState::Direct | PinState::Recursive) => match remove(worker, cid, ownership).await {
            Ok(()) => Outcome::Unpinned,
            Err(error) => worker.failure(error).await,
        },
        Err(error) => worker.failure(error).await,
    }
}
