//! The names in the replicated state.

use std::collections::BTreeMap;
use std::sync::Arc;

use pinfold_common::model::names::{holder, holding_name, pinned};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::SetName;
use pinfold_proto::types::Name;

use super::{Outcome, Refusal, View};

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
