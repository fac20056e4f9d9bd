//! The life cycle of a pin on this peer's IPFS node. This module computes the next state of an [`Item`] after a change
//! of the pinset, an attempt, or a manual retry. It does no I/O.
//!
//! `status` is what users see, and `pending` is the operation that remains to be done on the IPFS node. `next_try_ms`
//! is set only while the pending operation is scheduled. Pins that were given up are not scheduled, and neither are
//! unpin operations that wait for approval. See `docs/reference/pins.md`.

use std::time::Duration;

use pinfold_common::model::pin::PinMode;
use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::{self, Reason};

use super::item::{Assignment, Fetched, HoldReason, Item, Operation, Ownership, PinsetEntry};
use super::rules::{Rules, is_caused_by_node};
use super::weakening::weakens_by_mistake;

/// Delay before the next attempt after the node was unreachable. The delay can be short, because no attempt starts
/// until the node is up again.
pub const NODE_DOWN_RETRY_MS: i64 = 1_000;
/// Delay before a pin is queued again after the queue was full.
pub const QUEUE_FULL_RETRY_MS: i64 = 10_000;
/// Maximum length of a stored error message in bytes.
pub const MAX_ERROR_BYTES: usize = 1024;

/// Applies a new or changed entry of the pinset. Returns the new state of the item, or `None` if nothing changes.
pub fn apply_entry(existing: Option<&Item>, entry: PinsetEntry, rules: &Rules) -> Option<Item> {
    if existing.is_some_and(|item| {
        item.assignment == entry.assignment && item.revision == entry.revision && item.pin == entry.pin
    }) {
        return None;
    }
    let needs_approval = existing.is_some_and(|item| weakens_by_mistake(item, &entry, rules));
    let mut item = existing.cloned().unwrap_or_else(|| new_item(entry.cid));
    if needs_approval {
        item.ownership = Ownership::Adopted;
    }
    let created_s = entry.created_s;
    let same_mode = item.mode == entry.mode;
    item.revision = entry.revision;
    item.assignment = entry.assignment;
    item.mode = entry.mode;
    item.pin = entry.pin;
    match entry.assignment {
        Assignment::Local | Assignment::Leaving => {
            if !(item.is_complete() && same_mode) {
                queue_pin(&mut item, created_s, rules);
            }
        }
        Assignment::Remote => unpin_if_claimed(&mut item, TrackerStatus::Remote, rules),
        Assignment::Meta => unpin_if_claimed(&mut item, TrackerStatus::Sharded, rules),
        Assignment::Removed => unpin_if_claimed(&mut item, TrackerStatus::UnpinQueued, rules),
    }
    Some(item)
}

/// Applies the removal of a CID from the pinset. `index` is the log index of the removal. If the returned item
/// [`is_obsolete`], its row can be deleted.
pub fn apply_removal(existing: &Item, index: u64, rules: &Rules) -> Item {
    let mut item = existing.clone();
    item.revision = index;
    item.assignment = Assignment::Removed;
    unpin_if_claimed(&mut item, TrackerStatus::UnpinQueued, rules);
    item
}

/// Marks a new item as pinned by an earlier peer on this node. No operation is scheduled for it before the first
/// comparison with the pinset.
pub fn inherit(item: &Item) -> Item {
    let mut inherited = Item { ownership: Ownership::Inherited, ..item.clone() };
    finish_work(&mut inherited, TrackerStatus::Remote);
    inherited
}

/// Whether the row can be deleted: the CID is not in the pinset, and no work remains on the node.
pub fn is_obsolete(item: &Item) -> bool {
    item.assignment == Assignment::Removed && item.pending.is_none()
}

fn new_item(cid: CidBytes) -> Item {
    Item {
        id: 0,
        cid,
        revision: 0,
        assignment: Assignment::Remote,
        status: TrackerStatus::Remote,
        pending: None,
        ownership: Ownership::Unknown,
        hold: None,
        mode: PinMode::Recursive,
        priority: false,
        next_try_ms: None,
        attempts: 0,
        reason: Reason::None,
        error: String::new(),
        fetched: Fetched::default(),
        changed_ms: 0,
        pin: Vec::new(),
    }
}

/// Whether the pin has used up its automatic retries, and is waiting for a manual one.
pub fn is_given_up(item: &Item) -> bool {
    item.pending == Some(Operation::Pin) && item.next_try_ms.is_none()
}

/// Queues a pin. A pin that already waits for its next attempt keeps its number of attempts. For all others, the number
/// restarts at 0.
fn queue_pin(item: &mut Item, created_s: i64, rules: &Rules) {
    if item.pending != Some(Operation::Pin) || is_given_up(item) {
        item.attempts = 0;
    }
    item.pending = Some(Operation::Pin);
    item.hold = None;
    item.priority = rules.is_priority(created_s, item.attempts);
    item.changed_ms = rules.now_ms;
    if item.is_damaged() {
        item.next_try_ms = Some(rules.now_ms);
    } else if rules.queue_has_capacity || item.status == TrackerStatus::PinQueued {
        item.status = TrackerStatus::PinQueued;
        item.reason = Reason::None;
        item.error.clear();
        item.next_try_ms = Some(rules.now_ms);
    } else {
        item.status = TrackerStatus::PinError;
        item.reason = Reason::QueueFull;
        item.error = "the pin queue is full: raise pin_tracker.stateless.max_pin_queue_size".to_owned();
        item.next_try_ms = Some(rules.now_ms + QUEUE_FULL_RETRY_MS);
    }
}

/// Queues an unpin operation if this peer created the pin, or may have created it. Pins that others created are left
/// alone.
fn unpin_if_claimed(item: &mut Item, settled: TrackerStatus, rules: &Rules) {
    match item.ownership {
        Ownership::Unknown | Ownership::Foreign => {
            item.ownership = Ownership::Unknown;
            finish_work(item, settled);
        }
        Ownership::Adopted => {
            let why = "it is unknown whether Pinfold made this pin, or a restore has lost a request for it";
            hold_unpin(item, settled, why, rules);
        }
        // An earlier peer created this pin, but according to the pinset, this peer does not need it. Keep the
        // copy until an operator decides. It may be the only one, because the pinset may be outdated, or the other
        // peers may not have fetched the content yet.
        Ownership::Inherited if rules.comparing || item.hold.is_some() => {
            hold_unpin(
                item,
                settled,
                "an earlier peer pinned this CID here, but the cluster does not assign it to this peer",
                rules,
            );
        }
        Ownership::Claimed | Ownership::Inherited | Ownership::Widened => {
            let held_before = item.pending == Some(Operation::Unpin) && item.hold.is_some();
            let (hold, why) = (item.hold, item.error.clone());
            queue_unpin(item, settled, rules);
            if held_before && hold == Some(HoldReason::Guarded) {
                item.hold = Some(HoldReason::Guarded);
                item.next_try_ms = None;
                item.error = why;
            } else if rules.comparing {
                item.hold = Some(HoldReason::Comparing);
                item.next_try_ms = None;
            }
        }
    }
}

/// Queues an unpin operation that needs an operator's approval. `why` gives the reason.
fn hold_unpin(item: &mut Item, settled: TrackerStatus, why: &str, rules: &Rules) {
    queue_unpin(item, settled, rules);
    item.hold = Some(HoldReason::Adopted);
    item.next_try_ms = None;
    item.error = format!("on hold: {why}; unpinning it needs approval");
}

fn queue_unpin(item: &mut Item, settled: TrackerStatus, rules: &Rules) {
    if item.pending != Some(Operation::Unpin) {
        item.attempts = 0;
    }
    item.pending = Some(Operation::Unpin);
    item.status = settled;
    item.hold = None;
    item.priority = false;
    item.reason = Reason::None;
    item.error.clear();
    item.next_try_ms = Some(rules.now_ms);
    item.changed_ms = rules.now_ms;
}

fn finish_work(item: &mut Item, status: TrackerStatus) {
    item.pending = None;
    item.status = status;
    item.hold = None;
    item.priority = false;
    item.next_try_ms = None;
    item.attempts = 0;
    item.reason = Reason::None;
    item.error.clear();
}

/// The result of an attempt, or of one of its steps.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The owner of the pin was determined and must be recorded before `pin/add` is called.
    Claim(Ownership),
    /// The node has pinned the CID for this peer.
    Pinned,
    /// The CID was already pinned on the node.
    AlreadyPinned(Ownership),
    /// The CID is no longer pinned on the node.
    Unpinned,
    /// The node was unreachable. This does not count as an attempt.
    NodeDown(String),
    Failed {
        reason: Reason,
        error: String,
    },
    /// The request cannot succeed, so it is only retried manually.
    Refused(String),
    /// A check found that the node has lost the pin.
    Lost,
    /// A check found that a block of a pinned copy is missing or damaged.
    Damaged(String),
    /// The repair of a copy waits for a disk. This does not count as an attempt.
    Postponed {
        why: String,
        delay: Duration,
    },
}

/// Applies the outcome of an attempt, and returns the new state of the item. `jitter` is from 0 to 1.
pub fn apply_outcome(before: &Item, outcome: Outcome, rules: &Rules, jitter: f64) -> Item {
    let mut item = before.clone();
    match outcome {
        Outcome::Claim(ownership) => {
            item.ownership = ownership;
            return item;
        }
        Outcome::Pinned => {
            if item.ownership == Ownership::Inherited {
                item.ownership = Ownership::Claimed;
            }
            finish_work(&mut item, TrackerStatus::Pinned);
        }
        Outcome::AlreadyPinned(ownership) => {
            item.ownership = ownership;
            finish_work(&mut item, TrackerStatus::Pinned);
        }
        Outcome::Unpinned => {
            item.ownership = Ownership::Unknown;
            item.fetched = Fetched::default();
            let settled = item.status;
            let settled = if item.assignment == Assignment::Removed { TrackerStatus::Unpinned } else { settled };
            finish_work(&mut item, settled);
        }
        Outcome::NodeDown(_) if item.is_damaged() => item.next_try_ms = Some(rules.now_ms + NODE_DOWN_RETRY_MS),
        Outcome::NodeDown(error) => {
            item.reason = Reason::NodeDown;
            item.error = shorten(error);
            item.next_try_ms = Some(rules.now_ms + NODE_DOWN_RETRY_MS);
            if item.pending == Some(Operation::Pin) {
                item.status = TrackerStatus::PinQueued;
            }
        }
        Outcome::Failed { reason, error } => {
            fail(&mut item, reason, error);
            if is_last_attempt(&item, rules) {
                item.next_try_ms = None;
                item.error = shorten(format!("given up after {} attempts: {}", item.attempts, item.error));
            } else {
                item.next_try_ms = Some(rules.now_ms + rules.backoff_ms(item.attempts, reason, jitter));
            }
            item.priority = item.priority && rules.is_priority(created_s(&item), item.attempts);
        }
        Outcome::Refused(error) => {
            fail(&mut item, Reason::Refused, error);
            item.next_try_ms = None;
        }
        Outcome::Lost => {
            item.status = TrackerStatus::UnexpectedlyUnpinned;
            item.pending = Some(Operation::Pin);
            item.ownership = match item.ownership {
                // Remember that the pin belongs to this peer. If the node's answer was wrong, the pin still exists.
                Ownership::Claimed | Ownership::Inherited => Ownership::Claimed,
                Ownership::Widened => Ownership::Widened,
                Ownership::Unknown | Ownership::Foreign | Ownership::Adopted => Ownership::Unknown,
            };
            item.attempts = 0;
            item.reason = Reason::Damaged;
            item.error = "the IPFS node lost this pin; pinning it again".to_owned();
            item.next_try_ms = Some(rules.now_ms);
            item.fetched = Fetched::default();
        }
        Outcome::Postponed { why, delay } => {
            item.status = TrackerStatus::PinError;
            item.error = shorten(why);
            item.next_try_ms = Some(rules.now_ms.saturating_add(delay.as_millis() as i64));
        }
        Outcome::Damaged(error) => {
            item.status = TrackerStatus::PinError;
            item.pending = Some(Operation::Pin);
            item.attempts = 0;
            item.reason = Reason::Damaged;
            item.error = shorten(error);
            item.next_try_ms = Some(rules.now_ms);
            item.fetched = Fetched::default();
        }
    }
    item.changed_ms = rules.now_ms;
    item
}

/// Records what an attempt to pin has fetched. If it got further than all earlier attempts, these no longer count, so
/// the back-off starts again.
pub fn record_progress(item: &mut Item, fetched: Fetched) {
    if fetched.blocks > item.fetched.blocks {
        item.attempts = 0;
    }
    if fetched.blocks >= item.fetched.blocks || item.attempts == 0 {
        item.fetched = fetched;
    }
}

/// Whether a failed pin has used up its attempts. Unpin operations, repairs, and pins that fail because of the node are
/// retried forever.
fn is_last_attempt(item: &Item, rules: &Rules) -> bool {
    item.pending == Some(Operation::Pin)
        && rules.max_attempts != 0
        && item.attempts >= rules.max_attempts
        && !is_caused_by_node(item.reason)
        && !item.is_damaged()
}

/// Unix time at which the pin was created; 0 if the stored entry cannot be decoded.
fn created_s(item: &Item) -> i64 {
    let pin: Option<types::Pin> = prost::Message::decode(item.pin.as_slice()).ok();
    pin.and_then(|pin| pin.timestamp).map_or(0, |time| time.seconds)
}

fn fail(item: &mut Item, reason: Reason, error: String) {
    item.attempts = item.attempts.saturating_add(1);
    if !item.is_damaged() {
        item.reason = reason;
    }
    item.error = shorten(error);
    match (item.pending, item.assignment) {
        (Some(Operation::Pin), _) => item.status = TrackerStatus::PinError,
        (Some(Operation::Unpin), Assignment::Removed) => item.status = TrackerStatus::UnpinError,
        // The status stays `remote` or `sharded`. Only `error` shows that unpinning the CID failed.
        (Some(Operation::Unpin), Assignment::Local | Assignment::Leaving | Assignment::Remote | Assignment::Meta)
        | (None, _) => {}
    }
}

fn shorten(mut error: String) -> String {
    error.truncate(error.floor_char_boundary(MAX_ERROR_BYTES));
    error
}

/// Approves an unpin operation. Returns the new state of the item, or `None` if nothing waits for approval.
pub fn approve(item: &Item, rules: &Rules) -> Option<Item> {
    match item.hold {
        None | Some(HoldReason::Comparing) => None,
        Some(HoldReason::Guarded) | Some(HoldReason::Adopted) => Some(Item {
            hold: None,
            ownership: if item.ownership == Ownership::Widened { item.ownership } else { Ownership::Claimed },
            next_try_ms: Some(rules.now_ms),
            error: String::new(),
            changed_ms: rules.now_ms,
            ..item.clone()
        }),
    }
}

/// Retries a failed operation when an operator asks for it. Returns the new state of the item, or `None` if there is
/// nothing to retry. An unpin operation that is on hold stays on hold.
pub fn recover(item: &Item, rules: &Rules) -> Option<Item> {
    let in_error = match item.status {
        TrackerStatus::PinError | TrackerStatus::UnexpectedlyUnpinned | TrackerStatus::UnpinError => true,
        TrackerStatus::Remote | TrackerStatus::Sharded => {
            item.pending == Some(Operation::Unpin) && !item.error.is_empty()
        }
        TrackerStatus::Undefined
        | TrackerStatus::ClusterError
        | TrackerStatus::Pinned
        | TrackerStatus::Pinning
        | TrackerStatus::Unpinning
        | TrackerStatus::Unpinned
        | TrackerStatus::PinQueued
        | TrackerStatus::UnpinQueued => false,
    };
    if !in_error || item.hold.is_some() {
        return None;
    }
    let mut again = item.clone();
    if is_given_up(item) {
        again.attempts = 0;
    }
    match item.pending {
        Some(Operation::Pin) => again.status = TrackerStatus::PinQueued,
        Some(Operation::Unpin) if item.assignment == Assignment::Removed => again.status = TrackerStatus::UnpinQueued,
        Some(Operation::Unpin) => {}
        None => return None,
    }
    again.next_try_ms = Some(rules.now_ms);
    if !item.is_damaged() {
        again.reason = Reason::None;
        again.error.clear();
    }
    again.changed_ms = rules.now_ms;
    Some(again)
}

#[cfg(test)]
mod tests;
