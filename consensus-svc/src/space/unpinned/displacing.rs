//! Decides whether a peer may give up kept uploads for the space that a pin lacks there. The peer has found that the pin
//! then fits.

use pinfold_common::model::copies::Count;
use pinfold_common::model::pin::known_size;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::DisplaceCall;
use pinfold_proto::monitor;
use pinfold_proto::types::UploadEnd;

use super::{commit, ending_copy};
use crate::allocation::Allocator;
use crate::cluster::{Cluster, unreadable};
use crate::copies::{self, Inquiry};

pub(super) async fn displace(cluster: &Cluster, allocator: &Allocator, term: u64, call: &DisplaceCall) -> Result<()> {
    let refused = |why: &str| Err(Error::rejected(format!("uploads without a pin stay, because {why}")));
    let facts = cluster.state.facts();
    let pin = cluster.state.get(&call.cid).await.map_err(unreadable)?;
    let Some(pin) = pin.filter(|pin| known_size(pin).is_some() && copies::is_holder(pin, call.peer_id())) else {
        return refused("the pin has no known size, or is not for this peer");
    };

    let Count { complete, unknown, .. } = Inquiry::new(cluster, &facts.peers).count(&pin).await;
    if complete == 0 {
        return refused("no peer has a complete copy of the pin");
    }
    // A pin on all peers needs each of them.
    if let Some(min) = pin.options.as_ref().map(|options| options.replication_factor_min).filter(|min| *min > 0) {
        let others = monitor::Item {
            cid: pin.cid.clone(),
            replication_factor_min: min,
            replication_factor_max: min,
            current: pin.allocations.iter().filter(|peer| **peer != call.peer_id).cloned().collect(),
            exclude: vec![call.peer_id.clone()],
            size_bytes: pin.size_bytes,
            ..monitor::Item::default()
        };
        let has_spare_holders = others.current.len() >= min as usize;
        let chosen = allocator.choose_with_room(vec![others]).await?.pop().and_then(|chosen| chosen.result);
        let has_others = matches!(chosen, Some(monitor::result::Result::Peers(_)));
        // The other holders may lack room too, so among spare ones only complete copies count.
        if complete >= min as usize || (has_others && !has_spare_holders) {
            return refused("the pin can reach its minimum on other peers");
        }
        if has_spare_holders && unknown > 0 {
            return refused("a holder of the pin does not answer");
        }
    }

    let peer = facts.peers.name(call.peer_id());
    tracing::warn!(peer, uploads = call.holds.len(), "a pin needs space, so the oldest uploads without a pin go");
    let ends = call.holds.iter().map(|hold| ending_copy(call.peer_id(), hold, UploadEnd::Displaced));
    commit(cluster, term, ends.collect(), 0).await
}
