//! Tells the leader how much an attempt has fetched of a pin whose users have quotas.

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
/// If the leader does not answer, the attempt goes on for this many bytes, and then asks again.
const UNASKED_BYTES: u64 = 64 << 20;

/// The size that the users of an unfinished pin are charged with. `None` if it is unknown, or the pin has been complete.
pub async fn charged_bytes(consensus: Channel, cid: &Cid) -> Option<u64> {
    let request = GetCall { cid: cid.to_bytes(), consistency: Consistency::Linearizable.into(), min_index: 0 };
    let mut pins = PinsClient::new(consensus).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let pin = call("read the charge of a pin", DEADLINE, pins.get(request)).await.ok()?.pin?;
    (!pin.stored).then_some(pin.size_bytes)
}

pub struct Meter {
    space: SpaceClient<Channel>,
    cid: Cid,
    report_at_bytes: Option<u64>,
}

impl Meter {
    pub fn new(consensus: Channel, cid: Cid) -> Meter {
        Meter { space: SpaceClient::new(consensus), cid, report_at_bytes: None }
    }

    /// Fails with the outcome of the attempt if it must stop.
    pub async fn report(&mut self, bytes: u64, complete: bool) -> Result<(), Outcome> {
        if !complete && self.report_at_bytes.is_some_and(|limit| bytes <= limit) {
            return Ok(());
        }
        let request = FetchedCall { cid: self.cid.to_bytes(), bytes, complete };
        let report_at_bytes = match call("check the quota", DEADLINE, self.space.fetched(request)).await {
            Ok(reply) => reply.report_at_bytes,
            Err(error) if error.code == Code::OverQuota => {
                return Err(Outcome::Failed { reason: Reason::OverQuota, error: error.message });
            }
            Err(error) => {
                tracing::debug!(%error, "cannot check the quota of a pin");
                bytes.saturating_add(UNASKED_BYTES)
            }
        };
        self.report_at_bytes = Some(report_at_bytes);
        Ok(())
    }
}
