//! Waits until the IPFS nodes have carried out a change of the pinset.

use std::time::Duration;

use pinfold_common::model::copies::{CopyState, Count, Purpose, min_factor};
use pinfold_common::model::requests::is_direct;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::model::viewer::part_of_user;
use pinfold_common::{Cid, Result};
use pinfold_proto::{api, types};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::status::Found;
use super::{Operations, Permission, privacy};
use crate::auth::User;
use crate::cluster::fanout::{Asked, Scope, status_one};

/// Maximum time limit that a client can set.
pub const MAX_WAIT: Duration = Duration::from_secs(3600);
/// Minimum and maximum interval between two checks. The interval grows while nothing changes.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MAX_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for slow peers after the time limit.
const GRACE: Duration = Duration::from_secs(2);

impl Operations {
    /// Waits until a pin has the copies that the user has asked for. If the CID is not in the pinset, waits until no peer
    /// has a copy. Returns whether this happened within `limit`, and the last status.
    pub async fn wait(&self, user: &User, cid: &Cid, limit: Duration) -> Result<(bool, api::GlobalPinInfo)> {
        let viewer = user.require_own(Permission::Read)?;
        let deadline = Instant::now() + limit.min(MAX_WAIT);
        let mut interval = MIN_INTERVAL;
        let mut last = api::GlobalPinInfo { cid: cid.to_bytes(), ..api::GlobalPinInfo::default() };
        loop {
            let pin = match self.look_for(&viewer, cid).await? {
                Found::Pin(pin) => Some(*pin),
                Found::Nothing => None,
                Found::Hidden => return Ok((true, api::GlobalPinInfo { cid: cid.to_bytes(), ..Default::default() })),
            };
            // After a pin has been removed, ask all peers, because any of them may still have a copy.
            let asked = if pin.is_some() { Asked::Holders } else { Asked::Everyone };
            let asking = status_one(&self.cluster, cid, pin.clone(), Scope::AllPeers, asked);
            let Ok(answer) = timeout_at(deadline + GRACE, asking).await else { return Ok((false, last)) };
            let status = answer?;
            let own = pin.as_ref().map(|pin| part_of_user(pin, user.name()).unwrap_or_else(|| pin.clone()));
            let needs_only_root = own.as_ref().is_some_and(|own| is_direct(own.max_depth));
            let peers = status
                .peers
                .iter()
                .cloned()
                .map(|peer| if needs_only_root { privacy::of_root_block(peer) } else { peer });
            let statuses: Vec<TrackerStatus> = peers.map(|peer| TrackerStatus::from_proto(peer.status)).collect();
            let is_complete = match &own {
                Some(own) => has_enough_copies(own, &statuses),
                None => has_no_copy(&statuses),
            };
            let status = privacy::status(&viewer, pin.as_ref(), status);
            let now = Instant::now();
            if is_complete || now >= deadline {
                return Ok((is_complete, status));
            }
            last = status;
            sleep_until(deadline.min(now + interval)).await;
            interval = interval.mul_f64(1.5).min(MAX_INTERVAL);
        }
    }
}

/// Whether the minimum number of peers has pinned the content. A minimum of -1 stands for all peers. If `statuses` is
/// empty, the peers are not known yet.
pub(super) fn has_enough_copies(pin: &types::Pin, statuses: &[TrackerStatus]) -> bool {
    let count = Count::of(min_factor(pin), Purpose::Protection, statuses.iter().copied().map(CopyState::of));
    count.complete > 0 && count.is_enough()
}

fn has_no_copy(statuses: &[TrackerStatus]) -> bool {
    !statuses.is_empty()
        && statuses.iter().all(|status| matches!(status, TrackerStatus::Unpinned | TrackerStatus::Remote))
}

#[cfg(test)]
mod tests {
    use TrackerStatus::{ClusterError, Pinned, Pinning, Remote, UnpinError, Unpinned};

    use super::*;

    #[test]
    fn a_pin_is_complete_with_its_minimum_of_copies_and_an_unpin_without_any() {
        let pin = |replication_factor_min| {
            let options = types::PinOptions { replication_factor_min, ..types::PinOptions::default() };
            types::Pin { options: Some(options), ..types::Pin::default() }
        };
        assert!(has_enough_copies(&pin(2), &[Pinned, Remote, Pinned]));
        assert!(!has_enough_copies(&pin(2), &[Pinned, Remote, Pinning]));
        assert!(has_enough_copies(&pin(-1), &[Pinned, Pinned]));
        assert!(!has_enough_copies(&pin(-1), &[Pinned, Pinning]));
        assert!(has_no_copy(&[Unpinned, Remote]) && !has_no_copy(&[Unpinned, UnpinError]));
        assert!(!has_no_copy(&[Unpinned, ClusterError]), "a peer that does not respond may have a copy");
        assert!(!has_enough_copies(&pin(-1), &[]) && !has_no_copy(&[]), "the peers are not known yet");
    }
}
