//! Searches for pins, using the search index of this peer.

use pinfold_common::ids::{peer_from_bytes, shorten};
use pinfold_common::model::identity;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::model::viewer::Viewer;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::api;
use pinfold_proto::api::search_request::Order;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::IndexedPin;
use pinfold_proto::storage::indexed_pin::Membership;

use super::{Operations, Permission, privacy};
use crate::auth::User;
use crate::cluster::{Directory, fanout};
use crate::index::{Peers, Query, Store, user_of};

/// Default number of pins on a page.
const DEFAULT_LIMIT: u64 = 100;
/// Maximum number of pins on a page.
const MAX_LIMIT: u64 = 1_000;

/// Which page of the results a client wants.
#[derive(Clone, Debug, Default)]
pub struct SearchPage {
    /// `next` of the previous page; empty for the first page.
    pub after: String,
    /// Maximum number of pins; 0 for the default.
    pub limit: u64,
}

impl Operations {
    /// A lagging index may still have the pins of an earlier user with the name of a tenant.
    pub(super) async fn index_for(&self, user: &User) -> Result<Store> {
        let store = self.index.opened().await?;
        if let Some((tenant, known)) = user.viewer().tenant().zip(self.accounts.current())
            && identity::has_namesake(&known.accounts, tenant)
            && !store.reaches(known.accounts.revision).await
        {
            return Err(Error::unavailable("the search index is catching up; try again in a moment"));
        }
        Ok(store)
    }

    /// Searches the index. The result includes all changes made through this gateway, unless it is marked as stale.
    pub async fn search(&self, user: &User, query: &Query, page: SearchPage) -> Result<api::SearchReply> {
        let query = &Query { viewer: user.require_own(Permission::Read)?, ..query.clone() };
        query.check()?;
        let limit = match page.limit {
            0 => DEFAULT_LIMIT,
            1..=MAX_LIMIT => page.limit,
            more => return Err(Error::invalid(format!("limit: {more} pins, at most {MAX_LIMIT} allowed"))),
        };
        let store = self.index_for(user).await?;
        let (is_fresh, directory) = tokio::join!(store.is_fresh(self.cluster.min_index()), self.cluster.directory());
        let unreachable = store.unreachable();
        let (entries, next) = find(&store, query, &unreachable, &page.after, limit as usize).await?;
        let viewer = query.labelling();
        let pins = entries.into_iter().map(|entry| found_pin(entry, &viewer, &unreachable, &directory));
        Ok(api::SearchReply { pins: pins.collect::<Result<_>>()?, next: next.unwrap_or_default(), stale: !is_fresh })
    }

    /// Returns a pin with its status on the peers, and with the progress of running downloads. `None` if no peer has a
    /// copy or needs one.
    pub async fn find_pin(&self, user: &User, cid: &Cid) -> Result<Option<api::FoundPin>> {
        let viewer = user.require_own(Permission::Read)?;
        let store = self.index_for(user).await?;
        let (_, directory) = tokio::join!(store.is_fresh(self.cluster.min_index()), self.cluster.directory());
        let is_shown = |entry: &IndexedPin| viewer.tenant().is_none_or(|tenant| user_of(entry, tenant).is_some());
        let Some(entry) = store.entry(&cid.into()).await?.filter(is_shown) else { return Ok(None) };
        let mut found = found_pin(entry, &viewer, &store.unreachable(), &directory)?;
        fanout::add_progress(&self.cluster, cid, &mut found.peers).await;
        Ok(Some(found))
    }
}

/// Returns up to `limit` matching entries, and where the next page begins.
pub(super) async fn find(
    store: &Store,
    query: &Query,
    unreachable: &Peers,
    after: &str,
    limit: usize,
) -> Result<(Vec<IndexedPin>, Option<String>)> {
    if let Some(tenant) = query.viewer.tenant() {
        return store.search_own(tenant, query, unreachable, after, limit).await;
    }
    if query.order != Order::Newest {
        return store.search_sorted(query, unreachable, after, limit).await;
    }
    let before = match after {
        "" => None,
        text => Some(text.parse().map_err(|_| invalid_after(text))?),
    };
    let hits = store.search(query, unreachable, before, limit).await?;
    Ok((hits.entries, hits.next.map(|next| next.to_string())))
}

pub(super) fn invalid_after(text: &str) -> Error {
    Error::invalid(format!("parameter after invalid: {:?}", shorten(text)))
}

pub(super) fn found_pin(
    entry: IndexedPin,
    viewer: &Viewer,
    unreachable: &Peers,
    directory: &Directory,
) -> Result<api::FoundPin> {
    let unpinned = entry.membership() == Membership::Unpinned;
    let peers = entry.replicas.into_iter().filter_map(|replica| replica.info);
    let peers = peers.map(|info| {
        let peer = peer_from_bytes(&info.peer)?;
        if !unreachable.contains(PeerBytes::of(&info.peer)) {
            return Ok(fanout::tracker_entry(&peer, &info, directory));
        }
        let last = TrackerStatus::from_proto(info.status);
        let at = info.timestamp.map(Timestamp::from).unwrap_or_default();
        Ok(fanout::error_entry(&peer, &format!("the peer does not respond; its last status was {last}"), at, directory))
    });
    let peers = peers.collect::<Result<Vec<api::PeerStatus>>>()?;
    let pin = privacy::changed_pin(viewer, entry.pin.unwrap_or_default());
    Ok(api::FoundPin { peers: privacy::holders(viewer, &pin, peers), pin: Some(pin), unpinned })
}
