//! Waits until an upload is pinned on the IPFS nodes that run garbage collection automatically, or have run it during
//! the upload. The same applies to holders that replace a destination which is being removed.
//!
//! These nodes may remove stored blocks before they are pinned. A successful pin proves that all blocks are still
//! there: pinning reads the whole DAG, and garbage collection cannot run at the same time.

use std::time::Duration;

use pinfold_common::backoff::Backoff;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_proto::types::PinInfo;
use tokio::time::Instant;

use super::target::Target;

/// Timeout for a pin that makes no progress.
const STALL_DEADLINE: Duration = Duration::from_secs(60);
/// First interval between status requests. It doubles with each request.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum interval between status requests.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of a pin on one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
enum PinProgress {
    Pinned,
    InProgress { blocks: u64, bytes: u64 },
    Failed(String),
}

fn progress_of(info: &PinInfo) -> PinProgress {
    let status = TrackerStatus::from_proto(info.status);
    match status {
        // A destination that only had to keep the content for the holders becomes remote once they have verified it.
        TrackerStatus::Pinned | TrackerStatus::Remote => PinProgress::Pinned,
        TrackerStatus::PinQueued | TrackerStatus::Pinning => {
            PinProgress::InProgress { blocks: info.blocks, bytes: info.bytes }
        }
        TrackerStatus::PinError | TrackerStatus::UnexpectedlyUnpinned | TrackerStatus::ClusterError => {
            PinProgress::Failed(info.error.clone())
        }
        TrackerStatus::Undefined
        | TrackerStatus::Unpinned
        | TrackerStatus::Unpinning
        | TrackerStatus::UnpinQueued
        | TrackerStatus::UnpinError
        | TrackerStatus::Sharded => PinProgress::Failed(format!("its status is {status}")),
    }
}

/// Waits until the peer has pinned `cid`. `index` is the log index of the pin.
pub(super) async fn wait_until_pinned(target: &dyn Target, peer: PeerId, cid: &Cid, index: u64) -> Result<()> {
    let waited = wait_for_copy(target, peer, cid, index).await;
    waited.map_err(|error| error.context("garbage collection may remove the blocks, because they are not pinned"))
}

/// The same, without a reason in its errors.
pub(super) async fn wait_for_copy(target: &dyn Target, peer: PeerId, cid: &Cid, index: u64) -> Result<()> {
    let mut progress = PinProgress::InProgress { blocks: 0, bytes: 0 };
    let mut last_progress = Instant::now();
    let mut backoff = Backoff::new(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
    loop {
        let answer = target.status(peer, cid, index).await;
        match answer.as_ref().map(progress_of) {
            Ok(PinProgress::Pinned) => return Ok(()),
            Ok(PinProgress::Failed(why)) => return Err(Error::unavailable(why)),
            Ok(now @ PinProgress::InProgress { .. }) if now != progress => {
                (progress, last_progress) = (now, Instant::now());
            }
            Ok(PinProgress::InProgress { .. }) | Err(_) => {}
        }
        if last_progress.elapsed() >= STALL_DEADLINE {
            let seconds = STALL_DEADLINE.as_secs();
            let why = answer.err().map_or_else(|| "the pin is not complete".to_owned(), |error| error.message);
            return Err(Error::outcome_unknown(format!("no progress for {seconds}s: {why}")));
        }
        tokio::time::sleep(backoff.pause()).await;
    }
}
