//! Pins a DAG. The pin is recorded as unfinished first, so garbage collection keeps the blocks of an interrupted pin, and
//! the next attempt does not fetch them again.

use std::time::Duration;

use bytes::Bytes;
use ipfs_blockstore::store::QUICK_LINKS;
use ipfs_unixfs::{check_codec_known, inline_data, stored_links};
use pinfold_base::{Cid, PinMode};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::Inner;
use super::fill::{Fetcher, Fill};
use super::local::DiskBlocks;
use crate::dag::{Purpose, Walk};
use crate::{Findings, NodeError, PinAdd, PinEvent, PinProgress, PinState, Result};

const REBUILD_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Pins a CID, and sends progress and the result to `events`.
pub async fn add(inner: &Inner, request: PinAdd, events: mpsc::Sender<Result<PinEvent>>) -> Result<()> {
    let cid = request.cid;
    // Skip an event if the reader is slow, because the pin does not wait for the reader.
    let report = |event| {
        let _ = events.try_send(Ok(event));
    };
    let done = pin(inner, request, &report).await.map_err(|error| error.context(format!("pin {cid}")))?;
    // Ignore the error, because the pin exists even if nobody reads the events.
    let _ = events.send(Ok(PinEvent::Done(done))).await;
    Ok(())
}

async fn pin(inner: &Inner, request: PinAdd, report: &(dyn Fn(PinEvent) + Sync)) -> Result<PinProgress> {
    let PinAdd { cid, mode, rate, earlier, is_refill, exposure, stays_home, .. } = request;
    let store = &inner.store;
    wait_for_moved_blocks(inner).await?;
    let row = store.pin(&cid).await?;
    let state = row.map_or(PinState::NotPinned, |row| row.state());
    if state == PinState::Recursive && mode == PinMode::Direct {
        return Err(NodeError::Refused("cannot pin directly, because it is already pinned recursively".to_owned()));
    }

    let roots = roots(&cid, mode)?;
    if roots.is_empty() {
        store.pinned(&cid, mode, exposure).await?;
        return Ok(PinProgress::default());
    }

    let _running = inner.running(cid);
    if row.is_some() {
        store.pin_started(&cid, mode, exposure).await?;
    } else if store.try_pin(&cid, mode, exposure).await? {
        return Ok(PinProgress::default());
    }
    store.mark_below(&roots).await?;
    let progress = if state.is(mode) && !is_refill {
        // Whoever pins something again has doubts about it, so the index is not trusted.
        let blocks = DiskBlocks::new(inner);
        let report = |findings: &Findings| report(PinEvent::Progress(findings.progress));
        let purpose = Purpose::Pin { stall_timeout: inner.config.pin_timeout };
        Walk::new(&blocks, cid, purpose, &report).run(mode).await?.progress
    } else {
        // The progress includes that of earlier attempts, because it decides about the next one.
        let earlier = if row.is_some_and(|row| row.pinning.is_some()) {
            let contents = store.contents(&cid, QUICK_LINKS).await?;
            Some(contents.map_or(earlier, |found| PinProgress { blocks: found.blocks, bytes: found.bytes }))
        } else {
            None
        };
        let sources = if stays_home { &inner.home } else { &inner.sources };
        let progress = Fill::new(Fetcher { inner, sources, root: cid }, mode, earlier, rate, report).run(roots).await?;
        // Damage is reported only for finished pins, and may have been found after the block had arrived.
        if store.has_damage() && !store.is_whole(&cid).await? {
            return Err(NodeError::Other("a block was damaged on disk while the others were fetched".to_owned()));
        }
        progress
    };

    if !store.pin_done(&cid, mode).await? {
        return Err(NodeError::Other("the CID was unpinned while it was being pinned".to_owned()));
    }
    Ok(progress)
}

/// Until a rebuild has moved the small blocks, a pin would store them a second time.
async fn wait_for_moved_blocks(inner: &Inner) -> Result<()> {
    let deadline = Instant::now() + inner.config.pin_timeout;
    while inner.store.is_moving_blocks() {
        if Instant::now() >= deadline {
            return Err(NodeError::Timeout("the index of the blocks is being rebuilt; see `ctl workers`".to_owned()));
        }
        sleep(REBUILD_POLL_INTERVAL).await;
    }
    Ok(())
}

/// The blocks with which a pin begins. There may be none if the data is part of the CID.
fn roots(cid: &Cid, mode: PinMode) -> Result<Vec<Cid>> {
    match (inline_data(cid), mode) {
        (None, PinMode::Direct | PinMode::Recursive) => Ok(vec![*cid]),
        (Some(_), PinMode::Direct) => Ok(Vec::new()),
        (Some(data), PinMode::Recursive) => {
            check_codec_known(cid)?;
            Ok(stored_links(cid, &Bytes::copy_from_slice(data))?)
        }
    }
}
