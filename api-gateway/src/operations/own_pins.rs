//! Lists the pins of a tenant.

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use pinfold_common::Result;
use pinfold_common::model::viewer::Viewer;
use pinfold_common::rpc::channel::call;
use pinfold_proto::consensus::{Consistency, PositionCall};
use pinfold_proto::ids::CidBytes;

use super::{ListRequest, Operations, PinChunk};
use crate::cluster::READ_DEADLINE;
use crate::index::Store;

const PAGE: usize = 256;

type Chunks = BoxStream<'static, Result<PinChunk>>;

impl Operations {
    /// Uses the search index if that has all changes, and otherwise reads the whole pinset.
    pub(super) async fn list_own(&self, tenant: &str, request: ListRequest) -> Result<Chunks> {
        let chunks = match self.current_index(request.consistency).await? {
            Some(store) => from_index(store, tenant.to_owned(), request.after.clone()),
            None => self.list_all(ListRequest { limit: 0, ..request.clone() }).await?,
        };

        let viewer = Viewer::Tenant(tenant.to_owned());
        let types = request.types;
        let own = chunks.map_ok(move |PinChunk { pins, stale }| {
            let selected = pins.into_iter().filter(|pin| types.is_empty() || types.contains(&pin.r#type));
            PinChunk { pins: selected.filter_map(|pin| viewer.show(pin)).collect(), stale }
        });
        let own = own.try_filter(|chunk| std::future::ready(!chunk.pins.is_empty()));
        Ok(limited(own.boxed(), if request.limit == 0 { u64::MAX } else { request.limit }))
    }

    async fn current_index(&self, consistency: Consistency) -> Result<Option<Store>> {
        let Some(store) = self.index.built() else { return Ok(None) };
        let request = PositionCall { consistency: consistency.into() };
        let position = call("list the pinset", READ_DEADLINE, self.cluster.pins().position(request)).await?;
        let is_same_log = store.pinset_cursor().is_some_and(|cursor| cursor.lineage == position.lineage);
        let is_current = is_same_log && store.has_pins_up_to(position.index.max(self.cluster.min_index())).await;
        Ok(is_current.then_some(store))
    }
}

fn from_index(store: Store, user: String, after: Vec<u8>) -> Chunks {
    let pages = stream::try_unfold((store, user, Some(after)), async |(store, user, after)| {
        let Some(after) = after else { return Ok(None) };
        let entries = store.list_own(&user, CidBytes::of(&after), PAGE).await?;
        let pins: Vec<_> = entries.into_iter().filter_map(|entry| entry.pin).collect();
        let next = pins.get(PAGE - 1).map(|last| last.cid.clone());
        Ok(Some((PinChunk { pins, stale: false }, (store, user, next))))
    });
    pages.boxed()
}

/// Ends a list after this many pins.
fn limited(chunks: Chunks, limit: u64) -> Chunks {
    let limited = stream::try_unfold((chunks, limit), async |(mut chunks, left)| {
        if left == 0 {
            return Ok(None);
        }
        let Some(mut chunk) = chunks.try_next().await? else { return Ok(None) };
        chunk.pins.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        let left = left - chunk.pins.len() as u64;
        Ok(Some((chunk, (chunks, left))))
    });
    limited.boxed()
}
