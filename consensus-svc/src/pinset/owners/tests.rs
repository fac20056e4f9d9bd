//! Properties of a pin that several users share.

use std::collections::BTreeMap;

use pinfold_common::model::requests::has_root_everywhere;
use pinfold_proto::types::OwnerOptions;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

/// Requests of up to this number of users. Some histories have more users than a pin lists by name.
fn request(users: usize) -> impl Strategy<Value = OwnerOptions> {
    let factors = prop_oneof![1 => Just((-1, -1)), 9 => (1..4, 0..3).prop_map(|(min, more)| (min, min + more))];
    let expiry = prop_oneof![1 => Just(0), 4 => 1..100_i64];
    (0..users, factors, -1..=0, expiry).prop_map(|(user, (min, max), max_depth, expire_at_seconds)| OwnerOptions {
        user: format!("user{user}"),
        replication_factor_min: min,
        replication_factor_max: max,
        max_depth,
        expire_at_seconds,
        ..OwnerOptions::default()
    })
}

/// Requests, each with `true` if its user unpins instead.
fn history(users: usize, length: usize) -> impl Strategy<Value = Vec<(OwnerOptions, bool)>> {
    vec((request(users), proptest::bool::weighted(0.2)), 1..length)
}

/// Applies a request to the stored pin. Returns false if it is refused.
fn change(pin: &mut Option<Pin>, request: &OwnerOptions, is_unpin: bool) -> bool {
    let mut requests = pin.as_ref().map(Requests::of).unwrap_or_default();
    let mut changed = pin.clone().unwrap_or_default();
    let requester = Requester { user: request.user.clone(), is_admin: false, is_tenant: false };
    let call = UnpinCall { requester: Some(requester), ..UnpinCall::default() };
    if !is_unpin {
        set(&mut requests, Request::of_entry(request, Labels::default()));
    } else if unpin(&mut requests, &changed, &call, &Default::default()).is_err() {
        return false;
    }
    requests.apply_to(&mut changed);
    *pin = (!requests.is_empty()).then_some(changed);
    true
}

fn satisfies(pin: &Pin, asked: &OwnerOptions) -> bool {
    let has = Request::of_pin(pin, Owner::Anonymous).to_entry();
    let copies = |factor: i32| if factor == -1 { i32::MAX } else { factor };
    let end = |seconds: i64| if seconds == 0 { i64::MAX } else { seconds };
    let has_minimum = copies(has.replication_factor_min) >= copies(asked.replication_factor_min);
    // Beside a recursive request, a direct one gets only its root block on further peers.
    let has_copies = if asked.max_depth == 0 && has.max_depth != 0 {
        has_minimum || has_root_everywhere(pin)
    } else {
        has_minimum && copies(has.replication_factor_max) >= copies(asked.replication_factor_max)
    };
    has_copies && has.max_depth <= asked.max_depth && end(has.expire_at_seconds) >= end(asked.expire_at_seconds)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 128,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_user_weakens_the_pin_of_another(history in prop_oneof![history(4, 20), history(2 * MAX_OWNERS, 150)]) {
        let (mut pin, mut wanted) = (None, BTreeMap::new());
        for (request, is_unpin) in &history {
            match (change(&mut pin, request, *is_unpin), is_unpin) {
                (true, false) => wanted.insert(&request.user, request),
                (true, true) => wanted.remove(&request.user),
                (false, _) => None,
            };
            for asked in wanted.values() {
                prop_assert!(pin.as_ref().is_some_and(|pin| satisfies(pin, asked)), "{asked:?} in {pin:?}");
            }
        }
    }

    #[test]
    fn a_pin_depends_only_on_the_last_request_of_each_user(history in history(4, 20)) {
        let (mut pin, mut last) = (None, BTreeMap::new());
        for (request, is_unpin) in &history {
            let is_allowed = !is_unpin || last.contains_key(&request.user);
            prop_assert_eq!(change(&mut pin, request, *is_unpin), is_allowed);
            if *is_unpin { last.remove(&request.user) } else { last.insert(&request.user, request) };
        }
        let mut fresh = None;
        for request in last.values() {
            change(&mut fresh, request, false);
        }
        let options = |pin: Option<Pin>| pin.map(|pin| Request::of_pin(&pin, Owner::Anonymous));
        prop_assert_eq!(options(pin), options(fresh));
    }
}

#[test]
fn replacing_an_object_leaves_a_lasting_request_of_the_same_user() {
    const YEAR: i64 = 365 * 24 * 3600;
    let own = Request::new(Owner::of("ann"), Needs { expiry: Expiry::At(YEAR), ..Needs::of_pin(&Pin::default()) });
    let mut requests = Requests::default();
    set(&mut requests, own.clone());
    add_object(&mut requests, own.clone());
    keep_for_successor(&mut requests, "ann", "ann", &b"new".to_vec().into(), 0);
    assert_eq!(requests.of_owner("ann"), Some(&own));
    keep_for_successor(&mut requests, "ann", "ann", &b"new".to_vec().into(), YEAR - 60);
    assert_eq!(requests.of_owner("ann").and_then(Request::succession).unwrap().successor, b"new".to_vec());
}
