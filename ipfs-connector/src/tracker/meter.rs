//! Tells the leader how much an attempt has fetched of a pin whose users have quotas.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::{Cid, Code};
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::space_client::SpaceClient;
use pinfold_proto::consensus::{Consistency, FetchedCall, GetCall};
use pinfold_proto::types::Reason;
use tonic::transport::Channel;

use crate::tracker::plan::operation::Outcome;

const DEADLINE: Duration = Duration::from_secs(5);
/// How much all attempts together may fetch that the leader does not know of.
const MAX_UNREPORTED_BYTES: u64 = 32 << 20;

/// The size that the users of an unfinished pin are charged with. `None` if it is unknown, or the pin has been complete.
pub async fn charged_bytes(consensus: Channel, cid: &Cid) -> Option<u64> {
    let request = GetCall { cid: cid.to_bytes(), consistency: Consistency::Linearizable.into(), min_index: 0 };
    let mut pins = PinsClient::new(consensus).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let pin = call("read the charge of a pin", DEADLINE, pins.get(request)).await.ok()?.pin?;
    (!pin.stored).then_some(pin.size_bytes)
}

/// What the attempts of this peer have fetched since their last reports. All clones share the number.
#[derive(Clone, Default)]
pub struct Unreported(Arc<AtomicU64>);

pub struct Meter {
    space: SpaceClient<Channel>,
    cid: Cid,
    report_at_bytes: Option<u64>,
    reported_bytes: u64,
    /// The part of `all_unreported` that belongs to this attempt.
    unreported_bytes: u64,
    all_unreported: Unreported,
}

impl Meter {
    pub fn new(consensus: Channel, cid: Cid, all_unreported: Unreported) -> Meter {
        let space = SpaceClient::new(consensus);
        Meter { space, cid, report_at_bytes: None, reported_bytes: 0, unreported_bytes: 0, all_unreported }
    }

    /// Returns the sum for all attempts.
    fn set_unreported(&mut self, bytes: u64) -> u64 {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.unreported_bytes, bytes));
        self.all_unreported.0.fetch_add(change, Ordering::Relaxed).wrapping_add(change)
    }

    /// Fails with the outcome of the attempt if it must stop.
    pub async fn report(&mut self, bytes: u64, complete: bool) -> Result<(), Outcome> {
        let has_room = self.set_unreported(bytes.saturating_sub(self.reported_bytes)) <= MAX_UNREPORTED_BYTES;
        if !complete && has_room && self.report_at_bytes.is_some_and(|limit| bytes <= limit) {
            return Ok(());
        }
        let request = FetchedCall { cid: self.cid.to_bytes(), bytes, complete };
        match call("check the quota", DEADLINE, self.space.fetched(request)).await {
            Ok(reply) => {
                self.report_at_bytes = Some(reply.report_at_bytes);
                self.reported_bytes = bytes;
                self.set_unreported(0);
            }
            Err(error) if error.code == Code::OverQuota => {
                return Err(Outcome::Failed { reason: Reason::OverQuota, error: error.message });
            }
            // A complete copy is measured later.
            Err(error) if has_room || complete => {
                tracing::debug!(%error, "cannot check the quota of a pin");
                self.report_at_bytes = Some(bytes.saturating_add(MAX_UNREPORTED_BYTES));
            }
            Err(error) => return Err(Outcome::Failed { reason: Reason::None, error: error.message }),
        }
        Ok(())
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.set_unreported(0);
    }
}
