use std::str::FromStr;

use pinfold_common::{Cid, PeerId};
use pinfold_proto::types::peer::State;
use pinfold_proto::{api, monitor};

use super::*;

pub(super) const A: &str = "bafkqabiaaebagba";
pub(super) const B: &str = "bafkqabyaaebagbafa4";
pub const NOW: Timestamp = Timestamp { seconds: 1_790_000_000, nanos: 7 };
const DEFAULTS: Factors = Factors { min: -1, max: -1 };

pub(super) fn cid(text: &str) -> Cid {
    Cid::from_str(text).unwrap()
}

pub fn peer(number: u8) -> PeerId {
    let key = [number; 32];
    libp2p_key(&key)
}

/// Makes a peer ID from 32 arbitrary bytes.
fn libp2p_key(key: &[u8; 32]) -> PeerId {
    let mut bytes = vec![0, 36, 8, 1, 18, 32];
    bytes.extend_from_slice(key);
    PeerId::from_bytes(&bytes).unwrap()
}

pub fn peers(states: &[State]) -> PeerTable {
    let mut table = PeerTable::default();
    for (number, state) in (1..).zip(states) {
        let mut row =
            types::Peer { peer_id: peer(number).to_bytes(), node_id: u64::from(number), ..types::Peer::default() };
        row.set_state(*state);
        table.rows.insert(row.node_id, row);
    }
    table
}

fn decide(request: &PinRequest, existing: Option<&types::Pin>, source: Option<&types::Pin>) -> Result<Draft> {
    let table = peers(&[State::Healthy, State::Healthy, State::Away]);
    let context = RuleContext { defaults: DEFAULTS, now: NOW, peers: &table };
    pin(request, existing.cloned().map(Arc::new), source, context)
}

fn request(change: impl FnOnce(&mut PinRequest)) -> PinRequest {
    let mut request = PinRequest::new(cid(A));
    change(&mut request);
    request
}

fn with_factors(min: i32, max: i32) -> PinRequest {
    request(|request| {
        request.options.replication_factor_min = min;
        request.options.replication_factor_max = max;
    })
}

fn stored(request: &PinRequest, allocations: &[PeerId]) -> types::Pin {
    let mut pin = decide(request, None, None).unwrap().pin;
    pin.allocations = allocations.iter().map(|peer| peer.to_bytes()).collect();
    pin.revision = 11;
    pin.timestamp = Some(types::Time { seconds: NOW.seconds - 100, nanos: 0 });
    pin
}

fn message(result: Result<Draft>) -> String {
    let error = result.unwrap_err();
    assert_eq!(error.code.http(), 500, "{error}");
    error.message
}

#[test]
fn wrong_factors_are_refused_with_the_messages_of_ipfs_cluster() {
    for (min, max, text) in [
        (3, 2, "cluster.replication_factor_min is larger than max"),
        (3, -1, "cluster.replication_factor_min is larger than max"),
        (-2, 2, "cluster.replication_factor_min is wrong"),
        (-3, -2, "cluster.replication_factor_min is wrong"),
        (-1, 2, "cluster.replication_factor_min and max must be -1 when one of them is"),
        (0, 3, "cluster.replication_factor_min and max must be -1 when one of them is"),
    ] {
        assert_eq!(message(decide(&with_factors(min, max), None, None)), text, "{min} {max}");
    }
    assert_eq!(Factors::new(0, 0, Factors { min: 2, max: 3 }).unwrap(), Factors { min: 2, max: 3 });
    let unset = Factors::new(0, 0, Factors { min: 0, max: 0 }).unwrap_err();
    assert_eq!(unset.message, "cluster.replication_factor_min and max must be set");
}

#[test]
fn the_first_failing_check_determines_the_error() {
    let direct_and_expired = request(|request| {
        request.max_depth = 0;
        request.options.expire_at = Timestamp::from_seconds(NOW.seconds - 1);
    });
    let there = stored(&request(|_| {}), &[]);
    assert_eq!(message(decide(&direct_and_expired, Some(&there), None)), "pin.ExpireAt set before current time");
    let both_wrong = request(|request| {
        request.options.replication_factor_min = -2;
        request.options.expire_at = Timestamp::from_seconds(NOW.seconds - 1);
    });
    assert_eq!(message(decide(&both_wrong, None, None)), "cluster.replication_factor_min is wrong");
    let direct = request(|request| request.max_depth = 0);
    assert_eq!(
        message(decide(&direct, Some(&there), None)),
        "cannot repin a CID which is already pinned in recursive mode (new pin is pinned as direct). Unpin it first."
    );
    let shard = request(|request| {
        request.kind = PinType::Shard;
        request.max_depth = 1;
    });
    assert_eq!(
        message(decide(&shard, Some(&there), None)),
        "cannot repin CID with different tracking method, clear state with pin rm to proceed. \
         New: shard-pin. Was: pin"
    );
    let direct_there = stored(&direct, &[]);
    assert!(decide(&request(|_| {}), Some(&direct_there), None).is_ok());
    // An expiry time of 0 (the Unix epoch) means "never", as in IPFS Cluster.
    assert!(decide(&request(|request| request.options.expire_at = Timestamp::from_seconds(0)), None, None).is_ok());
}

#[test]
fn new_pins_of_an_impossible_type_are_refused() {
    for (kind, depth, text) in [
        (PinType::Shard, 0, "must pin shards go depth 1"),
        (PinType::ClusterDag, -1, "must pin roots directly"),
        (PinType::ClusterDag, 0, "clusterDAG pins should reference a Meta pin"),
        (PinType::Meta, -1, "metaPins should reference a ClusterDAG"),
        (PinType::Bad, -1, "unrecognized pin type"),
    ] {
        let asked = request(|request| {
            request.kind = kind;
            request.max_depth = depth;
        });
        assert_eq!(message(decide(&asked, None, None)), text);
    }
}

#[test]
fn only_pins_with_replication_factors_need_the_allocator() {
    let everywhere = decide(&request(|request| request.allocations = vec![peer(1)]), None, None).unwrap();
    assert_eq!((everywhere.allocate, everywhere.pin.allocations.len()), (None, 0));

    let mut asked = with_factors(1, 2);
    asked.user_allocations = vec![peer(2)];
    let there = stored(&with_factors(1, 2), &[peer(1)]);
    let item = decide(&asked, Some(&there), None).unwrap().allocate.unwrap();
    assert_eq!(item.current, vec![peer(1).to_bytes()]);
    assert_eq!(item.priority, vec![peer(2).to_bytes()]);
    assert_eq!(item.exclude, vec![peer(3).to_bytes()], "the allocator must not choose a peer that is away");
    assert_eq!(item.growth, monitor::item::Growth::ToMax as i32);
}

#[test]
fn the_allocations_of_an_upload_are_kept_except_for_peers_that_are_away() {
    let mut asked = with_factors(2, 3);
    asked.allocations = vec![peer(1), peer(2)];
    let draft = decide(&asked, None, None).unwrap();
    assert_eq!((draft.pin.allocations, draft.allocate), (vec![peer(1).to_bytes(), peer(2).to_bytes()], None));
    asked.allocations = vec![peer(1), peer(3)];
    let draft = decide(&asked, None, None).unwrap();
    assert_eq!(draft.allocate.unwrap().current, vec![peer(1).to_bytes()]);
}

/// An upload or a copied pin may have fewer peers than another user of the pin needs.
#[test]
fn uploads_and_updates_do_not_reduce_the_copies_of_other_users() {
    let holders = [peer(1), peer(2)];
    let there = types::Pin { owners: vec!["ann".to_owned()], ..stored(&with_factors(2, 2), &holders) };
    let requester = Some(types::Requester { user: "bob".to_owned(), is_admin: false, is_tenant: false });
    let added = PinRequest { allocations: vec![peer(2)], requester: requester.clone(), ..with_factors(1, 1) };
    let from_b = request(|request| (request.options.pin_update, request.requester) = (Some(cid(B)), requester));
    let source = types::Pin { cid: cid(B).to_bytes(), ..stored(&with_factors(1, 1), &[peer(2)]) };
    for asked in [added, from_b] {
        let draft = decide(&asked, Some(&there), Some(&source)).unwrap();
        assert_eq!(draft.pin.options.unwrap().replication_factor_min, 2);
        assert_eq!((draft.pin.allocations, draft.allocate), (there.allocations.clone(), None));
    }
}

/// Pinning again with the same options changes nothing, even if the allocations are in another order. Leaving out
/// an option counts as a change.
#[test]
fn an_identical_repin_is_recognised() {
    let asked = request(|request| {
        request.options.replication_factor_min = 1;
        request.options.replication_factor_max = 2;
        request.options.name = "name".into();
        request.options.metadata = [("b".to_owned(), "1".to_owned()), ("a".to_owned(), "2".to_owned())].into();
    });
    let there = stored(&asked, &[peer(1), peer(2)]);
    let mut draft = decide(&asked, Some(&there), None).unwrap();
    draft.set_allocations(vec![peer(2).into(), peer(1).into()]);
    assert!(draft.unchanged().is_some());
    draft.set_allocations(vec![peer(2).into()]);
    assert!(draft.unchanged().is_none(), "other allocations count as a change");
    let mut nameless = decide(&with_factors(1, 2), Some(&there), None).unwrap();
    nameless.set_allocations(there.allocations().to_vec());
    assert!(nameless.unchanged().is_none());
    assert_eq!(nameless.pin.options.unwrap().metadata, vec![], "options that the request omits are erased");
}

#[test]
fn a_request_can_change_only_the_options_it_names() {
    let rich = request(|request| {
        request.max_depth = 0;
        request.options = PinOptions {
            replication_factor_min: 1,
            replication_factor_max: 2,
            name: "name".into(),
            metadata: [("a".to_owned(), "1".to_owned()), ("b".to_owned(), "2".to_owned())].into(),
            expire_at: Timestamp::from_seconds(NOW.seconds + 100),
            origins: vec!["/ip4/192.0.2.1/tcp/4001".parse().unwrap()],
            ..PinOptions::default()
        };
    });
    let there = stored(&rich, &[peer(1), peer(2)]);
    let asked = |change: fn(&mut api::PinRequest)| {
        let mut request = api::PinRequest { cid: cid(A).to_bytes(), ..api::PinRequest::default() };
        change(&mut request);
        PinRequest::try_from(request).unwrap()
    };
    let changed = |change| decide(&asked(change), Some(&there), None).unwrap().pin;
    let expected = |change: fn(&mut types::PinOptions)| {
        let mut options = there.options.clone().unwrap();
        change(&mut options);
        Some(options)
    };

    let mut nothing = decide(&asked(|_| {}), Some(&there), None).unwrap();
    nothing.set_allocations(there.allocations().to_vec());
    assert!(nothing.unchanged().is_some());
    let more = changed(|request| request.replication_factor_max = Some(3));
    assert_eq!((more.options, more.max_depth), (expected(|options| options.replication_factor_max = 3), 0));
    let key = |value: &str| types::KeyValue { key: "b".into(), value: value.into() };
    let another = changed(|request| {
        request.metadata = vec![types::KeyValue { key: "b".into(), value: "3".into() }];
    });
    assert_eq!(another.options.unwrap().metadata[1], key("3"), "the other keys stay");
    let cleared = changed(|request| {
        (request.name, request.expire_at_seconds, request.clear_metadata) = (Some(String::new()), Some(0), true);
        request.origins = Some(api::Origins::default());
    });
    let bare =
        types::PinOptions { replication_factor_min: 1, replication_factor_max: 2, ..types::PinOptions::default() };
    assert_eq!(cleared.options, Some(bare));

    let new = decide(&asked(|_| {}), None, None).unwrap().pin;
    assert_eq!((new.max_depth, new.options.unwrap().replication_factor_min), (-1, DEFAULTS.min));
}

#[test]
fn a_replaced_holder_keeps_its_copy_for_now() {
    let there = stored(&with_factors(1, 2), &[peer(1), peer(3)]);
    let mut draft = decide(&with_factors(1, 2), Some(&there), None).unwrap();
    draft.set_allocations(vec![peer(1).into(), peer(2).into()]);
    assert_eq!(draft.pin.leaving, vec![peer(3).to_bytes()]);
    draft.set_allocations(vec![peer(1).into()]);
    assert_eq!(draft.pin.leaving, vec![peer(3).to_bytes()]);
    let there = stored(&with_factors(-1, -1), &[]);
    let mut draft = decide(&with_factors(1, 1), Some(&there), None).unwrap();
    draft.set_allocations(vec![peer(2).into()]);
    assert_eq!(draft.pin.leaving, vec![peer(1).to_bytes(), peer(3).to_bytes()]);
    let mut draft = decide(&with_factors(-1, -1), Some(&draft.pin), None).unwrap();
    draft.set_allocations(Vec::new());
    assert_eq!(draft.pin.leaving, Vec::<Vec<u8>>::new());
}

#[test]
fn an_update_copies_all_options_but_the_name_and_the_expiry() {
    let mut asked = request(|request| {
        request.options.pin_update = Some(cid(B));
        request.options.replication_factor_min = 9;
    });
    assert_eq!(decide(&asked, None, None).unwrap_err(), Error::not_in_pinset());
    let mut source = stored(&with_factors(1, 2), &[peer(1), peer(2)]);
    source.cid = cid(B).to_bytes();
    source.options.as_mut().unwrap().name = "old".into();
    let draft = decide(&asked, None, Some(&source)).unwrap();
    let options = draft.pin.options.clone().unwrap();
    assert_eq!((options.name.as_str(), options.expire_at_seconds, options.replication_factor_min), ("old", 0, 1));
    assert_eq!((options.pin_update, draft.pin.cid), (cid(B).to_bytes(), cid(A).to_bytes()));
    assert_eq!((draft.pin.allocations, draft.allocate), (source.allocations.clone(), None));
    asked.options.name = "new".into();
    asked.options.expire_at = Timestamp::from_seconds(NOW.seconds + 5);
    let options = decide(&asked, None, Some(&source)).unwrap().pin.options.unwrap();
    assert_eq!((options.name.as_str(), options.expire_at_seconds), ("new", NOW.seconds + 5));
    source.r#type = types::PinType::Shard as i32;
    assert_eq!(message(decide(&asked, None, Some(&source))), "this pin type cannot be updated");
}

/// If the request sets no expiry time, the new pin gets that of its source. The Unix epoch counts as "not set".
#[test]
fn an_update_refuses_an_expiry_in_the_past() {
    let mut source = stored(&with_factors(1, 2), &[peer(1)]);
    source.cid = cid(B).to_bytes();
    let later = NOW.seconds + 100;
    source.options.as_mut().unwrap().expire_at_seconds = later;
    let expiring = |at: Timestamp| {
        let asked = request(|request| {
            request.options.pin_update = Some(cid(B));
            request.options.expire_at = at;
        });
        decide(&asked, None, Some(&source))
    };
    for past in [NOW.seconds - 1, NOW.seconds, 1] {
        assert_eq!(message(expiring(Timestamp::from_seconds(past))), "pin.ExpireAt set before current time");
    }
    for unset in [Timestamp::default(), Timestamp::from_seconds(0)] {
        assert_eq!(expiring(unset).unwrap().pin.options.unwrap().expire_at_seconds, later);
    }
}

#[test]
fn depths_other_than_recursive_and_direct_are_refused() {
    let mut source = stored(&with_factors(1, 2), &[peer(1)]);
    source.cid = cid(B).to_bytes();
    for depth in [1, 5, -2, i32::MAX, i32::MIN] {
        for from in [None, Some(cid(B))] {
            let asked = request(|request| {
                request.max_depth = depth;
                request.options.pin_update = from;
            });
            let error = decide(&asked, None, Some(&source)).unwrap_err();
            assert_eq!((error.code.http(), error.message), (400, format!("max_depth: {depth} is neither -1 nor 0")));
        }
    }
    for depth in [-1, 0] {
        assert_eq!(decide(&request(|request| request.max_depth = depth), None, None).unwrap().pin.max_depth, depth);
    }
}

#[test]
fn a_pin_keeps_its_type_and_never_changes_from_recursive_to_direct() {
    let (recursive, direct) = (request(|_| {}), request(|request| request.max_depth = 0));
    let there = |asked: &PinRequest| stored(asked, &[]);
    assert_eq!(decide(&recursive, Some(&there(&direct)), None).unwrap().pin.max_depth, -1);
    assert_eq!(decide(&direct, Some(&there(&direct)), None).unwrap().pin.max_depth, 0);
    let narrower =
        "cannot repin a CID which is already pinned in recursive mode (new pin is pinned as direct). Unpin it first.";
    assert_eq!(message(decide(&direct, Some(&there(&recursive)), None)), narrower);

    let from_b = request(|request| request.options.pin_update = Some(cid(B)));
    let source = |asked: &PinRequest| types::Pin { cid: cid(B).to_bytes(), ..there(asked) };
    assert_eq!(message(decide(&from_b, Some(&there(&recursive)), Some(&source(&direct)))), narrower);
    assert_eq!(decide(&from_b, Some(&there(&direct)), Some(&source(&recursive))).unwrap().pin.max_depth, -1);

    for kind in [types::PinType::Meta, types::PinType::ClusterDag, types::PinType::Shard] {
        let other = types::Pin { r#type: kind as i32, ..there(&recursive) };
        for asked in [&recursive, &from_b] {
            let text = message(decide(asked, Some(&other), Some(&source(&recursive))));
            assert!(text.starts_with("cannot repin CID with different tracking method, clear state"), "{text}");
        }
    }
    let shard = request(|request| (request.kind, request.max_depth) = (PinType::Shard, 1));
    let deep = request(|request| (request.kind, request.max_depth) = (PinType::Shard, 3));
    let a_shard = there(&shard);
    assert!(decide(&shard, Some(&a_shard), None).is_ok());
    assert_eq!(message(decide(&deep, Some(&a_shard), None)), "must pin shards go depth 1");
}

/// When a user pins a CID again, the allocator adds copies up to the maximum. If an upload or an update has lost
/// one of its peers, the allocator adds copies only if the pin is below its minimum.
#[test]
fn only_a_users_pin_request_grows_to_its_maximum() {
    let growth = |draft: Draft| draft.allocate.map(|item| (item.growth, item.current.len()));
    let there = stored(&with_factors(1, 3), &[peer(1), peer(2)]);
    let (to_max, if_below) = (monitor::item::Growth::ToMax as i32, monitor::item::Growth::IfBelowMin as i32);
    assert_eq!(growth(decide(&with_factors(1, 3), None, None).unwrap()), Some((to_max, 0)));
    assert_eq!(growth(decide(&with_factors(1, 3), Some(&there), None).unwrap()), Some((to_max, 2)));
    let added = PinRequest { allocations: vec![peer(1), peer(3)], ..with_factors(2, 3) };
    assert_eq!(growth(decide(&added, None, None).unwrap()), Some((if_below, 1)), "peer 3 is away");
    let enough = PinRequest { allocations: vec![peer(1), peer(3)], ..with_factors(1, 3) };
    assert_eq!(growth(decide(&enough, None, None).unwrap()), None);
    let from_b = request(|request| request.options.pin_update = Some(cid(B)));
    let source = types::Pin { cid: cid(B).to_bytes(), ..stored(&with_factors(2, 3), &[peer(1), peer(3)]) };
    assert_eq!(growth(decide(&from_b, None, Some(&source)).unwrap()), Some((if_below, 1)));
}

#[test]
fn pinning_again_after_an_update_ignores_and_drops_the_source() {
    let from_b = request(|request| request.options.pin_update = Some(cid(B)));
    let source = types::Pin { cid: cid(B).to_bytes(), ..stored(&with_factors(1, 2), &[peer(1)]) };
    let updated = decide(&from_b, None, Some(&source)).unwrap().pin;
    assert_eq!(updated.options.as_ref().unwrap().pin_update, source.cid);
    let there = types::Pin { revision: 12, ..updated };
    for source in [Some(&source), None] {
        let draft = decide(&with_factors(1, 2), Some(&there), source).unwrap();
        assert!(draft.allocate.is_some() && draft.pin.options.unwrap().pin_update.is_empty());
    }
    let itself = request(|request| request.options.pin_update = Some(cid(A)));
    assert!(decide(&itself, Some(&there), None).unwrap().pin.options.unwrap().pin_update.is_empty());
}

#[test]
fn unpinning_fails_with_the_messages_of_ipfs_cluster() {
    let mut pin = stored(&request(|_| {}), &[]);
    assert_eq!(unpin(&pin).unwrap(), vec![pin.cid.clone()]);
    for (kind, text) in [
        (types::PinType::Shard, "cannot unpin a shard directly. Unpin content root CID instead"),
        (types::PinType::ClusterDag, "cannot unpin a Cluster DAG directly. Unpin content root CID instead"),
        (types::PinType::Bad, "unrecognized pin type"),
    ] {
        pin.r#type = kind as i32;
        assert_eq!(unpin(&pin).unwrap_err(), Error::rejected(text));
    }
    pin.r#type = types::PinType::Meta as i32;
    pin.reference = cid(B).to_bytes();
    assert_eq!(unpin(&pin).unwrap().len(), 2);
}
