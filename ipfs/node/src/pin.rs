//! Pins a DAG: follows all links from the root, hashes the blocks on disk, fetches the others, and succeeds only once
//! every block is intact.
//!
//! The pin is recorded as unfinished before the first block is fetched. Garbage collection therefore keeps the blocks
//! of an interrupted pin, and the next attempt does not fetch them again.

use bytes::Bytes;
use ipfs_unixfs::{check_codec_known, inline_data, links};
use pinfold_base::{Cid, PinMode};
use tokio::sync::mpsc;

use super::Inner;
use super::local::DiskBlocks;
use crate::dag::{Purpose, Walk};
use crate::{Findings, NodeError, PinAdd, PinEvent, PinProgress, PinState, Result};

/// Pins a CID, and sends progress and the result to `events`.
pub async fn add(inner: &Inner, request: PinAdd, events: mpsc::Sender<Result<PinEvent>>) -> Result<()> {
    let PinAdd { cid, mode, .. } = request;
    let index = inner.store.index();
    let state = index.pin(&cid).await?.map_or(PinState::NotPinned, |row| row.state());
    let done = if state == PinState::Recursive && mode == PinMode::Direct {
        return Err(NodeError::Refused(format!(
            "pin {cid}: cannot pin directly, because it is already pinned recursively"
        )));
    } else if needs_no_blocks(&cid, mode).map_err(|error| error.context(format!("pin {cid}")))? {
        index.pinned(&cid, mode).await?;
        PinProgress::default()
    } else {
        let _running = inner.running(cid);
        index.pin_started(&cid, mode).await?;
        let blocks = DiskBlocks::for_pin(inner);
        // Skip an event if the reader is slow, because the pin does not wait for the reader.
        let report = |findings: &Findings| drop(events.try_send(Ok(PinEvent::Progress(findings.progress))));
        let purpose = Purpose::Pin { stall_timeout: inner.config.pin_timeout };
        let walked = Walk::new(&blocks, cid, purpose, &report).run(mode).await;
        blocks.end_protection().await;
        let findings = walked.map_err(|error| error.context(format!("pin {cid}")))?;
        if !index.pin_done(&cid, mode).await? {
            return Err(NodeError::Other(format!("pin {cid}: the CID was unpinned while it was being pinned")));
        }
        findings.progress
    };
    // Ignore the error, because the pin exists even if nobody reads the events.
    let _ = events.send(Ok(PinEvent::Done(done))).await;
    Ok(())
}

/// Whether the pin needs no blocks, because the data is part of the CID.
fn needs_no_blocks(cid: &Cid, mode: PinMode) -> Result<bool> {
    let Some(data) = inline_data(cid) else { return Ok(false) };
    match mode {
        PinMode::Direct => Ok(true),
        PinMode::Recursive => {
            check_codec_known(cid)?;
            Ok(links(cid, &Bytes::copy_from_slice(data))?.is_empty())
        }
    }
}
