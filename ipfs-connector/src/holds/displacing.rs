//! Offers the oldest kept uploads for the space that a pin lacks. The leader decides.

use std::time::Duration;

use ipfs_node::{EmbeddedNode, Stage};
use pinfold_common::idle::doze;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::known_size;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::rpc::channel::call;
use pinfold_common::time::Timestamp;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::{Consistency, DecideCall, DisplaceCall, GetCall, HoldOfUpload, decide_call};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Reason;
use tokio::time::Instant;

use super::Holds;
use super::records::hold_of_upload;
use crate::error::Result;
use crate::tracker::PAGE;

const INTERVAL: Duration = Duration::from_secs(3);
/// The search rests this many times as long as it has worked.
const REST_FACTOR: u32 = 10;
const DEADLINE: Duration = Duration::from_secs(20);
/// Maximum number of holds in one offer.
const MAX_OFFERED: usize = 20_000;
/// The marks in the store with the size of what has been displaced, and the Unix time at which that last happened.
const BYTES_MARK: &str = "displaced_bytes";
const TIME_MARK: &str = "displaced_at";
/// Time for which `ctl health` tells of it.
const REMEMBERED_SECONDS: i64 = 7 * 24 * 3600;

impl Holds {
    pub(super) async fn displace_for_pins(&self, node: &EmbeddedNode) {
        let mut after = CidBytes::default();
        loop {
            let began = Instant::now();
            if self.tracker.store.counts().of(TrackerStatus::PinError) > 0
                && let Err(error) = self.displace_for_page(node, &mut after).await
            {
                tracing::debug!(%error, "cannot free the space of uploads without a pin; retrying");
            }
            doze(INTERVAL.max(began.elapsed() * REST_FACTOR)).await;
        }
    }

    async fn displace_for_page(&self, node: &EmbeddedNode, after: &mut CidBytes) -> Result<()> {
        if !self.table.stages().await?.contains(&Stage::Recorded) {
            return Ok(());
        }
        let store = node.store();
        let items = self.tracker.store.in_error(after, PAGE).await?;
        *after = items.get(PAGE - 1).map(|item| item.cid.clone()).unwrap_or_default();
        let mut kept_bytes = None;
        for item in items.into_iter().filter(|item| item.reason == Reason::DiskFull && !item.keeps_only_root()) {
            // The tracker's table does not have the sizes of pins.
            let request = GetCall { cid: item.cid.to_vec(), consistency: Consistency::Local.into(), min_index: 0 };
            let pin =
                call("read a pin", DEADLINE, PinsClient::new(self.tracker.consensus.clone()).get(request)).await?.pin;
            let Some(size) = pin.as_ref().and_then(known_size) else { continue };
            let present = store.contents(&cid_from_bytes(&item.cid)?, u64::MAX).await?;
            let missing = size.saturating_sub(present.map_or(0, |present| present.stored_bytes));
            let Some(lack) = store.lack(missing).filter(|lack| *lack > 0) else { continue };
            let available = match kept_bytes {
                Some(bytes) => bytes,
                None => *kept_bytes.insert(store.measure_kept().await?),
            };
            if available < lack {
                continue;
            }

            let offer = DisplaceCall {
                peer_id: self.own.to_bytes(),
                cid: item.cid.to_vec(),
                holds: self.oldest_kept(lack).await?,
            };
            let offer = DecideCall { call: Some(decide_call::Call::Displace(offer)) };
            if call("free space for a pin", DEADLINE, self.space().decide(offer)).await.is_ok() {
                self.tracker.catch_up().await;
                self.compare_now().await?;
                // If they have freed too little, because others share their blocks, the pin fails again.
                return self.tracker.retry_failed(vec![item.cid]).await.map(drop);
            }
        }
        Ok(())
    }

    async fn oldest_kept(&self, mut bytes: u64) -> Result<Vec<HoldOfUpload>> {
        let mut oldest = Vec::new();
        let mut pages = self.table.pages(Stage::Recorded);
        while let Some(page) = pages.next().await? {
            for hold in page.iter().filter(|hold| hold.is_kept) {
                if bytes == 0 || oldest.len() == MAX_OFFERED {
                    return Ok(oldest);
                }
                bytes = bytes.saturating_sub(hold.bytes);
                oldest.push(hold_of_upload(hold));
            }
        }
        Ok(oldest)
    }

    pub(super) async fn note_displaced(&self, ids: &[u64]) -> Result<()> {
        let Some(node) = self.table.embedded().filter(|_| !ids.is_empty()) else { return Ok(()) };
        let holds = self.table.get(ids).await?;
        let bytes: u64 = holds.iter().filter(|hold| hold.stage != Stage::Ended).map(|hold| hold.bytes).sum();
        let (earlier, _) = recently_displaced(node).await?;
        // A full disk must not keep the holds that would free it.
        let _ = node.store().set_mark(BYTES_MARK, (earlier + bytes).cast_signed()).await;
        let _ = node.store().set_mark(TIME_MARK, Timestamp::now().seconds).await;
        Ok(())
    }
}

/// Returns the size, and the Unix time.
pub(super) async fn recently_displaced(node: &EmbeddedNode) -> Result<(u64, i64)> {
    let time = node.store().mark(TIME_MARK).await?;
    if time + REMEMBERED_SECONDS < Timestamp::now().seconds {
        return Ok((0, 0));
    }
    Ok((node.store().mark(BYTES_MARK).await?.cast_unsigned(), time))
}
