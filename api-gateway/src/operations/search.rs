//! Searches for pins and streams their changes, using the search index of this peer.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use pinfold_common::ids::{peer_from_bytes, shorten};
use pinfold_common::status::TrackerStatus;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::api;
use pinfold_proto::api::pin_event::Kind;
use pinfold_proto::api::search_request::Order;
use pinfold_proto::storage::IndexedPin;
use pinfold_proto::storage::indexed_pin::Membership;
use pinfold_proto::types::Pin;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::{Operations, Permission};
use crate::auth::User;
use crate::cluster::{Directory, fanout};
use crate::index::{NameMatch, Peers, Query, Store};

/// Default number of pins on a page.
const DEFAULT_LIMIT: u64 = 100;
/// Maximum number of pins on a page.
const MAX_LIMIT: u64 = 1_000;
/// Maximum number of pages that are read to find the pins with one name.
const MAX_NAMED_PAGES: usize = 100;
/// Maximum number of events that are sent together.
const MAX_EVENTS: usize = 256;
/// Maximum time between two messages to a client that follows changes. Regular messages let clients and proxies
/// recognise a broken connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// Which page of the results a client wants.
#[derive(Clone, Debug, Default)]
pub struct SearchPage {
    /// `next` of the previous page; empty for the first page.
    pub after: String,
    /// Maximum number of pins; 0 for the default.
    pub limit: u64,
}

/// The result of [`Operations::own_pins`].
pub(super) struct OwnPins {
    pub pins: Vec<Pin>,
    /// False if recent changes or some pins may be missing.
    is_certain: bool,
}

impl Operations {
    /// Returns the user's own pins that lists show under this name, the newest first.
    pub async fn named(&self, user: &User, name: &str) -> Result<Vec<Pin>> {
        user.require(Permission::Read)?;
        let found = self.own_pins(user, name, DEFAULT_LIMIT as usize).await?;
        if !found.is_certain {
            return Err(Error::unavailable(
                "this peer cannot look up the names of pins now; try again, or use the CID",
            ));
        }
        Ok(found.pins)
    }

    pub(super) async fn own_pins(&self, user: &User, name: &str, limit: usize) -> Result<OwnPins> {
        let owner = user.requester().map(|requester| requester.user);
        let query = Query { names: vec![NameMatch::Whole(name.to_owned())], owner: owner.clone(), ..Query::default() };
        query.check()?;
        let owner = owner.unwrap_or_default();
        let is_own =
            |pin: &Pin| pin.owners.contains(&owner) || (owner.is_empty() && pin.owners.is_empty() && pin.objects == 0);

        let store = self.index.opened().await?;
        let has_all_changes = store.has_pins_up_to(self.cluster.min_index()).await;
        let mut pins = Vec::new();
        let mut before = None;
        for _ in 0..MAX_NAMED_PAGES {
            let hits = store.search(&query, &Peers::new(), before, DEFAULT_LIMIT as usize).await?;
            pins.extend(hits.entries.into_iter().filter_map(|entry| entry.pin).filter(is_own));
            before = hits.next.filter(|_| pins.len() < limit);
            if before.is_none() {
                break;
            }
        }
        pins.truncate(limit);
        Ok(OwnPins { pins, is_certain: has_all_changes && before.is_none() })
    }

    /// Searches the index. The result includes all changes made through this gateway, unless it is marked as stale.
    pub async fn search(&self, user: &User, query: &Query, page: SearchPage) -> Result<api::SearchReply> {
        user.require(Permission::Read)?;
        query.check()?;
        let before = match page.after.as_str() {
            text if text.is_empty() || query.order != Order::Newest => None,
            text => Some(text.parse().map_err(|_| invalid_after(text))?),
        };
        let limit = match page.limit {
            0 => DEFAULT_LIMIT,
            1..=MAX_LIMIT => page.limit,
            more => return Err(Error::invalid(format!("limit: {more} pins, at most {MAX_LIMIT} allowed"))),
        };
        let store = self.index.opened().await?;
        let (is_fresh, directory) = tokio::join!(store.is_fresh(self.cluster.min_index()), self.cluster.directory());
        let unreachable = store.unreachable();
        let (entries, next) = match query.order {
            Order::Newest => {
                let hits = store.search(query, &unreachable, before, limit as usize).await?;
                (hits.entries, hits.next.map(|next| next.to_string()))
            }
            Order::Largest | Order::Owner => {
                store.search_sorted(query, &unreachable, &page.after, limit as usize).await?
            }
        };
        let pins = entries.into_iter().map(|entry| found_pin(entry, &unreachable, &directory));
        Ok(api::SearchReply { pins: pins.collect::<Result<_>>()?, next: next.unwrap_or_default(), stale: !is_fresh })
    }

    /// Returns a pin with its status on the peers, and with the progress of running downloads. `None` if no peer has a
    /// copy or needs one.
    pub async fn find_pin(&self, user: &User, cid: &Cid) -> Result<Option<api::FoundPin>> {
        user.require(Permission::Read)?;
        let store = self.index.opened().await?;
        let (_, directory) = tokio::join!(store.is_fresh(self.cluster.min_index()), self.cluster.directory());
        let Some(entry) = store.entry(&cid.to_bytes()).await? else { return Ok(None) };
        let mut found = found_pin(entry, &store.unreachable(), &directory)?;
        fanout::add_progress(&self.cluster, cid, &mut found.peers).await;
        Ok(Some(found))
    }

    /// Notifies whenever a pin or a status changes. The receiver must search again to find out what has changed.
    pub async fn changes(&self, user: &User) -> Result<watch::Receiver<i64>> {
        user.require(Permission::Read)?;
        Ok(self.index.opened().await?.change())
    }

    /// Streams the changes after a cursor. An empty cursor selects only new changes, and the cursor "0" starts with all
    /// pins. The stream ends with an error when the user's credentials expire.
    pub async fn watch(&self, user: &User, after: &str) -> Result<BoxStream<'static, Result<api::WatchReply>>> {
        user.require(Permission::Read)?;
        let position = match after {
            "" | "0" => None,
            text => Some(parse_cursor(text).ok_or_else(|| invalid_after(text))?),
        };
        let store = self.index.opened().await?;
        let changes = store.change();
        let start = match position {
            Some((name, change)) => {
                // The position may come from another peer, or this peer may have lost the change in a power failure.
                let is_known = name == store.name() && change > 0 && !store.has_lost(change).await?;
                if is_known { Start::At(change) } else { Start::Reset }
            }
            None if after.is_empty() => Start::At(*changes.borrow()),
            None => Start::Reset,
        };
        let watcher = Watcher { operations: self.clone(), store, changes, complete_since: 0 };
        let replies = stream::unfold(Some((watcher, start)), |state| async move {
            let (mut watcher, start) = state?;
            match watcher.next(start).await {
                Ok(Some((reply, position))) => Some((Ok(reply), Some((watcher, Start::After(position))))),
                Ok(None) => None,
                Err(error) => Some((Err(error), None)),
            }
        });
        // Check before each message whether the user's credentials have expired. Messages are sent regularly, even if
        // nothing changes.
        let accounts = self.accounts.clone();
        let user = user.clone();
        Ok(replies.map(move |reply| accounts.check_expiry(&user).and(reply)).boxed())
    }
}

fn invalid_after(text: &str) -> Error {
    Error::invalid(format!("parameter after invalid: {:?}", shorten(text)))
}

/// Position from which the next message to a client continues.
enum Start {
    /// Begin at this position. The first message contains this position, even if there are no changes.
    At(i64),
    After(i64),
    /// The client's position is unknown, so the client receives all pins.
    Reset,
}

/// Streams changes to one client.
struct Watcher {
    operations: Operations,
    store: Store,
    changes: watch::Receiver<i64>,
    /// Only deletions after this change are reported, because the client has never received pins that were deleted
    /// earlier.
    complete_since: i64,
}

impl Watcher {
    /// Waits for changes, and returns them with the new position. Returns `None` when the index is closed.
    async fn next(&mut self, start: Start) -> Result<Option<(api::WatchReply, i64)>> {
        let (position, mut may_be_empty) = match start {
            Start::At(position) => (position, true),
            Start::After(position) => (position, false),
            Start::Reset => return Ok(Some(self.reset())),
        };
        let keep_alive_at = Instant::now() + KEEP_ALIVE_INTERVAL;
        loop {
            // Reset the change notification before the query, not after it, so that a change during the query is not
            // missed.
            self.changes.borrow_and_update();
            let complete_since = self.complete_since.max(position);
            let Some(changes) = self.store.changes(position, complete_since, MAX_EVENTS).await? else {
                return Ok(Some(self.reset()));
            };
            if !changes.is_empty() || may_be_empty {
                return self.reply(position, changes).await.map(Some);
            }
            let changed = self.store.closing().race(timeout_at(keep_alive_at, self.changes.changed()));
            match changed.await {
                Some(Ok(Ok(()))) => {}
                Some(Err(_)) => may_be_empty = true,
                Some(Ok(Err(_))) | None => return Ok(None),
            }
        }
    }

    /// Tells the client to discard all pins that it knows. The current pins follow.
    fn reset(&mut self) -> (api::WatchReply, i64) {
        self.complete_since = *self.changes.borrow();
        let cursor = self.cursor(0);
        let event = api::PinEvent { kind: Kind::Reset.into(), cursor: cursor.clone(), ..api::PinEvent::default() };
        (api::WatchReply { events: vec![event], cursor }, 0)
    }

    async fn reply(&self, position: i64, changes: Vec<(i64, IndexedPin)>) -> Result<(api::WatchReply, i64)> {
        // Show the last known status even if a peer does not respond. There is no event when the peer responds again,
        // so a client would keep `cluster_error` forever.
        let unreachable = Peers::new();
        let directory = self.operations.cluster.directory().await;
        let mut events = Vec::with_capacity(changes.len());
        let mut last = position;
        for (change, entry) in changes {
            last = change;
            let is_new = |number: u64| i64::try_from(number).is_ok_and(|number| number > position);
            let kind = match entry.membership() {
                Membership::Unconfirmed => continue,
                Membership::Unpinned => Kind::Unpin,
                Membership::Pinned if is_new(entry.pin_change) => Kind::Pin,
                Membership::Pinned => Kind::Status,
            };
            let changed = entry.replicas.iter().filter(|replica| is_new(replica.change));
            let changed = changed.filter_map(|replica| Some(replica.info.as_ref()?.peer.clone())).collect();
            let pin = Some(found_pin(entry, &unreachable, &directory)?);
            events.push(api::PinEvent { kind: kind.into(), cursor: self.cursor(change), pin, changed });
        }
        Ok((api::WatchReply { events, cursor: self.cursor(last) }, last))
    }

    fn cursor(&self, change: i64) -> String {
        format!("{:08x}-{change}", self.store.name())
    }
}

/// Splits a cursor into the name of the index and the number of a change.
fn parse_cursor(text: &str) -> Option<(u32, i64)> {
    let (name, change) = text.split_once('-')?;
    Some((u32::from_str_radix(name, 16).ok()?, change.parse().ok()?))
}

fn found_pin(entry: IndexedPin, unreachable: &Peers, directory: &Directory) -> Result<api::FoundPin> {
    let unpinned = entry.membership() == Membership::Unpinned;
    let peers = entry.replicas.into_iter().filter_map(|replica| replica.info);
    let peers = peers.map(|info| {
        let peer = peer_from_bytes(&info.peer)?;
        if !unreachable.contains(&info.peer) {
            return Ok(fanout::tracker_entry(&peer, &info, directory));
        }
        let last = TrackerStatus::from_proto(info.status);
        let at = info.timestamp.map(Timestamp::from).unwrap_or_default();
        Ok(fanout::error_entry(&peer, &format!("the peer does not respond; its last status was {last}"), at, directory))
    });
    let peers = peers.collect::<Result<Vec<api::PeerStatus>>>()?;
    Ok(api::FoundPin { pin: Some(entry.pin.unwrap_or_default()), peers, unpinned })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_name_an_index_and_a_change() {
        assert_eq!(parse_cursor("0000beef-12"), Some((0xbeef, 12)));
        for bad in ["", "12", "x-1", "1-x", "1-2-3"] {
            assert_eq!(parse_cursor(bad), None, "{bad}");
        }
    }
}
