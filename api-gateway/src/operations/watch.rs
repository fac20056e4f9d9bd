//! Streams the changes of pins, using the search index of this peer.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use pinfold_common::Result;
use pinfold_common::model::identity;
use pinfold_common::model::viewer::Viewer;
use pinfold_proto::api;
use pinfold_proto::api::pin_event::Kind;
use pinfold_proto::storage::IndexedPin;
use pinfold_proto::storage::indexed_pin::Membership;
use pinfold_proto::types::Time;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::search::{found_pin, invalid_after};
use super::{Operations, Permission};
use crate::auth::User;
use crate::index::{Peers, Store, user_of};

/// Maximum number of events that are sent together.
const MAX_EVENTS: usize = 256;
/// Maximum time between two messages to a client that follows changes. Regular messages let clients and proxies
/// recognise a broken connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

impl Operations {
    /// Notifies whenever a pin or a status changes. The receiver must search again to find out what has changed.
    pub async fn changes(&self, user: &User) -> Result<watch::Receiver<i64>> {
        user.require_own(Permission::Read)?;
        Ok(self.index.opened().await?.change())
    }

    /// Streams the changes after a cursor. An empty cursor selects only new changes, and the cursor "0" starts with all
    /// pins. The stream ends with an error when the user's credentials expire.
    pub async fn watch(&self, user: &User, after: &str) -> Result<BoxStream<'static, Result<api::WatchReply>>> {
        let viewer = user.require_own(Permission::Read)?;
        let cursor = match after {
            "" | "0" => None,
            text => Some(parse_cursor(text).ok_or_else(|| invalid_after(text))?),
        };
        let store = self.index_for(user).await?;
        let changes = store.change();
        let start = match cursor {
            Some((name, position)) => {
                // The position may come from another peer, or this peer may have lost the change in a power failure.
                let is_known = name == store.name() && position.read > 0 && !store.has_lost(position.read).await?;
                if is_known { Start::At(position) } else { Start::Reset }
            }
            None if after.is_empty() => Start::At(Position::at(*changes.borrow())),
            None => Start::Reset,
        };
        let watcher = Watcher {
            operations: self.clone(),
            viewer,
            created: self.created(user),
            store,
            changes,
            complete_since: 0,
        };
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

/// How far a client has come, in numbers of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    /// The entries up to this change have been read.
    read: i64,
    /// The client has heard of all changes up to this one. It lags behind `read` only for a tenant, because the changes
    /// of others can move an entry ahead while the tenant is catching up.
    told: i64,
}

impl Position {
    fn at(change: i64) -> Position {
        Position { read: change, told: change }
    }
}

/// Position from which the next message to a client continues.
enum Start {
    /// Begin at this position. The first message contains this position, even if there are no changes.
    At(Position),
    After(Position),
    /// The client's position is unknown, so the client receives all pins.
    Reset,
}

/// Streams changes to one client.
struct Watcher {
    operations: Operations,
    viewer: Viewer,
    /// When the account of the viewer was created.
    created: Option<Time>,
    store: Store,
    changes: watch::Receiver<i64>,
    /// Only deletions after this change are reported, because the client has never received pins that were deleted
    /// earlier.
    complete_since: i64,
}

impl Watcher {
    /// Waits for changes, and returns them with the new position. Returns `None` when the index is closed.
    async fn next(&mut self, start: Start) -> Result<Option<(api::WatchReply, Position)>> {
        let (mut position, mut may_be_empty) = match start {
            Start::At(position) => (position, true),
            Start::After(position) => (position, false),
            Start::Reset => return Ok(Some(self.reset())),
        };
        let keep_alive_at = Instant::now() + KEEP_ALIVE_INTERVAL;
        loop {
            // Reset the change notification before the query, not after it, so that a change during the query is not
            // missed.
            self.changes.borrow_and_update();
            let complete_since = self.complete_since.max(position.read);
            let Some(changes) = self.store.changes(position.read, complete_since, MAX_EVENTS).await? else {
                return Ok(Some(self.reset()));
            };
            // The pin may have been handed over, so the client must still learn that it is gone.
            if changes.iter().any(|(change, entry)| *change > self.complete_since && self.is_of_earlier_user(entry)) {
                return Ok(Some(self.reset()));
            }
            let has_more = changes.len() == MAX_EVENTS;
            let events;
            (events, position) = self.events(position, changes).await?;
            if !has_more {
                position = Position::at(position.read);
            }
            if !events.is_empty() || may_be_empty || Instant::now() >= keep_alive_at {
                return Ok(Some((api::WatchReply { events, cursor: self.cursor(position) }, position)));
            }
            if has_more {
                continue;
            }
            let changed = self.store.closing().race(timeout_at(keep_alive_at, self.changes.changed()));
            match changed.await {
                Some(Ok(Ok(()))) => {}
                Some(Err(_)) => may_be_empty = true,
                Some(Ok(Err(_))) | None => return Ok(None),
            }
        }
    }

    /// Whether an entry tells a tenant of the removal of a request that is older than the tenant's account.
    fn is_of_earlier_user(&self, entry: &IndexedPin) -> bool {
        let changed = entry.pin.as_ref().and_then(|pin| pin.timestamp).unwrap_or_default();
        self.viewer.tenant() == Some(&entry.only_for) && !identity::belongs_to(self.created, changed.seconds)
    }

    /// Tells the client to discard all pins that it knows. The current pins follow.
    fn reset(&mut self) -> (api::WatchReply, Position) {
        self.complete_since = *self.changes.borrow();
        let cursor = self.cursor(Position::at(0));
        let event = api::PinEvent { kind: Kind::Reset.into(), cursor: cursor.clone(), ..api::PinEvent::default() };
        (api::WatchReply { events: vec![event], cursor }, Position::at(0))
    }

    async fn events(&self, start: Position, changes: Vec<(i64, IndexedPin)>) -> Result<(Vec<api::PinEvent>, Position)> {
        let mut events = Vec::new();
        let mut position = start;
        if changes.is_empty() {
            return Ok((events, position));
        }
        // Show the last known status even if a peer does not respond. There is no event when the peer responds again,
        // so a client would keep `cluster_error` forever.
        let unreachable = Peers::new();
        let directory = self.operations.cluster.directory().await;
        let is_new = |number: u64| i64::try_from(number).is_ok_and(|number| number > start.told);
        for (change, entry) in changes {
            position =
                if self.viewer.tenant().is_some() { Position { read: change, ..start } } else { Position::at(change) };
            let Some(kind) = kind_of(&entry, &self.viewer, is_new).filter(|_| !self.is_of_earlier_user(&entry)) else {
                continue;
            };
            let changed = entry.replicas.iter().filter(|replica| is_new(replica.change));
            let changed = changed.filter_map(|replica| Some(replica.info.as_ref()?.peer.clone())).collect();
            let pin = Some(found_pin(entry, &self.viewer, &unreachable, &directory)?);
            events.push(api::PinEvent { kind: kind.into(), cursor: self.cursor(position), pin, changed });
        }
        Ok((events, position))
    }

    fn cursor(&self, Position { read, told }: Position) -> String {
        let name = self.store.name();
        if told == read { format!("{name:08x}-{read}") } else { format!("{name:08x}-{read}.{told}") }
    }
}

/// Returns `None` if the entry has no news for the viewer.
fn kind_of(entry: &IndexedPin, viewer: &Viewer, is_new: impl Fn(u64) -> bool) -> Option<Kind> {
    let Some(tenant) = viewer.tenant() else {
        return match entry.membership() {
            _ if !entry.only_for.is_empty() => None,
            Membership::Unconfirmed => None,
            Membership::Unpinned => Some(Kind::Unpin),
            Membership::Pinned if is_new(entry.pin_change) => Some(Kind::Pin),
            Membership::Pinned => Some(Kind::Status),
        };
    };
    if entry.only_for == tenant {
        return Some(Kind::Unpin);
    }
    if is_new(user_of(entry, tenant)?.change) {
        return Some(Kind::Pin);
    }
    entry.replicas.iter().any(|replica| is_new(replica.change)).then_some(Kind::Status)
}

/// Splits a cursor into the name of the index and a position.
fn parse_cursor(text: &str) -> Option<(u32, Position)> {
    let (name, numbers) = text.split_once('-')?;
    let (read, told) = numbers.split_once('.').unwrap_or((numbers, numbers));
    Some((u32::from_str_radix(name, 16).ok()?, Position { read: read.parse().ok()?, told: told.parse().ok()? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_name_an_index_and_a_position() {
        assert_eq!(parse_cursor("0000beef-12"), Some((0xbeef, Position::at(12))));
        assert_eq!(parse_cursor("0000beef-12.7"), Some((0xbeef, Position { read: 12, told: 7 })));
        for bad in ["", "12", "x-1", "1-x", "1-2-3", "1-2."] {
            assert_eq!(parse_cursor(bad), None, "{bad}");
        }
    }
}
