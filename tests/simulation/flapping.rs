//! Simulates a peer that repeatedly stops responding and returns. The pins on this peer must not move, and new pins
//! must go to other peers.

use crate::random::Random;
use crate::world::{Setup, Verbosity, World};

const SECONDS: u64 = 600;
const ITEMS: u64 = 1000;
/// Maximum share of the peer's pins that may move, in thousandths.
const MAX_MOVED_PER_THOUSAND: u64 = 1;

/// Tests the default settings, and settings whose grace period is only slightly longer than the longest absence.
// guarantees: H9.7
#[test]
fn a_peer_that_flaps_for_ten_minutes_keeps_its_pins_and_gets_no_new_ones() {
    let by_default =
        Setup { peers: 5, items: ITEMS, grace: 600, ping_ttl: 30, down_after: 3600, is_without_users: true };
    let strictest = Setup { grace: 25, ping_ttl: 3, ..by_default };
    // How long the peer is absent and present in each cycle, in seconds, and whether it is the leader at first.
    let flaps = [(10, 10, false), (20, 20, false), (20, 20, true), (18, 2, true)];
    for (number, (absent, present, leads)) in (0..).zip(flaps) {
        for setup in [by_default, strictest] {
            flap(number, setup, absent, present, leads);
        }
    }
}

fn flap(seed: u64, setup: Setup, absent: u64, present: u64, leads: bool) {
    let mut world = World::new(Random::new(seed), Verbosity::Quiet, setup);
    let leader = loop {
        world.step();
        match world.leader() {
            Some(leader) => break leader,
            None => continue,
        }
    };
    let peer = if leads { leader } else { (leader + 1) % setup.peers as usize };
    let held = world.count_held_by(peer);
    assert!(held * 5 > ITEMS, "too few pins to test: {held}");
    let (mut absences, mut new, mut given) = (0, 0, 0);
    for second in 0..SECONDS {
        if second % (absent + present) == 0 {
            world.freeze(peer, absent);
            absences += 1;
        }
        world.step();
        // After two absences, the monitors know that the peer is unreliable. They do not notice an absence that is
        // shorter than the TTL of a ping.
        let is_known = absences > 2 && setup.ping_ttl < absent;
        if let Some(leader) = world.leader().filter(|leader| is_known && *leader != peer && second % 7 == 0) {
            let before = world.count_held_by(peer);
            world.pin_new_content(leader);
            new += 1;
            given += world.count_held_by(peer) - before;
        }
    }
    let moved = world.totals.moves;
    println!("{absent} s absent, {present} s present, grace {} s: {moved} of {held} moved, {new} new", setup.grace);
    assert!(moved * 1000 <= held * MAX_MOVED_PER_THOUSAND, "{moved} of {held} items were moved");
    assert_eq!(world.totals.aways, 0);
    assert_eq!(given, 0, "{given} of {new} new pins went to the unreliable peer");
    assert!(new > 30 || setup.ping_ttl >= absent, "too few new pins to test: {new}");
}
