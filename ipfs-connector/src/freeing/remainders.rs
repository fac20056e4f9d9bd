//! Finds out whether the IPFS node still has the content of removed pins.

use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use ipfs_node::Remainder;
use pinfold_common::Cid;
use pinfold_common::model::pin::PinMode;
use pinfold_proto::types::RemovedContent;
use tokio::time::{Instant, timeout_at};

use crate::node::{Check, IpfsNode, Result, VerifyEvent};

/// Maximum time for all pins of one request. It is shorter than the time for which a gateway waits.
const DEADLINE: Duration = Duration::from_millis(1500);
const PARALLEL_PINS: usize = 2;

/// Returns one answer for each pin, in order.
pub async fn of(node: &dyn IpfsNode, pins: Vec<(Cid, PinMode)>) -> Vec<RemovedContent> {
    let deadline = Instant::now() + DEADLINE;
    let ask = move |(cid, mode): (Cid, PinMode)| async move {
        if Instant::now() >= deadline {
            return RemovedContent::Unknown;
        }
        match timeout_at(deadline, remainder(node, cid, mode)).await {
            Ok(Ok(Remainder::All)) => RemovedContent::Present,
            Ok(Ok(Remainder::Incomplete)) => RemovedContent::Gone,
            Ok(Ok(Remainder::Unknown) | Err(_)) | Err(_) => RemovedContent::Unknown,
        }
    };
    stream::iter(pins).map(ask).buffered(PARALLEL_PINS).collect().await
}

async fn remainder(node: &dyn IpfsNode, cid: Cid, mode: PinMode) -> Result<Remainder> {
    if let Some(embedded) = node.embedded() {
        return embedded.remainder(&cid, mode).await;
    }
    let mut events = node.verify(cid, mode, Check::Presence);
    while let Some(event) = events.next().await {
        if let VerifyEvent::Done(findings) = event? {
            return Ok(if findings.first_missing.is_none() { Remainder::All } else { Remainder::Incomplete });
        }
    }
    Ok(Remainder::Unknown)
}
