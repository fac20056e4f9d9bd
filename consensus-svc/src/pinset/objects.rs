//! Adds and removes the pin objects of the Pinning Service API. A pin stores only how many objects each user has.
//! The objects have rows of their own, so that a pin with many objects stays small.

use pinfold_proto::{storage, types};

use super::{Entry, ItemOutcome, NO_CAUSE, View, row};

const NANOS_PER_MILLI: u32 = 1_000_000;

/// Adds an object to a pin. The caller has already increased the pin's number of objects. The object's ID is the time
/// of the command in milliseconds, or the next free number. It must be unique, because clients use it as a cursor in
/// lists. An object from a backup keeps its ID if that is newer than all others.
pub(super) fn add(view: &mut View, entry: &Entry, object: types::PinObject) {
    let at_ms = entry.at_seconds.saturating_mul(1000).saturating_add(i64::from(entry.at_nanos / NANOS_PER_MILLI));
    let is_kept = object.id > view.last_object && object.id <= at_ms;
    view.last_object = if is_kept { object.id } else { at_ms.max(view.last_object.saturating_add(1)) };
    view.dirty
        .objects
        .insert(view.last_object, Some(types::PinObject { id: view.last_object, revision: entry.index, ..object }));
}

pub(super) fn delete(view: &mut View, id: i64) {
    match view.dirty.objects.get(&id) {
        // The object was added in the same transaction, so there is no stored row to delete.
        Some(Some(_)) => view.dirty.objects.remove(&id),
        Some(None) | None => view.dirty.objects.insert(id, None),
    };
}

/// Removes an object. Also removes its pin if nobody else needs the pin.
pub(super) fn remove(view: &mut View, entry: &Entry, unpin: &storage::Unpin) -> ItemOutcome {
    let Some(existing) = row(view, unpin.cid()) else { return ItemOutcome::Absent };
    delete(view, unpin.object);
    let pin = types::Pin { objects: existing.objects.saturating_sub(1), ..existing.as_ref().clone() };
    if pin.objects == 0 && pin.owners.is_empty() {
        view.remove(entry, unpin);
        return ItemOutcome::Removed(existing);
    }
    view.put(entry.index, pin, NO_CAUSE);
    ItemOutcome::Written(entry.index)
}
