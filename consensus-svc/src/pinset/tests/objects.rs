//! Tests how pin objects are added and removed, and how they keep a pin in the pinset.

use pinfold_proto::ids::CidBytes;

use super::*;

const FIRST_ID: i64 = NOW * 1000;

fn object(cid: u8) -> types::PinObject {
    types::PinObject { cid: vec![cid], user: "ann".to_owned(), ..types::PinObject::default() }
}

/// Returns the change that adds one object to a pin. `objects` is the number of objects that the pin already has.
fn with_object(cid: u8, expected_revision: u64, objects: u64) -> storage::Put {
    let pin = types::Pin { objects: objects + 1, ..pin(cid) };
    storage::Put { object: Some(Box::new(object(cid))), ..put(pin, expected_revision) }
}

fn without(cid: u8, expected_revision: u64, object: i64) -> storage::Unpin {
    storage::Unpin { cid: vec![cid], expected_revision, object, ..Default::default() }
}

#[test]
fn a_pin_without_owners_ends_with_its_last_object() {
    let mut view = founded(2);
    assert_eq!(run(&mut view, 5, Kind::PutObjects(storage::PutMany { puts: vec![with_object(1, 0, 0)] })), written(5));
    assert_eq!(run(&mut view, 6, Kind::PutObjects(storage::PutMany { puts: vec![with_object(1, 5, 1)] })), written(6));
    let ids: Vec<i64> = view.take_dirty().objects.into_keys().collect();
    assert_eq!(ids, [FIRST_ID, FIRST_ID + 1], "unique, although both have the same time");
    let remove = |unpin| Kind::RemoveObjects(storage::UnpinMany { unpins: vec![unpin] });
    assert_eq!(run(&mut view, 7, remove(without(1, 5, FIRST_ID))), stale(Stale::Moved));
    assert_eq!(run(&mut view, 8, remove(without(1, 6, FIRST_ID))), written(8));
    assert_eq!(loaded(&view, 1).objects, 1);
    let removed = run(&mut view, 9, remove(without(1, 8, FIRST_ID + 1)));
    assert!(matches!(&removed, Outcome::Items(items) if matches!(items[..], [ItemOutcome::Removed(_)])), "{removed:?}");
    assert_eq!(view.take_dirty().objects.into_values().collect::<Vec<_>>(), [None, None]);
    assert_eq!(view.pin_count, 0);
}

/// Replacing an object either adds the new one and removes the old one, or changes nothing.
// guarantees: L3
#[test]
fn an_object_is_replaced_in_one_step() {
    let mut view = founded(2);
    run(&mut view, 5, Kind::PutObjects(storage::PutMany { puts: vec![with_object(1, 0, 0)] }));
    view.take_dirty();
    let replace = |cid: u8, revision: u64, objects: u64, replaced: storage::Unpin| {
        let put = storage::Put { replaced: Some(Box::new(replaced)), ..with_object(cid, revision, objects) };
        Kind::PutObjects(storage::PutMany { puts: vec![put] })
    };
    assert_eq!(run(&mut view, 6, replace(2, 0, 0, without(1, 4, FIRST_ID))), stale(Stale::Moved));
    assert!(view.take_dirty().objects.is_empty() && view.pins[&CidBytes::from(vec![2_u8])].is_none());

    assert_eq!(run(&mut view, 7, replace(2, 0, 0, without(1, 5, FIRST_ID))), written(7));
    assert!(view.pins[&CidBytes::from(vec![1_u8])].is_none());
    let changed: Vec<(i64, bool)> =
        view.take_dirty().objects.into_iter().map(|(id, object)| (id, object.is_some())).collect();
    assert_eq!(changed, [(FIRST_ID, false), (FIRST_ID + 1, true)]);

    // If the new object has the same CID as the old one, the pin stays.
    assert_eq!(run(&mut view, 8, replace(2, 7, 1, without(2, 7, FIRST_ID + 1))), written(8));
    assert_eq!(loaded(&view, 2).objects, 1);
}
