//! Tests how the spread of copies is restored. Peers 1 and 2 are in the attic, and peers 3 and 4 in the cellar.

use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::{Disk, OwnerOptions, Pin, Site};

use super::*;
use crate::pinset::census::Census;
use crate::pinset::tally::Tallies;
use crate::repin::plan::balance::{Loads, Phase};
use crate::repin::plan::spread::{self, Spread};

const PRESENT: [State; 4] = [State::Healthy; 4];
const CELLAR_AWAY: [State; 4] = [State::Healthy, State::Healthy, State::Away, State::Away];

fn sites(cellar_used_bytes: u64) -> Sites {
    let site = |number: u64| {
        let (zone, used_bytes) = if number <= 2 { ("attic", 0) } else { ("cellar", cellar_used_bytes) };
        Site {
            peer_id: peer(number),
            domains: vec![zone.to_owned(), number.to_string()],
            disk: Some(Disk { capacity_bytes: 1000, used_bytes, full: false }),
            takes_pins: true,
        }
    };
    (1..=4).map(site).collect()
}

fn holders_in(states: &[State]) -> Holders {
    Holders::new(&table(states), &BTreeSet::new())
}

fn stored(allocations: &[u64], leaving: &[u64]) -> Pin {
    Pin { stored: true, size_bytes: 100, ..pin(2, 2, allocations, leaving) }
}

fn chosen(pin: Pin, peers: &[u64]) -> Pin {
    let chosen_peers = peers.iter().copied().map(peer).collect();
    Pin { owner_options: vec![OwnerOptions { chosen_peers, ..OwnerOptions::default() }], ..pin }
}

/// The next change if the peers in `held` have the content, those in `lacking` do not, and the others are silent.
fn next(pin: &Pin, states: &[State], held: &[u64], lacking: &[u64]) -> Option<HolderChange> {
    let answer = |peer: &PeerBytes| match u64::from(peer[0]) {
        number if held.contains(&number) => Answer::Held,
        number if lacking.contains(&number) => Answer::No,
        _ => Answer::Unknown,
    };
    settle::next_change(pin, &holders_in(states), &sites(0), answer)
}

fn released(change: Option<HolderChange>) -> Vec<u64> {
    let Some(HolderChange::Release(settle)) = change else { panic!("{change:?}") };
    nodes(&settle.drop)
}

#[test]
fn an_absent_peer_keeps_its_copy_only_if_that_spreads_the_pin_better() {
    let crowded = stored(&[1, 2], &[3]);
    assert_eq!(next(&crowded, &CELLAR_AWAY, &[1, 2], &[]), None);
    assert!(settle::awaits_return(&crowded, &holders_in(&CELLAR_AWAY), &sites(0)));

    let third_away = [State::Healthy, State::Healthy, State::Away, State::Healthy];
    assert_eq!(released(next(&stored(&[1, 4], &[3]), &third_away, &[1, 4], &[])), [3]);
    assert_eq!(released(next(&chosen(crowded, &[1, 2]), &CELLAR_AWAY, &[1, 2], &[])), [3]);
}

#[test]
fn a_returned_peer_replaces_a_complete_copy_in_the_other_zone_which_stays_until_it_is_released() {
    let crowded = chosen(stored(&[1, 2], &[3]), &[2]);
    assert!(settle::to_ask(&crowded, &holders_in(&PRESENT), &sites(0)).any(|asked| *asked == peer(3)));
    assert_eq!(next(&crowded, &PRESENT, &[1, 2], &[]), None, "wait for its connector");
    assert_eq!(released(next(&crowded, &PRESENT, &[1, 2], &[3])), [3], "it has lost its copy");

    let Some(HolderChange::TakeBack(change)) = next(&crowded, &PRESENT, &[1, 2, 3], &[]) else { panic!() };
    assert_eq!((nodes(&change.allocations), nodes(&change.leaving)), (vec![3, 2], vec![1]));
    assert_eq!(released(next(&stored(&[3, 2], &[1]), &PRESENT, &[1, 2, 3], &[])), [1]);
}

#[test]
fn a_returned_peer_does_not_replace_an_unfinished_copy_that_spreads_the_pin_better() {
    let mut table = table(&PRESENT);
    table.rows.get_mut(&2).unwrap().back_index = 9;
    let answer = |asked: &PeerBytes| if *asked == peer(3) { Answer::Unfinished } else { Answer::Held };
    let holders = Holders::new(&table, &BTreeSet::new());
    assert_eq!(settle::next_change(&stored(&[1, 3], &[2]), &holders, &sites(0), answer), None);
}

#[test]
fn a_draining_peer_is_released_although_an_absent_one_is_kept() {
    let states = [State::Healthy, State::Healthy, State::Away, State::Draining];
    assert_eq!(released(next(&stored(&[1, 2], &[3, 4]), &states, &[1, 2], &[])), [4]);
}

#[test]
fn a_copy_moves_to_the_other_zone_unless_a_user_has_chosen_its_peer() {
    let plan = |pin: &Pin, states: &[State]| {
        let holders = holders_in(states);
        let live: Vec<PeerBytes> = holders.live().cloned().collect();
        let change = Loads::new(&live, &sites(0), &Tallies::default()).plan(pin, Phase::Spread, &sites(0), &holders);
        change.map(|change| nodes(&change.allocations))
    };
    assert_eq!(plan(&chosen(stored(&[1, 2], &[]), &[1]), &PRESENT), Some(vec![1, 3]));
    assert_eq!(plan(&chosen(stored(&[1, 2], &[]), &[1, 2]), &PRESENT), None);
    assert_eq!(plan(&stored(&[1, 3], &[]), &PRESENT), None);
    assert_eq!(plan(&stored(&[1, 2], &[3]), &PRESENT), None, "the former holder gets it back");
    let third_away = [State::Healthy, State::Healthy, State::Away, State::Healthy];
    assert_eq!(plan(&chosen(stored(&[1, 2], &[3]), &[1]), &third_away), Some(vec![1, 4]));
}

#[test]
fn badly_spread_pins_are_counted_and_can_move_only_where_there_is_room() {
    let pins =
        [stored(&[1, 2], &[]), stored(&[1, 3], &[]), chosen(stored(&[1, 2], &[]), &[1, 2]), pin(2, 2, &[1, 2], &[])];
    let mut census = Census::begin(0);
    census.count(&pins, None);
    let count = |used_bytes, states: &[State]| spread::count(&census, &sites(used_bytes), &holders_in(states));
    assert_eq!(count(0, &PRESENT), Spread { badly_spread: 1, spreadable: 1 });
    assert_eq!(count(800, &PRESENT), Spread { badly_spread: 1, spreadable: 0 }, "the disk would count as full");
    assert_eq!(count(0, &CELLAR_AWAY), Spread::default());
}

#[test]
fn a_move_by_hand_is_recorded_as_a_choice() {
    let before = chosen(stored(&[1, 3], &[]), &[3]);
    let change = moves::to(&before, vec![peer(2).into(), peer(1).into()], &holders_in(&PRESENT));
    let after = moves::with_choice(&before, change, &[peer(2).into()]);
    assert_eq!((nodes(&after.allocations), nodes(&after.leaving)), (vec![2, 1], vec![3]));
    assert_eq!(nodes(&after.owner_options[0].chosen_peers), [2]);
}

#[test]
fn a_move_to_one_peer_keeps_the_copy_in_the_other_room() {
    let holders = moves::named(&stored(&[1, 3], &[]), vec![peer(2).into()], &holders_in(&PRESENT), &sites(0)).unwrap();
    assert_eq!(nodes(PeerBytes::as_list(&holders)), [2, 3]);
}
