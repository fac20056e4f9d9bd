//! Tests of [`apply`].

mod objects;
mod properties;

use std::collections::BTreeSet;

use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::storage::{Command, command::Command as Kind};
use pinfold_proto::types::peer::State;
use pinfold_proto::{storage, types};

use super::*;

const NOW: i64 = 1_790_000_000;

fn peer_id(number: u8) -> Vec<u8> {
    vec![0, 2, b'p', number]
}

fn founder(number: u8) -> types::Peer {
    types::Peer { peer_id: peer_id(number), node_id: u64::from(number), ..types::Peer::default() }
}

/// Returns a new cluster with the peers 1 to `peers`, after its first log entry.
fn founded(peers: u8) -> View {
    let mut view = View::default();
    let founders = (1..=peers).map(founder).collect();
    let outcome = run(&mut view, 1, Kind::Found(storage::Found { cluster_id: vec![7; 16], founders }));
    assert_eq!(outcome, Outcome::Done);
    view
}

fn command(kind: Kind) -> Command {
    Command { at: Some(types::Time { seconds: NOW, nanos: 5 }), command: Some(kind) }
}

/// Applies a command to a view that already has all existing rows.
fn run_command(view: &mut View, index: u64, command: &Command) -> Outcome {
    for cid in cids_of(command) {
        view.pins.entry(cid.clone()).or_default();
    }
    for key in keys_of(command) {
        view.keys.entry(key.to_vec()).or_default();
    }
    apply(view, index, command).unwrap()
}

fn run(view: &mut View, index: u64, kind: Kind) -> Outcome {
    run_command(view, index, &command(kind))
}

fn pin(cid: u8) -> types::Pin {
    types::Pin {
        cid: vec![cid],
        r#type: types::PinType::Data as i32,
        max_depth: -1,
        options: Some(types::PinOptions {
            replication_factor_min: 1,
            replication_factor_max: 2,
            ..types::PinOptions::default()
        }),
        allocations: vec![peer_id(1)],
        timestamp: Some(types::Time { seconds: NOW, nanos: 123 }),
        ..types::Pin::default()
    }
}

fn put(pin: types::Pin, expected_revision: u64) -> storage::Put {
    storage::Put { pin: Some(pin), expected_revision, ..Default::default() }
}

fn puts(list: Vec<storage::Put>) -> Kind {
    Kind::PutMany(storage::PutMany { puts: list })
}

fn stale(stale: Stale) -> Outcome {
    Outcome::Items(vec![ItemOutcome::Stale(stale)])
}

fn unpin(unpin: storage::Unpin) -> Kind {
    Kind::UnpinMany(storage::UnpinMany { unpins: vec![unpin] })
}

fn written(revision: u64) -> Outcome {
    Outcome::Items(vec![ItemOutcome::Written(revision)])
}

fn loaded(view: &View, cid: u8) -> types::Pin {
    view.pins[&CidBytes::from(vec![cid])].as_deref().cloned().unwrap()
}

#[test]
fn a_decision_based_on_an_old_revision_is_stale() {
    let mut view = founded(2);
    assert_eq!(run(&mut view, 5, puts(vec![put(pin(1), 0)])), written(5));
    assert_eq!(run(&mut view, 6, puts(vec![put(pin(1), 0)])), stale(Stale::Moved));
    assert_eq!(run(&mut view, 7, puts(vec![put(pin(1), 4)])), stale(Stale::Moved));
    assert_eq!(run(&mut view, 8, puts(vec![put(pin(1), 5)])), written(8));
    let old = storage::Unpin { cid: vec![1], expected_revision: 5, request_key: Vec::new(), ..Default::default() };
    assert_eq!(run(&mut view, 9, unpin(old)), stale(Stale::Moved));
    let any = storage::Unpin { cid: vec![1], expected_revision: 0, request_key: Vec::new(), ..Default::default() };
    let removed = run(&mut view, 10, unpin(any.clone()));
    assert!(
        matches!(&removed, Outcome::Items(items) if matches!(&items[0], ItemOutcome::Removed(pin) if pin.revision == 8))
    );
    assert_eq!(run(&mut view, 11, unpin(any)), Outcome::Items(vec![ItemOutcome::Absent]));
    assert_eq!(view.pin_count, 0);
}

#[test]
fn only_healthy_members_get_new_allocations_but_existing_ones_stay_valid() {
    let mut view = founded(3);
    run(&mut view, 2, puts(vec![put(pin(1), 0)]));
    run(&mut view, 3, Kind::PeerAway(storage::PeerAway { peer_id: peer_id(1), node_id: 1 }));
    assert_eq!(run(&mut view, 4, puts(vec![put(pin(2), 0)])), stale(Stale::Peer));
    assert_eq!(run(&mut view, 5, puts(vec![put(pin(1), 2)])), written(5));
    run(&mut view, 6, Kind::PeerBack(storage::PeerBack { peer_id: peer_id(1), node_id: 1 }));
    run(&mut view, 7, Kind::Drain(storage::Drain { peer_id: peer_id(1), draining: true, removing: false }));
    assert_eq!(run(&mut view, 8, puts(vec![put(pin(2), 0)])), stale(Stale::Peer));
    run(&mut view, 9, Kind::Drain(storage::Drain { peer_id: peer_id(1), draining: false, removing: false }));
    assert_eq!(run(&mut view, 10, puts(vec![put(pin(2), 0)])), written(10));
    run(&mut view, 11, Kind::Remove(storage::Remove { peer_id: peer_id(1), node_id: 1, ..storage::Remove::default() }));
    assert_eq!(run(&mut view, 12, puts(vec![put(pin(3), 0)])), stale(Stale::Peer));
    let mut unknown = pin(3);
    unknown.allocations = vec![peer_id(99)];
    assert_eq!(run(&mut view, 13, puts(vec![put(unknown, 0)])), stale(Stale::Peer));
}

/// A retry with the same key gets the first result, unless that result was stale. The key expires after ten minutes.
#[test]
fn request_keys_make_a_retry_harmless() {
    let mut view = founded(2);
    let keyed = |revision| storage::Put { request_key: b"key".to_vec(), ..put(pin(1), revision) };
    assert_eq!(run(&mut view, 4, puts(vec![keyed(9)])), stale(Stale::Moved));
    assert_eq!(run(&mut view, 5, puts(vec![keyed(0)])), written(5));
    run(&mut view, 6, unpin(storage::Unpin { cid: vec![1], ..storage::Unpin::default() }));
    assert_eq!(run(&mut view, 7, puts(vec![keyed(0)])), written(5));
    assert_eq!(view.pins[&CidBytes::from(vec![1])], None, "the retry must not restore a pin that was removed since");

    let batch = || {
        let keyed = |pin| storage::Put { request_key: b"batch".to_vec(), ..put(pin, 0) };
        puts(vec![keyed(pin(1)), keyed(pin(2))])
    };
    let first = run(&mut view, 8, batch());
    assert_eq!(run(&mut view, 9, batch()), first);

    let mut later = command(puts(vec![keyed(8)]));
    later.at = Some(types::Time { seconds: NOW + KEY_LIFE_SECONDS + 1, nanos: 0 });
    assert_eq!(run_command(&mut view, 10, &later), written(10));
}

/// A client may send the same key with all its requests. Without a limit, the stored row for this key would grow with
/// every commit.
#[test]
fn the_stored_outcomes_of_a_key_are_limited() {
    let mut view = founded(1);
    for index in 2..2 * keys::MAX_OUTCOMES_PER_KEY as u64 {
        let cid = index.to_be_bytes().to_vec();
        let put = storage::Put { request_key: b"key".to_vec(), ..put(types::Pin { cid, ..pin(1) }, 0) };
        assert_eq!(run(&mut view, index, puts(vec![put])), written(index));
    }
    let stored = view.keys[b"key".as_slice()].as_ref().unwrap();
    assert_eq!(stored.items.as_ref().unwrap().items.len(), keys::MAX_OUTCOMES_PER_KEY);
}

/// IPFS Cluster had a bug that gave a pin some options of the previously added one.
#[test]
fn the_options_of_a_pin_never_appear_on_another() {
    let full = types::PinOptions {
        replication_factor_min: 2,
        replication_factor_max: 2,
        name: "first".into(),
        metadata: vec![types::KeyValue { key: "k".into(), value: "v".into() }],
        expire_at_seconds: NOW + 48 * 3600,
        pin_update: vec![1],
        origins: vec![vec![4, 127, 0, 0, 1]],
        shard_size_bytes: 9,
        private: None,
    };
    let plain = pin(0).options.unwrap();
    let pins: Vec<types::Pin> = (1..=6)
        .map(|cid| types::Pin { options: Some(if cid % 2 == 1 { full.clone() } else { plain.clone() }), ..pin(cid) })
        .collect();
    let mut together = founded(2);
    run(&mut together, 2, puts(pins.iter().map(|pin| put(pin.clone(), 0)).collect()));
    let mut apart = founded(2);
    for (index, pin) in (2..).zip(&pins) {
        run(&mut apart, index, puts(vec![put(pin.clone(), 0)]));
    }
    for cid in 1..=6 {
        let expected = if cid % 2 == 1 { &full } else { &plain };
        assert_eq!(loaded(&together, cid).options.as_ref(), Some(expected));
        assert_eq!(loaded(&apart, cid).options.as_ref(), Some(expected));
    }
    // Pinning a CID again without options removes its earlier options.
    run(&mut together, 3, puts(vec![put(pin(1), 2)]));
    assert_eq!(loaded(&together, 1).options, pin(1).options);
}

#[test]
fn pins_are_stored_in_canonical_form() {
    let mut view = founded(2);
    let mut untidy = pin(1);
    let entry = |key: &str, value: &str| types::KeyValue { key: key.into(), value: value.into() };
    untidy.options.as_mut().unwrap().metadata = vec![entry("b", "1"), entry("a", "2"), entry("b", "3")];
    untidy.allocations = vec![peer_id(2), peer_id(1), peer_id(2)];
    untidy.leaving = vec![peer_id(1), peer_id(9)];
    run(&mut view, 3, puts(vec![put(untidy, 0)]));
    let kept = loaded(&view, 1);
    assert_eq!(kept.options.unwrap().metadata, vec![entry("a", "2"), entry("b", "1")]);
    assert_eq!(kept.allocations, vec![peer_id(2), peer_id(1)]);
    assert_eq!(kept.leaving, vec![peer_id(9)]);
    assert_eq!(kept.timestamp, Some(types::Time { seconds: NOW, nanos: 0 }));
    assert_eq!(kept.revision, 3);
}

/// After a pin has moved, its former holder stays in `leaving` until the new holder has the content.
#[test]
fn a_pin_is_moved_and_settled() {
    let mut view = founded(3);
    run(&mut view, 2, puts(vec![put(pin(1), 0)]));
    let change =
        storage::Move { cid: vec![1], expected_revision: 2, allocations: vec![peer_id(2)], leaving: vec![peer_id(1)] };
    let moves = Kind::Reallocate(storage::Reallocate { moves: vec![change] });
    assert_eq!(run(&mut view, 3, moves.clone()), written(3));
    assert_eq!(run(&mut view, 4, moves), stale(Stale::Moved));
    let settle = storage::Settle { cid: vec![1], expected_revision: 3, drop: vec![peer_id(1)] };
    let settles = Kind::SettleMany(storage::SettleMany { settles: vec![settle] });
    assert_eq!(run(&mut view, 5, settles.clone()), written(5));
    assert_eq!(loaded(&view, 1).leaving, Vec::<Vec<u8>>::new());
    assert_eq!(run(&mut view, 6, settles), stale(Stale::Moved));
}

#[test]
fn a_removed_peer_that_joins_again_is_a_new_node() {
    let mut view = founded(1);
    let join = |node_id| {
        let peer = types::Peer { peer_id: peer_id(5), node_id, name: "five".into(), ..types::Peer::default() };
        Kind::PeerJoin(storage::PeerJoin { peer: Some(peer) })
    };
    let remove = |number, node_id| {
        Kind::Remove(storage::Remove { peer_id: peer_id(number), node_id, ..storage::Remove::default() })
    };
    assert_eq!(run(&mut view, 2, remove(1, 0)), Outcome::Refused(Refusal::LastPeer));
    let Outcome::Peer(row) = run(&mut view, 3, join(0)) else { panic!("not a row") };
    assert_eq!((row.node_id, row.joined_index, row.voter), (3 | JOINER_BIT, 3, false));
    apply_membership(&mut view, 4, &BTreeSet::from([1, 3 | JOINER_BIT]));
    assert!(view.peers.member(&peer_id(5).into()).unwrap().voter);
    let Outcome::Peer(again) = run(&mut view, 5, join(0)) else { panic!("not a row") };
    assert_eq!((again.node_id, again.voter), (row.node_id, true));
    run(&mut view, 6, remove(5, row.node_id));
    assert!(view.peers.was_removed(&peer_id(5).into()) && view.peers.is_removed(row.node_id));
    assert_eq!(run(&mut view, 7, join(row.node_id)), Outcome::Refused(Refusal::NodeRemoved));
    let Outcome::Peer(new) = run(&mut view, 8, join(0)) else { panic!("not a row") };
    assert_eq!(new.node_id, 8 | JOINER_BIT);
    assert!(!view.peers.was_removed(&peer_id(5).into()));
    assert_eq!(run(&mut view, 9, Kind::Found(storage::Found::default())), Outcome::Refused(Refusal::AlreadyFounded));
}

#[test]
fn a_draining_peer_that_was_away_is_still_draining() {
    let mut view = founded(2);
    let peer = peer_id(2);
    run(&mut view, 2, Kind::Drain(storage::Drain { peer_id: peer.clone(), draining: true, removing: false }));
    run(&mut view, 3, Kind::PeerAway(storage::PeerAway { peer_id: peer.clone(), node_id: 2 }));
    assert_eq!(view.peers.member(PeerBytes::of(&peer)).unwrap().state(), State::Away);
    run(&mut view, 4, Kind::PeerBack(storage::PeerBack { peer_id: peer.clone(), node_id: 2 }));
    assert_eq!(view.peers.member(PeerBytes::of(&peer)).unwrap().state(), State::Draining);
}

/// A peer cannot be removed if all other members are being removed. Ending the draining of a peer cancels its removal.
/// The addresses of a removed peer are deleted.
// guarantees: F22, F23
#[test]
fn one_member_that_is_not_being_removed_always_remains() {
    let mut view = founded(3);
    let order = |number, removing| Kind::Drain(storage::Drain { peer_id: peer_id(number), draining: true, removing });
    let carry_out = |number| {
        Kind::Remove(storage::Remove { peer_id: peer_id(number), only_if_removing: true, ..storage::Remove::default() })
    };
    run(&mut view, 2, order(1, true));
    run(&mut view, 3, order(2, true));
    assert_eq!(run(&mut view, 4, order(3, true)), Outcome::Refused(Refusal::LastPeer));
    // Draining the peer again does not cancel its removal.
    run(&mut view, 5, order(2, false));
    assert!(view.peers.member(&peer_id(2).into()).unwrap().removing);
    let undrain = storage::Drain { peer_id: peer_id(2), draining: false, removing: false };
    run(&mut view, 6, Kind::Drain(undrain));
    assert_eq!(run(&mut view, 7, carry_out(2)), Outcome::Refused(Refusal::NotRemoving));
    assert_eq!(view.peers.member(&peer_id(2).into()).unwrap().state(), State::Healthy);
    let Outcome::Peer(gone) = run(&mut view, 8, carry_out(1)) else { panic!("not a row") };
    assert!(gone.addresses.is_none() && gone.multiaddresses.is_empty() && !gone.removing);
    run(&mut view, 9, order(3, true));
    run(&mut view, 10, carry_out(3));
    assert_eq!(run(&mut view, 11, order(2, true)), Outcome::Refused(Refusal::LastPeer));
}

#[test]
fn an_unknown_command_halts_the_peer() {
    let mut view = founded(1);
    let unknown = Command { command: None, ..Command::default() };
    assert_eq!(apply(&mut view, 2, &unknown), Err(Halt::UnknownCommand { index: 2 }));
    assert_eq!(apply(&mut view, 2, &command(puts(vec![put(pin(1), 0)]))), Err(Halt::NotLoaded { index: 2 }));
}

/// All peers must come to the same result, whatever their release. Once a version is required, peers with an older one
/// cannot join.
// guarantees: E6
#[test]
fn a_version_is_required_only_if_all_members_have_it() {
    let join = |number: u8, node_id: u64, wire_version: &str| {
        let peer = types::Peer { node_id, wire_version: wire_version.to_owned(), ..founder(number) };
        Kind::PeerJoin(storage::PeerJoin { peer: Some(peer) })
    };
    let require = |minor: u32| Kind::RequireVersion(storage::RequireVersion { minor });
    let mut view = founded(2);
    run(&mut view, 2, join(1, 1, "1.1"));
    run(&mut view, 3, join(2, 2, "1.0"));
    assert_eq!(run(&mut view, 4, require(1)), Outcome::Refused(Refusal::OlderMembers));
    assert_eq!(run(&mut view, 5, require(900)), Outcome::Refused(Refusal::OlderMembers));
    assert!(view.settings.is_empty());
    run(&mut view, 6, join(2, 2, "1.1"));
    view.take_dirty();
    assert_eq!(run(&mut view, 7, require(1)), Outcome::Done);
    assert_eq!((versions::required(&view.settings), view.take_dirty().settings.len()), (1, 1));
    // A new peer with an older release is refused, and so is a member that was downgraded.
    assert_eq!(run(&mut view, 8, join(3, 0, "1.0")), Outcome::Refused(Refusal::TooOld));
    assert_eq!(run(&mut view, 9, join(2, 2, "1.0")), Outcome::Refused(Refusal::TooOld));
    assert!(matches!(run(&mut view, 10, join(3, 0, "1.1")), Outcome::Peer(_)));
    assert_eq!(run(&mut view, 11, require(0)), Outcome::Done);
    assert_eq!(versions::required(&view.settings), 1, "it never decreases");
    // If the other members run a later release, they can require a version that this peer does not know.
    for (node_id, number) in [(1, 1), (2, 2), (10 | JOINER_BIT, 3)] {
        run(&mut view, 12 + u64::from(number), join(number, node_id, "1.900"));
    }
    assert_eq!(apply(&mut view, 16, &command(require(900))), Err(Halt::UnknownCommand { index: 16 }));
}

/// The result must not depend on how many log entries are applied together.
#[test]
fn the_same_log_gives_the_same_state_in_batches_of_any_size() {
    let mut log: Vec<(u64, Command)> = Vec::new();
    let mut state: u64 = 42;
    for index in 2..400 {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let cid = (state >> 33) as u8 % 16;
        let key = vec![(state >> 41) as u8 % 8];
        let mut command = command(match (state >> 50) % 4 {
            0 => unpin(storage::Unpin { cid: vec![cid], expected_revision: 0, request_key: key, ..Default::default() }),
            1 => puts(vec![put(pin(cid), 0), put(pin(cid.wrapping_add(1)), index - 1)]),
            2 => puts(vec![storage::Put { request_key: key, ..put(pin(cid), 0) }]),
            _ => Kind::Setting(storage::Setting { key: format!("k{cid}"), value: "x".repeat(usize::from(cid % 3)) }),
        });
        command.at = Some(types::Time { seconds: NOW + index as i64 * 7, nanos: 0 });
        log.push((index, command));
    }
    let mut results = Vec::new();
    for batch_size in [1, 7, 1000] {
        let mut view = founded(2);
        let (mut pins, mut keys) = (HashMap::new(), HashMap::new());
        let mut outcomes = Vec::new();
        for batch in log.chunks(batch_size) {
            view.take_dirty();
            view.forget_rows();
            for (_, command) in batch {
                for cid in cids_of(command) {
                    view.pins.insert(cid.clone(), pins.get(cid).cloned());
                }
                for key in keys_of(command) {
                    view.keys.insert(key.to_vec(), keys.get(key).cloned());
                }
            }
            for (index, command) in batch {
                outcomes.push(apply(&mut view, *index, command).unwrap());
            }
            let dirty = view.dirty.clone();
            keys.retain(|_, stored: &mut storage::StoredOutcome| {
                dirty.prune_keys.iter().all(|range| range.contains(stored.at_seconds))
            });
            for cid in dirty.pins {
                match view.pins[&cid].clone() {
                    Some(pin) => pins.insert(cid, pin),
                    None => pins.remove(&cid),
                };
            }
            for key in dirty.keys {
                match view.keys[&key].clone() {
                    Some(stored) => keys.insert(key, stored),
                    None => keys.remove(&key),
                };
            }
        }
        assert_eq!(view.pin_count as usize, pins.len());
        let pins: BTreeMap<_, _> = pins.into_iter().collect();
        let keys: BTreeMap<_, _> = keys.into_iter().collect();
        results.push((outcomes, pins, keys, view.settings.clone(), view.peers.clone()));
    }
    assert!(results.windows(2).all(|pair| pair[0] == pair[1]));
}

#[test]
fn outcomes_can_be_stored_and_loaded() {
    for outcome in [
        ItemOutcome::Written(4),
        ItemOutcome::Removed(Arc::new(pin(1))),
        ItemOutcome::Absent,
        ItemOutcome::Stale(Stale::Moved),
        ItemOutcome::Stale(Stale::Peer),
    ] {
        assert_eq!(ItemOutcome::from_stored(&outcome.to_stored(&vec![1].into())), Some(outcome));
    }
}

#[test]
fn an_admission_is_revoked_only_while_the_peer_is_pending() {
    let mut view = founded(1);
    let join = |node_id| {
        Kind::PeerJoin(storage::PeerJoin {
            peer: Some(types::Peer { peer_id: peer_id(9), node_id, ..types::Peer::default() }),
        })
    };
    let take_back = |pending_since| {
        Kind::Remove(storage::Remove { peer_id: peer_id(9), pending_since, ..storage::Remove::default() })
    };
    let row = |outcome| match outcome {
        Outcome::Peer(row) => *row,
        other => panic!("{other:?}"),
    };
    let refused = Outcome::Refused(Refusal::NotPending);
    let first = row(run(&mut view, 20, join(0)));
    assert_eq!(first.pending_since, 20);
    assert_eq!(row(run(&mut view, 21, join(0))), types::Peer { pending_since: 21, ..first.clone() });
    assert_eq!(run(&mut view, 22, take_back(20)), refused);
    assert_eq!(row(run(&mut view, 23, join(first.node_id))).pending_since, 0);
    assert_eq!(run(&mut view, 24, take_back(21)), refused);
    assert_eq!(row(run(&mut view, 25, join(0))).pending_since, 25);
    assert_eq!(row(run(&mut view, 26, take_back(25))).state(), types::peer::State::Removed);
    assert_eq!(run(&mut view, 27, take_back(25)), refused);
}

/// A leader cannot overwrite a change by the previous leader. For example, a removed user never comes back.
#[test]
fn users_change_only_if_they_are_as_the_leader_has_read_them() {
    let mut view = founded(1);
    let accounts = |name: &str| {
        let user = types::User { name: name.to_owned(), ..types::User::default() };
        Some(types::Accounts { users: vec![user], ..types::Accounts::default() })
    };
    let set = |name: &str, expected_revision: u64| {
        Kind::SetAccounts(storage::SetAccounts {
            accounts: accounts(name),
            expected_revision,
            orphaning: String::new(),
        })
    };
    assert_eq!(run(&mut view, 5, set("ann", 0)), Outcome::Done);
    assert_eq!(run(&mut view, 6, set("bob", 0)), Outcome::Refused(Refusal::AccountsChanged));
    assert_eq!((view.accounts.revision, view.accounts.users[0].name.as_str()), (5, "ann"));
    assert!(view.take_dirty().accounts);
    assert_eq!(run(&mut view, 7, set("bob", 5)), Outcome::Done);
    assert_eq!((view.accounts.revision, view.accounts.users[0].name.as_str()), (7, "bob"));
}
