//! Tests the rules for pins that several users share, and for uploads of content that is pinned already.

use pinfold_common::PeerId;
use pinfold_common::ids::peers_to_bytes;
use pinfold_common::model::requests::keeps_root;
use pinfold_common::model::viewer::Viewer;
use pinfold_proto::consensus::UnpinCall;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::peer::State;
use pinfold_proto::types::{Kept, ObjectRequest, PinObject, Requester, Upload};

use super::tests::{A, B, NOW, cid, peer, peers};
use super::*;
use crate::pinset::owners::Successor;

const SOON: i64 = NOW.seconds + 45;
/// What `ctl` keeps if it gets no options.
const ALL_KEPT: Kept = Kept {
    max_depth: true,
    replication_factor_min: true,
    replication_factor_max: true,
    name: true,
    shard_size_bytes: true,
    metadata: true,
    expire_at: true,
    origins: true,
    inherit: false,
};

/// Four healthy peers, and a fifth one that is being drained.
fn table() -> PeerTable {
    peers(&[State::Healthy, State::Healthy, State::Healthy, State::Healthy, State::Draining])
}

fn requester(user: &str) -> Option<Requester> {
    Some(Requester { user: user.to_owned(), is_admin: user == "admin", is_tenant: false })
}

/// A request that names no option.
fn plain(user: &str) -> PinRequest {
    PinRequest { requester: requester(user), kept: ALL_KEPT, ..PinRequest::new(cid(A)) }
}

fn copies(mut request: PinRequest, copies: i32) -> PinRequest {
    (request.options.replication_factor_min, request.options.replication_factor_max) = (copies, copies);
    (request.kept.replication_factor_min, request.kept.replication_factor_max) = (false, false);
    request
}

fn expiring(mut request: PinRequest) -> PinRequest {
    (request.options.expire_at, request.kept.expire_at) = (Timestamp::from_seconds(SOON), false);
    request
}

fn direct(request: PinRequest) -> PinRequest {
    PinRequest { max_depth: 0, kept: Kept { max_depth: false, ..request.kept }, ..request }
}

fn uploaded(request: PinRequest, to: &[u8]) -> PinRequest {
    let allocations: Vec<PeerId> = to.iter().copied().map(peer).collect();
    PinRequest {
        upload: Some(Upload { receivers: peers_to_bytes(&allocations), complete: true, ..Upload::default() }),
        allocations,
        ..request
    }
}

fn object(request: PinRequest) -> PinRequest {
    PinRequest { object: Some(ObjectRequest::default()), kept: Kept::default(), ..request }
}

/// Decides about a request. The allocator adds the peers with the lowest numbers.
fn decided(request: &PinRequest, existing: Option<types::Pin>, source: Option<&types::Pin>) -> Result<types::Pin> {
    let context = RuleContext { defaults: Factors { min: 2, max: 2 }, now: NOW, peers: &table() };
    let mut draft = pin(request, existing.map(Arc::new), source, context)?;
    if let Some(item) = draft.allocate.take() {
        let others = (1..=4).map(|number| peer(number).to_bytes()).filter(|peer| !item.current.contains(peer));
        let all = item.current.iter().cloned().chain(others);
        draft.set_allocations(all.take(item.replication_factor_max as usize).map(PeerBytes::from).collect());
    }
    Ok(draft.pin)
}

fn after(requests: &[PinRequest]) -> types::Pin {
    requests.iter().fold(None, |pin, request| Some(decided(request, pin, None).unwrap())).unwrap()
}

/// Returns what is left of a pin after a user has unpinned it.
fn unpinned(pin: types::Pin, user: &str) -> Result<Option<types::Pin>> {
    let mut requests = Requests::of(&pin);
    let call = UnpinCall { requester: requester(user), ..UnpinCall::default() };
    owners::unpin(&mut requests, &pin, &call, &Default::default())?;
    Ok((!requests.is_empty()).then(|| Draft::with_requests(Arc::new(pin), &requests, &table()).pin))
}

/// The minimum number of copies, the mode and the expiry time.
fn strength(pin: &types::Pin) -> (i32, PinMode, i64) {
    let options = pin.options.as_ref().unwrap();
    (options.replication_factor_min, PinMode::of_depth(pin.max_depth), options.expire_at_seconds)
}

fn numbers(list: &[Vec<u8>]) -> Vec<u8> {
    list.iter().map(|id| *id.last().unwrap()).collect()
}

#[test]
fn a_pin_is_the_strongest_combination_of_all_requests_in_any_order() {
    let weak = expiring(direct(copies(plain("ann"), 1)));
    for strong in
        [plain("bob"), uploaded(plain("bob"), &[3, 4]), uploaded(plain("admin"), &[3, 4]), object(plain("bob"))]
    {
        for requests in [[weak.clone(), strong.clone()], [strong.clone(), weak.clone()]] {
            let pin = after(&requests);
            // With a pin object, the expiry time ends only the owners.
            let expiry = if strong.object.is_some() { SOON } else { 0 };
            assert_eq!(strength(&pin), (2, PinMode::Recursive, expiry), "{requests:?}");
            assert_eq!(pin.allocations.len(), 2);
        }
    }
    assert_eq!(strength(&after(&[weak, plain("admin")])), (1, PinMode::Recursive, 0));
}

#[test]
fn when_an_owner_leaves_the_others_get_what_they_asked_for() {
    for strong in [3, -1] {
        let shared = after(&[expiring(direct(copies(plain("ann"), 1))), copies(plain("bob"), strong)]);
        let ann = unpinned(shared.clone(), "bob").unwrap().unwrap();
        assert_eq!((strength(&ann), ann.allocations.len()), ((1, PinMode::Direct, SOON), 1));
        assert!(ann.leaving.len() >= 2 && ann.owner_options.is_empty(), "{ann:?}");
        assert_eq!(unpinned(ann, "ann"), Ok(None));
        let bob = unpinned(shared.clone(), "ann").unwrap().unwrap();
        assert_eq!((strength(&bob), &bob.allocations), ((strong, PinMode::Recursive, 0), &shared.allocations));
    }
}

#[test]
fn neither_an_upload_nor_an_update_takes_copies_from_another_user() {
    let mut three = copies(plain("bob"), 3);
    for minimum in [3, 1] {
        three.options.replication_factor_min = minimum;
        let bob = after(&[three.clone()]);
        for user in ["ann", "admin"] {
            let mut upload = uploaded(copies(plain(user), 1), &[4]);
            upload.user_allocations = vec![peer(4)];
            let pin = decided(&upload, Some(bob.clone()), None).unwrap();
            assert_eq!((numbers(&pin.allocations), numbers(&pin.leaving)), (vec![1, 2, 3, 4], vec![]));
            let source = after(&[PinRequest { cid: cid(B), ..expiring(copies(plain(user), 1)) }]);
            let mut update = plain(user);
            update.options.pin_update = Some(cid(B));
            let pin = decided(&update, Some(bob.clone()), Some(&source)).unwrap();
            assert_eq!((numbers(&pin.allocations), strength(&pin)), (vec![1, 2, 3], (minimum, PinMode::Recursive, 0)));
        }
    }
}

#[test]
fn administrators_override_the_options_that_they_name() {
    let shared = [copies(plain("ann"), 3), expiring(plain("bob"))];
    let fewer = after(&[&shared[..], &[copies(plain("admin"), 1)]].concat());
    assert_eq!(strength(&fewer), (1, PinMode::Recursive, 0));
    assert_eq!(strength(&after(&[&shared[..], &[expiring(plain("admin"))]].concat())), (3, PinMode::Recursive, SOON));
    let bare = after(&[expiring(copies(plain("ann"), 1)), PinRequest { kept: Kept::default(), ..plain("admin") }]);
    let ann = Requests::of(&bare).of_owner("ann").cloned().unwrap();
    assert_eq!((ann.needs.copies.max_factor(), ann.needs.expiry.stored()), (1, SOON));
    assert!(decided(&direct(plain("admin")), Some(after(&shared)), None).is_err());
    assert_eq!(unpinned(fewer, "admin"), Ok(None));
}

#[test]
fn a_change_that_inherits_leaves_the_options_of_the_pin_as_they_are() {
    let change = |user| PinRequest { kept: Kept { inherit: true, ..ALL_KEPT }, ..plain(user) };
    for user in ["bob", "admin"] {
        assert_eq!(
            strength(&after(&[expiring(direct(copies(plain("ann"), 1))), change(user)])),
            (1, PinMode::Direct, SOON)
        );
    }
}

#[test]
fn owners_of_earlier_releases_have_asked_for_the_options_of_the_pin() {
    let old = types::Pin { owners: vec!["ann".into(), "bob".into()], ..after(&[expiring(copies(plain("ann"), 3))]) };
    let changed = decided(&copies(plain("ann"), 1), Some(old), None).unwrap();
    assert_eq!(strength(&changed), (3, PinMode::Recursive, SOON));
    assert_eq!(strength(&unpinned(changed, "bob").unwrap().unwrap()), (1, PinMode::Recursive, SOON));
}

#[test]
fn each_user_has_a_name_for_a_shared_pin_and_cannot_remove_the_requests_of_others() {
    let named = |user, name: &str| {
        let mut request = plain(user);
        (request.options.name, request.kept.name) = (name.to_owned(), false);
        request
    };
    let name = |requests: &[PinRequest]| after(requests).options.unwrap().name;
    assert_eq!(name(&[named("ann", "a"), named("ann", "b")]), "b");
    assert_eq!(name(&[named("ann", "a"), named("bob", "b")]), "a");
    assert_eq!(name(&[named("ann", "a"), object(named("bob", "b"))]), "a");
    let shared = after(&[named("ann", "a"), named("bob", "b"), named("admin", "c")]);
    let seen_by = |user: &str| Viewer::User(user.to_owned()).show(shared.clone()).unwrap().options.unwrap().name;
    assert_eq!(["ann", "bob", "admin", "eve"].map(seen_by), ["a", "b", "c", "a"]);
    let anonymous = after(&[PinRequest::new(cid(A))]);
    assert!(anonymous.owners.is_empty());
    for pin in [after(&[plain("ann")]), anonymous, after(&[object(plain("bob"))])] {
        assert_eq!(unpinned(pin, "bob").unwrap_err().code, pinfold_common::Code::PermissionDenied);
    }
}

#[test]
fn a_pin_with_too_many_owners_is_kept_for_those_it_cannot_list() {
    let names: Vec<String> = (0..40).map(|number| format!("user{number}")).collect();
    let mut requests: Vec<PinRequest> = names.iter().map(|name| expiring(copies(plain(name), 1))).collect();
    requests[35] = copies(plain(&names[35]), 3);
    let mut pin = after(&requests);
    assert_eq!(pin.owners.len(), 33);
    for name in &names[..32] {
        pin = unpinned(pin, name).unwrap().unwrap();
    }
    assert_eq!(strength(&pin), (3, PinMode::Recursive, 0));
    assert_eq!(unpinned(pin, "admin"), Ok(None));
}

#[test]
fn a_pin_with_objects_outlives_its_owners() {
    let pin = after(&[object(plain("bob")), expiring(copies(plain("ann"), 3))]);
    assert_eq!(strength(&pin), (3, PinMode::Recursive, SOON));
    for user in ["ann", "admin"] {
        let left = unpinned(pin.clone(), user).unwrap().unwrap();
        assert_eq!((strength(&left), left.owners.len(), left.objects), ((2, PinMode::Recursive, 0), 0, 1));
    }
}

#[test]
fn users_remove_only_their_own_objects() {
    let object = PinObject { user: "ann".to_owned(), cid: vec![1], ..PinObject::default() };
    let may = |cid: u8, asking: Option<Requester>| {
        owners::check_object(Some(&object), &vec![cid].into(), asking.as_ref()).is_ok()
    };
    assert!(may(1, requester("ann")) && may(1, requester("admin")) && may(1, None));
    assert!(
        !may(1, requester("bob"))
            && !may(2, requester("ann"))
            && owners::check_object(None, &vec![1].into(), None).is_err()
    );
}

#[test]
fn a_replaced_pin_stays_until_its_successor_is_complete_or_it_is_pinned_again() {
    let successor = cid(B).to_bytes();
    let mut updated = after(&[plain("ann")]);
    let mut requests = Requests::of(&updated);
    let call = UnpinCall { requester: requester("ann"), successor: successor.clone(), ..UnpinCall::default() };
    owners::unpin(&mut requests, &updated, &call, &Default::default()).unwrap();
    requests.apply_to(&mut updated);
    let mut replaced = after(&[object(plain("ann"))]);
    let old = PinObject { user: "ann".to_owned(), cid: replaced.cid.clone(), ..PinObject::default() };
    replace_object(&mut replaced, &old, &PinObject { cid: successor, ..old.clone() }, None, 0);

    let is_gone = |pin: &types::Pin, state: Successor| {
        let mut requests = Requests::of(pin);
        owners::follow_successors(&mut requests, |_, _| state);
        requests.is_empty()
    };
    for (pin, survives_its_successor) in [(updated, true), (replaced, false)] {
        assert_eq!(is_gone(&pin, Successor::Removed), !survives_its_successor);
        assert!(is_gone(&pin, Successor::Complete) && !is_gone(&pin, Successor::Unfinished));
        assert!(!is_gone(&decided(&plain("ann"), Some(pin), None).unwrap(), Successor::Complete));
    }
}

#[test]
fn every_member_that_received_an_upload_keeps_it() {
    let pin = after(&[uploaded(copies(plain("ann"), 1), &[5])]);
    assert_eq!((numbers(&pin.allocations), numbers(&pin.leaving), pin.stored), (vec![1], vec![5], true));
    let error = decided(&uploaded(plain("ann"), &[9]), None, None).unwrap_err();
    assert!(error.message.contains("have left the cluster"), "{error}");
}

#[test]
fn a_direct_pin_that_becomes_recursive_has_not_been_stored() {
    let stored = types::Pin { stored: true, ..after(&[direct(plain("ann"))]) };
    assert!(decided(&direct(plain("bob")), Some(stored.clone()), None).unwrap().stored);
    assert!(!decided(&plain("bob"), Some(stored), None).unwrap().stored);
}

#[test]
fn the_holders_of_a_direct_pin_keep_only_its_root_until_it_is_direct_again() {
    let lists = |pin: &types::Pin| [&pin.allocations, &pin.leaving, &pin.root_holders].map(|list| numbers(list));
    let eve = after(&[direct(copies(plain("eve"), 3))]);
    let by_cid = decided(&copies(plain("bob"), 1), Some(eve.clone()), None).unwrap();
    assert_eq!(lists(&by_cid), [vec![1], vec![], vec![2, 3]]);
    let again = decided(&uploaded(copies(plain("bob"), 1), &[2]), Some(by_cid), None).unwrap();
    assert_eq!(lists(&again), [vec![1], vec![2], vec![3]], "a receiver has all blocks");

    let elsewhere = PinRequest { user_allocations: vec![peer(4)], ..uploaded(copies(plain("bob"), 1), &[4]) };
    let moved = after(&[direct(copies(plain("eve"), 1)), elsewhere]);
    assert_eq!(lists(&moved), [vec![4], vec![], vec![1]]);
    assert_eq!([1, 2].map(|number| keeps_root(&moved, &peer(number).to_bytes().into())), [true, false]);
    assert_eq!(lists(&unpinned(moved, "bob").unwrap().unwrap()), [vec![4], vec![1], vec![]]);
}

#[test]
fn an_administrator_makes_the_pins_of_others_private_while_they_lack_peers() {
    let survivor = peers(&[State::Healthy]);
    let anonymous = PinRequest { requester: None, ..plain("ann") };
    for existing in [after(&[plain("ann")]), after(&[plain("ann"), plain("bob")]), after(&[anonymous])] {
        for (privacy, succeeds) in [(Some(Privacy::Private), true), (None, false)] {
            let mut change = PinRequest { kept: Kept { inherit: true, ..ALL_KEPT }, ..plain("admin") };
            change.options.privacy = privacy;
            let context = RuleContext { defaults: Factors { min: 2, max: 2 }, now: NOW, peers: &survivor };
            let mut draft = pin(&change, Some(Arc::new(existing.clone())), None, context).unwrap();
            assert_eq!(draft.use_fallback(&survivor), succeeds, "{:?}", existing.owners);
        }
    }
}

#[test]
fn a_pin_that_becomes_private_cannot_ask_for_too_many_copies_beside_a_direct_request() {
    let existing = after(&[direct(copies(plain("ann"), -1)), copies(plain("bob"), 1)]);
    let mut change = copies(plain("bob"), 9);
    change.options.privacy = Some(Privacy::Private);
    let context = RuleContext { defaults: Factors { min: 2, max: 2 }, now: NOW, peers: &table() };

    let mut draft = pin(&change, Some(Arc::new(existing)), None, context).unwrap();

    assert!(!draft.use_fallback(&table()));
}

#[test]
fn an_administrator_who_changes_the_pins_of_others_gets_no_request() {
    let change = PinRequest { kept: Kept { inherit: true, ..ALL_KEPT }, ..plain("admin") };
    let with_privacy = |mut request: PinRequest, privacy| {
        request.options.privacy = Some(privacy);
        request
    };

    let pin = after(&[plain("ann"), copies(change.clone(), 3), with_privacy(plain("ann"), Privacy::Private)]);
    assert!(privacy::is_private(&pin));
    assert_eq!((strength(&pin).0, pin.allocations.len(), pin.owners), (3, 3, vec!["ann".to_owned()]));

    let pin = after(&[plain("ann"), plain("bob"), with_privacy(change.clone(), Privacy::Private)]);
    assert!(privacy::is_private(&pin));
    assert_eq!(pin.owners, ["ann", "bob"]);

    // Only an own request can make the content public.
    let pin = after(&[with_privacy(plain("ann"), Privacy::Private), with_privacy(change, Privacy::Public)]);
    assert!(!privacy::is_private(&pin) && privacy::has_private_request(&pin));
}
