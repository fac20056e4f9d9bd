//! Finds out which pins of a backup the cluster has already.

use std::collections::{BTreeMap, HashMap, HashSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use pinfold_common::Cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_proto::{api, types};

use crate::client::{Client, Outcome};

const ROOTS_PER_READ: usize = 256;
const PARALLEL_LOOK_UPS: usize = 32;
const PARALLEL_VERIFICATIONS: usize = 8;
/// A peer that fails to send so many root blocks in a row is not asked for further ones.
const MAX_MISSES: usize = 3;

/// Returns the statuses of those pins that are in the pinset.
pub async fn statuses(
    client: &Client,
    cids: impl IntoIterator<Item = Cid>,
) -> Outcome<HashMap<Vec<u8>, api::GlobalPinInfo>> {
    let mut present = HashMap::new();
    let cids: Vec<Vec<u8>> = cids.into_iter().map(|cid| cid.to_bytes()).collect();
    if cids.is_empty() {
        return Ok(present);
    }
    let request = api::StatusAllRequest { cids, ..api::StatusAllRequest::default() };
    let mut replies = client.pins().status_all(request).await?.into_inner();
    while let Some(reply) = replies.message().await? {
        for info in reply.items {
            if is_in_pinset(&info) {
                present.insert(info.cid.clone(), info);
            }
        }
    }
    Ok(present)
}

/// Returns the pins that have these statuses.
pub async fn pins(
    client: &Client,
    statuses: &HashMap<Vec<u8>, api::GlobalPinInfo>,
) -> Outcome<HashMap<Vec<u8>, types::Pin>> {
    let find = async |cid: &Vec<u8>| crate::commands::pin::find(client, &cid_from_bytes(cid)?).await;
    let found: Vec<_> =
        stream::iter(statuses.keys()).map(find).buffer_unordered(PARALLEL_LOOK_UPS).try_collect().await?;
    Ok(found.into_iter().flatten().map(|pin| (pin.cid.clone(), pin)).collect())
}

/// Any CID has a status. That of a pin shows at least one peer that has it, wants it or leaves it to others.
fn is_in_pinset(info: &api::GlobalPinInfo) -> bool {
    use types::TrackerStatus::{UnpinError, UnpinQueued, Unpinned, Unpinning};
    info.peers.iter().any(|peer| !matches!(peer.status(), Unpinned | Unpinning | UnpinQueued | UnpinError))
}

/// Returns the pins of which a peer has just hashed a complete copy. The status alone is not enough, because it stays
/// until somebody finds the damage.
pub async fn readable(client: &Client, statuses: &HashMap<Vec<u8>, api::GlobalPinInfo>) -> HashSet<Vec<u8>> {
    let check = async |cid: Vec<u8>| has_intact_copy(client, cid.clone()).await.then_some(cid);
    let checks = stream::iter(served_by_holders(client, statuses).await).map(check);
    checks.buffer_unordered(PARALLEL_VERIFICATIONS).filter_map(std::future::ready).collect().await
}

/// After an error, the pin is restored, which does no harm.
async fn has_intact_copy(client: &Client, cid: Vec<u8>) -> bool {
    let Ok(replies) = client.pins().verify(api::VerifyRequest { cid }).await else { return false };
    let mut replies = replies.into_inner();
    let mut is_intact = false;
    while let Ok(Some(reply)) = replies.message().await {
        is_intact |= reply.verification.is_some_and(|copy| copy.done && copy.missing == 0);
    }
    is_intact
}

/// Returns the pins whose root block comes from a peer with a complete copy. This quickly leaves out the pins of a disk
/// that has gone, for each of which a verification would search the IPFS network.
async fn served_by_holders(client: &Client, statuses: &HashMap<Vec<u8>, api::GlobalPinInfo>) -> HashSet<Vec<u8>> {
    let mut roots_by_holder: BTreeMap<&[u8], Vec<Vec<u8>>> = BTreeMap::new();
    for info in statuses.values() {
        for peer in info.peers.iter().filter(|peer| peer.status() == types::TrackerStatus::Pinned) {
            roots_by_holder.entry(&peer.peer).or_default().push(info.cid.clone());
        }
    }

    let mut served = HashSet::new();
    for (holder, mut roots) in roots_by_holder {
        roots.retain(|root| !served.contains(root));
        let mut left = roots.as_slice();
        let mut misses = 0;
        while !left.is_empty() && misses < MAX_MISSES {
            let cids = left[..left.len().min(ROOTS_PER_READ)].to_vec();
            let request = api::ReadBlocksRequest { cids, first_peer: holder.to_vec(), root: Vec::new() };
            let mut count = 0;
            if let Ok(replies) = client.content().read_blocks(request).await {
                let mut replies = replies.into_inner();
                while let Ok(Some(reply)) = replies.message().await
                    && reply.peer == holder
                {
                    served.extend(left.get(count).cloned());
                    count += 1;
                }
            }
            misses = if count == 0 { misses + 1 } else { 0 };
            left = &left[count.clamp(1, left.len())..];
        }
    }
    served
}
