//! Stores the outcomes of requests by request key, so that a retry with the same key gets the result of the first
//! request.
//!
//! A key is valid for ten minutes. To make all peers agree, this time is measured by the timestamps of commands, not by
//! a clock. After a change of the leader, a command can have an earlier timestamp than the previous one. A key is
//! therefore also valid for timestamps up to ten minutes before its first use.

use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage;

use super::{ItemOutcome, View};

/// How long a request key is valid.
pub const KEY_LIFE_SECONDS: i64 = 600;
/// Maximum number of outcomes that are stored for one key. This is enough for the largest request. Without a limit,
/// requests would become slower and slower if a client used the same key for all of them.
pub const MAX_OUTCOMES_PER_KEY: usize = 1000;

/// A range of timestamps, including both ends. Request keys with other timestamps are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRange {
    pub from_seconds: i64,
    pub to_seconds: i64,
}

impl KeyRange {
    fn around(at_seconds: i64) -> KeyRange {
        KeyRange {
            from_seconds: at_seconds.saturating_sub(KEY_LIFE_SECONDS),
            to_seconds: at_seconds.saturating_add(KEY_LIFE_SECONDS),
        }
    }

    pub fn contains(self, at_seconds: i64) -> bool {
        (self.from_seconds..=self.to_seconds).contains(&at_seconds)
    }
}

/// Deletes expired keys once per minute. Time is measured by the timestamps of commands, so that all peers delete the
/// same keys at the same log entry.
pub(super) fn prune(view: &mut View, at_seconds: i64) {
    let minute = at_seconds.div_euclid(60);
    if view.pruned_minute == minute {
        return;
    }
    view.pruned_minute = minute;
    let range = KeyRange::around(at_seconds);
    for stored in view.keys.values_mut() {
        if stored.as_ref().is_some_and(|stored| !range.contains(stored.at_seconds)) {
            *stored = None;
        }
    }
    view.dirty.prune_keys.push(range);
}

fn known<'a>(view: &'a View, key: &[u8], at_seconds: i64) -> Option<&'a storage::StoredOutcome> {
    if key.is_empty() {
        return None;
    }
    let stored = view.keys.get(key)?.as_ref()?;
    KeyRange::around(at_seconds).contains(stored.at_seconds).then_some(stored)
}

/// Whether the key was used before and is still valid.
pub(super) fn is_known(view: &View, key: &[u8], at_seconds: i64) -> bool {
    known(view, key, at_seconds).is_some()
}

/// Returns the outcome for this CID from the first request with this key.
pub(super) fn item(view: &View, key: &[u8], cid: &CidBytes, at_seconds: i64) -> Option<ItemOutcome> {
    let items = &known(view, key, at_seconds)?.items.as_ref()?.items;
    items.iter().find(|item| item.cid() == cid).and_then(ItemOutcome::from_stored)
}

/// Stores the outcome for one CID, unless it is stale. After a stale outcome, the coordinator tries again with the same
/// key.
pub(super) fn keep_item(view: &mut View, key: &[u8], cid: &CidBytes, at_seconds: i64, outcome: &ItemOutcome) {
    if key.is_empty() || matches!(outcome, ItemOutcome::Stale(_)) {
        return;
    }
    let known = known(view, key, at_seconds);
    let count = known.and_then(|stored| stored.items.as_ref()).map_or(0, |items| items.items.len());
    if count >= MAX_OUTCOMES_PER_KEY {
        return;
    }
    let known = known.is_some();
    let stored = view.keys.entry(key.to_vec()).or_default();
    let item = outcome.to_stored(cid);
    match stored {
        Some(storage::StoredOutcome { items: Some(items), at_seconds: at }) if known => {
            *at = at_seconds;
            items.items.push(item);
        }
        Some(_) | None => {
            let items = storage::ItemOutcomes { items: vec![item] };
            *stored = Some(storage::StoredOutcome { at_seconds, items: Some(items) });
        }
    }
    view.dirty.keys.insert(key.to_vec());
}
