//! The names in the replicated state.

use std::collections::BTreeMap;
use std::sync::Arc;

use pinfold_common::model::names::{holder, holding_name, is_tree, pinned};
use pinfold_common::time::Timestamp;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::SetName;
use pinfold_proto::types::{Name, Pin};

use super::{Outcome, Refusal, View};

/// Time after an edit in which the next one is expected.
const EDITING_SECONDS: u64 = 2;

pub type Names = BTreeMap<String, Arc<Name>>;

pub(super) fn set(view: &mut View, index: u64, change: &SetName) -> Outcome {
    let old = view.names.get(&change.name).cloned();
    if old.as_ref().map_or(0, |old| old.revision) != change.expected_revision {
        return Outcome::Refused(Refusal::NameChanged);
    }
    let names = Arc::make_mut(&mut view.names);
    match change.value.as_deref().cloned() {
        Some(mut new) => {
            // A leader that has rebuilt its state from a backup lacks the keys. The other peers keep theirs.
            if let Some(old) = old.filter(|old| new.key.is_empty() && old.id == new.id) {
                new.key.clone_from(&old.key);
            }
            names.insert(change.name.clone(), Arc::new(Name { revision: index, ..new }));
        }
        None => {
            names.remove(&change.name);
        }
    }
    view.dirty.names.insert(change.name.clone());
    Outcome::Done
}

/// Takes the names of a removed user out of the reach of a later user with the same name.
pub(super) fn orphan(view: &mut View, index: u64, user: &str) {
    for name in Arc::make_mut(&mut view.names).values_mut().filter(|name| name.owner == user) {
        *name = Arc::new(Name { orphaned: true, revision: index, ..name.as_ref().clone() });
        view.dirty.names.insert(name.name.clone());
    }
}

/// Returns the name behind the owner of a pin, if it needs the pin as one of its versions.
pub fn needing<'a>(names: &'a Names, owner: &str, cid: &CidBytes) -> Option<&'a Name> {
    let name = names.get(holding_name(owner)?)?;
    (holder(name).user == owner && pinned(name).any(|own| own == cid)).then_some(name)
}

/// Whether a pin is the result of a recent edit. Its successor would come before a large one is measured.
pub fn is_being_edited(pin: &Pin, names: &Names, now: Timestamp) -> bool {
    let mut current = pin.owners.iter().filter_map(|owner| names.get(holding_name(owner)?)?.versions.first());
    current.any(|version| {
        let is_recent = version.time.is_some_and(|time| now.seconds.abs_diff(time.seconds) < EDITING_SECONDS);
        version.cid == pin.cid && version.burst.is_some() && is_recent
    })
}

/// Whether a name has a field that came with the release of edits.
pub fn has_edit_fields(name: &Name) -> bool {
    let mut versions = name.versions.iter().chain(&name.pending).chain(&name.previews);
    name.is_keep_chosen
        || name.is_only_listed
        || name.purged_index > 0
        || is_tree(&name.name)
        || versions.any(|version| version.burst.is_some() || version.overlap.is_some() || version.shape.is_some())
}

/// The size above which no owner of a pin wants its content. `None` if one of them has no such limit.
pub fn size_limit(names: &Names, owners: &[String]) -> Option<u64> {
    let mut largest = None;
    for owner in owners {
        let name = names.get(holding_name(owner)?)?;
        let limit = name.following.as_ref()?.max_size_bytes;
        if holder(name).user != *owner || limit == 0 {
            return None;
        }
        largest = largest.max(Some(limit));
    }
    largest
}
