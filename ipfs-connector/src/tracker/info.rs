//! Builds the status of a pin for other services, from its row, its running operation and the state of the node.

use std::sync::Arc;

use pinfold_common::model::requests::has_both_modes;
use pinfold_common::model::status::{Filter, TrackerStatus};
use pinfold_common::model::viewer::has_several_labels;
use pinfold_common::time::Timestamp;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::{self, PinInfo, Reason, Time};
use prost::Message as _;

use super::running::Attempt;
use crate::health::State;
use crate::tracker::plan::item::{Assignment, Item, Operation};

/// Values that all statuses in one response share.
pub struct Context {
    own: Arc<[u8]>,
    /// The error to show for queued pins if the node is down.
    node_down: Option<String>,
    /// The error to show for complete copies if their disk cannot be read.
    unreadable: Option<String>,
    now: Time,
}

impl Context {
    pub fn new(own: Arc<[u8]>, node: &State) -> Context {
        let node_down = (node.up == Some(false)).then(|| format!("the IPFS node is down: {}", node.error));
        Context { own, node_down, unreadable: node.unreadable.clone(), now: Timestamp::now().into() }
    }

    /// Nobody knows whether a copy on a disk that cannot be read is still complete.
    pub fn shown(&self, status: TrackerStatus) -> TrackerStatus {
        if status == TrackerStatus::Pinned && self.unreadable.is_some() { TrackerStatus::ClusterError } else { status }
    }
}

/// Returns the statuses in the table that can match `filter`. The table does not show that a pin is running, so a
/// filter for running pins also selects queued and failed pins.
pub fn stored_statuses(filter: Filter, context: &Context) -> u32 {
    let mut statuses = filter.0;
    if statuses & context.shown(TrackerStatus::Pinned).bit() != 0 {
        statuses |= TrackerStatus::Pinned.bit();
    }
    if statuses & TrackerStatus::Pinning.bit() != 0 {
        statuses |=
            TrackerStatus::PinQueued.bit() | TrackerStatus::PinError.bit() | TrackerStatus::UnexpectedlyUnpinned.bit();
    }
    if statuses & TrackerStatus::Unpinning.bit() != 0 {
        statuses |= TrackerStatus::UnpinQueued.bit() | TrackerStatus::UnpinError.bit();
    }
    statuses
}

/// Returns the status that users see. It also shows whether an attempt is running.
pub fn status(item: &Item, running: Option<&Attempt>) -> TrackerStatus {
    if item.keeps_only_root() {
        return TrackerStatus::Remote;
    }
    match running.map(|running| running.operation) {
        Some(Operation::Pin) if item.pending == Some(Operation::Pin) => TrackerStatus::Pinning,
        Some(Operation::Unpin) if item.pending == Some(Operation::Unpin) && item.assignment == Assignment::Removed => {
            TrackerStatus::Unpinning
        }
        Some(Operation::Pin | Operation::Unpin) | None => item.status,
    }
}

pub fn pin_info(item: &Item, running: Option<Attempt>, context: &Context) -> PinInfo {
    let status = context.shown(status(item, running.as_ref()));
    // If the stored pin cannot be decoded, the name is left empty.
    let pin = types::Pin::decode(item.pin.as_slice()).unwrap_or_default();
    let is_labelled_per_user = has_several_labels(&pin);
    let fetched_blocks = running.as_ref().map_or(0, |running| running.fetched.blocks).max(item.fetched.blocks);
    let wants_root = status != TrackerStatus::Remote || item.keeps_only_root();
    let has_root = (wants_root && context.unreadable.is_none() && has_both_modes(&pin))
        .then(|| item.is_complete() || fetched_blocks > 0);
    let options = pin.options.unwrap_or_default();
    let created = pin.timestamp.unwrap_or_default();
    let mut info = PinInfo {
        cid: item.cid.to_vec(),
        peer: context.own.to_vec(),
        status: status.bit() as i32,
        error: item.error.clone(),
        reason: item.reason as i32,
        attempt_count: item.attempts,
        verified: None,
        announced: None,
        priority: item.priority && item.pending == Some(Operation::Pin),
        // If an operation is pending, this is the time of the last change; otherwise, it is the time at which the pin
        // was created.
        timestamp: Some(if item.pending.is_none() { created } else { time(item.changed_ms) }),
        next_try: item.next_try_ms.filter(|_| item.pending.is_some()).map(time),
        blocks: item.fetched.blocks,
        bytes: item.fetched.bytes,
        last_block: item.fetched.last_block_ms.map(time),
        name: options.name,
        file_name: pin.file_name,
        has_root,
        owner_options: if is_labelled_per_user { pin.owner_options } else { Vec::new() },
        allocations: pin.allocations,
        origins: options.origins,
        created: Some(created),
        metadata: options.metadata,
    };
    match running.filter(|_| status == TrackerStatus::Pinning || status == TrackerStatus::Unpinning) {
        Some(running) => {
            info.attempt_count = info.attempt_count.saturating_add(1);
            info.timestamp = Some(time(running.started_ms));
            info.next_try = None;
            if !item.is_damaged() {
                info.error.clear();
                info.reason = Reason::None as i32;
            }
            info.blocks = running.fetched.blocks;
            info.bytes = running.fetched.bytes;
            info.last_block = running.fetched.last_block_ms.map(time);
        }
        None if status == TrackerStatus::ClusterError => {
            info.reason = Reason::NodeDown as i32;
            info.error = context.unreadable.clone().unwrap_or_default();
        }
        None => {
            let waits =
                matches!(status, TrackerStatus::PinQueued | TrackerStatus::UnpinQueued) && info.next_try.is_some();
            if waits
                && !item.is_damaged()
                && let Some(down) = &context.node_down
            {
                info.reason = Reason::NodeDown as i32;
                info.error = down.clone();
            }
        }
    }
    info
}

/// Returns the status of a CID that has no row in the tracker's table.
pub fn unpinned(cid: &CidBytes, context: &Context) -> PinInfo {
    PinInfo {
        cid: cid.to_vec(),
        peer: context.own.to_vec(),
        status: TrackerStatus::Unpinned.bit() as i32,
        timestamp: Some(context.now),
        ..PinInfo::default()
    }
}

fn time(unix_ms: i64) -> Time {
    Timestamp::from_unix_nanos(unix_ms.saturating_mul(1_000_000)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_on_running_items_reads_all_rows_that_may_be_running() {
        let of_failed_disk = Context::new([].into(), &State { unreadable: Some("gone".into()), ..State::default() });
        assert_eq!(stored_statuses(Filter(2), &of_failed_disk), 2 + 16);
        let stored_statuses = |filter| stored_statuses(filter, &Context::new([].into(), &State::default()));
        assert_eq!(stored_statuses(Filter::ALL), 0);
        assert_eq!(stored_statuses(Filter(16)), 16);
        assert_eq!(stored_statuses(Filter(32 + 16)), 16 + 32 + 512 + 4 + 4096);
        assert_eq!(stored_statuses(Filter(64)), 64 + 1024 + 8);
    }
}
