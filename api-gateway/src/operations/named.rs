//! Finds the pins of a user by their name.
//!
//! The search index has a low priority, so on a busy machine it lacks the newest pins, or is not open yet. The changes
//! that it lacks are therefore read from consensus-svc.

use std::cmp::Reverse;

use pinfold_common::model::viewer::part_of_user;
use pinfold_common::{Error, Result};
use pinfold_proto::types::Pin;

use super::search::find;
use super::{Operations, Permission};
use crate::auth::User;
use crate::cluster::ChangedPins;
use crate::index::{NameMatch, Peers, Query, Store};

/// Maximum number of pins in a result, and on a page of the index.
const MAX_PINS: usize = 100;
/// Maximum number of pages that are read from the index.
const MAX_PAGES: usize = 100;

/// The result of [`Operations::own_pins`].
pub(super) struct OwnPins {
    pub pins: Vec<Pin>,
    /// False if recent changes or some pins may be missing.
    is_certain: bool,
}

impl Operations {
    /// Returns the user's own pins that lists show under this name, the newest first.
    pub async fn named(&self, user: &User, name: &str) -> Result<Vec<Pin>> {
        user.require_own(Permission::Read)?;
        // An unset variable in a script must not stand for a pin that has no name.
        if name.is_empty() {
            return Err(Error::invalid("name: missing"));
        }
        let found = self.own_pins(user, name, MAX_PINS).await?;
        if !found.is_certain {
            return Err(Error::unavailable(
                "this peer cannot look up the names of pins now; try again, or use the CID",
            ));
        }
        Ok(found.pins)
    }

    /// The newest pin comes first.
    pub(super) async fn own_pins(&self, user: &User, name: &str, limit: usize) -> Result<OwnPins> {
        let query = Query {
            names: vec![NameMatch::Whole(name.to_owned())],
            owner: user.requester().map(|requester| requester.user),
            viewer: user.viewer(),
            ..Query::default()
        };
        query.check()?;

        let (store, changed) = self.index_and_changes(&query).await?;
        let mut pins: Vec<Pin> = changed.pins.values().flatten().filter(|pin| is_own(&query, pin)).cloned().collect();
        let mut is_certain = changed.is_complete;

        if let Some(store) = store.filter(|_| !changed.is_whole_pinset) {
            let indexed = indexed_pins(&store, &query, limit, |pin| !changed.pins.contains_key(&pin.cid)).await?;
            pins.extend(indexed.pins);
            is_certain &= indexed.is_certain;
        }
        pins.sort_by_cached_key(|pin| Reverse((changed_at(&query, pin), pin.revision)));
        let pins = pins.into_iter().filter_map(|pin| query.viewer.show(pin)).take(limit).collect();
        Ok(OwnPins { pins, is_certain })
    }

    /// Whether a pin that matches and has a private request is wanted. `None` if there are too many to tell.
    pub(super) async fn find_private(&self, query: Query, is_wanted: impl Fn(&Pin) -> bool) -> Result<Option<bool>> {
        let query = Query { has_private_request: true, ..query };
        let (store, changed) = self.index_and_changes(&query).await?;
        let mut has_found = changed.pins.values().flatten().any(&is_wanted);
        let mut next = Some(String::new());
        if let Some(store) = store.filter(|_| !changed.is_whole_pinset) {
            for _ in 0..MAX_PAGES {
                let Some(after) = next.take().filter(|_| !has_found) else { break };
                let entries;
                (entries, next) = find(&store, &query, &Peers::new(), &after, MAX_PINS).await?;
                let mut pins = entries.into_iter().filter_map(|entry| entry.pin);
                // Only the index knows which peers have complete copies, even if the pin has changed since.
                let is_outdated = |pin: &Pin| query.private_only_on.is_none() && changed.pins.contains_key(&pin.cid);
                has_found = pins.any(|pin| !is_outdated(&pin) && is_wanted(&pin));
            }
        } else {
            next = None;
        }
        Ok((has_found || (next.is_none() && changed.is_complete)).then_some(has_found))
    }

    /// Waits for the index only if the pinset is too large to be read without it.
    async fn index_and_changes(&self, query: &Query) -> Result<(Option<Store>, ChangedPins)> {
        let is_wanted = |pin: &Pin| query.matches_pin(pin);
        let store = match self.index.built() {
            Some(store) => store,
            None => {
                let all = self.cluster.changed_pins(None, is_wanted).await?;
                if all.is_whole_pinset {
                    return Ok((None, all));
                }
                self.index.opened().await?
            }
        };
        let changed = self.cluster.changed_pins(store.pinset_cursor(), is_wanted).await?;
        Ok((Some(store), changed))
    }
}

/// Reads pages of the index until there are at least `limit` pins that are still current.
async fn indexed_pins(
    store: &Store,
    query: &Query,
    limit: usize,
    is_current: impl Fn(&Pin) -> bool,
) -> Result<OwnPins> {
    let mut pins = Vec::new();
    let mut next = Some(String::new());
    for _ in 0..MAX_PAGES {
        let Some(after) = next else { break };
        let entries;
        (entries, next) = find(store, query, &Peers::new(), &after, MAX_PINS).await?;
        let found = entries.into_iter().filter_map(|entry| entry.pin);
        pins.extend(found.filter(|pin| is_current(pin) && is_own(query, pin)));
        next = next.filter(|_| pins.len() < limit);
    }
    Ok(OwnPins { pins, is_certain: next.is_none() })
}

/// False if the owner of the query has the pin only through a name or a pin object.
fn is_own(query: &Query, pin: &Pin) -> bool {
    let owner = query.owner.clone().unwrap_or_default();
    query.viewer.sees(pin).is_some_and(|pin| {
        pin.owners.contains(&owner) || (owner.is_empty() && pin.owners.is_empty() && pin.objects == 0)
    })
}

/// When the owner of the query has last changed a pin, in Unix seconds. The requests of other users do not count.
fn changed_at(query: &Query, pin: &Pin) -> i64 {
    let own_part = query.owner.as_ref().and_then(|owner| part_of_user(pin, owner));
    own_part.as_ref().unwrap_or(pin).timestamp.map_or(0, |time| time.seconds)
}
