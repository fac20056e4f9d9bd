//! Chooses the peers that receive the blocks and the pin of an upload.

use std::time::Duration;

use futures::future::join_all;
use pinfold_common::model::pin::PinOptions;
use pinfold_common::model::pin::Privacy;
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::connector::UnfinishedUploadCall;

use super::secrecy;
use super::target::Allocation;
use super::{AddContext, AddParams};

/// Number of disks on which content for all peers must be before its upload succeeds, if so many peers can take it.
const MIN_COPIES_IF_EVERYWHERE: usize = 2;
/// Maximum time for which an upload looks for its earlier attempt.
const SEARCH_DEADLINE: Duration = Duration::from_secs(3);

/// What the members have said about an upload that can be continued.
#[derive(Default)]
pub(super) struct Earlier {
    /// The peers that keep unfinished uploads, and those that have this one.
    pub able: Vec<PeerId>,
    pub keeping: Vec<PeerId>,
}

/// An upload that is continued goes to the same peers again.
pub(super) async fn place(context: &AddContext, params: &AddParams) -> Result<(Placement, Earlier)> {
    let (allocation, earlier) = tokio::join!(choose_peers(context, params, &[]), find_earlier(context, params));
    let is_right = |allocation: &Allocation| earlier.keeping.iter().all(|peer| allocation.peers.contains(peer));
    let allocation = if earlier.keeping.is_empty() || allocation.as_ref().is_ok_and(is_right) {
        allocation?
    } else {
        choose_peers(context, params, &earlier.keeping).await?
    };
    if allocation.peers.is_empty() {
        return Err(Error::new(Code::NotEnoughPeers, "allocate peers for the upload: no peer can store blocks"));
    }
    if !params.placing.local || context.target.is_witness() {
        return Ok((Placement::on_all_holders(allocation), earlier));
    }
    // This peer stores the blocks, so it also holds the pin, unless the user has chosen other peers.
    let allocation = match params.placing.user_allocations.is_empty() {
        true => with_peer(allocation, context.own),
        false => allocation,
    };
    Ok((Placement::on_one_peer(allocation, context.own), earlier))
}

async fn find_earlier(context: &AddContext, params: &AddParams) -> Earlier {
    let mut earlier = Earlier::default();
    if params.upload_key.is_empty() {
        return earlier;
    }
    let ask = async |peer: PeerId| {
        let call = UnfinishedUploadCall { upload: params.upload_key.clone(), end: false };
        (peer, context.target.unfinished(peer, call, SEARCH_DEADLINE).await.unwrap_or_default())
    };
    for (peer, reply) in join_all(context.target.members().into_iter().map(ask)).await {
        earlier.able.extend(reply.keeps_uploads.then_some(peer));
        earlier.keeping.extend(reply.has_upload.then_some(peer));
    }
    earlier
}

/// `keeping` are the peers that have a part of this upload. A backup is restored even if there are fewer peers than its
/// pins ask for.
pub(super) async fn choose_peers(context: &AddContext, params: &AddParams, keeping: &[PeerId]) -> Result<Allocation> {
    // A local upload is allocated to this peer first, so that the other copies are spread around it.
    let own = [context.own];
    let (preferred, bytes) = if !params.placing.user_allocations.is_empty() {
        (&params.placing.user_allocations[..], if keeping.is_empty() { params.placing.expected_bytes } else { 0 })
    } else if params.placing.local && !context.target.is_witness() {
        (&own[..], if keeping.is_empty() { params.placing.expected_bytes } else { 0 })
    } else if keeping.is_empty() {
        (
            &params.placing.preferred_peers[..],
            params.placing.expected_bytes.saturating_sub(params.placing.present_bytes),
        )
    } else {
        (keeping, 0)
    };
    let allocate = async |options: PinOptions| context.target.allocate(&options, preferred, bytes).await;
    let privacy = secrecy::is_private(context, params).then_some(Privacy::Private);
    let options = PinOptions { pin_update: None, privacy, ..params.pin.clone() };
    let may_have_fewer = !params.saved.is_empty() && params.pin.replication_factor_min > 1;
    match allocate(options.clone()).await {
        Err(error) if may_have_fewer && matches!(error.code, Code::NotEnoughPeers | Code::StorageFull) => {
            allocate(PinOptions { replication_factor_min: 1, ..options }).await
        }
        allocated => allocated,
    }
}

/// The peers that receive the blocks and the pin of an upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Placement {
    /// The peers to which the blocks are sent.
    pub destinations: Vec<PeerId>,
    /// The peers that will hold the pin.
    pub holders: Vec<PeerId>,
    pub is_everywhere: bool,
    /// Minimum number of copies.
    min_copies: usize,
}

impl Placement {
    /// Sends the blocks to every holder.
    fn on_all_holders(allocation: Allocation) -> Placement {
        Placement { destinations: allocation.peers.clone(), ..Placement::of(allocation) }
    }

    /// Sends the blocks only to `own`. The other holders fetch them later.
    fn on_one_peer(allocation: Allocation, own: PeerId) -> Placement {
        Placement { destinations: vec![own], ..Placement::of(allocation) }
    }

    fn of(allocation: Allocation) -> Placement {
        Placement {
            destinations: Vec::new(),
            holders: allocation.peers,
            is_everywhere: allocation.everywhere,
            min_copies: usize::try_from(allocation.replication_factor_min).unwrap_or(0),
        }
    }

    /// Minimum number of destinations that must store all blocks. A local upload has only one.
    pub fn min_destinations(&self) -> usize {
        let wanted = if self.is_everywhere { MIN_COPIES_IF_EVERYWHERE } else { self.min_copies };
        wanted.clamp(1, self.destinations.len().max(1))
    }

    /// The allocations of the pin: all holders that did not fail, or none for content that is pinned everywhere.
    pub fn allocations(&self, failed: &[PeerId]) -> Vec<PeerId> {
        if self.is_everywhere {
            return Vec::new();
        }
        self.holders.iter().filter(|peer| !failed.contains(peer)).copied().collect()
    }
}

/// Makes sure that `peer` is in the allocation, by replacing the last peer if necessary.
fn with_peer(mut allocation: Allocation, peer: PeerId) -> Allocation {
    if !allocation.peers.contains(&peer) {
        allocation.peers.pop();
        allocation.peers.push(peer);
    }
    allocation
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allocation(peers: &[PeerId], min: i32) -> Allocation {
        Allocation { peers: peers.to_vec(), everywhere: min < 0, replication_factor_min: min }
    }

    #[test]
    fn failed_destinations_get_no_pin() {
        let peers: Vec<PeerId> = (0..3).map(|_| PeerId::random()).collect();
        let two = Placement::on_all_holders(allocation(&peers, 2));
        assert_eq!(two.allocations(&[]), peers);
        assert_eq!(two.allocations(&[peers[0]]), [peers[1], peers[2]]);
        let everywhere = Placement::on_all_holders(allocation(&peers, -1));
        assert_eq!(everywhere.destinations, peers);
        assert!(everywhere.allocations(&[peers[0]]).is_empty());
    }

    #[test]
    fn content_for_all_peers_needs_two_disks_if_there_are_two() {
        let peers: Vec<PeerId> = (0..3).map(|_| PeerId::random()).collect();
        let needed = |count: usize, min| Placement::on_all_holders(allocation(&peers[..count], min)).min_destinations();
        assert_eq!([needed(1, -1), needed(2, -1), needed(3, -1), needed(3, 1), needed(3, 3)], [1, 2, 2, 1, 3]);
        assert_eq!(Placement::on_one_peer(allocation(&peers, -1), peers[0]).min_destinations(), 1);
    }

    #[test]
    fn a_local_upload_is_always_allocated_to_this_peer() {
        let peers: Vec<PeerId> = (0..2).map(|_| PeerId::random()).collect();
        let own = PeerId::random();
        let forced = Placement::on_one_peer(with_peer(allocation(&peers, 1), own), own);
        assert_eq!(forced.destinations, [own]);
        assert_eq!(forced.allocations(&[]), [peers[0], own]);
        assert_eq!(with_peer(allocation(&peers, 1), peers[0]).peers, peers);
    }
}
