//! Changes the pins of a mirror, on the leader. The caller holds the turn of the names, so that neither the name nor
//! another gateway changes anything between the checks and the changes.

use std::collections::HashMap;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use pinfold_common::model::names::part_holder;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::{MirrorPins, UnpinCall};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::{Name, PinRequest};

use super::condition;
use crate::cluster::{Cluster, Origin, unreadable};
use crate::coordinator::Coordinator;
use crate::pinset::names::Names;

const MAX_UNPINS: usize = 1000;
const PARALLEL_UNPINS: usize = 128;

/// For each mirror, a log index after which it has pinned nothing. Later changes of its pins were made by somebody else,
/// such as a user or a repair, and do not stop an unpin.
#[derive(Default)]
pub struct LastPinned {
    term: u64,
    indexes: HashMap<String, u64>,
}

impl LastPinned {
    /// Forgets what was noted under an earlier leadership, and for names that no longer exist.
    pub fn refresh(&mut self, term: u64, names: &Names) {
        let is_same_term = std::mem::replace(&mut self.term, term) == term;
        self.indexes.retain(|name, _| is_same_term && names.contains_key(name));
    }
}

pub async fn change(
    cluster: &Cluster,
    coordinator: &Coordinator,
    last: &mut LastPinned,
    name: &Name,
    change: &MirrorPins,
) -> Result<()> {
    if change.unpins.len() > MAX_UNPINS {
        return Err(Error::invalid(format!("unpins: {} given, at most {MAX_UNPINS} allowed", change.unpins.len())));
    }
    let holder = part_holder(name);
    let mut pins = cluster.state.get_many(CidBytes::of_list(&change.unpins)).await.map_err(unreadable)?;
    pins.retain(|_, pin| pin.owners.contains(&holder.user));
    let last_pinned = *last.indexes.entry(name.name.clone()).or_insert(cluster.state.applied_index());
    if last_pinned > change.read_index && pins.values().any(|pin| pin.revision > change.read_index) {
        return Err(condition::outdated(&name.name));
    }

    if !change.pins.is_empty() {
        // The index is unknown if this fails.
        last.indexes.remove(&name.name);
        let as_holder = |request: &PinRequest| PinRequest { requester: Some(holder.clone()), ..request.clone() };
        let answer =
            coordinator.pin(change.pins.iter().map(as_holder).collect(), Vec::new(), Origin::Forwarded).await?;
        answer.results.into_iter().try_for_each(|result| result.map(drop))?;
        last.indexes.insert(name.name.clone(), answer.index.max(last_pinned));
    }

    let unpin = |cid: CidBytes| {
        let call = UnpinCall { cid: cid.into(), requester: Some(holder.clone()), ..UnpinCall::default() };
        async move {
            match coordinator.unpin(call, Origin::Forwarded).await {
                Err(error) if error.code != Code::NotFound => Err(error),
                Ok(_) | Err(_) => Ok(()),
            }
        }
    };
    stream::iter(pins.into_keys()).map(Ok).try_for_each_concurrent(PARALLEL_UNPINS, unpin).await
}
