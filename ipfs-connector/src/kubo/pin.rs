//! Pins a CID on Kubo, and monitors the progress. Kubo trusts the blocks that are already on its disk, so the connector
//! hashes all blocks afterwards.

use std::time::Duration;

use futures::future::join_all;
use ipfs_node::dag::{Purpose, Walk};
use multiaddr::Multiaddr;
use pinfold_common::Cid;
use pinfold_common::backoff::Backoff;
use pinfold_common::ids::parse_cid;
use pinfold_common::model::pin::PinMode;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::local::KuboBlocks;
use super::rpc::{Call, Rpc};
use super::{Shared, is_pinned, name_of_pin};
use crate::node::{Findings, MAX_ORIGINS_DIALED, NodeError, PinAdd, PinEvent, PinProgress, Result};

/// Timeout of the health check after a pin without any progress.
const PROBE_DEADLINE: Duration = Duration::from_secs(5);

/// Pauses between the dials of an origin. For a node that is connected already, Kubo answers without dialing.
const REDIAL: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// A line of the response to `pin/add`: progress, or the result in `pins`.
#[derive(Deserialize)]
struct AddLine {
    #[serde(rename = "Pins")]
    pins: Option<Vec<String>>,
    #[serde(rename = "Progress", default)]
    blocks: i64,
    #[serde(rename = "Bytes", default)]
    bytes: i64,
}

#[derive(Deserialize)]
struct UpdateAnswer {
    #[serde(rename = "Pins", default)]
    pins: Vec<String>,
}

/// Pins a CID. Sends progress and the result to `events`. If the CID is already pinned, it is only verified.
/// Kubo itself changes an existing direct pin to a recursive one, and refuses the reverse change.
pub async fn add(shared: &Shared, request: PinAdd, events: mpsc::Sender<Result<PinEvent>>) -> Result<()> {
    let _connecting = connect_to_origins(shared, &request.origins);
    let mut fetched = PinProgress::default();
    let is_updated = update(shared, &request).await?;
    let pinned = if is_updated { Ok(()) } else { fetch_and_pin(shared, &request, &mut fetched, &events).await };
    match pinned {
        Ok(()) => {}
        // A damaged block on Kubo's disk causes these errors: Kubo cannot decode it, or waits for a wrong link.
        Err(error @ (NodeError::Other(_) | NodeError::Stalled(_))) => {
            let has_repaired =
                hash_all(shared, &request, fetched, &events).await.is_ok_and(|findings| findings.repaired > 0);
            if !has_repaired {
                return Err(error);
            }
            fetched = PinProgress::default();
            fetch_and_pin(shared, &request, &mut fetched, &events).await?;
        }
        Err(error) => return Err(error),
    }

    let findings = hash_all(shared, &request, fetched, &events).await.map_err(|error| match error {
        NodeError::NoProviders(text) => NodeError::Damaged(format!("pin {}: {text}", request.cid)),
        other => other,
    })?;
    // Ignore the error, because the pin exists even if nobody reads the events.
    let _ = events.send(Ok(PinEvent::Done(at_least(findings.progress, fetched)))).await;
    Ok(())
}

/// Hashes all blocks, and replaces those that are missing or damaged. The reported progress starts at `fetched`.
async fn hash_all(
    shared: &Shared,
    request: &PinAdd,
    fetched: PinProgress,
    events: &mpsc::Sender<Result<PinEvent>>,
) -> Result<Findings> {
    let report = |now: &Findings| {
        // A slow reader misses this event.
        let _ = events.try_send(Ok(PinEvent::Progress(at_least(now.progress, fetched))));
    };
    let purpose = Purpose::Pin { stall_timeout: shared.config.pin_timeout };
    Walk::new(&KuboBlocks::new(shared), request.cid, purpose, &report).run(request.mode).await
}

fn at_least(progress: PinProgress, minimum: PinProgress) -> PinProgress {
    PinProgress { blocks: progress.blocks.max(minimum.blocks), bytes: progress.bytes.max(minimum.bytes) }
}

/// Connects to the origins again and again, until the returned set is dropped. Kubo does not repeat a dial, and one
/// can fail although the origin is up: `ipfs pin remote add` dials this node at the same moment, and if two Kubo nodes
/// dial each other at once over TCP, both handshakes fail.
fn connect_to_origins(shared: &Shared, origins: &[Multiaddr]) -> JoinSet<()> {
    let mut connecting = JoinSet::new();
    for origin in origins.iter().take(MAX_ORIGINS_DIALED) {
        let rpc = shared.rpc.clone();
        let origin = origin.clone();
        let deadline = shared.config.request_timeout;
        connecting.spawn(async move {
            let mut backoff = REDIAL;
            loop {
                if let Err(error) = connect(&rpc, &origin, deadline).await {
                    tracing::debug!(%origin, %error, "cannot connect to an origin");
                }
                sleep(backoff.random_pause()).await;
            }
        });
    }
    connecting
}

/// Connects to one IPFS node.
pub async fn connect(rpc: &Rpc, address: &Multiaddr, deadline: Duration) -> Result<()> {
    rpc.ask_bytes(Call::new("swarm/connect").arg(address), 64 * 1024, deadline).await.map(drop)
}

/// Connects to any of the addresses. Succeeds if at least one address can be reached, or if the list is empty.
pub async fn connect_any(rpc: &Rpc, addresses: &[Multiaddr], deadline: Duration) -> Result<()> {
    let mut outcome = Ok(());
    for chunk in addresses.chunks(MAX_ORIGINS_DIALED) {
        for answer in join_all(chunk.iter().map(|address| connect(rpc, address, deadline))).await {
            match answer {
                Ok(()) => return Ok(()),
                Err(error) => outcome = Err(error),
            }
        }
    }
    outcome
}

/// Tries `pin/update`, which fetches only the difference to a similar pin. Kubo reports no progress for this command,
/// so the pin timeout applies to the whole call. Returns false if the caller must use `pin/add` instead.
async fn update(shared: &Shared, request: &PinAdd) -> Result<bool> {
    let Some(from) = request.pin_update else { return Ok(false) };
    if from == request.cid || request.is_shared || request.mode != PinMode::Recursive {
        return Ok(false);
    }
    if !is_pinned(shared, &from, PinMode::Recursive).await? {
        return Ok(false);
    }
    let call = Call::new("pin/update").arg(from).arg(request.cid).option("unpin", false);
    match shared.rpc.ask::<UpdateAnswer>(call, shared.config.pin_timeout).await {
        Ok(answer) => Ok(contains(&answer.pins, &request.cid)),
        Err(error @ NodeError::Down(_)) => Err(error),
        Err(error) => {
            tracing::debug!(cid = %request.cid, %from, %error, "pin/update failed, using pin/add instead");
            Ok(false)
        }
    }
}

/// Records the progress in `seen`, even if the pin fails.
async fn fetch_and_pin(
    shared: &Shared,
    request: &PinAdd,
    seen: &mut PinProgress,
    events: &mpsc::Sender<Result<PinEvent>>,
) -> Result<()> {
    let pin_timeout = shared.config.pin_timeout;
    let call = Call::new("pin/add")
        .arg(request.cid)
        .option("recursive", request.mode == PinMode::Recursive)
        .option("progress", true);
    // Kubo replaces an existing pin, including its name.
    let call = match existing_name(shared, request).await? {
        Some(name) => call.option("name", name),
        None => call,
    };
    let mut last_progress = Instant::now();
    let mut pinned = false;
    // Kubo sends the response headers together with the first progress report.
    let mut lines = match timeout_at(last_progress + pin_timeout, shared.rpc.open(call)).await {
        Ok(lines) => lines?,
        Err(_) => return Err(no_progress_error(shared, request).await),
    };
    loop {
        let line = match timeout_at(last_progress + pin_timeout, lines.next::<AddLine>()).await {
            Ok(line) => line?,
            Err(_) if *seen == PinProgress::default() => return Err(no_progress_error(shared, request).await),
            Err(_) => {
                return Err(NodeError::Stalled(format!(
                    "pin {}: no progress for {pin_timeout:?} after {} blocks and {} bytes",
                    request.cid, seen.blocks, seen.bytes
                )));
            }
        };
        let Some(line) = line else { break };
        if let Some(pins) = &line.pins {
            if !contains(pins, &request.cid) {
                return Err(NodeError::Other(format!("pin {}: the node pinned {pins:?} instead", request.cid)));
            }
            pinned = true;
        }
        // Ignore progress that decreases.
        let now = PinProgress {
            blocks: seen.blocks.max(u64::try_from(line.blocks).unwrap_or(0)),
            bytes: seen.bytes.max(u64::try_from(line.bytes).unwrap_or(0)),
        };
        if now != *seen {
            *seen = now;
            last_progress = Instant::now();
            // Skip this event if the reader is slow, because the pin does not wait for the reader.
            let _ = events.try_send(Ok(PinEvent::Progress(now)));
        }
    }
    if pinned {
        Ok(())
    } else {
        Err(NodeError::Other(format!(
            "pin {}: the response ended without a confirmation that the CID is pinned",
            request.cid
        )))
    }
}

async fn existing_name(shared: &Shared, request: &PinAdd) -> Result<Option<String>> {
    if !request.is_shared {
        return Ok(None);
    }
    match name_of_pin(shared, &request.cid, PinMode::Direct).await? {
        None => name_of_pin(shared, &request.cid, PinMode::Recursive).await,
        name => Ok(name),
    }
}

/// Returns the error for a pin without any progress. If the node still responds, no source has the content. Otherwise,
/// the node is at fault. During a garbage collection, which can take hours, Kubo starts no pins.
async fn no_progress_error(shared: &Shared, request: &PinAdd) -> NodeError {
    let pin_timeout = shared.config.pin_timeout;
    if shared.collections.is_running() {
        let cid = request.cid;
        return NodeError::Timeout(format!("pin {cid}: waiting while the ipfs node is collecting garbage"));
    }
    let probe = shared.rpc.ask::<serde::de::IgnoredAny>(Call::new("version"), PROBE_DEADLINE);
    match timeout(PROBE_DEADLINE, probe).await {
        Ok(Ok(_)) => NodeError::NoProviders(format!("pin {}: no block received within {pin_timeout:?}", request.cid)),
        Ok(Err(_)) | Err(_) => {
            NodeError::Timeout(format!("pin {}: the ipfs node did not respond within {pin_timeout:?}", request.cid))
        }
    }
}

fn contains(pins: &[String], cid: &Cid) -> bool {
    pins.iter().any(|text| parse_cid(text).is_ok_and(|pinned| pinned == *cid))
}
