//! Gives an upload without a pin its record in the replicated state. It is then kept and charged on all its peers, or on
//! none.

use std::time::Duration;

use pinfold_common::model::reservation::{MAX_RECORDED_ROOTS, UNPINNED_SECONDS, identify};
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Result};
use pinfold_proto::consensus::KeepUploadCall;
use pinfold_proto::types::{self, UploadCopy};

use super::pinning::REFUSALS;
use super::reservation::Reservation;
use super::sink::{Receiver, refuse};
use super::target::Target;
use crate::cluster::WRITE_DEADLINE;

/// Without a quota, an upload waits this long for its record. Its peers then propose that themselves.
const UNCHARGED_DEADLINE: Duration = Duration::from_secs(3);

/// Returns the record without its copies. `content` has a hash of the content as its key, and describes it.
pub(super) fn new(
    reservation: &Reservation,
    content: types::Reservation,
    roots: &[Cid],
    is_kept: bool,
) -> types::Reservation {
    let upload = reservation.upload();
    let now = Timestamp::now().seconds;
    let mut record = types::Reservation {
        owner: upload.owner.clone(),
        description: upload.description.clone(),
        started_seconds: now,
        expire_at_seconds: if is_kept { 0 } else { now + UNPINNED_SECONDS },
        roots: roots.iter().take(MAX_RECORDED_ROOTS).map(Cid::to_bytes).collect(),
        has_more_roots: roots.len() > MAX_RECORDED_ROOTS,
        ..content
    };
    identify(&mut record, upload.account);
    record
}

pub(super) async fn commit(
    target: &dyn Target,
    reservation: &Reservation,
    mut record: types::Reservation,
    receivers: &[Receiver],
) -> Result<()> {
    let copy = |receiver: &Receiver| UploadCopy {
        peer_id: receiver.peer.to_bytes(),
        hold: receiver.hold,
        parts: receiver.parts.clone(),
    };
    record.copies = receivers.iter().map(copy).collect();
    if receivers.iter().all(|receiver| receiver.cannot_keep) {
        record.expire_at_seconds = record.started_seconds + UNPINNED_SECONDS;
    }
    let types::Upload { reservation: id, attempt, .. } = reservation.for_pin();
    let call = KeepUploadCall { record: Some(record), reservation: id, attempt };
    let deadline = if reservation.has_quota() { WRITE_DEADLINE } else { UNCHARGED_DEADLINE };
    match target.keep(call, deadline).await {
        Err(refusal) if REFUSALS.contains(&refusal.code) => {
            refuse(target, receivers, &[], 0).await;
            Err(refusal)
        }
        Err(error) if !reservation.has_quota() => {
            tracing::debug!(%error, "cannot record an upload; its peers will");
            Ok(())
        }
        kept => kept,
    }
}
