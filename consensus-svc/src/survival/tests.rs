//! Tests the outages of single situations. `tests/simulation` compares them with what really happens.

use pinfold_proto::types::{Pin, PinOptions};

use super::*;

/// Each peer has its name as its ID, and is given as "name machine zone".
fn members(peers: &[&str]) -> Vec<Member> {
    let member = |text: &&str| {
        let words: Vec<String> = text.split(' ').map(str::to_owned).collect();
        let placed = Placed {
            peer_id: words[0].clone().into_bytes(),
            peername: words[0].clone(),
            machine: words[1].clone(),
            zone: words[2].clone(),
            voter: true,
            witness: false,
            follows: true,
            serves: true,
        };
        Member { placed, has_confirmed: true, room_bytes: Some(1000), unreachable: Vec::new() }
    };
    peers.iter().map(member).collect()
}

fn two_rooms() -> Vec<Member> {
    members(&["a one attic", "b two attic", "c three cellar"])
}

/// A pin of 100 bytes that wants as many copies as it has. Each letter is a holder; none stands for all peers.
fn pin(holders: &str) -> Pin {
    let copies = if holders.is_empty() { -1 } else { holders.len() as i32 };
    Pin {
        cid: format!("on {holders}").into_bytes(),
        allocations: holders.bytes().map(|peer| vec![peer]).collect(),
        options: Some(PinOptions { replication_factor_min: copies, ..PinOptions::default() }),
        size_bytes: 100,
        stored: true,
        ..Pin::default()
    }
}

fn incomplete(pin: Pin, reports: &[(&str, CopyState)]) -> IncompletePin {
    IncompletePin { pin, reports: reports.iter().map(|(peer, state)| (peer.as_bytes().into(), *state)).collect() }
}

fn situation(members: Vec<Member>, pins: &[Pin], incomplete: &[IncompletePin]) -> Situation {
    let mut census = Census::begin(0);
    census.count(pins.iter().chain(incomplete.iter().map(|incomplete| &incomplete.pin)), None);
    Situation::new(members, &without(Arc::new(census), incomplete), incomplete)
}

fn stop(situation: &Situation, words: &str) -> Outage {
    let words: Vec<String> = words.split(',').map(str::to_owned).collect();
    situation.outage(Scope::Chosen, "", &selection::select(situation.members(), &words).unwrap())
}

#[test]
fn two_rooms_keep_the_content_but_only_one_of_them_keeps_the_majority() {
    let situation = situation(two_rooms(), &[pin("ac"), pin("bc"), pin("")], &[]);
    let outages = situation.single_outages();
    let wide = outages.iter().filter(|outage| outage.scope() != Scope::Peer);
    let results: Vec<_> =
        wide.map(|outage| (outage.name.as_str(), outage.unreadable_pins, outage.changes_stop)).collect();
    assert_eq!(
        results,
        [("one", 0, false), ("three", 0, false), ("two", 0, false), ("attic", 0, true), ("cellar", 0, false)]
    );

    let both = stop(&situation, "b,cellar");
    assert_eq!((both.unreadable_pins, both.unreadable_bytes, both.changes_stop), (1, 100, true));
    assert_eq!(both.unreadable_cids, [b"on bc"]);
    assert_eq!(stop(&situation, "attic,cellar").unreadable_pins, 3);
}

#[test]
fn two_peers_on_one_machine_fail_together() {
    let situation = situation(members(&["a one x", "b one x", "c two x"]), &[pin("ab"), pin("c")], &[]);
    let first = stop(&situation, "one");
    assert_eq!((first.unreadable_pins, first.single_copy_pins, first.changes_stop), (1, 0, true));
    let second = stop(&situation, "two");
    assert_eq!((second.unreadable_pins, second.single_copy_pins, second.changes_stop), (1, 1, false));
}

#[test]
fn only_confirmed_copies_and_working_voters_count() {
    for state in [CopyState::Pending, CopyState::Failed, CopyState::Damaged] {
        let situation = situation(two_rooms(), &[], &[incomplete(pin("ac"), &[("c", state)])]);
        assert_eq!((stop(&situation, "a").unreadable_pins, stop(&situation, "c").unreadable_pins), (1, 0));
    }
    let mut members = two_rooms();
    members[2].has_confirmed = false;
    members[2].placed.follows = false;
    let outage = stop(&situation(members, &[pin("ac")], &[]), "a");
    assert_eq!((outage.unreadable_pins, outage.changes_stop), (1, true));
}

#[test]
fn a_former_holder_is_needed_until_the_new_copy_is_complete() {
    let moving = Pin { leaving: vec![b"a".to_vec()], ..pin("c") };
    let situation = situation(two_rooms(), &[], &[incomplete(moving, &[("c", CopyState::Pending)])]);
    assert_eq!(stop(&situation, "a").unreadable_pins, 1);
    let unrelated = stop(&situation, "b");
    assert_eq!((unrelated.unreadable_pins, unrelated.other_unreadable_pins), (0, 0));
}

#[test]
fn content_that_is_unreadable_already_is_counted_once_and_content_that_never_arrived_is_not() {
    let mut members = two_rooms();
    members[2].placed.serves = false;
    let never = incomplete(Pin { stored: false, ..pin("b") }, &[("b", CopyState::Failed)]);
    let situation = situation(members, &[pin("c")], &[incomplete(pin("a"), &[("a", CopyState::Damaged)]), never]);
    let counts = |words| (stop(&situation, words).unreadable_pins, stop(&situation, words).other_unreadable_pins);
    assert_eq!([counts("a"), counts("b"), counts("c")], [(1, 1), (0, 2), (0, 2)]);
}

#[test]
fn room_on_a_peer_that_has_the_pin_already_does_not_help_a_repair() {
    let repair = |rooms: [u64; 3], words: &str| {
        let mut members = two_rooms();
        for (member, room) in members.iter_mut().zip(rooms) {
            member.room_bytes = Some(room);
        }
        let outage = stop(&situation(members, &[pin("ac"), pin("")], &[]), words);
        (outage.repair_bytes, outage.lacking_bytes, outage.unrepairable_pins)
    };
    assert_eq!(repair([0, 100, 0], "a"), (100, 0, 0));
    assert_eq!(repair([9000, 40, 9000], "a"), (100, 60, 0));
    assert_eq!(repair([9000, 9000, 9000], "attic"), (0, 0, 1));
}

#[test]
fn an_unknown_name_is_refused_with_the_known_ones() {
    for word in ["garage", ""] {
        let error = selection::select(&two_rooms(), &[word.to_owned()]).unwrap_err();
        assert!(error.message.ends_with("which has a, attic, b, c, cellar, one, three, two"), "{error}");
    }
}

#[test]
fn stopping_a_peer_that_is_only_slow_costs_its_only_copies() {
    let mut members = two_rooms();
    members[2].placed.serves = false;
    members[2].has_confirmed = false;
    let cost = |members: Vec<Member>| {
        let outage = situation(members, &[pin("c"), pin("ac")], &[]).outage(Scope::Chosen, "", &[2]);
        (outage.unreadable_pins, outage.other_unreadable_pins)
    };
    assert_eq!(cost(members.clone()), (0, 1));
    members[2].assume_serving();
    assert_eq!(cost(members), (1, 0));
}

#[test]
fn two_voters_that_cannot_reach_each_other_are_no_majority() {
    let mut members = two_rooms();
    members[1].unreachable.push(b"c".as_slice().into());
    let situation = situation(members, &[], &[]);
    assert_eq!(["a", "b", "c"].map(|peer| stop(&situation, peer).changes_stop), [true, false, false]);
}

#[test]
fn new_pins_need_enough_remaining_peers_with_room() {
    let mut members = two_rooms();
    members[2].room_bytes = Some(0);
    let situation = situation(members, &[], &[]);
    assert_eq!(["a", "c"].map(|peer| situation.refuses_new_pins(&stop(&situation, peer), 2)), [true, false]);
}
