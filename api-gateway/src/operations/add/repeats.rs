//! Lets an upload go on beyond the quota as long as it only repeats what its user has already. That is known for the
//! whole upload only at its end.

use std::time::Duration;

use futures::future::join_all;
use pinfold_common::{Cid, Code, Result};
use pinfold_proto::connector::OfferCall;

use super::reservation::Reservation;
use super::target::Target;

/// Limits on the blocks that the peers are asked about together.
const UNCHECKED_BYTES: u64 = 1 << 20;
const UNCHECKED_BLOCKS: usize = 1024;
const DEADLINE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Repeats {
    /// The size of the blocks that count against the quota.
    counted_bytes: u64,
    /// Whether the quota has refused them once.
    is_checking: bool,
    unchecked: Vec<(Cid, u64)>,
}

impl Repeats {
    /// Returns when the upload may send this block. Fails if it must stop.
    pub async fn cover(
        &mut self,
        target: &dyn Target,
        reservation: &mut Reservation,
        cid: Cid,
        bytes: u64,
    ) -> Result<()> {
        if !self.is_checking {
            match reservation.try_cover(self.counted_bytes + bytes).await {
                Ok(()) => self.counted_bytes += bytes,
                Err(error) if error.code == Code::OverQuota => self.is_checking = true,
                Err(error) => return Err(error),
            }
        }
        if !self.is_checking {
            return Ok(());
        }

        self.unchecked.push((cid, bytes));
        let unchecked_bytes: u64 = self.unchecked.iter().map(|(_, bytes)| bytes).sum();
        let may_wait = reservation.lend(bytes.cast_signed());
        if may_wait && unchecked_bytes < UNCHECKED_BYTES && self.unchecked.len() < UNCHECKED_BLOCKS {
            return Ok(());
        }
        let new_bytes = self.new_bytes(target, reservation).await;
        self.unchecked.clear();
        reservation.lend(-unchecked_bytes.cast_signed());
        if new_bytes == 0 {
            return Ok(());
        }
        self.counted_bytes += new_bytes;
        reservation.cover(self.counted_bytes).await
    }

    /// The size of the unchecked blocks that the user has on no peer.
    async fn new_bytes(&self, target: &dyn Target, reservation: &Reservation) -> u64 {
        let offer = OfferCall {
            user: Some(reservation.upload().owner.clone()),
            blocks: self.unchecked.iter().map(|(cid, _)| cid.to_bytes()).collect(),
            terms: reservation.terms_for_peers(),
            ..OfferCall::default()
        };
        let replies =
            join_all(target.members().into_iter().map(|peer| target.offer(peer, offer.clone(), DEADLINE))).await;
        let is_held =
            |at: usize| replies.iter().flatten().any(|reply| reply.held_bytes.get(at).is_some_and(|size| *size >= 0));
        self.unchecked.iter().enumerate().filter(|(at, _)| !is_held(*at)).map(|(_, (_, bytes))| bytes).sum()
    }
}
