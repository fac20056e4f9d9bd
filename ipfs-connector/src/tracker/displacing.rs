//! Offers the oldest kept uploads for the space that a pin lacks. The leader decides.

use std::collections::HashMap;
use std::time::Duration;

use ipfs_node::{EmbeddedNode, Release, Stage};
use pinfold_common::Cid;
use pinfold_common::model::pin::known_size;
use pinfold_common::rpc::channel::call;
use pinfold_common::time::Timestamp;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::space_client::SpaceClient;
use pinfold_proto::consensus::{Consistency, DecideCall, DisplaceCall, GetCall, HoldOfUpload, decide_call};
use tokio::time::{Instant, sleep};

use super::worker::Worker;
use crate::error::Result;
use crate::hold_table::{Table, hold_of_upload};

const DEADLINE: Duration = Duration::from_secs(20);
/// Maximum time to wait until this peer knows the records of its newest uploads. It asks for them every second.
const CONFIRMATION_DEADLINE: Duration = Duration::from_secs(3);
const CONFIRMATION_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of holds in one offer.
const MAX_OFFERED: usize = 20_000;
/// The marks in the store with the size of what has been displaced, and the Unix time at which that last happened.
const BYTES_MARK: &str = "displaced_bytes";
const TIME_MARK: &str = "displaced_at";
/// Time for which `ctl health` tells of it.
const REMEMBERED_SECONDS: i64 = 7 * 24 * 3600;

/// Returns whether uploads have ended. They may have freed too little, because others share their blocks.
pub(super) async fn make_room(worker: &Worker, cid: &Cid) -> Result<bool> {
    let Some(node) = worker.holds.embedded() else { return Ok(false) };
    if !stages_after_confirmation(&worker.holds).await?.contains(&Stage::Recorded) {
        return Ok(false);
    }
    // The tracker's table does not have the sizes of pins.
    let request = GetCall { cid: cid.to_bytes(), consistency: Consistency::Local.into(), min_index: 0 };
    let pin = call("read a pin", DEADLINE, PinsClient::new(worker.consensus.clone()).get(request)).await?.pin;
    let Some(size) = pin.as_ref().and_then(known_size) else { return Ok(false) };
    let store = node.store();
    let present = store.contents(cid, u64::MAX).await?;
    let missing = size.saturating_sub(present.map_or(0, |present| present.stored_bytes));
    let Some(lack) = store.lack(missing).filter(|lack| *lack > 0) else { return Ok(false) };
    let kept = store.measure_kept().await?;
    if kept.total < lack {
        return Ok(false);
    }

    let holds = oldest_kept(&worker.holds, &kept.of_holds, lack).await?;
    let ids: Vec<u64> = holds.iter().map(|hold| hold.hold).collect();
    let offer = DisplaceCall { peer_id: worker.own.to_bytes(), cid: cid.to_bytes(), holds };
    let offer = DecideCall { call: Some(decide_call::Call::Displace(offer)) };
    call("free space for a pin", DEADLINE, SpaceClient::new(worker.consensus.clone()).decide(offer)).await?;
    end_displaced(&worker.holds, &ids).await?;
    Ok(!ids.is_empty())
}

/// Only a hold with a known record can be offered.
async fn stages_after_confirmation(table: &Table) -> Result<Vec<Stage>> {
    let deadline = Instant::now() + CONFIRMATION_DEADLINE;
    loop {
        let stages = table.stages().await?;
        let are_confirmed = !stages.contains(&Stage::Provisional) && !stages.contains(&Stage::Unconfirmed);
        if are_confirmed || Instant::now() >= deadline {
            return Ok(stages);
        }
        sleep(CONFIRMATION_POLL_INTERVAL).await;
    }
}

/// Chooses the oldest uploads that free `lack` bytes together, without those that the others make unnecessary. `sizes`
/// has what each kept upload would free.
async fn oldest_kept(table: &Table, sizes: &HashMap<u64, u64>, lack: u64) -> Result<Vec<HoldOfUpload>> {
    let mut oldest = Vec::new();
    let mut freed = 0;
    let mut pages = table.pages(Stage::Recorded);
    while let Some(page) = pages.next().await? {
        for hold in page {
            if let Some(bytes) = sizes.get(&hold.id).filter(|_| freed < lack && oldest.len() < MAX_OFFERED) {
                freed += bytes;
                oldest.push((hold_of_upload(&hold), *bytes));
            }
        }
    }
    let mut needed = Vec::new();
    for (hold, bytes) in oldest.into_iter().rev() {
        if freed - bytes >= lack {
            freed -= bytes;
        } else {
            needed.push(hold);
        }
    }
    needed.reverse();
    Ok(needed)
}

/// Ends holds that the leader has given up, and remembers that for `ctl health`.
pub async fn end_displaced(table: &Table, ids: &[u64]) -> Result<()> {
    let Some(node) = table.embedded().filter(|_| !ids.is_empty()) else { return Ok(()) };
    let holds = table.get(ids).await?;
    let bytes: u64 = holds.iter().filter(|hold| hold.stage != Stage::Ended).map(|hold| hold.bytes).sum();
    let (earlier, _) = recently_displaced(node).await?;
    // A full disk must not keep the holds that would free it.
    let _ = node.store().set_mark(BYTES_MARK, (earlier + bytes).cast_signed()).await;
    let _ = node.store().set_mark(TIME_MARK, Timestamp::now().seconds).await;
    table.end(ids, Release::Unwanted).await
}

/// Returns the size, and the Unix time.
pub async fn recently_displaced(node: &EmbeddedNode) -> Result<(u64, i64)> {
    let time = node.store().mark(TIME_MARK).await?;
    if time + REMEMBERED_SECONDS < Timestamp::now().seconds {
        return Ok((0, 0));
    }
    Ok((node.store().mark(BYTES_MARK).await?.cast_unsigned(), time))
}
