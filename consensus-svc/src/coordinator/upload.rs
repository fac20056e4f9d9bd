//! Chooses the peers that receive the blocks of an upload, and handles the pin request that follows the upload.

use pinfold_common::model::factors::Factors;
use pinfold_common::model::pin::PinRequest;
use pinfold_common::model::privacy::PRIVACY_VERSION;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::{AllocateCall, AllocateReply};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::{monitor, types};

use crate::allocation::{Allocator, shortage};
use crate::cluster::{Cluster, Origin, Retry};
use crate::pinset::privacy;
use crate::pinset::versions;

/// Chooses the peers that receive the blocks of an upload. A follower forwards the request to the leader.
pub(super) async fn allocate(
    cluster: &Cluster,
    allocator: &Allocator,
    request: AllocateCall,
    origin: Origin,
) -> Result<AllocateReply> {
    // A leader with the previous release would not know the option.
    if request.options.as_ref().is_some_and(types::PinOptions::private) {
        let facts = cluster.state.facts();
        privacy::check_members(&facts.settings, &facts.peers)?;
    }
    cluster.at_leader(origin, &request, Retry::IfForwarded, |_term| choose(cluster, allocator, request.clone())).await
}

async fn choose(cluster: &Cluster, allocator: &Allocator, request: AllocateCall) -> Result<AllocateReply> {
    let options = request.options.unwrap_or_default();
    let chosen = Factors::new(options.replication_factor_min, options.replication_factor_max, cluster.config.factors)?;
    let item = monitor::Item {
        replication_factor_min: chosen.min,
        replication_factor_max: chosen.max,
        priority: request.user_allocations,
        size_bytes: request.size_bytes,
        growth: monitor::item::Growth::ForBlocks as i32,
        ..monitor::Item::default()
    };
    let mut result = allocator.choose(vec![item.clone()]).await?.pop().and_then(|result| result.result);
    // The upload may fit anyway, because repeated blocks are stored once.
    if item.size_bytes > 0 && matches!(result, Some(monitor::result::Result::TooFew(_))) {
        let without_size = monitor::Item { size_bytes: 0, ..item };
        result = allocator.choose(vec![without_size]).await?.pop().and_then(|result| result.result);
    }
    match result {
        Some(monitor::result::Result::Peers(peers)) if !peers.peers.is_empty() => Ok(AllocateReply {
            allocations: peers.peers,
            everywhere: chosen.min == -1,
            replication_factor_min: chosen.min,
            replication_factor_max: chosen.max,
        }),
        Some(monitor::result::Result::TooFew(too_few)) => {
            let mut error = shortage::error(&too_few, &cluster.state.facts().peers);
            let has_kept = cluster.state.unpinned_sums().of_peers.values().any(|sum| sum.kept_bytes > 0);
            if has_kept && error.code == Code::StorageFull {
                error.message += " Uploads without a pin take up space; `ctl uploads ls` lists them, and `ctl ipfs gc` deletes them.";
            }
            Err(error)
        }
        Some(monitor::result::Result::Peers(_)) | None => {
            Err(Error::unavailable("choose peers for an upload: no peer can receive blocks now"))
        }
    }
}

/// Removes from a pin request what a leader with the previous release would refuse.
pub(super) fn adapt_to_older_members(cluster: &Cluster, request: &mut PinRequest) {
    let facts = cluster.state.facts();
    if let Some(upload) = &mut request.upload
        && !versions::all_have(&facts.peers, versions::LINK_RESULTS)
    {
        upload.link = None;
    }
    if !versions::all_have(&facts.peers, PRIVACY_VERSION) {
        request.options.privacy.take_if(|privacy| !privacy.is_private());
    }
}

/// Returns the receivers of an upload that were being removed when `pin` was committed at `index`. Their removal may
/// have passed its last check before the pin existed. Peers in the pin's allocations are safe, because `apply` allocates
/// nothing to a peer that is being removed.
pub async fn departing(
    cluster: &Cluster,
    mut receivers: Vec<PeerBytes>,
    pin: &types::Pin,
    index: u64,
) -> Vec<PeerBytes> {
    receivers.retain(|peer| !pin.allocations().contains(peer));
    if !receivers.is_empty() && cluster.wait_applied(index).await.is_ok() {
        let facts = cluster.state.facts();
        receivers.retain(|peer| facts.peers.member(peer).is_none_or(|row| row.removing));
    }
    receivers
}
